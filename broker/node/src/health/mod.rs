//! Finds what is not working on this node and in the cluster: the source of `ottla cluster health`, the console's
//! problems and the metrics of problems and lag.
//!
//! - `probe.rs`, `questions.rs`: ask other nodes, and answer them.
//! - `node.rs`: the problems that only this node can see.
//! - `cluster.rs`: nodes that do not respond, and partitions that lack a leader or replicas.
//! - `transactions.rs`: transactions that stay open.
//! - `groups/`: the lag, stalls and losses of groups, and missing Connect workers.
//! - `backlogs.rs`, `counts.rs`: ask leaders about the records that wait for a group, and count them.
//! - `starts.rs`: where clients have started, and how far they have fetched.
//! - `dead_letters.rs`: share groups that cannot write their dead letters.
//! - `refusals/`: requests that are refused, for each user and cause.
//! - `history/`: the throughput and lag of the last hours.
//! - `finding.rs`, `output.rs`: who may see a problem; the report and the metrics.

mod backlogs;
mod cluster;
mod counts;
mod dead_letters;
mod finding;
mod groups;
mod history;
mod node;
mod output;
mod probe;
mod questions;
pub mod refusals;
mod starts;
mod transactions;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use ottla_base::problems::Problems;
use ottla_controller::Controller;
use ottla_proto::limits::GROUP_LAG_LOOK_MS;
use ottla_proto::peer::MissingObject;
use ottla_tier::Home;
use tokio::sync::watch;
use tokio::time::{Instant, Interval, MissedTickBehavior};

use crate::controller_client::Controllers;
use crate::controller_client::session::Session;
use crate::coordinator::Coordinators;
use crate::metadata::Metadata;
use crate::partitions::topics::Topics;
use crate::share::ShareGroups;
use crate::transactions::Transactions;
use finding::Finding;
pub use groups::parse_group_request;
pub use history::{History, Recorder};
use refusals::Refusals;
pub use starts::{Fetched, Starts};

const CHECK_INTERVAL: Duration = Duration::from_millis(GROUP_LAG_LOOK_MS);
/// An older result counts as unknown.
const RESULT_LIFETIME: Duration = Duration::from_secs(30);

/// The services that the checks read.
pub struct Sources {
    pub topics: Arc<Topics>,
    pub metadata: Arc<Metadata>,
    pub controller: Arc<Controller<Metadata>>,
    pub controllers: Arc<Controllers>,
    pub session: Arc<Session>,
    pub coordinators: Arc<Coordinators>,
    pub transactions: Arc<Transactions>,
    pub share_groups: Arc<ShareGroups>,
}

pub struct Health {
    sources: Sources,
    pub refusals: Refusals,
    pub starts: Starts,
    pub history: History,
    /// Kept current by tiered storage.
    pub tiering_problems: Arc<Problems>,
    pub link_problems: Arc<Problems>,
    node_problems: Problems,
    cluster: Latest<cluster::View>,
    open_transactions: Latest<Vec<Finding>>,
    refused: Latest<Vec<Finding>>,
    groups: Latest<groups::View>,
    /// An acknowledgement waits for a running check, which would show its problem again.
    group_check: tokio::sync::Mutex<groups::Check>,
    tallies: counts::Tallies,
}

impl Health {
    pub fn new(sources: Sources) -> Arc<Health> {
        Arc::new(Health {
            sources,
            refusals: Refusals::default(),
            starts: Starts::default(),
            history: History::default(),
            tiering_problems: Arc::default(),
            link_problems: Arc::default(),
            node_problems: Problems::default(),
            cluster: Latest::new(),
            open_transactions: Latest::new(),
            refused: Latest::new(),
            groups: Latest::new(),
            group_check: Default::default(),
            tallies: Default::default(),
        })
    }

    /// Has tiered storage check an offset that a follower cannot read.
    pub(crate) fn suspect_object(&self, missing: MissingObject) {
        let (topic_id, index) = (missing.topic_id.unwrap_or_default().into(), missing.index);
        if let Some(reader) = self.sources.topics.remote_reader.get() {
            reader.suspect(Home { topic_id, index }, missing.offset);
        }
    }

    /// Runs the checks until `stopping`. They are independent, so one that waits for a disk delays no other.
    pub async fn run(self: Arc<Self>, mut stopping: watch::Receiver<bool>) {
        let sources = &self.sources;
        let cluster = async {
            let (mut ticks, mut check) = (ticks(), cluster::Check::default());
            loop {
                ticks.tick().await;
                self.cluster.set(check.run(sources).await);
            }
        };
        let transactions = async {
            let (mut ticks, mut check) = (ticks(), transactions::Check::default());
            loop {
                ticks.tick().await;
                self.open_transactions.set(check.run(sources).await);
            }
        };
        let refusals = async {
            let mut ticks = ticks();
            loop {
                ticks.tick().await;
                self.refused.set(self.refusals.check(sources).await);
            }
        };
        let groups = async {
            let mut ticks = ticks();
            loop {
                ticks.tick().await;
                let mut check = self.group_check.lock().await;
                self.groups.set(check.run(sources).await);
            }
        };
        tokio::select! {
            _ = stopping.changed() => {}
            () = cluster => {}
            () = transactions => {}
            () = refusals => {}
            () = groups => {}
        }
    }
}

fn ticks() -> Interval {
    let mut ticks = tokio::time::interval(CHECK_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

/// The result of a check's last run.
struct Latest<T>(Mutex<(Instant, Arc<T>)>);

impl<T: Default> Latest<T> {
    fn new() -> Latest<T> {
        Latest(Mutex::new((Instant::now(), Arc::default())))
    }

    fn set(&self, result: T) {
        *self.0.lock().expect("never poisoned") = (Instant::now(), Arc::new(result));
    }

    /// `None` if the check is overdue.
    fn get(&self) -> Option<Arc<T>> {
        let (at, result) = &*self.0.lock().expect("never poisoned");
        (at.elapsed() < RESULT_LIFETIME).then(|| result.clone())
    }
}
