//! The real balancer, space ledger and traffic meter against brokers that only report sizes and copy at a fixed rate.
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use ottla_base::balance::{BrokerLoad, Plan};
use ottla_proto::config::ServerConfig;
use ottla_proto::ids::{GroupId, NodeId, PartitionId};
use ottla_proto::limits::FIRST_COPY_BYTES_PER_S;
use ottla_proto::metadata::{Group, Image, MetadataRecord, OTTLA_VERSION, records};
use ottla_proto::peer::{DataSize, DiskUsage, PartitionSizes, Reservations};
use tokio::time::Instant;
use uuid::Uuid;

use super::preview::{brokers, completion, preview};
use super::{data_groups, plan};
use crate::create_topics::{self, CreateTopics, NewTopic};
use crate::empty_groups::EmptyGroups;
use crate::partition_moves;
use crate::sessions::Sessions;
use crate::space::{Reservation, Space};
use crate::tests::{ClusterImage, server};

pub const MB: u64 = 1_000_000;
pub const GB: u64 = 1_000_000_000;
/// The default of `ottla.rebalance.window.ms`.
pub const WINDOW: Duration = Duration::from_secs(1800);
const SESSION: Duration = Duration::from_secs(9);
/// What a destination writes at most, in bytes per second.
const RECEIVE_RATE: f64 = 400e6;
const DISK_BYTES: u64 = 16_000 * GB;

pub struct World {
    pub cluster: ClusterImage,
    pub server: ServerConfig,
    racks: i32,
    space: Space,
    sessions: Sessions,
    empty_groups: EmptyGroups,
    started: Instant,
    elapsed: Duration,
    /// Retention keeps the bytes constant.
    partitions: BTreeMap<PartitionId, DataSize>,
    /// Of the brokers whose disks do not have [`DISK_BYTES`].
    pub capacities: BTreeMap<NodeId, u64>,
    copied: BTreeMap<GroupId, f64>,
    held: BTreeMap<NodeId, Reservations>,
    gone: BTreeSet<NodeId>,
    pub moved_bytes: u64,
    /// A step has waited for the budget.
    pub was_over_budget: bool,
    /// The brokers that have sent and received data.
    pub sources: BTreeSet<NodeId>,
    pub receivers: BTreeSet<NodeId>,
}

impl World {
    /// `racks` 0: brokers have none.
    pub fn new(brokers: i32, racks: i32) -> World {
        let mut world = World {
            cluster: ClusterImage::default(),
            server: server(&[]),
            racks,
            space: Space::default(),
            sessions: Sessions::new(SESSION),
            empty_groups: EmptyGroups::default(),
            capacities: BTreeMap::new(),
            was_over_budget: false,
            started: Instant::now(),
            elapsed: Duration::ZERO,
            partitions: BTreeMap::new(),
            copied: BTreeMap::new(),
            held: BTreeMap::new(),
            gone: BTreeSet::new(),
            moved_bytes: 0,
            sources: BTreeSet::new(),
            receivers: BTreeSet::new(),
        };
        world.grow_to(brokers);
        world
            .cluster
            .replay(vec![crate::features::record(OTTLA_VERSION, 2)]);
        world
    }

    pub fn grow_to(&mut self, brokers: i32) {
        for id in self.cluster.image().brokers().count() as i32 + 1..=brokers {
            let rack = (self.racks > 0).then(|| format!("rack-{}", id % self.racks));
            self.cluster.add_broker(id, rack.as_deref());
        }
    }

    /// With three replicas. `load` gives each partition's bytes and bytes per second.
    pub fn create(&mut self, name: &str, count: i32, load: impl FnMut(usize) -> (u64, u64)) {
        let topic = NewTopic {
            name: name.to_owned(),
            num_partitions: count,
            replication_factor: 3,
            ..NewTopic::default()
        };
        let request = CreateTopics {
            topics: vec![topic],
            validate_only: false,
        };
        let (image, oversized) = (self.cluster.image(), self.space.meter.oversized());
        let new_id = &mut || Uuid::from_u128(u128::from(image.next_partition_id().0) << 64);
        let decision =
            create_topics::decide_avoiding(&image, &self.server, &request, new_id, oversized);
        self.cluster.apply(decision)[0].1.as_ref().unwrap();
        self.set_load(name, load);
    }

    pub fn set_load(&mut self, name: &str, mut load: impl FnMut(usize) -> (u64, u64)) {
        let image = self.cluster.image();
        for (index, partition) in image.topic(name).unwrap().partitions.iter().enumerate() {
            let size = self.partitions.entry(partition.id).or_default();
            (size.bytes, size.bytes_per_s) = load(index);
            size.appended_bytes = size.appended_bytes.max(size.bytes);
        }
    }

