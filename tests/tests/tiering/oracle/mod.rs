//! Clients see one log. Each scenario runs against Ottla, and against Apache Kafka with `LocalTieredStorage`.

mod configs;
mod reads;

use std::net::SocketAddr;

use ottla_tests::broker::Broker;
use ottla_tests::client::Connection;
use ottla_tests::{installed, within};

use super::{Bucket, Log, SETTINGS, TEST_SECONDS, start, wait_for};
use crate::connect::secure::Kafka;

/// Kafka's smallest segment is 1 MiB. Of this size, an object of Ottla has several chunks.
const SEGMENT_BYTES: usize = 2_500_000;
/// A batch has about 100 KB, and a segment 24 batches.
const VALUE_BYTES: usize = 10_000;
const SEGMENT_BATCHES: usize = 24;

enum Process {
    Ottla(Broker),
    Kafka(Kafka),
}

struct Server {
    process: Process,
    address: SocketAddr,
    bucket: Bucket,
}

impl Server {
    async fn ottla() -> Server {
        let bucket = Bucket::directory();
        let broker = start(&bucket, &[]).await;
        Server {
            address: broker.address,
            process: Process::Ottla(broker),
            bucket,
        }
    }

    async fn real_kafka() -> Server {
        let bucket = Bucket::directory();
        let mut properties = format!(
            "remote.log.storage.manager.class.name=org.apache.kafka.server.log.remote.storage.LocalTieredStorage\n\
             remote.log.storage.manager.class.path={}/*\n\
             rsm.config.dir={}\n\
             remote.log.metadata.manager.listener.name=PLAINTEXT\n\
             rlmm.config.remote.log.metadata.topic.replication.factor=1\n\
             rlmm.config.remote.log.metadata.topic.min.isr=1\n\
             rlmm.config.remote.log.metadata.topic.num.partitions=1\n",
            installed("kafka-tiered").display(),
            bucket.path().display()
        );
        for (key, value) in SETTINGS {
            properties += &format!("{key}={value}\n");
        }
        let kafka = Kafka::start(&properties).await;
        let server = Server {
            address: kafka.plain,
            process: Process::Kafka(kafka),
            bucket,
        };
        wait_for("Kafka's metadata", async || {
            let metadata = server.connect().await.metadata("any").await;
            metadata.map_err(|error| error.to_string())
        })
        .await;
        server
    }

    async fn connect(&self) -> Connection {
        Connection::open(self.address).await.expect("a connection")
    }

    /// Begins a new leader epoch, with empty caches.
    async fn restart(&mut self) {
        match &mut self.process {
            Process::Kafka(kafka) => kafka.restart().await,
            Process::Ottla(broker) => {
                broker.kill9();
                broker.restart().await;
            }
        }
    }

    async fn create(&self, topic: &str, overrides: &[(&str, &str)]) -> Log {
        let bytes = SEGMENT_BYTES.to_string();
        let sizes = [
            ("segment.bytes", &*bytes),
            ("max.message.bytes", &bytes),
            ("segment.ms", "604800000"),
        ];
        let mut log = Log::create(self.address, topic, &[&sizes, overrides].concat()).await;
        log.value_bytes = VALUE_BYTES;
        log
    }
}

macro_rules! scenarios {
    ($module:ident, $server:ident) => {
        scenarios!($module, $server:
            reads::fetches_and_transactions_span_both_tiers,
            reads::time_search_and_delete_records_span_both_tiers,
            configs::topic_configs_are_validated,
            configs::copying_pauses_and_disabling_deletes,
            configs::copy_lag_holds_back_recent_records
        );
    };
    ($module:ident, $server:ident: $($file:ident::$scenario:ident),*) => {
        mod $module {
            use super::*;
            $(
                #[tokio::test(flavor = "multi_thread")]
                async fn $scenario() {
                    let server = Server::$server().await;
                    within(TEST_SECONDS, "the scenario", $file::$scenario(server)).await;
                }
            )*
        }
    };
}

scenarios!(ottla, ottla);
scenarios!(real_kafka_full_only, real_kafka);
