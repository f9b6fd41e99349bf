//! Random transactions and faults. Every replica must agree with a reference that is computed from the committed batches.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_log::{BatchFacts, Op, Store, StoreError, abort_marker, batch_span};
use ottla_proto::ids::{GroupId, NodeId, PartitionId};
use ottla_raft::{
    BatchMeta, Command, Group, Outcome, Piece, ProducerMeta, TransactionMeta, aborted_rows,
    put_tombstones_end,
};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::harness::{Cluster, GROUP, WAIT, batch, producers, read, replica, sized_batch};

const P: PartitionId = PartitionId(1);
const PRODUCERS: i64 = 4;
const BATCH_BYTES: usize = 78;
/// Where a batch has its attributes' low byte, its producer id, and a marker's type.
const ATTRIBUTES: usize = 22;
const PRODUCER: usize = 43;
const COMMITTED: usize = 69;

#[derive(Clone, Copy)]
enum Kind {
    Plain,
    Records,
    Commit,
    Abort,
}

/// A batch of one record, without sequence numbers.
fn command(partition: PartitionId, id: i64, kind: Kind) -> Command {
    let mut batch = abort_marker(0, id, 0).to_vec();
    match kind {
        Kind::Plain => batch[ATTRIBUTES] = 0,
        Kind::Records => batch[ATTRIBUTES] = 0x10,
        Kind::Commit => batch[COMMITTED] = 1,
        Kind::Abort => {}
    }
    let transaction = TransactionMeta::of(&BatchFacts::of(&batch).unwrap());
    let meta = BatchMeta {
        partition,
        offsets: 1,
        max_timestamp_ms: 0,
        size_bytes: BATCH_BYTES as u32,
        producer: transaction.map(|_| ProducerMeta {
            id,
            epoch: 0,
            base_sequence: -1,
            last_sequence: -1,
        }),
        copied: None,
        transaction,
    };
    let body = batch.split_off(16).into();
    Command::Append { meta, body }
}

#[derive(Default)]
struct Reference {
    start: i64,
    end: i64,
    /// First offsets, by producer.
    open: BTreeMap<i64, i64>,
    /// First offset, producer and marker offset.
    aborted: Vec<(i64, i64, i64)>,
}

impl Reference {
    fn follow(&mut self, group: &Group, partition: PartitionId) {
        for batch in read(group, partition.0, self.end).chunks(BATCH_BYTES) {
            let id = i64::from_be_bytes(batch[PRODUCER..PRODUCER + 8].try_into().unwrap());
            match (batch[ATTRIBUTES], batch[COMMITTED]) {
                (0, _) => {}
                (0x10, _) => drop(self.open.entry(id).or_insert(self.end)),
                (_, 1) => drop(self.open.remove(&id)),
                _ => {
                    let first = self.open.remove(&id);
                    self.aborted
                        .extend(first.map(|first| (first, id, self.end)));
                }
            }
            self.end += 1;
        }
        self.aborted.sort();
    }

    fn overlapping(&self, from: i64, to: i64) -> Vec<(i64, i64, i64)> {
        let overlaps = |(first, _, marker): &(i64, i64, i64)| *first < to && *marker >= from;
        self.aborted.iter().copied().filter(overlaps).collect()
    }

    async fn check(&self, group: &Group, id: PartitionId, random: &mut StdRng) {
        let partition = group.partition(id);
        let oldest = self.open.values().min();
        let stable = oldest.map_or(self.end, |first| self.start.max(*first));
        assert_eq!(partition.bounds().high_watermark, self.end);
        assert_eq!(partition.last_stable_offset(), stable);
        let short = |_| {
            let from = random.random_range(self.start..=self.end);
            from..from + random.random_range(1..10)
        };
        let mut ranges: Vec<_> = (0..8).map(short).collect();
        ranges.push(self.start..self.end);
        for range in ranges.into_iter().filter(|range| !range.is_empty()) {
            let found = group.aborted_transactions(&partition, range.clone()).await;
            let found = found.unwrap().into_iter();
            let found = found.map(|row| (row.first_offset, row.producer_id, row.marker_offset));
            let expected = self.overlapping(range.start, range.end);
            assert_eq!(Vec::from_iter(found), expected, "{range:?}");
        }
    }
}

