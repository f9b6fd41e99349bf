//! Processes the partitions of one assignment.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_connect::error::ConnectError;
use ottla_connect_sdk::base::job::{Counts, ROUND};
use ottla_connect_sdk::base::system::now_ms;
use ottla_connect_sdk::clients::native;
use ottla_sql::engine::Origin;
use rdkafka::{Message, Offset, TopicPartitionList};

use super::consumers::{END_WAIT, Polled, Reader};
use super::decode::{Decoding, Held, RecordDecoder, awaited};
use super::fault::Fault;
use super::ordered::Ordered;
use super::partition::Partition;
use super::process::{Halt, InputRecord, Processor, horizon_lead};
use super::restore::Stored;
use super::session::Setup;
use super::tables::Tables;
use super::writer::Writer;

/// A round ends after this many records or bytes, so that commits stay on time.
const ROUND_RECORDS: usize = 2000;
const ROUND_BYTES: usize = 512 << 10;
/// A partition has had an outage if its end offset was unknown for this much more than a commit interval.
const OUTAGE: Duration = Duration::from_secs(4);
/// The time between deletions of processed repartition records.
const PURGE_EVERY: Duration = Duration::from_secs(5);

pub struct Active {
    writer: Writer,
    reader: Reader,
    partitions: BTreeMap<i32, Partition>,
    ordered: Option<Ordered>,
    held: Option<Held>,
    commit_interval: Duration,
    next_commit: Instant,
    next_purge: Instant,
    /// Whether there were commits since the last purge.
    may_purge: bool,
}

impl Active {
    pub fn start(
        setup: &Setup,
        writer: Writer,
        partitions: BTreeMap<i32, Partition>,
    ) -> Result<Active, Fault> {
        let (input, repartition) = (
            setup.topics.input.name.as_str(),
            setup.topics.repartition.as_ref(),
        );
        let reads = repartition.map_or(input.to_owned(), |topic| {
            format!("{input} or {}", topic.name)
        });
        let ordered = Ordered::new(setup, &partitions);
        let bytes = ordered.as_ref().map(|o| o.fetch_bytes().to_string());
        let limit = bytes
            .as_deref()
            .map(|bytes| ("max.partition.fetch.bytes", bytes));
        let reader = Reader::new(&setup.consumer, &reads, limit.as_slice())?;
        reader.assign(partitions.values().flat_map(|partition| {
            let progress = &partition.progress;
            let offset = progress
                .repartition_next
                .map_or(Offset::Beginning, Offset::Offset);
            let second = repartition.map(|topic| (topic.name.as_str(), partition.index, offset));
            [(input, partition.index, Offset::Offset(progress.next))]
                .into_iter()
                .chain(second)
        }))?;
        Ok(Active {
            writer,
            reader,
            ordered,
            held: None,
            partitions,
            // A repartitioned event passes through two transactions.
            commit_interval: setup.config.commit_interval
                / if repartition.is_some() { 2 } else { 1 },
            next_commit: Instant::now(),
            next_purge: Instant::now() + PURGE_EVERY,
            may_purge: true,
        })
    }

    /// Keeps the state in memory, in case the next assignment has the same partitions. Nothing may be uncommitted.
    pub fn suspend(self) -> BTreeMap<i32, Stored> {
        let stored = self.partitions.into_iter().map(|(index, mut partition)| {
            partition.sync();
            let (state, checkpoint) = (partition.state, Some(partition.progress));
            (
                index,
                Stored {
                    state,
                    is_complete: true,
                    checkpoint,
                },
            )
        });
        stored.collect()
    }

    pub fn needs_commit(&self) -> bool {
        self.partitions.values().any(Partition::needs_commit)
    }

    pub fn state_bytes(&self) -> usize {
        self.partitions
            .values()
            .map(|partition| partition.state.bytes())
            .sum()
    }

    pub fn waiting(&self) -> Option<&ConnectError> {
        self.held.as_ref().map(|held| &held.cause)
    }

    pub fn is_replaying(&self) -> bool {
        self.partitions
            .values()
            .any(|partition| partition.progress.is_replaying())
    }

