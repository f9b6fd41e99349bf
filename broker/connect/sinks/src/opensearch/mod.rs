//! The OpenSearch sink: bulk requests whose repetition changes nothing.
//!
//! A document's id and version follow from its record, so that a record that comes again after a crash finds its
//! document there (409). `conflicts.rs` tells that from a document of another log.
//! Offsets are committed behind what is written.

mod admin;
mod bulk;
mod conflicts;
mod document;
mod fields;
mod indices;
mod json;
mod keys;
mod layout;
mod mapping;
#[cfg(test)]
pub mod mock;
mod placement;
mod reads;
mod rejections;
mod response;
mod rewrite;
mod sink;
#[cfg(test)]
mod tests;
mod turns;
mod typed;

use std::collections::{HashMap, HashSet};
use std::sync::Mutex;
use std::time::Duration;

use ottla_connect::config::classes::Vendor;
use ottla_connect::config::{Definition, Props, Settings};
use ottla_connect::error::ConnectError;
use ottla_connect::partition::IndexName;
use ottla_connect::sink::SinkTask;
use ottla_connect_sdk::clients::egress_policy::Guard;
use ottla_connect_sdk::clients::http::{Cluster, Connection, Retries, Signer, basic, tls};
use ottla_connect_sdk::clients::proxy::Proxy;
use ottla_connect_sdk::sinks::Descriptor;
use ottla_connect_sdk::sinks::blame::BatchSize;
use ottla_connect_sdk::sinks::change::ChangeOf;
use ottla_connect_sdk::sinks::context::{self, Surroundings};
use ottla_connect_sdk::sinks::in_flight;

use bulk::Bulk;
use conflicts::OnConflict;
use document::{Documents, IdStrategy, Indexes, OnNull, Routing, StreamTime};
use indices::{Indices, Kind};
use keys::tables;
use rejections::Rejections;
use sink::{Behavior, Limits, Malformed, OpenSearchSink};

/// A bulk request with more than one record has no more bytes than this.
const BULK_BYTES_MAX: i64 = 64 << 20;
/// What a task holds of documents and their records.
const BUFFERED_BYTES_MAX: usize = 128 << 20;

fn settings(vendor: Vendor, props: &Props) -> Result<Settings, ConnectError> {
    context::settings(&tables(vendor), props)
}

fn lower(settings: &Settings, key: &str) -> String {
    settings.required_text(key).to_lowercase()
}

fn set(settings: &Settings, key: &str) -> HashSet<String> {
    settings.list(key).iter().cloned().collect()
}

fn pairs(settings: &Settings, key: &str) -> HashMap<String, String> {
    let pairs = settings.list(key).iter();
    let pairs = pairs.filter_map(|p| p.split_once(':'));
    pairs
        .map(|(a, b)| (a.trim().to_owned(), b.trim().to_owned()))
        .collect()
}

/// What the vendors' keys say of data streams and resources that are there.
struct Streams {
    time: Option<StreamTime>,
    prefix: String,
    /// In the topic's place.
    namespace: Option<String>,
    template: Option<String>,
    external: Option<HashMap<String, String>>,
}

fn confluent(settings: &Settings) -> Result<Streams, ConnectError> {
    let kind = lower(settings, "data.stream.type");
    let dataset = settings.required_text("data.stream.dataset");
    let fields = settings.list("data.stream.timestamp.field").to_vec();
    let usage = lower(settings, "external.resource.usage");
    if (kind == "none") != dataset.is_empty() {
        return Err(ConnectError::config(
            "set both data.stream.type and data.stream.dataset, or neither",
        ));
    }
    let external = pairs(settings, "topic.to.external.resource.mapping");
    if (usage == "disabled") != external.is_empty() {
        return Err(ConnectError::config(
            "topic.to.external.resource.mapping must be set if, and only if, external.resource.usage is not \
             disabled",
        ));
    }
    let stream = kind != "none" || usage.ends_with("datastream");
    if kind != "none" && usage != "disabled" {
        return Err(ConnectError::config(
            "data.stream.* creates data streams and cannot be combined with external.resource.usage, which \
             uses existing resources",
        ));
    }
    Ok(Streams {
        time: stream.then_some(StreamTime::FirstOf(fields)),
        prefix: match kind.as_str() {
            "none" => String::new(),
            kind => format!("{kind}-{dataset}-"),
        },
        namespace: match kind.as_str() {
            "none" => None,
            _ => Some(settings.required_text("data.stream.namespace").to_owned()),
        },
        template: None,
        external: (usage != "disabled").then_some(external),
    })
}

