//! Keys of OpenSearch sinks: Confluent's names of its Elasticsearch sink, and Aiven's.

use ottla_connect::config::classes::Vendor;
use ottla_connect::config::{Check, Definition, Kind};
use ottla_connect_sdk::clients::http::tls::tls_keys;
use ottla_connect_sdk::sinks::blame::LIMIT_KEY;
use ottla_connect_sdk::sinks::context::{NULL, REQUIRED, key, text};

use crate::aws_access::ROLE_KEYS;

const PAUSES: &str = "partitions are paused while the server is behind";
const FOLLOWS: &str = "offsets are committed only for written documents";
const NO_TYPES: &str = "OpenSearch has no types";
const NO_KERBEROS: &str = "Kerberos is not supported";

const COMMON: &[Definition] = &[
    key(
        "connection.url",
        Kind::List,
        REQUIRED,
        "Addresses of the nodes, such as http://a:9200,http://b:9200.",
    )
    .check(Check::NonEmptyList),
    key(
        "connection.username",
        Kind::String,
        NULL,
        "User name for basic authentication.",
    ),
    key("connection.password", Kind::Password, NULL, "Password for basic authentication."),
    key(
        "batch.size",
        Kind::Int,
        text("2000"),
        "Maximum number of records in a bulk request.",
    )
    .check(Check::Between(1, 1_000_000)),
    key(
        "bulk.size.bytes",
        Kind::Long,
        text("5242880"),
        "Maximum size in bytes of a bulk request with several records; -1 for 64 MiB.",
    )
    .check(Check::Between(-1, 64 << 20)),
    key(
        "linger.ms",
        Kind::Long,
        text("1"),
        "How long a bulk request waits for more records.",
    )
    .check(Check::Between(0, 604_800_000)),
    key(
        "max.in.flight.requests",
        Kind::Int,
        text("5"),
        "Maximum number of bulk requests in flight per task.",
    )
    .check(Check::Between(1, 1000)),
    key(
        "max.buffered.records",
        Kind::Int,
        text("20000"),
        "Maximum number of unwritten records that a task buffers.",
    )
    .check(Check::AtLeast(1)),
    key(
        "flush.timeout.ms",
        Kind::Long,
        text("180000"),
        "Maximum time to wait for buffer space.",
    )
    .without_effect(PAUSES),
    key(
        "flush.synchronously",
        Kind::Boolean,
        text("false"),
        "Whether to flush before offsets are committed.",
    )
    .without_effect(FOLLOWS),
    key(
        "max.retries",
        Kind::Int,
        text("2147483647"),
        "Number of retries of a request before the task fails.",
    )
    .check(Check::AtLeast(0)),
    key(
        "retry.backoff.ms",
        Kind::Long,
        text("100"),
        "Initial retry backoff; it doubles, up to 10 s.",
    )
    .check(Check::Between(0, 86_400_000)),
    key(
        "connection.timeout.ms",
        Kind::Int,
        text("1000"),
        "Connection timeout.",
    )
    .check(Check::Between(1, 43_200_000)),
    key(
        "read.timeout.ms",
        Kind::Int,
        text("3000"),
        "Response timeout; it doubles after each timeout, up to 60 s.",
    )
    .check(Check::Between(1, 604_800_000)),
    key(
        "connection.compression",
        Kind::Boolean,
        text("false"),
        "Whether requests are compressed with gzip.",
    ),
    key(
        "key.ignore",
        Kind::Boolean,
        text("false"),
        "Whether to ignore the record key instead of using it as the document id.",
    ),
    key(
        "topic.key.ignore",
        Kind::List,
        text(""),
        "Topics whose keys are ignored.",
    ),
    key(
        "schema.ignore",
        Kind::Boolean,
        text("false"),
        "Whether to ignore the schema instead of creating a mapping from it.",
    ),
    key(
        "topic.schema.ignore",
        Kind::List,
        text(""),
        "Topics whose schemas are ignored.",
    ),
    key(
        "compact.map.entries",
        Kind::Boolean,
        text("true"),
        "Whether maps are written as objects; otherwise as lists of {key, value}.",
    ),
    key(
        "drop.invalid.message",
        Kind::Boolean,
        text("false"),
        "Whether to drop a record that cannot be converted to a document.",
    ),
    key(
        "behavior.on.malformed.documents",
        Kind::String,
        text("fail"),
        "How to handle a document that the server rejects: fail and report follow errors.tolerance; warn and \
         ignore drop it.",
    )
    .check(Check::OneOfIgnoringCase(&[
        "ignore", "warn", "fail", "report",
    ])),
    key(
        LIMIT_KEY,
        Kind::Int,
        text("100"),
        "When an index rejects this many records in a row, they are retried and not skipped; 0 never blames the index.",
    )
    .check(Check::AtLeast(0)),
    key("type.name", Kind::String, NULL, "Type of documents.").without_effect(NO_TYPES),
    key(
        "topic.index.map",
        Kind::List,
        text(""),
        "Indexes of topics, as topic:index.",
    )
    .check(Check::By(pairs)),
    key(
        "index.name",
        Kind::String,
        NULL,
        "Name of the index, with ${topic} and the record's time as %{+YYYY.MM.dd}, in UTC.",
    )
    .check(Check::By(index_name)),
    key(
        "ottla.index.template.name",
        Kind::String,
        NULL,
        "Name of an index template to create if it does not exist.",
    ),
    key(
        "ottla.index.template",
        Kind::String,
        NULL,
        "Body of the index template, as JSON.",
    )
    .check(Check::By(json_object)),
];

