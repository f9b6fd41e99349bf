//! Logger names appear in `RUST_LOG`, in `/admin/loggers` and as the `target` of JSON log lines. They are a released
//! interface, so they do not depend on the crate that holds a module.

use std::io::{self, Write};

/// A prefix of module paths, and the prefix of their logger names. The first matching row applies. Any other module's
/// logger name is its path.
const NAMES: &[(&str, &str)] = &[
    ("ottla::logs", "ottla::http::telemetry"),
    ("ottla_admin::migrate", "ottla::migrate"),
    ("ottla_base::limits", "ottla_proto::limits"),
    ("ottla_connect_rules::", "ottla_connect_worker::"),
    ("ottla_connect_s3::audit", "ottla_connect_worker::audit"),
    (
        "ottla_connect_s3::connector",
        "ottla_connect_worker::sinks::s3",
    ),
    ("ottla_connect_sdk::", "ottla_connect_worker::"),
    ("ottla_connect_sinks::", "ottla_connect_worker::sinks::"),
    ("ottla_node::", "ottla::"),
    ("ottla_offline::", "ottla::"),
    ("ottla_server::", "ottla::"),
];

/// Extends a `RUST_LOG` filter on logger names with the same directives on module paths.
pub fn module_filter(filter: &str) -> String {
    let split = filter
        .split(',')
        .map(|directive| directive.split_at(directive.find(['[', '=']).unwrap_or(directive.len())));
    let mut directives: Vec<_> = split.filter(|(logger, _)| !logger.is_empty()).collect();
    // Several loggers can map to one path. The last directive for a path applies, so the most specific goes last.
    directives.sort_by_key(|(logger, _)| logger.len());
    let mut extended = filter.to_owned();
    for (logger, rest) in directives {
        for (module, name) in NAMES {
            let covers_all = name.starts_with(logger).then_some("");
            if let Some(below) = logger.strip_prefix(name).or(covers_all) {
                extended += &format!(",{module}{below}{rest}");
            }
        }
    }
    extended
}

/// Replaces the module path in JSON log lines with the logger name. Each write must be one whole line.
pub struct LoggerNames<W>(pub W);

impl<W: Write> Write for LoggerNames<W> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let renamed = str::from_utf8(line).ok().and_then(rename_target);
        self.0
            .write_all(renamed.as_ref().map_or(line, |text| text.as_bytes()))?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

fn rename_target(line: &str) -> Option<String> {
    // The target follows the object `fields`. Quotes in values are escaped, so a value cannot contain this text.
    const TARGET: &str = r#"},"target":""#;
    let (head, path) = line.split_once(TARGET)?;
    NAMES.iter().find_map(|(module, name)| {
        let rest = path.strip_prefix(module)?;
        Some(format!("{head}{TARGET}{name}{rest}"))
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use serde_json::Value;
    use tracing_subscriber::EnvFilter;

    use super::*;

    const CLUSTER: &str = "ottla::cluster::reconcile";
    const NET: &str = "ottla::kafka::net";
    const S3: &str = "ottla_connect_worker::sinks::s3::store";
    const SNS: &str = "ottla_connect_worker::sinks::sns";
    const RAFT: &str = "ottla_raft::log";
    const MESSAGE: &str = r#"},"target":"ottla_node::x"#;

    /// The targets of the debug lines that a filter lets through.
    fn logged(filter: &str) -> Vec<String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        let subscriber = tracing_subscriber::fmt()
            .json()
            .with_env_filter(EnvFilter::try_new(module_filter(filter)).unwrap())
            .with_writer(Mutex::new(LoggerNames(file.reopen().unwrap())));
        tracing::subscriber::with_default(subscriber.finish(), || {
            tracing::debug!(target: "ottla_node::cluster::reconcile", "{MESSAGE}");
            tracing::debug!(target: "ottla_server::kafka::net", peer = 1, "{MESSAGE}");
            tracing::debug!(target: "ottla_connect_s3::connector::store", "{MESSAGE}");
            tracing::debug!(target: "ottla_connect_sinks::sns", "{MESSAGE}");
            tracing::debug!(target: "ottla_raft::log", "{MESSAGE}");
        });
        let target = |line| {
            let line: Value = serde_json::from_str(line).unwrap();
            assert_eq!(line["fields"]["message"], MESSAGE);
            line["target"].as_str().unwrap().to_owned()
        };
        let text = std::fs::read_to_string(file).unwrap();
        text.lines().map(target).collect()
    }

    #[test]
    fn filters_and_lines_use_the_released_logger_names() {
        for (filter, expected) in [
            ("info", &[][..]),
            ("debug", &[CLUSTER, NET, S3, SNS, RAFT]),
            ("ottla::cluster", &[CLUSTER]),
            ("ottla::=debug,ottla=warn", &[CLUSTER, NET]),
            ("debug,ottla::kafka=off", &[CLUSTER, S3, SNS, RAFT]),
            ("ottla::[{peer}]=debug", &[NET]),
            ("ottla_connect_worker=debug", &[S3, SNS]),
            ("ottla_connect_worker=debug,ottla_connect_worker=WARN", &[]),
            (
                "ottla_connect_worker::sinks::s3=debug,ottla_connect_worker=warn",
                &[S3],
            ),
            (
                "ottla_connect_worker::sinks::s3::store=warn,ottla_connect=debug",
                &[SNS],
            ),
        ] {
            assert_eq!(logged(filter), expected, "{filter}");
        }
    }
}
