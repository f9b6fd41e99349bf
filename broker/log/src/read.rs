//! Reads a partition's batches along its route.
//!
//! One iterator lists where the batches are. Those in blob files are then read by [`Reader`].

mod rows;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use ottla_proto::ids::PartitionId;
use rocksdb::SnapshotWithThreadMode;

use crate::batch::batch_span;
use crate::blob::{Key, Reader, Reference};
use crate::keys;
use crate::lifetime::Class;
use crate::rocks::{Database, Db, damaged};
use crate::routes::{self, Segment};
use crate::store::StoreError;
use rows::{Rows, Value};

/// See [`Store::batches`](crate::Store::batches). `failed` is given a read error and the offset at which it occurred.
pub(crate) fn batches(
    db: &Database,
    partition: PartitionId,
    (offset, end_offset): (i64, i64),
    max_bytes: usize,
    failed: impl Fn(String, i64) -> StoreError,
) -> Result<Vec<Bytes>, StoreError> {
    match View::new(db, partition, end_offset) {
        Some(view) => collect(view.containing(offset), offset, max_bytes, failed),
        None => Ok(Vec::new()),
    }
}

fn collect(
    mut cursor: Cursor,
    offset: i64,
    max_bytes: usize,
    failed: impl Fn(String, i64) -> StoreError,
) -> Result<Vec<Bytes>, StoreError> {
    let (db, partition) = (cursor.view.db, cursor.view.partition);
    let mut reader = Reader::new(db.inner.path());
    let (mut found, mut next) = (Vec::new(), offset);
    let mut budget = Budget::new(max_bytes);
    // Only reading an earlier batch tells whether it reaches the offset, and so whether it counts.
    let wanted = keys::batch(partition, offset);
    let mut is_uncertain = cursor.rows.item().is_some_and(|(key, _)| key < &wanted[..]);
    let status = loop {
        let mut alone = Budget::new(0);
        let list = cursor.list(match is_uncertain {
            true => &mut alone,
            false => &mut budget,
        });
        let mut batches = Vec::with_capacity(list.keys.len());
        let status = list.read(&mut reader, &mut batches);
        for (key, batch) in list.keys.iter().zip(batches) {
            let what = || format!("the batch of {partition} at key {key:02x?}");
            let (base, last) = batch_span(&batch).ok_or_else(|| damaged(&what(), "too short"))?;
            if *key != keys::batch(partition, base) {
                let detail = format!("the batch header has offset {base}");
                return Err(damaged(&what(), detail));
            }
            if last >= offset {
                if is_uncertain {
                    budget.take(batch.len());
                }
                next = last + 1;
                found.push(batch);
            }
        }
        if status.is_err() || !std::mem::take(&mut is_uncertain) {
            if status.is_ok() && !list.blobs.is_empty() && max_bytes > 1 {
                cursor.prefetch(&mut reader, max_bytes);
            }
            break status.and(list.status);
        }
    };
    match status.map_err(|error| failed(error, next)) {
        // The intact batches before the corruption are served; the next read starts at it.
        Err(error) if found.is_empty() => Err(error),
        _ => Ok(found),
    }
}

/// The current value of a key, if it is stored in this blob file or, for `None`, anywhere.
pub(crate) fn value(
    db: &Database,
    reader: &mut Reader,
    (class, key): (Class, Key),
    file: Option<u64>,
) -> Result<Option<Bytes>, String> {
    let after = [&key[..], &[0]].concat();
    let mut rows = Rows::new(db, class, &key[..]..&after[..], None);
    rows.seek(&key);
    rows.status()?;
    match rows.item() {
        Some((_, Value::Blob(blob))) if file.is_none_or(|file| file == blob.file) => {
            reader.read_one(key, blob).map(Some)
        }
        Some((_, Value::Inline(batch))) if file.is_none() => Ok(Some(batch.to_vec().into())),
        _ => Ok(None),
    }
}

/// The limit of [`Store::batches`](crate::Store::batches).
struct Budget {
    max_bytes: usize,
    bytes: usize,
    is_spent: bool,
}

impl Budget {
    fn new(max_bytes: usize) -> Budget {
        Budget {
            max_bytes,
            bytes: 0,
            is_spent: false,
        }
    }

    fn take(&mut self, size: usize) -> bool {
        let fits = self.bytes == 0 || self.bytes + size <= self.max_bytes;
        self.bytes += size;
        self.is_spent = self.bytes + size > self.max_bytes;
        fits
    }
}

/// The batches of one read, before their blob files are read.
struct List {
    keys: Vec<Key>,
    /// The batches that are stored with their key, each after its number of preceding blobs.
    inline: Vec<(usize, Bytes)>,
    blobs: Vec<(Key, Reference)>,
    /// An error that cut the list short.
    status: Result<(), String>,
}

