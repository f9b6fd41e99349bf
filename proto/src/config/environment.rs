//! Which environment variables are configuration keys.
//!
//! The convention is that of Kafka's container image (KIP-975): `KAFKA_`, then the key in capitals,
//! with `_` for a dot, `__` for an underscore and `___` for a hyphen. Bitnami's image writes `KAFKA_CFG_`.

use ottla_base::key_with_prefix;

/// The variables that name the cluster id in Kafka's, Confluent's and Bitnami's images, by precedence.
pub const CLUSTER_ID_VARIABLES: &[&str] =
    &["CLUSTER_ID", "KAFKA_CLUSTER_ID", "KAFKA_KRAFT_CLUSTER_ID"];

/// The configuration key that a variable sets; `None` if it is none of ours to read.
pub fn key_of(variable: &str, value: &str) -> Option<String> {
    let is_key = !NOT_KEYS.contains(&variable.strip_prefix("KAFKA_")?)
        && !CLUSTER_ID_VARIABLES.contains(&variable);
    key_with_prefix("KAFKA_CFG_", variable, value)
        .or_else(|| key_with_prefix("KAFKA_", variable, value))
        .filter(|_| is_key)
}

/// Variables that Kafka's scripts and images read, and that are not configuration keys.
const NOT_KEYS: &[&str] = &[
    "ADVERTISED_HOSTNAME",
    "DEBUG",
    "GC_LOG_OPTS",
    "HEAP_OPTS",
    "HOME",
    "JMX_HOSTNAME",
    "JMX_OPTS",
    "JMX_PORT",
    "JVM_PERFORMANCE_OPTS",
    "LOG4J_CMD_OPTS",
    "LOG4J_LOGGERS",
    "LOG4J_OPTS",
    "LOG4J_ROOT_LOGLEVEL",
    "MODE",
    "OPTS",
    "SCALA_VERSION",
    "TOOLS_LOG4J_LOGLEVEL",
    "USER",
    "VERSION",
];

/// The variable that would set a key, for messages.
pub fn variable_of(key: &str) -> String {
    let mut variable = "KAFKA_".to_owned();
    for c in key.chars() {
        match c {
            '.' => variable.push('_'),
            '_' => variable.push_str("__"),
            '-' => variable.push_str("___"),
            c => variable.push(c.to_ascii_uppercase()),
        }
    }
    variable
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::definitions::broker;

    #[test]
    fn variables_become_keys() {
        for (variable, value, key) in [
            ("KAFKA_LOG_DIRS", "/data", Some("log.dirs")),
            ("KAFKA_NODE_ID", "1", Some("node.id")),
            ("KAFKA_CFG_NODE_ID", "1", Some("node.id")),
            ("KAFKA_KRAFT_CLUSTER_ID", "c", None),
            ("KAFKA_A__B___C_D", "", Some("a_b-c.d")),
            (
                "KAFKA_OTTLA_METRICS_LISTENER",
                "",
                Some("ottla.metrics.listener"),
            ),
            ("KAFKA_PORT", "9092", Some("port")),
            ("KAFKA_PORT", "tcp://10.0.0.1:9092", None),
            ("KAFKA_PORT_9092_TCP", "tcp://10.0.0.1:9092", None),
            ("KAFKA_PORT_9092_TCP_ADDR", "10.0.0.1", None),
            ("KAFKA_SERVICE_HOST", "10.0.0.1", None),
            ("KAFKA_BROKER_SERVICE_PORT", "9092", None),
            ("KAFKA_SERVICE_PORT_CLIENTS", "9092", None),
            ("KAFKA_HEAP_OPTS", "-Xmx1G", None),
            ("KAFKA_OPTS", "", None),
            ("KAFKA_", "", None),
            ("PATH", "/bin", None),
            ("kafka_node_id", "1", None),
        ] {
            assert_eq!(
                key_of(variable, value).as_deref(),
                key,
                "{variable}={value}"
            );
        }
    }

    #[test]
    fn every_key_has_a_variable() {
        for def in broker::all() {
            assert_eq!(
                key_of(&variable_of(def.name), "1").as_deref(),
                Some(def.name)
            );
        }
    }
}
