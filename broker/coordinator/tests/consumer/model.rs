//! Random consumers, topics, time, lost responses, compaction and failovers against these rules:
//!
//! 1. No two clients read a partition, apart from a client that the coordinator has removed.
//! 2. Once the faults stop, every subscribed partition is read by one of its subscribers.
//! 3. The log, however far it is compacted, makes the live state.
//! 4. When all clients are gone, no memory stays pinned.

use ottla_coordinator::*;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;

use super::bench::{Bench, SESSION_MS};
use super::clients::{Client, Kind};

const SLOTS: usize = 5;

#[derive(Clone, Debug)]
enum Action {
    Start {
        kind: Kind,
        is_static: bool,
        subscription: u8,
    },
    Step {
        is_lost: bool,
        is_slow: bool,
    },
    Subscribe(u8),
    Stop {
        leaves: bool,
    },
    /// Every client takes some steps.
    Rounds(u8),
    Topic(&'static str, i32),
    Advance(i32),
    Failover {
        compacted_percent: usize,
    },
    Evict,
}

fn action(kinds: Vec<Kind>) -> impl Strategy<Value = (usize, Action)> {
    let sometimes = || proptest::bool::weighted(0.2);
    let action = prop_oneof![
        6 => (select(kinds), sometimes(), 0u8..8)
            .prop_map(|(kind, is_static, subscription)| Action::Start { kind, is_static, subscription }),
        30 => (sometimes(), sometimes()).prop_map(|(is_lost, is_slow)| Action::Step { is_lost, is_slow }),
        2 => (0u8..8).prop_map(Action::Subscribe),
        3 => proptest::bool::weighted(0.8).prop_map(|leaves| Action::Stop { leaves }),
        6 => (1u8..8).prop_map(Action::Rounds),
        2 => (select(vec!["a", "b1", "b2"]), 0..7).prop_map(|(name, size)| Action::Topic(name, size)),
        4 => prop_oneof![4 => 0..2_000, 1 => 0..SESSION_MS].prop_map(Action::Advance),
        2 => (0usize..=100).prop_map(|compacted_percent| Action::Failover { compacted_percent }),
        1 => Just(Action::Evict),
    ];
    (0..SLOTS, action)
}

struct World {
    bench: Bench,
    clients: [Option<Client>; SLOTS],
    started: usize,
}

impl World {
    fn act(&mut self, slot: usize, action: Action) {
        match action {
            Action::Start {
                kind,
                is_static,
                subscription,
            } => {
                self.act(slot, Action::Stop { leaves: !is_static });
                self.started += 1;
                self.clients[slot] = Some(Client {
                    kind,
                    id: match kind {
                        Kind::Consumer => format!("m{}", self.started),
                        _ => String::new(),
                    },
                    instance_id: is_static.then(|| format!("i{slot}")),
                    subscription,
                    is_stale: true,
                    ..Client::default()
                });
            }
            Action::Step { is_lost, is_slow } => {
                let all: Vec<_> = self.clients.iter().flatten().cloned().collect();
                match &mut self.clients[slot] {
                    Some(c) if c.kind == Kind::Consumer => {
                        c.heartbeat(&mut self.bench, is_lost, is_slow)
                    }
                    Some(client) => client.classic_step(&mut self.bench, &all),
                    None => {}
                }
            }
            Action::Subscribe(subscription) => {
                if let Some(client) = &mut self.clients[slot] {
                    (client.subscription, client.is_stale) = (subscription, true);
                }
            }
            Action::Stop { leaves } => {
                if let Some(client) = self.clients[slot].take().filter(|_| leaves) {
                    client.leave(&mut self.bench);
                }
            }
            Action::Rounds(rounds) => {
                for slot in (0..SLOTS).cycle().take(usize::from(rounds) * SLOTS) {
                    let (is_lost, is_slow) = (false, false);
                    self.act(slot, Action::Step { is_lost, is_slow });
                }
            }
            Action::Topic(name, partitions) => {
                let mut classic = self
                    .clients
                    .iter()
                    .flatten()
                    .filter(|c| c.kind != Kind::Consumer);
                // Classic members know topics by name, so they cannot tell a recreated one from its predecessor.
                if partitions > 0 || (classic.next().is_none() && self.bench.describe().is_ok()) {
                    self.bench.set_topic(name, partitions);
                    self.refresh_classic();
                }
            }
            Action::Advance(by_ms) => self.bench.advance(by_ms),
            Action::Failover { compacted_percent } => {
                self.bench
                    .compact(self.bench.log.len() * compacted_percent / 100);
                self.bench.reload();
                self.bench.replies.clear();
                for client in self.clients.iter_mut().flatten() {
                    client.is_stale |= client.waits.take().is_some();
                }
            }
            Action::Evict => self.bench.paged.evict_all(),
        }
        self.check_ownership();
    }

