use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use ottla_log::{IndexRow, MemoryStore, StateKey, Store, Table, Tag, Write};
use ottla_node::base::append::append_command;
use ottla_node::base::identity::{Folder, Identity};
use ottla_proto::ids::PartitionId;
use ottla_proto::memory::{MIN_MEMORY_BYTES, MemoryShares};
use ottla_proto::metadata::{self, Image, MetadataRecord, Partition, records};
use ottla_raft::{Command, Copied, Groups, Outcome, PartitionState};
use ottla_wire::batch::{BatchBuilder, BatchHeader};
use proptest::prelude::*;
use uuid::Uuid;

use super::*;

mod fixtures;

use fixtures::*;

#[tokio::test]
async fn the_newest_intact_replica_continues_even_on_a_former_member() {
    for (damaged, node, end) in [(false, 3, 5), (true, 2, 3)] {
        let mut volumes = [
            volume(1, Move::None, vec![(1, writes(2))]).await,
            volume(2, Move::None, vec![(1, writes(3))]).await,
            volume(3, Move::None, vec![(1, writes(5))]).await,
        ];
        if damaged {
            volumes[2].store.lose(Vec::new());
        }
        let restored = restore(&mut volumes).await;
        assert_eq!((restored.node, restored.end), (node, end));
        assert_eq!(restored.report.contains("node 3 may have gaps"), damaged);
        let group = restored.image.group(GroupId(1)).unwrap();
        assert_eq!(*group.leaving == [3], !damaged);
        assert!(restored.epoch > 1 << 16 && restored.image.next_producer_id() >= 1 << 32);
        assert_eq!(volumes[0].batches(ORIGINAL), 2, "a follower keeps its data");
        assert_eq!(volumes[2].batches(ORIGINAL) == 0, damaged);
    }
}

/// Node 2 has deleted the partition after its move, and node 3 has not received it yet.
async fn moved_away() -> [Volume; 3] {
    [
        volume(1, Move::None, vec![(1, writes(3))]).await,
        volume(2, Move::Done, vec![(1, removed_after(5))]).await,
        volume(3, Move::None, vec![]).await,
    ]
}

#[tokio::test]
async fn a_moved_partition_continues_from_an_older_replica_after_any_interruption() {
    for allowed in 0.. {
        let mut volumes = moved_away().await;
        let (plan, report) = plan(&volumes);
        let mut is_interrupted = false;
        for volume in &mut volumes {
            let store = Failing(volume.store.clone(), AtomicI64::new(allowed));
            let failed = plan
                .apply(&mut volume.identity, &store, 0, &mut |_| Ok(()))
                .is_err();
            assert_eq!(volume.identity.recovering, failed);
            is_interrupted |= failed;
        }
        let restored = finish(&mut volumes, &plan, &report).await;
        assert_eq!((restored.node, restored.end), (1, 3));
        assert_eq!(restored.retry, Outcome::Duplicate { base_offset: 2 });
        assert!(restored.epoch > COPY.epoch_base + (1 << 16));
        assert!(restored.report.contains("it moved between the snapshots"));
        if !is_interrupted {
            assert!(allowed > 2);
            break;
        }
    }
}

#[tokio::test]
async fn a_partition_continues_from_its_longest_log_at_every_stage_of_a_move() {
    let (partition, copy) = (ORIGINAL, COPY.id);
    let released = || [writes(5), vec![Command::Release { partition, copy }]].concat();
    for (stage, original, copied, node, end, words) in [
        (Move::Begun, released(), copies(2), 1, 5, "is cancelled"),
        (Move::Begun, writes(2), copies(4), 3, 4, "is completed"),
        (
            Move::Begun,
            removed_after(5),
            adopted(5),
            3,
            5,
            "is completed",
        ),
        (Move::Done, released(), adopted(5), 3, 5, "may be missing\n"),
        (Move::Done, released(), copies(2), 1, 5, "it moved between"),
        (
            Move::Done,
            removed_after(5),
            copies(2),
            3,
            2,
            "may be missing\n",
        ),
        (
            Move::Done,
            removed_after(5),
            vec![],
            3,
            0,
            "1 of 1 partitions are in no snapshot",
        ),
        (
            Move::None,
            removed_after(5),
            vec![],
            1,
            0,
            "it starts empty",
        ),
    ] {
        let mut volumes = [
            volume(1, stage, vec![(1, original)]).await,
            volume(2, Move::None, vec![]).await,
            volume(3, Move::None, vec![(2, copied)]).await,
        ];
        let restored = restore(&mut volumes).await;
        let report = restored.report;
        assert_eq!((restored.node, restored.end), (node, end), "{report}");
        assert!(report.contains(words), "{words}: {report}");
        assert!(restored.epoch > COPY.epoch_base + (1 << 16), "{report}");
        assert_eq!(restored.image.moves().count(), 0);
    }
}

#[tokio::test]
async fn an_open_transaction_in_an_unfinished_copy_is_not_taken_for_committed() {
    let mut batch = record();
    batch.producer(9, 0, 0).transactional();
    let copied = [copies(1), vec![copy_of(&batch, 1)]].concat();
    let mut volumes = moved_away().await;
    volumes[0] = volume(1, Move::None, vec![]).await;
    volumes[2] = volume(3, Move::None, vec![(2, copied)]).await;
    let state = restore(&mut volumes).await.state;
    let aborted = volumes[2]
        .store
        .rows(Table::Aborted, &[], &[0xff], 1)
        .unwrap();
    assert!(state.last_stable_offset() == 1 || !aborted.is_empty());
}

