//! Retention, DeleteRecords, the erasure deadline and topic deletion reach the bucket.

use ottla_tests::batch::{Batch, now_ms};
use ottla_tests::client::code;
use ottla_tests::within;

use super::log::*;
use super::*;

async fn wait_until_empty(bucket: &Bucket, log: &Log) {
    wait_until("no object", Vec::new(), async || bucket.objects(log)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn expired_objects_are_deleted() {
    within(TEST_SECONDS, "retention.ms", async {
        let bucket = Bucket::directory();
        let broker = start(&bucket, &[]).await;
        let mut log = Log::create(broker.address, "t", &[]).await;
        for age_ms in [7_200_000, 0] {
            for _ in 0..20 {
                log.append_at([now_ms() - age_ms; BATCH_RECORDS as usize])
                    .await;
            }
            log.wait_until_tiered().await;
        }
        log.assert_holds(0).await;

        log.alter(&[("retention.ms", "3600000")]).await;
        log.wait_for_offset(EARLIEST, 200).await;
        assert_eq!(bucket.wait_for_exactly(&log, 200).await[0].start, 200);
        assert_eq!(log.fetch_error(199).await, code::OFFSET_OUT_OF_RANGE);
        log.assert_holds(200).await;

        log.alter(&[("retention.ms", "1")]).await;
        log.wait_for_offset(EARLIEST, 400).await;
        wait_until_empty(&bucket, &log).await;

        log.alter(&[("retention.ms", "-1")]).await;
        log.append(10).await;
        log.wait_until_tiered().await;
        log.assert_holds(400).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_by_size_counts_each_record_once() {
    const RETAINED_BATCHES: i64 = 60;
    /// As in Kafka, a log may exceed its limit by a segment, here of up to seven batches.
    const SLACK: i64 = 7 * BATCH_RECORDS;
    within(TEST_SECONDS, "retention.bytes", async {
        let bucket = Bucket::directory();
        let broker = start(&bucket, &[]).await;
        let batch_bytes = Batch::filled(BATCH_RECORDS as usize, VALUE_BYTES)
            .encode()
            .len() as i64;
        let bytes = |batches: i64| (batches * batch_bytes).to_string();
        // Nearly all, half, and none of the retained records are in both tiers.
        for local_batches in [RETAINED_BATCHES, RETAINED_BATCHES / 2, 0] {
            let configs = [
                ("local.retention.ms", "-2"),
                ("local.retention.bytes", &*bytes(local_batches)),
            ];
            let mut log = Log::create(broker.address, &format!("t{local_batches}"), &configs).await;
            log.append(100).await;
            log.wait_for_offset(LATEST_TIERED, log.end - 1).await;
            let local_limit = log.end - local_batches * BATCH_RECORDS;
            wait_near(&log, EARLIEST_LOCAL, local_limit, SLACK).await;
            log.assert_holds(0).await;

            log.alter(&[("retention.bytes", &bytes(RETAINED_BATCHES))])
                .await;
            let limit = log.end - RETAINED_BATCHES * BATCH_RECORDS;
            wait_near(&log, EARLIEST, limit, SLACK).await;
            tokio::time::sleep(SEVERAL_ROUNDS / 3).await;
            let start = wait_near(&log, EARLIEST, limit, SLACK).await;
            log.assert_holds(start).await;
            bucket.wait_for_exactly(&log, start).await;
        }
    })
    .await;
}

/// Waits until an offset has come within `slack` of `limit`, which it must not pass.
async fn wait_near(log: &Log, timestamp: i64, limit: i64, slack: i64) -> i64 {
    wait_for("retention by size", async || {
        let offset = log.offset(timestamp).await;
        assert!(offset <= limit, "{}: {offset} is past {limit}", log.topic);
        let is_near = offset >= limit - slack;
        is_near
            .then_some(offset)
            .ok_or(format!("{offset} of {limit}"))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_records_are_erased_from_the_middle_of_an_object() {
    within(TEST_SECONDS, "erasure", async {
        let bucket = Bucket::directory();
        let mut broker = start(&bucket, &[("ottla.storage.erasure.ms", "10000")]).await;
        let mut log = Log::create(broker.address, "t", &[]).await;
        log.append(30).await;
        log.wait_until_tiered().await;
        let objects = bucket.wait_for_exactly(&log, 0).await;
        let entered = objects[1..]
            .iter()
            .find(|o| o.end - o.start > 2 * BATCH_RECORDS);
        let start = entered.expect("an object of several batches").start + 2 * BATCH_RECORDS;
        assert!(bucket.has_record(&log, start - 1));

        log.delete_records(start).await;
        // The deadline must survive a restart.
        broker.kill9();
        broker.restart().await;
        let is_stored = async || bucket.has_record(&log, start - 1);
        wait_until("the erasure", false, is_stored).await;
        assert_eq!(bucket.wait_for_exactly(&log, start).await[0].start, start);
        for offset in (0..log.end).step_by(BATCH_RECORDS as usize) {
            assert_eq!(bucket.has_record(&log, offset), offset >= start, "{offset}");
        }
        log.assert_holds(start).await;

        log.delete_records(log.end).await;
        wait_until_empty(&bucket, &log).await;
        log.assert_holds(log.end).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_topic_leaves_no_object() {
    within(TEST_SECONDS, "topic deletion", async {
        let bucket = Bucket::s3();
        let mut broker = start(&bucket, &[]).await;
        let mut kept = Log::create(broker.address, "kept", &[]).await;
        kept.append(10).await;
        // The second topic has the name of the first, and the broker dies as it is deleted.
        for is_killed in [false, true] {
            let mut log = Log::create(broker.address, "t", &[]).await;
            log.append(20).await;
            log.wait_until_tiered().await;
            log.assert_holds(0).await;
            bucket.wait_for_exactly(&log, 0).await;
            log.append(20).await;
            log.delete_topic().await;
            if is_killed {
                broker.kill9();
                broker.restart().await;
            }
            wait_until_empty(&bucket, &log).await;
        }
        kept.wait_until_tiered().await;
        kept.assert_holds(0).await;
        wait_until_healthy(broker.address).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_index_of_two_levels_survives_restarts_and_deletion() {
    const OBJECTS: i64 = 300;
    within(TEST_SECONDS, "many objects", async {
        let bucket = Bucket::directory();
        let mut broker = start(&bucket, &[]).await;
        // Each batch fills an object.
        let mut log = Log::create(broker.address, "t", &[("segment.bytes", "10000")]).await;
        let time = {
            let origin = now_ms() - 3_600_000;
            move |offset: i64| origin + offset
        };
        for object in 0..OBJECTS {
            log.append_at((log.end..log.end + BATCH_RECORDS).map(time))
                .await;
            if object % 128 == 127 {
                broker.kill9();
                broker.restart().await;
            }
        }
        log.wait_until_tiered().await;
        assert_eq!(bucket.wait_for_exactly(&log, 0).await.len() as i64, OBJECTS);
        let spans = bucket.objects(&log).into_iter().map(|o| o.end - o.start);
        assert_eq!(spans.max(), Some(256 * BATCH_RECORDS), "a page of pages");

        // Inside the first object, inside a later page of the page of pages, at a page's edge, and past that page of pages.
        for start in [0, 5, 1234, 1600, 2777] {
            log.delete_records(start).await;
            broker.kill9();
            broker.restart().await;
            for offset in [log.end - 1, 2560, 2559, 1700, 1, 0] {
                assert_eq!(log.offset(time(offset)).await, offset.max(start));
            }
            log.assert_holds(start).await;
            bucket.wait_for_exactly(&log, start).await;
            let expired = async || {
                let objects = bucket.objects(&log).into_iter();
                objects.filter(|object| object.end <= start).collect()
            };
            wait_until("no expired page", Vec::new(), expired).await;
        }
        log.delete_records(log.end).await;
        wait_until_empty(&bucket, &log).await;
    })
    .await;
}