    /// Processes the records that have arrived, after waiting for the first. While paused, it only waits.
    pub fn process(
        &mut self,
        setup: &Setup,
        tables: &mut Tables,
        decoder: &mut RecordDecoder,
        paused: bool,
        counts: &mut Counts,
    ) -> Result<(), Halt> {
        let wait = match self.needs_commit() {
            true => ROUND.min(self.next_commit.saturating_duration_since(Instant::now())),
            false => ROUND,
        };
        let mut polled = if paused {
            std::thread::sleep(wait);
            Polled::Nothing
        } else if self.held.is_some() || tables.waiting().is_some() {
            // The converter's wait paces the loop.
            Polled::Nothing
        } else {
            let wait = self
                .ordered
                .as_ref()
                .map_or(wait, |o| wait.min(o.max_wait()));
            // The client busy-waits for less than a millisecond.
            self.reader.poll(wait.max(Duration::from_millis(1)))?
        };
        tables.poll(Duration::ZERO, counts)?;
        let mut processor = Processor {
            config: &setup.config,
            topics: &setup.topics,
            handler: &setup.context.handler,
            decoder,
            lookups: &tables.lookups,
            writer: &mut self.writer,
            counts,
            outputs: Vec::new(),
            now: now_ms(),
        };
        let (mut records, mut bytes, mut outcome) = (0, 0, Ok(()));
        let (now, topic) = (processor.now, Arc::<str>::from(setup.config.input.as_str()));
        let origin = |partition, offset, timestamp: Option<i64>| Origin {
            partition,
            offset,
            timestamp: timestamp.unwrap_or(now),
        };
        // Returns the record if it must wait. Input does not overtake a lookup record that waits.
        let mut input = |processor: &mut Processor<'_>,
                         partition: &mut Partition,
                         record: InputRecord<'_>,
                         row: Decoding| {
            if let Some(cause) = tables.waiting().or(awaited(&row)) {
                return Ok(Some(Held {
                    record: (record.raw)(),
                    cause: cause.clone(),
                }));
            }
            match &mut self.ordered {
                Some(ordered) => ordered.push(&self.reader, processor, &record, row)?,
                None => processor.input(partition, &record, row)?,
            }
            Ok::<_, Halt>(None)
        };
        if let Some(Held { record: raw, .. }) =
            self.held.take_if(|_| !paused && tables.waiting().is_none())
            && let Some(partition) = self.partitions.get_mut(&raw.partition)
        {
            let record = InputRecord {
                origin: origin(raw.partition, raw.offset, raw.timestamp),
                key: raw.key.as_deref(),
                value_bytes: raw.value.as_ref().map_or(0, |value| value.len()),
                raw: &|| raw.clone(),
            };
            let row = processor.decoder.decode_held(&raw);
            outcome = input(&mut processor, partition, record, row).map(|held| self.held = held);
        }
        while let Polled::Record(message) = polled {
            if let Some(partition) = self.partitions.get_mut(&message.partition()) {
                outcome = if partition.outbox.is_none() || message.topic() == setup.config.input {
                    let record = InputRecord {
                        origin: origin(
                            message.partition(),
                            message.offset(),
                            message.timestamp().to_millis(),
                        ),
                        key: message.key(),
                        value_bytes: message.payload_len(),
                        raw: &|| native::record(&message, topic.clone()),
                    };
                    let row = processor.decoder.decode(&message);
                    input(&mut processor, partition, record, row).map(|held| self.held = held)
                } else {
                    processor.repartitioned(partition, &message)
                };
            }
            records += 1;
            bytes += message.payload_len();
            if outcome.is_err()
                || self.held.is_some()
                || records >= ROUND_RECORDS
                || bytes >= ROUND_BYTES
            {
                break;
            }
            drop(message);
            polled = self.reader.poll(Duration::ZERO)?;
        }
        match &mut self.ordered {
            Some(ordered) if paused || self.held.is_some() || tables.waiting().is_some() => {
                ordered.restart_wait()
            }
            Some(ordered) if outcome.is_ok() => {
                // More than a round reads, so that the buffers drain.
                let (partitions, limit) = (&mut self.partitions, 2 * ROUND_RECORDS);
                outcome = ordered.release(setup, &self.reader, &mut processor, partitions, limit);
            }
            _ => {}
        }
        if !matches!(outcome, Err(Halt::Now(_))) {
            for partition in self.partitions.values_mut() {
                processor.settle(partition)?;
            }
        }
        outcome
    }

