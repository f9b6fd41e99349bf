//! The configuration of an HTTP source.

use std::time::Duration;

use ottla_connect::config::tables::rest::INGEST_LISTENERS;
use ottla_connect::config::{Check, Definition, Kind, Props, Settings};
use ottla_connect::error::ConnectError;
use ottla_connect_sdk::sinks::context::{NULL, REQUIRED, key, settings, text};

use super::login::Logins;
use super::records::Format;

pub const RECORD_BYTES: &str = "http.record.max.bytes";

const TOPIC: &str = "kafka.topic";
const PARTITIONS: &str = "topic.creation.default.partitions";
const REPLICATION: &str = "topic.creation.default.replication.factor";
const KEY_FIELD: &str = "http.key.field";
const FORMAT: &str = "http.record.format";
const CLOUDWATCH: &str = "cloudwatch-logs";
const TIMEOUT: &str = "http.write.timeout.ms";
const NONE: &str = "http.auth.none";
const USERS: &str = "http.auth.users";
const TOKEN: &str = "http.auth.token";
const FIREHOSE_KEY: &str = "http.auth.firehose.access.key";
const AWS_ID: &str = "http.auth.aws.access.key.id";
const AWS_SECRET: &str = "http.auth.aws.secret.access.key";

const KEYS: &[Definition] = &[
    key(TOPIC, Kind::String, REQUIRED, "The topic that records are written to.")
        .check(Check::By(topic_name)),
    key(PARTITIONS, Kind::Int, text("-1"), "Partitions of the topic, if it has to be created. -1: the broker's default.")
        .check(Check::AtLeast(-1)),
    key(REPLICATION, Kind::Short, text("-1"), "Replicas of the topic, if it has to be created. -1: the broker's default.")
        .check(Check::AtLeast(-1)),
    key(KEY_FIELD, Kind::String, NULL, "The JSON field whose value is the record's key. Dots separate nested fields."),
    key(FORMAT, Kind::String, text("raw"), "raw stores data as it is sent. cloudwatch-logs unpacks subscription payloads into log events.")
        .one_of(&["raw", CLOUDWATCH]),
    key(RECORD_BYTES, Kind::Int, text("1048576"), "The largest record, key included. The topic's max.message.bytes must allow it.")
        .check(Check::Between(1024, 16 << 20)),
    key(TIMEOUT, Kind::Int, text("20000"), "Milliseconds that a request waits for the brokers before it gets a retriable error.")
        .check(Check::Between(1000, 170_000)),
    key(NONE, Kind::Boolean, text("false"), "Accepts records from anybody, without a login."),
    key(USERS, Kind::String, NULL, "The users of the worker's ottla.ingest.* logins who may write, separated by semicolons. * is all of them."),
    key(TOKEN, Kind::Password, NULL, "A fixed Bearer token."),
    key(FIREHOSE_KEY, Kind::Password, NULL, "The access key of a Firehose stream's HTTP endpoint destination."),
    key(AWS_ID, Kind::String, NULL, "The access key ID with which callers of the Kinesis and Firehose APIs sign."),
    key(AWS_SECRET, Kind::Password, NULL, "The secret of that access key."),
];

fn topic_name(name: &str) -> Result<(), String> {
    let is_legal = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    if !(1..=249).contains(&name.len()) || !name.chars().all(is_legal) {
        return Err("must be one topic name, of letters, digits, '.', '_' and '-'".into());
    }
    Ok(())
}

pub fn tables() -> Vec<&'static [Definition]> {
    vec![KEYS]
}

/// The topics that a connector writes to.
pub fn topics(connector: &Props) -> Vec<String> {
    Vec::from_iter(connector.get(TOPIC).map(|topic| topic.trim().to_owned()))
}

/// Checks what depends on several keys, or on the worker's.
pub fn check(connector: &Props, worker: &Props) -> Result<(), ConnectError> {
    Config::read(connector, worker).map(drop)
}

pub struct Config {
    pub topic: String,
    pub partitions: i32,
    pub replication: i16,
    pub format: Format,
    pub write_wait: Duration,
    pub logins: Logins,
}

fn is_set(props: &Props, key: &str) -> bool {
    props.get(key).is_some_and(|value| !value.trim().is_empty())
}

impl Config {
    pub fn read(connector: &Props, worker: &Props) -> Result<Config, ConnectError> {
        let own = settings(&[KEYS], connector)?;
        if !is_set(worker, INGEST_LISTENERS) {
            return Err(ConnectError::config(format!(
                "this worker has no listener for HTTP sources: set {INGEST_LISTENERS} in the worker's configuration, \
                 for example to https://:8084"
            )));
        }
        let topic = own.required_text(TOPIC);
        if topic.starts_with("__") {
            let message = format!("{TOPIC}: {topic} is an internal topic");
            return Err(ConnectError::config(message));
        }
        let key_field = own.text(KEY_FIELD).filter(|field| !field.is_empty());
        Ok(Config {
            topic: topic.to_owned(),
            partitions: own.long(PARTITIONS) as i32,
            replication: own.long(REPLICATION) as i16,
            format: Format {
                is_cloudwatch: own.required_text(FORMAT) == CLOUDWATCH,
                key_field: key_field.map(str::to_owned),
                record_bytes: own.long(RECORD_BYTES) as usize,
            },
            write_wait: Duration::from_millis(own.long(TIMEOUT) as u64),
            logins: logins(&own, connector, worker).map_err(ConnectError::config)?,
        })
    }
}

