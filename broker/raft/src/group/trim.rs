//! Finding places in a partition's log by time and by size, and freeing what lies before its start.
//!
//! All go by the sparse index, whose grain is [`INDEX_INTERVAL_BYTES`](ottla_proto::limits::INDEX_INTERVAL_BYTES).
//! Who needs it to the batch walks over the headers of one interval.
//! They block on the disk.

use std::ops::Range;

use bytes::Bytes;
use ottla_log::{
    IndexRow, Op, StateKey, Store, StoreError, Write, batch_max_timestamp, batch_span,
};
use ottla_proto::ids::PartitionId;
use ottla_proto::limits::INDEX_INTERVAL_BYTES;

use crate::group::Group;
use crate::partition::sizes::Cut;
use crate::partition::{Partition, Reclaimed};

/// Index rows read at a time.
const ROWS: usize = 64;

/// Where a walk over batches ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Walked {
    pub offset: i64,
    /// Bytes of the batches it passed.
    pub bytes: u64,
}

impl Group {
    /// Where to begin to look for the first record with a timestamp of at least `timestamp_ms`: the
    /// base offset of a batch before which no record has one.
    pub fn seek_timestamp(
        &self,
        partition: PartitionId,
        timestamp_ms: i64,
        start: i64,
        end: i64,
    ) -> Result<i64, StoreError> {
        let store = &**self.log.store();
        let row = last_row_before(store, partition, start..end, timestamp_ms)?;
        Ok(row.map_or(start, |row| row.base_offset))
    }

    /// The base offset of a batch from which on the partition has at least `keep_bytes`, and hardly
    /// more; `start` if it has less, or if it is not known what compaction has left of it.
    pub fn seek_size(
        &self,
        partition: &Partition,
        keep_bytes: u64,
        start: i64,
        end: i64,
    ) -> Result<i64, StoreError> {
        match partition.cut_before_last(keep_bytes) {
            None => Ok(start),
            Some(Cut::Offset(offset)) => Ok(offset.clamp(start, end)),
            Some(Cut::PositionBytes(cut)) => {
                let row = last_row_where(&**self.log.store(), partition.id, start..end, |row| {
                    row.position_bytes <= cut
                })?;
                Ok(row.map_or(start, |row| row.base_offset))
            }
        }
    }

    /// The base offset of the first batch with a timestamp of at least `timestamp_ms`; `end` if none has one. Where a batch
    /// before it is damaged, as [`Group::seek_timestamp`]. The search stops at a batch whose write is still queued.
    pub fn first_since(
        &self,
        partition: PartitionId,
        timestamp_ms: i64,
        start: i64,
        end: i64,
    ) -> Result<i64, StoreError> {
        let end = end.min(self.log.stored_end(partition).max(start));
        let from = self.seek_timestamp(partition, timestamp_ms, start, end)?;
        let walked = walk_before(&**self.log.store(), partition, from..end, timestamp_ms);
        Ok(walked.map_or(from, |walked| walked.offset))
    }

    /// The highest timestamp of the first batch, ms; `None` if there is none.
    pub fn first_timestamp(
        &self,
        partition: PartitionId,
        start: i64,
        end: i64,
    ) -> Result<Option<i64>, StoreError> {
        let first = self.log.committed_batches(partition, start, end, 1)?;
        Ok(first.first().and_then(|batch| batch_max_timestamp(batch)))
    }

    /// The highest timestamp from `start` up to and with the batch of the next index row, ms; `None`
    /// where no row follows.
    pub fn first_interval_timestamp(
        &self,
        partition: PartitionId,
        start: i64,
        end: i64,
    ) -> Result<Option<i64>, StoreError> {
        let first = first_interval(&**self.log.store(), partition, start..end, i64::MIN)?;
        Ok(first.map(|(_, highest)| highest))
    }

    /// To be called before compaction rewrites data: see `GroupLog::persist_commit`.
    pub fn before_compaction(&self) {
        self.log.persist_commit();
    }

    /// Frees the disk space of records before the log start offset. Does nothing where that was done.
    pub fn reclaim(&self, partition: &Partition) -> Result<(), StoreError> {
        let life = partition.life();
        let start = partition.bounds().log_start_offset;
        let store = self.log.store();
        if !partition.needs_reclaim() {
            return Ok(());
        }
        let from = partition.reclaimed().offset;
        // The batch that holds the log start offset stays whole.
        let batches = |from, to| self.log.committed_batches(partition.id, from, to, 1);
        let first = batches(start, start + 1)?;
        let keep_from = first
            .first()
            .and_then(|b| batch_span(b))
            .map_or(start, |(base, _)| base.min(start));
        let kept = store.index_at(partition.id, keep_from)?;
        // After a start nobody knows what was deleted; mostly all of it was.
        let done = from == 0 && batches(0, keep_from)?.is_empty();
        let (everything, before) = partition.with_state(|s| {
            let all = s.log_end_offset == start;
            (
                if all { s.position_bytes } else { 0 },
                s.start_position_bytes,
            )
        });
        let start_position = kept.map_or(0, |row| row.position_bytes).max(everything);
        let reclaimed = Reclaimed {
            log_start_offset: start,
            offset: keep_from,
        };
        let mut ops = vec![Op::DeleteBatches {
            partition: partition.id,
            from,
            to: keep_from,
            bytes: partition.bytes_between((from, before), (keep_from, start_position)),
        }];
        let key = StateKey::cleaner(self.id, partition.id);
        if partition.with_state(|s| s.log_start_offset) < start && store.state(key)?.is_none() {
            // Its own log still begins before: to who reads that, it was compacted.
            let value = Bytes::new();
            ops.push(Op::PutState { key, value });
        }
        // Losing this write leaves rows that the first look after a start removes.
        let write = Write {
            ops,
            sync: false,
            done: Box::new(|_| ()),
        };
        self.log.persist_commit();
        partition.unless_replaced(life, || {
            partition.note_reclaimed(reclaimed, start_position);
            if !done && keep_from != from {
                store.submit(write);
            }
        });
        Ok(())
    }
}