    pub fn groups(&self) -> usize {
        data_groups(&self.cluster.image()).count()
    }

    /// The part of each broker's disk that is in use.
    pub fn shares(&self) -> BTreeMap<NodeId, f64> {
        let image = self.cluster.image();
        let mut shares: BTreeMap<_, _> = image.brokers().map(|b| (b.id, 0.0)).collect();
        for (group, (size, _)) in self.contents(&image) {
            for id in image.group(group).unwrap().home() {
                *shares.get_mut(id).unwrap() += size.bytes as f64 / self.capacity(*id) as f64;
            }
        }
        shares
    }

    pub fn capacity(&self, id: NodeId) -> u64 {
        self.capacities.get(&id).copied().unwrap_or(DISK_BYTES)
    }

    /// Decides every `step` for this long. Returns the bytes that were moved.
    pub fn run(&mut self, time: Duration, step: Duration) -> u64 {
        let (end, before) = (self.elapsed + time, self.moved_bytes);
        while self.elapsed < end {
            self.step(step);
        }
        self.moved_bytes - before
    }

    /// Decides every `step` until nothing has changed for longer than the averaging window. Returns the time of the last
    /// change.
    pub fn converge(&mut self, step: Duration) -> Duration {
        let (start, mut last) = (self.elapsed, self.elapsed);
        while self.elapsed - last < WINDOW + 4 * step {
            assert!(
                self.elapsed - start < step * 20_000,
                "balancing does not end: {:?}",
                self.preview()
            );
            if self.step(step) {
                last = self.elapsed;
            }
        }
        last - start
    }

    /// Returns how long it takes until no group has the broker as a member.
    pub fn rebuild(&mut self, lost: NodeId, step: Duration) -> Duration {
        self.cluster.fence(lost);
        self.gone.insert(lost);
        (self.sources, self.receivers) = Default::default();
        let start = self.elapsed;
        while data_groups(&self.cluster.image()).any(|group| group.has_replica(lost)) {
            assert!(
                self.elapsed - start < Duration::from_secs(100 * 3600),
                "the rebuild does not end"
            );
            self.step(step);
        }
        self.elapsed - start
    }

    /// Another controller takes over, and knows only the metadata.
    pub fn fail_over(&mut self) {
        self.space = Space::default();
    }

    pub fn brokers(&mut self) -> Vec<BrokerLoad> {
        let (image, now) = (self.cluster.image(), self.started + self.elapsed);
        brokers(
            &image,
            &self.gone,
            &self.space.meter.loads(&image, &self.server, now),
        )
    }

    /// The largest deviation from the mean, relative to it.
    pub fn spread(&mut self, of: impl Fn(&BrokerLoad) -> u64) -> f64 {
        let loads: Vec<_> = self.brokers().iter().map(|b| of(b) as f64).collect();
        let mean = loads.iter().sum::<f64>() / loads.len() as f64;
        loads
            .iter()
            .map(|load| (load / mean - 1.0).abs())
            .fold(0.0, f64::max)
    }

    pub fn preview(&mut self) -> Plan {
        let (image, now) = (self.cluster.image(), self.started + self.elapsed);
        let loads = self.space.meter.loads(&image, &self.server, now);
        let ledger = self.space.update(&image, SESSION, now);
        preview(image, &self.gone, ledger, loads)
    }

    /// Returns whether anything is changing.
    pub fn step(&mut self, step: Duration) -> bool {
        let now = self.started + self.elapsed;
        let removal = self.empty_groups.decide(&self.cluster.image(), now);
        let has_removed = !self.cluster.apply(removal).is_empty();
        self.elect();
        let image = self.cluster.image();
        let contents = self.contents(&image);
        self.report(&image, &contents, now);
        let image = self.cluster.image();
        let was_full = self.sessions.recently_full(&image, now);
        let loads = self.space.meter.loads(&image, &self.server, now);
        let ledger = self.space.update(&image, SESSION, now);
        let enabled = self.server.replication.rebalance;
        let plan = plan(&image, &self.gone, &was_full, ledger, &loads, enabled);
        self.space.meter.note(&plan, now);
        self.was_over_budget |= plan.exhausted.is_some();
        let has_decided = !plan.decision.records.is_empty();
        self.cluster.apply(plan.decision);
        self.elapsed += step;
        for size in self.partitions.values_mut() {
            size.appended_bytes += size.bytes_per_s * step.as_secs();
        }
        let is_moving = self.copy(&contents, step);
        self.copy_partitions() || is_moving || has_decided || has_removed
    }

    fn size(&self, id: PartitionId) -> DataSize {
        self.partitions[&id]
    }

