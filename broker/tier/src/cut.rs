//! Aborts the transactions that are open where a rebuilt log ends ("Transactions" in decision 55).
//!
//! Only records before the last stable offset are uploaded, so each of these transactions had ended in the lost part of
//! the log. If it was aborted there, its chunks have a row that points to a marker beyond the end.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ottla_base::time::utc_text;
use ottla_log::{BatchKind, abort_marker};
use ottla_proto::limits::{REMOTE_SCAN_CHUNKS, REMOTE_SCAN_PLAIN_CHUNKS};
use ottla_raft::AbortedTransaction;

use crate::footer::Footer;
use crate::objects::places;
use crate::{Chunk, Draft, Home, Index, Object, Reader, RemoteError, Stamp};

type Result<T> = std::result::Result<T, RemoteError>;

/// The transactions at the end of a log's objects.
#[derive(Clone, Debug, Default)]
pub struct Cut {
    start_offset: i64,
    objects_end: i64,
    /// The first offset of each open transaction, by producer id.
    open: BTreeMap<i64, i64>,
    /// The producers whose open transaction was aborted in the lost part too.
    were_aborted: BTreeSet<i64>,
    /// The time of the last transaction marker, or -1.
    marker_ms: i64,
    /// Records before this offset may be of a transaction that is not aborted although it is open.
    unchecked_end: Option<i64>,
    /// The missing or corrupt object that has ended the search there.
    pub obstacle: Option<RemoteError>,
}

/// The state of a search from the end of the log backwards.
#[derive(Default)]
struct Scan {
    /// The producers with a marker after the position.
    ended: BTreeSet<i64>,
    /// No open transaction begins before this offset.
    floor: i64,
    /// The chunks since the last one with a batch of an open transaction.
    idle_chunks: u64,
}

impl Cut {
    /// Changes nothing. `entries` are the last ones of the log's index, in order.
    pub async fn find(
        reader: &Reader,
        home: Home,
        entries: &[Object],
        start_offset: i64,
    ) -> Result<Cut> {
        let mut cut = Cut {
            start_offset,
            objects_end: entries
                .last()
                .map_or(start_offset, |last| last.end_offset.max(start_offset)),
            marker_ms: -1,
            ..Cut::default()
        };
        match cut.search(reader, home, entries).await {
            Err(error) if !error.is_lost() => Err(error),
            result => Ok(Cut {
                obstacle: result.err(),
                ..cut
            }),
        }
    }

    /// Lowers `unchecked_end` as it goes, and clears it once it has seen all objects of all open transactions.
    async fn search(&mut self, reader: &Reader, home: Home, entries: &[Object]) -> Result<()> {
        let (mut rest, mut position) = (entries.to_vec(), self.objects_end);
        let mut scan = Scan {
            floor: self.start_offset,
            ..Scan::default()
        };
        let mut is_listed = false;
        while position > scan.floor {
            self.unchecked_end = Some(position);
            let Some((object, footer)) = pop_data(reader, home, &mut rest).await? else {
                return Ok(());
            };
            if let Some(boundary) = footer.boundary.as_ref().filter(|_| !is_listed) {
                self.open.extend(
                    boundary
                        .open
                        .iter()
                        .filter(|(id, _)| !scan.ended.contains(id)),
                );
                self.marker_ms = self.marker_ms.max(boundary.marker_ms);
                (is_listed, scan.floor) = (true, self.first_open_offset());
                if footer.chunks.last().is_some_and(|c| c.aborted_rows > 0) {
                    // The last chunk's rows are read even if nothing is listed.
                    scan.floor = scan.floor.min(self.objects_end - 1);
                }
            }
            let chunks = Vec::from_iter(places(home, &object, &footer));
            for place in chunks.iter().rev() {
                // The last chunk tells how the open transactions had ended.
                if position <= scan.floor || (is_listed && position < self.objects_end) {
                    break;
                }
                self.unchecked_end = Some(position);
                let limit = match self.open.is_empty() && scan.ended.is_empty() {
                    true => REMOTE_SCAN_PLAIN_CHUNKS,
                    false => REMOTE_SCAN_CHUNKS,
                };
                if scan.idle_chunks >= limit {
                    return Ok(());
                }
                self.take(&mut scan, &reader.uncached(place).await?);
                position = place.offsets.start;
            }
            position = object.start_offset;
        }
        self.unchecked_end = None;
        Ok(())
    }

    /// Takes in the chunk before those that were taken so far.
    fn take(&mut self, scan: &mut Scan, chunk: &Chunk) {
        scan.idle_chunks += 1;
        for row in &chunk.aborted {
            if row.marker_offset < self.objects_end {
                scan.floor = scan.floor.max(row.stable_offset);
            } else {
                self.open.insert(row.producer_id, row.first_offset);
                self.were_aborted.insert(row.producer_id);
            }
        }
        let batches = Vec::from_iter(chunk.batches(i64::MIN));
        for (batch, _) in batches.iter().rev() {
            match batch.kind {
                BatchKind::Marker { .. } => {
                    scan.ended.insert(batch.producer_id);
                    self.marker_ms = self.marker_ms.max(batch.max_timestamp_ms);
                }
                BatchKind::Transactional if !scan.ended.contains(&batch.producer_id) => {
                    let first = self.open.entry(batch.producer_id).or_insert(i64::MAX);
                    (*first, scan.idle_chunks) = (batch.base_offset.min(*first), 0);
                }
                _ => {}
            }
        }
        // A row can name a transaction that no footer lists, because its first records were deleted before their upload.
        scan.floor = scan.floor.min(self.first_open_offset());
    }

