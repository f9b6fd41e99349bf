//! The webhook sink: records are posted to an HTTP endpoint, in their order, until it has taken them.
//!
//! | file | what |
//! | --- | --- |
//! | `keys.rs` | the keys of a file |
//! | `body.rs` | forms of bodies, and ids by which a receiver knows a record again |
//! | `signature.rs` | who sent it, and when |
//! | `deliver.rs` | one request until it has an end |
//! | `splunk.rs` | events and responses of Splunk's HTTP Event Collector |

mod body;
mod deliver;
mod keys;
mod signature;
mod splunk;

use std::sync::Mutex;
use std::time::Duration;

use ottla_connect::config::classes::Vendor;
use ottla_connect::config::{Definition, Props, Settings};
use ottla_connect::error::ConnectError;
use ottla_connect::sink::SinkTask;
use ottla_connect_sdk::clients::egress_policy::Guard;
use ottla_connect_sdk::clients::http::{Cluster, Connection, Retries, tls};
use ottla_connect_sdk::clients::proxy::Proxy;
use ottla_connect_sdk::sinks::Descriptor;
use ottla_connect_sdk::sinks::blame::BatchSize;
use ottla_connect_sdk::sinks::context::{self, Surroundings};
use ottla_connect_sdk::sinks::in_flight::{Limits, RequestSink};
use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};

use body::{Batching, Form};
use deliver::Delivery;
pub(crate) use keys::PROXY;
use keys::tables;
use signature::Key;

/// Records whose requests, one after the other, are on their way together.
const TOGETHER: usize = 100;
const BUFFERED_BYTES_MAX: usize = 64 << 20;
const CONNECT_WAIT: Duration = Duration::from_secs(10);

/// `name:value`
fn header(text: &str) -> Result<(HeaderName, HeaderValue), String> {
    let (name, value) = text
        .split_once(':')
        .ok_or("a header is not of the form name:value")?;
    let name = name.trim().to_ascii_lowercase();
    let known = HeaderName::from_bytes(name.as_bytes());
    let known = known.map_err(|_| format!("{name} is not a valid header name"))?;
    // The value may be a secret.
    let mut value = HeaderValue::from_bytes(value.trim().as_bytes())
        .map_err(|_| format!("the value of {name} is not a valid header value"))?;
    value.set_sensitive(true);
    Ok((known, value))
}

/// A text in which white space counts, with `\n`, `\r`, `\t` and `\\` for what they mean.
fn unescaped(props: &Props, key: &str, default: &str) -> Vec<u8> {
    let text = props.get(key).map_or(default, String::as_str);
    let mut out = String::new();
    let mut letters = text.chars();
    while let Some(letter) = letters.next() {
        if letter != '\\' {
            out.push(letter);
            continue;
        }
        match letters.next() {
            Some('n') => out.push('\n'),
            Some('r') => out.push('\r'),
            Some('t') => out.push('\t'),
            Some(other) => out.push(other),
            None => out.push('\\'),
        }
    }
    out.into_bytes()
}

