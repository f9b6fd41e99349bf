//! Share groups (KIP-932) over the raw protocol.
//!
//! The tests that call [`broker`] also run against `OTTLA_REFERENCE`, if that Kafka has [`SETTINGS`] and
//! internal topics with one replica.

mod dead_letters;
mod delivery;
mod durability;
mod fetch_fields;
mod groups;
mod histories;
pub mod member;
mod memory;
mod recovery;

use kafka_protocol::messages::IncrementalAlterConfigsRequest;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use ottla_tests::batch::Batch;
use ottla_tests::broker::{Broker, is_reference};
use ottla_tests::client::{Connection, Topic, checked, text};
use ottla_tests::cluster::wait_for;
use ottla_tests::places::{Places, settled};
use uuid::Uuid;

use member::Member;

const SETTINGS: &[(&str, &str)] = &[
    ("group.share.min.record.lock.duration.ms", "1000"),
    ("group.share.assignment.interval.ms", "0"),
    ("share.coordinator.state.topic.num.partitions", "3"),
    ("offsets.topic.num.partitions", "3"),
];
pub const EARLIEST: (&str, &str) = ("share.auto.offset.reset", "earliest");

const NON_EMPTY_GROUP: i16 = 68;
const INVALID_RECORD_STATE: i16 = 121;
const SHARE_SESSION_NOT_FOUND: i16 = 122;
const INVALID_SHARE_SESSION_EPOCH: i16 = 123;

async fn broker() -> Broker {
    match is_reference() {
        true => Broker::start().await,
        false => Broker::start_with(SETTINGS).await,
    }
}

/// A new topic with one partition, and a new group with the same name.
#[derive(Clone)]
pub struct Queue {
    pub places: Places,
    pub name: String,
    pub topic_id: Uuid,
}

impl Queue {
    async fn new(places: impl Into<Places>, group_configs: &[(&str, &str)]) -> Queue {
        Queue::with_partitions(places, 1, group_configs).await
    }

    async fn with_partitions(
        places: impl Into<Places>,
        partitions: i32,
        group_configs: &[(&str, &str)],
    ) -> Queue {
        let (places, name) = (places.into(), format!("queue-{}", Uuid::new_v4()));
        let mut connection = places.any().await.expect("a connection");
        let topic = Topic {
            name: &name,
            partitions,
            configs: &[],
        };
        let topic_id = connection.create_topic(topic).await.expect("a topic");
        let queue = Queue {
            places,
            name,
            topic_id,
        };
        assert_eq!(queue.configure(group_configs).await, 0);
        queue
    }

    pub async fn configure(&self, configs: &[(&str, &str)]) -> i16 {
        const GROUP_RESOURCE: i8 = 32;
        let config = |(key, value): &(&str, &str)| {
            AlterableConfig::default()
                .with_name(text(key))
                .with_value(Some(text(value)))
        };
        let group = AlterConfigsResource::default()
            .with_resource_type(GROUP_RESOURCE)
            .with_resource_name(text(&self.name));
        let request = IncrementalAlterConfigsRequest::default().with_resources(vec![
            group.with_configs(configs.iter().map(config).collect()),
        ]);
        let response = self
            .places
            .any()
            .await
            .expect("a connection")
            .call(1, &request)
            .await;
        response.expect("a response").responses[0].error_code
    }

    async fn leader(&self) -> Connection {
        settled("the leader", async || {
            self.places.leader(&self.name, 0).await
        })
        .await
    }

    async fn coordinator(&self) -> Connection {
        let address = wait_for("the coordinator", async || {
            let mut any = self.places.any().await.map_err(|error| error.to_string())?;
            any.coordinator(&self.name)
                .await
                .map_err(|error| error.to_string())
        });
        Connection::open(address.await).await.expect("a connection")
    }

    async fn append(&self, batch: &Batch) {
        self.append_to(0, batch).await;
    }

    async fn append_to(&self, partition: i32, batch: &Batch) {
        settled("Produce", async || {
            let mut leader = self.places.leader(&self.name, partition).await?;
            checked(
                "Produce",
                leader
                    .produce(&self.name, partition, batch.encode())
                    .await?
                    .error_code,
                (),
            )
        })
        .await;
    }

    /// Appends one batch for each number of records.
    pub async fn fill(&self, batches: &[usize]) {
        for records in batches {
            self.append(&Batch::filled(*records, 10)).await;
        }
    }

    async fn join(&self) -> Member {
        Member::join(self).await
    }
}
