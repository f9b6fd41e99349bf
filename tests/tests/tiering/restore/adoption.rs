//! Which cluster may delete the objects and backups of a former one.

use ottla_tests::within;

use super::super::{SEVERAL_ROUNDS, TEST_SECONDS, prepare, start, wait_for_problem, wait_until};
use super::*;

const UNMANAGED: &str = "remote_objects_unmanaged";

/// The clusters that have backups.
fn clusters(bucket: &Bucket) -> Vec<String> {
    let keys = backup_keys(bucket, "");
    let names = keys.iter().filter_map(|key| key.split('/').next());
    let mut names = Vec::from_iter(names.map(str::to_owned));
    names.dedup();
    names
}

/// A broker that has long been stopped, its tiered log, and its name in the bucket.
async fn stopped(bucket: &Bucket) -> (Broker, Log, String) {
    let mut broker = start(bucket, &[OFTEN]).await;
    let mut log = Log::create(broker.address, "t", &[]).await;
    log.append(2).await;
    log.wait_until_tiered().await;
    wait_for_backups(bucket, 1).await;
    broker.kill9();
    age_markers(bucket);
    leave_partial_upload(bucket);
    (broker, log, clusters(bucket).remove(0))
}

/// Restores the only cluster of the bucket, and waits until its backups are deleted.
async fn adopt(bucket: &Bucket, name: &str, interval: &str) -> Broker {
    let mut broker = prepare(bucket, &[(INTERVAL, interval), (ADOPTED, name)]);
    recover(&broker, &[]);
    broker.restart().await;
    wait_until("the adopted backups", false, async || {
        clusters(bucket).iter().any(|cluster| cluster == name)
    })
    .await;
    broker
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_with_the_same_settings_leaves_adopted_objects_alone() {
    within(TEST_SECONDS, "a second restore", async {
        let bucket = Bucket::directory();
        let (_original, log, name) = stopped(&bucket).await;
        let mut restored = adopt(&bucket, &name, "300").await;
        restored.kill9();
        let mut copy = prepare(&bucket, &[OFTEN]);
        copy.set(ADOPTED, &name);
        recover(&copy, &[]);
        restored.restart().await;
        copy.restart().await;

        wait_for_problem(copy.address, UNMANAGED, "has already adopted").await;
        let copied = log.at(copy.address);
        copied.assert_holds(0).await;
        copied.delete_topic().await;
        tokio::time::sleep(SEVERAL_ROUNDS).await;
        log.at(restored.address).assert_holds(0).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_adopted_cluster_that_starts_again_is_fenced() {
    within(TEST_SECONDS, "the original's return", async {
        let bucket = Bucket::directory();
        let (mut original, log, name) = stopped(&bucket).await;
        let restored = adopt(&bucket, &name, "300").await;
        original.restart().await;

        let fenced = "remote_storage_fenced";
        wait_for_problem(original.address, fenced, "has adopted its objects").await;
        log.delete_topic().await;
        tokio::time::sleep(SEVERAL_ROUNDS).await;
        log.at(restored.address).assert_holds(0).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unrelated_cluster_is_not_adopted() {
    within(TEST_SECONDS, "a wrong name", async {
        let bucket = Bucket::directory();
        let (_original, _, name) = stopped(&bucket).await;
        let before = bucket.keys();
        let other = start(&bucket, &[OFTEN, (ADOPTED, name.as_str())]).await;
        wait_for_problem(other.address, UNMANAGED, "no tiered topic in common").await;
        wait_for_backups(&bucket, 1).await;
        let mut after = bucket.keys();
        after.retain(|key| key.starts_with(name.as_str()));
        assert_eq!(after, before);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_with_another_id_adopts_its_original() {
    within(TEST_SECONDS, "recover copy", async {
        let bucket = Bucket::directory();
        let (mut broker, log, name) = stopped(&bucket).await;
        broker.recover("copy", &["--cluster-id", "copy"]);
        broker.set(ADOPTED, &name);
        broker.restart().await;
        wait_until("the adopted backups", false, async || {
            clusters(&bucket).contains(&name)
        })
        .await;
        log.assert_holds(0).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn adopted_backups_are_deleted_although_backups_are_off() {
    within(TEST_SECONDS, "an adoption", async {
        let bucket = Bucket::directory();
        let (_original, log, name) = stopped(&bucket).await;
        let restored = adopt(&bucket, &name, "0").await;
        log.at(restored.address).assert_holds(0).await;
    })
    .await;
}
