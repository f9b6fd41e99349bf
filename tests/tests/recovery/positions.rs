//! Committed offsets and idempotent producers follow a recovery (docs/operate/after-recovery.md).

use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{OffsetCommitRequest, OffsetFetchRequest};
use ottla_tests::client::{Connection, code};
use ottla_tests::http;
use tempfile::TempDir;

use super::*;

/// Three brokers whose partitions have one replica, so that restoring a broker takes only its own logs back.
pub struct Unreplicated {
    pub cluster: Cluster,
    metrics: Vec<SocketAddr>,
}

impl Unreplicated {
    pub async fn start() -> Unreplicated {
        let (mut cluster, mut metrics) = (Cluster::prepare(SETTINGS), Vec::new());
        for id in cluster.ids() {
            let (node, address) = (cluster.node(id), free_address());
            for topic in [
                "offsets.topic",
                "transaction.state.log",
                "share.coordinator.state.topic",
            ] {
                node.set(&format!("{topic}.num.partitions"), "1");
                node.set(&format!("{topic}.replication.factor"), "1");
            }
            node.set("transaction.state.log.min.isr", "1");
            node.set("group.share.assignment.interval.ms", "0");
            node.set("ottla.metrics.listener", &address.to_string());
            metrics.push(address);
        }
        cluster.spawn_all();
        cluster.wait_until_whole().await;
        Unreplicated { cluster, metrics }
    }

    /// Creates `topic` on another broker than `internal`. Returns the brokers of both.
    pub async fn create_apart(&self, topic: &str, internal: &str) -> (i32, i32) {
        let coordinator = self.cluster.leader(1, internal, 0).await;
        let leader = coordinator % 3 + 1;
        assign(&self.cluster.places(), topic, &[leader]).await;
        (
            self.cluster.leader(coordinator, topic, 0).await,
            coordinator,
        )
    }

    pub fn back_up(&mut self, id: i32) -> TempDir {
        let backup = TempDir::new().expect("a directory");
        self.cluster.node(id).snapshot(&backup.path().join("data"));
        backup
    }

    /// Returns the output of `ottla recover rejoin`.
    pub async fn rejoin(&mut self, id: i32, backup: &TempDir) -> String {
        let node = self.cluster.node(id);
        node.terminate().await;
        node.restore(&backup.path().join("data"));
        let output = node.recover("rejoin", &[]);
        node.restart().await;
        let address = self.metrics[id as usize - 1];
        wait_for("readiness", async || {
            let answer = http::get(address, "/health/ready")
                .await
                .expect("a response");
            (answer.status == 200).then_some(()).ok_or(answer.body)
        })
        .await;
        output
    }

    /// Waits until a page of a broker's metrics listener has this text.
    pub async fn shows(&self, id: i32, path: &str, text: &str) {
        wait_for(text, async || {
            let answer = http::get(self.metrics[id as usize - 1], path).await;
            let body = answer.expect("a response").body;
            body.contains(text).then_some(()).ok_or(body)
        })
        .await;
    }
}

pub async fn commit(coordinator: &mut Connection, group: &str, offset: i64, leader_epoch: i32) {
    let partition = OffsetCommitRequestPartition::default()
        .with_committed_offset(offset)
        .with_committed_leader_epoch(leader_epoch)
        .with_committed_metadata(Some(text("kept")));
    let topic = OffsetCommitRequestTopic::default()
        .with_name(text(TOPIC).into())
        .with_partitions(vec![partition]);
    let request = OffsetCommitRequest::default()
        .with_group_id(text(group).into())
        .with_topics(vec![topic]);
    let response = coordinator.call(8, &request).await.expect("a response");
    assert_eq!(response.topics[0].partitions[0].error_code, 0);
}

/// The offset and its leader epoch.
pub async fn committed(coordinator: &mut Connection, group: &str) -> (i64, i32) {
    let request = OffsetFetchRequest::default()
        .with_group_id(text(group).into())
        .with_topics(None);
    let response = coordinator.call(7, &request).await.expect("a response");
    let found = &response.topics[0].partitions[0];
    assert_eq!(found.metadata.as_deref(), Some("kept"));
    (found.committed_offset, found.committed_leader_epoch)
}