const CONFLUENT: &[Definition] = &[
    key(
        "behavior.on.null.values",
        Kind::String,
        text("fail"),
        "How to handle a null value: ignore, delete the key's document, or fail.",
    )
    .check(Check::OneOfIgnoringCase(&["ignore", "delete", "fail"])),
    key(
        "write.method",
        Kind::String,
        text("insert"),
        "insert replaces a document, upsert changes its fields.",
    )
    .check(Check::OneOfIgnoringCase(&["insert", "upsert"])),
    key(
        "use.autogenerated.ids",
        Kind::Boolean,
        text("false"),
        "Whether the server generates document ids. A replay then creates duplicates.",
    ),
    key(
        "external.version.header",
        Kind::String,
        text(""),
        "Header with the document's version; the offset if empty.",
    ),
    key(
        "max.connection.idle.time.ms",
        Kind::Int,
        text("60000"),
        "How long an idle connection is kept.",
    )
    .check(Check::AtLeast(-1)),
    key(
        "log.sensitive.data",
        Kind::Boolean,
        text("false"),
        "Whether documents are logged.",
    )
    .only(&["false"], "documents are never logged"),
    key(
        "auto.create.indices.at.start",
        Kind::Boolean,
        text("true"),
        "Setting of older connector versions.",
    )
    .without_effect("indexes are created on the first write"),
    key(
        "data.stream.type",
        Kind::String,
        text("none"),
        "logs, metrics or traces: first part of a data stream's name.",
    )
    .check(Check::OneOfIgnoringCase(&[
        "none", "logs", "metrics", "traces",
    ])),
    key(
        "data.stream.dataset",
        Kind::String,
        text(""),
        "Second part of a data stream's name.",
    )
    .check(Check::By(dataset)),
    key(
        "data.stream.namespace",
        Kind::String,
        text("${topic}"),
        "Third part of a data stream's name.",
    ),
    key(
        "data.stream.timestamp.field",
        Kind::List,
        text(""),
        "Candidate fields for @timestamp. The first one present is used, otherwise the record's timestamp.",
    ),
    key(
        "external.resource.usage",
        Kind::String,
        text("disabled"),
        "Whether to write to existing indexes, data streams or aliases.",
    )
    .check(Check::OneOfIgnoringCase(&[
        "disabled",
        "index",
        "datastream",
        "alias_index",
        "alias_datastream",
    ])),
    key(
        "max.external.resource.mappings",
        Kind::Int,
        text("15"),
        "Maximum number of mapped topics.",
    )
    .without_effect("any number of topics can be mapped"),
    key(
        "topic.to.external.resource.mapping",
        Kind::List,
        text(""),
        "Existing resource of each topic, as topic:resource.",
    )
    .check(Check::By(pairs)),
    key(
        "proxy.host",
        Kind::String,
        text(""),
        "Host of an HTTP proxy; the worker's proxy if empty.",
    ),
    key("proxy.port", Kind::Int, text("8080"), "Proxy port."),
    key("proxy.username", Kind::String, text(""), "Proxy user name."),
    key("proxy.password", Kind::Password, NULL, "Proxy password."),
    key("kerberos.user.principal", Kind::String, NULL, "Principal.").refused(NO_KERBEROS),
    key(
        "kerberos.keytab.path",
        Kind::String,
        NULL,
        "Path of the Kerberos keytab.",
    )
    .refused(NO_KERBEROS),
    key(
        "elastic.security.protocol",
        Kind::String,
        text("PLAINTEXT"),
        "Whether elastic.https.* is used.",
    )
    .check(Check::OneOfIgnoringCase(&["PLAINTEXT", "SSL"])),
];