    fn first_open_offset(&self) -> i64 {
        let first = self.open.values().min();
        first.map_or(self.objects_end, |first| self.start_offset.max(*first))
    }

    /// The rows of the markers that follow the objects, oldest transaction first.
    pub fn aborted(&self) -> Vec<AbortedTransaction> {
        let mut open = Vec::from_iter(self.open.iter().map(|(id, first)| (*first, *id)));
        open.sort_unstable();
        let row = |(at, &(first_offset, producer_id)): (usize, &(i64, i64))| AbortedTransaction {
            producer_id,
            first_offset,
            marker_offset: self.objects_end + at as i64,
            stable_offset: open.get(at + 1).map_or(self.end_offset(), |next| next.0),
        };
        open.iter().enumerate().map(row).collect()
    }

    /// The offset after the markers.
    pub fn end_offset(&self) -> i64 {
        self.objects_end + self.open.len() as i64
    }

    /// Which transactions can be inconsistent in spite of the markers.
    pub fn warnings(&self) -> Vec<String> {
        let committed = self
            .open
            .keys()
            .filter(|id| !self.were_aborted.contains(id));
        let mut lines = Vec::from_iter(committed.map(|id| {
            format!("the transaction of producer {id} was committed but is incomplete here, so it is aborted. It can remain committed in other partitions")
        }));
        if self.marker_ms >= 0 {
            lines.push(format!(
                "lacks its part of any transaction that ended after {}",
                utc_text(self.marker_ms)
            ));
        }
        lines.extend(self.unchecked_end.map(|end| {
            format!("was not searched for open transactions before offset {end}, so read_committed consumers can get a partial transaction")
        }));
        lines
    }

    /// Replaces the objects of the open transactions by ones with their aborted rows. The last also gets the markers, so
    /// a listing that has the markers has the rows. Returns the objects that it has replaced.
    pub async fn apply(
        &self,
        reader: &Reader,
        index: &mut Index,
        marker_epoch: i32,
        mut stamp: impl FnMut() -> Stamp,
    ) -> Result<Vec<Object>> {
        let (home, bucket, rows) = (index.home, reader.bucket(), self.aborted());
        let marker = |row: &AbortedTransaction| {
            abort_marker(row.marker_offset, row.producer_id, marker_epoch)
        };
        let Some(mut markers) = Chunk::new(rows.iter().flat_map(marker).collect()) else {
            return Ok(Vec::new());
        };
        markers.aborted.clone_from(&rows);
        let from = self
            .first_open_offset()
            .max(self.unchecked_end.unwrap_or(0));
        let mut tail = Vec::new();
        while index
            .objects
            .last()
            .is_some_and(|last| last.end_offset > from)
        {
            let popped = pop_data(reader, home, &mut index.objects).await?;
            tail.extend(popped.map(|(object, _)| object));
        }
        let (mut last, mut replaced) = (Draft::new(self.objects_end), tail.clone());
        let largest = tail.iter().map(|object| object.size_bytes).max();
        let _memory = reader.reserve_uncached(largest.unwrap_or(0)).await;
        while let Some(mut object) = tail.pop() {
            match self.rewrite(reader, home, &object, &rows).await {
                Ok(draft) if tail.is_empty() => {
                    last = draft;
                    break;
                }
                Ok(draft) => object = draft.upload(bucket, home, stamp()).await?,
                Err(error @ RemoteError::Corrupt { .. }) => {
                    replaced.retain(|other| *other != object);
                    tracing::warn!(%error, "read_committed can get records of an aborted transaction from the intact chunks of a corrupt object");
                }
                Err(error) => return Err(error),
            }
            index
                .push(object, self.start_offset, bucket, &mut stamp)
                .await?;
        }
        last.push(&markers);
        let object = last.upload(bucket, home, stamp()).await?;
        index.push(object, self.start_offset, bucket, stamp).await?;
        Ok(replaced)
    }

    async fn rewrite(
        &self,
        reader: &Reader,
        home: Home,
        object: &Object,
        rows: &[AbortedTransaction],
    ) -> Result<Draft> {
        let mut draft = Draft::new(object.start_offset);
        draft.follow(reader.boundary(home, object).await?);
        for mut chunk in reader.chunks(home, object).await? {
            let end = chunk.end_offset();
            // The row of a lost marker would also cover the producer's next transactions.
            chunk
                .aborted
                .retain(|row| row.marker_offset < self.objects_end);
            chunk
                .aborted
                .extend(rows.iter().filter(|row| row.first_offset < end));
            draft.push(&chunk);
        }
        Ok(draft)
    }
}

/// Removes the last data object from `entries`, and expands the pages above it.
async fn pop_data(
    reader: &Reader,
    home: Home,
    entries: &mut Vec<Object>,
) -> Result<Option<(Object, Arc<Footer>)>> {
    while let Some(entry) = entries.pop() {
        let footer = reader.objects.footer(home, &entry).await?;
        match entry.is_page() {
            true => entries.extend_from_slice(&footer.objects),
            false => return Ok(Some((entry, footer))),
        }
    }
    Ok(None)
}
