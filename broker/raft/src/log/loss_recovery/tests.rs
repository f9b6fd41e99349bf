use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use ottla_log::MemoryStore;
use proptest::prelude::*;

use super::*;
use crate::format::aborted_rows;
use crate::log::GroupLog;
use crate::log::truncate;
use crate::model::command::{GroupEntry, Payload};
use crate::partition::TailCache;
use crate::partition::producer_memory::ProducerMemory;

const GROUP: GroupId = GroupId(1);
const REPLICA: u64 = 7;

fn open(store: &Arc<MemoryStore>) -> Result<GroupLog, StoreError> {
    open_as(REPLICA, store, true)
}

fn open_as(
    replica: u64,
    store: &Arc<MemoryStore>,
    only_here: bool,
) -> Result<GroupLog, StoreError> {
    GroupLog::open(
        GROUP,
        replica,
        store.clone(),
        Arc::new(TailCache::new(0)),
        Arc::new(ProducerMemory::new(0)),
        only_here,
    )
}

/// A batch as a producer sends it, of which the group writes the head.
fn batch(partition: u64, offsets: i32, producer: Option<ProducerMeta>) -> Command {
    let whole = lost_batch(0, offsets, 0);
    let mut whole = BytesMut::from(&whole[..]);
    whole[35..43].copy_from_slice(&1_000_i64.to_be_bytes());
    if let Some(p) = producer {
        whole[43..51].copy_from_slice(&p.id.to_be_bytes());
        whole[51..53].copy_from_slice(&p.epoch.to_be_bytes());
        whole[53..57].copy_from_slice(&p.base_sequence.to_be_bytes());
    }
    let meta = BatchMeta {
        partition: PartitionId(partition),
        offsets,
        max_timestamp_ms: 1_000,
        size_bytes: whole.len() as u32,
        producer,
        copied: None,
        transaction: None,
    };
    let body = whole.freeze().slice(16..);
    Command::Append { meta, body }
}

/// Appends and applies one entry; its outcomes.
fn step(log: &GroupLog, commands: Vec<Command>) -> Vec<Outcome> {
    let (_, last) = log.log_state();
    let index = last.map_or(0, |id| id.index + 1);
    let payload = match commands {
        commands if commands.is_empty() => {
            let alone = types::membership(vec![[REPLICA].into()], [REPLICA].into());
            EntryPayload::Membership(alone.unwrap())
        }
        commands => EntryPayload::Normal(Payload(GroupEntry::new(1_000, 1 << 40, commands).into())),
    };
    let entry = Entry {
        log_id: types::log_id(1, index),
        payload,
    };
    log.append([entry.clone()], Box::new(|_| ()))
        .expect("appended");
    log.apply(&entry)
}

fn checkpoint(log: &GroupLog) {
    drop(log.checkpoint());
}

fn stored(store: &MemoryStore, partition: u64) -> Vec<Bytes> {
    let id = PartitionId(partition);
    store.batches(id, 0, i64::MAX, usize::MAX).unwrap()
}

fn lose_rows(store: &MemoryStore, from: u64, to: u64) {
    store.lose(vec![Op::DeleteRaft {
        group: GROUP,
        from,
        to,
    }]);
}

#[test]
fn rows_lost_in_the_middle_cost_nothing_where_the_batches_are_stored() {
    let store = Arc::new(MemoryStore::default());
    let log = open(&store).unwrap();
    let producer = |n: i32| ProducerMeta {
        id: 5,
        epoch: 0,
        base_sequence: 2 * n,
        last_sequence: 2 * n + 1,
    };
    step(&log, vec![]);
    for n in 0..20 {
        step(
            &log,
            vec![batch(1, 2, Some(producer(n))), batch(2, 3, None)],
        );
        if n == 4 {
            checkpoint(&log);
        }
    }
    let before = log.partition(PartitionId(1)).with_state(Clone::clone);
    lose_rows(&store, 10, 15);
    lose_rows(&store, 19, 25);
    let log = open(&store).unwrap();
    let after = log.partition(PartitionId(1)).with_state(Clone::clone);
    assert_eq!(
        (after.log_end_offset, after.position_bytes, &after.epochs),
        (40, before.position_bytes, &before.epochs)
    );
    let again = step(
        &log,
        vec![batch(1, 2, Some(producer(19))), batch(2, 1, None)],
    );
    let expected = [
        Outcome::Duplicate { base_offset: 38 },
        Outcome::Appended { base_offset: 60 },
    ];
    assert_eq!(again, expected);
    assert!(open(&store).is_ok(), "and the next start finds no hole");
}

