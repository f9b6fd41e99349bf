//! A seeded model of a streams group: members that join, leave, crash, lose responses and are slow to revoke, while the
//! coordinator fails over and evicts, and topics and settings change.

use std::collections::{BTreeMap, BTreeSet};

use ottla_coordinator::streams::*;
use ottla_coordinator::{
    Cause, Command, Decision, GroupConfig, GroupError, Now, Record, Refusal, Response, Shard,
};
use proptest::prelude::*;

use crate::script::streams::{Shared, topology};

const TOPOLOGY: &str = "a,>r;<r,+c;b,+d";
const SESSION_MS: i64 = 45_000;

#[derive(Default)]
struct Client {
    process: u8,
    epoch: i32,
    /// What it runs, and what it was last told to run.
    running: Tasks,
    told: Tasks,
}

struct World {
    shard: Shard,
    cluster: Shared,
    log: Vec<Record>,
    refusals: Vec<Refusal>,
    now: Now,
    clients: BTreeMap<String, Client>,
}

fn shard(cluster: &Shared) -> Shard {
    Shard::new(GroupConfig::uncapped()).with_catalog(Box::new(cluster.clone()))
}

impl World {
    fn new(standbys: usize) -> World {
        let cluster = Shared::default();
        for (name, partitions) in [("a", 5), ("r", 5), ("c", 5), ("b", 3), ("d", 3)] {
            cluster.set_topic(name, partitions);
        }
        cluster.0.lock().unwrap().settings.standby_replicas = standbys;
        World {
            shard: shard(&cluster),
            cluster,
            log: Vec::new(),
            refusals: Vec::new(),
            now: Now {
                steady_ms: 0,
                wall_ms: 1,
            },
            clients: BTreeMap::new(),
        }
    }

    fn take(&mut self, decision: Decision) {
        self.log.extend(decision.records);
        self.refusals.extend(decision.refusals);
    }

    fn ask(&mut self, request: Request) -> Reply {
        let (decision, reply) = self.shard.handle_streams(self.now, request);
        self.take(decision);
        reply
    }

    fn send(&mut self, id: &str, epoch: i32) -> Reply {
        let (client, mut beat) = (&self.clients[id], Box::<Heartbeat>::default());
        (beat.group_id, beat.member_id, beat.member_epoch) = ("g".into(), id.into(), epoch);
        beat.owned = Some(client.running.clone());
        if epoch == 0 {
            beat.topology = Some(topology(TOPOLOGY));
            beat.rebalance_timeout_ms = Some(i32::MAX);
            beat.process_id = Some(client.process.to_string());
            beat.tags = Some([("zone".to_owned(), (client.process % 2).to_string())].into());
        }
        self.ask(Request::Heartbeat(beat))
    }

    fn beat(&mut self, id: &str, loses_response: bool) {
        let reply = self.send(id, self.clients[id].epoch);
        let client = self.clients.get_mut(id).unwrap();
        match reply {
            _ if loses_response => {}
            Reply::Heartbeated(beat) => {
                client.epoch = beat.member_epoch;
                client.told = beat.assignment.unwrap_or_else(|| client.told.clone());
                // It starts new tasks at once, which is the worst case, and stops others only in `revoke`.
                for (task, role) in &client.told {
                    if role.is_active() || !client.running.contains_key(task) {
                        client.running.insert(task.clone(), *role);
                    }
                }
            }
            Reply::Rejected(rejected) if rejected.cause == Cause::FencedMemberEpoch => {
                *client = Client {
                    process: client.process,
                    ..Client::default()
                };
            }
            other => panic!("{other:?}"),
        }
        self.check_exclusive();
    }

    fn revoke(&mut self, id: &str) {
        let client = self.clients.get_mut(id).unwrap();
        client.running = client.told.clone();
    }

    fn join(&mut self, id: String, process: u8) {
        self.clients.insert(
            id.clone(),
            Client {
                process,
                ..Client::default()
            },
        );
        self.beat(&id, false);
    }

    /// The members that still run keep their sessions.
    fn wait(&mut self, ms: i64) {
        for _ in 0..3 {
            self.round(false);
            (self.now.steady_ms, self.now.wall_ms) =
                (self.now.steady_ms + ms / 3, self.now.wall_ms + ms / 3);
            let decision = self.shard.tick(self.now);
            self.take(decision);
        }
    }

    fn round(&mut self, revokes: bool) {
        for id in self.clients.keys().cloned().collect::<Vec<_>>() {
            self.beat(&id, false);
            if revokes {
                self.revoke(&id);
            }
        }
    }

    /// Loads a compacted log.
    fn fail_over(&mut self) {
        let last: BTreeMap<_, _> = self
            .log
            .iter()
            .map(|record| (&record.key, &record.value))
            .collect();
        let mut next = shard(&self.cluster);
        for (key, value) in last {
            next.replay(self.now, key, value.as_deref()).unwrap();
        }
        next.loaded(self.now);
        assert_eq!(next.snapshot(), self.shard.snapshot());
        assert_eq!(
            (next.memory().pinned_bytes, next.streams_states()),
            (
                self.shard.memory().pinned_bytes,
                self.shard.streams_states()
            )
        );
        self.shard = next;
    }

