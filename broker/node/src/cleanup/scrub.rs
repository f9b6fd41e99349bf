//! Reads all stored batches slowly and for ever, to find corruption while other replicas can still repair it
//! (`broker/raft/src/tasks/repair.rs`). A pass goes through the partitions in order, and continues after a restart.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_log::{Op, Store, StoreError, Table, Write};
use ottla_proto::ids::{GroupId, PartitionId};
use ottla_proto::limits::{SCRUB_BYTES_PER_SECOND, SCRUB_EVERY_MS, SCRUB_READ_BYTES};
use ottla_raft::{Groups, RowReader, RowWriter, off_reactor};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

/// What a read counts for at least, however little it brings.
const READ_BYTES_MIN: usize = 4096;
/// Lets the replicas learn their high watermarks, and leaves the disk to their catch-up.
const START_DELAY: Duration = Duration::from_secs(10);
/// A restart repeats at most this much of a pass.
const SAVE_EVERY: Duration = Duration::from_secs(5);
/// In [`Table::Maintenance`]: the [`Position`] of an unfinished pass.
const KEY: &[u8] = b"scrub";
const VERSION: u8 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Position {
    place: (GroupId, PartitionId),
    offset: i64,
    /// The high watermark when the pass reached the partition. Producers can be faster than the scrubber.
    end: i64,
}

impl Position {
    fn encode(&self) -> Bytes {
        let (group, partition) = self.place;
        let mut row = RowWriter::new(VERSION, 28);
        row.u32(group.0)
            .u64(partition.0)
            .i64(self.offset)
            .i64(self.end);
        row.finish()
    }

    fn decode(row: &Bytes) -> Result<Position, StoreError> {
        let mut row = RowReader::new("the scrubber's position", VERSION, row)?;
        Ok(Position {
            place: (GroupId(row.u32()?), PartitionId(row.u64()?)),
            offset: row.i64()?,
            end: row.i64()?,
        })
    }
}

/// Call this once the node has started its Raft groups.
pub async fn run(groups: Arc<Groups>, store: Arc<dyn Store>, mut stopping: watch::Receiver<bool>) {
    let scrubber = Scrubber { groups, store };
    let passes = async {
        sleep(START_DELAY).await;
        let report = |bytes| metrics::counter!("ottla_examined_bytes_total").increment(bytes);
        let mut from = scrubber.load().await;
        loop {
            let next = Instant::now() + Duration::from_millis(SCRUB_EVERY_MS);
            scrubber.pass(from, report).await;
            metrics::counter!("ottla_scrub_passes_total").increment(1);
            // After a continued pass the next is due: files may have been damaged while the node was down.
            if from.take().is_none() {
                sleep_until(next).await;
            }
        }
    };
    tokio::select! {
        () = passes => {}
        _ = stopping.wait_for(|stopping| *stopping) => {}
    }
}

struct Scrubber {
    groups: Arc<Groups>,
    store: Arc<dyn Store>,
}

impl Scrubber {
    /// `report` is given the size of each read.
    async fn pass(&self, from: Option<Position>, mut report: impl FnMut(u64)) {
        let mut places = BTreeSet::new();
        for group in self.groups.all() {
            places.extend(group.partition_ids().into_iter().map(|id| (group.id, id)));
        }
        places.retain(|place| from.is_none_or(|from| *place >= from.place));
        let (mut saved_at, mut is_saved) = (Instant::now(), from.is_some());
        for place in places {
            let start = Position {
                place,
                offset: 0,
                end: i64::MAX,
            };
            let mut position = from.filter(|from| from.place == place).unwrap_or(start);
            while let Some(bytes) = self.read(&mut position).await {
                report(bytes as u64);
                if saved_at.elapsed() >= SAVE_EVERY {
                    self.save(Some(position));
                    (saved_at, is_saved) = (Instant::now(), true);
                }
                let micros = bytes.max(READ_BYTES_MIN) as u64 * 1_000_000 / SCRUB_BYTES_PER_SECOND;
                sleep(Duration::from_micros(micros)).await;
            }
            tokio::task::yield_now().await;
        }
        if is_saved {
            self.save(None);
        }
    }