struct World {
    cluster: Cluster,
    random: StdRng,
    reference: Reference,
}

impl World {
    fn commands(&mut self, partition: PartitionId, count: usize) -> Vec<Command> {
        use Kind::*;
        let kinds = [Plain, Records, Records, Records, Commit, Abort, Abort];
        let random = &mut self.random;
        let one = |_| {
            let kind = kinds[random.random_range(0..kinds.len())];
            command(partition, random.random_range(0..PRODUCERS), kind)
        };
        (0..count).map(one).collect()
    }

    async fn write(&mut self, entries: usize) {
        for _ in 0..entries {
            let commands = self.commands(P, 3);
            self.cluster.append(commands).await;
        }
    }

    /// The leader writes entries that are never committed. Returns it, still cut off.
    async fn strand_leader(&mut self) -> NodeId {
        let old = self.cluster.leader().await;
        self.cluster.network.isolate(old, 1..=3);
        let commands = self.commands(P, 20);
        drop(self.cluster.group(old).append(commands, 0, None));
        let cluster = &self.cluster;
        let is_replaced = || cluster.leading().is_some_and(|new| new != old);
        cluster.until("a new leader", is_replaced).await;
        old
    }

    async fn fault(&mut self, kind: u32) {
        let node = self.random.random_range(1..=3);
        match kind {
            0 => {
                self.cluster.crash(node).await;
                self.write(2).await;
                self.cluster.restart(node).await;
            }
            // Truncation.
            1 => {
                self.strand_leader().await;
                self.write(2).await;
                self.cluster.network.heal();
            }
            // A snapshot, with and without an uncommitted tail in its way.
            2 | 3 => {
                let late = if kind == 2 {
                    node
                } else {
                    self.strand_leader().await
                };
                self.cluster.crash(late).await;
                self.cluster.network.heal();
                self.write(60).await;
                tokio::time::sleep(Duration::from_secs(5)).await;
                self.cluster.restart(late).await;
                // A follower with readers caches what it gets from the log.
                self.cluster.group(late).partition(P).read_cached(0, 0, 1);
                self.cluster.agree().await;
                let (partition, from) = (self.cluster.group(late).partition(P), self.reference.end);
                let last = partition.bounds().high_watermark - 1;
                assert!(
                    from < last && partition.read_cached(last, last + 1, 1).is_none(),
                    "no snapshot"
                );
            }
            4 => {
                let reference = &mut self.reference;
                reference.start = self.random.random_range(reference.start..reference.end);
                let (partition, log_start_offset) = (P, reference.start);
                let trim = Command::Trim {
                    partition,
                    log_start_offset,
                };
                self.cluster.append(vec![trim]).await;
            }
            // Repair.
            _ => {
                let offset = self
                    .random
                    .random_range(self.reference.start..self.reference.end);
                self.cluster.store(node).damage(P, offset);
                let group = self.cluster.group(node);
                let partition = group.partition(P);
                partition.forget_cached_before(i64::MAX);
                let is_repaired = || group.read(&partition, offset, offset + 1, 1).is_ok();
                self.cluster.until("a repair", is_repaired).await;
            }
        }
    }

    async fn check(&mut self) {
        self.cluster.agree().await;
        self.reference.follow(&self.cluster.group(1), P);
        for node in 1..=3 {
            let group = self.cluster.group(node);
            group.reclaim(&group.partition(P)).unwrap();
            self.reference.check(&group, P, &mut self.random).await;
            // No row outlasts its marker.
            let rows =
                aborted_rows::overlapping(&*self.cluster.store(node), P, 0..i64::MAX, i64::MAX);
            let expected = self.reference.overlapping(self.reference.start, i64::MAX);
            assert_eq!(rows.unwrap().len(), expected.len(), "node {node}");
        }
    }

