//! The SNS sink: publishes each record as a message to a standard or FIFO topic of Amazon SNS.
//!
//! | file | contents |
//! | --- | --- |
//! | `keys.rs` | the configuration keys |
//! | `topic.rs` | the topic's ARN |
//! | `message.rs` | a record's body, subject, attributes, group and deduplication ID |
//! | `publish.rs` | batching, ordering and retries |
//! | `response.rs` | what a response says about each message |

mod keys;
mod message;
mod publish;
mod response;
mod topic;

use std::time::Duration;

use ottla_connect::config::classes::Vendor;
use ottla_connect::errors::tolerates_errors;
use ottla_connect_sdk::sinks::Descriptor;

use keys::tables;
use ottla_connect::config::{Definition, Props, Settings};
use ottla_connect::error::ConnectError;
use ottla_connect::sink::SinkTask;
use ottla_connect_sdk::clients::aws;
use ottla_connect_sdk::clients::egress_policy::{Guard, trace};
use ottla_connect_sdk::clients::http::{Cluster, Connection, Retries, Signer};
use ottla_connect_sdk::sinks::context::{self, Surroundings};
use ottla_connect_sdk::sinks::in_flight::{Limits, RequestSink};

use crate::aws_access::credentials;
use message::Mapping;
use publish::Publisher;
use topic::Topic;

/// Records that are published, in several rounds, before their offsets can be committed.
const RECORDS_TOGETHER_MIN: usize = 100;
const BUFFERED_BYTES_MAX: usize = 64 << 20;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Well below the five minutes for which a FIFO topic deduplicates.
const READ_TIMEOUT: Duration = Duration::from_secs(15);

fn publisher(props: &Props, settings: &Settings, guard: &Guard) -> Result<Publisher, ConnectError> {
    let topic = Topic::parse(settings.required_text("sns.topic.arn"));
    let topic = topic.map_err(|e| ConnectError::config(format!("sns.topic.arn: {e}")))?;
    let address = match settings.text("sns.endpoint") {
        None | Some("") => aws::endpoint("sns", &topic.region)?,
        Some(given) => given.to_owned(),
    };
    let url = guard.check(&address);
    let url = url.map_err(|e| ConnectError::config(format!("sns.endpoint: {e}")))?;
    let client = guard.builder().connect_timeout(CONNECT_TIMEOUT).build();
    Ok(Publisher {
        endpoint: Cluster::new(Connection {
            client: client.map_err(|e| ConnectError::config(trace(&e)))?,
            urls: vec![url],
            authorization: None,
            signer: Some(Signer {
                credentials: credentials(settings, &topic.region, guard)?,
                service: "sns".into(),
                region: topic.region.clone(),
            }),
            gzip: false,
            read_timeout: READ_TIMEOUT,
        }),
        mapping: Mapping::of(settings, topic.is_fifo)?,
        topic,
        batch_max: settings.long("batch.max.size") as usize,
        requests_max: settings.long("max.in.flight.requests") as usize,
        skips_bad_records: tolerates_errors(props),
        retries: Retries::of(settings),
        connector: props.get("name").cloned().unwrap_or_default(),
    })
}

/// Describes the SNS sink.
pub struct SnsConnector;

impl Descriptor for SnsConnector {
    fn classes(&self) -> &'static [(&'static str, Vendor)] {
        &[("io.ottla.connect.SnsSinkConnector", Vendor::Ottla)]
    }

    fn keys(&self, _: Vendor) -> Vec<&'static [Definition]> {
        tables()
    }

    fn check(&self, _: Vendor, props: &Props, guard: &Guard) -> Result<(), ConnectError> {
        check(props, guard)
    }

    fn build(
        &self,
        _: Vendor,
        props: &Props,
        context: Surroundings,
    ) -> Result<Box<dyn SinkTask>, ConnectError> {
        build(props, context)
    }
}

/// Checks the keys in combination.
fn check(props: &Props, guard: &Guard) -> Result<(), ConnectError> {
    let settings = context::settings(&tables(), props)?;
    publisher(props, &settings, guard).map(|_| ())
}

fn build(props: &Props, around: Surroundings) -> Result<Box<dyn SinkTask>, ConnectError> {
    let settings = context::settings(&tables(), props)?;
    let mut publisher = publisher(props, &settings, &around.guard)?;
    publisher.retries.count = around.retries.clone();
    publisher.retries.requests = around.requests.clone();
    let limits = Limits {
        // The publisher sends concurrent requests itself, where that keeps the order.
        in_flight: 1,
        buffered_records: settings.long("max.outstanding.records") as usize,
        buffered_bytes: BUFFERED_BYTES_MAX,
    };
    let records_max = RECORDS_TOGETHER_MIN.max(publisher.batch_max * publisher.requests_max);
    let streak_max = settings.long("ottla.max.consecutive.rejections") as usize;
    let sink = RequestSink::new(publisher, limits, records_max, streak_max, around);
    Ok(Box::new(sink))
}
