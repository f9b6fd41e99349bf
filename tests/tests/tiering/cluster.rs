//! Four brokers: leaders die during uploads, a disk is replaced, and a partition moves.

use kafka_protocol::messages::AlterPartitionReassignmentsRequest;
use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::metadata_response::MetadataResponsePartition;
use ottla_tests::client::text;
use ottla_tests::places::settled;
use ottla_tests::proxy::{Proxy, Trouble};
use ottla_tests::within;

use super::bucket::ENDPOINT;
use super::log::{EARLIEST_LOCAL, LATEST_TIERED};
use super::*;

async fn start_four(bucket: &Bucket, overrides: &[(&str, &str)]) -> (Cluster, Vec<Metrics>) {
    let (mut cluster, mut metrics) = (prepare_cluster(bucket), Vec::new());
    let fourth = cluster.add_broker();
    bucket.configure(cluster.node(fourth));
    for id in cluster.ids() {
        cluster.node(id).set_all(overrides.iter().copied());
        metrics.push(Metrics::enable(cluster.node(id)));
    }
    cluster.spawn_all();
    cluster.wait_until_whole().await;
    (cluster, metrics)
}

/// The partition as its leader describes it.
async fn describe(log: &Log) -> MetadataResponsePartition {
    let metadata = async || {
        log.places
            .leader(&log.topic, 0)
            .await?
            .metadata(&log.topic)
            .await
    };
    let mut metadata = settled("Metadata", metadata).await;
    metadata.topics.remove(0).partitions.remove(0)
}

async fn replicas(log: &Log) -> Vec<i32> {
    let partition = describe(log).await;
    partition.replica_nodes.iter().map(|id| id.0).collect()
}

async fn wait_for_in_sync(log: &Log, count: usize) {
    let in_sync = async || describe(log).await.isr_nodes.len();
    wait_until("replicas in sync", count, in_sync).await;
}

async fn reassign(log: &Log, to: &[i32]) {
    let ids = to.iter().map(|id| (*id).into()).collect();
    let topic = ReassignableTopic::default()
        .with_name(text(&log.topic).into())
        .with_partitions(vec![
            ReassignablePartition::default().with_replicas(Some(ids)),
        ]);
    let request = AlterPartitionReassignmentsRequest::default().with_topics(vec![topic]);
    wait_for("a reassignment", async || {
        let response = log.leader().await.call(0, &request).await;
        let response = response.map_err(|error| error.to_string())?;
        let mut partitions = response.responses.iter().flat_map(|t| &t.partitions);
        let is_accepted = response.error_code == 0 && partitions.all(|p| p.error_code == 0);
        is_accepted.then_some(()).ok_or(format!("{response:?}"))
    })
    .await;
    wait_until("the move", to.to_vec(), async || replicas(log).await).await;
    wait_for_in_sync(log, to.len()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leaders_die_during_uploads() {
    let kills = std::env::var("OTTLA_LEADER_KILLS").map_or(6, |kills| kills.parse().unwrap());
    within(2 * TEST_SECONDS, "leader kills", async {
        let bucket = Bucket::s3();
        let proxy = Proxy::start_calm(bucket.seaweed().address()).await;
        let (mut cluster, _) = start_four(&bucket, &[(ENDPOINT, &proxy.url())]).await;
        let mut log = Log::create(cluster.places(), "t", &[]).await;
        for kill in 0..kills {
            log.append(20).await;
            log.wait_until_tiered().await;
            // The leader dies while it waits for the response to an upload that has taken effect.
            proxy.set_rule(|line| {
                let is_upload = line.starts_with("PUT ") && line.contains("/topics/");
                is_upload.then_some(Trouble::AnswerSilent)
            });
            let start = log.end;
            log.append(20).await;
            let is_uploaded = async || bucket.data_objects(&log).iter().any(|o| o.start == start);
            wait_until("an uncommitted object", true, is_uploaded).await;
            assert_eq!(log.offset(LATEST_TIERED).await, start - 1, "kill {kill}");
            let leader = describe(&log).await.leader_id.0;
            cluster.node(leader).kill9();
            proxy.calm();

            log.append(20).await;
            log.assert_holds(0).await;
            cluster.node(leader).restart().await;
            wait_for_in_sync(&log, 3).await;
        }
        log.wait_until_tiered().await;
        bucket.wait_for_exactly(&log, 0).await;
        log.assert_holds(0).await;
        wait_until_healthy(cluster.node(1).address).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rebuilds_and_moves_copy_only_the_local_records() {
    const HISTORY_BYTES: f64 = 20e6;
    const TAIL_BYTES: f64 = 500e3;
    const WRITTEN: &str = "ottla_log_write_bytes_total";
    within(2 * TEST_SECONDS, "a rebuild and moves", async {
        let bucket = Bucket::directory();
        let (mut cluster, metrics) = start_four(&bucket, &[]).await;
        let written = async |id: i32| metrics[id as usize - 1].value(WRITTEN, &[]).await;
        let assert_only_tail = |what: &str, bytes: f64| {
            let allowed = TAIL_BYTES..HISTORY_BYTES / 8.0;
            assert!(allowed.contains(&bytes), "{what} wrote {bytes} bytes");
        };
        let configs = [("segment.bytes", "1000000"), ("min.insync.replicas", "1")];
        let mut log = Log::create(cluster.places(), "t", &configs).await;
        log.value_bytes = 50_000;
        log.append(40).await;
        log.wait_until_tiered().await;
        let (boundary, history) = (log.end, bucket.wait_for_exactly(&log, 0).await);
        log.alter(&[
            ("local.retention.ms", "-2"),
            ("remote.log.copy.disable", "true"),
        ])
        .await;
        log.append(1).await;

        let old = replicas(&log).await;
        let (rebuilt, spare) = (old[2], 10 - old.iter().sum::<i32>());
        cluster.node(rebuilt).kill9();
        wait_for_in_sync(&log, 2).await;
        cluster.node(rebuilt).wipe();
        cluster.node(rebuilt).restart().await;
        wait_for_in_sync(&log, 3).await;
        assert_only_tail("the rebuild", written(rebuilt).await);

        // Each of the two serves the whole history as the only replica.
        reassign(&log, &[rebuilt]).await;
        log.assert_holds(0).await;
        let before = written(spare).await;
        reassign(&log, &[spare]).await;
        assert_only_tail("the move", written(spare).await - before);
        assert_eq!(describe(&log).await.leader_id.0, spare);
        assert_eq!(log.offset(EARLIEST_LOCAL).await, boundary);
        log.assert_holds(0).await;

        // The new leader continues the same objects, and deletes them.
        log.alter(&[
            ("local.retention.ms", "1"),
            ("remote.log.copy.disable", "false"),
        ])
        .await;
        log.wait_until_tiered().await;
        assert_eq!(
            bucket.wait_for_exactly(&log, 0).await[..history.len()],
            history
        );
        log.delete_records(boundary).await;
        assert_eq!(bucket.wait_for_exactly(&log, boundary).await.len(), 1);
        log.assert_holds(boundary).await;
    })
    .await;
}
