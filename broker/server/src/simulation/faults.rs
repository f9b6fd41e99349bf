//! What goes wrong, drawn from the seed.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use ottla_proto::ids::NodeId;
use ottla_raft::Faults;
use ottla_tests::random::Random;
use tokio::time::Instant;

use super::clients::STATE_TOPIC;
use super::firewall::CLIENTS;
use super::imbalance;
use super::world::World;

/// How far wall clocks go wrong.
const SKEW_MS: u64 = 20_000;
const SLOWEST_SYNC_MS: u64 = 400;
const NEARLY_FULL_BYTES: u64 = 20_000;
/// Milliseconds that a partition's move is waited for, to have a node die in it, and how long one takes.
const MOVE_LOOKS: u32 = 1000;
const MOVE_MS: u64 = 250;
const COMMIT_WAIT: Duration = Duration::from_millis(500);

pub struct Misfortune {
    world: Arc<World>,
    random: Random,
    /// A minority of disks may be lost: the others have all they had.
    disks_to_lose: NodeId,
}

impl Misfortune {
    pub fn new(world: &Arc<World>) -> Misfortune {
        let mut random = Random::new(world.seed);
        world.network.set_faults(Faults {
            min_delay: Duration::from_micros(200),
            max_delay: Duration::from_micros(400 + random.below(20_000)),
            break_per_mille: random.below(4),
            drop_per_mille: random.below(50),
            duplicate_per_mille: random.below(50),
        });
        Misfortune {
            world: world.clone(),
            random,
            disks_to_lose: (world.fewest_replicas - 1) / 2,
        }
    }

    fn node(&mut self) -> NodeId {
        1 + self.random.below(self.world.size as u64) as NodeId
    }

    pub async fn pause(&mut self) {
        let pause = Duration::from_millis(50 + self.random.below(900));
        tokio::time::sleep(pause).await;
    }

    /// One thing goes wrong, or well again.
    pub async fn step(&mut self) {
        let (node, other) = (self.node(), self.node());
        let (world, is_up) = (self.world.clone(), self.world.process(node).is_some());
        let note = |what: String| world.journal.note(what);
        if world.options.has_firewall && self.random.one_in(5) {
            return self.block(node, other);
        }
        let has_transactions = world.journal.commits_sent() > 0;
        match self.random.below(if has_transactions { 25 } else { 23 }) {
            0..=2 if is_up => self.crash(node).await,
            0..=5 if !is_up => self.start(node),
            3 if is_up && self.random.one_in(3) => {
                note("the power fails".to_owned());
                for node in world.nodes() {
                    world.crash(node, self.random.below(1000)).await;
                }
                world.nodes().for_each(|node| self.start(node));
            }
            6 | 7 if node != other => {
                note(format!("cut {node} to {other}"));
                world.network.cut(node, other);
            }
            8 => {
                note(format!("isolate {node}"));
                world
                    .network
                    .isolate(node, world.nodes().filter(|other| *other != node));
            }
            9 => {
                // With its clients: what it has not answered, nobody learns.
                note(format!("unplug {node}"));
                let all = world.nodes().chain(100..200);
                world
                    .network
                    .isolate(node, all.filter(|other| *other != node));
            }
            10 if node != other => {
                let delay = Duration::from_millis(self.random.below(300));
                note(format!("{node} to {other} takes {delay:?}"));
                world.network.delay(node, other, delay);
            }
            11 => {
                let delay = Duration::from_millis(1 + self.random.below(SLOWEST_SYNC_MS));
                note(format!("the disk of {node} takes {delay:?}"));
                world.slow_disk(node, delay);
            }
            12 => {
                let skew_ms = self.random.below(2 * SKEW_MS) as i64 - SKEW_MS as i64;
                note(format!("the clock of {node} is {skew_ms} ms ahead"));
                world.skew(node, skew_ms);
            }
            13 if is_up => {
                note(format!("stop {node}"));
                world.stop(node).await;
                note(format!("{node} has stopped"));
            }
            14 => {
                note(format!("the disk of {node} is full"));
                world.disk(node).set_full(true);
            }
            15 | 16 => {
                if let Some(node) = self.wait_for_move(node).await {
                    note(format!("{node} dies while a partition moves"));
                    self.crash(node).await;
                }
            }
            17 => self.restart_all(node).await,
            20 | 21 if self.random.one_in(2) => {
                note(format!("the disk of {node} hangs"));
                world.disk(node).set_hung(true);
            }
            20 => {
                note(format!("the disk of {node} fails"));
                world.disk(node).fail();
            }
            21 => {
                let delay = Duration::from_millis(1000 + self.random.below(3000));
                note(format!("the disk of {node} takes {delay:?}"));
                world.slow_disk(node, delay);
            }
            22 => {
                let bytes = self.random.below(NEARLY_FULL_BYTES);
                note(format!("the disk of {node} has room for {bytes} bytes"));
                world.disk(node).set_room(Some(bytes));
            }
            23 | 24 => {
                if let Some(node) = self.wait_for_commit(node).await {
                    note(format!("{node} dies while a transaction commits"));
                    self.crash(node).await;
                    self.pause().await;
                    self.start(node);
                }
            }
            _ => {
                note("heal".to_owned());
                world.network.heal();
                world.firewall.open();
                for node in world.nodes() {
                    world.disk(node).heal();
                    world.slow_disk(node, Duration::from_micros(300 + self.random.below(3000)));
                }
                imbalance::limit_disks(&world);
            }
        }
    }

