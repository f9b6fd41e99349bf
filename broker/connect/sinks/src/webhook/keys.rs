//! Keys of the webhook sink: those of Aiven's HTTP sink, and ours.

use ottla_connect::config::{Check, Definition, Kind};
use ottla_connect_sdk::clients::http::tls::tls_keys;
use ottla_connect_sdk::sinks::context::{NULL, REQUIRED, key, text};

use super::signature;

const NO_OAUTH2: &str = "OAuth 2 is not supported: http.authorization.type must be none or static";

const OWN: &[Definition] = &[
    key(
        "http.url",
        Kind::String,
        REQUIRED,
        "Address that records are posted to.",
    )
    .check(Check::NonEmpty),
    key(
        "http.authorization.type",
        Kind::String,
        text("none"),
        "none, or static: http.headers.authorization is sent.",
    )
    .only(&["none", "static"], NO_OAUTH2),
    key(
        "http.headers.authorization",
        Kind::Password,
        NULL,
        "Value of the header Authorization.",
    ),
    key(
        "http.headers.content.type",
        Kind::String,
        NULL,
        "Value of the Content-Type header; derived from the body if not set.",
    )
    .check(Check::NonEmpty),
    key(
        "http.headers.additional",
        Kind::List,
        text(""),
        "More headers, as name:value.",
    )
    .check(Check::By(headers)),
    key(
        "http.timeout",
        Kind::Int,
        text("30"),
        "Response timeout in seconds; it doubles after each timeout, up to 60.",
    )
    .check(Check::Between(1, 3600)),
    key(
        "batching.enabled",
        Kind::Boolean,
        text("false"),
        "Whether a request may contain several records.",
    ),
    key(
        "batch.max.size",
        Kind::Int,
        text("500"),
        "Maximum number of records in a request.",
    )
    .check(Check::Between(1, 1_000_000)),
    key(
        "batch.prefix",
        Kind::String,
        text(""),
        "Prefix before the first record of a request.",
    ),
    key(
        "batch.suffix",
        Kind::String,
        NULL,
        "Suffix after the last record; a line feed if not set.",
    ),
    key(
        "batch.separator",
        Kind::String,
        NULL,
        "Separator between records; a line feed if not set.",
    ),
    key(
        "max.retries",
        Kind::Int,
        text("2147483647"),
        "Number of retries of a request before the task fails.",
    )
    .check(Check::AtLeast(0)),
    key(
        "retry.backoff.ms",
        Kind::Int,
        text("500"),
        "Initial retry backoff; it doubles, up to 10 s.",
    )
    .check(Check::Between(0, 86_400_000)),
    key(
        "kafka.retry.backoff.ms",
        Kind::Long,
        NULL,
        "Backoff before the runtime redelivers a batch.",
    )
    .without_effect("the sink does its own retries"),
    key(
        "max.outstanding.records",
        Kind::Int,
        text("10000"),
        "Maximum number of undelivered records that a task buffers.",
    )
    .check(Check::AtLeast(1)),
    key(
        "max.in.flight.requests",
        Kind::Int,
        text("1"),
        "Maximum number of requests in flight per task. 1 preserves record order.",
    )
    .check(Check::Between(1, 1000)),
    key(
        "oauth2.access.token.url",
        Kind::String,
        NULL,
        "OAuth 2 token endpoint.",
    )
    .refused(NO_OAUTH2),
    key("oauth2.client.id", Kind::String, NULL, "Client.").refused(NO_OAUTH2),
    key("oauth2.client.secret", Kind::Password, NULL, "OAuth 2 client secret.").refused(NO_OAUTH2),
    key(
        "oauth2.client.authorization.mode",
        Kind::String,
        text("HEADER"),
        "How the OAuth 2 client credentials are sent.",
    )
    .without_effect(NO_OAUTH2),
    key("oauth2.client.scope", Kind::String, NULL, "Scope.").refused(NO_OAUTH2),
    key(
        "oauth2.response.token.property",
        Kind::String,
        text("access_token"),
        "Response property that holds the OAuth 2 token.",
    )
    .without_effect(NO_OAUTH2),
    key(
        "ottla.body.format",
        Kind::String,
        text("value"),
        "value; record: with topic, partition, offset, time, key and headers; sns: a notification as Amazon SNS \
         posts it; firehose: a request as Amazon Data Firehose posts it; splunk: events for Splunk's HTTP Event \
         Collector.",
    )
    .one_of(&["value", "record", "sns", "firehose", "splunk"]),
    key(
        "ottla.max.consecutive.rejections",
        Kind::Int,
        text("100"),
        "The task fails when the endpoint rejects this many records in a row; 0 for no limit.",
    )
    .check(Check::Between(0, 10_000)),
    key(
        "ottla.signature.secret",
        Kind::Password,
        NULL,
        "whsec_ followed by the key in base64. If set, requests are signed according to Standard Webhooks.",
    )
    .check(Check::By(secret)),
    key(
        "ottla.sns.topic.arn",
        Kind::String,
        text("arn:aws:sns:us-east-1:000000000000:${topic}"),
        "TopicArn of notifications.",
    )
    .check(Check::NonEmpty),
    key(
        "ottla.sns.subject",
        Kind::String,
        NULL,
        "Subject of notifications.",
    ),
    key(
        "ottla.splunk.token",
        Kind::Password,
        NULL,
        "Token of the HTTP Event Collector.",
    ),
    key(
        "ottla.splunk.index",
        Kind::String,
        NULL,
        "Index of events, in which ${topic} is replaced; Splunk's default for the token if not set.",
    ),
    key(
        "ottla.splunk.host",
        Kind::String,
        NULL,
        "Host of events, in which ${topic} is replaced; Splunk's default for the token if not set.",
    ),
    key(
        "ottla.splunk.source",
        Kind::String,
        NULL,
        "Source of events, in which ${topic} is replaced; Splunk's default for the token if not set.",
    ),
    key(
        "ottla.splunk.sourcetype",
        Kind::String,
        NULL,
        "Source type of events, in which ${topic} is replaced; Splunk's default for the token if not set.",
    ),
    key(
        "ottla.splunk.time.field",
        Kind::String,
        NULL,
        "Field of the value that has the event's time; the record's timestamp if not set.",
    ),
    key(
        "ottla.splunk.fields",
        Kind::List,
        text(""),
        "Fields of the value that are sent as indexed fields.",
    ),
];

/// Confluent's keys. Aiven's connector has the first two.
pub const PROXY: &[Definition] = &[
    key(
        "http.proxy.host",
        Kind::String,
        text(""),
        "Host of an HTTP proxy; the worker's proxy if empty.",
    ),
    key("http.proxy.port", Kind::Int, text("0"), "Proxy port."),
    key("http.proxy.user", Kind::String, NULL, "Proxy user name."),
    key("http.proxy.password", Kind::Password, NULL, "Its password."),
];

const TLS: &[Definition] = tls_keys!("http.");

pub fn tables() -> Vec<&'static [Definition]> {
    vec![OWN, PROXY, TLS]
}

fn headers(value: &str) -> Result<(), String> {
    let given = value.split(',').filter(|h| !h.trim().is_empty());
    let mut names: Vec<String> = Vec::new();
    for header in given {
        let (name, _) = super::header(header)?;
        if names.contains(&name.to_string()) {
            return Err(format!("{name} occurs twice"));
        }
        names.push(name.to_string());
    }
    Ok(())
}

fn secret(value: &str) -> Result<(), String> {
    signature::Key::parse(value).map(|_| ())
}