    fn refresh_classic(&mut self) {
        for client in self.clients.iter_mut().flatten() {
            client.is_stale |= client.kind != Kind::Consumer;
        }
    }

    fn check_ownership(&mut self) {
        for event in std::mem::take(&mut self.bench.events) {
            if let Event::MemberRemoved { member_id, .. } = event
                && let Some(client) = self
                    .clients
                    .iter_mut()
                    .flatten()
                    .find(|c| c.id == member_id)
            {
                // It still reads, but it is fenced.
                client.lose_partitions();
                client.waits = None;
                client.is_stale = true;
            }
        }
        let mut seen = Assignment::new();
        let mut owned = self.clients.iter().flatten().flat_map(|c| &c.owned);
        assert!(
            owned.all(|p| seen.insert(*p)),
            "two owners: {:#?}",
            self.clients
        );
    }

    fn converge(&mut self) {
        for _ in 0..16 {
            self.act(0, Action::Rounds(4));
            self.act(0, Action::Advance(SESSION_MS / 5));
        }
        self.act(0, Action::Rounds(24));
        let topics = self.bench.cluster.lock().unwrap().topics.clone();
        let partitions = |client: &Client| -> Assignment {
            let subscribed = client
                .topics()
                .into_iter()
                .filter_map(|name| topics.get(&name));
            subscribed
                .flat_map(|t| (0..t.partitions).map(|index| (t.id, index)))
                .collect()
        };
        let clients = || self.clients.iter().flatten();
        let wanted: Assignment = clients().flat_map(partitions).collect();
        let owned: Assignment = clients().flat_map(|c| c.owned.clone()).collect();
        assert_eq!(owned, wanted, "{:#?}", self.clients);
        assert!(clients().all(|client| client.owned.is_subset(&partitions(client))));
        if clients().next().is_some() {
            assert_eq!(self.bench.listed().unwrap().1, GroupState::Stable);
        }
    }
}

fn run(actions: Vec<(usize, Action)>, may_downgrade: bool, interval_ms: i32) {
    let mut world = World {
        bench: Bench::with(|config| config.consumer.may_downgrade = may_downgrade),
        clients: Default::default(),
        started: 0,
    };
    world.bench.cluster.lock().unwrap().assignment_interval_ms = interval_ms;
    for (slot, action) in actions {
        world.act(slot, action);
    }
    world.converge();
    world.bench.compact(world.bench.log.len());
    world.bench.reload();
    (0..3).for_each(|_| world.bench.advance(SESSION_MS));
    assert_eq!(world.bench.paged.shard.memory().pinned_bytes, 0);
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(848),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn consumers_never_share_a_partition_and_converge(
        actions in prop::collection::vec(action(vec![Kind::Consumer]), 1..200),
        interval_ms in select(vec![0, 1_000]),
    ) {
        run(actions, true, interval_ms);
    }

    #[test]
    fn neither_do_mixed_groups(
        actions in prop::collection::vec(action(vec![Kind::Consumer, Kind::Eager, Kind::Cooperative]), 1..200),
        may_downgrade in proptest::bool::weighted(0.8),
        interval_ms in select(vec![0, 1_000]),
    ) {
        run(actions, may_downgrade, interval_ms);
    }
}