    fn contents(&self, image: &Image) -> BTreeMap<GroupId, (DataSize, Vec<PartitionId>)> {
        let empty = data_groups(image).map(|group| (group.id, Default::default()));
        let mut contents: BTreeMap<_, (DataSize, Vec<_>)> = empty.collect();
        for partition in image.topics().flat_map(|topic| &topic.partitions) {
            let (size, (sum, ids)) = (
                self.size(partition.id),
                contents.entry(partition.group).or_default(),
            );
            sum.bytes += size.bytes;
            sum.bytes_per_s += size.bytes_per_s;
            sum.appended_bytes += size.appended_bytes;
            ids.push(partition.id);
        }
        contents
    }

    fn report(
        &mut self,
        image: &Image,
        contents: &BTreeMap<GroupId, (DataSize, Vec<PartitionId>)>,
        now: Instant,
    ) {
        let live = image.brokers().filter(|broker| !broker.fenced);
        let mut reports: BTreeMap<_, _> = live
            .map(|broker| (broker.id, DiskUsage::default()))
            .collect();
        for (group, (size, _)) in contents {
            let group = image.group(*group).unwrap();
            for id in group.replicas() {
                let bytes = match group.home().contains(&id) {
                    true => size.bytes,
                    false => self.copied.get(&group.id).map_or(0, |bytes| *bytes as u64),
                };
                if let Some(report) = reports.get_mut(&id) {
                    report
                        .groups
                        .insert(group.id.0, DataSize { bytes, ..*size });
                }
            }
        }
        for (id, mut usage) in reports {
            let stored: u64 = usage.groups.values().map(|size| size.bytes).sum();
            let room = self.capacity(id).saturating_sub(stored);
            usage.room_bytes = Some(room);
            if image.broker(id).unwrap().disk_full != (room == 0) {
                self.cluster.set_full(id, room == 0);
            }
            let moving = image.moves().map(|(from, _)| (from.0, self.size(from)));
            usage.partitions = moving.collect();
            usage.copy_bytes_per_s = FIRST_COPY_BYTES_PER_S;
            usage.held = self.held.get(&id).cloned();
            for group in usage.held.iter().flat_map(|held| &held.splits) {
                let ids = contents
                    .get(&GroupId(*group))
                    .into_iter()
                    .flat_map(|(_, ids)| ids);
                let partitions = ids.map(|id| (id.0, self.size(*id))).collect();
                usage.splits.insert(*group, PartitionSizes { partitions });
            }
            self.held
                .insert(id, self.space.report(image, id, usage, SESSION, now));
        }
    }

    /// The preferred member leads if it has the data. Otherwise the others take turns, as Raft's elections make them.
    /// During a rebuild, where it matters, a transfer waits for the leader's next check.
    fn elect(&mut self) {
        let image = self.cluster.image();
        let interval_s = self.server.replication.leader_check_interval_s.into();
        let is_check = self.gone.is_empty() || self.elapsed.as_secs().is_multiple_of(interval_s);
        let elect = |group: &Group| {
            let mut in_sync = group.home().to_vec();
            in_sync.retain(|id| !self.gone.contains(id));
            let preferred = in_sync
                .contains(&group.members[0])
                .then_some(group.members[0]);
            let other = in_sync[group.id.0 as usize % in_sync.len()];
            let leader = group
                .leader
                .filter(|_| group.is_moving() || !is_check)
                .or(preferred)
                .or(group.leader)
                .unwrap_or(other);
            (group.leader != Some(leader)).then(|| {
                MetadataRecord::LeaderChange(records::LeaderChange {
                    group_id: group.id.0,
                    leader,
                    leader_epoch: group.leader_epoch + 1,
                    in_sync,
                })
            })
        };
        self.cluster
            .replay(data_groups(&image).filter_map(elect).collect());
    }

    /// A partition's copy takes one step once it has a reservation. Returns whether there was any.
    fn copy_partitions(&mut self) -> bool {
        let image = self.cluster.image();
        let reserved: BTreeSet<_> = self.held.values().flat_map(Reservation::all_of).collect();
        for (from, to) in image.moves() {
            if reserved.contains(&Reservation::Copy(to.id)) {
                let size = self.partitions.remove(&from).unwrap();
                self.partitions.insert(to.id, size);
                self.moved_bytes += size.bytes;
                self.cluster
                    .apply(partition_moves::decide(&image, to.id, false));
            }
        }
        image.moves().next().is_some()
    }