#[tokio::test(flavor = "multi_thread")]
async fn offsets_and_sequences_follow_a_restored_and_then_a_recreated_partition() {
    let mut rig = Unreplicated::start().await;
    let places = rig.cluster.places();
    let (id, _) = settled("a coordinator and a producer id", async || {
        let mut any = places.any().await?;
        any.coordinator("any").await?;
        any.init_producer_id().await
    })
    .await;
    let (leader, coordinator) = rig.create_apart(TOPIC, "__consumer_offsets").await;
    // The offset of ten new records, or `None` if they are out of order.
    let produce = async |sequence| {
        settled("Produce", async || {
            let batch = Batch::filled(10, 1).by(id, 0, sequence).encode();
            let mut leader = places.leader(TOPIC, 0).await?;
            let mut answer = leader.produce(TOPIC, 0, batch.clone()).await?;
            if answer.error_code == code::NOT_LEADER_OR_FOLLOWER {
                answer = leader.produce(TOPIC, 0, batch).await?;
            }
            match answer.error_code {
                code::OUT_OF_ORDER_SEQUENCE_NUMBER => Ok(None),
                code => checked("Produce", code, Some(answer.base_offset)),
            }
        })
        .await
    };
    assert_eq!(produce(0).await, Some(0));
    let backup = rig.back_up(leader);
    assert_eq!(produce(10).await, Some(10));
    let (epoch, _) = position(&places, TOPIC, 0).await;
    let groups = &mut rig.cluster.connect(coordinator).await;
    groups.commit("first", TOPIC, 0, 0).await.expect("a commit");
    commit(groups, "behind", 5, epoch).await;
    commit(groups, "with", 20, epoch).await;
    commit(groups, "without", 20, -1).await;

    rig.rejoin(leader, &backup).await;
    // Rules and the registry recognise a recovery by this gap.
    assert!(position(&places, TOPIC, 0).await.0 >= epoch + (1 << 16));
    assert_eq!(produce(0).await, Some(0), "a retry");
    let early = Batch::filled(10, 1).by(id, 0, 30).encode();
    let early = rig
        .cluster
        .connect(leader)
        .await
        .produce(TOPIC, 0, early)
        .await;
    assert_eq!(
        early.expect("a response").error_code,
        code::NOT_LEADER_OR_FOLLOWER,
        "a batch that would overtake the next one"
    );
    assert_eq!(produce(20).await, Some(10), "the gap of the lost batch");
    assert_eq!(produce(40).await, None, "another gap");
    assert_eq!(produce(30).await, Some(20));
    rig.shows(coordinator, "/recoveries", "t-0: end_offset=10 ")
        .await;
    for _ in 0..2 {
        assert_eq!(committed(groups, "behind").await, (5, epoch));
        assert_eq!(committed(groups, "with").await, (10, -1));
        assert_eq!(committed(groups, "without").await, (10, -1));
    }
    let line = r#"t-0: moved consumer group "without" back from offset 20 to 10"#;
    rig.shows(coordinator, "/recoveries", line).await;
    rig.shows(
        coordinator,
        "/metrics",
        "ottla_recovery_corrections_total 2\n",
    )
    .await;
    wait_for_log(rig.cluster.node(coordinator), "back from offset 20 to 10").await;
    commit(groups, "without", 20, -1).await;
    assert_eq!(committed(groups, "without").await, (20, -1));

    let node = rig.cluster.node(leader);
    node.terminate().await;
    node.wipe();
    node.set("ottla.storage.accept.loss", "true");
    node.restart().await;
    rig.shows(coordinator, "/recoveries", "t-0: end_offset=0 ")
        .await;
    for group in ["behind", "with", "without"] {
        assert_eq!(committed(groups, group).await, (0, -1));
    }
}
