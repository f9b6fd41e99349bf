//! Keys of workers (Kafka's `WorkerConfig`, `StandaloneConfig` and `DistributedConfig`).

use super::rest::{INGEST_LISTENERS, INGEST_MEMORY};
use super::{NULL, REQUIRED, high, low, medium, text};
use crate::config::{Check, Definition, Kind};

const NO_JVM: &str = "there is no JVM";
const BUILT_IN: &str = "plugins are built in";
const NO_PAGES: &str = "cross-origin requests are refused; handle CORS in a proxy";
const NO_REPORTERS: &str = "metrics are served for Prometheus";

/// What stands before keys of the Kafka clients that a worker makes, and of security, which go to all
/// of them.
pub const CLIENT_PREFIXES: &[&str] = &["consumer.", "producer.", "admin.", "sasl.", "ssl."];

/// Prefixes whose keys belong to something else of the worker.
pub const OTHER_PREFIXES: &[&str] = &[
    "config.providers.",
    "key.converter.",
    "value.converter.",
    "header.converter.",
];

/// Every worker.
pub const WORKER: &[Definition] = &[
    high(
        "bootstrap.servers",
        Kind::List,
        text("localhost:9092"),
        "Bootstrap brokers, as host:port.",
    )
    .check(Check::NonEmptyList),
    low(
        "client.dns.lookup",
        Kind::String,
        text("use_all_dns_ips"),
        "How clients resolve broker host names.",
    )
    .one_of(&[
        "use_all_dns_ips",
        "resolve_canonical_bootstrap_servers_only",
    ]),
    low(
        "client.id",
        Kind::String,
        text(""),
        "Name of this worker in requests to brokers.",
    ),
    medium(
        "security.protocol",
        Kind::String,
        text("PLAINTEXT"),
        "Protocol used to connect to brokers.",
    )
    .check(Check::OneOfIgnoringCase(&[
        "PLAINTEXT",
        "SSL",
        "SASL_PLAINTEXT",
        "SASL_SSL",
    ])),
    high(
        "key.converter",
        Kind::Class,
        REQUIRED,
        "Converter of record keys.",
    )
    .recommend(super::connector::CONVERTERS),
    high(
        "value.converter",
        Kind::Class,
        REQUIRED,
        "Converter of record values.",
    )
    .recommend(super::connector::CONVERTERS),
    low(
        "header.converter",
        Kind::Class,
        text("org.apache.kafka.connect.storage.SimpleHeaderConverter"),
        "Converter of header values.",
    )
    .recommend(super::connector::HEADER_CONVERTERS),
    low("internal.key.converter", Kind::Class, NULL, "Removed in Kafka 3.0, and ignored."),
    low("internal.value.converter", Kind::Class, NULL, "Removed in Kafka 3.0, and ignored."),
    low(
        "task.shutdown.graceful.timeout.ms",
        Kind::Long,
        text("5000"),
        "Milliseconds that a task has to finish when it stops.",
    )
    .check(Check::Between(0, 3_600_000)),
    low(
        "offset.flush.interval.ms",
        Kind::Long,
        text("60000"),
        "Milliseconds between two commits of offsets.",
    )
    .check(Check::AtLeast(1)),
    low(
        "offset.flush.timeout.ms",
        Kind::Long,
        text("5000"),
        "Milliseconds that a commit may take.",
    )
    .check(Check::AtLeast(1))
    .without_effect("a failed commit is retried, and no data is discarded"),
    low(
        "listeners",
        Kind::List,
        text("http://:8083"),
        "Where the REST API listens.",
    )
    .check(Check::By(listeners)),
    low("rest.port", Kind::String, NULL, "Port of the REST API if listeners is not set. Removed in Kafka 3.0."),
    low(
        "rest.host.name",
        Kind::String,
        NULL,
        "Host of the REST API if listeners is not set. Removed in Kafka 3.0.",
    ),
    low(
        "rest.advertised.host.name",
        Kind::String,
        NULL,
        "Host under which other workers reach this one.",
    ),
    low(
        "rest.advertised.port",
        Kind::Int,
        NULL,
        "Port under which other workers reach this one.",
    )
    .check(Check::Between(1, 65_535)),
    low(
        "rest.advertised.listener",
        Kind::String,
        NULL,
        "Which listener other workers use.",
    )
    .check(Check::OneOfIgnoringCase(&["http", "https"])),
    low(
        "access.control.allow.origin",
        Kind::String,
        text(""),
        "Access-Control-Allow-Origin header of responses.",
    )
    .without_effect(NO_PAGES),
    low(
        "access.control.allow.methods",
        Kind::String,
        text(""),
        "Access-Control-Allow-Methods header of responses.",
    )
    .without_effect(NO_PAGES),
    low(
        "response.http.headers.config",
        Kind::String,
        text(""),
        "Rules for the headers of REST responses.",
    )
    .refused("put a proxy in front to set headers"),
    low(
        "admin.listeners",
        Kind::List,
        NULL,
        "Where /admin is served instead of listeners. An empty list disables it.",
    )
    .check(Check::By(listeners)),
    low(
        "rest.extension.classes",
        Kind::List,
        text(""),
        "Extensions of the REST API.",
    )
    .only(
        &["", "org.apache.kafka.connect.rest.basic.auth.extension.BasicAuthSecurityRestExtension"],
        "other extensions are Java classes",
    ),
    low("plugin.path", Kind::List, NULL, "Directories that contain plugins.").without_effect(BUILT_IN),
    low(
        "plugin.discovery",
        Kind::String,
        text("hybrid_warn"),
        "How plugins are found.",
    )
    .one_of(&["only_scan", "service_load", "hybrid_warn", "hybrid_fail"])
    .without_effect(BUILT_IN),
    low(
        "metrics.sample.window.ms",
        Kind::Long,
        text("30000"),
        "Length of a metrics sample window.",
    )
    .without_effect(NO_REPORTERS),
    low(
        "metrics.num.samples",
        Kind::Int,
        text("2"),
        "Number of samples per metric.",
    )
    .without_effect(NO_REPORTERS),
    low(
        "metrics.recording.level",
        Kind::String,
        text("INFO"),
        "Which metrics are kept.",
    )
    .without_effect(NO_REPORTERS),
    low(
        "metric.reporters",
        Kind::List,
        text(""),
        "Java classes that report metrics.",
    )
    .without_effect(NO_REPORTERS),
    low(
        "auto.include.jmx.reporter",
        Kind::Boolean,
        text("true"),
        "Whether metrics go to JMX.",
    )
    .without_effect(NO_JVM),
    low(
        "config.providers",
        Kind::List,
        text(""),
        "Names of the config providers that connectors created through REST may use. The worker's own file \
         and connector files on the command line can also use env, file and directory.",
    ),
    low(
        "connector.client.config.override.policy",
        Kind::String,
        text("All"),
        "Which client keys a connector may override.",
    )
    .check(Check::By(override_policy))
    .recommend(&["All", "None", "Principal", "Allowlist"]),
    low(
        "connector.client.config.override.allowlist",
        Kind::List,
        text(""),
        "Client keys that a connector may override under the policy Allowlist.",
    ),
    low(
        "topic.tracking.enable",
        Kind::Boolean,
        text("true"),
        "Whether the REST API reports the topics of a connector.",
    ),
    low(
        "topic.tracking.allow.reset",
        Kind::Boolean,
        text("true"),
        "Whether PUT /connectors/NAME/topics/reset is accepted. The request has no effect.",
    ),
    low(
        "topic.creation.enable",
        Kind::Boolean,
        text("true"),
        "Whether topics of source connectors are created.",
    ),
    medium(
        crate::config::worker::STRICT,
        Kind::Boolean,
        text("false"),
        "Whether unknown, removed and stray keys of the worker and its connectors are errors, not warnings.",
    ),
    medium(
        "ottla.metrics.listener",
        Kind::String,
        NULL,
        "Where metrics are served without the rest of the REST API, as host:port.",
    )
    .check(Check::By(address)),
    medium(
        INGEST_LISTENERS,
        Kind::List,
        text(""),
        "Where HTTP source connectors receive records, such as https://:8084. None by default.",
    )
    .check(Check::By(listeners)),
    medium(
        INGEST_MEMORY,
        Kind::Long,
        text("268435456"),
        "Memory in bytes for the requests in flight of all HTTP source connectors, besides ottla.connect.memory.bytes.",
    )
    .check(Check::AtLeast(32 << 20)),
medium(ottla_budget::KEY, Kind::Long, NULL,
"Memory in bytes that the rules, schemas and HTTP sources of the process share. If not set, it follows from the available memory.",
).check(Check::AtLeast(ottla_budget::MIN_BYTES as i64)),
    medium(
        "ottla.connect.memory.bytes",
        Kind::Long,
        text("536870912"),
        "Memory of the worker in bytes. Three quarters are for records and open outputs of all tasks.",
    )
    .check(Check::AtLeast(16 << 20)),
    medium(
        "ottla.connect.spool.dir",
        Kind::String,
        NULL,
        "Directory for outputs that do not fit in memory; the system's temporary directory if not set.",
    ),
    medium(
        "ottla.connect.spool.bytes",
        Kind::Long,
        text("10737418240"),
        "Maximum total size of the spool files in bytes.",
    )
    .check(Check::AtLeast(0)),
    medium(
        "ottla.connect.restart.delay.ms",
        Kind::Long,
        text("10000"),
        "Milliseconds before a failed task is restarted, unless a record caused the failure. The delay \
         doubles each time, up to ten minutes. 0 disables restarts.",
    )
    .check(Check::Between(0, 86_400_000)),
    medium(
        "ottla.connect.allow.link.local",
        Kind::Boolean,
        text("false"),
        "Whether connectors may talk to link-local addresses, such as those of cloud metadata.",
    ),
    medium(
        "ottla.connect.allowed.hosts",
        Kind::List,
        text(""),
        "Hosts that connectors may talk to; any if empty.",
    ),
    medium("ottla.connect.proxy.url", Kind::Password, NULL, "HTTP proxy for outgoing requests, as http://host:port."),
    medium("ottla.connect.proxy.username", Kind::String, NULL, "User name at the proxy."),
    medium("ottla.connect.proxy.password", Kind::Password, NULL, "Password at the proxy."),
    medium("ottla.connect.proxy.exceptions", Kind::List, text("localhost,127.0.0.0/8,::1"), "Domains, addresses and networks that are reached without the proxy."),
    medium(
        "ottla.connect.archive.dirs",
        Kind::List,
        text(""),
        "Absolute paths of the directories that an S3 sink may name in store.url=file://PATH; none if empty.",
    ),
];

fn listeners(text: &str) -> Result<(), String> {
    for listener in crate::config::settings_list(text) {
        let known = ["http://", "https://"]
            .iter()
            .any(|s| listener.to_ascii_lowercase().starts_with(s));
        let port = listener
            .rsplit_once(':')
            .and_then(|(_, p)| p.parse::<u16>().ok());
        if !known || port.is_none() {
            return Err(format!("{listener} is not a listener such as http://:8083"));
        }
    }
    Ok(())
}

fn address(text: &str) -> Result<(), String> {
    let port = text.rsplit_once(':').map(|(_, port)| port.parse::<u16>());
    match port {
        Some(Ok(_)) => Ok(()),
        _ => Err("must be host:port".into()),
    }
}

fn override_policy(text: &str) -> Result<(), String> {
    match crate::config::classes::simple_name(text) {
        "All" | "None" | "Principal" | "Allowlist" => Ok(()),
        name if name.ends_with("ClientConfigOverridePolicy") => Ok(()),
        _ => Err("must be All, None, Principal or Allowlist".into()),
    }
}
