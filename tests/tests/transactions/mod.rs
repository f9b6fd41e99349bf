//! Transactions over the raw protocol. With `OTTLA_REFERENCE=host:port`, every test outside `changes`,
//! `durability`, `recovery` and `limits` runs against Apache Kafka instead.

mod admin;
mod changes;
mod durability;
mod errors;
mod histories;
mod limits;
mod offsets;
mod reads;
mod recovery;
mod retries;

use std::cell::Cell;
use std::fmt::Debug;
use std::net::SocketAddr;
use std::panic::Location;

use kafka_protocol::messages::describe_transactions_response::TransactionState;
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{DescribeTransactionsRequest, ListOffsetsRequest};
use ottla_tests::broker::{Broker, is_reference};
use ottla_tests::client::{CALL_WAIT, Connection, FetchAsk, Topic, text};
use ottla_tests::cluster::wait_for;
use ottla_tests::history::Recorder;
use ottla_tests::workload::{
    self, PARTITIONS, READ_COMMITTED, Session, Target, Tcp, Versions, delivered,
};
use uuid::Uuid;

type Producer = workload::Producer<Tcp>;

const ALL_VERSIONS: [Versions; 4] = [
    Versions::OLDEST,
    Versions::FENCED,
    Versions::CLASSIC,
    Versions::V2,
];
const BOTH_PROTOCOLS: [Versions; 2] = [Versions::CLASSIC, Versions::V2];
const COMMIT: bool = true;
const ABORT: bool = false;
const READ_UNCOMMITTED: i8 = 0;
const LATEST: i64 = -1;

const SETTINGS: &[(&str, &str)] = &[
    ("transaction.state.log.num.partitions", "2"),
    ("transaction.state.log.replication.factor", "1"),
    ("transaction.state.log.min.isr", "1"),
    ("group.consumer.assignment.interval.ms", "0"),
];

async fn start_broker() -> Broker {
    match is_reference() {
        true => Broker::start().await,
        false => Broker::start_with(SETTINGS).await,
    }
}

/// A new topic and a client for it. A failed expectation fails the test when the bench is dropped, so that one run
/// shows every difference.
struct Bench {
    session: Session<Tcp>,
    address: SocketAddr,
    topic: String,
    /// Printed with a failed expectation.
    case: String,
    failures: Cell<u32>,
}

impl Drop for Bench {
    fn drop(&mut self) {
        let failures = self.failures.get();
        assert!(
            failures == 0 || std::thread::panicking(),
            "{failures} expectations failed"
        );
    }
}

impl Bench {
    /// Does not create the topic.
    fn connect(brokers: &[SocketAddr]) -> Bench {
        let transport = Tcp::new(brokers, CALL_WAIT, &Recorder::default());
        Bench {
            session: Session::new(transport, 0, 0),
            address: brokers[0],
            topic: format!("topic-{}", Uuid::new_v4()),
            case: String::new(),
            failures: Cell::new(0),
        }
    }

    async fn on(broker: &Broker) -> Bench {
        let bench = Bench::connect(&[broker.address]);
        bench.create_topic(&[]).await;
        bench
    }

    async fn connection(&self) -> Connection {
        Connection::open(self.address)
            .await
            .expect("the broker is up")
    }

    async fn create_topic(&self, configs: &[(&str, &str)]) {
        let topic = Topic {
            name: &self.topic,
            partitions: PARTITIONS,
            configs,
        };
        self.connection()
            .await
            .create_topic(topic)
            .await
            .expect("a topic");
    }

    #[track_caller]
    fn expect<T: PartialEq<U> + Debug, U: Debug>(&self, actual: T, expected: U) {
        if actual != expected {
            let (at, case) = (Location::caller(), &self.case);
            eprintln!("{at}: {case}: got {actual:?}, expected {expected:?}");
            self.failures.set(self.failures.get() + 1);
        }
    }

    /// A producer with a new transactional id, before InitProducerId.
    fn uninitialized(&self, versions: Versions) -> Producer {
        let id = format!("id-{}", Uuid::new_v4());
        Producer::new(self.session.clone(), versions, &self.topic, &id)
    }

    async fn producer(&mut self, versions: Versions) -> Producer {
        self.case = format!("{versions:?}");
        let mut producer = self.uninitialized(versions);
        assert_eq!(producer.init().await, 0, "InitProducerId");
        producer
    }