    pub fn is_commit_due(&self) -> bool {
        self.needs_commit() && Instant::now() >= self.next_commit
    }

    pub fn commit(&mut self, setup: &Setup, counts: &mut Counts) -> Result<(), Fault> {
        let began = Instant::now();
        let mut offsets = TopicPartitionList::new();
        for partition in self.partitions.values_mut().filter(|p| p.needs_commit()) {
            partition.save(&mut self.writer, &setup.topics, &mut offsets)?;
        }
        if offsets.count() == 0 {
            return Ok(());
        }
        self.writer.commit(&offsets)?;
        // Slow commits must leave time for processing.
        self.next_commit =
            (began + self.commit_interval).max(Instant::now() + self.commit_interval / 2);
        self.may_purge = true;
        counts.commits += 1;
        let newest = self
            .partitions
            .values()
            .map(|partition| partition.progress.newest);
        counts.delivered_seconds = counts.delivered_seconds.max(seconds(newest.max()));
        Ok(())
    }

    /// Measures the lag and advances idle partitions. Nothing may be uncommitted.
    pub fn check_ends(&mut self, setup: &Setup, paused: bool, counts: &mut Counts) {
        let input = &setup.topics.input.name;
        self.purge(setup);
        for (index, next) in self.reader.positions(input) {
            if let Some(partition) = self.partitions.get_mut(&index)
                && !self.ordered.as_ref().is_some_and(|o| o.holds(index))
                && self
                    .held
                    .as_ref()
                    .is_none_or(|held| held.record.partition != index)
            {
                partition.move_to(next);
            }
        }
        let watermarks = self
            .partitions
            .values()
            .map(|partition| partition.input.watermark());
        let lowest = watermarks.filter(|watermark| *watermark != i64::MIN).min();
        counts.sql.get_or_insert_default().watermark_seconds = seconds(lowest);
        // A record that arrives during the request must not be late.
        let now = now_ms();
        let indexes = self.partitions.keys().copied();
        let Ok(ends) = setup.probe.offsets(input, indexes, Offset::End, END_WAIT) else {
            return;
        };
        counts.lag = 0;
        let max_gap_ms = (self.commit_interval + OUTAGE).as_millis() as i64;
        for (index, partition) in &mut self.partitions {
            let Some(end) = ends.get(index) else { continue };
            let lag = u64::try_from(end - partition.progress.next).unwrap_or(0);
            counts.lag += lag;
            partition.input.available(now, max_gap_ms);
            // Otherwise a higher watermark would only make records late.
            let is_awaited = (partition.outbox.is_some() || setup.config.rule.has_windows())
                && partition.input.watermark() < partition.progress.horizon;
            if lag == 0 && !paused && is_awaited {
                let input = &mut partition.input;
                if partition.outbox.is_some() {
                    let lead = horizon_lead(&setup.config.rule);
                    input.follow(partition.progress.horizon.saturating_sub(lead), now);
                }
                input.idle(now);
                input.resume(
                    input.watermark().min(partition.progress.horizon),
                    input.lag(),
                );
            }
        }
    }

    /// Deletes the repartition records whose processing is committed.
    fn purge(&mut self, setup: &Setup) {
        let Some(topic) = &setup.topics.repartition else {
            return;
        };
        if !self.may_purge || Instant::now() < self.next_purge {
            return;
        }
        (self.may_purge, self.next_purge) = (false, Instant::now() + PURGE_EVERY);
        let mut offsets = TopicPartitionList::new();
        for partition in self.partitions.values() {
            if let Some(next) = partition.progress.repartition_next {
                let _ = offsets.add_partition_offset(
                    &topic.name,
                    partition.index,
                    Offset::Offset(next),
                );
            }
        }
        if offsets.count() == 0 {
            return;
        }
        setup
            .purger
            .delete(&setup.context.runtime, &topic.name, &offsets);
    }
}

fn seconds(millis: Option<i64>) -> u64 {
    millis.map_or(0, |millis| u64::try_from(millis / 1000).unwrap_or(0))
}
