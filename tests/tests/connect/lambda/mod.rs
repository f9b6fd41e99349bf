//! The Lambda sink against a scripted endpoint, and against AWS's runtime emulator.

mod batches;
mod confluent;
mod emulator;
mod events;
mod failures;

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ottla_tests::broker::Broker;
use ottla_tests::client::{Connection, Topic};
use rdkafka::ClientConfig;
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use serde_json::{Value, json};

use super::scripted::{Request, serve_with_headers};
use super::search::NOON_MS;
use super::worker::Worker;

const SECRET: &str = "dummy-secret";

/// How the scripted Lambda responds.
#[derive(Clone, Copy)]
pub enum Reply {
    Succeed,
    /// The function fails with this error type.
    Raise(&'static str),
    /// The function returns this for the event.
    Return(fn(&Value) -> Value),
    /// Lambda queues the event.
    Queue,
    /// Lambda rejects the request with this status and error code.
    Reject(u16, &'static str),
}

#[derive(Clone)]
pub struct Invocation {
    pub request: Request,
    event: Value,
    pub has_succeeded: bool,
}

impl Invocation {
    /// The offsets of this partition, such as `payments-0`.
    pub fn offsets(&self, partition: &str) -> Vec<i64> {
        let records = self.event["records"][partition].as_array().into_iter();
        let offsets = records.flatten().map(|record| record["offset"].as_i64());
        offsets.map(|offset| offset.expect("an offset")).collect()
    }
}

pub struct Lambda {
    address: SocketAddr,
    invocations: Arc<Mutex<Vec<Invocation>>>,
}

impl Lambda {
    pub fn start(mut script: impl FnMut(&Invocation) -> Reply + Send + 'static) -> Lambda {
        let invocations = Arc::new(Mutex::new(Vec::new()));
        let shared = invocations.clone();
        let address = serve_with_headers(move |request| {
            let mut invocation = Invocation {
                event: serde_json::from_str(&request.body).expect("JSON"),
                request,
                has_succeeded: false,
            };
            let reply = script(&invocation);
            invocation.has_succeeded = matches!(reply, Reply::Succeed);
            shared.lock().expect("no panic").push(invocation.clone());
            let (status, header, body) = match reply {
                Reply::Succeed => (200, ("x-amz-executed-version", "$LATEST"), Value::Null),
                Reply::Return(result) => (
                    200,
                    ("x-amz-executed-version", "$LATEST"),
                    result(&invocation.event),
                ),
                Reply::Queue => (202, ("x-amzn-requestid", "1"), Value::Null),
                Reply::Raise(kind) => {
                    let error = json!({"errorType": kind, "errorMessage": "card 4111"});
                    (200, ("x-amz-function-error", "Unhandled"), error)
                }
                Reply::Reject(status, code) => (
                    status,
                    ("x-amzn-errortype", code),
                    json!({"Message": "Scripted"}),
                ),
            };
            Some((status, vec![header], body.to_string()))
        });
        Lambda {
            address,
            invocations,
        }
    }

    pub fn invocations(&self) -> Vec<Invocation> {
        self.invocations.lock().expect("no panic").clone()
    }

    /// The partition's offsets in the successful invocations, in their order.
    fn processed(&self, partition: &str) -> Vec<i64> {
        let succeeded = self.invocations().into_iter().filter(|i| i.has_succeeded);
        succeeded.flat_map(|i| i.offsets(partition)).collect()
    }

    /// The sink's own keys for a function at this endpoint.
    pub fn keys(&self, function: &str) -> String {
        keys(self.address, function)
    }

    /// Its function has its name. Later lines of `more` override the defaults.
    fn connector(&self, name: &str, more: &str) -> String {
        format!("name={name}\ntopics=payments\n{}{more}", self.keys(name))
    }
}

fn keys(endpoint: SocketAddr, function: &str) -> String {
    format!(
        "connector.class=io.ottla.connect.LambdaSinkConnector\naws.lambda.function.name={function}\n\
         aws.lambda.region=eu-west-1\naws.lambda.endpoint=http://{endpoint}\nretry.backoff.ms=5\n\
         aws.access.key.id=dummy-id\naws.secret.access.key={SECRET}\n"
    )
}

fn dead_letters(topic: &str) -> String {
    format!(
        "errors.tolerance=all\nerrors.deadletterqueue.topic.name={topic}\n\
         errors.deadletterqueue.topic.replication.factor=1\n"
    )
}

fn started(broker: &Broker, connectors: &[String]) -> Worker {
    let restart = [("ottla.connect.restart.delay.ms", "100")];
    let mut worker = Worker::prepare(broker.address, &restart, connectors);
    worker.environment = vec![("AWS_EC2_METADATA_DISABLED".into(), "true".into())];
    worker.start();
    worker
}

/// Keeps the old records of these tests, and accepts those that Lambda does not.
async fn broker() -> Broker {
    Broker::start_with(&[("log.retention.ms", "-1"), ("message.max.bytes", "8000000")]).await
}

#[derive(Default)]
struct Record {
    partition: i32,
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
    headers: Vec<(&'static str, Option<&'static [u8]>)>,
}

impl Record {
    fn of(value: impl Into<Vec<u8>>) -> Record {
        Record {
            value: Some(value.into()),
            ..Record::default()
        }
    }
}

fn numbered(count: usize) -> Vec<Record> {
    (0..count).map(|n| Record::of(n.to_string())).collect()
}

/// Creates the topic with these records. Each partition gets one record batch, if its records fit.
async fn topic(broker: &Broker, name: &str, configs: &[(&str, &str)], records: &[Record]) {
    let mut connection = Connection::open(broker.address)
        .await
        .expect("a connection");
    let partitions = records
        .iter()
        .map(|r| r.partition + 1)
        .max()
        .expect("records");
    let topic = Topic {
        name,
        partitions,
        configs,
    };
    connection.create_topic(topic).await.expect("a topic");
    let producer: BaseProducer = ClientConfig::new()
        .set("bootstrap.servers", broker.address.to_string())
        .set("enable.idempotence", "true")
        .set("message.max.bytes", "8000000")
        .set("linger.ms", "60000")
        .create()
        .expect("a producer");
    for record in records {
        let headers = record.headers.iter();
        let headers = headers.fold(OwnedHeaders::new(), |all, &(key, value)| {
            all.insert(Header { key, value })
        });
        let mut message = BaseRecord::<[u8], [u8]>::to(name)
            .partition(record.partition)
            .timestamp(NOON_MS)
            .headers(headers);
        (message.key, message.payload) = (record.key.as_deref(), record.value.as_deref());
        producer
            .send(message)
            .map_err(|(error, _)| error)
            .expect("room in the queue");
    }
    producer
        .flush(Duration::from_secs(60))
        .expect("the records are sent");
}

/// The timeout of the test catches a condition that never holds.
async fn until(mut holds: impl FnMut() -> bool) {
    while !holds() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}
