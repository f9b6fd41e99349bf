//! Reads a partition's batches along its route.

use bytes::Bytes;
use ottla_proto::ids::PartitionId;

use crate::batch::batch_span;
use crate::keys;
use crate::rocks::{Database, damaged};
use crate::routes::{self, Segment};
use crate::store::StoreError;

/// See [`Store::batches`](crate::Store::batches). `failed` is given a read error and the offset at which it occurred.
pub(crate) fn batches(
    db: &Database,
    partition: PartitionId,
    (offset, end_offset): (i64, i64),
    max_bytes: usize,
    failed: impl Fn(rocksdb::Error, i64) -> StoreError,
) -> Result<Vec<Bytes>, StoreError> {
    let mut route = db.routes.read().of(partition).to_vec();
    route.retain(|segment| segment.from < end_offset);
    if route.is_empty() {
        return Ok(Vec::new());
    }
    // Without a snapshot, a deletion between two segments would look like a gap.
    let snapshot = (route.len() > 1).then(|| db.inner.snapshot());
    let open = |at: usize| {
        let to = route[at].to.min(end_offset);
        let mut options = Segment { to, ..route[at] }.bounds(partition);
        if let Some(snapshot) = &snapshot {
            options.set_snapshot(snapshot);
        }
        let family = db.family(route[at].class.name());
        db.inner.raw_iterator_cf_opt(&family, options)
    };

    // The batch that contains the offset may begin in an earlier segment.
    let mut at = routes::position(&route, offset);
    let mut rows = loop {
        let mut rows = open(at);
        rows.seek_for_prev(keys::batch(partition, offset));
        // An error also invalidates the iterator, and must not be mistaken for an empty range.
        rows.status().map_err(|error| failed(error, offset))?;
        if rows.valid() {
            break rows;
        }
        if at == 0 {
            rows.seek(keys::batch(partition, offset));
            break rows;
        }
        at -= 1;
    };

    let (mut found, mut bytes, mut next) = (Vec::new(), 0, offset);
    loop {
        let Some((key, batch)) = rows.item() else {
            at += 1;
            if at == route.len() || rows.status().is_err() {
                break;
            }
            rows = open(at);
            rows.seek_to_first();
            continue;
        };
        let what = || format!("the batch of {partition} at key {key:02x?}");
        let (base, last) = batch_span(batch).ok_or_else(|| damaged(&what(), "too short"))?;
        if keys::batch_offset(key) != Some((partition, base)) {
            let detail = format!("the batch header has offset {base}");
            return Err(damaged(&what(), detail));
        }
        if last >= offset {
            if !found.is_empty() && bytes + batch.len() > max_bytes {
                break;
            }
            bytes += batch.len();
            next = last + 1;
            found.push(Bytes::copy_from_slice(batch));
            // Finding out that the next batch does not fit would read it.
            if bytes + batch.len() > max_bytes {
                break;
            }
        }
        rows.next();
    }
    match rows.status().map_err(|error| failed(error, next)) {
        // The intact batches before the corruption are served; the next read starts at it.
        Err(error) if found.is_empty() => Err(error),
        _ => Ok(found),
    }
}
