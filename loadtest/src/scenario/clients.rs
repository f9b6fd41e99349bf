//! The choice of client, and what the real clients have in common.

use std::sync::Arc;
use std::time::Duration;

use rdkafka::consumer::BaseConsumer;
use tokio::task::JoinSet;

use super::java::Java;
use super::librdkafka;
use super::load::{LoadPlan, Rate};
use super::reader::{self, Read, ReadPlan};
use super::shape::Schedule;
use crate::client::access::IDEMPOTENCE;
use crate::client::cluster::Topic;
use crate::compare::kafka::KAFKA_VERSION;
use crate::error::Result;

/// Both real clients' limit on the requests in flight per connection of an idempotent producer.
const IDEMPOTENT_IN_FLIGHT: usize = 5;
/// The largest value of `ProducerSettings::sleep_min`.
const PACING_TICK: Duration = Duration::from_micros(250);

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Client {
    /// The built-in client, which uses the least CPU
    Own,
    /// librdkafka
    Librdkafka,
    /// Apache Kafka's Java client; needs a JDK and Maven
    Java,
}

impl Client {
    pub fn name(self) -> String {
        match self {
            Client::Own => "harness".into(),
            Client::Librdkafka => format!("librdkafka {}", rdkafka::util::get_rdkafka_version().1),
            Client::Java => format!("Java kafka-clients {KAFKA_VERSION}"),
        }
    }

    /// A real client has its own threads and builds its own batches.
    pub fn is_real(self) -> bool {
        self != Client::Own
    }
}

/// How a plan configures the producers of either real client.
pub struct ProducerSettings {
    pub is_idempotent: bool,
    /// Requests per connection.
    pub in_flight: usize,
    /// The application sends a record only after the previous one is acknowledged.
    pub waits_for_each: bool,
    /// The shortest sleep of a producer that is ahead of its schedule. At high rates, waking for every record would
    /// take much of a core, and the records would then wait for `linger.ms` anyway.
    pub sleep_min: Duration,
    /// Per producer.
    pub records: u64,
    /// Keys that both clients know. The user's properties override them.
    pub properties: Vec<(&'static str, String)>,
}

impl ProducerSettings {
    pub fn new(plan: &LoadPlan) -> ProducerSettings {
        // On by default with `acks=all`: otherwise retries may duplicate or reorder records, which fails verification.
        let property = plan.target.access.properties.get(IDEMPOTENCE);
        let default = plan.idempotent || plan.acks == -1;
        let is_idempotent = property.map_or(default, |value| value.eq_ignore_ascii_case("true"));
        let in_flight = match is_idempotent {
            true => plan.in_flight.min(IDEMPOTENT_IN_FLIGHT),
            false => plan.in_flight,
        };
        let waits_for_each = plan.in_flight == 1;
        let mut properties = vec![
            ("acks", plan.acks.to_string()),
            (IDEMPOTENCE, is_idempotent.to_string()),
            (
                "max.in.flight.requests.per.connection",
                in_flight.to_string(),
            ),
        ];
        // A waiting producer's batches have one record whatever their limit.
        if let Some(bytes) = plan.batch_bytes.filter(|_| !waits_for_each) {
            properties.push(("batch.size", bytes.to_string()));
        }
        if waits_for_each || plan.rate != Rate::Max {
            properties.push(("linger.ms", plan.linger.as_millis().to_string()));
        }
        let producers = plan.connections as u64;
        ProducerSettings {
            is_idempotent,
            in_flight,
            waits_for_each,
            sleep_min: (plan.linger / 4).min(PACING_TICK),
            records: plan
                .records_max
                .map_or(u64::MAX, |all| all.div_ceil(producers)),
            properties,
        }
    }
}

/// When the records of a real client's producer are due; `None` in a closed loop.
pub fn schedule(plan: &LoadPlan, producer: usize) -> Option<Schedule> {
    let rate = match plan.rate {
        Rate::Max => return None,
        Rate::BytesPerSecond(rate) => rate / plan.mean_record_bytes(),
        Rate::RecordsPerSecond(rate) => rate,
    };
    let count = plan.connections as f64;
    let interval = Duration::from_secs_f64(count / rate);
    Some(Schedule {
        first: interval.mul_f64(producer as f64 / count),
        interval,
        shape: plan.shape.clone(),
    })
}

/// A consumer of all partitions that has not read yet. Those of real clients are already connected.
pub enum Consumer {
    Own,
    Librdkafka(BaseConsumer),
    /// The process, and the consumer's number in it.
    Java(Arc<Java>, usize),
}

impl Consumer {
    /// `java` is the process of `Client::Java`, which must have at least `count` consumers.
    pub async fn connect(
        client: Client,
        java: Option<&Arc<Java>>,
        bootstrap: &str,
        topic: &Topic,
        count: usize,
    ) -> Result<Vec<Consumer>> {
        Ok(match java {
            Some(java) => (0..count)
                .map(|n| Consumer::Java(java.clone(), n))
                .collect(),
            None if client == Client::Librdkafka && count > 0 => {
                let connected = librdkafka::connect_consumers(bootstrap, topic, count).await?;
                connected.into_iter().map(Consumer::Librdkafka).collect()
            }
            None => (0..count).map(|_| Consumer::Own).collect(),
        })
    }

    pub fn spawn(
        self,
        tasks: &mut JoinSet<Result<Read>>,
        topic: &Topic,
        from: &[i64],
        plan: &ReadPlan,
    ) {
        match self {
            Consumer::Own => reader::spawn(tasks, topic, from, plan),
            Consumer::Librdkafka(consumer) => {
                librdkafka::spawn_reader(tasks, consumer, topic, from, plan);
            }
            Consumer::Java(java, number) => {
                let ends = plan.ends.clone();
                tasks.spawn(async move { java.read_to(number, &ends).await.map(|()| Read::new()) });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Cli;

    #[test]
    fn only_bulk_producers_keep_the_default_linger() {
        for (line, linger_ms, batch_size) in [
            ("produce", None, None),
            ("produce --batch-bytes=500", None, Some("500")),
            ("latency", Some("0"), None),
            ("many-producers", Some("0"), None),
            ("end-to-end", Some("1"), None),
            ("end-to-end --linger-ms=0", Some("0"), None),
        ] {
            let words = format!("x {line} --client=java");
            let cli = Cli::parse_with_defaults(words.split(' ')).unwrap();
            let plan = crate::scenario::stream(&cli.scenario).unwrap().unwrap();
            let properties = ProducerSettings::new(&plan).properties;
            let get = |key| properties.iter().find(|(known, _)| *known == key);
            let found = ["linger.ms", "batch.size"].map(|key| get(key).map(|(_, v)| v.as_str()));
            assert_eq!(found, [linger_ms, batch_size], "{line}");
        }
    }
}