    /// Blocks the connections from one node to another, or all from or to a node.
    fn block(&mut self, node: NodeId, other: NodeId) {
        let others = self.world.nodes().filter(|other| *other != node);
        let pairs: Vec<_> = match self.random.below(5) {
            0 => others.map(|to| (node, to)).collect(),
            1 => others.map(|from| (from, node)).collect(),
            2 => others.chain([CLIENTS]).map(|from| (from, node)).collect(),
            _ if node == other => vec![(CLIENTS, node)],
            _ => vec![(node, other)],
        };
        self.world.journal.note(format_args!("block {pairs:?}"));
        for (from, to) in pairs {
            self.world.firewall.block(from, to);
        }
    }

    /// Waits until a partition is on its way to another group, and some of that way. Then answers who leads one of the
    /// two groups, or `other`.
    async fn wait_for_move(&mut self, other: NodeId) -> Option<NodeId> {
        let seen = |world: &World| {
            let services = world.running().into_iter();
            let services = services.filter_map(|(_, process)| process.services());
            let mut images = services.map(|services| services.metadata.current());
            images.find_map(|image| {
                let (from, to) = image.moves().next()?;
                let (topic, index) = image.partition_by_id(from)?;
                let home = topic.partitions[index as usize].group;
                Some([home, to.group].map(|id| image.group(id)?.leader))
            })
        };
        for _ in 0..MOVE_LOOKS {
            if let Some([from, to]) = seen(&self.world) {
                let pause = Duration::from_millis(self.random.below(MOVE_MS));
                tokio::time::sleep(pause).await;
                let chosen = [from, to, Some(other)][self.random.below(3) as usize];
                return chosen.filter(|node| self.world.process(*node).is_some());
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        None
    }

    /// Waits until a transaction is somewhere in its commit. Returns its coordinator or `other`.
    async fn wait_for_commit(&mut self, other: NodeId) -> Option<NodeId> {
        let (before, deadline) = (
            self.world.journal.commits_sent(),
            Instant::now() + COMMIT_WAIT,
        );
        while self.world.journal.commits_sent() == before {
            if Instant::now() >= deadline {
                return None;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        // From the first hops on a fast network to the last ones on a slow one.
        let longest_ms = 4 << self.random.below(6);
        tokio::time::sleep(Duration::from_millis(self.random.below(longest_ms))).await;
        let image = self.world.process(other)?.services()?.metadata.current();
        let chosen = match self.random.one_in(2) {
            true => {
                image
                    .group(image.partition(STATE_TOPIC, 0)?.group)?
                    .leader?
            }
            false => other,
        };
        self.world.process(chosen).map(|_| chosen)
    }

    /// The whole cluster stops or is killed. One node comes back at once, and the others later.
    async fn restart_all(&mut self, first: NodeId) {
        let (world, is_graceful) = (self.world.clone(), self.random.one_in(2));
        world
            .journal
            .note(format_args!("restart all, {first} first"));
        if is_graceful {
            join_all(world.nodes().map(|node| world.stop(node))).await;
        }
        for node in world.nodes() {
            world.crash(node, self.random.below(1000)).await;
        }
        self.start(first);
        for node in world.nodes().filter(|node| *node != first) {
            self.pause().await;
            self.start(node);
        }
    }

    async fn crash(&mut self, node: NodeId) {
        let luck = self.random.below(1000);
        self.world.journal.note(format_args!("crash {node}"));
        self.world.crash(node, luck).await;
    }

    fn start(&mut self, node: NodeId) {
        if self.disks_to_lose > 0 && self.random.one_in(10) {
            self.disks_to_lose -= 1;
            self.world
                .journal
                .note(format_args!("{node} has a new disk"));
            self.world.wipe(node);
        }
        self.world.journal.note(format_args!("start {node}"));
        self.world.start(node);
    }
}
