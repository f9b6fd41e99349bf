//! The search for a partition's objects, in buckets that have changed since the backup.

use std::collections::BTreeSet;
use std::ops::Range;

use ottla_log::lost_batch;
use ottla_raft::EpochStart;
use ottla_tier::object_store::memory::InMemory;
use ottla_tier::{Bucket, Chunk, Draft, Home, Index, Object, Stamp};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::objects::{Found, Known, Search};
use super::partition::lost_history;
use super::*;

const HOME: Home = Home {
    topic_id: Uuid::max(),
    index: 0,
};
const OWN: &str = "id-own";

struct World {
    bucket: Arc<Bucket>,
    version: u64,
}

impl World {
    fn new() -> World {
        let bucket = Bucket::new(
            Arc::new(InMemory::new()),
            "memory".into(),
            Default::default(),
        );
        World {
            bucket: Arc::new(bucket),
            version: 0,
        }
    }

    fn stamp(&self, cluster: &str, leader_epoch: i32) -> Stamp {
        let nonce = Uuid::new_v4().as_u64_pair().1;
        Stamp {
            cluster: cluster.into(),
            version: self.version,
            leader_epoch,
            nonce,
        }
    }

    /// An object of the next version, whose batches have this leader epoch.
    async fn upload(&mut self, cluster: &str, offsets: Range<i64>, epoch: i32) -> Object {
        self.version += 1;
        let mut draft = Draft::new(offsets.start);
        for offset in offsets {
            draft.push(&Chunk::new(lost_batch(offset, 1, epoch)).unwrap());
        }
        draft
            .upload(&self.bucket, HOME, self.stamp(cluster, epoch))
            .await
            .unwrap()
    }

    /// The backup of a log with these objects, which is in epoch 1.
    async fn backup(&self, objects: &[Object]) -> Known {
        let mut index = Index::new(HOME);
        for object in objects {
            index
                .push(object.clone(), 0, &self.bucket, || self.stamp(OWN, 1))
                .await
                .unwrap();
        }
        Known {
            offsets: 0..objects.last().map_or(0, |last| last.end_offset),
            leader_epoch: 1,
            epochs: vec![EpochStart {
                epoch: 1,
                start_offset: 0,
            }],
            objects: index.objects,
        }
    }

    async fn delete(&self, objects: &[Object]) {
        let keys = Vec::from_iter(objects.iter().map(|object| object.key(HOME)));
        self.bucket.delete(&keys).await.unwrap();
    }

    async fn search(&self, known: &Known) -> Found {
        let search = Search {
            reader: &Reader::new(self.bucket.clone(), 1 << 20, Handle::current()),
            cluster: OWN,
            topics: BTreeSet::from([HOME.topic_id]),
            relatives: ["id-parent", OWN, "id-sibling"].map(Arc::from).into(),
        };
        search.find(HOME, known).await.unwrap()
    }

    /// The objects that are present, and the offsets of the holes.
    async fn find(&self, known: &Known) -> (Vec<Object>, Vec<(i64, i64)>) {
        let pieces = self.search(known).await.pieces;
        assert!(
            pieces
                .windows(2)
                .all(|p| p[0].object.end_offset == p[1].object.start_offset)
        );
        let (missing, present): (Vec<_>, Vec<_>) =
            pieces.into_iter().partition(|piece| piece.is_missing);
        let holes = missing
            .iter()
            .map(|p| (p.object.start_offset, p.object.end_offset));
        (
            present.into_iter().map(|piece| piece.object).collect(),
            holes.collect(),
        )
    }
}

#[tokio::test]
async fn a_lost_history_is_left_out_whether_the_backup_knows_of_the_recovery_or_not() {
    let mut world = World::new();
    let first = world.upload(OWN, 0..10, 1).await;
    let mut known = world.backup(std::slice::from_ref(&first)).await;
    world.upload(OWN, 10..20, 1).await;
    world.upload(OWN, 20..30, 1).await;
    known.leader_epoch = 70_000;
    assert_eq!(world.find(&known).await, (vec![first.clone()], vec![]));
    known.leader_epoch = 1;
    let second = world.upload(OWN, 10..20, 70_000).await;
    assert_eq!(world.find(&known).await, (vec![first, second], vec![]));
}

