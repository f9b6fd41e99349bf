//! Reads the batches of a compacted partition from its backup.

use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use ottla_log::BatchFacts;
use ottla_node::tiering::backup::{BackupError, Entry, Parts};
use ottla_tier::RemoteError;
use ottla_wire::batch;

const EXTENTS_AT_ONCE: usize = 4;

/// The batches of each extent that end after the log start offset. They are in order, and within the entry's offsets.
pub fn read<'a>(
    parts: Parts<'a>,
    entry: &'a Entry,
) -> impl Stream<Item = Result<Vec<Bytes>, BackupError>> + Unpin {
    let read = move |extent| async move { (extent, parts.read(extent).await) };
    let extents = stream::iter(&entry.batches)
        .map(read)
        .buffered(EXTENTS_AT_ONCE);
    let mut next = 0;
    extents.map(move |(extent, bytes)| {
        let corrupt = |detail: &str| RemoteError::corrupt(&extent.part, detail);
        let mut live = Vec::new();
        for batch in batch::split(bytes?).map_err(|_| corrupt("a batch is incomplete"))? {
            let fits =
                |facts: &BatchFacts| facts.base_offset >= next && facts.end() <= entry.end_offset;
            let facts = BatchFacts::of(&batch).filter(fits);
            next = facts
                .ok_or_else(|| corrupt("its batches are out of order"))?
                .end();
            live.extend((next > entry.start_offset).then_some(batch));
        }
        Ok(live)
    })
}