const AIVEN: &[Definition] = &[
    key(
        "behavior.on.null.values",
        Kind::String,
        text("ignore"),
        "How to handle a null value: ignore, delete the key's document, or fail.",
    )
    .check(Check::OneOfIgnoringCase(&["ignore", "delete", "fail"])),
    key(
        "index.write.method",
        Kind::String,
        text("insert"),
        "insert replaces a document, upsert changes its fields.",
    )
    .check(Check::OneOfIgnoringCase(&["insert", "upsert"])),
    key(
        "key.ignore.id.strategy",
        Kind::String,
        text("topic.partition.offset"),
        "Document id when keys are ignored: none, record.key or topic.partition.offset.",
    )
    .check(Check::OneOfIgnoringCase(&[
        "none",
        "record.key",
        "topic.partition.offset",
    ])),
    key(
        "behavior.on.version.conflict",
        Kind::String,
        text("ignore"),
        "ignore counts redelivered records, and the other values also log them. fail also fails the task when a backlog \
         record meets a document from another partition or topic.",
    )
    .check(Check::OneOfIgnoringCase(&[
        "ignore", "warn", "fail", "report",
    ])),
    key(
        "data.stream.enabled",
        Kind::Boolean,
        text("false"),
        "Whether data streams are written to.",
    ),
    key(
        "data.stream.prefix",
        Kind::String,
        NULL,
        "Prefix of a data stream's name, joined to the topic with a -.",
    )
    .check(Check::NonEmpty),
    key(
        "data.stream.timestamp.field",
        Kind::String,
        text("@timestamp"),
        "Timestamp field of the data stream; the record's timestamp is used if a document lacks it.",
    )
    .check(Check::NonEmpty),
    key(
        "data.streams.existing.index.template.name",
        Kind::String,
        NULL,
        "Name of the index template that is created if none matches a data stream.",
    ),
    key(
        "existing.resource.type",
        Kind::String,
        text("none"),
        "Whether to write to existing indexes, data streams or aliases.",
    )
    .check(Check::OneOfIgnoringCase(&[
        "none",
        "index",
        "data_stream",
        "index_alias",
    ])),
    key(
        "topic.to.existing.resource.mapping",
        Kind::List,
        text(""),
        "Existing resource of each topic, as topic:resource.",
    )
    .check(Check::By(pairs)),
    key(
        "routing.type",
        Kind::String,
        text("none"),
        "Source of a document's routing value: none, the record's key, or a field of its value.",
    )
    .check(Check::OneOfIgnoringCase(&["none", "key", "value"])),
    key(
        "routing.type.record.value.path",
        Kind::String,
        NULL,
        "JSON Pointer to the routing field, such as /customer/id.",
    ),
    key(
        "aws.region",
        Kind::String,
        NULL,
        "AWS region. If set, requests are signed.",
    ),
    key(
        "aws.service.signing.name",
        Kind::String,
        text("es"),
        "es, or aoss for serverless.",
    ),
    key(
        "aws.access_key_id",
        Kind::String,
        NULL,
        "Access key; the credentials chain if not set.",
    ),
    key(
        "aws.secret_access_key",
        Kind::Password,
        NULL,
        "Secret key.",
    ),
    key(
        "connection.trust.all.certificates",
        Kind::Boolean,
        text("false"),
        "Whether any certificate is accepted.",
    ),
];

const CONFLUENT_TLS: &[Definition] = tls_keys!("elastic.https.");
const AIVEN_TLS: &[Definition] = tls_keys!("connection.");

fn pairs(value: &str) -> Result<(), String> {
    let mut names = std::collections::HashMap::new();
    for pair in value.split(',').map(str::trim).filter(|p| !p.is_empty()) {
        match pair.split_once(':') {
            Some((topic, name)) if !topic.is_empty() && !name.is_empty() => {
                if *names.entry(topic.trim()).or_insert(name.trim()) != name.trim() {
                    return Err(format!("{topic} is mapped to more than one name"));
                }
            }
            _ => return Err(format!("{pair} is not of the form topic:name")),
        }
    }
    Ok(())
}

fn index_name(value: &str) -> Result<(), String> {
    ottla_connect::partition::IndexName::parse(value)
        .map(|_| ())
        .map_err(|e| e.to_string())
}

fn json_object(value: &str) -> Result<(), String> {
    match serde_json::from_str::<serde_json::Value>(value) {
        Ok(serde_json::Value::Object(_)) => Ok(()),
        Ok(_) => Err("must be a JSON object".into()),
        Err(error) => Err(format!("is not valid JSON: {error}")),
    }
}

fn dataset(value: &str) -> Result<(), String> {
    let wrong = |c: char| c.is_uppercase() || "/\\*\"<>|,#:- ".contains(c);
    if value.len() > 100 || value.contains(wrong) {
        return Err(
            "must be at most 100 lower case letters, without / \\ * \" < > | , # : -".into(),
        );
    }
    Ok(())
}

pub fn tables(vendor: Vendor) -> Vec<&'static [Definition]> {
    match vendor {
        Vendor::Confluent => vec![COMMON, CONFLUENT, CONFLUENT_TLS],
        Vendor::Aiven | Vendor::Ottla => vec![COMMON, AIVEN, ROLE_KEYS, AIVEN_TLS],
    }
}
