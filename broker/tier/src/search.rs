//! Searches a remote log by time and by size. Each search reads only the objects on its path through the index.

use ottla_log::BatchFacts;

use crate::reader::Place;
use crate::{Index, Object, Reader, RemoteError};

type Result<T> = std::result::Result<T, RemoteError>;

impl Reader {
    /// The first batch that ends after `offset` and has a timestamp of at least `timestamp_ms`.
    pub async fn first_batch_since(
        &self,
        index: &Index,
        offset: i64,
        timestamp_ms: i64,
    ) -> Result<Option<BatchFacts>> {
        let may_hold = |end: i64, max_ms: i64| end > offset && max_ms >= timestamp_ms;
        let home = index.home;
        let mut stack = reversed(&index.objects);
        while let Some(object) = stack.pop() {
            if !may_hold(object.end_offset, object.max_timestamp_ms) {
                continue;
            }
            let mut start = object.start_offset.max(offset);
            let footer = self.footer(home, &object, start).await?;
            stack.extend(reversed(&footer.objects));
            for &chunk in &footer.chunks {
                if may_hold(chunk.end_offset, chunk.max_timestamp_ms) {
                    let object = object.clone();
                    let loaded = self
                        .load(
                            &Place {
                                home,
                                object,
                                chunk,
                            },
                            start,
                        )
                        .await?;
                    let mut batches = loaded.batches(offset).map(|(facts, _)| facts);
                    if let Some(found) = batches.find(|b| b.max_timestamp_ms >= timestamp_ms) {
                        return Ok(Some(found));
                    }
                }
                start = start.max(chunk.end_offset);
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
                let footer = self.footer(home, &object, offset).await?;
                stack.extend(footer.objects.iter().cloned());
                let mut chunks = footer.chunks.iter().filter(|c| c.end_offset > offset);
                if let Some(&chunk) = chunks.next() {
                    let first = self
                        .load(
                            &Place {
                                home,
                                object,
                                chunk,
                            },
                            offset,
                        )
                        .await?;
                    let times = first.batches(offset).map(|(b, _)| b.max_timestamp_ms);
                    highest = highest.max(times.chain(chunks.map(|c| c.max_timestamp_ms)).max());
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
    pub async fn prune(&self, index: &mut Index, start_offset: i64) -> Result<()> {
        while let Some(first) = index.objects.first() {
            let entries = match first {
                _ if first.end_offset <= start_offset => Vec::new(),
                _ if first.is_page() && first.start_offset < start_offset => {
                    self.page(index.home, first).await?
                }
                _ => break,
            };
            index.objects.splice(..1, entries);
            index.trimmed_since_ms = None;
        }
        Ok(())
    }
}

fn reversed(objects: &[Object]) -> Vec<Object> {
    objects.iter().rev().cloned().collect()
}
