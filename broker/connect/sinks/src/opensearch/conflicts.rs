//! Decides what a version conflict means.
//!
//! Ids and versions are made of offsets, and a conflict usually means that the record was delivered before. But the
//! stored document may also come from another log with the same offsets: another cluster, an earlier topic of the same
//! name, a truncated tail, or another partition that has had the key. The record must then be written all the same.
//!
//! - **The id is a key.** The stored version `v` is rightful only if this partition has a later record with the same
//!   key. If the task has read past `v`, or no task can have read that far, and there was no such record, the document
//!   is replaced. Otherwise the record waits, and holds back the commit, until one of the two is known.
//! - **The id is an offset.** If the stored document is not the record's own, the record gets a longer id.

use std::collections::HashMap;
use std::sync::Arc;

use futures_util::FutureExt;
use ottla_connect::data::RawRecord;
use ottla_connect::error::ConnectError;
use ottla_connect::sink::{SinkError, TopicPartition};
use ottla_connect_sdk::sinks::context::Surroundings;
use ottla_connect_sdk::sinks::in_flight::{Limits, Outbox, Reuse, without_panic};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use super::bulk::{Batch, Bulk, Conflict, Outcome, Skipped, fatal};
use super::rewrite::{Compare, Remedy, Rewritten, rewrite};

/// If nothing is read for this long, the offsets that records wait for are transaction markers or compacted away.
const IDLE_MS: i64 = 5000;
/// Limits of one rewrite.
const REWRITE_RECORDS: usize = 1000;
const REWRITE_BYTES: usize = 4 << 20;
/// Bounds of the number of recent keys that are remembered for certain.
const RECENT_KEYS: std::ops::RangeInclusive<usize> = 20_000..=500_000;

type Sink = Outbox<Batch, Outcome>;
type Rewrite = JoinHandle<Result<Rewritten, ConnectError>>;

/// `behavior.on.version.conflict`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnConflict {
    Ignore,
    Warn,
    Fail,
}

/// The latest record with a key.
struct Latest {
    order: u64,
    topic: Arc<str>,
    partition: i32,
    timestamp: Option<i64>,
}

pub struct Conflicts {
    bulk: Arc<Bulk>,
    runtime: Handle,
    on_conflict: OnConflict,
    limits: Limits,
    is_replay: bool,
    /// Counts the records.
    order: u64,
    /// By the hash of index and id. When the first map is full it replaces the second.
    recent: [HashMap<u64, Latest>; 2],
    /// By the same hash: records that wait for the task to read past the stored version.
    waiting: HashMap<u64, Conflict>,
    /// What `order` was when it last changed, and when that was seen.
    moved: (u64, i64),
    /// By the same hash, or by the record's order if its id is an offset.
    ready: HashMap<u64, (Conflict, Remedy)>,
    /// One rewrite at a time, because equal versions do not order the writes to a document.
    running: Option<(Rewrite, Vec<Arc<RawRecord>>)>,
    /// Documents written since partitions were last opened.
    written: u64,
    /// Those of them that were first looked for in older indexes.
    new: HashMap<TopicPartition, usize>,
    duplicates: u64,
}

fn bytes(conflict: &Conflict) -> usize {
    conflict.document.len() + conflict.item.record.size_bytes()
}

impl Conflicts {
    pub fn new(
        bulk: Arc<Bulk>,
        on_conflict: OnConflict,
        limits: Limits,
        around: &Surroundings,
    ) -> Conflicts {
        Conflicts {
            bulk,
            runtime: around.runtime.clone(),
            on_conflict,
            limits,
            is_replay: around.is_replay,
            order: 0,
            recent: Default::default(),
            waiting: HashMap::new(),
            moved: (0, 0),
            ready: HashMap::new(),
            running: None,
            written: 0,
            new: HashMap::new(),
            duplicates: 0,
        }
    }

    pub fn opened(&mut self) {
        self.written = 0;
        self.new.clear();
    }