#[test]
fn positions_after_lost_batches_agree_with_the_index() {
    let store = Arc::new(MemoryStore::default());
    let log = open(&store).unwrap();
    let partition = PartitionId(1);
    step(&log, vec![]);
    // Enough bytes for a second index row.
    for _ in 0..30 {
        step(&log, (0..50).map(|_| batch(1, 1, None)).collect());
    }
    let position = |log: &GroupLog| log.partition(partition).with_state(|s| s.position_bytes);
    let before = position(&log);
    lose_rows(&store, 2, 3);
    store.lose(
        (50..100)
            .map(|base_offset| Op::DeleteBatch {
                partition,
                base_offset,
                bytes: 0,
            })
            .collect(),
    );
    assert_eq!(position(&open(&store).unwrap()), before);
}

#[test]
fn a_hole_is_refused_where_no_loss_was_accepted() {
    let store = Arc::new(MemoryStore::default());
    let log = open(&store).unwrap();
    step(&log, vec![]);
    (0..9).for_each(|_| drop(step(&log, vec![batch(1, 1, None)])));
    store
        .write(vec![Op::DeleteRaft {
            group: GROUP,
            from: 3,
            to: 5,
        }])
        .unwrap();
    let refused = open(&store).err().unwrap().to_string();
    assert!(refused.contains("entry 3 is missing"), "{refused}");
    assert!(refused.contains("accept.loss"), "{refused}");
}

#[test]
fn a_partition_that_no_row_knows_is_not_written_over() {
    let store = Arc::new(MemoryStore::default());
    let log = open(&store).unwrap();
    step(&log, vec![]);
    (0..3).for_each(|_| drop(step(&log, vec![batch(4, 5, None)])));
    lose_rows(&store, 0, u64::MAX);
    let log = open(&store).unwrap();
    let id = PartitionId(4);
    assert_eq!(log.partition(id).bounds().high_watermark, 15);
    assert_eq!(log.partition(PartitionId(5)).bounds().high_watermark, 0);
    // Its row is there before anything is appended to it.
    assert_eq!(
        open(&store).unwrap().partition(id).bounds().high_watermark,
        15
    );
}

#[test]
fn an_unreadable_partition_that_no_row_knows_stays_offline() {
    let store = Arc::new(MemoryStore::default());
    let log = open(&store).unwrap();
    step(&log, vec![]);
    (0..3).for_each(|_| drop(step(&log, vec![batch(4, 5, None)])));
    lose_rows(&store, 0, u64::MAX);
    let (id, batches) = (PartitionId(4), stored(&store, 4));
    let log = open(&store).unwrap();
    store.damage(id, 0);

    assert!(log.try_partition(id).is_err());
    assert_eq!(log.partition(id).epoch_base(), None, "it is not served");
    let commands = GroupEntry::new(1_000, 1 << 40, vec![batch(4, 1, None)]);
    let entry = Entry {
        log_id: types::log_id(1, log.log_state().1.map_or(0, |id| id.index + 1)),
        payload: EntryPayload::Normal(Payload(commands.into())),
    };
    assert!(log.append([entry], Box::new(|_| ())).is_err());

    // Once the batch is readable, the partition continues after its last offset.
    let repair = Op::PutBatch {
        partition: id,
        base_offset: 0,
        head: batches[0].slice(..16),
        body: batches[0].slice(16..),
    };
    store.write(vec![repair]).unwrap();
    assert!(log.try_partition(id).is_err(), "not before a restart");
    let restarted = open(&store).unwrap();
    assert_eq!(
        restarted.try_partition(id).unwrap().bounds().high_watermark,
        15
    );
}

#[test]
fn a_group_with_other_replicas_is_left_to_them() {
    let store = Arc::new(MemoryStore::default());
    let log = open(&store).unwrap();
    let three = [REPLICA, 1 << 32, 2 << 32];
    let others = types::membership(vec![three.into()], three.into()).unwrap();
    let entry = Entry {
        log_id: types::log_id(1, 0),
        payload: EntryPayload::Membership(others),
    };
    log.append([entry], Box::new(|_| ())).expect("appended");
    lose_rows(&store, 5, 6);
    assert!(matches!(open(&store), Err(StoreError::Lost(_))));
}

#[test]
fn a_group_that_only_this_node_has_goes_on_under_another_replica_id() {
    let store = Arc::new(MemoryStore::default());
    let log = open(&store).unwrap();
    step(&log, vec![]);
    (0..5).for_each(|_| drop(step(&log, vec![batch(1, 1, None)])));
    lose_rows(&store, 2, 3);
    let end = |log: &GroupLog| log.partition(PartitionId(1)).bounds().high_watermark;
    let log = open_as(REPLICA + 1, &store, true).unwrap();
    let members = log.applied().membership;
    let members: Vec<u64> = members.membership().voter_ids().collect();
    assert_eq!((end(&log), members), (5, vec![REPLICA + 1]));
    // Where others have it, nothing of it is known to be whole.
    lose_rows(&store, 0, 1);
    assert_eq!(end(&open_as(REPLICA + 2, &store, false).unwrap()), 0);
    assert!(stored(&store, 1).is_empty());
}

