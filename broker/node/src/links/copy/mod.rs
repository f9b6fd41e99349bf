//! Copies the records of one link into the partitions that this broker leads. Each source broker has one fetch session.

mod batches;
mod fetch_session;
mod fetcher;
mod positions;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ottla_base::Backoff;
use ottla_proto::limits::LINK_SOURCE_EPOCH_MAX;
use ottla_proto::links::{Change, Recopy};
use ottla_proto::metadata::records::Link;
use ottla_raft::Mirror;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until};
use uuid::Uuid;

use self::fetcher::Fetcher;
use super::source::{Listing, Source, check};
use super::{Links, Local, Task, lock};
use crate::base::counters::TopicCounts;
use crate::partitions::topics::{Replica, ServedTopic};

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(5));
/// The source's leaders are looked up this often even if no fetch fails.
const ROUTES_LIFETIME: Duration = Duration::from_secs(60);
/// Partitions in one request to the controller.
pub(super) const CHANGE_PARTITIONS: usize = 1000;

/// A following partition during one leader epoch of this broker.
pub(super) struct Mirrored {
    pub topic: Arc<str>,
    pub topic_id: Uuid,
    pub index: i32,
    pub replica: Replica,
    is_named: bool,
    term: i32,
    epoch_base: i32,
    counts: Arc<TopicCounts>,
    pub progress: Arc<Mutex<Progress>>,
}

/// What a leader knows of the source's partition. It lasts as long as the leadership.
#[derive(Debug, Default)]
pub(super) struct Progress {
    pub led_since_ms: i64,
    pub source_end: Option<i64>,
    /// The mirror has all records that the source had at this time. It is 0 until the mirror has first caught up.
    pub complete_ms: i64,
    /// When the source last answered for this partition.
    pub contact_ms: i64,
    /// Since when it fails, and the last cause.
    pub error: Option<(i64, String)>,
    pub diverged_offset: Option<i64>,
    /// When the source was last found to have deleted records that were not copied.
    pub missed_ms: Option<i64>,
    /// The longest time without an answer during the first copy.
    longest_gap_ms: i64,
    /// The highest leader epoch of a batch that could not be stored for that reason.
    refused_epoch: i32,
    /// Compaction on the source has removed something that the mirror needed.
    needs_recopy: bool,
}

impl Mirrored {
    pub fn new(
        (topic, index, replica): (&ServedTopic, i32, &Replica),
        (term, epoch_base): (i32, i32),
        stored: &Mirror,
        before: Option<&Arc<Mirrored>>,
        now_ms: i64,
    ) -> Arc<Mirrored> {
        let progress = || Progress {
            led_since_ms: now_ms,
            source_end: Some(stored.source_end_offset).filter(|end| *end >= 0),
            complete_ms: stored.complete_ms,
            contact_ms: now_ms,
            ..Progress::default()
        };
        Arc::new(Mirrored {
            topic: topic.topic.name.clone(),
            topic_id: topic.topic.id,
            index,
            replica: replica.clone(),
            is_named: topic.mirror.as_ref().is_some_and(|mirror| mirror.is_named),
            term,
            epoch_base,
            counts: topic.counts.clone(),
            progress: before
                .map_or_else(|| Arc::new(Mutex::new(progress())), |m| m.progress.clone()),
        })
    }

    /// A split gives a partition another Raft group, and a new object.
    pub fn is_of(&self, replica: &Replica, term: i32, epoch_base: i32) -> bool {
        (self.term, self.epoch_base) == (term, epoch_base)
            && Arc::ptr_eq(&self.replica.partition, &replica.partition)
    }

    fn fail(&self, now_ms: i64, cause: &str) {
        let error = &mut lock(&self.progress).error;
        *error = Some((
            error.as_ref().map_or(now_ms, |(since, _)| *since),
            cause.to_owned(),
        ));
    }
}

/// The partitions of one source broker, each with that broker's leader epoch.
type Assignment = Vec<(Arc<Mirrored>, i32)>;

/// What the fetchers of a link share.
struct Shared {
    links: Arc<Links>,
    local: Arc<Local>,
    link: String,
    source: Source,
    /// A fetcher asks for the source's leaders, or for a change by the controller.
    wake: Notify,
    /// The throttle admits the next fetch at this time.
    admitted: Mutex<Instant>,
}

