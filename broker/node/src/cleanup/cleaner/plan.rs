//! What a pass does to a log, batch by batch: decisions without a disk.
//!
//! A record goes if a later one has its key, or if it is a tombstone that was kept for its time. A
//! record without a key goes too, as in Kafka: it was written before the topic was compacted, and
//! nothing could ever take its place. Aborted records go, and supersede nothing. `transactions.rs` says when
//! a marker goes.
//!
//! A batch whose checksum is right is what a producer once sent, and while its topic was not compacted nobody
//! looked inside. If its records cannot be read it stays as it is, and takes nobody's place.

use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use ottla_log::{IndexRow, Op};
use ottla_proto::ids::{GroupId, PartitionId};
use ottla_proto::limits::{
    CLEANER_RANGE_BATCHES, DECOMPRESSED_BATCH_BYTES, EXPANDED_BATCH_BYTES, SMALL_INSPECTION_BYTES,
};
use ottla_raft::{Measure, aborted_rows, put_tombstones_end};
use ottla_wire::batch::{self, BatchError, BatchHeader, Reading, RecordSummary};

use super::offset_map::{Full, OffsetMap};
use super::state::Marks;
use super::transactions::{Aborted, MarkerFate, Unfinished};

/// Notes the keys of one batch from offset `from` on. `Some` is the offset of the first record for
/// which there was no room.
pub fn collect(
    batch: &Bytes,
    aborted: &Aborted,
    from: i64,
    map: &mut OffsetMap,
) -> Result<Option<i64>, BatchError> {
    let header = batch::intact(batch)?;
    if header.is_control() || aborted.has(&header) {
        return Ok(None);
    }
    let mut note = |record: &RecordSummary<'_>| {
        let key = record.key.filter(|_| record.offset >= from)?;
        (map.put(key, record.offset) == Err(Full)).then_some(record.offset)
    };
    // No key is noted unless the whole batch is readable.
    let full_at = in_turn(|reading| match reading {
        Reading::Buffered(most_bytes) => {
            let records = batch::records(batch, most_bytes)?;
            records.iter().try_for_each(|record| record.map(drop))?;
            Ok(records
                .iter()
                .flatten()
                .find_map(|record| note(&(&record).into())))
        }
        Reading::Streamed(_) => {
            batch::scan(batch, reading, true, |_| None::<i64>)?;
            batch::scan(batch, reading, true, &mut note)
        }
    });
    Ok(full_at.unwrap_or(None))
}

/// Runs what decompresses a batch. Most batches stay small, and each thread holds one in memory. Larger ones are
/// streamed, one at a time in the process, because a stream's window can be large too.
fn in_turn<T>(mut work: impl FnMut(Reading) -> Result<T, BatchError>) -> Result<T, BatchError> {
    static LARGE: Mutex<()> = Mutex::new(());
    match work(Reading::Buffered(SMALL_INSPECTION_BYTES)) {
        Err(BatchError::DecompressedTooLarge { .. }) => {
            let _turn = LARGE.lock().unwrap_or_else(PoisonError::into_inner);
            work(Reading::Streamed(EXPANDED_BATCH_BYTES))
        }
        done => done,
    }
}

/// What a pass knows when it comes to a record.
pub struct Rules<'a> {
    pub map: &'a OffsetMap,
    pub marks: &'a Marks,
    pub now_ms: i64,
    pub delete_retention_ms: u64,
    /// No tombstone or marker expires in this pass.
    pub keeps_tombstones: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Stays,
    /// Its key has a later record, or it has no key.
    Superseded,
    /// A tombstone that was kept for its time.
    Expired,
}

impl Rules<'_> {
    fn fate(&self, record: &RecordSummary<'_>) -> Fate {
        let last = |key| self.map.get(key).is_some_and(|last| last > record.offset);
        if record.key.is_none_or(last) {
            return Fate::Superseded;
        }
        let (now_ms, retention_ms) = (self.now_ms, self.delete_retention_ms);
        let may_expire = record.is_tombstone && !self.keeps_tombstones;
        match may_expire && self.marks.is_expired(record.offset, now_ms, retention_ms) {
            true => Fate::Expired,
            false => Fate::Stays,
        }
    }
}

/// What became of the batches so far.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    pub read_bytes: u64,
    pub kept_bytes: u64,
    pub rewritten_bytes: u64,
    pub records_kept: u64,
    pub records_dropped: u64,
    /// Batches that stay because their records cannot be read.
    pub unreadable_batches: u64,
    /// Bytes of tombstones left: under each mark, and under the one that this pass makes.
    pub tombstone_bytes: Vec<u64>,
}

