//! The task of an OpenSearch sink: gathers bulk requests, and says what became of their records.

use std::collections::{BTreeMap, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use ottla_connect::config::Props;
use ottla_connect::data::{RawRecord, SinkRecord};
use ottla_connect::error::ConnectError;
use ottla_connect::rotate::Commit;
use ottla_connect::sink::{
    Assigned, BadRecord, Passed, Report, SinkError, SinkTask, Source, TopicPartition,
};
use ottla_connect_sdk::clients::converters::is_connection_key;
use ottla_connect_sdk::sinks::context::Surroundings;
use ottla_connect_sdk::sinks::in_flight::{self, Outbox};
use sha2::{Digest, Sha256};

use super::bulk::{Batch, Bulk, Item, Outcome, Skipped};
use super::conflicts::{Conflicts, OnConflict};
use super::document::{Action, IdStrategy};
use super::indices::Target;

/// When a bulk request is full.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub records: usize,
    pub bytes: usize,
    pub linger_ms: i64,
}

/// What a refused document does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Malformed {
    /// As `errors.tolerance` says.
    Report,
    Warn,
    Ignore,
}

pub struct Behavior {
    pub malformed: Malformed,
    /// `drop.invalid.message`
    pub drop_invalid: bool,
    pub on_conflict: OnConflict,
}

struct Filling {
    batch: Batch,
    since_ms: i64,
    targets: HashMap<(String, usize), usize>,
}

impl Filling {
    fn new(since_ms: i64) -> Filling {
        Filling {
            batch: Batch::default(),
            since_ms,
            targets: HashMap::new(),
        }
    }
}

/// Prefixes of the keys that decide what a document contains.
const DOCUMENT_SETTINGS: [&str; 9] = [
    "transforms",
    "predicates",
    "key.converter",
    "value.converter",
    "header.converter",
    "schema.ignore",
    "topic.schema.ignore",
    "compact.map.entries",
    "data.stream",
];

pub struct OpenSearchSink {
    conflicts: Conflicts,
    behavior: Behavior,
    limits: Limits,
    bulk: Arc<Bulk>,
    outbox: Outbox<Batch, Outcome>,
    filling: Option<Filling>,
    dropped: u64,
    duplicates: u64,
}

impl OpenSearchSink {
    pub fn new(
        behavior: Behavior,
        limits: Limits,
        waiting: in_flight::Limits,
        bulk: Bulk,
        around: Surroundings,
    ) -> OpenSearchSink {
        let bulk = Arc::new(bulk);
        let conflicts = Conflicts::new(bulk.clone(), behavior.on_conflict, waiting, &around);
        OpenSearchSink {
            conflicts,
            behavior,
            limits,
            bulk,
            outbox: Outbox::new(waiting, around),
            filling: None,
            dropped: 0,
            duplicates: 0,
        }
    }

    /// Notes the settings that decide what a document contains, so that a later task can tell whether they changed.
    pub fn with_settings(mut self, props: &Props) -> OpenSearchSink {
        let mut hash = Sha256::new();
        let is_relevant = |key: &str| {
            DOCUMENT_SETTINGS
                .iter()
                .any(|prefix| key.starts_with(prefix))
                && !is_connection_key(key, props)
        };
        let relevant: BTreeMap<_, _> = props.iter().filter(|(key, _)| is_relevant(key)).collect();
        for (key, value) in relevant {
            hash.update(format!("{key}={value}\n"));
        }
        let first = hash.finalize()[..4]
            .try_into()
            .expect("a hash has 32 bytes");
        self.outbox.settings = Some(u32::from_be_bytes(first));
        self
    }

    fn take(&mut self, record: &SinkRecord, now_ms: i64) -> Result<(), ConnectError> {
        let filling = self.filling.get_or_insert_with(|| Filling::new(now_ms));
        let start = filling.batch.lines.len();
        let action = match self.bulk.documents.write(record, &mut filling.batch.lines) {
            Ok(Some(action)) => action,
            nothing => {
                filling.batch.lines.truncate(start);
                // Nothing waits that could be due.
                self.filling.take_if(|f| f.batch.items.is_empty());
                return nothing.map(|_| ());
            }
        };
        let end = filling.batch.lines.len();
        let bytes = end - start;
        let document_bytes = end - action.document_at;
        let key = action
            .id
            .as_ref()
            .filter(|_| action.strategy == IdStrategy::RecordKey);
        let key = key.map(|id| {
            let mut hasher = DefaultHasher::new();
            (&action.index, id).hash(&mut hasher);
            hasher.finish()
        });
        let Some(order) = self.conflicts.admit(key, &record.original) else {
            filling.batch.lines.truncate(start);
            self.filling.take_if(|f| f.batch.items.is_empty());
            return Ok(());
        };
        let full = start > 0 && end > self.limits.bytes;
        if full {
            // The record is the first of the next request.
            let lines = filling.batch.lines.split_off(start);
            self.close_batch();
            let filling = self.filling.insert(Filling::new(now_ms));
            filling.batch.lines = lines;
        }
        self.add(record, action, (bytes, document_bytes), key, order);
        let filling = self.filling.as_ref().expect("it was filled above");
        let batch = &filling.batch;
        if batch.items.len() >= self.limits.records || batch.lines.len() >= self.limits.bytes {
            self.close_batch();
        }
        Ok(())
    }

