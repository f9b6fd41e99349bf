//! The chains of one task: locates them when they are opened, and checkpoints their heads.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use ottla_client::Backoff;
use ottla_connect::audit::{Head, Link};
use ottla_connect::error::{ConnectError, ErrorKind};
use ottla_connect::sink::TopicPartition;
use ottla_connect_sdk::base::system::now_ms;
use ottla_connect_sdk::clients::brokers::feature_level;
use ottla_connect_sdk::clients::client::KafkaConfig;
use ottla_connect_sdk::sinks::context::Surroundings;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use super::Audit;
use super::archive::Archive;
use super::chain::Chain;
use super::locate::{End, Locator, NEW_CHAIN};
use super::publish::{Published, Publisher, Snapshot};
use super::recent::Recent;
use crate::connector::store::Bucket;

const LOOKUPS_AT_ONCE: usize = 16;
const FIRST_RETRY: Duration = Duration::from_millis(500);

/// What is committed for a partition when it is assigned.
pub struct Opening {
    pub partition: TopicPartition,
    pub offset: i64,
    /// The default if the metadata has none.
    pub link: Link,
    /// The [`Auditor::archive_tag`] that was committed with the link; 0 if there is none.
    pub archive_tag: u64,
    /// The first and last offset of each planned segment, in order.
    pub planned: Vec<(i64, i64)>,
    pub cluster: Option<Clusters>,
    pub topic_id: Option<String>,
}

/// The clusters whose chain a partition can continue. A chain keeps its cluster id when a link moves its topic.
pub struct Clusters {
    pub own: String,
    /// The cluster that first had the topic.
    pub origin: String,
    /// The one that the chain's manifests name, once one has been read.
    pub found: OnceLock<String>,
}

impl Clusters {
    pub fn new(own: Option<String>, origin: Option<String>) -> Option<Clusters> {
        let origin = origin.or(own.clone())?;
        let (own, found) = (own.unwrap_or(origin.clone()), OnceLock::new());
        Some(Clusters { own, origin, found })
    }

    pub fn of_manifests(&self) -> &str {
        self.found.get().unwrap_or(&self.origin)
    }
}

pub struct Auditor {
    audit: Audit,
    archive: Archive,
    runtime: Handle,
    consumer: Option<KafkaConfig>,
    chains: BTreeMap<TopicPartition, Chain>,
    lookups: Vec<(Job<()>, Vec<Chain>)>,
    /// `None` in a replay of dead letters, which does not speak for the connector's topics.
    publisher: Option<Arc<Publisher>>,
    publishing: Option<Job<Published>>,
    /// Identifies the current assignment.
    series: u64,
    last_heads: Vec<Head>,
    due_ms: i64,
    backoff: Backoff,
}

/// Background work that is aborted when it is dropped.
struct Job<T>(JoinHandle<Result<T, ConnectError>>);

impl<T> Job<T> {
    fn result(&mut self) -> Option<Result<T, ConnectError>> {
        let joined = (&mut self.0).now_or_never()?;
        Some(joined.unwrap_or_else(|e| Err(ConnectError::new(ErrorKind::Connect, e.to_string()))))
    }
}

impl<T> Drop for Job<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Auditor {
    pub fn new(audit: Audit, bucket: Bucket, around: &Surroundings) -> Auditor {
        let folder = audit.folder.clone();
        let archive = Archive { bucket, folder };
        let publisher = Publisher::new(audit.clone(), archive.clone(), around.kafka.clone());
        let interval = Duration::from_millis(audit.checkpoint_interval_ms as u64);
        Auditor {
            publisher: (!around.is_replay).then(|| Arc::new(publisher)),
            audit,
            archive,
            runtime: around.runtime.clone(),
            consumer: around.kafka.as_ref().map(|kafka| kafka.consumer.clone()),
            chains: BTreeMap::new(),
            lookups: Vec::new(),
            publishing: None,
            series: 0,
            last_heads: Vec::new(),
            due_ms: 0,
            backoff: Backoff::new(FIRST_RETRY, interval),
        }
    }

    /// Identifies the folder. Committed with a link, it tells a new folder from one whose manifests were deleted.
    pub fn archive_tag(&self) -> u64 {
        self.audit.archive_tag
    }

    /// Identifies the folder and the connector.
    pub fn writer_tag(&self) -> u64 {
        super::archive_tag(&self.audit.connector, &self.audit.url)
    }

    /// Starts to locate the chains, and returns them in the same order. If one cannot continue, none is located.
    pub fn open(&mut self, openings: Vec<Opening>) -> Result<Vec<Chain>, ConnectError> {
        if openings.iter().any(|opening| opening.cluster.is_none()) {
            let message = "the brokers did not report the cluster ID, which manifests require";
            return Err(ConnectError::new(ErrorKind::Connect, message));
        }
        for opening in &openings {
            self.close(&opening.partition);
        }
        let chain = |opening| Chain::new(self.audit.clone(), self.archive.clone(), opening);
        let chains: Vec<_> = openings.into_iter().map(chain).collect();
        for chain in &chains {
            let partition = chain.opening().partition.clone();
            self.chains.insert(partition, chain.clone());
        }
        self.locate(chains.clone());
        Ok(chains)
    }

