//! Reads records from many partitions in limited memory. It joins no group.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::ResponseError;
use ottla_client::{Backoff, Batches};
use ottla_connect::data::RawRecord;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep_until};

use super::fetch::{Cursor, Fetch, NO_END};
use super::selection::{Bound, Ranges, Selection};
use crate::metadata::Metadata;
use crate::offsets::{self, Position};
use crate::{Cluster, Error, ErrorKind, Result};

const FETCHES_MAX: usize = 6;
/// How soon a reader that follows a topic finds new partitions.
const METADATA_MAX_AGE: Duration = Duration::from_secs(5);
/// A shorter outage is not reported.
const OUTAGE_MIN: Duration = Duration::from_secs(5);

/// Kafka's `isolation.level`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Isolation {
    #[default]
    Committed,
    /// Includes the records of open and aborted transactions.
    Uncommitted,
}

pub enum Event {
    /// The next records of one partition. It is empty after a wait, so that the caller can report progress.
    Records(Vec<RawRecord>),
    /// Records were deleted before they could be read.
    Skipped(String),
    /// The reader has given up this partition, and continues with the others.
    Failed(i32, Error),
}

pub struct Reader {
    cluster: Cluster,
    topic: Arc<str>,
    topic_id: Option<u128>,
    selection: Selection,
    isolation: Isolation,
    follows: bool,
    metadata: Metadata,
    partition_count: usize,
    refresh_at: Instant,
    backoff: Backoff,
    batch_bytes: usize,
    /// Those that have waited longest come first, because a broker fills its response in that order.
    idle: Vec<Cursor>,
    /// These have failed, and wait for new metadata.
    retrying: Vec<Cursor>,
    fetches: JoinSet<(Fetch, Vec<Result<Batches>>)>,
    busy_leaders: BTreeSet<String>,
    fetched: VecDeque<(Cursor, Batches)>,
    /// Since when each partition has been failing, and why.
    failures: BTreeMap<i32, (Instant, Error)>,
    events: VecDeque<Event>,
    keeps: Box<dyn Fn(i64, i64) -> bool + Send + Sync>,
}

impl Reader {
    pub async fn open(cluster: &Cluster, selection: Selection) -> Result<Reader> {
        Reader::open_with(cluster, selection, Isolation::Committed).await
    }

    pub async fn open_with(
        cluster: &Cluster,
        selection: Selection,
        isolation: Isolation,
    ) -> Result<Reader> {
        let (metadata, located) = selection.locate(cluster, isolation).await?;
        let (mut idle, mut events) = (Vec::new(), VecDeque::new());
        for (partition, offsets) in located {
            match offsets {
                Ok(offsets) => idle.push(Cursor { partition, offsets }),
                Err(error) => events.push_back(Event::Failed(partition, error)),
            }
        }
        if idle.is_empty()
            && let Some(Event::Failed(_, error)) = events.pop_front()
        {
            return Err(error);
        }
        let topic = metadata.topic(&selection.topic)?;
        Ok(Reader {
            cluster: cluster.clone(),
            topic: selection.topic.as_str().into(),
            topic_id: topic.id,
            partition_count: topic.partitions.len(),
            selection,
            isolation,
            follows: false,
            metadata,
            refresh_at: Instant::now() + METADATA_MAX_AGE,
            backoff: super::backoff(),
            batch_bytes: 0,
            idle,
            retrying: Vec::new(),
            fetches: JoinSet::new(),
            busy_leaders: BTreeSet::new(),
            fetched: VecDeque::new(),
            failures: BTreeMap::new(),
            events,
            keeps: Box::new(|_, _| true),
        })
    }

    /// Returns only the records whose producer id and offset pass this test.
    pub(crate) fn keep(&mut self, keeps: impl Fn(i64, i64) -> bool + Send + Sync + 'static) {
        self.keeps = Box::new(keeps);
    }

    /// Waits for new records and partitions, and outlasts any outage. Call it before [`Reader::next`].
    pub fn follow(&mut self) {
        self.follows = true;
        for cursor in &mut self.idle {
            cursor.offsets.end = NO_END;
        }
    }

    /// Removes the selected offsets from a reader that has not started.
    pub(super) fn unassign(&mut self) -> Ranges {
        self.idle
            .drain(..)
            .map(|cursor| (cursor.partition, cursor.offsets))
            .collect()
    }