    fn check_exclusive(&self) {
        let (mut active, mut local) = (BTreeSet::new(), BTreeSet::new());
        for client in self.clients.values() {
            for (task, role) in &client.running {
                assert!(
                    !role.is_active() || active.insert(task),
                    "{task:?} runs twice"
                );
                assert!(
                    local.insert((client.process, task)),
                    "{task:?} is twice in one process"
                );
            }
        }
    }

    fn settle(&mut self) {
        self.wait(SESSION_MS + 3);
        self.wait(6_000);
        (0..5).for_each(|_| self.round(true));
        let Reply::Described(group) = self.ask(Request::Describe("g".into())) else {
            panic!("the group exists");
        };
        assert_eq!(
            (group.state, group.members.len()),
            (State::Stable, self.clients.len())
        );
    }

    /// The member that runs each task.
    fn owners(&self) -> BTreeMap<Task, String> {
        let running = self
            .clients
            .iter()
            .flat_map(|(id, client)| client.running.iter().map(move |task| (id, task)));
        running
            .filter(|(_, (_, role))| role.is_active())
            .map(|(id, (task, _))| (task.clone(), id.clone()))
            .collect()
    }

    fn check_assignment(&self) {
        let settings = self.cluster.0.lock().unwrap().settings.clone();
        let owners = self.owners();
        assert_eq!(owners.len(), 13);
        let loads = self
            .clients
            .keys()
            .map(|id| owners.values().filter(|owner| *owner == id).count());
        assert!(
            loads.clone().max().unwrap() - loads.min().unwrap() <= 1,
            "{owners:?}"
        );
        let processes: BTreeSet<u8> = self.clients.values().map(|client| client.process).collect();
        let zones = |processes: &BTreeSet<u8>| {
            processes
                .iter()
                .map(|p| p % 2)
                .collect::<BTreeSet<_>>()
                .len()
        };
        for task in owners.keys() {
            let holders = self
                .clients
                .values()
                .filter(|client| client.running.contains_key(task));
            let holders: BTreeSet<u8> = holders.map(|client| client.process).collect();
            let standbys = if &*task.0 == "0" {
                0
            } else {
                settings.standby_replicas
            };
            assert_eq!(holders.len(), processes.len().min(1 + standbys), "{task:?}");
            if !settings.rack_tags.is_empty() {
                assert_eq!(
                    zones(&holders),
                    zones(&processes).min(holders.len()),
                    "{task:?}"
                );
            }
        }
    }
}

proptest! {
    #[test]
    fn no_task_runs_twice_and_the_group_settles(steps in prop::collection::vec((0..20u8, any::<u8>()), 0..150)) {
        let mut world = World::new(1);
        world.join("first".into(), 0);
        for (number, (step, choice)) in steps.into_iter().enumerate() {
            let id = world.clients.keys().nth(usize::from(choice) % world.clients.len()).unwrap().clone();
            match step {
                0 | 1 => world.join(format!("m{number}"), choice % 4),
                2 | 3 if world.clients.len() > 1 => {
                    if step == 2 {
                        world.send(&id, -1);
                    }
                    world.clients.remove(&id);
                }
                4 => world.fail_over(),
                5 => world.wait(i64::from(choice) * 100),
                6 => {
                    let settings = &mut world.cluster.0.lock().unwrap().settings;
                    settings.standby_replicas = usize::from(choice % 3);
                    settings.rack_tags = Vec::from_iter((choice > 127).then(|| "zone".to_owned()));
                }
                7 => world.cluster.set_topic("b", if choice < 64 { 0 } else { 3 }),
                8 | 9 => world.beat(&id, true),
                10..14 => world.revoke(&id),
                _ => world.beat(&id, false),
            }
        }
        world.cluster.set_topic("b", 3);
        world.settle();
        world.check_assignment();

        // A new member takes its share, and no other active task moves.
        let before = world.owners();
        world.join("last".into(), 9);
        world.settle();
        world.check_assignment();
        for (task, owner) in world.owners() {
            prop_assert!(owner == "last" || owner == before[&task]);
        }
    }

    #[test]
    fn corrupt_records_never_panic(record: prop::sample::Index, at: prop::sample::Index, byte: u8) {
        let mut world = World::new(1);
        world.join("a".into(), 0);
        world.join("b".into(), 1);
        world.settle();
        let mut records = world.shard.snapshot();
        let corrupt = record.index(records.len());
        let mut value = records[corrupt].value.clone().unwrap().to_vec();
        *at.get_mut(&mut value) = byte;
        records[corrupt].value = Some(value.into());
        world.shard = shard(&world.cluster);
        for record in &records {
            let _ = world.shard.replay(world.now, &record.key, record.value.as_deref());
        }
        world.shard.loaded(world.now);
        for id in ["a", "b"] {
            world.send(id, world.clients[id].epoch);
            world.ask(Request::Describe("g".into()));
        }
        world.clients.clear();
        world.wait(2 * SESSION_MS);
        prop_assert_eq!(world.shard.memory().pinned_bytes, 0);
    }
}

