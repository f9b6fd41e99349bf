//! Small Raft groups are merged while their partitions take writes.

use ottla_tests::load::Shape;

use super::*;

const BROKERS: usize = 4;
const REPLICAS: u64 = 3;

/// Waits until nothing is planned, and the number of Raft groups is as expected.
async fn settle(cluster: &Cluster, what: &str, is_expected: impl Fn(u64) -> bool) {
    wait_for(what, async || {
        tokio::time::sleep(std::time::Duration::from_millis(500)).await;
        let plan = plan(cluster);
        let groups = column(&plan, "groups").iter().sum::<u64>() / REPLICAS;
        let is_done = plan["steps"] == Value::Array(Vec::new()) && is_expected(groups);
        is_done.then_some(()).ok_or(plan.to_string())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn small_groups_are_merged_under_load_and_lose_nothing_full_only() {
    alone(300, "merges", async |mut random| {
        let mut cluster = Cluster::start(&[
            ("ottla.rebalance.split.bytes", "1"),
            ("ottla.rebalance.window.ms", "3000"),
            ("broker.heartbeat.interval.ms", "300"),
        ])
        .await;
        grow(&mut cluster, BROKERS).await;
        let shape = Shape {
            producers: 16,
            partitions: 16,
            batch_records: 2,
            value_bytes: 100,
            fat_bytes: 1000,
            ..SHAPE
        };
        let mut load = Load::start(cluster.places(), "merges", shape, &mut random).await;
        let pace = load.pace(20);
        let (split, usual) = (shape.partitions as u64, 2 * BROKERS as u64);
        settle(&cluster, "groups are split", |groups| groups >= split).await;

        let raise = "broker alter --defaults --config ottla.rebalance.split.bytes=1073741824";
        ottla(&cluster, raise);
        // The coordinator's topic has groups of its own.
        let internal = column(&plan(&cluster), "groups").iter().sum::<u64>() / REPLICAS - split;
        settle(&cluster, "groups are merged", |groups| {
            groups <= usual + internal + 1
        })
        .await;
        let before = load.acknowledged_batches();
        load.wait_for_acknowledged(before + 20).await;
        drop(pace);
        let stopped = load.stop().await;

        cluster.kill9_all();
        cluster.spawn_all();
        cluster.expect_spread_replicas();
        cluster.wait_until_whole().await;
        stopped.assert_sequences_known().await;
        stopped.read_back().await;
        assert!(stopped.assert_kept().acknowledged_records > 0);
        cluster.stop_all().await;
        for id in cluster.ids() {
            doctor(cluster.node(id)).assert(WHOLE, &[]);
        }
    })
    .await;
}
