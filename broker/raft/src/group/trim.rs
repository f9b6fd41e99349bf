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

/// The batches before a partition's log start offset, located but not yet deleted.
#[must_use]
pub struct Reclaim<'a> {
    group: &'a Group,
    partition: &'a Partition,
    life: u64,
    from: Reclaimed,
    to: Reclaimed,
    start_position_bytes: u64,
    deletion: Option<Op>,
}

impl Reclaim<'_> {
    /// Queues the deletion, unless the partition was replaced or reclaimed since it was prepared.
    pub fn submit(self) -> Result<(), StoreError> {
        let (partition, store) = (self.partition, self.group.log.store());
        let mut ops = Vec::from_iter(self.deletion);
        let key = StateKey::cleaner(self.group.id, partition.id);
        if !ops.is_empty()
            && partition.with_state(|s| s.log_start_offset) < self.to.log_start_offset
            && store.state(key)?.is_none()
        {
            // The replica's own log still begins earlier, so its readers must treat the gap as compaction.
            let value = Bytes::new();
            ops.push(Op::PutState { key, value });
        }
        self.group.log.persist_commit();
        partition.unless_replaced(self.life, || {
            if partition.reclaimed().log_start_offset != self.from.log_start_offset {
                return;
            }
            partition.note_reclaimed(self.to, self.start_position_bytes);
            if !ops.is_empty() {
                // If this write is lost, the first pass after the restart repeats it.
                store.submit(Write {
                    ops,
                    sync: false,
                    done: Box::new(|_| ()),
                });
            }
        });
        Ok(())
    }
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
        let end = self.log.gaps.readable_end(partition, start..end);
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
        let end = self.log.gaps.readable_end(partition, start..end);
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
        self.prepare_reclaim(partition)?
            .map_or(Ok(()), Reclaim::submit)
    }

    /// The reads of [`Group::reclaim`]. Prepare many partitions before submitting any: the first read after a range
    /// deletion makes RocksDB sort all range tombstones of the memtable again, so alternating takes quadratic time.
    pub fn prepare_reclaim<'a>(
        &'a self,
        partition: &'a Partition,
    ) -> Result<Option<Reclaim<'a>>, StoreError> {
        let life = partition.life();
        let from = partition.reclaimed();
        let start = partition.bounds().log_start_offset;
        if start <= from.log_start_offset {
            return Ok(None);
        }
        let (end, end_position, before) =
            partition.with_state(|s| (s.log_end_offset, s.position_bytes, s.start_position_bytes));
        let batches = |from, to| self.log.committed_batches(partition.id, from, to, 1);
        // A backward seek in an empty log would step over the deleted keys of all empty logs before it.
        let (keep_from, start_position_bytes) = if start == end {
            (start, end_position)
        } else {
            // The batch that holds the log start offset stays whole.
            let span = batches(start, start + 1)?
                .first()
                .and_then(|b| batch_span(b));
            let keep_from = span.map_or(start, |(base, _)| base.min(start));
            let kept = self.log.store().index_at(partition.id, keep_from)?;
            (keep_from, kept.map_or(before, |row| row.position_bytes))
        };
        // After a restart it is unknown what was deleted; usually all of it was.
        let is_done =
            keep_from == from.offset || (from.offset == 0 && batches(0, keep_from)?.is_empty());
        let deletion = (!is_done).then(|| Op::DeleteBatches {
            partition: partition.id,
            from: from.offset,
            to: keep_from,
            bytes: partition
                .bytes_between((from.offset, before), (keep_from, start_position_bytes)),
        });
        Ok(Some(Reclaim {
            group: self,
            partition,
            life,
            from,
            to: Reclaimed {
                log_start_offset: start,
                offset: keep_from,
            },
            start_position_bytes,
            deletion,
        }))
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