#[test]
fn the_standbys_of_a_lost_member_take_over() {
    let mut world = World::new(1);
    (0..2).for_each(|process| world.join(format!("m{process}"), process));
    world.settle();
    world.join("m2".into(), 2);
    world.settle();
    let lost = world.clients.remove("m0").unwrap().running;
    let warm: BTreeSet<_> = (world.clients.iter())
        .flat_map(|(id, c)| c.running.keys().map(|task| (task.clone(), id.clone())))
        .collect();
    world.settle();
    let stateful = |(task, _): &(Task, String)| {
        &*task.0 != "0" && lost.get(task).is_some_and(|role| role.is_active())
    };
    let moved: Vec<_> = world.owners().into_iter().filter(stateful).collect();
    assert!(
        !moved.is_empty() && moved.iter().all(|owner| warm.contains(owner)),
        "{moved:?}"
    );
}

#[test]
fn at_the_memory_limit_nobody_joins_and_members_keep_getting_tasks() {
    let mut world = World::new(0);
    world.join("a".into(), 0);
    world.join("b".into(), 1);
    world.settle();
    world.shard.may_pin(0);
    world.clients.insert("c".into(), Client::default());
    let refused = Reply::Rejected(GroupError::CoordinatorNotAvailable.into());
    assert_eq!(world.send("c", 0), refused);
    assert_eq!(
        world.refusals,
        [Refusal::Memory {
            group_id: "g".into()
        }]
    );
    world.clients.retain(|id, _| id == "a");
    world.settle();
    world.check_assignment();

    world.shard.may_pin(0);
    ["a", "r", "c"]
        .iter()
        .for_each(|name| world.cluster.set_topic(name, 1_000_000));
    let Reply::Heartbeated(beat) = world.send("a", world.clients["a"].epoch) else {
        panic!("the member stays");
    };
    // Kafka Streams would pause its tasks at ASSIGNMENT_DELAYED.
    assert_eq!((beat.assignment, beat.statuses), (None, Vec::new()));
    let Reply::Described(group) = world.ask(Request::Describe("g".into())) else {
        panic!("the group exists");
    };
    assert!(group.obstacle.unwrap().1.contains("memory limit"));
}

#[test]
fn standbys_that_do_not_fit_leave_no_task_without_an_owner() {
    let mut world = World::new(0);
    (0..4).for_each(|process| world.join(format!("m{process}"), process));
    world.settle();
    world.cluster.0.lock().unwrap().settings.standby_replicas = 2;
    world.fail_over();
    world.shard.may_pin(0);
    world.clients.remove("m0");
    world.wait(SESSION_MS + 3);
    let describe = |world: &mut World| {
        world.wait(6_000);
        (0..5).for_each(|_| world.round(true));
        match world.ask(Request::Describe("g".into())) {
            Reply::Described(group) => group,
            other => panic!("{other:?}"),
        }
    };
    let group = describe(&mut world);
    assert_eq!((world.owners().len(), group.state), (13, State::Assigning));
    assert!(group.obstacle.unwrap().1.contains("memory limit"));
    assert_eq!(describe(&mut world).group_epoch, group.group_epoch);

    world.shard.may_pin(usize::MAX);
    assert_eq!(describe(&mut world).obstacle, None);
    world.check_assignment();
}

#[test]
fn an_empty_group_is_evicted_and_restored_with_its_topology() {
    let mut world = World::new(0);
    world.join("a".into(), 0);
    world.send("a", -1);
    let describe = || Request::Describe("g".into());
    let before = world.ask(describe());
    let rows = world.shard.evict(usize::MAX);
    world.shard.evicted();
    assert_eq!(
        (
            world.shard.memory().idle_bytes,
            world.shard.streams_states().count(State::Empty)
        ),
        (0, 1)
    );

    let row = (rows[0].key.clone(), rows[0].value.clone().unwrap());
    world.shard.handle(
        world.now,
        1,
        Command::ListGroups {
            states: vec!["empty".into()],
        },
    );
    assert!(world.shard.missing_page(world.now).is_some());
    let mut replies = Vec::new();
    for page in [std::slice::from_ref(&row), &[]] {
        world.shard.restore_page(world.now, page).unwrap();
        replies.extend(world.shard.tick(world.now).replies);
    }
    assert!(
        matches!(&replies[..], [(1, Response::ListGroups(groups))] if groups[0].type_name() == "streams")
    );

    assert_eq!(
        world.shard.missing_for_streams(&describe()).as_ref(),
        Some(&row.0)
    );
    world.shard.restore(&row.0, Some(&row.1)).unwrap();
    assert_eq!(world.ask(describe()), before);
}