#[tokio::test]
async fn the_report_names_aborted_transactions() {
    let open = append(ORIGINAL, record().producer(9, 0, 0).transactional());
    let mut volumes = moved_away().await;
    volumes[0] = volume(1, Move::None, vec![(1, [writes(2), vec![open]].concat())]).await;
    let report = restore(&mut volumes).await.report;
    assert!(
        report.contains("aborts the transaction of producer 9 from offset 2"),
        "{report}"
    );
}

#[tokio::test]
async fn a_later_restore_of_the_same_snapshots_has_higher_epochs_and_producer_ids() {
    let mut before = (0, 0);
    for now_ms in [1_800_000_000_000, 1_800_000_060_000, i64::MAX] {
        let mut volumes = moved_away().await;
        let inventories = Vec::from_iter(volumes.iter().map(Volume::inventory));
        let (plan, report) = Plan::new(&inventories, &[], None, Uuid::max(), now_ms).unwrap();
        for volume in &mut volumes {
            plan.apply(
                &mut volume.identity,
                &*volume.store,
                now_ms,
                &mut |_| Ok(()),
            )
            .unwrap();
        }
        let restored = finish(&mut volumes, &plan, &report).await;
        let now = (restored.epoch, restored.image.next_producer_id());
        assert!(now.0 >= before.0 + 60 && now.1 > before.1 + 1_000_000);
        before = now;
    }
}

#[tokio::test]
async fn a_takeover_counts_the_batches_after_a_move_once() {
    let mut volumes = moved_away().await;
    let log = [adopted(5), vec![append(COPY.id, &record())]].concat();
    volumes[2] = volume(3, Move::Done, vec![(2, log)]).await;
    let state = restore(&mut volumes).await.state;
    assert_eq!(state.size_bytes(), 6 * record().build().len() as u64);
}

#[tokio::test]
async fn mistakes_are_refused_with_their_cause() {
    let mut volumes = moved_away().await;
    let [a, b, c] = volumes.each_ref().map(Volume::inventory);
    let (mut foreign, mut twin) = (c.clone(), c.clone());
    (foreign.cluster_id, twin.origin) = ("other".into(), "twin".into());
    for (inventories, lost, controller, words) in [
        (vec![&a, &b], vec![], None, "no inventory for node 3"),
        (vec![&a, &b, &b], vec![], None, "two inventories of node 2"),
        (
            vec![&a, &b, &foreign],
            vec![],
            None,
            "node 3 belongs to cluster other",
        ),
        (vec![&a, &b, &twin], vec![], None, "ottla.origin=twin"),
        (vec![&a, &b, &c], vec![3], None, "which has an inventory"),
        (vec![&a, &b], vec![3, 9], None, "--lost names node 9"),
        (
            vec![&a, &b, &c],
            vec![],
            Some(9),
            "--controller names node 9",
        ),
    ] {
        let inventories: Vec<_> = inventories.into_iter().cloned().collect();
        let error = Plan::new(&inventories, &lost, controller, Uuid::nil(), 0)
            .err()
            .unwrap();
        assert!(error.to_string().contains(words), "{error}");
    }

    let (other, _) = Plan::new(&[a, b], &[3], None, Uuid::nil(), 0).unwrap();
    let refusal = |volume: &Volume| other.progress(&volume.identity).err().unwrap();
    assert!(matches!(refusal(&volumes[2]), RestoreError::NotPlanned(3)));
    let mut later = volume(1, Move::None, vec![(1, writes(4))]).await;
    assert!(matches!(refusal(&later), RestoreError::OtherDirectory(1)));
    let changed = other.check_unchanged(&later.inventory());
    assert!(matches!(changed, Err(RestoreError::Changed(GroupId(1)))));
    later.identity.cluster_id = "other".into();
    assert!(matches!(refusal(&later), RestoreError::OtherCluster { .. }));
    restore(&mut volumes).await;
    assert!(matches!(refusal(&volumes[0]), RestoreError::OtherPlan(_)));
}

#[tokio::test]
async fn a_file_is_read_as_it_was_written_or_refused() {
    let volumes = moved_away().await;
    let inventory = document::encode(&volumes[0].inventory());
    let error = document::decode::<Plan>(inventory.as_bytes())
        .err()
        .unwrap();
    assert!(error.contains("its format is ottla-inventory/1"), "{error}");
    check_file::<Inventory>(&inventory);
    check_file::<Plan>(&document::encode(&plan(&volumes).0));
}

fn check_file<T: document::Document>(text: &str) {
    let read = |bytes: &[u8]| {
        document::decode::<T>(bytes).map(|all| all.iter().map(document::encode).collect::<String>())
    };
    let value: serde_json::Value = serde_json::from_str(text).unwrap();
    let windows = format!("\u{feff}{value:#}").replace('\n', "\r\n");
    let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert_eq!(read(&utf16).unwrap(), text);
    assert_eq!(read(windows.repeat(2).as_bytes()).unwrap(), text.repeat(2));
    proptest!(|(at in 0..text.len() - 1, cut in 0..4usize, new in "[ -~\u{fffd}]{0,3}")| {
        let bytes = text.as_bytes();
        prop_assert!(read(&bytes[..at]).is_err());
        let changed = [&bytes[..at], new.as_bytes(), &bytes[bytes.len().min(at + cut)..]].concat();
        prop_assert!(read(&changed).ok().is_none_or(|read| read == text));
    });
}