    /// Advances within the partition, and returns the bytes read. `None` at its end.
    async fn read(&self, position: &mut Position) -> Option<usize> {
        let group = self.groups.get(position.place.0)?;
        let (partition, offset) = (group.partition(position.place.1), position.offset);
        position.end = position.end.min(partition.bounds().high_watermark);
        if offset >= position.end {
            return None;
        }
        let read = off_reactor(move || group.examine(&partition, offset, SCRUB_READ_BYTES));
        // The store has reported any error.
        let (next, bytes) = read.await.ok()??;
        position.offset = next;
        Some(bytes)
    }

    async fn load(&self) -> Option<Position> {
        let store = self.store.clone();
        let row = off_reactor(move || store.row(Table::Maintenance, KEY)).await;
        let position = row.and_then(|row| row.as_ref().map(Position::decode).transpose());
        position.unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to read the scrubber's position; starting a new pass");
            self.save(None);
            None
        })
    }

    /// A lost write only repeats some reads.
    fn save(&self, position: Option<Position>) {
        if self.store.admit_small().is_err() {
            return;
        }
        let (table, key) = (Table::Maintenance, Bytes::from_static(KEY));
        let op = match position.as_ref().map(Position::encode) {
            Some(value) => Op::PutRow { table, key, value },
            None => Op::DeleteRow { table, key },
        };
        self.store.submit(Write {
            ops: vec![op],
            sync: false,
            done: Box::new(drop),
        });
    }
}

#[cfg(test)]
mod tests {
    use ottla_log::MemoryStore;
    use ottla_proto::memory::{MIN_MEMORY_BYTES, MemoryShares};
    use ottla_wire::batch::{BatchBuilder, BatchHeader};
    use tokio::time::timeout;

    use super::*;
    use crate::base::append::append_command;

    /// Appends batches that take one read each, to the partition with the group's number.
    async fn append(scrubber: &Scrubber, id: u32, batches: usize) {
        let group = scrubber.groups.get(GroupId(id)).unwrap();
        let mut builder = BatchBuilder::new();
        builder.append(None, Some(&vec![7; 1_000_000]), 0);
        let batch = builder.build();
        let header = BatchHeader::parse(&batch).unwrap();
        for _ in 0..batches {
            let command = append_command(PartitionId(id.into()), &batch, &header).command;
            let epoch = group.leader_epoch().unwrap();
            let ticket = group.append_in_epoch(epoch, vec![command], batch.len(), None);
            ticket.outcome().await.unwrap();
        }
    }

    async fn with_three_groups(batches: usize) -> Scrubber {
        let store = Arc::new(MemoryStore::default());
        let memory = MemoryShares::of(MIN_MEMORY_BYTES);
        let groups = Arc::new(Groups::new(store.clone(), Arc::new(|| 0), &memory));
        let scrubber = Scrubber { groups, store };
        for id in 1..=3 {
            let group = scrubber.groups.start_alone(GroupId(id), 1).await.unwrap();
            group.wait_for_leadership(START_DELAY).await.unwrap();
            append(&scrubber, id, batches).await;
        }
        scrubber
    }

    #[tokio::test(start_paused = true)]
    async fn an_interrupted_pass_continues_at_its_stored_position() {
        let scrubber = with_three_groups(30).await;
        let (mut before, mut after) = (0, 0);
        let pass = scrubber.pass(None, |_| before += 1);
        timeout(SAVE_EVERY * 6 / 5, pass).await.unwrap_err();
        let position = scrubber.load().await.unwrap();
        assert_eq!(position.place.0, GroupId(2));
        assert!((31..=before).contains(&(30 + position.offset)));
        scrubber.pass(Some(position), |_| after += 1).await;
        assert_eq!(after, 60 - position.offset);
        assert_eq!(scrubber.load().await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_growing_partition_does_not_hold_up_the_pass() {
        let (scrubber, mut reads) = (with_three_groups(3).await, 0);
        tokio::join!(biased; scrubber.pass(None, |_| reads += 1), append(&scrubber, 1, 20));
        assert_eq!(reads, 9);
    }

    proptest::proptest! {
        #[test]
        fn a_damaged_position_is_an_error(row: Vec<u8>) {
            if let Ok(position) = Position::decode(&row.clone().into()) {
                proptest::prop_assert!(row.starts_with(&position.encode()));
            }
        }
    }
}