/// Goes through a log from front to back, and gathers the operations that compact it.
pub struct Sweep<'a> {
    group: GroupId,
    partition: PartitionId,
    rules: Rules<'a>,
    pub tally: Tally,
    /// Behind the last tombstone that was ever taken out; and what the operations so far say of it.
    tombstones_end: i64,
    told_tombstones_end: i64,
    /// What stays.
    pub left: Measure,
    ops: Vec<Op>,
    ops_bytes: usize,
    /// Deleted neighbours that are not among `ops` yet.
    run: Vec<(i64, u64)>,
    /// The row of a batch that went, for the next one that stays.
    homeless: Option<IndexRow>,
    /// Highest timestamp of what stays since the last row that stays, ms.
    interval_ms: i64,
    last_base: i64,
    unfinished: Unfinished,
}

impl<'a> Sweep<'a> {
    pub fn new(
        group: GroupId,
        partition: PartitionId,
        rules: Rules<'a>,
        tombstones_end: i64,
    ) -> Sweep<'a> {
        let tally = Tally {
            tombstone_bytes: vec![0; rules.marks.len() + 1],
            ..Tally::default()
        };
        Sweep {
            group,
            partition,
            rules,
            tally,
            tombstones_end,
            told_tombstones_end: tombstones_end,
            left: Measure::default(),
            ops: Vec::new(),
            ops_bytes: 0,
            run: Vec::new(),
            homeless: None,
            interval_ms: -1,
            last_base: -1,
            unfinished: Unfinished::default(),
        }
    }

    /// Takes the next batch. `rows` are the index rows from the end of the batch before up to this
    /// one's base offset.
    pub fn batch(
        &mut self,
        batch: &Bytes,
        aborted: &Aborted,
        rows: &[IndexRow],
    ) -> Result<(), BatchError> {
        let header = batch::intact(batch)?;
        let (stays, replacement) = match (header.is_control(), aborted.has(&header)) {
            (true, has_row) => self.decide_marker(batch, &header, has_row),
            (false, true) => {
                self.tally.records_dropped += header.record_count.max(0) as u64;
                (false, None)
            }
            (false, false) => self.decide(batch),
        };
        if !header.is_control() {
            self.unfinished.records(&header, stays);
        }
        self.tally.read_bytes += batch.len() as u64;
        let left = replacement
            .as_ref()
            .map_or(Ok(header), |b| BatchHeader::parse(b))?;
        self.place_rows(&left, rows, stays);
        self.last_base = header.base_offset;
        if !stays {
            self.run.push((header.base_offset, batch.len() as u64));
            return Ok(());
        }
        self.end_run();
        let kept = replacement.as_ref().unwrap_or(batch).len();
        self.tally.kept_bytes += kept as u64;
        self.left.batch(header.base_offset, kept as u64);
        if let Some(replacement) = replacement {
            self.tally.rewritten_bytes += kept as u64;
            self.ops_bytes += kept;
            self.ops.push(Op::ReplaceBatch {
                partition: self.partition,
                base_offset: header.base_offset,
                freed_bytes: (batch.len() as u64).saturating_sub(kept as u64),
                batch: replacement,
            });
        }
        Ok(())
    }

    /// As [`Sweep::decide`]. `has_row`: the marker is in the aborted index.
    fn decide_marker(
        &mut self,
        batch: &Bytes,
        header: &BatchHeader,
        has_row: bool,
    ) -> (bool, Option<Bytes>) {
        let (now_ms, retention_ms) = (self.rules.now_ms, self.rules.delete_retention_ms);
        let (horizon_ms, replacement) = match self.unfinished.marker(header, now_ms, retention_ms) {
            MarkerFate::Stays => return (true, None),
            MarkerFate::Goes if self.rules.keeps_tombstones => (now_ms, None),
            MarkerFate::Goes => {
                // A replica that has the records and not the marker would never learn how they ended.
                self.tombstones_end = self.tombstones_end.max(header.last_offset() + 1);
                self.tally.records_dropped += 1;
                let row = has_row.then(|| aborted_rows::delete(self.partition, header.base_offset));
                self.ops.extend(row);
                return (false, None);
            }
            MarkerFate::Waits(horizon_ms) => (horizon_ms, None),
            MarkerFate::Orphaned(horizon_ms) => match batch::with_delete_horizon(batch, horizon_ms)
            {
                Ok(replacement) => (horizon_ms, Some(replacement)),
                Err(_) => {
                    self.tally.unreadable_batches += 1;
                    return (true, None);
                }
            },
        };
        // Counted like a tombstone, it causes a pass once it may go.
        let mark = self.rules.marks.expiring_after(horizon_ms, retention_ms);
        self.tally.tombstone_bytes[mark] += replacement.as_ref().unwrap_or(batch).len() as u64;
        (true, replacement)
    }

    /// Whether the batch stays, and what takes its place if records of it go.
    fn decide(&mut self, batch: &Bytes) -> (bool, Option<Bytes>) {
        let (rules, tally, tombstones_end) =
            (&self.rules, &mut self.tally, &mut self.tombstones_end);
        let (mut kept, mut dropped) = (0, 0);
        let mut tombstones = vec![0; tally.tombstone_bytes.len()];
        let mut keeps = |record: &RecordSummary<'_>| {
            let fate = rules.fate(record);
            let keep = fate == Fate::Stays;
            if fate == Fate::Expired {
                *tombstones_end = (record.offset + 1).max(*tombstones_end);
            }
            match keep {
                true => kept += 1,
                false => dropped += 1,
            }
            if keep && record.is_tombstone {
                let mark = rules.marks.index(record.offset);
                tombstones[mark.unwrap_or(rules.marks.len())] += record.size_bytes as u64;
            }
            keep
        };
        let retained = in_turn(|reading| match reading {
            Reading::Buffered(most_bytes) => batch::retain(batch, most_bytes, |r| keeps(&r.into())),
            Reading::Streamed(most_bytes) => {
                // The producer may have compressed better than the default level does.
                let output_bytes = DECOMPRESSED_BATCH_BYTES + 2 * batch.len();
                batch::retain_streamed(batch, most_bytes, output_bytes, &mut keeps)
            }
        });
        let Ok(replacement) = retained else {
            tally.unreadable_batches += 1;
            return (true, None);
        };
        tally.records_kept += kept;
        tally.records_dropped += dropped;
        let sums = tally.tombstone_bytes.iter_mut().zip(tombstones);
        sums.for_each(|(sum, bytes)| *sum += bytes);
        (kept > 0, replacement)
    }

    /// A row whose batch goes moves on to the next batch that stays, so that the index has never more
    /// rows than the log has batches. Each row's interval is told anew.
    fn place_rows(&mut self, header: &BatchHeader, rows: &[IndexRow], stays: bool) {
        let mut own = None;
        for row in rows {
            if stays && row.base_offset == header.base_offset {
                own = Some(*row);
            }
            if row.base_offset < header.base_offset || !stays {
                self.ops.push(Op::DeleteIndex {
                    partition: self.partition,
                    base_offset: row.base_offset,
                });
                self.homeless = Some(*row);
            }
        }
        if stays {
            self.settle(header, own);
        }
    }

    /// Puts the row that a batch which stays is to have.
    fn settle(&mut self, header: &BatchHeader, own: Option<IndexRow>) {
        self.interval_ms = self.interval_ms.max(header.max_timestamp);
        let Some(row) = own.or(self.homeless) else {
            return;
        };
        self.homeless = None;
        let interval_timestamp_ms = std::mem::replace(&mut self.interval_ms, -1);
        // One that moves stays an upper bound of the timestamps so far, and a lower bound of the position.
        let settled = IndexRow {
            base_offset: header.base_offset,
            max_timestamp_ms: row.max_timestamp_ms.max(header.max_timestamp),
            interval_timestamp_ms,
            ..row
        };
        if own != Some(settled) {
            self.ops.push(Op::PutIndex {
                partition: self.partition,
                row: settled,
            });
        }
    }

    /// How many bytes and operations wait to be written.
    pub fn pending(&self) -> (usize, usize) {
        (self.ops_bytes, self.ops.len() + self.run.len())
    }

    /// The operations so far. They may be written on their own: each only removes what something else
    /// makes superfluous.
    pub fn take(&mut self) -> Vec<Op> {
        self.end_run();
        self.ops_bytes = 0;
        if self.tombstones_end > self.told_tombstones_end {
            let end = self.tombstones_end;
            self.told_tombstones_end = end;
            let put = put_tombstones_end(self.group, self.partition, end);
            self.ops.push(put);
        }
        std::mem::take(&mut self.ops)
    }

    /// Ends the sweep before a batch that is not touched, which may have an index row.
    pub fn finish(&mut self, next: Option<(&BatchHeader, Option<IndexRow>)>) -> Vec<Op> {
        // A sweep that ended within a batch has seen it.
        if let Some((header, own)) = next.filter(|(h, _)| h.base_offset > self.last_base) {
            self.settle(header, own);
        }
        self.take()
    }

    fn end_run(&mut self) {
        let run = std::mem::take(&mut self.run);
        let (Some((first, _)), Some((last, _))) = (run.first(), run.last()) else {
            return;
        };
        if run.len() >= CLEANER_RANGE_BATCHES {
            self.ops.push(Op::DeleteBatches {
                partition: self.partition,
                from: *first,
                to: last + 1,
                bytes: run.iter().map(|(_, bytes)| bytes).sum(),
            });
            return;
        }
        self.ops
            .extend(run.iter().map(|(base_offset, bytes)| Op::DeleteBatch {
                partition: self.partition,
                base_offset: *base_offset,
                bytes: *bytes,
            }));
    }
}