fn aiven(settings: &Settings) -> Result<Streams, ConnectError> {
    let existing = lower(settings, "existing.resource.type");
    let external = pairs(settings, "topic.to.existing.resource.mapping");
    if (existing == "none") != external.is_empty() {
        return Err(ConnectError::config(
            "set both existing.resource.type and topic.to.existing.resource.mapping, or neither",
        ));
    }
    let enabled = match existing.as_str() {
        "none" => settings.boolean("data.stream.enabled"),
        kind => kind == "data_stream",
    };
    let field = settings.required_text("data.stream.timestamp.field");
    let prefix = settings.text("data.stream.prefix").filter(|_| enabled);
    Ok(Streams {
        time: enabled.then(|| StreamTime::Field(field.to_owned())),
        prefix: prefix.map_or(String::new(), |p| format!("{}-", p.to_lowercase())),
        namespace: None,
        template: settings
            .text("data.streams.existing.index.template.name")
            .map(str::to_owned),
        external: (existing != "none").then_some(external),
    })
}

fn routing(settings: &Settings, on_null: OnNull) -> Result<Routing, ConnectError> {
    let path = settings
        .text("routing.type.record.value.path")
        .filter(|path| !path.is_empty());
    let wrong = match (lower(settings, "routing.type").as_str(), path) {
        ("value", _) if on_null == OnNull::Delete => {
            "routing.type=value cannot route the deletes of behavior.on.null.values=delete"
        }
        ("value", Some(path)) if path.starts_with('/') => {
            return Ok(Routing::Value(path.to_owned()));
        }
        ("value", _) => {
            "routing.type=value needs a JSON Pointer such as /id in routing.type.record.value.path"
        }
        (_, Some(_)) => "routing.type.record.value.path needs routing.type=value",
        ("key", None) => return Ok(Routing::Key),
        _ => return Ok(Routing::None),
    };
    Err(ConnectError::config(wrong))
}

/// The parts of a sink that follow from its keys alone.
struct Parts {
    documents: Documents,
    behavior: Behavior,
    limits: Limits,
    waiting: in_flight::Limits,
    retries: Retries,
    kind: Kind,
    template: Option<(String, String)>,
}