/// The last index row in `offsets` up to which no record from their start on has a timestamp of at least
/// `timestamp_ms`.
///
/// The highest timestamps so far are searched by halving. Where they do not say enough, because the record
/// that had one is gone, the rows are taken one by one. Of the first interval only a part may be left: if its
/// row does not say enough, its batches are looked at.
pub fn last_row_before(
    store: &dyn Store,
    partition: PartitionId,
    offsets: Range<i64>,
    timestamp_ms: i64,
) -> Result<Option<IndexRow>, StoreError> {
    let mut found = last_row_where(store, partition, offsets.clone(), |row| {
        row.max_timestamp_ms < timestamp_ms
    })?;
    if found.is_none() {
        let first = first_interval(store, partition, offsets.clone(), timestamp_ms)?;
        found = first
            .filter(|(_, highest)| *highest < timestamp_ms)
            .map(|(row, _)| row);
        if found.is_none() {
            return Ok(None);
        }
    }
    loop {
        let from = found.map_or(offsets.start, |row| row.base_offset + 1);
        let rows = store.index_rows(partition, from, ROWS)?;
        let early = |row: &&IndexRow| {
            row.base_offset < offsets.end && row.interval_timestamp_ms < timestamp_ms
        };
        let last = rows.iter().take_while(early).last();
        found = last.copied().or(found);
        if rows.len() < ROWS || last != rows.last() {
            return Ok(found);
        }
    }
}

/// Walks over the batches that hold `offsets` up to the first with a timestamp of at least `timestamp_ms`, or whose
/// header cannot be read. From a row that [`last_row_before`] found it is about one interval of the index.
pub fn walk_before(
    store: &dyn Store,
    partition: PartitionId,
    offsets: Range<i64>,
    timestamp_ms: i64,
) -> Result<Walked, StoreError> {
    let mut at = Walked {
        offset: offsets.start,
        bytes: 0,
    };
    while at.offset < offsets.end {
        let read_bytes = INDEX_INTERVAL_BYTES as usize;
        let batches = store.batches(partition, at.offset, offsets.end, read_bytes)?;
        for batch in &batches {
            let (Some((base, last)), Some(ms)) = (batch_span(batch), batch_max_timestamp(batch))
            else {
                return Ok(at);
            };
            if ms >= timestamp_ms {
                // It may have begun before them.
                at.offset = base.max(offsets.start);
                return Ok(at);
            }
            at.offset = last + 1;
            at.bytes += batch.len() as u64;
        }
        if batches.is_empty() {
            at.offset = offsets.end;
        }
    }
    Ok(at)
}

/// The first row behind the start of `offsets`, and the highest timestamp from there up to and with its
/// batch; where that is below `timestamp_ms`, perhaps a higher one that is below it, too.
fn first_interval(
    store: &dyn Store,
    partition: PartitionId,
    offsets: Range<i64>,
    timestamp_ms: i64,
) -> Result<Option<(IndexRow, i64)>, StoreError> {
    let start = offsets.start;
    let rows = store.index_rows(partition, start + 1, 1)?;
    let Some(row) = rows.first().filter(|r| r.base_offset < offsets.end) else {
        return Ok(None);
    };
    // It tells of what came after the row before it, and that row of its own batch, which may hold the start.
    // Both tell of batches before the start as well.
    let before = store.index_at(partition, start)?;
    let before_ms = before.map_or(-1, |r| r.interval_timestamp_ms);
    let told = row.interval_timestamp_ms.max(before_ms);
    let highest = match told < timestamp_ms {
        true => told,
        false => highest(store, partition, start..row.base_offset + 1)?,
    };
    Ok(Some((*row, highest)))
}

/// The highest timestamp of the batches that hold `offsets`, ms.
fn highest(
    store: &dyn Store,
    partition: PartitionId,
    offsets: Range<i64>,
) -> Result<i64, StoreError> {
    let (mut next, mut highest) = (offsets.start, -1);
    while next < offsets.end {
        let batches = store.batches(partition, next, offsets.end, INDEX_INTERVAL_BYTES as usize)?;
        for batch in &batches {
            let (Some((_, last)), Some(ms)) = (batch_span(batch), batch_max_timestamp(batch))
            else {
                // Nobody knows what it holds.
                return Ok(i64::MAX);
            };
            highest = highest.max(ms);
            next = last + 1;
        }
        if batches.is_empty() {
            break;
        }
    }
    Ok(highest)
}

/// The last index row with a base offset in `offsets` for which `early` holds, by halving: it must
/// hold for all rows before that one, too.
pub fn last_row_where(
    store: &dyn Store,
    partition: PartitionId,
    offsets: Range<i64>,
    early: impl Fn(&IndexRow) -> bool,
) -> Result<Option<IndexRow>, StoreError> {
    // `found` is the last row known to be early; rows from `high` on are known not to be.
    let (mut found, mut low, mut high) = (None, offsets.start, offsets.end);
    while low < high {
        let middle = low + (high - low) / 2;
        let row = store.index_rows(partition, middle, 1)?;
        match row.first().filter(|row| row.base_offset < high) {
            Some(row) if early(row) => {
                found = Some(*row);
                low = row.base_offset + 1;
            }
            _ => high = middle,
        }
    }
    Ok(found)
}
