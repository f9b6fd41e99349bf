//! Gives a repartitioned OVER rule the events of a key in the order in which they were written. OVER answers on
//! arrival: if a card's fifth payment overtakes its fourth, neither counts five.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_client::Backoff;
use ottla_connect::data::RawRecord;
use ottla_sql::engine::Origin;
use ottla_sql::value::{Datum, Row};
use rdkafka::Offset;

use super::consumers::{END_WAIT, Reader};
use super::decode::Rejection;
use super::fault::Fault;
use super::merge::{Merge, Next};
use super::partition::Partition;
use super::process::{Halt, InputRecord, Processor};
use super::session::Setup;

/// The buffer of all partitions together. A partition is paused above its share.
const BUFFER_BYTES: usize = 32 << 20;
/// The shortest time between two requests for end offsets.
const LIST_INTERVAL: Duration = Duration::from_millis(10);
/// The longest wait for offsets that exist but are not delivered, as behind an open transaction.
const MAX_WAIT: Duration = Duration::from_secs(30);
/// After this many failed requests in a row, about 30 seconds, the task starts over and reports the cause.
const LIST_ATTEMPTS: u32 = 20;
/// How far a producer's clock may be ahead of the worker's.
const MAX_SKEW_MS: i64 = 5000;
/// All outboxes are sent when they hold this many keys.
const UNSENT_KEYS: usize = 50_000;

struct Decoded {
    origin: Origin,
    raw: RawRecord,
    row: Result<Option<Row>, Rejection>,
}

pub struct Ordered {
    topic: Arc<str>,
    merge: Merge<Decoded>,
    share_bytes: usize,
    paused: BTreeSet<i32>,
    /// By a key's hash, the partition whose outbox may hold its previous event.
    unsent: HashMap<u64, i32>,
    next_listing: Instant,
    backoff: Backoff,
    failed_listings: u32,
    waiting_since: Option<Instant>,
    has_more: bool,
}

impl Ordered {
    /// `None` if the order between these partitions does not matter.
    pub fn new(setup: &Setup, partitions: &BTreeMap<i32, Partition>) -> Option<Ordered> {
        let input = &setup.topics.input;
        if setup.topics.repartition.is_none() || setup.config.rule.has_windows() {
            return None;
        }
        if partitions.len() < input.partitions as usize {
            tracing::warn!(
                "{}: several tasks read {}, so OVER can miss rows if a key's records are in several partitions. Key \
                 the input by the PARTITION BY column and set sql.key.field, or run one task",
                setup.context.connector,
                input.name
            );
        }
        (partitions.len() > 1).then(|| Ordered {
            topic: input.name.as_str().into(),
            merge: Merge::new(partitions.values().map(|p| (p.index, p.progress.next))),
            share_bytes: BUFFER_BYTES / partitions.len(),
            paused: BTreeSet::new(),
            unsent: HashMap::new(),
            next_listing: Instant::now(),
            backoff: Backoff::new(LIST_INTERVAL, END_WAIT),
            failed_listings: 0,
            waiting_since: None,
            has_more: false,
        })
    }

    /// How long the task may wait for new records before it calls [`Ordered::release`].
    pub fn max_wait(&self) -> Duration {
        match (self.has_more, self.merge.is_empty()) {
            (true, _) => Duration::ZERO,
            (false, false) => LIST_INTERVAL,
            (false, true) => Duration::MAX,
        }
    }

    /// Whether the consumer's position is ahead of the processed records.
    pub fn holds(&self, partition: i32) -> bool {
        self.merge.holds(partition)
    }

    pub fn push(
        &mut self,
        reader: &Reader,
        processor: &mut Processor<'_>,
        record: &InputRecord<'_>,
        row: Result<Option<Row>, Rejection>,
    ) -> Result<(), Fault> {
        let (origin, raw) = (record.origin, (record.raw)());
        let values = row.as_ref().ok().and_then(Option::as_ref);
        let event_time = values.and_then(|row| processor.config.rule.time_of(row, origin).ok());
        // A record without a usable timestamp directly follows the one before it, and does not hold back its partition.
        let timestamp = raw
            .timestamp
            .filter(|ms| *ms <= processor.now + MAX_SKEW_MS);
        let time = (
            timestamp.unwrap_or(i64::MIN),
            event_time.unwrap_or(i64::MIN),
        );
        let row_bytes = values.map_or(0, Row::len) * size_of::<Datum>();
        let bytes = size_of::<Decoded>() + 2 * raw.size_bytes() + row_bytes;
        let (index, record) = (origin.partition, Decoded { origin, raw, row });
        if !self.merge.holds(index) {
            self.waiting_since = None;
        }
        let buffered = self.merge.push(index, origin.offset, time, bytes, record);
        if buffered > self.share_bytes && self.paused.insert(index) {
            reader.set_paused(&self.topic, index, true)?;
        }
        Ok(())
    }