fn parts(vendor: Vendor, settings: &Settings) -> Result<Parts, ConnectError> {
    let of_confluent = vendor == Vendor::Confluent;
    let streams = match of_confluent {
        true => confluent(settings)?,
        false => aiven(settings)?,
    };
    let strategy = match of_confluent {
        true if settings.boolean("use.autogenerated.ids") => "none".into(),
        true => "topic.partition.offset".into(),
        false => lower(settings, "key.ignore.id.strategy"),
    };
    let ignored_key = match strategy.as_str() {
        "none" => IdStrategy::None,
        "record.key" => IdStrategy::RecordKey,
        _ => IdStrategy::TopicPartitionOffset,
    };
    let method = if of_confluent {
        "write.method"
    } else {
        "index.write.method"
    };
    let upsert = lower(settings, method) == "upsert";
    let on_null = match lower(settings, "behavior.on.null.values").as_str() {
        "delete" => OnNull::Delete,
        "fail" => OnNull::Fail,
        _ => OnNull::Ignore,
    };
    // Of a data stream's documents none replaces another, so that a key would be a poor id.
    let generated = of_confluent && settings.boolean("use.autogenerated.ids");
    let key_ignore = settings.boolean("key.ignore") || generated || streams.time.is_some();
    check_together(&streams, upsert, on_null, key_ignore, ignored_key)?;
    let name = settings
        .text("index.name")
        .map(IndexName::parse)
        .transpose();
    let name = name.map_err(|e| ConnectError::config(format!("index.name: {e}")))?;
    let mut of_topics = pairs(settings, "topic.index.map");
    of_topics.extend(streams.external.clone().unwrap_or_default());
    let text = |key: &str| settings.text(key).map(str::to_owned);
    let template = match (
        text("ottla.index.template.name"),
        text("ottla.index.template"),
    ) {
        (Some(name), Some(body)) => Some((name, body)),
        (None, None) => None,
        _ => {
            return Err(ConnectError::config(
                "set both ottla.index.template and ottla.index.template.name, or neither",
            ));
        }
    };
    let version_header = text_if(of_confluent, settings, "external.version.header");
    let time_field = streams.time.as_ref().map(|t| t.field().to_owned());
    Ok(Parts {
        kind: match (&streams.external, time_field) {
            (Some(_), _) => Kind::External,
            (None, Some(time_field)) => Kind::DataStream {
                time_field,
                template: streams.template.clone(),
            },
            (None, None) => Kind::Index,
        },
        documents: Documents {
            indexes: Indexes {
                name,
                of_topics,
                prefix: streams.prefix,
                suffix: String::new(),
                fixed: streams.namespace,
            },
            ignored_key,
            key_ignore,
            topic_key_ignore: set(settings, "topic.key.ignore"),
            on_null,
            upsert,
            routing: match of_confluent {
                true => Routing::None,
                false => routing(settings, on_null)?,
            },
            data_stream: streams.time,
            compact_maps: settings.boolean("compact.map.entries"),
            version_header,
            schema_ignore: settings.boolean("schema.ignore"),
            topic_schema_ignore: set(settings, "topic.schema.ignore"),
        },
        behavior: behavior(of_confluent, settings),
        limits: limits(settings),
        waiting: in_flight::Limits {
            // Changes of a document's fields come one after the other.
            in_flight: match upsert {
                true => 1,
                false => settings.long("max.in.flight.requests") as usize,
            },
            buffered_records: settings.long("max.buffered.records") as usize,
            buffered_bytes: BUFFERED_BYTES_MAX,
        },
        retries: Retries::of(settings),
        template,
    })
}

fn text_if(known: bool, settings: &Settings, key: &str) -> Option<String> {
    let text = known.then(|| settings.required_text(key).to_owned());
    text.filter(|t| !t.is_empty())
}

fn behavior(of_confluent: bool, settings: &Settings) -> Behavior {
    let malformed = lower(settings, "behavior.on.malformed.documents");
    Behavior {
        malformed: match malformed.as_str() {
            "ignore" => Malformed::Ignore,
            "warn" => Malformed::Warn,
            _ => Malformed::Report,
        },
        drop_invalid: settings.boolean("drop.invalid.message"),
        on_conflict: match of_confluent {
            true => OnConflict::Ignore,
            false => match lower(settings, "behavior.on.version.conflict").as_str() {
                "ignore" => OnConflict::Ignore,
                "fail" => OnConflict::Fail,
                _ => OnConflict::Warn,
            },
        },
    }
}

fn limits(settings: &Settings) -> Limits {
    let bytes = match settings.long("bulk.size.bytes") {
        most if most <= 0 => BULK_BYTES_MAX,
        most => most,
    };
    Limits {
        records: settings.long("batch.size") as usize,
        bytes: bytes as usize,
        linger_ms: settings.long("linger.ms"),
    }
}