    /// Also the name of the test's group.
    fn group(&self) -> String {
        self.topic.clone()
    }

    fn leader(&self, partition: i32) -> Target {
        Target::Leader(self.topic.clone(), partition)
    }

    async fn fetch(&self, partition: i32, offset: i64, isolation: i8) -> PartitionData {
        let ask = FetchAsk::of(&self.topic, partition, offset);
        let (code, data) = self.session.clone().fetch(ask, isolation).await;
        assert_eq!(code, 0, "Fetch");
        data
    }

    /// The values that a `read_committed` consumer gets from this offset on, separated by spaces.
    async fn committed(&self, partition: i32, mut offset: i64) -> String {
        let mut values = Vec::new();
        loop {
            // The response is empty if compaction removed batches during the read.
            let (records, next) = wait_for("batches below the last stable offset", async || {
                let data = self.fetch(partition, offset, READ_COMMITTED).await;
                let (records, next) = delivered(&data, offset).expect("valid batches");
                if next == offset && offset < data.last_stable_offset {
                    return Err(format!("an empty response at offset {offset}"));
                }
                Ok((records, next))
            })
            .await;
            let text = |value: &[u8]| String::from_utf8_lossy(value).into_owned();
            values.extend(
                records
                    .iter()
                    .filter_map(|(_, r)| r.value.as_deref().map(text)),
            );
            if next == offset {
                return values.join(" ");
            }
            offset = next;
        }
    }

    async fn list_offset(&self, partition: i32, timestamp: i64, isolation: i8) -> i64 {
        let asked = ListOffsetsPartition::default()
            .with_partition_index(partition)
            .with_timestamp(timestamp);
        let topic = ListOffsetsTopic::default()
            .with_name(text(&self.topic).into())
            .with_partitions(vec![asked]);
        let request = ListOffsetsRequest::default()
            .with_replica_id((-1).into())
            .with_isolation_level(isolation)
            .with_topics(vec![topic]);
        let (code, response) = self
            .session
            .clone()
            .call(&self.leader(partition), 7, &request)
            .await;
        assert_eq!(code, 0, "ListOffsets");
        response.topics[0].partitions[0].offset
    }

    /// The last stable offset and the high watermark.
    async fn ends(&self, partition: i32) -> (i64, i64) {
        let stable = self.list_offset(partition, LATEST, READ_COMMITTED).await;
        (
            stable,
            self.list_offset(partition, LATEST, READ_UNCOMMITTED).await,
        )
    }

    /// The error code and the group's offset.
    async fn offset(&self, require_stable: bool) -> (i16, i64) {
        let mut session = self.session.clone();
        session
            .fetch_offset(&self.group(), &self.topic, require_stable)
            .await
    }
}

async fn describe(producer: &Producer) -> TransactionState {
    let request =
        DescribeTransactionsRequest::default().with_transactional_ids(vec![producer.name()]);
    let mut session = producer.session.clone();
    let (_, mut response) = session.call(&producer.coordinator(), 0, &request).await;
    response.transaction_states.pop().expect("a state")
}

async fn wait_for_state(producer: &Producer, state: &str) {
    wait_for(state, async || match describe(producer).await {
        found if *found.transaction_state == *state => Ok(()),
        found => Err(format!("{found:?}")),
    })
    .await;
}

/// Adds the partition and writes one record. Returns its offset.
async fn write(producer: &mut Producer, partition: i32, value: &'static str) -> i64 {
    assert_eq!(
        producer.add_partition(partition).await,
        0,
        "AddPartitionsToTxn"
    );
    let (code, offset) = producer.produce(partition, value.into()).await;
    assert_eq!(code, 0, "Produce of {value}");
    offset
}

async fn write_offset(producer: &mut Producer, group: &str, offset: i64) {
    assert_eq!(producer.add_offsets(group).await, 0, "AddOffsetsToTxn");
    assert_eq!(
        producer.commit_offset(group, offset).await,
        0,
        "TxnOffsetCommit"
    );
}

/// Ends the transaction and waits until its markers are written.
async fn finish(producer: &mut Producer, commit: bool) {
    assert_eq!(producer.end(commit).await, 0, "EndTxn");
    wait_for_state(
        producer,
        if commit {
            "CompleteCommit"
        } else {
            "CompleteAbort"
        },
    )
    .await;
}