    /// Whether an earlier task may have written the record. The gaps in what it wrote are its unfinished requests, so
    /// the rest of a backlog is new once more records than fit into those have been new.
    pub fn may_exist(&self, record: &RawRecord, batch_size: usize, sink: &mut Sink) -> bool {
        let gaps = self
            .limits
            .buffered_records
            .max(self.limits.in_flight * batch_size);
        let is_past = || {
            !self.new.is_empty()
                && self
                    .new
                    .get(&TopicPartition::of(record))
                    .is_some_and(|new| *new > gaps)
        };
        self.is_replay
            || sink.lineage(record).is_some_and(|(lineage, _)| {
                record.offset < lineage.unread_from
                    && (lineage.was_delivered(record.offset) || !is_past())
            })
    }

    /// See [`Outcome::new`].
    pub fn note_new(&mut self, records: &[Arc<RawRecord>], sink: &mut Sink) {
        for record in records {
            // A delivered record is missing because its index has been deleted.
            if sink
                .lineage(record)
                .is_some_and(|(lineage, _)| !lineage.was_delivered(record.offset))
            {
                *self.new.entry(TopicPartition::of(record)).or_default() += 1;
            }
        }
    }

    pub fn take_duplicates(&mut self) -> u64 {
        std::mem::take(&mut self.duplicates)
    }

    fn latest(&self, key: u64) -> Option<&Latest> {
        self.recent.iter().find_map(|recent| recent.get(&key))
    }

    /// Whether the offset versions the documents that have keys as ids.
    fn versions_keys(&self) -> bool {
        let documents = &self.bulk.documents;
        !documents.upsert && documents.data_stream.is_none() && documents.version_header.is_none()
    }

    /// Notes a record that is about to be sent, and returns its order. `None` if it must not be sent, because another
    /// partition has had a newer record with its key.
    pub fn admit(&mut self, key: Option<u64>, record: &RawRecord) -> Option<u64> {
        self.order += 1;
        let Some(key) = key.filter(|_| self.versions_keys() && !self.is_replay) else {
            return Some(self.order);
        };
        if let Some(latest) = self.latest(key)
            && (latest.partition != record.partition || latest.topic != record.topic)
            && record.timestamp.is_some()
            && latest.timestamp > record.timestamp
        {
            self.duplicates += 1;
            return None;
        }
        if !self.waiting.is_empty() || !self.ready.is_empty() {
            let superseded =
                self.waiting.remove(&key).is_some() | self.ready.remove(&key).is_some();
            self.duplicates += u64::from(superseded);
        }
        let most = self.limits.buffered_records.saturating_mul(2);
        if self.recent[0].len() >= most.clamp(*RECENT_KEYS.start(), *RECENT_KEYS.end()) {
            self.recent.swap(0, 1);
            self.recent[0].clear();
        }
        let latest = Latest {
            order: self.order,
            topic: record.topic.clone(),
            partition: record.partition,
            timestamp: record.timestamp,
        };
        self.recent[0].insert(key, latest);
        Some(self.order)
    }

    /// Takes the conflicts of a batch in which `written` other documents were written.
    pub fn add(
        &mut self,
        all: Vec<Conflict>,
        written: u64,
        sink: &mut Sink,
    ) -> Result<(), SinkError> {
        for conflict in all {
            match conflict.item.key {
                Some(key) => self.add_keyed(key, conflict, sink)?,
                None => self.add_by_offset(conflict, sink),
            }
        }
        self.written += written;
        Ok(())
    }

    fn add_by_offset(&mut self, conflict: Conflict, sink: &mut Sink) {
        let record = &conflict.item.record;
        let Some((lineage, _)) = sink.lineage(record) else {
            return;
        };
        let sent_before = record.offset < lineage.unread_from || conflict.retried;
        // What an earlier task delivered without committing it has few gaps.
        let redelivering = lineage.reuse() == Reuse::NotSeen
            && (conflict.retried
                || sent_before && self.written <= self.limits.buffered_records as u64);
        // With other settings, a comparison cannot recognize the record's own document.
        let is_incomparable =
            redelivering && record.offset < lineage.unread_from && lineage.settings_changed();
        if !self.is_replay && (lineage.was_delivered(record.offset) || is_incomparable) {
            self.duplicates += 1;
            return;
        }
        let compare = match lineage.reuse() {
            _ if self.is_replay => Compare::Equal,
            // Another log's documents may begin at any offset, for example where retention had left its start.
            _ if redelivering => Compare::UnlessAltered,
            _ if lineage.is_replacement() && !sent_before => Compare::Never,
            Reuse::Seen if !sent_before => Compare::Never,
            Reuse::Seen => Compare::Equal,
            _ if lineage.resumed || conflict.retried => Compare::Contains,
            _ => Compare::Equal,
        };
        let remedy = Remedy::Qualify(lineage.fingerprint(record, self.is_replay), compare);
        self.ready.insert(conflict.item.order, (conflict, remedy));
    }