    pub(super) fn assign(&mut self, ranges: Ranges) {
        let cursors = ranges
            .into_iter()
            .map(|(partition, offsets)| Cursor { partition, offsets });
        self.idle.extend(cursors);
    }

    /// Returns this event from a later call of [`Reader::next`].
    pub(super) fn defer(&mut self, event: Event) {
        self.events.push_back(event);
    }

    /// Why a partition is being retried, if one has been for a while.
    pub fn outage(&self) -> Option<&Error> {
        let lasting = self
            .failures
            .values()
            .find(|(since, _)| since.elapsed() >= OUTAGE_MIN);
        lasting.map(|(_, error)| error)
    }

    /// `None` at the end. Drop the reader after an error or a cancelled call.
    pub async fn next(&mut self) -> Result<Option<Event>> {
        consume_budget().await;
        if let Some(event) = self.events.pop_front().or_else(|| self.read()) {
            return Ok(Some(event));
        }
        self.idle.retain(|cursor| !cursor.offsets.is_empty());
        if self.idle.is_empty() && self.retrying.is_empty() && self.fetches.is_empty() {
            return Ok(None);
        }
        if Instant::now() >= self.refresh_at {
            self.refresh().await?;
        }
        self.dispatch()?;
        if self.events.is_empty() {
            self.receive().await?;
        }
        Ok(Some(Event::Records(Vec::new())))
    }

    fn read(&mut self) -> Option<Event> {
        loop {
            let (mut cursor, mut batches) = self.fetched.pop_front()?;
            let Some(size) = batches.next_size().filter(|_| !cursor.offsets.is_empty()) else {
                self.idle.push(cursor);
                continue;
            };
            self.batch_bytes = self.batch_bytes.max(size);
            return Some(
                match cursor.read(&self.topic, &mut batches, size, &self.keeps) {
                    Ok(mut records) => {
                        records.retain(|record| self.selection.is_in_time(record));
                        self.fetched.push_front((cursor, batches));
                        Event::Records(records)
                    }
                    Err(error) => Event::Failed(cursor.partition, error),
                },
            );
        }
    }

    /// Fails if another topic now has the name, which a fetch does not reveal. A reader checks every few seconds, so
    /// call it after the last record to cover the whole read.
    pub async fn check_topic(&mut self) -> Result<()> {
        match self.cluster.metadata_of(&[&self.topic]).await {
            Ok(metadata) => self.metadata = metadata,
            Err(error) if error.is_retriable() => {}
            Err(error) => return Err(error),
        }
        let id = self
            .metadata
            .topics
            .get(&*self.topic)
            .and_then(|topic| topic.id);
        if id.zip(self.topic_id).is_some_and(|(new, old)| new != old) {
            return Err(Error::conflict(format!(
                "topic {} was deleted and created again during the read, so records may be missing. Start over",
                self.topic
            )));
        }
        Ok(())
    }

    async fn refresh(&mut self) -> Result<()> {
        self.check_topic().await?;
        self.refresh_at = Instant::now() + METADATA_MAX_AGE;
        self.idle.append(&mut self.retrying);
        if self.follows
            && self.selection.partitions.is_empty()
            && let Ok(topic) = self.metadata.topic(&self.topic)
        {
            let added = topic.partitions.iter().skip(self.partition_count);
            self.partition_count += added.len();
            self.assign(added.map(|each| (each.partition, 0..NO_END)).collect());
        }
        Ok(())
    }

    /// Starts a fetch for each leader that has none in flight.
    fn dispatch(&mut self) -> Result<()> {
        let mut by_leader: BTreeMap<String, Vec<Cursor>> = BTreeMap::new();
        for cursor in std::mem::take(&mut self.idle) {
            let leader = match self.metadata.leader(&self.topic, cursor.partition) {
                Ok(leader) => &leader.address,
                Err(error) => {
                    self.fail(cursor, error)?;
                    continue;
                }
            };
            if let Some(cursors) = by_leader.get_mut(leader) {
                cursors.push(cursor);
            } else if self.busy_leaders.len() < FETCHES_MAX
                && self.busy_leaders.insert(leader.clone())
            {
                by_leader.insert(leader.clone(), vec![cursor]);
            } else {
                self.idle.push(cursor);
            }
        }
        for (leader, cursors) in by_leader {
            let fetch = Fetch {
                topic: self.topic.clone(),
                leader,
                isolation: self.isolation,
                cursors,
                batch_bytes: self.batch_bytes,
            };
            self.fetches.spawn(fetch.send(self.cluster.clone()));
        }
        Ok(())
    }