#[tokio::test]
async fn a_lost_history_that_the_backup_does_not_know_is_recorded() {
    let mut world = World::new();
    let first = world.upload(OWN, 0..10, 1).await;
    let known = world.backup(std::slice::from_ref(&first)).await;
    assert_eq!(lost_history(&world.search(&known).await.left_out), None);
    let lost = [
        world.upload(OWN, 10..20, 1).await,
        world.upload(OWN, 20..30, 2).await,
    ];
    let next = world.upload(OWN, 10..40, 70_000).await;
    let mut index = Index::new(HOME);
    let left_out = world.search(&known).await.left_out;
    index.lost.extend(lost_history(&left_out));
    let is_lost = |object: &Object| index.is_of_lost_history(&object.stamp);
    assert!(lost.iter().all(is_lost) && !is_lost(&first) && !is_lost(&next));
}

#[tokio::test]
async fn a_rewritten_object_is_the_start_even_before_the_sweep() {
    let mut world = World::new();
    let objects = [
        world.upload(OWN, 0..10, 1).await,
        world.upload(OWN, 10..20, 1).await,
    ];
    let known = world.backup(&objects).await;
    let rewritten = world.upload(OWN, 15..20, 1).await;
    assert_eq!(world.find(&known).await, (vec![rewritten], vec![]));
}

#[tokio::test]
async fn inherited_objects_are_found_without_their_page_and_those_of_a_sibling_are_not() {
    let (mut world, mut objects) = (World::new(), Vec::new());
    for offset in 0..16 {
        objects.push(world.upload("id-parent", offset..offset + 1, 1).await);
    }
    let known = world.backup(&objects).await;
    world.upload("id-sibling", 8..16, 70_000).await;
    world.upload("id-parent", 16..17, 1).await;
    world.delete(&known.objects).await;
    world.delete(&objects[..2]).await;
    assert_eq!(world.find(&known).await, (objects[2..].to_vec(), vec![]));
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(55), cases: 100, ..ProptestConfig::default() })]

    /// Each upload may follow one that was never committed. Retention deletes a prefix, and one later object is lost.
    #[test]
    fn every_offset_is_found_or_named(
        uploads in prop::collection::vec((1..5i64, prop::option::weighted(0.2, 1..9i64)), 3..50),
        (backed_up, expired, lost) in any::<(usize, usize, Option<usize>)>(),
    ) {
        Builder::new_current_thread().enable_time().build().unwrap().block_on(async {
            let (mut world, mut objects, mut orphans, mut end) = (World::new(), Vec::new(), Vec::new(), 0);
            for (length, orphan) in uploads {
                if let Some(length) = orphan {
                    orphans.push(world.upload(OWN, end..end + length, 1).await);
                }
                objects.push(world.upload(OWN, end..end + length, 1).await);
                end += length;
            }
            let known = world.backup(&objects[..backed_up % objects.len()]).await;
            let (gone, live) = objects.split_at(expired % (objects.len() - 2));
            let start = live[0].start_offset;
            let lost = lost.map(|at| live[1 + at % (live.len() - 2)].clone());
            world.delete(gone).await;
            world.delete(&Vec::from_iter(known.objects.iter().filter(|o| o.start_offset < start).cloned())).await;
            orphans.retain(|o| o.start_offset < start || o.end_offset > end || lost.is_some());
            world.delete(&orphans).await;
            world.delete(lost.as_slice()).await;
            let (found, holes) = world.find(&known).await;
            assert_eq!((found[0].start_offset, found[found.len() - 1].end_offset), (start, end));
            assert_eq!(holes, Vec::from_iter(lost.map(|o| (o.start_offset, o.end_offset))));
        });
    }
}