    fn add_keyed(
        &mut self,
        key: u64,
        conflict: Conflict,
        sink: &mut Sink,
    ) -> Result<(), SinkError> {
        let record = &conflict.item.record;
        let Some((lineage, position)) = sink.lineage(record) else {
            return Ok(());
        };
        let is_latest = self
            .latest(key)
            .is_some_and(|l| l.order == conflict.item.order);
        let stored = conflict.stored_version;
        // An older record that stopped waiting may have replaced a delivered one under its version.
        let is_open =
            |stored: &i64| *stored == record.offset || !lineage.was_delivered(record.offset);
        let Some(stored) = stored.filter(|stored| is_latest && is_open(stored)) else {
            if self.is_replay {
                let id = conflict.item.id.unwrap_or_default();
                let name = &self.bulk.connector;
                tracing::warn!(
                    "{name}: document {id} has a higher version than its dead letter, and is kept"
                );
            }
            self.duplicates += 1;
            return Ok(());
        };
        lineage.forget_deliveries_after(record.offset);
        if stored == record.offset {
            // It is this record, or one of another log. Writing it again is right in both cases.
            self.duplicates += u64::from(lineage.reuse() != Reuse::Seen);
            self.ready.insert(key, (conflict, Remedy::Replace(stored)));
        } else if (position..lineage.unread_from).contains(&stored) {
            self.waiting.insert(key, conflict);
        } else {
            self.replace_foreign(key, conflict, sink)?;
        }
        Ok(())
    }

    /// The stored document does not come from this partition's log.
    fn replace_foreign(
        &mut self,
        key: u64,
        conflict: Conflict,
        sink: &mut Sink,
    ) -> Result<(), SinkError> {
        let record = &conflict.item.record;
        let (Some((lineage, _)), Some(stored)) = (sink.lineage(record), conflict.stored_version)
        else {
            return Ok(());
        };
        if self.on_conflict == OnConflict::Fail && record.offset < lineage.unread_from {
            return Err(SinkError::permanent(format!(
                "the record at offset {} of {}-{} conflicts with a document in {} that has version {stored} and \
                 comes from another partition, topic or cluster. It is not known which is newer. Set \
                 behavior.on.version.conflict=warn to let the record replace the document, or use a new index",
                record.offset, record.topic, record.partition, conflict.target.index
            )));
        }
        self.note_reuse(record, sink);
        self.ready.insert(key, (conflict, Remedy::Replace(stored)));
        Ok(())
    }

    fn note_reuse(&self, record: &RawRecord, sink: &mut Sink) {
        if sink
            .lineage(record)
            .is_some_and(|(lineage, _)| lineage.note_reuse())
        {
            tracing::warn!(
                "{}: the index has documents from another partition, topic or cluster at the offsets of {}-{}. \
                 Records are written all the same, but more slowly than to a new index",
                self.bulk.connector,
                record.topic,
                record.partition
            );
        }
    }

