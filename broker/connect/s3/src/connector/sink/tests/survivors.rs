//! A task that starts from an old commit, as after a failover.

use super::*;

const PAYLOADS: [u8; 12] = [0, 2, 4, 6, 8, 10, 12, 14, 16, 18, 20, 22];
const DAY_MS: i64 = 86_400_000;

/// Each has its offset as its value.
fn numbered() -> Vec<SinkRecord> {
    let payloads = Vec::from_iter(PAYLOADS.chunks(1).map(|payload| (1, payload)));
    records(Format::Avro, &[renamed()[0].to_string()], &payloads)
}

fn open_mirror(
    keys: &str,
    bucket: &Arc<InMemory>,
    committed: Commit,
    end: i64,
) -> Box<dyn SinkTask> {
    let mut task = open(keys, bucket, committed.clone(), Surroundings::of_test());
    task.close(&[name()]).unwrap();
    let source = Source {
        leader_epoch: Some(70_000),
        end_offset: Some(end),
        ..Source::default()
    };
    task.identify(&name(), &source).unwrap();
    let assigned = Assigned {
        partition: name(),
        committed,
        cluster_id: None,
    };
    task.open(vec![assigned], 0).unwrap();
    task
}

/// Uploads the segments 0-2, 3 and 4-7 on different days, and returns the commit before them.
async fn upload_three_segments(keys: &str, bucket: &Arc<InMemory>) -> Commit {
    let mut task = open(
        keys,
        bucket,
        Plan::default().encode(0),
        Surroundings::of_test(),
    );
    let (_, first) = task.pre_commit(0).unwrap().remove(0);
    for range in [0..3, 3..4, 4..8] {
        task.put(
            numbered()[range.clone()].to_vec(),
            range.start as i64 * DAY_MS,
        )
        .unwrap();
        task.finish_partition(&name());
        run(&mut *task, range.end as i64).await;
    }
    first
}

async fn copies(bucket: &InMemory) -> Vec<usize> {
    let rows = rows(bucket).await;
    Vec::from_iter((0..12).map(|n| rows.matches(&format!("{{amt: {n}}}")).count()))
}

#[tokio::test]
async fn records_in_the_objects_of_lost_commits_are_not_written_again() {
    for partitioner in [
        "DefaultPartitioner",
        "FieldPartitioner partition.field.name=amt",
        "DailyPartitioner locale=en timezone=UTC",
    ] {
        let (keys, bucket) = (
            format!("flush.size=4 partitioner.class={partitioner}"),
            Arc::default(),
        );
        let first = upload_three_segments(&keys, &bucket).await;
        // The first upload of a segment had not arrived.
        let unfinished = "topics/t/amt=4/t+0+0000000004.snappy.parquet".into();
        bucket.delete(&unfinished).await.unwrap();
        assert_eq!(
            copies(&bucket).await[4],
            usize::from(!partitioner.starts_with("Field"))
        );

        let mut task = open_mirror(&keys, &bucket, first, 10);
        task.put(numbered(), 9 * DAY_MS).unwrap();
        assert_eq!(task.undelivered(&name()), 12);
        run_at(&mut *task, 12, 9 * DAY_MS).await;
        assert_eq!(copies(&bucket).await, [1; 12], "{partitioner}");
        assert_eq!(task.take_warnings(), [""; 0]);
    }
}

#[tokio::test]
async fn a_segment_with_lost_records_is_not_waited_for() {
    let bucket = Arc::default();
    let first = upload_three_segments("flush.size=4", &bucket).await;
    let mut task = open_mirror("flush.size=2", &bucket, first, 6);
    task.put(numbered()[..6].to_vec(), 0).unwrap();
    run(&mut *task, 6).await;
    assert_eq!(copies(&bucket).await[..8], [1, 1, 1, 1, 2, 2, 1, 1]);
    assert!(task.take_warnings().concat().contains("can be in both"));
}
