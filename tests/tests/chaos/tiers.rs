//! Tiered storage in a round: records leave the local disks within moments, so most reads need the bucket.

use std::time::Duration;

use ottla_tests::cluster::wait_for;
use ottla_tests::load::Shape;
use ottla_tests::proxy::Proxy;
use ottla_tests::random::Random;

use super::SHAPE;
use super::hosts::Hosts;
use crate::tiering::bucket::{Bucket, ENDPOINT};

/// More partitions than five brokers have Raft groups, so that every group has tiered records.
pub const TIERED_SHAPE: Shape = Shape {
    partitions: 12,
    ..SHAPE
};
const STALL: Duration = Duration::from_secs(5);
const LIST_OFFSETS: i16 = 8;
const EARLIEST_LOCAL: i64 = -4;
const TOPIC_CONFIGS: &[(&str, &str)] = &[
    ("remote.storage.enable", "true"),
    ("segment.bytes", "262144"),
    ("segment.ms", "2000"),
    ("local.retention.ms", "500"),
];

/// The bucket of all nodes.
pub struct Tiers {
    /// In front of SeaweedFS.
    proxy: Option<Proxy>,
    _bucket: Bucket,
}

impl Tiers {
    /// Call it before the nodes start. A directory has no faults of its own, but needs no server.
    pub async fn configure(hosts: &mut Hosts, is_s3: bool) -> Tiers {
        let (bucket, proxy) = if is_s3 {
            let bucket = Bucket::s3();
            let (host, server) = (hosts.network.clients(), bucket.seaweed().address());
            (bucket, Some(Proxy::start_at(host, server, STALL).await))
        } else {
            (Bucket::directory(), None)
        };
        for id in hosts.ids() {
            for process in hosts.cluster.on_host(id) {
                bucket.configure(process);
                if let Some(proxy) = &proxy {
                    process.set(ENDPOINT, &proxy.url());
                }
                process.set_all([
                    ("remote.log.storage.system.enable", "true"),
                    ("remote.log.manager.task.interval.ms", "500"),
                    ("ottla.remote.backup.interval.ms", "5000"),
                ]);
            }
        }
        Tiers {
            proxy,
            _bucket: bucket,
        }
    }

    /// From now on, some requests are refused, cut or stalled, or are applied and lose their response.
    pub fn begin_faults(&self, random: Random) {
        if let Some(proxy) = &self.proxy {
            proxy.set_random_troubles(random);
        }
    }

    pub fn end_faults(&self) {
        if let Some(proxy) = &self.proxy {
            proxy.calm();
            println!("faults of the bucket: {:?}", proxy.made());
        }
    }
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

/// Waits until every partition of a topic of [`TIERED_SHAPE`] has records that are only in the bucket.
pub async fn wait_for_local_deletion(hosts: &Hosts, topic: &str) {
    for partition in 0..TIERED_SHAPE.partitions {
        wait_for("records have left the local disks", async || {
            let local_start = async {
                let mut leader = hosts.places().leader(topic, partition).await?;
                leader
                    .list_offset_at(LIST_OFFSETS, topic, partition, EARLIEST_LOCAL)
                    .await
            };
            match local_start.await.map(|found| found.offset) {
                Ok(1..) => Ok(()),
                other => Err(format!("partition {partition}: {other:?}")),
            }
        })
        .await;
    }
}