    /// Waits for one response, or until the metadata is due.
    async fn receive(&mut self) -> Result<()> {
        let joined = tokio::select! {
            Some(joined) = self.fetches.join_next() => joined,
            () = sleep_until(self.refresh_at) => return Ok(()),
        };
        let (fetch, results) = joined.map_err(|error| Error::unavailable(error.to_string()))?;
        self.busy_leaders.remove(&fetch.leader);
        for (cursor, result) in fetch.cursors.into_iter().zip(results) {
            match result {
                Ok(batches) => {
                    self.failures.remove(&cursor.partition);
                    match batches.next_size() {
                        Some(_) => self.fetched.push_back((cursor, batches)),
                        None => self.idle.push(cursor),
                    }
                }
                Err(error) if error.code() == Some(ResponseError::OffsetOutOfRange) => {
                    self.skip_deleted(cursor).await?
                }
                Err(error) => self.fail(cursor, error)?,
            }
        }
        Ok(())
    }

    async fn skip_deleted(&mut self, mut cursor: Cursor) -> Result<()> {
        let keys = [(self.topic.to_string(), cursor.partition)];
        let starts = offsets::list(&self.cluster, &self.metadata, &keys, Position::Start).await;
        match starts[&keys[0]].clone() {
            Ok(start) if start > cursor.offsets.start => {
                self.events.push_back(Event::Skipped(format!(
                    "the records of partition {} before offset {start} were deleted during the read",
                    cursor.partition
                )));
                cursor.offsets.start = start;
                self.idle.push(cursor);
                Ok(())
            }
            Ok(_) => Err(Error::conflict(format!(
                "cannot {}: it was truncated or created again. Start over",
                cursor.action(&self.topic)
            ))),
            Err(error) => self.fail(cursor, error),
        }
    }

    /// Retries the partition or gives it up. Returns an error that concerns the whole topic.
    fn fail(&mut self, cursor: Cursor, error: Error) -> Result<()> {
        if !error.is_retriable() && error.kind != ErrorKind::Unavailable {
            return Err(error);
        }
        if self.failures.is_empty() {
            self.backoff.reset();
        }
        let earlier = self.failures.remove(&cursor.partition);
        let since = earlier.map_or_else(Instant::now, |(since, _)| since);
        if !self.follows && since.elapsed() >= self.selection.retry_time {
            self.events
                .push_back(Event::Failed(cursor.partition, error));
            return Ok(());
        }
        if self.retrying.is_empty() {
            self.refresh_at = Instant::now() + self.backoff.next_delay();
        }
        self.failures.insert(cursor.partition, (since, error));
        self.retrying.push(cursor);
        Ok(())
    }
}

/// The committed record at exactly this offset.
pub async fn read_one(
    cluster: &Cluster,
    topic: &str,
    partition: i32,
    offset: i64,
) -> Result<RawRecord> {
    read_one_with(cluster, topic, partition, offset, Isolation::Committed).await
}

pub async fn read_one_with(
    cluster: &Cluster,
    topic: &str,
    partition: i32,
    offset: i64,
    isolation: Isolation,
) -> Result<RawRecord> {
    let selection = Selection {
        partitions: vec![partition],
        start: Bound::Offset(offset),
        end: Bound::Offset(offset.saturating_add(1)),
        ..Selection::all(topic)
    };
    let mut reader = Reader::open_with(cluster, selection, isolation).await?;
    while let Some(event) = reader.next().await? {
        match event {
            Event::Records(mut records) if !records.is_empty() => return Ok(records.remove(0)),
            Event::Failed(_, error) => return Err(error),
            _ => {}
        }
    }
    Err(Error::not_found(format!(
        "partition {partition} of topic {topic} has no committed record at offset {offset}. \
         Retention or compaction may have removed it"
    )))
}
