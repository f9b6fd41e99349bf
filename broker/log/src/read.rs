//! Reads the batches of partitions along their routes.
//!
//! One iterator for each partition lists where its batches are. Those in blob files are then read together by [`Reader`].

mod rows;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod together_tests;

use bytes::Bytes;
use ottla_proto::ids::PartitionId;
use rocksdb::SnapshotWithThreadMode;

use crate::batch::batch_span;
use crate::blob::{Found, Key, Reader, Record};
use crate::keys;
use crate::lifetime::Class;
use crate::rocks::{Database, Db, damaged};
use crate::routes::{self, Segment};
use crate::store::{BatchRead, Batches, StoreError};
use rows::{Rows, Value};

/// Is given a partition, a read error and the offset at which it occurred.
type Failed<'a> = &'a dyn Fn(PartitionId, String, i64) -> StoreError;

/// See [`Store::batches_of`](crate::Store::batches_of).
pub(crate) fn batches(
    db: &Database,
    reads: &[BatchRead],
    max_bytes: usize,
    failed: Failed,
) -> Vec<Option<Batches>> {
    let view = |read: &BatchRead| View::new(db, read.partition, read.offsets.end);
    let views = Vec::from_iter(reads.iter().map(view));
    let mut reader = Reader::of(db);
    let (mut readings, mut skipped, mut left) = (Vec::new(), Vec::new(), max_bytes);
    for (read, view) in reads.iter().zip(&views) {
        let is_first = left == max_bytes;
        let (offset, max_bytes) = (read.offsets.start, read.max_bytes.min(left));
        let begin = |view| {
            Reading::begin(
                View::containing(view, offset),
                offset,
                max_bytes,
                &mut reader,
            )
        };
        let mut reading = view.as_ref().map(begin);
        let oversized = reading.take_if(|it| !is_first && it.bytes > read.max_bytes);
        skipped.push(oversized.is_some());
        left = left.saturating_sub(reading.as_ref().map_or(0, |reading| reading.bytes));
        readings.push(reading);
        if left == 0 {
            break;
        }
    }
    let mut has_batches = false;
    let results = finish(readings, &mut reader, failed).into_iter();
    let results = results.zip(skipped).map_while(|(result, is_skipped)| {
        has_batches |= result.as_ref().is_ok_and(|found| !found.is_empty());
        match is_skipped {
            // After only failures the results end, so that an unreadable partition cannot starve this one.
            true => has_batches.then_some(None),
            false => Some(Some(result)),
        }
    });
    results.collect()
}

/// Reads what is listed, and starts to load what the next reads of the same sizes will need.
fn finish(mut readings: Vec<Option<Reading>>, reader: &mut Reader, failed: Failed) -> Vec<Batches> {
    let lists = readings.iter().flatten().map(|it| &it.list.blobs[..]);
    let found = reader.read(&Vec::from_iter(lists));
    let mut ahead = Vec::new();
    for (reading, found) in readings.iter_mut().flatten().zip(found) {
        let has_blobs = !found.batches.is_empty();
        reading.take(found);
        if has_blobs && reading.error.is_none() && reading.max_bytes > 1 {
            ahead.push(reading.cursor.blobs(reading.max_bytes));
        }
    }
    reader.prefetch(&Vec::from_iter(ahead.iter().map(Vec::as_slice)));
    let result = |it: Option<Reading>| it.map_or(Ok(Vec::new()), |it| it.result(failed));
    readings.into_iter().map(result).collect()
}

enum Error {
    Unreadable(String),
    /// An intact record that holds something else than its key says.
    Wrong(StoreError),
}

/// One partition's part of a read.
struct Reading<'a> {
    cursor: Cursor<'a>,
    offset: i64,
    max_bytes: usize,
    /// Listed and not read yet.
    list: List,
    found: Vec<Bytes>,
    /// Those of `found` and `list`.
    bytes: usize,
    /// The offset after `found`.
    next: i64,
    error: Option<Error>,
}