/// What left with the replica was not lost, and others have it.
#[test]
fn who_left_after_a_loss_may_come_back() {
    let store = Arc::new(MemoryStore::default());
    let log = open(&store).unwrap();
    step(&log, vec![]);
    let vote = Op::PutState {
        key: StateKey::group(Tag::Vote, GROUP),
        value: rows::encode_vote(&Vote::new(3, REPLICA)),
    };
    store.write(vec![vote]).unwrap();
    lose_rows(&store, 5, 6);
    store
        .write(truncate::leave(GROUP, &*store).unwrap())
        .unwrap();
    for _ in 0..2 {
        assert!(open_as(REPLICA, &store, false).unwrap().is_empty());
    }
}

/// What a write-ahead log that is gone takes with it.
#[derive(Clone, Debug)]
enum Loss {
    Rows(u64, u64),
    Batches(u64, usize, usize),
    /// The partition's row is as it was at the first checkpoint.
    OldRow(u64),
}

fn loss() -> impl Strategy<Value = Loss> {
    prop_oneof![
        (0..30u64, 1..20u64).prop_map(|(from, n)| Loss::Rows(from, from + n)),
        (1..4u64, 0..20usize, 1..10usize).prop_map(|(p, from, n)| Loss::Batches(p, from, n)),
        (1..4u64).prop_map(Loss::OldRow),
    ]
}

proptest! {
    /// Whatever is lost: all that is stored is served at its offsets, offsets are dense, and none that
    /// a row or a batch tells of is given again. A second start changes nothing.
    #[test]
    fn what_is_whole_is_served(
        steps in prop::collection::vec((1..4u64, 1..4i32), 1..30),
        first in 0..30usize,
        second in 0..30usize,
        losses in prop::collection::vec(loss(), 1..5),
    ) {
        let store = Arc::new(MemoryStore::default());
        let log = open(&store).unwrap();
        step(&log, vec![]);
        let mut old = BTreeMap::new();
        for (n, (partition, offsets)) in steps.iter().enumerate() {
            step(&log, vec![batch(*partition, *offsets, None)]);
            if n == first || n == second {
                checkpoint(&log);
            }
            if n == first {
                for p in 1..4 {
                    let key = StateKey::partition(GROUP, PartitionId(p));
                    old.insert(p, store.state(key).unwrap());
                }
            }
        }
        drop(log);
        for loss in &losses {
            let ops = match loss {
                Loss::Rows(from, to) => vec![Op::DeleteRaft { group: GROUP, from: *from, to: *to }],
                Loss::Batches(p, from, n) => stored(&store, *p).iter().skip(*from).take(*n).map(|b| {
                    let base_offset = BatchFacts::of(b).unwrap().base_offset;
                    Op::DeleteBatch { partition: PartitionId(*p), base_offset, bytes: 0 }
                }).collect(),
                Loss::OldRow(p) => {
                    let key = StateKey::partition(GROUP, PartitionId(*p));
                    match old.get(p) {
                        Some(Some(value)) => vec![Op::PutState { key, value: value.clone() }],
                        _ => vec![],
                    }
                }
            };
            store.lose(ops);
        }
        let left: Vec<_> = (1..4).map(|p| stored(&store, p)).collect();
        let told: Vec<i64> = (1..4).map(|p| ends(&store, p)).collect();
        let log = open(&store).unwrap();
        for p in 1..4u64 {
            let bounds = log.partition(PartitionId(p)).bounds();
            let now = stored(&store, p);
            let at = p as usize - 1;
            prop_assert!(left[at].iter().all(|b| now.contains(b)), "what was whole is there");
            prop_assert!(bounds.high_watermark >= told[at], "no offset is given twice");
            let mut next = bounds.log_start_offset;
            for facts in now.iter().map(|b| BatchFacts::of(b).unwrap()) {
                prop_assert_eq!(facts.base_offset, next);
                next = facts.end();
            }
            prop_assert_eq!(next, bounds.high_watermark);
            let outcome = step(&log, vec![batch(p, 1, None)]);
            prop_assert_eq!(outcome, vec![Outcome::Appended { base_offset: next }]);
        }
        let all: Vec<_> = (1..4).map(|p| stored(&store, p)).collect();
        open(&store).unwrap();
        prop_assert_eq!(all, (1..4).map(|p| stored(&store, p)).collect::<Vec<_>>());
    }
}

