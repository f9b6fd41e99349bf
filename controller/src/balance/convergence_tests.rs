//! Takes clusters of 3 to 100 brokers through outages, reassignments, growth, full disks and drains, and checks the
//! placement after each.
use super::simulation::{Draws, seeds};
use super::tests::configure;
use super::*;
use crate::create_topics::{CreateTopics, NewTopic};
use crate::leaders::{self, LeaderReport};
use crate::tests::ClusterImage;

const EVENTS: usize = 10;
const MAX_BROKERS: usize = 100;
const ZONES: [&str; 4] = ["a", "b", "c", "d"];
/// Rounds in which any event must be dealt with, whatever the cluster's size. A move takes two rounds on average.
const MOVING_ROUNDS: usize = 150;

struct World {
    cluster: ClusterImage,
    seed: u64,
    draws: Draws,
    /// 0: brokers have no rack.
    zone_count: usize,
    zones: BTreeMap<NodeId, Option<&'static str>>,
    gone: BTreeSet<NodeId>,
    drained: BTreeSet<NodeId>,
    topics: Vec<String>,
    /// The first violation of each check.
    violations: BTreeMap<&'static str, String>,
}

impl World {
    fn new(seed: u64) -> World {
        let mut world = World {
            cluster: ClusterImage::default(),
            seed,
            draws: Draws::new(seed),
            zone_count: [3, 0, 4, 3, 2][seed as usize % 5],
            zones: BTreeMap::new(),
            gone: BTreeSet::new(),
            drained: BTreeSet::new(),
            topics: Vec::new(),
            violations: BTreeMap::new(),
        };
        world.cluster.raise_level();
        world.grow([3, 9, 70, 6, 20, 40][seed as usize % 6]);
        world.create();
        world
    }

    fn below(&mut self, bound: usize) -> usize {
        self.draws.below(bound as u64) as usize
    }

    fn broker(&mut self) -> NodeId {
        1 + self.below(self.zones.len()) as NodeId
    }

    fn check(&mut self, name: &'static str, holds: bool, detail: impl std::fmt::Debug) {
        if !holds {
            let first = self.violations.entry(name);
            first.or_insert_with(|| format!("seed {}: {detail:?}", self.seed));
        }
    }

    /// Starts a broker, or restarts it in this zone.
    fn start(&mut self, id: NodeId, zone: Option<&'static str>) {
        self.cluster.add_broker(id, zone);
        self.zones.insert(id, zone);
        self.gone.remove(&id);
        if self.drained.remove(&id) {
            configure(&mut self.cluster, id, "ottla.broker.drain", "false");
        }
    }

