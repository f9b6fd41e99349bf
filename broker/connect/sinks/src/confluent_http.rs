//! Confluent's HTTP sink, translated into the keys of the webhook sink.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ottla_connect::config::classes::Vendor;
use ottla_connect::config::{Check, Definition, Kind, Props, Settings};
use ottla_connect::error::ConnectError;
use ottla_connect::sink::SinkTask;
use ottla_connect_sdk::clients::egress_policy::Guard;
use ottla_connect_sdk::clients::http::tls::tls_keys;
use ottla_connect_sdk::sinks::Descriptor;
use ottla_connect_sdk::sinks::context::{self, NULL, REQUIRED, Surroundings, key, text};

use crate::webhook;

/// Keys with this prefix configure topics for HTTP responses.
const REPORTER: &str = "reporter.";
const NO_REPORTER: &str =
    "responses are not written to topics; use errors.deadletterqueue.topic.name for failures";
const NO_REGEX: &str = "bodies are not rewritten; use a transform such as MaskField";

const OWN: &[Definition] = &[
    key(
        "http.api.url",
        Kind::String,
        REQUIRED,
        "Address that records are posted to.",
    )
    .check(Check::By(no_placeholder)),
    key("request.method", Kind::String, text("POST"), "HTTP method.")
        .only(&["POST"], "records are always posted"),
    key(
        "headers",
        Kind::String,
        text(""),
        "Request headers, as name:value.",
    )
    .check(Check::By(no_placeholder)),
    key(
        "header.separator",
        Kind::String,
        text("|"),
        "Separator between headers.",
    )
    .check(Check::NonEmpty),
    key(
        "auth.type",
        Kind::String,
        text("NONE"),
        "How requests are authenticated.",
    )
    .only(&["NONE", "BASIC"], "OAuth 2 is not supported"),
    key(
        "connection.user",
        Kind::String,
        text(""),
        "User name for BASIC authentication.",
    ),
    key(
        "connection.password",
        Kind::Password,
        text(""),
        "Password for BASIC authentication.",
    ),
    key(
        "behavior.on.null.values",
        Kind::String,
        text("ignore"),
        "Whether a null value is skipped or is a record error.",
    )
    .only(&["ignore", "log", "fail"], "DELETE requests are not sent"),
    key(
        "behavior.on.error",
        Kind::String,
        NULL,
        "What a rejected request does.",
    )
    .without_effect("errors.tolerance decides"),
    key(
        "report.errors.as",
        Kind::String,
        NULL,
        "Format of reported errors.",
    )
    .without_effect(NO_REPORTER),
    key(
        "request.body.format",
        Kind::String,
        text("string"),
        "json puts the records of a request into a JSON array.",
    )
    .one_of(&["string", "json"]),
    key(
        "batch.json.as.array",
        Kind::Boolean,
        text("true"),
        "Whether a JSON body with batch.max.size=1 is an array too.",
    ),
    key(
        "batch.max.size",
        Kind::Int,
        text("1"),
        "Maximum number of records in a request.",
    )
    .check(Check::Between(0, 1_000_000)),
    key(
        "batch.prefix",
        Kind::String,
        text(""),
        "Prefix before the first record of a request.",
    ),
    key(
        "batch.suffix",
        Kind::String,
        text(""),
        "Suffix after the last record of a request.",
    ),
    key(
        "batch.separator",
        Kind::String,
        text(","),
        "Separator between records.",
    ),
    key(
        "max.retries",
        Kind::Int,
        NULL,
        "Number of retries of a request before its records fail.",
    )
    .check(Check::AtLeast(0)),
    key(
        "retry.backoff.ms",
        Kind::Int,
        NULL,
        "Initial retry backoff.",
    )
    .check(Check::Between(0, 86_400_000)),
    key(
        "retry.on.status.codes",
        Kind::String,
        NULL,
        "Status codes that are retried.",
    )
    .without_effect("the webhook sink's rules decide what is retried"),
    key(
        "http.request.timeout.ms",
        Kind::Int,
        text("30000"),
        "Response timeout, rounded up to seconds.",
    )
    .check(Check::Between(1, 3_600_000)),
    key(
        "http.connect.timeout.ms",
        Kind::Int,
        NULL,
        "Connection timeout.",
    )
    .without_effect("the connection timeout is fixed"),
    key(
        "regex.patterns",
        Kind::String,
        text(""),
        "Patterns to replace in bodies.",
    )
    .refused(NO_REGEX),
];

const TLS: &[Definition] = tls_keys!("https.");

/// Describes the webhook sink with Confluent's keys.
pub struct ConfluentHttpConnector;