fn check_together(
    streams: &Streams,
    upsert: bool,
    on_null: OnNull,
    key_ignore: bool,
    ignored_key: IdStrategy,
) -> Result<(), ConnectError> {
    let wrong = if streams.time.is_some() && upsert {
        "data streams do not support upsert"
    } else if streams.time.is_some() && on_null == OnNull::Delete {
        "data streams do not support deletes: behavior.on.null.values must be ignore or fail"
    } else if upsert && key_ignore && ignored_key != IdStrategy::RecordKey {
        "upsert needs the record's key as id"
    } else {
        return Ok(());
    };
    Err(ConnectError::config(wrong))
}

fn cluster(vendor: Vendor, settings: &Settings, guard: &Guard) -> Result<Cluster, ConnectError> {
    let wrong = |e: &dyn std::fmt::Display| ConnectError::config(e.to_string());
    let is_signed = vendor != Vendor::Confluent && settings.text("aws.region").is_some();
    let urls = settings.list("connection.url").iter();
    let urls = urls.filter(|u| !u.is_empty()).map(|given| {
        let schemed = given.contains("://");
        let whole = if schemed {
            given.clone()
        } else if is_signed && !given.contains(':') {
            // Aiven's connector takes Amazon's endpoints only as bare host names.
            format!("https://{given}")
        } else {
            format!("http://{given}")
        };
        guard.check(&whole).map_err(|e| wrong(&e))
    });
    let urls: Vec<_> = urls.collect::<Result<_, _>>()?;
    if urls.is_empty() {
        return Err(ConnectError::config("connection.url has no address"));
    }
    let user = settings.text("connection.username");
    let password = settings.secret("connection.password");
    let authorization = match (user, password) {
        (Some(user), Some(password)) => {
            let header = basic(user, password.reveal());
            Some(
                header
                    .ok_or_else(|| wrong(&"connection.username is not valid in an HTTP header"))?,
            )
        }
        (None, None) => None,
        _ => {
            return Err(ConnectError::config(
                "set both connection.username and connection.password, or neither",
            ));
        }
    };
    let signer = match vendor {
        Vendor::Confluent => None,
        _ => signer(settings, guard)?,
    };
    if signer.is_some() && authorization.is_some() {
        return Err(ConnectError::config(
            "use either signed requests (aws.region) or a password, not both",
        ));
    }
    let connect = Duration::from_millis(settings.long("connection.timeout.ms") as u64);
    let proxy_keys = [
        "proxy.host",
        "proxy.port",
        "proxy.username",
        "proxy.password",
    ];
    let proxy = match vendor {
        Vendor::Confluent => Proxy::of_host(settings, proxy_keys)?,
        _ => None,
    };
    let mut builder = guard.through(proxy)?.builder().connect_timeout(connect);
    if vendor != Vendor::Confluent {
        builder = tls::configure(builder, "connection.", settings)?
            .tls_danger_accept_invalid_certs(settings.boolean("connection.trust.all.certificates"));
    } else {
        let idle = u64::try_from(settings.long("max.connection.idle.time.ms")).ok();
        builder = builder.pool_idle_timeout(idle.map(Duration::from_millis));
        if lower(settings, "elastic.security.protocol") == "ssl" {
            builder = tls::configure(builder, "elastic.https.", settings)?;
        }
    }
    Ok(Cluster::new(Connection {
        client: builder
            .build()
            .map_err(|e| wrong(&ottla_connect_sdk::clients::egress_policy::trace(&e)))?,
        urls,
        authorization,
        signer,
        gzip: settings.boolean("connection.compression"),
        read_timeout: Duration::from_millis(settings.long("read.timeout.ms") as u64),
    }))
}