    fn any_zone(&mut self) -> Option<&'static str> {
        (self.zone_count > 0).then(|| ZONES[self.below(self.zone_count)])
    }

    fn grow(&mut self, count: usize) {
        let first = self.zones.len() + 1;
        for id in first..(first + count).min(MAX_BROKERS + 1) {
            let zone = self.any_zone();
            self.start(id as NodeId, zone);
        }
    }

    /// Fails during an outage that leaves too few brokers.
    fn create(&mut self) {
        let topic = NewTopic {
            name: format!("t{}", self.draws.count),
            num_partitions: 1 + self.below(3 * self.zones.len()) as i32,
            replication_factor: if self.zones.len() >= 5 && self.below(4) == 0 {
                5
            } else {
                3
            },
            ..NewTopic::default()
        };
        let reply = self.cluster.create_topics(CreateTopics {
            topics: vec![topic],
            validate_only: false,
        });
        let created = reply.into_iter().filter(|(_, result)| result.is_ok());
        self.topics.extend(created.map(|(name, _)| name));
    }

    fn drain(&mut self, id: NodeId) {
        configure(&mut self.cluster, id, "ottla.broker.drain", "true");
        self.drained.insert(id);
    }

    /// Groups with a live majority elect a leader, and complete their move with a chance of one in two. Returns whether
    /// one of them has yet to.
    fn run_groups(&mut self) -> bool {
        let (image, mut is_moving) = (self.cluster.image(), false);
        let is_live = |id: &&NodeId| image.live_broker(**id).is_some();
        let mut reports: BTreeMap<NodeId, Vec<LeaderReport>> = BTreeMap::new();
        for group in image.groups() {
            let live: Vec<_> = group.home().iter().filter(is_live).copied().collect();
            if live.len() * 2 <= group.home().len() {
                continue;
            }
            let completes = group.is_moving() && self.below(2) == 0;
            is_moving |= group.is_moving();
            let voters = if completes {
                &group.members
            } else {
                group.home()
            };
            let leader = *voters.iter().find(is_live).unwrap();
            if completes || group.leader != Some(leader) {
                reports.entry(leader).or_default().push(LeaderReport {
                    group: group.id,
                    leader: Some(leader),
                    leader_epoch: group.leader_epoch + 1,
                    in_sync: live,
                    voters: if completes {
                        voters.to_vec()
                    } else {
                        Vec::new()
                    },
                    ..LeaderReport::default()
                });
            }
        }
        for (leader, reports) in reports {
            let epoch = image.broker(leader).unwrap().epoch;
            let decision = leaders::decide(&self.cluster.image(), leader, epoch, &reports);
            self.cluster.apply(decision).unwrap();
        }
        is_moving
    }

    /// Runs the controller until it has nothing left to do.
    fn converge(&mut self) {
        let (mut moving_rounds, mut moves) = (0, BTreeSet::new());
        for _ in 0..5000 {
            let is_moving = self.run_groups();
            self.cluster.finish_copies();
            self.cluster.remove_empty_groups();
            let decision = decide(&self.cluster.image(), &self.gone, true);
            if decision.records.is_empty() && !is_moving {
                self.check("speed", moving_rounds <= MOVING_ROUNDS, moving_rounds);
                return self.check_at_rest();
            }
            moving_rounds += usize::from(is_moving);
            for one in self.cluster.apply(decision) {
                let is_new = moves.insert((one.group, one.from, one.to));
                self.check("oscillation", is_new, one);
            }
        }
        self.check("oscillation", false, "no end");
    }

    fn check_at_rest(&mut self) {
        let image = self.cluster.image();
        let mut open = self.zones.clone();
        open.retain(|id, _| !self.gone.contains(id) && !self.drained.contains(id));
        let zones: BTreeSet<_> = open.values().flatten().collect();
        let blocked = blocked(&image, &self.gone);
        let mut counts: BTreeMap<_, usize> = open.keys().map(|id| (*id, 0)).collect();
        for group in image.groups() {
            self.check("empty groups", group.partitions > 0, group);
            let is_whole = group.members.iter().all(|id| open.contains_key(id));
            let is_reported = blocked.values().any(|groups| groups.contains(&group.id));
            self.check("silence", is_whole || is_reported, group);
            if group.by_hand {
                continue;
            }
            let used: BTreeSet<_> = group.members.iter().flat_map(|id| self.zones[id]).collect();
            let is_spread = used.len() == zones.len().min(group.members.len());
            let waits = is_reported && image.brokers().any(|broker| broker.disk_full);
            self.check("racks", is_spread || !is_whole || waits, group);
            for id in group.members.iter() {
                counts.entry(*id).and_modify(|count| *count += 1);
            }
        }
        if !self.gone.is_empty() {
            return;
        }
        for zone in open.values().collect::<BTreeSet<_>>() {
            let of_zone = counts.iter().filter(|(id, _)| open[id] == *zone);
            let has_room = |(id, _): &(&NodeId, &usize)| !image.broker(**id).unwrap().disk_full;
            let fewest = of_zone
                .clone()
                .filter(has_room)
                .map(|(_, count)| *count)
                .min();
            let of_zone: Vec<_> = of_zone.map(|(_, count)| *count).collect();
            let spread = fewest.map_or(0, |fewest| of_zone.iter().max().unwrap() - fewest);
            self.check("counts", spread <= 1, of_zone);
        }
    }

    fn memberships(&self, brokers: &[NodeId]) -> BTreeSet<(GroupId, NodeId)> {
        let image = self.cluster.image();
        let all = image
            .groups()
            .flat_map(|g| g.replicas().map(|id| (g.id, id)));
        all.filter(|(_, id)| brokers.contains(id)).collect()
    }

    /// One broker or its whole zone is offline for long, may be drained, and returns.
    fn outage(&mut self, of_zone: bool) {
        let first = self.broker();
        let zone = self.zones[&first];
        let is_lost =
            |id: &NodeId| *id == first || of_zone && zone.is_some() && self.zones[id] == zone;
        let lost: Vec<_> = self.zones.keys().copied().filter(is_lost).collect();
        let before = self.memberships(&lost);
        lost.iter().for_each(|id| self.cluster.fence(*id));
        self.create();
        self.gone.extend(&lost);
        self.converge();
        let is_kept = self.memberships(&lost).is_superset(&before);
        self.check("refill", is_kept || lost.len() == 1, &lost);
        if self.below(2) == 0 {
            lost.iter().for_each(|id| self.drain(*id));
            self.converge();
        }
        lost.into_iter().for_each(|id| self.start(id, zone));
    }

    fn reassign(&mut self, topic: &str) {
        let before = self.cluster.replicas(topic);
        let mut plan = Vec::new();
        for replicas in &before {
            let mut to = Vec::new();
            while to.len() < 3 {
                let id = self.broker();
                to.extend((!to.contains(&id)).then_some(id));
            }
            // An unchanged partition stays in its group, which balancing may move for the sake of other topics.
            if to == *replicas {
                to.reverse();
            }
            plan.push(to);
        }
        let results = self.cluster.reassign_pinning(topic, plan.clone(), true);
        self.check("plan", results.iter().all(Result::is_ok), "refused");
        self.converge();
        self.check("plan", self.cluster.replicas(topic) == plan, topic);
    }

    /// A full broker gives its part to new ones, like any other.
    fn grow_beside_a_full_disk(&mut self) {
        let id = self.broker();
        self.cluster.set_full(id, true);
        self.grow(1 + self.zones.len() / 2);
        self.converge();
        self.cluster.set_full(id, false);
    }

    fn event(&mut self) {
        let (id, topics) = (self.broker(), self.topics.len());
        let topic = (topics > 0).then(|| self.below(topics));
        match (self.below(10), topic) {
            (0 | 1, _) => self.outage(true),
            (2, _) => self.outage(false),
            (3, Some(at)) => self.reassign(&self.topics[at].clone()),
            (4, Some(at)) => self.cluster.delete(&self.topics.remove(at)),
            (5, _) => self.grow(1 + self.zones.len() / 2),
            (6, _) => {
                self.drain(id);
                self.converge();
                let left = self.memberships(&[id]);
                self.check("drain", left.is_empty() || self.zones.len() <= 5, left);
                self.start(id, self.zones[&id]);
            }
            (7, _) => {
                let zone = self.any_zone();
                self.start(id, zone);
            }
            (8, _) => self.grow_beside_a_full_disk(),
            _ => self.create(),
        }
    }
}

#[test]
fn placement_converges() {
    let mut violations = BTreeMap::new();
    for seed in seeds() {
        let mut world = World::new(seed);
        world.converge();
        for _ in 0..EVENTS {
            world.event();
            world.converge();
        }
        violations.append(&mut world.violations);
    }
    assert!(violations.is_empty(), "{violations:#?}");
}