impl<'a> Reading<'a> {
    fn begin(cursor: Cursor<'a>, offset: i64, max_bytes: usize, reader: &mut Reader) -> Self {
        let wanted = keys::batch(cursor.view.partition, offset);
        let is_earlier = cursor.rows.item().is_some_and(|(key, _)| key < &wanted[..]);
        let mut budget = Budget::new(max_bytes);
        let mut reading = Reading {
            cursor,
            offset,
            max_bytes,
            list: List::default(),
            found: Vec::new(),
            bytes: 0,
            next: offset,
            error: None,
        };
        // Only reading an earlier batch tells whether it reaches the offset, and so whether it counts.
        if is_earlier {
            reading.list = reading.cursor.list(&mut Budget::new(0));
            reading.take(reader.read(&[&reading.list.blobs]).remove(0));
            if let Some(batch) = reading.found.first() {
                budget.take(batch.len());
            }
        }
        if reading.error.is_none() {
            reading.list = reading.cursor.list(&mut budget);
        }
        reading.bytes = budget.bytes;
        reading
    }

    /// Moves the listed batches to `found`, up to the first one that is unreadable.
    fn take(&mut self, blobs: Found) {
        let (list, partition) = (std::mem::take(&mut self.list), self.cursor.view.partition);
        for (key, batch) in list.keys.iter().zip(list.merge(blobs.batches)) {
            let span = batch_span(&batch);
            let is_right = |(base, _): &(i64, i64)| *key == keys::batch(partition, *base);
            let Some((_, last)) = span.filter(is_right) else {
                let what = format!("the batch of {partition} at key {key:02x?}");
                let detail = span.map(|(base, _)| format!("the batch header has offset {base}"));
                let error = damaged(&what, detail.as_deref().unwrap_or("too short"));
                self.error = Some(Error::Wrong(error));
                return;
            };
            if last >= self.offset {
                self.next = last + 1;
                self.found.push(batch);
            }
        }
        if let Some(error) = blobs.status.err().or(list.error) {
            self.error = Some(Error::Unreadable(error));
        }
    }

    fn result(self, failed: Failed) -> Batches {
        match self.error {
            None => Ok(self.found),
            Some(Error::Wrong(error)) => Err(error),
            Some(Error::Unreadable(error)) => {
                let error = failed(self.cursor.view.partition, error, self.next);
                // The intact batches before the corruption are served; the next read starts at it.
                match self.found.is_empty() {
                    true => Err(error),
                    false => Ok(self.found),
                }
            }
        }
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
        self.bytes += if fits { size } else { 0 };
        self.is_spent = self.bytes + size > self.max_bytes;
        fits
    }
}

/// The batches of one read, before their blob files are read.
#[derive(Default)]
struct List {
    keys: Vec<Key>,
    /// The batches that are stored with their key, each after its number of preceding blobs.
    inline: Vec<(usize, Bytes)>,
    blobs: Vec<Record>,
    /// What cut the list short.
    error: Option<String>,
}

impl List {
    /// The batches in order, up to the first blob that was not read.
    fn merge(&self, blobs: Vec<Bytes>) -> Vec<Bytes> {
        let (read, mut blobs) = (blobs.len(), blobs.into_iter());
        let mut batches = Vec::with_capacity(self.keys.len());
        for (before, batch) in self.inline.iter().filter(|(before, _)| *before <= read) {
            let taken = read - blobs.len();
            batches.extend(blobs.by_ref().take(before - taken));
            batches.push(batch.clone());
        }
        batches.extend(blobs);
        batches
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
            error: status.err(),
        }
    }

    /// What the next read of this size will need. That read reports any error.
    fn blobs(&mut self, max_bytes: usize) -> Vec<Record> {
        let mut blobs = Vec::new();
        let _ = self.walk(&mut Budget::new(max_bytes), |key, value| {
            if let Value::Blob(reference) = value {
                blobs.push((key, reference));
            }
        });
        blobs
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
