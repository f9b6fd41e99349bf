//! Reads everything that is stored, slowly and for ever: damage that no client meets is found while other
//! replicas have what it took, and heals (`broker/raft/src/heal.rs`); without others it is told.

use std::sync::Arc;
use std::time::Duration;

use ottla_proto::limits::{SCRUB_BYTES_PER_SECOND, SCRUB_EVERY_MS, SCRUB_READ_BYTES};
use ottla_raft::{Clock, Group, Groups, off_reactor};
use tokio::time::{Instant, sleep, sleep_until};

/// What a read counts for at least, however little it brings.
const READ_BYTES_MIN: usize = 4096;

pub async fn run(groups: Arc<Groups>, clock: Clock) {
    loop {
        let next = Instant::now() + Duration::from_millis(SCRUB_EVERY_MS);
        let mut all = groups.all();
        all.sort_by_key(|group| group.id);
        // Whoever starts often does not always read the same part.
        let first = clock().unsigned_abs() as usize % all.len().max(1);
        all.rotate_left(first);
        // Whatever is cached from here on was verified during this pass.
        if let Some(group) = all.first() {
            group.evict_cached_batches();
        }
        for group in all {
            read(&group).await;
        }
        sleep_until(next).await;
    }
}

async fn read(group: &Arc<Group>) {
    let mut ids = group.partition_ids();
    ids.sort_unstable();
    for id in ids {
        let partition = group.partition(id);
        let mut next = 0;
        loop {
            let (reader, log) = (group.clone(), partition.clone());
            let read = off_reactor(move || reader.examine(&log, next, SCRUB_READ_BYTES)).await;
            // The store has told an error.
            let Ok(Some((end, bytes))) = read else { break };
            next = end;
            metrics::counter!("ottla_examined_bytes_total").increment(bytes as u64);
            let bytes = bytes.max(READ_BYTES_MIN) as u64;
            sleep(Duration::from_micros(
                bytes * 1_000_000 / SCRUB_BYTES_PER_SECOND,
            ))
            .await;
        }
    }
}
