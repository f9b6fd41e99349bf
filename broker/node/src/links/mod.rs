//! Cluster links (decision 64): mirrors of another cluster's topics, at the same offsets.
//!
//! - `states.rs`: each partition's leader applies its topic's state from the metadata to the log.
//! - `copy/`: the same leaders fetch the records from the source.
//! - `sync/`: one broker, the link's owner, copies topics, settings, groups, ACLs and quotas.
//! - `requests.rs`, `promotion.rs`: what operators ask for. `calls.rs`: what brokers ask each other.
//! - `status.rs`, `health.rs`: lag, problems and metrics.

mod calls;
mod copy;
mod health;
mod promotion;
mod requests;
mod selection;
mod source;
mod states;
mod status;
mod sync;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use ottla_base::problems::Problems;
use ottla_base::supervisor;
pub use ottla_client::{Dialer, Stream};
use ottla_proto::ids::{NodeId, PartitionId};
use ottla_proto::links::LinkState;
use ottla_proto::metadata::Image;
use ottla_proto::metadata::records::{Link, LinkSettings};
use tokio::sync::watch;
use tokio::task::AbortHandle;

pub(crate) use self::calls::answer_change;
use self::copy::Mirrored;
pub use self::requests::RequestError;
use self::sync::{Report, Syncer};
use crate::base::memory_quota::FetchRoom;
use crate::controller_client::Controllers;
use crate::coordinator::Coordinators;
use crate::metadata::Metadata;
use crate::partitions::topics::Topics;
use crate::share::ShareGroups;
use crate::transactions::Transactions;

/// The services that links use.
pub struct Dependencies {
    pub topics: Arc<Topics>,
    pub metadata: Arc<Metadata>,
    pub controllers: Arc<Controllers>,
    pub coordinators: Arc<Coordinators>,
    pub share_groups: Arc<ShareGroups>,
    pub transactions: Arc<Transactions>,
    pub fetch_room: Arc<FetchRoom>,
    /// No batch of a source may be larger.
    pub max_batch_bytes: usize,
    pub problems: Arc<Problems>,
}

pub struct Links {
    node: Dependencies,
    dialer: OnceLock<Dialer>,
    /// By link. An entry ends with its link.
    locals: Mutex<BTreeMap<String, Arc<Local>>>,
}

/// What this broker holds of one link, whatever its definition becomes.
#[derive(Default)]
struct Local {
    /// The following partitions that this broker leads.
    led: watch::Sender<BTreeMap<PartitionId, Arc<Mirrored>>>,
    copied_bytes: AtomicU64,
    /// Locked for a whole round, so that older offsets never overwrite newer ones.
    syncer: tokio::sync::Mutex<Syncer>,
    /// Empty unless this broker owns the link.
    report: Mutex<Report>,
}

/// Ends its task when it is dropped.
struct Task(AbortHandle);

impl Task {
    fn spawn(name: &'static str, work: impl Future<Output = ()> + Send + 'static) -> Task {
        Task(tokio::spawn(supervisor::task(name, work)).abort_handle())
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("never poisoned")
}

/// The broker that copies everything but records.
fn owner(image: &Image) -> Option<NodeId> {
    image.brokers().find(|b| b.is_active()).map(|b| b.id)
}

impl Links {
    pub fn new(node: Dependencies) -> Arc<Links> {
        Arc::new(Links {
            node,
            dialer: OnceLock::new(),
            locals: Mutex::default(),
        })
    }

    /// Replaces the network between this broker and all sources.
    pub fn dial_with(&self, dialer: Dialer) {
        self.dialer.get_or_init(|| dialer);
    }

    pub async fn run(self: Arc<Self>) {
        tokio::join!(self.apply_states(), self.run_active(), self.check_health());
    }

    /// Restarts a link's tasks whenever its definition or its settings change.
    async fn run_active(self: &Arc<Self>) {
        type Version = (Arc<Link>, Option<Arc<LinkSettings>>);
        let mut running = BTreeMap::<String, (Version, [Task; 2])>::new();
        let mut images = self.node.metadata.watch();
        loop {
            let image = images.borrow_and_update().clone();
            let version =
                |link: &Arc<Link>| (link.clone(), image.link_settings(&link.name).cloned());
            running
                .retain(|name, (known, _)| image.link(name).is_some_and(|l| version(l) == *known));
            let first_ids = image.links().map(|link| link.first_producer_id);
            self.node
                .transactions
                .skip_producer_ids(first_ids.max().unwrap_or(0));
            lock(&self.locals).retain(|name, _| image.link(name).is_some());
            for link in image.links().filter(|l| l.state() == LinkState::Active) {
                running.entry(link.name.clone()).or_insert_with(|| {
                    let copy = Task::spawn("link-copy", copy::run(self.clone(), link.clone()));
                    let sync = Task::spawn("link-sync", sync::run(self.clone(), link.clone()));
                    (version(link), [copy, sync])
                });
            }
            if images.changed().await.is_err() {
                return;
            }
        }
    }

    fn local(&self, link: &str) -> Arc<Local> {
        let mut locals = lock(&self.locals);
        locals.entry(link.to_owned()).or_default().clone()
    }

    fn now_ms(&self) -> i64 {
        self.node.topics.now_ms()
    }
}