fn logins(own: &Settings, connector: &Props, worker: &Props) -> Result<Logins, String> {
    // An empty secret is usually one that was not filled in, and would match a request without any.
    let value = |key: &str| match connector.get(key).map(|value| value.trim()) {
        Some("") => Err(format!("{key} is empty: set it, or remove the key")),
        value => Ok(value.map(str::to_owned)),
    };
    let aws = match (value(AWS_ID)?, value(AWS_SECRET)?) {
        (Some(id), Some(secret)) => Some((id, secret)),
        (None, None) => None,
        _ => return Err(format!("{AWS_ID} and {AWS_SECRET} must both be set")),
    };
    let users = value(USERS)?.unwrap_or_default();
    let users = users.split(';').map(str::trim).filter(|u| !u.is_empty());
    let users = users.map(|user| user.strip_prefix("User:").unwrap_or(user).to_owned());
    let logins = Logins {
        is_open: own.boolean(NONE),
        users: users.collect(),
        token: value(TOKEN)?,
        firehose_key: value(FIREHOSE_KEY)?,
        aws,
    };
    let has_users = [
        "username",
        "password.file",
        "oauth.jwks.url",
        "oauth.issuers",
    ];
    let has_users = has_users
        .iter()
        .any(|key| is_set(worker, &format!("ottla.ingest.{key}")));
    let takes_scram = worker.get("ottla.ingest.scram.enable");
    let has_users =
        has_users || takes_scram.is_some_and(|on| on.trim().eq_ignore_ascii_case("true"));
    let has_certificates = worker.keys().any(|key| key.ends_with("ssl.client.auth"));
    if !(logins.users.is_empty() || has_users || has_certificates) {
        return Err(format!(
            "{USERS} is set, but the worker has no users: set ottla.ingest.password.file or another login in its \
             configuration, or use {TOKEN}"
        ));
    }
    let has_login = !logins.users.is_empty()
        || logins.token.is_some()
        || logins.firehose_key.is_some()
        || logins.aws.is_some();
    match (logins.is_open, has_login) {
        (true, true) => Err(format!("{NONE}=true cannot be combined with a login")),
        (false, false) => Err(format!(
            "nobody could write: set {TOKEN}, {USERS}, {FIREHOSE_KEY} or {AWS_ID}, or accept records from anybody \
             with {NONE}=true"
        )),
        _ => Ok(logins),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Entries are `key=value`, with spaces between them.
    fn props(text: &str) -> Props {
        let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
        pairs.map(|(k, v)| (k.to_owned(), v.to_owned())).collect()
    }

    fn read(connector: &str, worker: &str) -> Result<Logins, String> {
        let connector = props(&format!("kafka.topic=t {connector}"));
        let worker = props(&format!("ottla.ingest.listeners=http://:8084 {worker}"));
        let config = Config::read(&connector, &worker).map_err(|error| error.message)?;
        Ok(config.logins)
    }

    #[test]
    fn a_missing_or_empty_login_does_not_leave_a_source_open() {
        for (keys, cause) in [
            ("", "nobody could write"),
            ("http.auth.none=false", "nobody could write"),
            ("http.auth.users=;", "nobody could write"),
            ("http.auth.token=", "is empty"),
            (
                "http.auth.token=a http.auth.firehose.access.key=",
                "is empty",
            ),
            ("http.auth.aws.access.key.id=a", "must both be set"),
            (
                "http.auth.none=true http.auth.token=a",
                "cannot be combined",
            ),
            ("http.auth.users=alice", "the worker has no users"),
            (
                "http.auth.token=a kafka.topic=__consumer_offsets",
                "internal",
            ),
        ] {
            let message = read(keys, "").map(drop).unwrap_err();
            assert!(message.contains(cause), "{keys}: {message}");
        }
        assert!(read("http.auth.none=true", "").unwrap().is_open);
    }

    #[test]
    fn users_can_come_from_any_login_of_the_listener() {
        for worker in [
            "ottla.ingest.username=a",
            "ottla.ingest.password.file=/users",
            "ottla.ingest.scram.enable=true",
            "ottla.ingest.oauth.jwks.url=file:///keys",
            "ottla.ingest.listeners.https.ssl.client.auth=required",
        ] {
            let logins = read("http.auth.users=User:alice;CN=bob,O=shop;", worker).unwrap();
            assert_eq!(logins.users, ["alice", "CN=bob,O=shop"]);
            assert!(!logins.is_open);
        }
        assert!(read("http.auth.users=a", "ottla.rest.username=a").is_err());
    }
}