/// The highest end of a partition that anything left tells of.
fn ends(store: &MemoryStore, partition: u64) -> i64 {
    let key = StateKey::partition(GROUP, PartitionId(partition));
    let row = store.state(key).unwrap();
    let row = row.map_or(0, |r| rows::decode_partition(&r).unwrap().log_end_offset);
    let batches = stored(store, partition);
    let batches = batches.iter().map(|b| BatchFacts::of(b).unwrap().end());
    let entries = store.raft_rows(GROUP, 0, u64::MAX, usize::MAX).unwrap();
    let entries = entries
        .iter()
        .map(|(index, row)| rows::decode_entry(*index, row).unwrap());
    let appended = entries.filter_map(|entry| match entry.payload {
        EntryPayload::Normal(payload) => Some(payload),
        _ => None,
    });
    let appended = appended.flat_map(|payload| {
        let all = payload.0.commands.iter().zip(payload.0.outcomes());
        let ends = all.filter_map(|(command, outcome)| match (command, outcome) {
            (Command::Append { meta, .. }, Outcome::Appended { base_offset }) => {
                (meta.partition.0 == partition).then_some(base_offset + i64::from(meta.offsets))
            }
            _ => None,
        });
        ends.collect::<Vec<_>>()
    });
    batches.chain(appended).max().unwrap_or(0).max(row)
}

/// Producer 5 writes at 0 and aborts at 2, producer 6 writes at 1 and stays open, and a plain batch is at 3.
fn with_transactions() -> (Arc<MemoryStore>, GroupLog) {
    let store = Arc::new(MemoryStore::default());
    let log = open(&store).unwrap();
    step(&log, vec![]);
    for (id, attributes) in [(5, 0x10), (6, 0x10), (5, 0x30)] {
        let mut whole = ottla_log::abort_marker(0, id, 0).to_vec();
        whole[22] = attributes;
        let producer = ProducerMeta {
            id,
            epoch: -1,
            base_sequence: -1,
            last_sequence: -1,
        };
        let meta = BatchMeta {
            partition: PartitionId(1),
            offsets: 1,
            max_timestamp_ms: -1,
            size_bytes: whole.len() as u32,
            producer: Some(producer),
            copied: None,
            transaction: TransactionMeta::of(&BatchFacts::of(&whole).unwrap()),
        };
        let body = whole.split_off(16).into();
        step(&log, vec![Command::Append { meta, body }]);
    }
    step(&log, vec![batch(1, 1, None)]);
    (store, log)
}

#[track_caller]
fn assert_transactions(store: &MemoryStore, log: &GroupLog, ends: (i64, i64)) {
    let row = AbortedTransaction {
        producer_id: 5,
        first_offset: 0,
        marker_offset: 2,
        stable_offset: 1,
    };
    assert_eq!(
        aborted_rows::within(store, PartitionId(1), 0..4).unwrap(),
        [row]
    );
    assert_eq!(stored(store, 1)[2], ottla_log::abort_marker(2, 5, 1));
    let partition = log.partition(PartitionId(1));
    let aborted_end = partition.with_state(|state| state.transactions.aborted_end);
    assert_eq!((partition.last_stable_offset(), aborted_end), ends);
}

#[test]
fn an_abort_is_restored_from_its_entry_its_marker_or_its_row() {
    let partition = PartitionId(1);
    for (has_checkpoint, lost) in (0..7).flat_map(|lost| [(false, lost), (true, lost)]) {
        let (store, log) = with_transactions();
        if has_checkpoint {
            checkpoint(&log);
        }
        let losses = [
            Op::DeleteRaft {
                group: GROUP,
                from: 1,
                to: 4,
            },
            Op::DeleteBatch {
                partition,
                base_offset: 2,
                bytes: 0,
            },
            aborted_rows::delete(partition, 2),
        ];
        // With a checkpoint, the entry counts as applied and adds nothing.
        if has_checkpoint && lost == 6 {
            continue;
        }
        println!("{has_checkpoint} {lost:03b}");
        let chosen = (0..).zip(losses).filter(|(bit, _)| lost >> bit & 1 == 1);
        store.lose(chosen.map(|(_, op)| op).collect());
        assert_transactions(&store, &open(&store).unwrap(), (5, 5));
        // The recovery has aborted the open transaction.
        let rows = aborted_rows::within(&*store, partition, 4..9).unwrap();
        assert_eq!(
            Vec::from_iter(rows.iter().map(|row| (row.producer_id, row.first_offset))),
            [(6, 1)]
        );
    }
}

#[test]
fn a_corrupt_abort_marker_is_restored_from_its_row() {
    let (store, log) = with_transactions();
    store.damage(PartitionId(1), 2);
    log.give_up_damaged().unwrap();
    assert_transactions(&store, &log, (1, 3));
}