    /// For `max.partition.fetch.bytes`. The client discards what it has fetched for a partition that is paused.
    pub fn fetch_bytes(&self) -> usize {
        (self.share_bytes / 8).clamp(1024, 1 << 20)
    }

    /// Processes up to `limit` buffered records whose turn has come.
    pub fn release(
        &mut self,
        setup: &Setup,
        reader: &Reader,
        processor: &mut Processor<'_>,
        partitions: &mut BTreeMap<i32, Partition>,
        limit: usize,
    ) -> Result<(), Halt> {
        if self.waiting_since.is_some() {
            for (partition, position) in reader.positions(&self.topic) {
                self.merge.skip_to(partition, position);
            }
        }
        let mut released = 0;
        while released < limit {
            match self.merge.pop() {
                Next::Record(record) => {
                    (released, self.waiting_since) = (released + 1, None);
                    self.process(processor, partitions, record)?;
                }
                Next::NeedsEnds if Instant::now() >= self.next_listing => self.list_ends(setup)?,
                Next::NeedsRecords => {
                    self.wait_for_records(setup);
                    break;
                }
                Next::NeedsEnds | Next::Empty => break,
            }
        }
        self.has_more = released == limit;
        Ok(self.resume_drained(reader)?)
    }

    /// Call this while the connector is paused, which does not count as waiting.
    pub fn restart_wait(&mut self) {
        self.waiting_since = None;
    }

    fn process(
        &mut self,
        processor: &mut Processor<'_>,
        partitions: &mut BTreeMap<i32, Partition>,
        Decoded { origin, raw, row }: Decoded,
    ) -> Result<(), Halt> {
        let index = origin.partition;
        let record = InputRecord {
            origin,
            key: raw.key.as_deref(),
            value_bytes: raw.value.as_ref().map_or(0, |value| value.len()),
            raw: &|| raw.clone(),
        };
        let partition = partitions.get_mut(&index).expect("an assigned partition");
        let key = processor.decoded(partition, &record, row)?;
        // The key's previous event must reach the repartition topic first.
        let previous = key.and_then(|key| self.unsent.insert(key, index));
        let previous = previous.filter(|previous| *previous != index);
        let full = partition.is_outbox_full().then_some(index);
        let mut all = Vec::new();
        if self.unsent.len() >= UNSENT_KEYS {
            self.unsent.clear();
            all.extend(partitions.keys().copied());
        }
        for index in previous.into_iter().chain(full).chain(all) {
            // A commit empties the outbox.
            if let Some(partition) = partitions.get_mut(&index).filter(|p| p.is_dirty) {
                partition.send_events(processor.writer, processor.topics, false)?;
            }
        }
        Ok(())
    }

    fn list_ends(&mut self, setup: &Setup) -> Result<(), Fault> {
        let indexes = self.merge.sizes().map(|(partition, _)| partition);
        let count = indexes.len();
        match setup
            .probe
            .offsets(&self.topic, indexes, Offset::End, END_WAIT)
        {
            Ok(ends) if ends.len() == count => {
                self.merge.set_ends(&ends);
                self.backoff.reset();
                self.failed_listings = 0;
            }
            _ if self.failed_listings < LIST_ATTEMPTS => self.failed_listings += 1,
            Ok(_) => {
                return Err(Fault::Retry(format!(
                    "a partition of {} has no leader",
                    self.topic
                )));
            }
            Err(fault) => return Err(fault),
        }
        self.waiting_since = None;
        self.next_listing = Instant::now() + self.backoff.next_delay();
        Ok(())
    }

    fn wait_for_records(&mut self, setup: &Setup) {
        if self
            .waiting_since
            .get_or_insert_with(Instant::now)
            .elapsed()
            < MAX_WAIT
        {
            return;
        }
        self.waiting_since = None;
        let behind = self.merge.stop_waiting();
        tracing::warn!(
            "{}: partitions {behind:?} of {} have unread offsets but delivered no record for {MAX_WAIT:?}; continuing \
             with the others, so OVER can miss rows. Look for an open transaction or an unavailable broker",
            setup.context.connector,
            self.topic
        );
    }

    fn resume_drained(&mut self, reader: &Reader) -> Result<(), Fault> {
        for (partition, bytes) in self.merge.sizes() {
            if bytes <= self.share_bytes / 2 && self.paused.remove(&partition) {
                reader.set_paused(&self.topic, partition, false)?;
            }
        }
        Ok(())
    }
}