impl List {
    /// Appends the batches in order, up to the first one that is unreadable.
    fn read(&self, reader: &mut Reader, batches: &mut Vec<Bytes>) -> Result<(), String> {
        let mut blobs = Vec::with_capacity(self.blobs.len());
        let status = reader.read(&self.blobs, &mut blobs);
        let (read, mut blobs) = (blobs.len(), blobs.into_iter());
        for (before, batch) in self.inline.iter().filter(|(before, _)| *before <= read) {
            let taken = read - blobs.len();
            batches.extend(blobs.by_ref().take(before - taken));
            batches.push(batch.clone());
        }
        batches.extend(blobs);
        status
    }
}

/// A partition's batches below an offset.
struct View<'a> {
    db: &'a Database,
    partition: PartitionId,
    route: Vec<Segment>,
    /// Without it, a deletion between two segments would look like a gap. One segment gets none, because a snapshot takes
    /// the database mutex, and its release schedules compactions of the last level.
    snapshot: Option<SnapshotWithThreadMode<'a, Db>>,
}

impl<'a> View<'a> {
    fn new(db: &'a Database, partition: PartitionId, end_offset: i64) -> Option<View<'a>> {
        let mut route = db.routes.read().of(partition).to_vec();
        route.retain(|segment| segment.from < end_offset);
        route.last_mut()?.to = end_offset;
        Some(View {
            db,
            partition,
            snapshot: (route.len() > 1).then(|| db.inner.snapshot()),
            route,
        })
    }

    fn open(&self, segment: usize) -> Cursor<'_> {
        let Segment { class, from, to } = self.route[segment];
        let [from, to] = [from, to].map(|offset| keys::batch(self.partition, offset));
        let sequence = self.snapshot.as_ref().and_then(|s| s.sequence_number());
        Cursor {
            view: self,
            segment,
            rows: Rows::new(self.db, class, &from[..]..&to[..], sequence),
            finished: Vec::new(),
        }
    }

    /// A cursor at the first batch that begins at or after `offset`.
    fn seek(&self, offset: i64) -> Cursor<'_> {
        let mut cursor = self.open(routes::position(&self.route, offset));
        cursor.rows.seek(&keys::batch(self.partition, offset));
        cursor.skip_finished_segments();
        cursor
    }

    /// A cursor at the last batch that begins at or before `offset`, or else at the first batch.
    fn containing(&self, offset: i64) -> Cursor<'_> {
        // A backward seek would step over the deleted keys of all empty partitions before this one.
        if offset <= 0 {
            return self.seek(0);
        }
        for segment in (0..=routes::position(&self.route, offset)).rev() {
            let mut cursor = self.open(segment);
            let key = keys::batch(self.partition, offset);
            cursor.rows.seek_for_prev(&key);
            if !cursor.is_segment_finished() {
                return cursor;
            }
        }
        self.seek(offset)
    }
}

/// An iterator over all segments of a view. It stops at the first error.
struct Cursor<'a> {
    view: &'a View<'a>,
    segment: usize,
    rows: Rows<'a>,
    /// The iterators of earlier segments keep the files that they have listed.
    finished: Vec<Rows<'a>>,
}

impl Cursor<'_> {
    /// Passes the batches that fit the budget to `visit`, and moves behind them.
    fn walk(
        &mut self,
        budget: &mut Budget,
        mut visit: impl FnMut(Key, Value),
    ) -> Result<(), String> {
        while !budget.is_spent {
            let Some((key, value)) = self.rows.item() else {
                return self.rows.status();
            };
            let Ok(key) = Key::try_from(key) else {
                return Err(format!("Corruption: a batch has the key {key:02x?}"));
            };
            if budget.take(value.size()) {
                visit(key, value);
                self.rows.advance();
                self.skip_finished_segments();
            }
        }
        Ok(())
    }

    fn list(&mut self, budget: &mut Budget) -> List {
        let (mut keys, mut inline, mut blobs) = (Vec::new(), Vec::new(), Vec::new());
        let status = self.walk(budget, |key, value| {
            keys.push(key);
            match value {
                Value::Inline(batch) => inline.push((blobs.len(), Bytes::copy_from_slice(batch))),
                Value::Blob(reference) => blobs.push((key, reference)),
            }
        });
        List {
            keys,
            inline,
            blobs,
            status,
        }
    }

    /// Starts to load what the next read of this size will need. That read reports any error.
    fn prefetch(&mut self, reader: &mut Reader, max_bytes: usize) {
        let mut blobs = Vec::new();
        let _ = self.walk(&mut Budget::new(max_bytes), |key, value| {
            if let Value::Blob(reference) = value {
                blobs.push((key, reference));
            }
        });
        reader.prefetch(&blobs);
    }

    /// An error also invalidates the iterator, and must not be mistaken for the end.
    fn is_segment_finished(&self) -> bool {
        !self.rows.is_valid() && self.rows.status().is_ok()
    }

    fn skip_finished_segments(&mut self) {
        while self.segment + 1 < self.view.route.len() && self.is_segment_finished() {
            self.segment += 1;
            let next = self.view.open(self.segment).rows;
            self.finished.push(std::mem::replace(&mut self.rows, next));
            let first = self.view.route[self.segment].from;
            self.rows.seek(&keys::batch(self.view.partition, first));
        }
    }
}
