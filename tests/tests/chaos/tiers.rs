//! Tiered storage in a round: records leave the local disks within moments, so most reads need the bucket.

use ottla_tests::cluster::wait_for;
use tempfile::TempDir;

use super::hosts::Hosts;

const LIST_OFFSETS: i16 = 8;
const EARLIEST_LOCAL: i64 = -4;
const TOPIC_CONFIGS: &[(&str, &str)] = &[
    ("remote.storage.enable", "true"),
    ("segment.bytes", "262144"),
    ("segment.ms", "2000"),
    ("local.retention.ms", "500"),
];

/// Gives all nodes one directory as their bucket. Call it before they start.
pub fn configure(hosts: &mut Hosts) -> TempDir {
    let bucket = TempDir::new().expect("a directory");
    let root = bucket.path().to_str().expect("a UTF-8 path");
    for id in hosts.ids() {
        for process in hosts.cluster.on_host(id) {
            process.set_all([
                ("remote.log.storage.system.enable", "true"),
                ("remote.log.manager.task.interval.ms", "500"),
                ("rsm.config.storage.root", root),
                ("ottla.remote.backup.interval.ms", "5000"),
            ]);
        }
    }
    bucket
}

pub async fn enable(hosts: &Hosts, topics: &[&str]) {
    let mut connection = hosts.places().any().await.expect("a broker is up");
    for topic in topics {
        for (key, value) in TOPIC_CONFIGS {
            let altered = connection.alter_topic(topic, key, value).await;
            altered.expect("the topic is tiered");
        }
    }
}

/// Fails if the round has tested only the local tier.
pub async fn wait_for_local_deletion(hosts: &Hosts, topic: &str) {
    wait_for("records have left the local disks", async || {
        let local_start = async {
            let mut leader = hosts.places().leader(topic, 0).await?;
            leader
                .list_offset_at(LIST_OFFSETS, topic, 0, EARLIEST_LOCAL)
                .await
        };
        match local_start.await.map(|found| found.offset) {
            Ok(1..) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
}
