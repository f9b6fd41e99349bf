use bytes::Bytes;
use object_store::memory::InMemory;
use ottla_log::{BatchFacts, lost_batch};
use ottla_raft::Transactions;
use proptest::collection::vec;
use proptest::prelude::*;
use tokio::runtime::Handle;

use super::*;
use crate::tests::{HOME, run};
use crate::{Boundary, Bucket};

const PRODUCERS: i64 = 3;
const CHUNK_BATCHES: usize = 2;
const OBJECT_BATCHES: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    Plain,
    Write(i64),
    Commit(i64),
    Abort(i64),
}

impl Step {
    /// It takes one offset.
    fn batch(self, offset: i64) -> Bytes {
        let mut batch = match self {
            Step::Plain | Step::Write(_) => lost_batch(offset, 1, 0).to_vec(),
            Step::Commit(id) | Step::Abort(id) => abort_marker(offset, id, 0).to_vec(),
        };
        batch[35..43].copy_from_slice(&offset.to_be_bytes());
        match self {
            Step::Write(id) => {
                batch[22] = 0x10;
                batch[43..51].copy_from_slice(&id.to_be_bytes());
            }
            Step::Commit(_) => batch[69] = 1,
            _ => {}
        }
        batch.into()
    }
}

struct Log {
    reader: Arc<Reader>,
    index: Index,
    steps: Vec<Step>,
    nonce: u64,
}

fn stamp(nonce: &mut u64) -> Stamp {
    *nonce += 1;
    Stamp {
        cluster: "c".into(),
        version: *nonce,
        leader_epoch: 0,
        nonce: *nonce,
    }
}

impl Log {
    fn new() -> Log {
        let bucket = Bucket::new(
            Arc::new(InMemory::new()),
            "memory".into(),
            Default::default(),
        );
        Log {
            reader: Reader::new(Arc::new(bucket), 1 << 20, Handle::current()),
            index: Index::new(HOME),
            steps: Vec::new(),
            nonce: 0,
        }
    }

    /// Uploads `steps`, which `lost` follows. Each bit of `listing` gives one object's footer a boundary.
    async fn upload(&mut self, steps: &[Step], lost: &[Step], mut listing: u64) {
        let start = self.steps.len() as i64;
        let all = (0..).zip(self.steps.iter().chain(steps).chain(lost));
        let batches = Vec::from_iter(all.map(|(offset, step)| step.batch(offset)));
        let mut transactions = Transactions::default();
        let rows = Vec::from_iter(
            batches
                .iter()
                .filter_map(|b| transactions.replay(&BatchFacts::of(b)?)),
        );
        let (mut boundary, bucket) = (Boundary::log_start(start), self.reader.bucket());
        for object in batches[self.steps.len()..][..steps.len()].chunks(OBJECT_BATCHES) {
            let mut draft = Draft::new(boundary.offset);
            for batches in object.chunks(CHUNK_BATCHES) {
                let mut chunk = Chunk::new(batches.concat().into()).unwrap();
                let end = chunk.end_offset();
                chunk.aborted.extend(
                    rows.iter()
                        .filter(|r| r.first_offset < end && r.marker_offset >= boundary.offset),
                );
                boundary.advance(&chunk);
                draft.push(&chunk);
            }
            draft.follow((listing & 1 == 1).then(|| boundary.clone()));
            listing = listing.rotate_right(1);
            let object = draft
                .upload(bucket, HOME, stamp(&mut self.nonce))
                .await
                .unwrap();
            self.index
                .push(object, 0, bucket, || stamp(&mut self.nonce))
                .await
                .unwrap();
        }
        self.steps.extend(steps);
    }

    async fn cut(&mut self, start: i64) -> Cut {
        let cut = Cut::find(&self.reader, HOME, &self.index.objects, start)
            .await
            .unwrap();
        let applied = cut.apply(&self.reader, &mut self.index, 0, || stamp(&mut self.nonce));
        applied.await.unwrap();
        self.steps
            .extend(cut.aborted().iter().map(|row| Step::Abort(row.producer_id)));
        assert_eq!(
            self.index.objects.last().unwrap().end_offset,
            cut.end_offset()
        );
        cut
    }

    /// Every record's transaction has ended, and its chunk has a row exactly if it was aborted.
    async fn assert_consistent(&self, start: i64) {
        for (offset, step) in (0..).zip(&self.steps).skip(start as usize) {
            let Step::Write(id) = *step else { continue };
            let mut later = (offset..).zip(&self.steps[offset as usize..]);
            let (end, marker) = later
                .find(|(_, s)| [Step::Commit(id), Step::Abort(id)].contains(s))
                .unwrap();
            let mut rows = self
                .reader
                .chunk(&self.index, offset)
                .await
                .unwrap()
                .aborted;
            rows.retain(|r| {
                r.producer_id == id && (r.first_offset..r.marker_offset).contains(&offset)
            });
            let expected = Vec::from_iter((*marker == Step::Abort(id)).then_some(end));
            assert_eq!(
                Vec::from_iter(rows.iter().map(|r| r.marker_offset)),
                expected,
                "offset {offset}"
            );
        }
    }
}

