//! What a user with some of the permissions sees: mixed requests, filtered listings and changes of ACLs.
//!
//! The tests on a [`Scene`] also run against Apache Kafka, as the matrix does.

mod cluster;
mod groups;
mod topics;
mod transactions;

use kafka_protocol::messages::{GroupId, TopicName};
use kafka_protocol::protocol::StrBytes;
use ottla_tests::batch::Batch;
use ottla_tests::client::{Connection, Topic, checked, text};
use ottla_tests::places::settled;
use ottla_tests::security::{ADMIN, Operation, Resource, allowing};
use uuid::Uuid;

use super::matrix::server::Server;

const TEST_SECONDS: u64 = 180;
/// Names of topics, groups and transactional ids. `CLOSED` sorts first.
const OPEN: &str = "open";
const CLOSED: &str = "closed";

/// A broker with the topics [`OPEN`] and [`CLOSED`], each with one partition and one record.
struct Scene {
    server: Server,
    admin: Connection,
    alice: Connection,
    open_id: Uuid,
    closed_id: Uuid,
}

impl Scene {
    async fn start(settings: &[(&str, &str)], acls: &[(Operation, Resource<'_>)]) -> Scene {
        let server = Server::start(settings).await;
        let mut admin = server.connect(ADMIN).await;
        let mut ids = Vec::new();
        for name in [OPEN, CLOSED] {
            ids.push(admin.create_topic(one_partition(name)).await.unwrap());
            settled("the first record", async || {
                let records = Batch::filled(1, 10).encode();
                let produced = server
                    .connect(ADMIN)
                    .await
                    .produce(name, 0, records)
                    .await?;
                checked("Produce", produced.error_code, ())
            })
            .await;
        }
        let scene = Scene {
            alice: server.connect("alice").await,
            server,
            admin,
            open_id: ids[0],
            closed_id: ids[1],
        };
        scene.grant(acls).await;
        scene
    }

    async fn grant(&self, acls: &[(Operation, Resource<'_>)]) {
        let acls = acls
            .iter()
            .map(|(operation, resource)| allowing("alice", *operation, *resource));
        self.server.grant(&acls.collect::<Vec<_>>()).await;
    }

    /// Commits an offset as the super user, once the group has a coordinator.
    async fn commit(&self, group: &str, topic: &str, offset: i64) {
        settled("a commit", async || {
            let mut admin = self.server.connect(ADMIN).await;
            admin.coordinator(group).await?;
            admin.commit(group, topic, 0, offset).await
        })
        .await;
    }
}

fn one_partition(name: &str) -> Topic<'_> {
    Topic {
        name,
        partitions: 1,
        configs: &[],
    }
}

fn topic(name: &str) -> TopicName {
    TopicName(text(name))
}

fn group(id: &str) -> GroupId {
    GroupId(text(id))
}

/// One item for [`CLOSED`] and one for [`OPEN`].
fn both<T>(item: impl Fn(&'static str) -> T) -> Vec<T> {
    vec![item(CLOSED), item(OPEN)]
}

/// Asserts that a response has exactly these results, in any order.
#[track_caller]
fn assert_results<'a, T: Ord + std::fmt::Debug>(
    found: impl IntoIterator<Item = (&'a StrBytes, T)>,
    expected: impl IntoIterator<Item = (&'a str, T)>,
) {
    let mut found: Vec<_> = found
        .into_iter()
        .map(|(name, result)| (name.as_str(), result))
        .collect();
    let mut expected: Vec<_> = expected.into_iter().collect();
    found.sort();
    expected.sort();
    assert_eq!(found, expected);
}

/// The bit field of authorized operations.
fn bits(operations: &[Operation]) -> i32 {
    operations
        .iter()
        .map(|operation| 1 << *operation as i32)
        .sum()
}