    /// Each leader divides its rate among the moves that have a reservation. Returns whether any move is left.
    fn copy(
        &mut self,
        contents: &BTreeMap<GroupId, (DataSize, Vec<PartitionId>)>,
        step: Duration,
    ) -> bool {
        let image = self.cluster.image();
        let reserved: BTreeSet<_> = self.held.values().flat_map(Reservation::all_of).collect();
        let moves = data_groups(&image).filter_map(|group| {
            let to = group
                .adding()
                .find(|to| reserved.contains(&Reservation::Replica(group.id, *to)))?;
            Some((group, group.leader?, to))
        });
        let moves: Vec<_> = moves.collect();
        let mut done = Vec::new();
        for &(group, from, to) in &moves {
            let sending = moves.iter().filter(|(_, other, _)| *other == from).count() as f64;
            let receiving = moves.iter().filter(|(_, _, other)| *other == to).count() as f64;
            let rate = (FIRST_COPY_BYTES_PER_S as f64 / sending).min(RECEIVE_RATE / receiving);
            let (copied, bytes) = (
                self.copied.entry(group.id).or_default(),
                contents[&group.id].0.bytes,
            );
            *copied += rate * step.as_secs_f64();
            self.sources.insert(from);
            self.receivers.insert(to);
            if *copied >= bytes as f64 {
                self.copied.remove(&group.id);
                self.moved_bytes += bytes;
                done.extend(completion(&image, group));
            }
        }
        self.cluster.replay(done);
        data_groups(&image).any(Group::is_moving)
    }
}

/// `OTTLA_SIM_SEEDS` seeds, or only `OTTLA_SIM_SEED`.
pub fn seeds() -> std::ops::Range<u64> {
    let number = |name| Some(std::env::var(name).ok()?.parse::<u64>().expect("a number"));
    match number("OTTLA_SIM_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("OTTLA_SIM_SEEDS").unwrap_or(20),
    }
}

/// Numbers that depend only on a seed.
pub struct Draws {
    seed: u64,
    pub count: u64,
}

impl Draws {
    pub fn new(seed: u64) -> Draws {
        Draws { seed, count: 0 }
    }

    pub fn below(&mut self, bound: u64) -> u64 {
        self.count += 1;
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        hasher.hash_one((self.seed, self.count)) % bound
    }
}

/// 200 led partitions per broker of three sizes, in total `stored` bytes per broker and a week's worth of traffic.
pub fn filled(brokers: i32, racks: i32, stored: u64) -> World {
    let mut world = World::new(brokers, racks);
    let mean = stored / 3 / 200;
    for topic in 0..10 {
        world.create(&format!("t{topic}"), 20 * brokers, |index| {
            let bytes = mean * [1, 1, 2, 2, 4][(index * 7919 / 13 + topic) % 5] / 2;
            (bytes, bytes / (7 * 86_400) * [1, 5, 10][topic % 3])
        });
    }
    world
}

#[test]
#[ignore = "a benchmark: make bench-balance"]
fn figures_of_rebuilds_and_growth() {
    let (step, minutes) = (Duration::from_secs(300), |time: Duration| {
        time.as_secs() / 60
    });
    for (brokers, racks) in [(30, 0), (30, 3), (300, 3)] {
        let mut unsplit = filled(brokers, racks, 10_000 * GB);
        unsplit.server = server(&["ottla.rebalance.enable=false"]);
        unsplit.converge(step);
        let mut world = filled(brokers, racks, 10_000 * GB);
        let time = world.converge(step);
        println!(
            "{brokers} brokers of 10 TB, {racks} racks (simulated): balanced in {} h, copying {:.2} of the data, into {} groups \
             per broker; bytes within {:.2} of the mean, writes {:.2}, leader writes {:.2}, leaders {:.2}",
            minutes(time) / 60,
            world.moved_bytes as f64 / (brokers as u64 * 10_000 * GB) as f64,
            world.brokers()[0].groups,
            world.spread(|b| b.stored_bytes),
            world.spread(|b| b.replicated_bytes_per_second),
            world.spread(|b| b.leader_bytes_per_second),
            world.spread(|b| b.leader_partitions),
        );
        let (stored, time) = (world.brokers()[0].stored_bytes, world.rebuild(1, step / 10));
        println!(
            "  rebuild of {} GB: {} min from {} sources to {} receivers; without splits {} min",
            stored / GB,
            minutes(time),
            world.sources.len(),
            world.receivers.len(),
            minutes(unsplit.rebuild(1, step)),
        );
    }
    let mut world = filled(30, 3, 10_000 * GB);
    world.converge(step);
    world.moved_bytes = 0;
    world.grow_to(39);
    let time = world.converge(step);
    let new: u64 = world.brokers()[30..].iter().map(|b| b.stored_bytes).sum();
    println!(
        "30 brokers grown to 39 (simulated): {} h, copying {:.2} times what the new ones hold; bytes within {:.2} of the mean",
        minutes(time) / 60,
        world.moved_bytes as f64 / new as f64,
        world.spread(|b| b.stored_bytes),
    );
}
