//! How brokers are reached: plain or by TLS, and who one is there. Settings are those of Kafka's clients,
//! Java's and librdkafka's names alike.

use std::collections::BTreeMap;

pub use ottla_client::Stream;
use ottla_client::{ConfigError, Security, librdkafka_settings};

use crate::error::{LoadError, Result};

/// Limits the send queue of librdkafka's producers.
pub const QUEUE_KBYTES: &str = "queue.buffering.max.kbytes";
pub const IDEMPOTENCE: &str = "enable.idempotence";
pub const FETCH_QUEUE_BACKOFF: &str = "fetch.queue.backoff.ms";
/// The properties that reach librdkafka besides the security settings.
const TUNING: [&str; 12] = [
    QUEUE_KBYTES,
    "queue.buffering.max.messages",
    IDEMPOTENCE,
    "batch.size",
    "batch.num.messages",
    "linger.ms",
    FETCH_QUEUE_BACKOFF,
    "fetch.min.bytes",
    "fetch.max.bytes",
    "fetch.wait.max.ms",
    "max.partition.fetch.bytes",
    "check.crcs",
];

/// Shared by all connections of a run. The default is plain and anonymous.
#[derive(Clone, Default)]
pub struct Access {
    pub security: Security,
    /// The same for librdkafka.
    pub librdkafka: BTreeMap<&'static str, String>,
    /// All that the user gave, for the Java client.
    pub properties: BTreeMap<String, String>,
}

impl Access {
    /// Reads the security settings among a client's properties. `sasl.mechanism` defaults to PLAIN.
    pub fn new(properties: &BTreeMap<String, String>) -> Result<Access> {
        let get = |key: &str| {
            // This alias is consulted only if `sasl.mechanism` is not set.
            let default = (key == "sasl.mechanisms").then_some("PLAIN");
            properties.get(key).map(String::as_str).or(default)
        };
        let usage = |error: ConfigError| LoadError::Usage(error.to_string());
        let security = Security::from_properties(get).map_err(usage)?;
        let mut librdkafka = librdkafka_settings(get).map_err(usage)?;
        for key in TUNING {
            librdkafka.extend(get(key).map(|value| (key, value.to_owned())));
        }
        Ok(Access {
            security,
            librdkafka,
            properties: properties.clone(),
        })
    }
}

/// A Java properties file, as far as client settings use its syntax.
pub fn parse_properties(text: &str) -> BTreeMap<String, String> {
    let joined = text.replace("\r\n", "\n").replace("\\\n", "");
    let lines = joined.lines().map(str::trim_start);
    let lines = lines.filter(|line| !line.starts_with(['#', '!']));
    let pairs = lines.filter_map(|line| line.split_once('='));
    let pairs = pairs.map(|(key, value)| (key.trim().to_string(), value.trim().to_string()));
    pairs.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn access(text: &str) -> Result<Access> {
        Access::new(&parse_properties(text))
    }

    #[test]
    fn settings_of_both_kinds_of_clients() {
        let java = "# a comment\nsecurity.protocol = SASL_PLAINTEXT\nsasl.mechanism=SCRAM-SHA-512\n\
                    sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule \\\n  \
                    required username=\"ann\" password=\"a=b c\";\n";
        let librdkafka = "security.protocol=sasl_plaintext\nsasl.mechanisms=SCRAM-SHA-512\n\
                          sasl.username=ann\nsasl.password=a=b c";
        for text in [java, librdkafka] {
            let settings = access(text).unwrap().librdkafka;
            assert_eq!(settings["sasl.mechanism"], "SCRAM-SHA-512");
            assert_eq!(settings["sasl.username"], "ann");
            assert_eq!(settings["sasl.password"], "a=b c");
        }
    }

    #[test]
    fn the_default_mechanism_is_plain() {
        let text = "security.protocol=SASL_PLAINTEXT\nsasl.username=ann\nsasl.password=x";
        assert_eq!(access(text).unwrap().librdkafka["sasl.mechanism"], "PLAIN");
    }
}