impl Descriptor for ConfluentHttpConnector {
    fn classes(&self) -> &'static [(&'static str, Vendor)] {
        &[(
            "io.confluent.connect.http.HttpSinkConnector",
            Vendor::Confluent,
        )]
    }

    fn keys(&self, _: Vendor) -> Vec<&'static [Definition]> {
        tables()
    }

    fn check(&self, _: Vendor, props: &Props, guard: &Guard) -> Result<(), ConnectError> {
        webhook::check(props, guard)
    }

    fn build(
        &self,
        _: Vendor,
        props: &Props,
        context: Surroundings,
    ) -> Result<Box<dyn SinkTask>, ConnectError> {
        webhook::build(props, context)
    }

    fn effective(&self, props: &Props) -> Result<Props, ConnectError> {
        translate(props)
    }

    fn ignored_prefix(&self) -> Option<(&'static str, &'static str)> {
        Some((REPORTER, NO_REPORTER))
    }
}

fn tables() -> Vec<&'static [Definition]> {
    vec![OWN, webhook::PROXY, TLS]
}

fn no_placeholder(value: &str) -> Result<(), String> {
    match value.contains("${") {
        true => Err("placeholders such as ${topic} and ${key} are not supported".into()),
        false => Ok(()),
    }
}

/// The connector's configuration with the webhook sink's keys set.
fn translate(props: &Props) -> Result<Props, ConnectError> {
    let settings = context::settings(&tables(), props)?;
    let mut out = props.clone();
    let mut set = |key: &str, value: &str| out.insert(key.to_owned(), value.to_owned());
    set("http.url", settings.required_text("http.api.url"));
    let seconds = settings
        .long("http.request.timeout.ms")
        .unsigned_abs()
        .div_ceil(1000);
    set("http.timeout", &seconds.to_string());
    for (key, value) in props
        .iter()
        .filter_map(|(k, v)| Some((k.strip_prefix("https.")?, v)))
    {
        set(&format!("http.{key}"), value);
    }
    out.extend(headers(&settings)?);
    out.extend(batching(&settings));
    if settings.required_text("behavior.on.null.values") != "fail" {
        skip_tombstones(&mut out);
    }
    Ok(out)
}

fn headers(settings: &Settings) -> Result<Props, ConnectError> {
    let mut out = Props::new();
    let mut additional = Vec::new();
    let mut authorization = None;
    let given = settings
        .required_text("headers")
        .split(settings.required_text("header.separator"));
    for header in given.filter(|header| !header.trim().is_empty()) {
        let (name, value) = header.split_once(':').unwrap_or((header, ""));
        match name.trim().to_ascii_lowercase().as_str() {
            "content-type" => drop(out.insert("http.headers.content.type".into(), value.into())),
            "authorization" => authorization = Some(value.to_owned()),
            name if header.contains(',') => {
                return Err(ConnectError::config(format!(
                    "headers: a comma in the value of {name} is not supported"
                )));
            }
            _ => additional.push(header),
        }
    }
    out.insert("http.headers.additional".into(), additional.join(","));
    if settings.required_text("auth.type") == "BASIC" {
        let user = settings.required_text("connection.user");
        let password = settings
            .secret("connection.password")
            .map_or("", |p| p.reveal());
        authorization = Some(format!(
            "Basic {}",
            STANDARD.encode(format!("{user}:{password}"))
        ));
    }
    if let Some(value) = authorization {
        out.insert("http.authorization.type".into(), "static".into());
        out.insert("http.headers.authorization".into(), value);
    }
    Ok(out)
}

fn batching(settings: &Settings) -> Props {
    let size = settings.long("batch.max.size").max(1);
    let [prefix, separator, suffix] = match settings.required_text("request.body.format") {
        "json" if size > 1 || settings.boolean("batch.json.as.array") => ["[", ",", "]"],
        "json" => [""; 3],
        _ => ["batch.prefix", "batch.separator", "batch.suffix"]
            .map(|key| settings.verbatim(key).unwrap_or_default()),
    };
    // The webhook sink reads backslash escapes in these.
    let literal = |text: &str| text.replace('\\', "\\\\");
    Props::from_iter([
        ("batching.enabled".into(), "true".into()),
        ("batch.max.size".into(), size.to_string()),
        ("batch.prefix".into(), literal(prefix)),
        ("batch.separator".into(), literal(separator)),
        ("batch.suffix".into(), literal(suffix)),
    ])
}

/// Appends a transform that drops records whose value is null.
fn skip_tombstones(props: &mut Props) {
    const ALIAS: &str = "behavior.on.null.values";
    for (list, class) in [
        ("transforms", "Filter"),
        ("predicates", "RecordIsTombstone"),
    ] {
        let aliases = props.entry(list.into()).or_default();
        if !aliases.trim().is_empty() {
            aliases.push(',');
        }
        aliases.push_str(ALIAS);
        props.insert(format!("{list}.{ALIAS}.type"), class.into());
    }
    props.insert(format!("transforms.{ALIAS}.predicate"), ALIAS.into());
}
