mod model;
mod world;

use super::*;
use crate::tests::HOME;
use world::{Cluster, GENERATION};

async fn history(objects: usize, length: i64) -> Cluster {
    let mut cluster = Cluster::new().await;
    cluster.upload(objects, length).await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn a_lost_history_is_left_out_and_kept_whether_its_recovery_is_known_or_not() {
    let backup = history(1, 10).await;
    let (mut lost, mut next) = (backup.clone(), backup.clone());
    lost.upload(3, 10).await;
    lost.merge(0, 2, true).await;
    next.epoch += GENERATION;
    next.floors.push(EpochStart {
        epoch: next.epoch,
        start_offset: 10,
    });
    assert_eq!(next.restore("id-a", &next).await.1.log.end_offset, 10);
    next.upload(1, 15).await;
    let (restored, rebuilt) = backup.restore("id-b", &next).await;
    assert_eq!((restored.end(), restored.unreadable().await), (25, vec![]));
    assert!(
        rebuilt.notes[0].starts_with("leaves out 3 objects"),
        "{rebuilt:?}"
    );
    let is_lost = |object: &crate::Object| restored.index.is_of_lost_history(&object.stamp);
    assert!(lost.entries().await.0.iter().all(is_lost));
    assert!(!restored.entries().await.0.iter().any(is_lost));
    assert_eq!(rebuilt.epoch, next.epoch + GENERATION);
}

#[tokio::test(start_paused = true)]
async fn a_later_history_that_began_again_at_zero_does_not_continue_a_snapshot() {
    let mut snapshot = Cluster::new().await;
    let mut later = snapshot.clone();
    snapshot.upload(2, 5).await;
    later.epoch += GENERATION;
    later.upload(4, 5).await;
    let (restored, _) = snapshot.restore("id-next", &snapshot).await;
    assert_eq!((restored.end(), restored.unreadable().await), (10, vec![]));
}

#[tokio::test(start_paused = true)]
async fn the_bucket_overrules_an_uncommitted_tail_and_the_end_does_not_fall() {
    let mut original = history(1, 10).await;
    original.append(2);
    let mut snapshot = original.clone();
    snapshot.append(8);
    snapshot.local_start = Some(10);
    original.epoch += 1;
    original.upload(1, 5).await;
    let rebuilt = snapshot
        .recover(
            &snapshot.known(),
            &original.sources(),
            snapshot.local(),
            true,
        )
        .await
        .unwrap();
    assert_eq!((rebuilt.replaces_local, rebuilt.log.end_offset), (true, 20));
    let epochs = Vec::from_iter(rebuilt.epochs.iter().map(|e| (e.start_offset, e.epoch)));
    assert_eq!(epochs, [(0, 1), (12, 2), (15, 1 + GENERATION)]);
    original.index = Index::of(&rebuilt.log).unwrap();
    assert_eq!(
        (original.index.objects.len(), original.unreadable().await),
        (3, vec![])
    );
}

#[tokio::test(start_paused = true)]
async fn a_longer_local_log_takes_no_chunk_of_a_transaction_that_it_has_aborted() {
    let mut original = history(1, 10).await;
    original.append(20);
    let snapshot = Cluster {
        local_start: Some(10),
        ..original.copy("id-next").await
    };
    original.upload(3, 5).await;
    let local = snapshot.local().map(|local| Local {
        stable_offset: 17,
        log_end_offset: 31,
        ..local
    });
    let rebuilt = snapshot
        .recover(&snapshot.known(), &original.sources(), local, true)
        .await
        .unwrap();
    assert_eq!(
        (rebuilt.replaces_local, rebuilt.log.end_offset),
        (false, 17)
    );
}

#[tokio::test(start_paused = true)]
async fn an_own_object_that_is_lost_never_raises_the_start_and_comes_back_from_the_local_log() {
    let mut cluster = history(20, 2).await;
    let (data, pages) = cluster.entries().await;
    cluster
        .delete(&[data[0].clone(), data[18].clone(), pages[0].clone()])
        .await;
    assert_eq!(cluster.read_and_repair().await, [0, 1, 36, 37]);
    let keys = cluster.keys().await;
    assert!(!cluster.repair(0).await && cluster.keys().await == keys);
    cluster.local_start = Some(37);
    assert_eq!(cluster.read_and_repair().await, [0, 1, 36, 37]);
    cluster.local_start = Some(0);
    assert_eq!(
        (cluster.read_and_repair().await, cluster.log.start_offset),
        (vec![], 0)
    );
}

#[tokio::test(start_paused = true)]
async fn neither_a_corrupt_object_nor_an_absent_cluster_counts_as_deleted() {
    let original = history(20, 1).await;
    let (data, _) = original.entries().await;
    original
        .bucket
        .put(&data[0].key(HOME), Vec::new())
        .await
        .unwrap();
    let (mut restored, rebuilt) = original.restore("id-next", &original).await;
    assert_eq!(
        rebuilt.notes[0],
        format!(
            "HOLE: offsets 0 to 0 cannot be read without {}",
            data[0].key(HOME)
        )
    );
    assert!(rebuilt.notes[1].contains("is corrupt"));
    let keys = [
        original.keys().await,
        vec![format!("{}/brokers/1", original.name)],
    ];
    original.bucket.delete(&keys.concat()).await.unwrap();
    assert!(!restored.repair(0).await);
}

#[tokio::test(start_paused = true)]
async fn without_recorded_ancestors_a_lost_page_gets_the_objects_of_the_parent_and_not_of_a_sibling()
 {
    let mut parent = history(4, 1).await;
    let (mut sibling, _) = parent.restore("id-sibling", &parent).await;
    parent.upload(4, 1).await;
    let (mut own, _) = parent.restore("id-own", &parent).await;
    let (mut twin, _) = parent.restore("id-twin", &parent).await;
    for cluster in [&mut parent, &mut sibling, &mut own, &mut twin] {
        cluster.upload(12, 1).await;
    }
    own.ancestors.clear();
    let (data, pages) = own.entries().await;
    own.delete(&[data[8].clone(), pages[0].clone()]).await;
    assert_eq!(own.read_and_repair().await, [8]);
}

#[tokio::test(start_paused = true)]
async fn a_hole_is_repaired_although_an_epoch_began_in_it() {
    let backup = history(1, 4).await;
    let mut original = backup.clone();
    original.append(2);
    original.epoch += 1;
    original.upload(2, 4).await;
    let lost = original.entries().await.0.remove(1);
    original.delete(std::slice::from_ref(&lost)).await;
    let (mut restored, rebuilt) = backup.restore("id-next", &original).await;
    assert_eq!(rebuilt.epochs[1].start_offset, 8);
    original.put(4..8, Some(&lost.stamp)).await;
    // Its state knows only the epochs that the recovery has found.
    restored.batches[6..8]
        .clone_from_slice(&[6, 7].map(|offset| ottla_log::lost_batch(offset, 1, 1)));
    assert!(restored.repair(4).await);
    restored.batches = original.batches;
    assert_eq!(restored.unreadable().await, [0; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_long_history_is_rebuilt_in_a_window_and_no_page_is_written_twice() {
    let mut original = history(4200, 1).await;
    let (next, nothing, sources) = (
        original.copy("id-next").await,
        Known::default(),
        original.sources(),
    );
    let (data, pages) = original.entries().await;
    // The footer of an object that a page lists is not read.
    let (key, size) = (data[5].key(HOME), data[5].size_bytes);
    let (bytes, _) = next.bucket.get(&key, Some(0), size).await.unwrap();
    next.bucket
        .put(&key, vec![vec![0; size as usize].into()])
        .await
        .unwrap();
    let reader = &*Reader::new(
        next.bucket.clone(),
        1 << 20,
        tokio::runtime::Handle::current(),
    );
    let rebuild = Rebuild {
        reader,
        home: HOME,
        known: &nothing,
        sources: &sources,
        target: None,
        local: None,
    };
    let mut scan = Scan::new(
        rebuild,
        Goal::Recover {
            end_offset: i64::MAX,
        },
        0,
    )
    .unwrap();
    while scan.step().await.unwrap() {
        assert!(scan.inventory.data.len() < 2100 && scan.inventory.pages.len() < 40);
    }
    assert_eq!(scan.folds.done, original.index.objects);
    next.bucket.put(&key, vec![bytes]).await.unwrap();

    let mut copy = original.copy("copy-1").await;
    original.merge(2500, 500, true).await;
    assert!(copy.repair(2900).await);
    assert_eq!(copy.entries().await.0, original.entries().await.0);
    assert!(copy.keys().await.len() < 16);

    original.delete(&pages[pages.len() - 40..]).await;
    let first = next.recover(&nothing, &sources, None, true).await.unwrap();
    let keys = next.keys().await;
    let second = next.recover(&nothing, &sources, None, true).await.unwrap();
    assert!((30..60).contains(&keys.len()), "{}", keys.len());
    assert_eq!((second.log, next.keys().await), (first.log, keys));
}

#[tokio::test(start_paused = true)]
async fn a_second_restore_finds_what_the_first_has_adopted_and_merged_but_not_its_new_records() {
    let snapshot = history(5, 2).await;
    let mut original = snapshot.clone();
    original.upload(3, 2).await;
    let (mut adopter, _) = snapshot.restore("id-adopter", &original).await;
    adopter.upload(2, 2).await;
    let marker = format!("{}/brokers/{ADOPTED_BY}{}", original.name, adopter.name);
    adopter.bucket.put(&marker, vec!["m".into()]).await.unwrap();
    adopter.put(0..18, None).await;
    adopter.delete(&original.entries().await.0).await;
    let (second, _) = snapshot.restore("id-second", &original).await;
    assert_eq!(
        (
            second.log.start_offset,
            second.end(),
            second.unreadable().await
        ),
        (0, 16, vec![])
    );
}

#[tokio::test(start_paused = true)]
async fn a_corrupt_chunk_is_uploaded_again_from_the_local_log() {
    let mut cluster = history(3, 2).await;
    let key = cluster.entries().await.0[1].key(HOME);
    let mut bytes = cluster
        .bucket
        .get(&key, None, 1000)
        .await
        .unwrap()
        .0
        .to_vec();
    bytes[30] ^= 1;
    cluster.bucket.put(&key, vec![bytes.into()]).await.unwrap();
    assert_eq!(cluster.read_and_repair().await, [2, 3]);
    cluster.local_start = Some(2);
    assert_eq!(cluster.read_and_repair().await, [0; 0]);
}

#[tokio::test(start_paused = true)]
async fn an_adopters_abort_is_not_mixed_with_the_rest_of_its_transaction() {
    let original = history(3, 4).await;
    let mut adopter = original.copy("id-adopter").await;
    let marker = format!("{}/brokers/{ADOPTED_BY}{}", original.name, adopter.name);
    adopter.bucket.put(&marker, vec!["m".into()]).await.unwrap();
    adopter.batches.truncate(8);
    adopter.epoch += GENERATION;
    adopter.append(1);
    let (mut chunk, mut draft) = (
        Chunk::new(adopter.batches.concat().into()).unwrap(),
        crate::Draft::new(0),
    );
    chunk.aborted.push(AbortedTransaction {
        producer_id: 1,
        first_offset: 6,
        marker_offset: 8,
        stable_offset: 9,
    });
    draft.push(&chunk);
    draft
        .upload(&adopter.bucket, HOME, adopter.stamp(0, adopter.epoch))
        .await
        .unwrap();
    adopter.delete(&original.entries().await.0[..2]).await;
    let (second, rebuilt) = original.restore("id-second", &original).await;
    assert_eq!(second.unreadable().await, [6, 7]);
    assert!(rebuilt.notes[0].starts_with("HOLE: offsets 6 to 7"));
    assert!(rebuilt.notes[1].starts_with("leaves out records of id-adopter/"));
}

#[tokio::test(start_paused = true)]
async fn a_drill_with_the_epochs_of_the_parent_does_not_replace_what_that_has_deleted() {
    let first = Cluster::new().await;
    let (mut drill, _) = first.restore("id-drill", &first).await;
    let (mut parent, _) = first.restore("id-parent", &first).await;
    drill.upload(8, 1).await;
    parent.upload(8, 1).await;
    let (mut own, _) = parent.restore("id-own", &parent).await;
    own.upload(8, 1).await;
    parent.trim(4).await;
    own.delete(&own.entries().await.1).await;
    assert_eq!(
        (own.read_and_repair().await, own.log.start_offset),
        (vec![], 4)
    );
}

#[tokio::test(start_paused = true)]
async fn an_object_that_a_recovery_has_written_is_not_replaced_by_the_ancestors() {
    let parent = history(2, 2).await;
    let (mut own, rebuilt) = parent.restore("id-own", &parent).await;
    own.index.objects[1] = own.put(2..4, Some(&own.stamp(0, rebuilt.epoch))).await;
    own.delete(&own.index.objects[1..]).await;
    assert_eq!(own.read_and_repair().await, [2, 3]);
}

#[tokio::test(start_paused = true)]
async fn a_repair_takes_no_object_of_an_abandoned_recovery() {
    let mut parent = history(3, 2).await;
    let (mut own, rebuilt) = parent.restore("id-own", &parent).await;
    let abandoned = own.put(2..4, Some(&own.stamp(0, rebuilt.epoch))).await;
    parent.merge(0, 3, true).await;
    assert_eq!(own.read_and_repair().await, [0; 0]);
    assert!(!own.entries().await.0.contains(&abandoned));
}

#[tokio::test(start_paused = true)]
async fn a_second_restore_takes_no_object_of_an_abandoned_recovery() {
    let parent = history(3, 2).await;
    let (own, rebuilt) = parent.restore("id-own", &parent).await;
    let abandoned = own.put(2..6, Some(&own.stamp(0, rebuilt.epoch))).await;
    let is_taken = async |name| {
        let (next, _) = own.restore(name, &own).await;
        assert_eq!(next.unreadable().await, [0; 0]);
        next.entries().await.0.contains(&abandoned)
    };
    assert!(is_taken("id-before").await);
    own.delete_abandoned(Some(rebuilt.epoch)).await;
    assert!(!is_taken("id-after").await);
}

#[tokio::test(start_paused = true)]
async fn objects_in_use_only_copies_and_other_writers_objects_are_not_abandoned() {
    let parent = history(3, 2).await;
    let (mut own, Rebuilt { epoch, .. }) = parent.restore("id-own", &parent).await;
    own.index.objects[2] = own.put(4..6, Some(&own.stamp(0, epoch))).await;
    own.append(1);
    for (offsets, version, epoch) in [
        (0..4, 0, epoch),
        (4..7, 0, epoch),
        (0..2, 1, epoch),
        (0..2, 0, 1),
    ] {
        own.put(offsets, Some(&own.stamp(version, epoch))).await;
    }
    parent.delete(&parent.index.objects[1..2]).await;
    own.delete_abandoned(Some(epoch)).await;
    assert_eq!(own.keys().await.len(), 5);
    own.delete_abandoned(None).await;
    assert_eq!(own.keys().await.len(), 4, "an attempt of any age");
}