    pub fn close(&mut self, partition: &TopicPartition) {
        self.series = rand::random();
        self.chains.remove(partition);
        // The partition's next owner may extend the chain, which would fail a lookup that still includes it.
        let is_closed = |chain: &Chain| chain.opening().partition == *partition;
        let mut lookups = self.lookups.iter();
        if let Some(at) = lookups.position(|(_, chains)| chains.iter().any(is_closed)) {
            let (_, mut chains) = self.lookups.swap_remove(at);
            chains.retain(|chain| !is_closed(chain) && chain.try_located().is_none());
            self.locate(chains);
        }
    }

    fn locate(&mut self, chains: Vec<Chain>) {
        if !chains.is_empty() {
            let work = locate_all(
                self.audit.clone(),
                self.archive.clone(),
                self.consumer.clone(),
                chains.clone(),
            );
            self.lookups.push((Job(self.runtime.spawn(work)), chains));
        }
    }

    /// Reports failures and starts a checkpoint if one is due, or if the task is `stopping` and a head has moved.
    /// Returns whether a checkpoint is being written.
    ///
    /// Checkpoints are driven from here and not by a timer, so that a task that hangs attests nothing.
    pub fn poll(&mut self, stopping: bool) -> Result<bool, ConnectError> {
        for at in (0..self.lookups.len()).rev() {
            if let Some(result) = self.lookups[at].0.result() {
                self.lookups.swap_remove(at);
                result?;
                self.due_ms = 0;
            }
        }
        if let Some(job) = &mut self.publishing {
            let Some(result) = job.result() else {
                return Ok(true);
            };
            self.publishing = None;
            match result? {
                Published::Everywhere => self.backoff.reset(),
                Published::Incomplete => {
                    let delay_ms = self.backoff.next_delay().as_millis() as i64;
                    self.due_ms = self.due_ms.min(now_ms().saturating_add(delay_ms));
                }
            }
        }
        if stopping || now_ms() >= self.due_ms {
            self.checkpoint(stopping);
        }
        Ok(self.publishing.is_some())
    }

    fn checkpoint(&mut self, only_if_changed: bool) {
        let time_ms = now_ms();
        self.due_ms = time_ms.saturating_add(self.audit.checkpoint_interval_ms);
        let (Some(publisher), Some(chain)) = (self.publisher.clone(), self.chains.values().next())
        else {
            return;
        };
        let heads: Vec<_> = self.chains.values().filter_map(Chain::head).collect();
        if heads.is_empty() || (only_if_changed && heads == self.last_heads) {
            return;
        }
        self.last_heads.clone_from(&heads);
        // One that all of its chains accept.
        let cluster_id = chain.opening().cluster.as_ref().map(|first| {
            let mut all = self.chains.values().flat_map(|c| &c.opening().cluster);
            match all.all(|each| each.origin == first.origin) {
                true => first.origin.clone(),
                false => first.own.clone(),
            }
        });
        let snapshot = Snapshot {
            cluster_id: cluster_id.unwrap_or_default(),
            series: self.series,
            time_ms,
            heads,
        };
        let work = async move { publisher.publish(snapshot).await };
        self.publishing = Some(Job(self.runtime.spawn(work)));
    }
}

async fn locate_all(
    audit: Audit,
    archive: Archive,
    consumer: Option<KafkaConfig>,
    chains: Vec<Chain>,
) -> Result<(), ConnectError> {
    let partitions = chains.iter().map(|c| c.opening().partition.clone());
    let recent = Recent::read(&archive, &audit.connector, partitions.collect()).await?;
    let (audit, archive, recent) = (&audit, &archive, &recent);
    let locate = |chain: Chain| async move {
        let opening = chain.opening();
        let locator = Locator {
            audit,
            archive,
            recent,
            opening,
        };
        locator.locate().await
    };
    let ends = stream::iter(chains.clone()).map(locate);
    let ends: Vec<End> = ends.buffered(LOOKUPS_AT_ONCE).try_collect().await?;
    let rewound = chains
        .iter()
        .zip(&ends)
        .position(|(chain, end)| chain.opening().offset < end.next_offset);
    if let Some((index, consumer)) = rewound.zip(consumer) {
        check_rewind(consumer, chains[index].opening()).await?;
    }
    for (chain, end) in chains.into_iter().zip(ends) {
        chain.start(end).await?;
    }
    Ok(())
}

/// Fails while earlier releases must be able to read the chain. The task is restarted, so it continues once the level
/// is raised. Apache Kafka has no such level.
async fn check_rewind(consumer: KafkaConfig, opening: &Opening) -> Result<(), ConnectError> {
    let message = match feature_level(&consumer, "ottla.version").await {
        Ok(None | Some(2..)) => return Ok(()),
        Ok(Some(_)) => format!(
            "the brokers have lost records or commits of {}-{}, so its audit chain must go back to offset {}, which needs \
             manifest version 2. Upgrade all workers and raise ottla.version to 2, or {NEW_CHAIN}",
            opening.partition.topic, opening.partition.partition, opening.offset
        ),
        Err(error) => format!("failed to read the feature levels: {error}"),
    };
    Err(ConnectError::new(ErrorKind::Connect, message))
}