fn step() -> impl Strategy<Value = Step> {
    (0..20, 0..PRODUCERS).prop_map(|(kind, id)| match kind {
        0 => Step::Abort(id),
        1 | 2 => Step::Commit(id),
        3..10 => Step::Write(id),
        _ => Step::Plain,
    })
}

proptest! {
    #[test]
    fn transactions_are_whole_or_aborted_after_each_of_several_recoveries(
        lives in vec((vec(step(), 1..90), vec(step(), 0..30), any::<u64>()), 1..4),
        listing in prop::sample::select(vec![Some(0), Some(u64::MAX), None]),
        start in any::<prop::sample::Index>(),
    ) {
        run(async {
            let (mut log, start) = (Log::new(), start.index(lives[0].0.len()) as i64);
            for (steps, lost, mixed) in &lives {
                log.upload(steps, lost, listing.unwrap_or(*mixed)).await;
                assert_eq!(log.cut(start).await.unchecked_end, None);
                log.assert_consistent(start).await;
                assert!(log.cut(start).await.open.is_empty());
            }
        });
    }

    #[test]
    fn arbitrary_boundaries_fail_or_lie_within_the_log(count in 0..4u32, words in vec(-2..12i64, 0..8)) {
        let mut row = ottla_raft::RowWriter::new(1, 0);
        row.i64(0).u32(count);
        for word in words {
            row.i64(word);
        }
        let row = row.finish();
        if let Ok(read) = Boundary::get(&mut ottla_raft::RowReader::new("", 1, &row).unwrap(), 10) {
            prop_assert!(read.open.values().all(|first| (0..10).contains(first)));
        }
    }
}

#[test]
fn the_warnings_tell_a_committed_transaction_from_an_aborted_one() {
    for listing in [0, u64::MAX] {
        run(async {
            let mut log = Log::new();
            let steps = [
                Step::Write(2),
                Step::Commit(2),
                Step::Write(2),
                Step::Write(1),
                Step::Plain,
            ];
            log.upload(&steps, &[Step::Abort(1), Step::Commit(2)], listing)
                .await;
            assert_eq!(
                log.cut(0).await.warnings(),
                [
                    "the transaction of producer 2 was committed but is incomplete here, so it is aborted. It can remain committed in other partitions",
                    "lacks its part of any transaction that ended after 1970-01-01 00:00:00.001 UTC",
                ]
            );
        });
    }
}

#[test]
fn only_a_search_of_batches_has_a_limit_and_it_is_reported() {
    for (listing, expected) in [(0, (0, Some(4))), (u64::MAX, (1, None))] {
        run(async {
            let mut steps =
                vec![Step::Plain; REMOTE_SCAN_PLAIN_CHUNKS as usize * CHUNK_BATCHES + 4];
            steps[0] = Step::Write(1);
            let mut log = Log::new();
            log.upload(&steps, &[], listing).await;
            let cut = log.cut(0).await;
            assert_eq!((cut.open.len(), cut.unchecked_end), expected);
        });
    }
}

#[test]
fn a_transaction_is_aborted_after_a_missing_object() {
    for listing in [0, u64::MAX] {
        run(async {
            let mut log = Log::new();
            log.upload(&[Step::Write(1); 16], &[], listing).await;
            log.reader
                .bucket()
                .delete(&[log.index.objects[1].key(HOME)])
                .await
                .unwrap();
            assert!(
                log.cut(0)
                    .await
                    .warnings()
                    .concat()
                    .contains("before offset 8")
            );
            log.assert_consistent(8).await;
        });
    }
}

/// Records were deleted before their upload, so the next footer does not list their transaction.
#[test]
fn an_aborted_transaction_can_begin_in_a_gap_before_the_listed_ones() {
    for last in [Step::Plain, Step::Write(1), Step::Write(2)] {
        run(async {
            let mut log = Log::new();
            log.upload(&[Step::Write(1); 4], &[], u64::MAX).await;
            log.upload(&[last], &[Step::Abort(1)], u64::MAX).await;
            let gap = [log.index.objects[0].key(HOME)];
            log.reader.bucket().delete(&gap).await.unwrap();
            assert_eq!(log.cut(0).await.unchecked_end, Some(4));
            log.assert_consistent(4).await;
        });
    }
}