    /// Transactions that are open during the move end in the new group.
    async fn migrate(&mut self) {
        let copy = PartitionId(9);
        let mut last = vec![command(P, 0, Kind::Records)];
        last.push(Command::Release { partition: P, copy });
        self.cluster.append(last).await;
        self.check().await;
        let (source, groups) = (self.cluster.group(1), self.cluster.groups(1));
        let target = groups.start_alone(GroupId(2), replica(1)).await.unwrap();
        let epoch = target.wait_for_leadership(WAIT).await.unwrap();
        let (from, to) = (source.partition(P), target.partition(copy));
        while to.epoch_base() != Some(100) {
            let end = to.bounds().high_watermark;
            let piece = Piece::get(source.piece(&from, copy, end).await.unwrap().put()).unwrap();
            assert_eq!(
                target.put_piece(epoch, copy, end, 100, &piece).await,
                Ok(true)
            );
        }
        assert_eq!(producers(&target, copy).await, producers(&source, P).await);
        self.reference.check(&target, copy, &mut self.random).await;
        let aborts = (0..PRODUCERS).map(|id| command(copy, id, Kind::Abort));
        target
            .append(aborts.collect(), 0, None)
            .outcome()
            .await
            .unwrap();
        self.reference.follow(&target, copy);
        self.reference.check(&target, copy, &mut self.random).await;
        assert_eq!(to.last_stable_offset(), self.reference.end);
    }
}