    /// The record's lines are the last of the batch.
    fn add(
        &mut self,
        record: &SinkRecord,
        action: Action,
        (bytes, document_bytes): (usize, usize),
        key: Option<u64>,
        order: u64,
    ) {
        let filling = self.filling.as_mut().expect("the caller has filled it");
        let batch = &mut filling.batch;
        let address = action
            .schema
            .as_ref()
            .map_or(0, |s| Arc::as_ptr(s) as usize);
        let (index, schema) = (action.index, action.schema);
        let target = *filling
            .targets
            .entry((index, address))
            .or_insert_with_key(|key| {
                let index = key.0.clone();
                self.bulk.rejections.note_index(&record.original, &index);
                batch.targets.push(Arc::new(Target { index, schema }));
                batch.targets.len() - 1
            });
        let end = batch.lines.len();
        batch.items.push(Item {
            record: record.original.clone(),
            lines: end - bytes..end,
            target,
            document_at: end - document_bytes,
            id: action.id,
            key,
            order,
            version: action.version,
            routing: action.routing,
            may_exist: self.conflicts.may_exist(
                &record.original,
                self.limits.records,
                &mut self.outbox,
            ),
        });
        self.outbox.hold(&record.original, bytes);
    }

    /// The batch takes nothing more.
    fn close_batch(&mut self) {
        if let Some(filling) = self.filling.take_if(|f| !f.batch.items.is_empty()) {
            let mut batch = filling.batch;
            batch.is_full = batch.items.len() >= self.limits.records
                || batch.lines.len() >= self.limits.bytes / 2;
            self.outbox.close(batch);
            self.send();
        }
    }

    fn send(&mut self) {
        let bulk = &self.bulk;
        self.outbox.send(|batch, permit| {
            let bulk = bulk.clone();
            let turn = bulk
                .turns
                .next(batch.items.iter().filter_map(|item| item.key));
            async move { bulk.write(batch, permit, turn).await }
        });
    }

    fn collect(
        &mut self,
        report: &mut Report,
        now_ms: i64,
        stopping: bool,
    ) -> Result<(), SinkError> {
        let mut bad = Vec::new();
        for outcome in self.outbox.collect()? {
            bad.extend(outcome.bad);
            self.conflicts.note_new(&outcome.new, &mut self.outbox);
            self.conflicts
                .add(outcome.conflicts, outcome.written, &mut self.outbox)?;
        }
        self.send();
        let idle = !stopping && self.filling.is_none() && !self.outbox.is_busy();
        bad.extend(self.conflicts.advance(&mut self.outbox, idle, now_ms)?);
        for bad in bad {
            self.refused(bad, report);
        }
        report.duplicates = self.conflicts.take_duplicates();
        self.duplicates += report.duplicates;
        if report.duplicates > 0 && self.behavior.on_conflict != OnConflict::Ignore {
            let count = report.duplicates;
            tracing::warn!("{}: {count} documents already existed", self.bulk.connector);
        }
        Ok(())
    }

    /// A document that the server does not take.
    fn refused(&mut self, Skipped { bad, is_malformed }: Skipped, report: &mut Report) {
        // Of a topic-partition that is somebody else's by now: there it is found again.
        if !self.outbox.has(&bad.record) {
            return;
        }
        match self.behavior.malformed {
            _ if !is_malformed => report.bad.push(bad),
            Malformed::Report => report.bad.push(bad),
            Malformed::Warn => {
                let (record, error) = (&bad.record, &bad.error);
                let (topic, partition, offset) = (&record.topic, record.partition, record.offset);
                tracing::warn!("{topic}-{partition} at {offset}, dropped: {error}");
                self.dropped += 1;
            }
            Malformed::Ignore => self.dropped += 1,
        }
    }
}

impl SinkTask for OpenSearchSink {
    fn set_session_timeout(&mut self, timeout: Duration) {
        self.outbox.lease.set_session_timeout(timeout);
    }

    fn identify(&mut self, partition: &TopicPartition, source: &Source) -> Result<(), SinkError> {
        self.outbox.identify(partition, source);
        Ok(())
    }

    fn open(&mut self, partitions: Vec<Assigned>, _now_ms: i64) -> Result<(), SinkError> {
        self.conflicts.opened();
        self.bulk.indices.expire();
        self.outbox.open(partitions);
        Ok(())
    }

