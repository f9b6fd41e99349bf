//! Transactional producers, `read_committed` consumers, and members of a KIP-848 group and of a share group. The same
//! clients run over TCP, against Ottla or Apache Kafka, and in the broker's simulation, so they use only tokio's clock
//! and seeded choices.

mod bugs;
mod fetch_session;
mod member;
mod probes;
mod producer;
mod reader;
mod session;
mod share;
mod shifts;
mod writer;

use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

pub use bugs::{Bug, Faulty};
pub use fetch_session::FetchSession;
pub use probes::{Probe, Probes};
pub use producer::{Producer, Versions};
pub use reader::{READ_COMMITTED, delivered};
pub use session::{Node, Session, Target, Tcp, Transport};
pub use share::{SHARE_LOCK_MS, ShareGroup};
pub use shifts::Shifts;

use self::member::Member;
use self::writer::Writer;
use crate::history::TxnEvent;

/// The workload's topic must have this many.
pub const PARTITIONS: i32 = 3;
const WRITERS: [Versions; 5] = [
    Versions::OLDEST,
    Versions::FENCED,
    Versions::CLASSIC,
    Versions::V2,
    Versions::V2,
];
const MEMBERS: usize = 3;
/// The clients have the names from this one to 199.
const FIRST_CLIENT: u32 = 188;

#[derive(Debug, Clone)]
pub struct Plan {
    pub topic: String,
    pub seed: u64,
    /// The transaction timeout and the rebalance timeout.
    pub timeout_ms: i32,
    /// The longest pause between two requests of a producer. Other pauses are multiples of it.
    pub pause_ms: u64,
    /// Whether each producer leaves its last transaction for the coordinator to time out.
    pub leaves_open: bool,
}

impl Plan {
    fn transactional_ids(&self) -> Vec<String> {
        let id = |index| format!("{}-writer-{index}", self.topic);
        (0..WRITERS.len()).map(id).collect()
    }
}

fn offsets_group(transactional_id: &str) -> String {
    format!("{transactional_id}-offsets")
}

pub struct Workload<T> {
    plan: Plan,
    stop: watch::Sender<bool>,
    clients: JoinSet<()>,
    inspector: Session<T>,
}

impl<T: Transport> Workload<T> {
    /// `connect` gives the transport of the client with this name.
    pub fn start(plan: Plan, connect: impl Fn(u32) -> T) -> Workload<T> {
        Workload::start_from(0, plan, connect)
    }

    /// Starts new instances of the same clients, whose transactions have new names.
    pub fn start_after_restore(plan: Plan, connect: impl Fn(u32) -> T) -> Workload<T> {
        Workload::start_from(1_000_000, plan, connect)
    }

    fn start_from(transaction: u32, plan: Plan, connect: impl Fn(u32) -> T) -> Workload<T> {
        let mut names = FIRST_CLIENT..;
        let mut session = || {
            let name = names.next().expect("an unbounded range");
            Session::new(connect(name), name, plan.seed)
        };
        let (stop, stopped) = watch::channel(false);
        let mut clients = JoinSet::new();
        for (versions, id) in WRITERS.into_iter().zip(plan.transactional_ids()) {
            let producer = Producer::new(session(), versions, &plan.topic, &id);
            let writer = Writer::new(producer, &plan, transaction);
            clients.spawn(writer.run(stopped.clone(), plan.leaves_open));
        }
        for partition in 0..PARTITIONS {
            clients.spawn(session().follow(plan.topic.clone(), partition, stopped.clone()));
        }
        for _ in 0..MEMBERS {
            clients.spawn(Member::new(session(), &plan).run(stopped.clone()));
        }
        let inspector = session();
        clients.spawn(interfere(inspector.clone(), plan.clone(), stopped));
        Workload {
            plan,
            stop,
            clients,
            inspector,
        }
    }

    /// Returns once each producer has committed one more transaction and each member has left.
    pub async fn stop(&mut self) {
        self.stop.send_replace(true);
        while let Some(result) = self.clients.join_next().await {
            result.expect("a client does not panic");
        }
    }

    /// Returns once a new member owns every partition.
    pub async fn take_over_group(&self) {
        let member = Member::new(self.inspector.clone(), &self.plan);
        member.take_over().await;
    }

    /// Reads all records and offsets. A transaction that is still open after `patience` counts as hanging.
    pub async fn read_back(&self, patience: Duration) {
        let (mut session, topic) = (self.inspector.clone(), &self.plan.topic);
        let deadline = Instant::now() + patience;
        for partition in 0..PARTITIONS {
            session.drain(topic, partition, deadline).await;
        }
        for id in self.plan.transactional_ids() {
            let group = offsets_group(&id);
            while !session.read_offset(&group, topic).await {
                if Instant::now() >= deadline {
                    session.record(TxnEvent::OffsetUnstable { group });
                    break;
                }
                session.pause(50, 200).await;
            }
        }
    }
}

/// Reads the producers' offsets, and sometimes fences a producer as a second instance of it would.
async fn interfere<T: Transport>(mut session: Session<T>, plan: Plan, stop: watch::Receiver<bool>) {
    let ids = plan.transactional_ids();
    while !*stop.borrow() {
        let id = &ids[session.random.below(ids.len() as u64) as usize];
        session.read_offset(&offsets_group(id), &plan.topic).await;
        if session.random.one_in(20) {
            let mut rival = Producer::new(session.clone(), Versions::CLASSIC, &plan.topic, id);
            rival.init().await;
        }
        session.pause(1, 6 * plan.pause_ms).await;
    }
}