#[tokio::test(start_paused = true)]
async fn replicas_agree_with_the_reference_through_every_fault() {
    let seeds = std::env::var("OTTLA_SIM_SEEDS").map_or(20, |seeds| seeds.parse().unwrap());
    // Each seed has every fault, so fewer are needed.
    for seed in 0..u64::div_ceil(seeds, 4) {
        println!("seed {seed}");
        let mut world = World {
            cluster: Cluster::start(seed, 3).await,
            random: StdRng::seed_from_u64(seed),
            reference: Reference::default(),
        };
        let first = world.random.random_range(0..6);
        for step in 0..10 {
            world.write(4).await;
            world.check().await;
            let kind = if step < 6 {
                (first + step) % 6
            } else {
                world.random.random_range(0..6)
            };
            world.fault(kind).await;
            world.check().await;
        }
        world.migrate().await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_uncommitted_marker_changes_nothing_for_readers() {
    let cluster = Cluster::start(1, 3).await;
    cluster
        .append(vec![batch(P.0, 2, 0, None), command(P, 7, Kind::Records)])
        .await;
    let leader = cluster.leader().await;
    let group = cluster.group(leader);
    let partition = group.partition(P);
    cluster.network.isolate(leader, 1..=3);
    let _ticket = group.append(vec![command(P, 7, Kind::Abort)], 0, None);
    cluster
        .until("the append", || partition.log_end_offset() == 4)
        .await;
    assert!(!partition.transaction_guard(7, 0).is_ongoing);
    assert_eq!(partition.last_stable_offset(), 2);
    assert_eq!(
        group.aborted_transactions(&partition, 0..4).await.unwrap(),
        []
    );
}

#[tokio::test(start_paused = true)]
async fn a_reader_at_the_tail_does_not_need_the_stored_rows() {
    let cluster = Cluster::start(1, 1).await;
    let commands = [Kind::Records, Kind::Abort].map(|kind| command(P, 7, kind));
    let outcomes = cluster.append(commands.into()).await;
    assert_eq!(outcomes[1], Outcome::Appended { base_offset: 1 });
    cluster
        .store(1)
        .write(vec![aborted_rows::delete(P, 1)])
        .unwrap();
    let group = cluster.group(1);
    let partition = group.partition(P);
    assert_eq!(
        group
            .aborted_transactions(&partition, 0..2)
            .await
            .unwrap()
            .len(),
        1
    );
    // The row leaves memory with its batch.
    partition.forget_cached_before(2);
    assert_eq!(
        group.aborted_transactions(&partition, 0..2).await.unwrap(),
        []
    );
}

const ABORTED: i64 = 1;
const MARKER: i64 = 5;
/// Compaction has removed markers or tombstones before this offset.
const GONE: i64 = 9;

/// Stops a follower's repair where it has the aborted record without its row. The others have compacted the
/// transaction away, or only the follower has. Returns the follower.
async fn half_repaired(others_compacted: bool) -> (Cluster, NodeId) {
    let cluster = Cluster::start(1, 3).await;
    for offset in 0..=GONE {
        let command = match offset {
            0 | GONE => batch(P.0, 1, 0, None),
            ABORTED => command(P, 7, Kind::Records),
            MARKER => command(P, 7, Kind::Abort),
            // No two fit into one piece.
            _ => sized_batch(P.0, 1, 0, None, 600 << 10),
        };
        cluster.append(vec![command]).await;
    }
    cluster.agree().await;
    let follower = cluster.leader().await % 3 + 1;
    for node in 1..=3 {
        cluster.groups(node).set_old_records_rate(Some(1 << 20));
        if (node != follower) == others_compacted {
            let removed = [ABORTED, MARKER].map(|from| Op::DeleteBatches {
                partition: P,
                from,
                to: from + 1,
                bytes: 0,
            });
            let mut ops = Vec::from(removed);
            ops.push(put_tombstones_end(GROUP, P, GONE));
            cluster.store(node).write(ops).unwrap();
            cluster.group(node).partition(P).forget_cached_before(GONE);
        }
    }
    // The damaged piece is replaced last. It has the record in the first case, and precedes the marker in the second.
    let damaged = if others_compacted { 0 } else { MARKER - 1 };
    let (store, group) = (cluster.store(follower), cluster.group(follower));
    store.damage(P, damaged);
    group.examine(&group.partition(P), damaged, 1).unwrap();
    let is_mixed = || {
        let record = store.batches(P, ABORTED, ABORTED + 1, 1);
        let rows = aborted_rows::overlapping(&*store, P, 0..GONE, i64::MAX);
        record.is_ok_and(|found| !found.is_empty()) && rows.unwrap().is_empty()
    };
    cluster.until("a record without its row", is_mixed).await;
    (cluster, follower)
}

#[tokio::test(start_paused = true)]
async fn a_replica_under_repair_shows_no_aborted_record() {
    for (others_compacted, restarts) in [(true, false), (true, true), (false, false), (false, true)]
    {
        println!("others compacted: {others_compacted}, restarts: {restarts}");
        let (mut cluster, follower) = half_repaired(others_compacted).await;
        assert!(cluster.group(cluster.leader().await).is_repairing(follower));
        if restarts {
            // The simulated damage ends with the process, so only the mark resumes the repair.
            cluster.crash(follower).await;
            cluster.restart(follower).await;
        }
        let group = cluster.group(follower);
        let partition = group.partition(P);
        let aborted = async |offset| {
            group
                .aborted_transactions(&partition, offset..offset + 1)
                .await
        };
        assert_eq!(group.repair_end(&partition), GONE);
        assert!(matches!(
            aborted(ABORTED).await,
            Err(StoreError::Healing(_))
        ));
        assert_eq!(aborted(GONE).await.unwrap(), []);
        // Snapshots and repairs read in the same way as a move.
        let piece = group.piece(&partition, PartitionId(2), ABORTED).await;
        assert!(matches!(piece, Err(StoreError::Healing(_))));

        cluster
            .until("the repair", || group.repair_end(&partition) == 0)
            .await;
        let batches = group.read(&partition, ABORTED, GONE, 1).unwrap().concat();
        let has_record = batch_span(&batches) == Some((ABORTED, ABORTED));
        let has_row = !aborted(ABORTED).await.unwrap().is_empty();
        assert_eq!(
            (has_record, has_row),
            (!others_compacted, !others_compacted)
        );
        cluster.agree().await;
        cluster.crash(follower).await;
        cluster.restart(follower).await;
        let group = cluster.group(follower);
        assert_eq!(group.repair_end(&group.partition(P)), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn an_unfinished_repair_ends_with_its_offsets() {
    let trim = Command::Trim {
        partition: P,
        log_start_offset: GONE,
    };
    for deletion in [trim, Command::Remove { partition: P }] {
        let (mut cluster, follower) = half_repaired(true).await;
        cluster.append(vec![deletion]).await;
        cluster.crash(follower).await;
        cluster.restart(follower).await;
        let group = cluster.group(follower);
        let partition = group.partition(P);
        cluster
            .until("no mark", || group.repair_end(&partition) == 0)
            .await;
    }
}