pub(super) async fn run(links: Arc<Links>, link: Arc<Link>) {
    let (local, mut backoff) = (links.local(&link.name), BACKOFF);
    let source = loop {
        match links.source_of(&link) {
            Ok(source) => break source,
            Err(why) => local
                .led
                .borrow()
                .values()
                .for_each(|m| m.fail(links.now_ms(), &why)),
        }
        sleep(backoff.next_delay()).await;
    };
    let mut led = local.led.subscribe();
    let shared = Arc::new(Shared {
        links,
        local,
        link: link.name.clone(),
        source,
        wake: Notify::new(),
        admitted: Mutex::new(Instant::now()),
    });
    let mut fetchers = BTreeMap::<String, (watch::Sender<Assignment>, Task)>::new();
    loop {
        let partitions = Vec::from_iter(led.borrow_and_update().values().cloned());
        let routed = shared.route(&partitions).await;
        let is_complete = routed.as_ref().is_some_and(|(_, is_complete)| *is_complete);
        if let Some((routes, _)) = routed {
            fetchers.retain(|address, _| routes.contains_key(address));
            for (address, assignment) in routes {
                let (sender, _) = fetchers.entry(address).or_insert_with_key(|address| {
                    let (sender, receiver) = watch::channel(Vec::new());
                    let fetcher = Fetcher::new(shared.clone(), address.clone());
                    (sender, Task::spawn("link-fetcher", fetcher.run(receiver)))
                });
                sender.send_replace(assignment);
            }
        }
        let (began, delay) = (Instant::now(), backoff.next_delay());
        let due = async {
            if is_complete {
                let _ = tokio::time::timeout(ROUTES_LIFETIME, shared.wake.notified()).await;
            }
            sleep_until(began + delay).await;
        };
        tokio::select! {
            biased;
            _ = led.changed() => sleep_until(began + delay.min(Duration::from_millis(200))).await,
            () = due => {}
        }
        if is_complete && began.elapsed() > delay * 2 {
            backoff.reset();
        }
    }
}

impl Shared {
    /// By source broker, and whether every partition has one. `None` keeps the routes, because the source has not answered.
    async fn route(
        &self,
        partitions: &[Arc<Mirrored>],
    ) -> Option<(BTreeMap<String, Assignment>, bool)> {
        let mut routes = BTreeMap::<String, Assignment>::new();
        let names = Vec::from_iter(BTreeSet::from_iter(partitions.iter().map(|m| &*m.topic)));
        if names.is_empty() {
            return Some((routes, true));
        }
        let fail = |mirrored: &Mirrored, why: &str| mirrored.fail(self.links.now_ms(), why);
        let listing = self.source.list(Some(&names)).await;
        let listing = listing
            .inspect_err(|why| partitions.iter().for_each(|m| fail(m, why)))
            .ok()?;
        let leaders = BTreeMap::from_iter(names.iter().map(|name| (*name, listing.leaders(name))));
        let (mut raised, mut recopied, mut is_complete) = (Vec::new(), Vec::new(), true);
        for mirrored in partitions {
            let partition_id = mirrored.replica.partition.id.0;
            let leader = leaders[&*mirrored.topic].get(&mirrored.index);
            let (address, epoch) = match check_topic(&listing, mirrored).map(|()| leader) {
                Ok(Some(Some(leader))) => *leader,
                // After a reversal, the old source can have more partitions.
                Ok(None) if mirrored.replica.partition.log_end_offset() == 0 => {
                    let mut progress = lock(&mirrored.progress);
                    (progress.source_end, progress.error) = (Some(0), None);
                    is_complete = false;
                    continue;
                }
                other => {
                    fail(
                        mirrored,
                        &other
                            .err()
                            .unwrap_or("it has no leader on the source".into()),
                    );
                    is_complete = false;
                    continue;
                }
            };
            let progress = lock(&mirrored.progress);
            let (highest, needs_recopy) =
                (epoch.max(progress.refused_epoch), progress.needs_recopy);
            drop(progress);
            if needs_recopy {
                let fork_offset = None;
                recopied.push(Recopy {
                    partition_id,
                    fork_offset,
                });
            } else if highest > LINK_SOURCE_EPOCH_MAX {
                fail(
                    mirrored,
                    &format!("its leader epoch on the source, {highest}, is too high for a mirror"),
                );
            } else if highest >= mirrored.epoch_base {
                raised.push((partition_id, highest));
            } else {
                routes
                    .entry(address.to_owned())
                    .or_default()
                    .push((mirrored.clone(), epoch));
                continue;
            }
            is_complete = false;
        }
        let raises = raised
            .chunks(CHANGE_PARTITIONS)
            .map(|part| Change::RaiseEpochs(part.to_vec()));
        let recopies = recopied
            .chunks(CHANGE_PARTITIONS)
            .map(|part| Change::Recopy {
                partitions: part.to_vec(),
                now_ms: self.links.now_ms(),
            });
        for change in Vec::from_iter(raises.chain(recopies)) {
            if let Err(error) = self.links.change(&self.link, change, false).await {
                tracing::warn!(link = self.link, %error, "failed to change mirrored partitions; will retry");
            }
        }
        Some((routes, is_complete))
    }
}

fn check_topic(listing: &Listing, mirrored: &Mirrored) -> Result<(), String> {
    let topic = listing.topics.get(&*mirrored.topic);
    let topic = topic.ok_or("the source does not have it")?;
    check(topic.error_code, "Describe on the topic")?;
    match mirrored.is_named || topic.topic_id == mirrored.topic_id {
        true => Ok(()),
        false => Err("the topic was re-created on the source".into()),
    }
}