/// Credentials are those of S3's sink: the file's keys, or the environment's chain.
fn signer(settings: &Settings, guard: &Guard) -> Result<Option<Signer>, ConnectError> {
    let Some(region) = settings.text("aws.region") else {
        return match settings.required_text("aws.sts.role.arn") {
            "" => Ok(None),
            _ => Err(ConnectError::config("aws.sts.role.arn needs aws.region")),
        };
    };
    let id = settings.text("aws.access_key_id");
    let own = match (id, settings.secret("aws.secret_access_key")) {
        (Some(id), Some(secret)) => Some((id, secret.reveal())),
        (None, None) => None,
        _ => {
            return Err(ConnectError::config(
                "set both aws.access_key_id and aws.secret_access_key, or neither",
            ));
        }
    };
    let caller = ottla_connect_sdk::clients::aws::credentials(own, region, guard)?;
    Ok(Some(Signer {
        credentials: crate::aws_access::with_role(settings, caller, region, guard)?,
        service: settings
            .required_text("aws.service.signing.name")
            .to_owned(),
        region: region.to_owned(),
    }))
}

/// Describes the OpenSearch sink.
pub struct OpenSearchConnector;

impl Descriptor for OpenSearchConnector {
    fn classes(&self) -> &'static [(&'static str, Vendor)] {
        &[
            (
                "io.aiven.kafka.connect.opensearch.OpenSearchSinkConnector",
                Vendor::Aiven,
            ),
            (
                "io.aiven.kafka.connect.opensearch.OpensearchSinkConnector",
                Vendor::Aiven,
            ),
            (
                "io.confluent.connect.elasticsearch.ElasticsearchSinkConnector",
                Vendor::Confluent,
            ),
            (
                "io.aiven.connect.elasticsearch.ElasticsearchSinkConnector",
                Vendor::Aiven,
            ),
            ("io.ottla.connect.OpenSearchSinkConnector", Vendor::Ottla),
        ]
    }

    fn keys(&self, vendor: Vendor) -> Vec<&'static [Definition]> {
        tables(vendor)
    }

    fn check(&self, vendor: Vendor, props: &Props, guard: &Guard) -> Result<(), ConnectError> {
        check(vendor, props, guard)
    }

    fn build(
        &self,
        vendor: Vendor,
        props: &Props,
        context: Surroundings,
    ) -> Result<Box<dyn SinkTask>, ConnectError> {
        build(vendor, props, context)
    }

    fn change_of(
        &self,
        vendor: Vendor,
        props: &Props,
        _: &Guard,
    ) -> Result<Option<ChangeOf>, ConnectError> {
        let documents = parts(vendor, &settings(vendor, props)?)?.documents;
        Ok(documents.change_of())
    }
}

/// What only several keys together get wrong.
pub(crate) fn check(vendor: Vendor, props: &Props, guard: &Guard) -> Result<(), ConnectError> {
    let settings = settings(vendor, props)?;
    parts(vendor, &settings)?;
    cluster(vendor, &settings, guard).map(|_| ())
}

pub(crate) fn build(
    vendor: Vendor,
    props: &Props,
    around: Surroundings,
) -> Result<Box<dyn SinkTask>, ConnectError> {
    let settings = settings(vendor, props)?;
    let parts = parts(vendor, &settings)?;
    let cluster = cluster(vendor, &settings, &around.guard)?;
    let connector = props.get("name").cloned().unwrap_or_default();
    let bulk = Bulk {
        cluster,
        indices: Indices::new(
            connector.clone(),
            parts.kind,
            parts.documents.compact_maps,
            parts.template,
        ),
        documents: parts.documents,
        rejections: Rejections::new(&settings, props),
        turns: turns::Turns::default(),
        size: Mutex::new(BatchSize::new(parts.limits.records)),
        retries: Retries {
            count: around.retries.clone(),
            requests: around.requests.clone(),
            ..parts.retries
        },
        connector,
        is_replay: around.is_replay,
    };
    let sink = OpenSearchSink::new(parts.behavior, parts.limits, parts.waiting, bulk, around);
    Ok(Box::new(sink.with_settings(props)))
}
