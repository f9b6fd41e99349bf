//! The Lambda sink: invokes an AWS Lambda function with batches of records, in Amazon MSK's event format.
//!
//! | file | contents |
//! | --- | --- |
//! | `keys.rs` | the configuration keys |
//! | `function.rs` | the function's name or ARN |
//! | `event.rs` | the event and its size limit |
//! | `invoke.rs` | ordering, retries and bisection |
//! | `response.rs` | what a response says about an invocation |
//! | `confluent.rs` | the class and keys of Confluent's connector |
//! | `results.rs` | its topic for the function's results |

mod confluent;
mod event;
mod function;
mod invoke;
mod keys;
mod response;
mod results;

use std::time::Duration;

use ottla_connect::config::classes::Vendor;
use ottla_connect::config::{Definition, Props, Settings};
use ottla_connect::error::ConnectError;
use ottla_connect::errors::tolerates_errors;
use ottla_connect::sink::SinkTask;
use ottla_connect_sdk::clients::aws;
use ottla_connect_sdk::clients::egress_policy::{Guard, trace};
use ottla_connect_sdk::clients::http::{Cluster, Connection, Retries, Signer};
use ottla_connect_sdk::clients::proxy::Proxy;
use ottla_connect_sdk::sinks::Descriptor;
use ottla_connect_sdk::sinks::blame::{BatchSize, Policy};
use ottla_connect_sdk::sinks::context::{self, Surroundings};
use ottla_connect_sdk::sinks::in_flight::{Limits, RequestSink};

use crate::aws_access::credentials;
pub use confluent::ConfluentLambdaConnector;
use event::Envelope;
use function::Function;
use invoke::{History, Invoker};
use keys::tables;

const LIMITS: Limits = Limits {
    // One invocation at a time keeps each partition's order.
    in_flight: 1,
    buffered_records: 20_000,
    buffered_bytes: 64 << 20,
};
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// A function can run for 15 minutes, and a NAT gateway drops a connection that is idle for 350 seconds.
const KEEPALIVE: Duration = Duration::from_secs(30);
const RAW_BYTES: &str = "org.apache.kafka.connect.converters.ByteArrayConverter";

/// Describes the Lambda sink.
pub struct LambdaConnector;

impl Descriptor for LambdaConnector {
    fn classes(&self) -> &'static [(&'static str, Vendor)] {
        &[("io.ottla.connect.LambdaSinkConnector", Vendor::Ottla)]
    }

    fn keys(&self, _: Vendor) -> Vec<&'static [Definition]> {
        tables()
    }

    /// MSK passes on a record's bytes, so the worker's converters do not apply.
    fn effective(&self, props: &Props) -> Result<Props, ConnectError> {
        let mut props = props.clone();
        for key in ["key.converter", "value.converter", "header.converter"] {
            if !props.contains_key(key) {
                props.retain(|name, _| !name.starts_with(key));
                props.insert(key.into(), RAW_BYTES.into());
            }
        }
        Ok(props)
    }

    fn check(&self, _: Vendor, props: &Props, guard: &Guard) -> Result<(), ConnectError> {
        let settings = context::settings(&tables(), props)?;
        invoker(props, &settings, guard, |region| msk(&settings, region, "")).map(drop)
    }

    fn build(
        &self,
        _: Vendor,
        props: &Props,
        around: Surroundings,
    ) -> Result<Box<dyn SinkTask>, ConnectError> {
        let settings = context::settings(&tables(), props)?;
        let servers = around
            .kafka
            .iter()
            .flat_map(|kafka| kafka.consumer.servers());
        let servers = servers.collect::<Vec<_>>().join(",");
        let envelope = |region: &str| msk(&settings, region, &servers);
        let invoker = invoker(props, &settings, &around.guard, envelope)?;
        Ok(sink(invoker, &settings, around))
    }
}

fn msk(settings: &Settings, region: &str, bootstrap_servers: &str) -> Envelope {
    let placeholder = format!(
        "arn:aws:kafka:{region}:000000000000:cluster/ottla/00000000-0000-0000-0000-000000000000-1"
    );
    let source_arn = settings.text("ottla.lambda.event.source.arn");
    Envelope::msk(source_arn.unwrap_or(&placeholder), bootstrap_servers)
}

fn sink(mut invoker: Invoker, settings: &Settings, around: Surroundings) -> Box<dyn SinkTask> {
    invoker.retries.count = around.retries.clone();
    invoker.retries.requests = around.requests.clone();
    invoker.shows_records = around.shows_records;
    let records_max = settings.long("aws.lambda.batch.size") as usize;
    // The invoker applies the policy itself, so that it can stop within a batch.
    Box::new(RequestSink::new(invoker, LIMITS, records_max, 0, around))
}

fn region(function: &Function, settings: &Settings) -> Result<String, ConnectError> {
    match (
        function.region.as_deref(),
        settings.text("aws.lambda.region"),
    ) {
        (Some(of_arn), Some(given)) if of_arn != given => Err(ConnectError::config(format!(
            "aws.lambda.region is {given}, but the function's ARN is in {of_arn}"
        ))),
        (Some(region), _) | (_, Some(region)) => Ok(region.to_owned()),
        (None, None) => aws::default_region()?.ok_or_else(|| {
            ConnectError::config(
                "set aws.lambda.region, or give the function's ARN in aws.lambda.function.name",
            )
        }),
    }
}

fn invoker(
    props: &Props,
    settings: &Settings,
    guard: &Guard,
    envelope: impl FnOnce(&str) -> Envelope,
) -> Result<Invoker, ConnectError> {
    let function = Function::parse(settings.required_text("aws.lambda.function.name"))
        .map_err(|e| ConnectError::config(format!("aws.lambda.function.name: {e}")))?;
    let region = region(&function, settings)?;
    let address = match settings.text("aws.lambda.endpoint") {
        None | Some("") => aws::endpoint("lambda", &region)?,
        Some(given) => given.to_owned(),
    };
    let url = guard.check(&address);
    let url = url.map_err(|e| ConnectError::config(format!("aws.lambda.endpoint: {e}")))?;
    let proxy_keys = [
        "aws.lambda.proxy.url",
        "aws.lambda.proxy.user",
        "aws.lambda.proxy.password",
    ];
    let route = guard.through(Proxy::of_url(settings, proxy_keys)?)?;
    let client = route.builder().connect_timeout(CONNECT_TIMEOUT);
    let client = client.tcp_keepalive(KEEPALIVE).build();
    Ok(Invoker {
        envelope: envelope(&region),
        endpoint: Cluster::new(Connection {
            client: client.map_err(|e| ConnectError::config(trace(&e)))?,
            urls: vec![url],
            authorization: None,
            signer: Some(Signer {
                credentials: credentials(settings, &region, guard)?,
                service: "lambda".into(),
                region,
            }),
            gzip: false,
            read_timeout: Duration::from_millis(settings.long("aws.lambda.socket.timeout") as u64),
        }),
        function,
        is_async: settings.required_text("aws.lambda.invocation.type") == "async",
        results: None,
        skips_bad_records: tolerates_errors(props),
        shows_records: false,
        policy: Policy::of(
            settings,
            settings.long("ottla.lambda.record.retries") as u32,
        ),
        history: tokio::sync::Mutex::new(History {
            streak: 0,
            size: BatchSize::new(settings.long("aws.lambda.batch.size") as usize),
        }),
        retries: Retries::of(settings),
        connector: props.get("name").cloned().unwrap_or_default(),
    })
}