    /// Resolves what can be resolved, and returns the records that the server has rejected in doing so. `idle`: the
    /// sink has nothing else to send.
    pub fn advance(
        &mut self,
        sink: &mut Sink,
        idle: bool,
        now_ms: i64,
    ) -> Result<Vec<Skipped>, SinkError> {
        if !idle || self.moved.0 != self.order {
            self.moved = (self.order, now_ms);
        }
        let mut bad = Vec::new();
        if let Some((task, _)) = self.running.take_if(|(task, _)| task.is_finished()) {
            let ended = tokio::task::unconstrained(task).now_or_never();
            let ended = ended.and_then(Result::ok);
            let ended = ended.unwrap_or_else(|| Err(fatal("a request was cancelled".into())));
            let done = ended.map_err(SinkError::Fatal)?;
            for record in &done.reused {
                self.note_reuse(record, sink);
            }
            self.duplicates += done.duplicates;
            bad = done.bad;
        }
        self.end_waits(sink, now_ms - self.moved.1 >= IDLE_MS)?;
        if self.running.is_none() && !self.ready.is_empty() {
            self.start_rewrite(sink);
        }
        self.account(sink);
        Ok(bad)
    }

    fn end_waits(&mut self, sink: &mut Sink, timed_out: bool) -> Result<(), SinkError> {
        let full = self.waiting.len() > self.limits.buffered_records
            || self.waiting.values().map(bytes).sum::<usize>() > self.limits.buffered_bytes / 2;
        let is_passed = |conflict: &Conflict, sink: &mut Sink| {
            let position = sink
                .lineage(&conflict.item.record)
                .map(|(_, position)| position);
            position > conflict.stored_version
        };
        let ended = self
            .waiting
            .extract_if(|_, conflict| full || timed_out || is_passed(conflict, sink));
        for (key, conflict) in ended.collect::<Vec<_>>() {
            let reuse = sink
                .lineage(&conflict.item.record)
                .map(|(lineage, _)| lineage.reuse());
            if is_passed(&conflict, sink) {
                self.replace_foreign(key, conflict, sink)?;
            } else if full && reuse == Some(Reuse::NotSeen) {
                self.duplicates += 1;
            } else if let Some(stored) = conflict.stored_version {
                // If the stored document was newer after all, its record follows and restores it.
                self.ready.insert(key, (conflict, Remedy::Replace(stored)));
            }
        }
        Ok(())
    }

    fn start_rewrite(&mut self, sink: &Sink) {
        // The oldest first, so that the committed offset advances.
        let mut keys: Vec<_> = self
            .ready
            .iter()
            .map(|(key, (c, _))| (c.item.order, *key))
            .collect();
        keys.sort_unstable();
        let (mut all, mut size) = (Vec::new(), 0);
        for (_, key) in keys.into_iter().take(REWRITE_RECORDS) {
            let entry = self.ready.remove(&key).expect("it was listed above");
            size += entry.0.document.len();
            all.push(entry);
            if size >= REWRITE_BYTES {
                break;
            }
        }
        let records = all.iter().map(|(c, _)| c.item.record.clone()).collect();
        let turn = self
            .bulk
            .turns
            .next(all.iter().filter_map(|(c, _)| c.item.key));
        let work = rewrite(self.bulk.clone(), all, sink.lease.permit(), turn);
        self.running = Some((self.runtime.spawn(without_panic(work)), records));
    }

    /// Tells the outbox which records are not written yet.
    fn account(&self, sink: &mut Sink) {
        let running = self
            .running
            .as_ref()
            .map_or(&[][..], |(_, records)| records);
        let ready = self.ready.values().map(|(conflict, _)| conflict);
        let ready_bytes = ready.clone().map(bytes).sum();
        sink.set_backlog(self.ready.len() + running.len(), ready_bytes);
        let held = self.waiting.values().chain(ready).map(|c| &c.item.record);
        sink.retain(held.chain(running).map(|record| &**record));
    }

    /// Forgets the records of partitions that the outbox has closed.
    pub fn close(&mut self, sink: &mut Sink) {
        self.waiting
            .retain(|_, conflict| sink.has(&conflict.item.record));
        self.ready
            .retain(|_, (conflict, _)| sink.has(&conflict.item.record));
        if let Some((_, records)) = &mut self.running {
            records.retain(|record| sink.has(record));
        }
        if let Some((task, _)) = self.running.take_if(|(_, records)| records.is_empty()) {
            task.abort();
        }
        self.account(sink);
    }
}

impl Drop for Conflicts {
    fn drop(&mut self) {
        if let Some((task, _)) = &self.running {
            task.abort();
        }
    }
}