fn delivery(props: &Props, settings: &Settings, guard: &Guard) -> Result<Delivery, ConnectError> {
    let wrong = |e: &dyn std::fmt::Display| ConnectError::config(e.to_string());
    let url = guard.check(settings.required_text("http.url"));
    let mut url = url.map_err(|e| ConnectError::config(format!("http.url: {e}")))?;
    let given = settings.secret("http.headers.authorization");
    let is_static = settings.required_text("http.authorization.type") == "static";
    let mut authorization = match (is_static, given) {
        (true, Some(value)) => {
            let value = HeaderValue::from_bytes(value.reveal().as_bytes());
            let mut value = value
                .map_err(|_| wrong(&"http.headers.authorization is not a valid header value"))?;
            value.set_sensitive(true);
            Some(value)
        }
        (false, None) => None,
        _ => {
            let why = "http.headers.authorization must be set if, and only if, http.authorization.type=static";
            return Err(wrong(&why));
        }
    };
    let text = |key: &str| settings.text(key).map(str::to_owned);
    let form = match settings.required_text("ottla.body.format") {
        "record" => Form::Record,
        "firehose" => Form::Firehose,
        "splunk" => {
            splunk::check(settings)?;
            authorization = Some(splunk::authorization(settings)?);
            if url.path() == "/" {
                url.set_path(splunk::EVENT_PATH);
            }
            Form::Splunk(Box::new(splunk::Envelope::of(settings)))
        }
        "sns" => Form::Sns {
            topic_arn: settings.required_text("ottla.sns.topic.arn").to_owned(),
            subject: text("ottla.sns.subject"),
        },
        _ => Form::Value,
    };
    if !matches!(form, Form::Splunk(_)) && settings.secret(splunk::TOKEN).is_some() {
        return Err(wrong(&"ottla.splunk.token needs ottla.body.format=splunk"));
    }
    let batched = settings.boolean("batching.enabled");
    if batched && matches!(form, Form::Sns { .. }) {
        return Err(wrong(
            &"a notification has one message: batching.enabled must be false with ottla.body.format=sns",
        ));
    }
    let mut headers = HeaderMap::new();
    let content_type = match settings.text("http.headers.content.type") {
        Some(given) => HeaderValue::from_bytes(given.as_bytes())
            .map_err(|_| wrong(&"http.headers.content.type is not a valid header value"))?,
        None => form.content_type(),
    };
    headers.insert(CONTENT_TYPE, content_type);
    for given in settings.list("http.headers.additional") {
        let (name, value) = header(given).map_err(|e| wrong(&e))?;
        headers.insert(name, value);
    }
    let key = settings.secret("ottla.signature.secret");
    let key = key.map(|k| Key::parse(k.reveal())).transpose();
    let proxy = Proxy::of_host(settings, std::array::from_fn(|i| PROXY[i].name))?;
    let guard = guard.through(proxy)?;
    let client = guard.builder().connect_timeout(CONNECT_WAIT);
    let client = tls::configure(client, "http.", settings)?.build();
    Ok(Delivery {
        endpoint: Cluster::new(Connection {
            client: client
                .map_err(|e| wrong(&ottla_connect_sdk::clients::egress_policy::trace(&e)))?,
            urls: vec![url],
            authorization,
            signer: None,
            gzip: false,
            read_timeout: Duration::from_secs(settings.long("http.timeout") as u64),
        }),
        headers,
        form,
        size: Mutex::new(BatchSize::new(match batched {
            true => settings.long("batch.max.size") as usize,
            false => 1,
        })),
        batching: batched.then(|| Batching {
            prefix: unescaped(props, "batch.prefix", ""),
            separator: unescaped(props, "batch.separator", "\n"),
            suffix: unescaped(props, "batch.suffix", "\n"),
        }),
        key: key.map_err(|e| ConnectError::config(format!("ottla.signature.secret: {e}")))?,
        retries: Retries::of(settings),
        connector: props.get("name").cloned().unwrap_or_default(),
    })
}

/// Describes the webhook sink.
pub struct WebhookConnector;

impl Descriptor for WebhookConnector {
    fn classes(&self) -> &'static [(&'static str, Vendor)] {
        &[
            (
                "io.aiven.kafka.connect.http.HttpSinkConnector",
                Vendor::Aiven,
            ),
            ("io.ottla.connect.WebhookSinkConnector", Vendor::Ottla),
        ]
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

/// What only several keys together get wrong.
pub(crate) fn check(props: &Props, guard: &Guard) -> Result<(), ConnectError> {
    let settings = context::settings(&tables(), props)?;
    delivery(props, &settings, guard).map(|_| ())
}

pub(crate) fn build(
    props: &Props,
    around: Surroundings,
) -> Result<Box<dyn SinkTask>, ConnectError> {
    let settings = context::settings(&tables(), props)?;
    let mut delivery = delivery(props, &settings, &around.guard)?;
    delivery.retries.count = around.retries.clone();
    delivery.retries.requests = around.requests.clone();
    let limits = Limits {
        in_flight: settings.long("max.in.flight.requests") as usize,
        buffered_records: settings.long("max.outstanding.records") as usize,
        buffered_bytes: BUFFERED_BYTES_MAX,
    };
    let records_max = match delivery.batching {
        Some(_) => settings.long("batch.max.size") as usize,
        None if limits.in_flight > 1 => 1,
        None => TOGETHER,
    };
    let streak_max = settings.long("ottla.max.consecutive.rejections") as usize;
    let sink = RequestSink::new(delivery, limits, records_max, streak_max, around);
    Ok(Box::new(sink))
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_header_value_is_sent_as_utf_8() {
        let (_, value) = super::header("X-Site: Zürich").unwrap();
        assert_eq!(value.as_bytes(), "Zürich".as_bytes());
        assert!(super::header("X-Site: a\nb").is_err());
    }
}