    fn put(&mut self, records: Vec<SinkRecord>, now_ms: i64) -> Result<Report, SinkError> {
        let mut report = Report::default();
        for record in records {
            if !self.outbox.has(&record.original) {
                continue;
            }
            let (partition, offset) =
                (TopicPartition::of(&record.original), record.original.offset);
            match self.take(&record, now_ms) {
                Ok(()) => {}
                Err(error) if self.behavior.drop_invalid => {
                    let (topic, partition) = (&partition.topic, partition.partition);
                    tracing::warn!("{topic}-{partition} at {offset}, dropped: {error}");
                    self.dropped += 1;
                }
                Err(error) => report.bad.push(BadRecord {
                    record: record.original.clone(),
                    error,
                }),
            }
            self.outbox.pass(&partition, offset + 1);
        }
        self.outbox.pressure(&mut report);
        Ok(report)
    }

    fn passed(
        &mut self,
        partition: &TopicPartition,
        position: i64,
        _why: Passed,
    ) -> Result<(), SinkError> {
        self.outbox.pass(partition, position);
        Ok(())
    }

    fn flush(&mut self, now_ms: i64, deadline_ms: Option<i64>) -> Result<Report, SinkError> {
        let mut report = Report::default();
        self.collect(&mut report, now_ms, deadline_ms.is_some())?;
        // While none can be sent, more records make a better request.
        let can_send = self.outbox.can_send();
        let linger_ms = self.limits.linger_ms;
        let due = |sink: &Self| sink.filling.as_ref().map(|f| f.since_ms + linger_ms);
        let is_due = can_send && due(self).is_some_and(|due| due <= now_ms);
        if is_due || deadline_ms.is_some() {
            self.close_batch();
        }
        let due = due(self).filter(|_| can_send);
        let look = self.outbox.wake_ms(now_ms);
        report.wake_ms = [due, look].into_iter().flatten().min();
        self.outbox.pressure(&mut report);
        Ok(report)
    }

    fn pre_commit(&mut self, _now_ms: i64) -> Result<Vec<(TopicPartition, Commit)>, SinkError> {
        Ok(self.outbox.pre_commit())
    }

    fn committed(&mut self, _now_ms: i64) -> Result<(), SinkError> {
        self.outbox.committed();
        Ok(())
    }

    fn undelivered(&self, partition: &TopicPartition) -> u64 {
        self.outbox.undelivered(partition)
    }

    fn close(&mut self, partitions: &[TopicPartition]) -> Result<(), SinkError> {
        let retain = |batch: &mut Batch, keep: &dyn Fn(&RawRecord) -> bool| {
            batch.items.retain(|item| keep(&item.record));
        };
        if self.outbox.close_partitions(partitions, retain) {
            self.filling = None;
        }
        self.conflicts.close(&mut self.outbox);
        if let Some(filling) = &mut self.filling {
            retain(&mut filling.batch, &|record| self.outbox.has(record));
        }
        Ok(())
    }

    fn stop(&mut self) {
        self.filling = None;
        self.outbox.stop();
        self.conflicts.close(&mut self.outbox);
        if self.duplicates + self.dropped > 0 {
            let (duplicates, dropped) = (self.duplicates, self.dropped);
            tracing::info!(
                "{}: {duplicates} documents already existed, {dropped} were dropped",
                self.bulk.connector
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use ottla_connect::config::classes::Vendor;
    use ottla_connect::data::{SchemaAndValue, TimestampType};

    use super::*;

    #[tokio::test]
    async fn a_record_that_makes_no_document_wakes_nobody() {
        let keys = [("topics", "t"), ("connection.url", "http://127.0.0.1:1")];
        let keys = keys.map(|(key, value)| (key.to_owned(), value.to_owned()));
        let around = Surroundings::of_test();
        let sink = super::super::build(Vendor::Aiven, &Props::from_iter(keys), around);
        let mut sink = sink.expect("good keys");
        let raw = Arc::new(RawRecord {
            topic: "t".into(),
            partition: 0,
            offset: 7,
            timestamp: None,
            timestamp_type: TimestampType::NoTimestamp,
            key: None,
            value: None,
            headers: Vec::new(),
        });
        let commit = |offset| Commit {
            offset,
            metadata: String::new(),
        };
        let assigned = Assigned {
            partition: TopicPartition::of(&raw),
            committed: commit(7),
            cluster_id: None,
        };
        sink.open(vec![assigned], 0).expect("it opens");
        let null = SinkRecord::new(
            raw.clone(),
            SchemaAndValue::NULL,
            SchemaAndValue::NULL,
            vec![],
        );
        sink.put(vec![null], 0).expect("it is left out");
        let report = sink.flush(1_000_000, None).expect("there is nothing to do");
        assert_eq!(report.wake_ms, None);
        let commits = sink.pre_commit(0).expect("offsets");
        let offsets: Vec<_> = commits.iter().map(|(_, commit)| commit.offset).collect();
        assert_eq!(offsets, [8]);
    }
}
