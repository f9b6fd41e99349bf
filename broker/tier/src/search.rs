//! Searches a remote log by time and by size. Each search reads only the objects on its path through the index.

use bytes::Bytes;
use ottla_log::BatchFacts;

use crate::objects::places;
use crate::{Index, Object, Reader, RemoteError};

type Result<T> = std::result::Result<T, RemoteError>;

/// The objects that an index no longer refers to.
#[derive(Default)]
pub struct Pruned {
    /// With all objects below them.
    pub expired: Vec<Object>,
    /// Pages whose entries have taken their place.
    pub expanded: Vec<Object>,
}

impl Reader {
    /// The first batch that ends after `offset` and has a timestamp of at least `timestamp_ms`.
    pub async fn first_batch_since(
        &self,
        index: &Index,
        offset: i64,
        timestamp_ms: i64,
    ) -> Result<Option<(BatchFacts, Bytes)>> {
        let may_hold = |end: i64, max_ms: i64| end > offset && max_ms >= timestamp_ms;
        let home = index.home;
        let mut stack = reversed(&index.objects);
        while let Some(object) = stack.pop() {
            if !may_hold(object.end_offset, object.max_timestamp_ms) {
                continue;
            }
            let footer = self.objects.footer(home, &object).await;
            let footer = self.noting(home, object.start_offset, footer)?;
            stack.extend(reversed(&footer.objects));
            for place in places(home, &object, &footer) {
                if !may_hold(place.offsets.end, place.entry.max_timestamp_ms) {
                    continue;
                }
                let chunk = self.noting(home, place.offsets.start, self.uncached(&place).await)?;
                let mut batches = chunk.batches(offset).map(|(facts, _)| facts);
                if let Some(found) = batches.find(|batch| batch.max_timestamp_ms >= timestamp_ms) {
                    let bytes = chunk.read(found.base_offset..found.end(), 0).pop();
                    return Ok(bytes.map(|bytes| (found, bytes)));
                }
            }
        }
        Ok(None)
    }

    /// The highest timestamp of the batches that end after `offset`.
    pub async fn max_timestamp(&self, index: &Index, offset: i64) -> Result<Option<i64>> {
        let (home, mut highest) = (index.home, None);
        let mut stack = index.objects.clone();
        while let Some(object) = stack.pop() {
            if object.start_offset > offset {
                highest = highest.max(Some(object.max_timestamp_ms));
            } else if object.end_offset > offset {
                let footer = self.noting(home, offset, self.objects.footer(home, &object).await)?;
                stack.extend(footer.objects.iter().cloned());
                let live =
                    places(home, &object, &footer).filter(|place| place.offsets.end > offset);
                if let [first, rest @ ..] = &Vec::from_iter(live)[..] {
                    let first = self.noting(home, offset, self.uncached(first).await)?;
                    let times = first
                        .batches(offset)
                        .map(|(batch, _)| batch.max_timestamp_ms);
                    let later = rest.iter().map(|place| place.entry.max_timestamp_ms);
                    highest = highest.max(times.chain(later).max());
                }
            }
        }
        Ok(highest)
    }

    /// The end of the last data object that can be deleted without deleting more than `bytes` after `offset`.
    pub async fn end_within(&self, index: &Index, mut offset: i64, mut bytes: u64) -> Result<i64> {
        let mut stack = reversed(&index.objects);
        while let Some(object) = stack.pop() {
            let is_partial_page = object.is_page() && object.start_offset < offset;
            if object.end_offset <= offset {
                continue;
            } else if object.record_bytes <= bytes && !is_partial_page {
                (offset, bytes) = (object.end_offset, bytes - object.record_bytes);
            } else if object.is_page() {
                stack.extend(reversed(&self.page(index.home, &object).await?));
            } else {
                break;
            }
        }
        Ok(offset)
    }

    /// Removes the entries before `start_offset`. Afterwards only a data object can begin before it.
    pub async fn prune(&self, index: &mut Index, start_offset: i64) -> Result<Pruned> {
        let mut pruned = Pruned::default();
        while let Some(first) = index.objects.first() {
            if first.end_offset <= start_offset {
                pruned.expired.push(index.objects.remove(0));
            } else if first.is_page() && first.start_offset < start_offset {
                let entries = self.page(index.home, first).await?;
                pruned.expanded.extend(index.objects.splice(..1, entries));
            } else {
                break;
            }
            index.trimmed_since_ms = None;
        }
        Ok(pruned)
    }
}

fn reversed(objects: &[Object]) -> Vec<Object> {
    objects.iter().rev().cloned().collect()
}
