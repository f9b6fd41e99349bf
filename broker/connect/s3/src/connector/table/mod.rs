//! What Athena and Glue are told of a connector's objects: `CREATE EXTERNAL TABLE`, from its keys and its schema.
//!
//! The columns are those that the sink writes: a sample of a record goes through the connector's transforms.

mod avro;
mod folders;
mod inputs;
mod merge;
mod sample;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use ottla_connect::config::classes::Vendor;
use ottla_connect::config::{Props, Settings};
use ottla_connect::converter::DecimalFormat;
use ottla_connect::data::SinkRecord;
use ottla_connect::error::ConnectError;
use ottla_connect::partition::{Naming, Partitioner};
use ottla_connect_sdk::clients::converters::Context;
use ottla_connect_sdk::sinks::Descriptor;

use super::format::Format;
use super::layout::Encoding;
use super::parquet::{Codec, Table};
use super::source::Source;
use super::typing::Typing;
use super::{config, settings};
use crate::connector::S3Connector;
use folders::{Folder, Span, Values, of_pattern};

/// What is asked for.
pub struct Question<'a> {
    /// The connector's keys, with what providers give.
    pub props: &'a Props,
    /// Of records as they are written: Connect's, or a JSON Schema. None: that of the connector's converter.
    pub schema: Option<&'a str>,
    /// The versions of the topic's Avro schema, oldest first, in place of a registry's.
    pub avro_schemas: &'a [String],
    /// The subject of the values, if it is not `TOPIC-value`.
    pub subject: Option<&'a str>,
    /// The Protobuf message of the values, if it is not the first of its file.
    pub message: Option<&'a str>,
    pub context: &'a Context,
    /// Whether an existing table is dropped first.
    pub replace: bool,
    /// Of the topic, if they are known.
    pub partitions: Option<u32>,
    /// The earliest time in a path.
    pub since_ms: i64,
    pub now_ms: i64,
}

pub struct Statements {
    pub sql: String,
    /// What the tables cannot do. Athena reports no error for rows that a projection misses.
    pub notes: BTreeSet<String>,
}

fn wrong<T>(message: impl Into<String>) -> Result<T, ConnectError> {
    Err(ConnectError::config(message))
}

/// A statement for each of the connector's topics.
pub fn statements(question: &Question<'_>) -> Result<Statements, ConnectError> {
    let Some(vendor) = S3Connector.vendor(question.props) else {
        let class = question
            .props
            .get("connector.class")
            .map_or("", |c| c.trim());
        return wrong(format!(
            "{class} writes no objects: only S3 sinks have tables"
        ));
    };
    let settings = settings(vendor, question.props)?;
    let topics = settings.list("topics");
    if topics.is_empty() {
        return wrong(
            "the connector has only topics.regex: name a topic in topics to get its table",
        );
    }
    if vendor == Vendor::Aiven && topics.len() > 1 {
        return wrong(
            "objects of all topics share one directory: a table needs a connector with one topic",
        );
    }
    let mut notes = BTreeSet::new();
    let each = topics
        .iter()
        .map(|topic| statement(question, vendor, &settings, topic, &mut notes));
    let sql = each.collect::<Result<Vec<_>, _>>()?.join("\n");
    Ok(Statements { sql, notes })
}

fn statement(
    question: &Question<'_>,
    vendor: Vendor,
    settings: &Settings,
    topic: &str,
    notes: &mut BTreeSet<String>,
) -> Result<String, ConnectError> {
    let record = sample::sample(question, topic, notes)?;
    let config = config(vendor, settings, 60_000)?;
    let storage = storage(&record, config.layout.value_encoding(), notes)?;
    if config.layout.has_companions() {
        return wrong(
            "store.kafka.keys and store.kafka.headers put other files beside the values, and Athena would read them as rows",
        );
    }
    let (location, folders) = match &config.layout.naming {
        Naming::Aiven(_) => (aiven_folder(settings), Vec::new()),
        Naming::Confluent { partitioner, .. } => {
            confluent_folders(question, settings, partitioner, &record.topic)?
        }
    };
    let is_folder = |name: &str| folders.iter().any(|f| f.column() == name.to_lowercase());
    let mut names = BTreeSet::new();
    let mut columns = Vec::new();
    for (name, kind) in &storage.columns {
        if !names.insert(name.to_lowercase()) {
            return wrong(format!(
                "two columns are called {name}: Athena ignores case"
            ));
        }
        // What the path says is not said twice.
        if is_folder(name) {
            continue;
        }
        columns.push(format!("  {} {kind}", quoted(name)));
    }
    let bucket = match vendor {
        Vendor::Aiven => settings.required_text("aws.s3.bucket.name"),
        Vendor::Confluent | Vendor::Ottla => settings.required_text("s3.bucket.name"),
    };
    let name = quoted(
        &record
            .topic
            .replace(|c: char| !c.is_ascii_alphanumeric(), "_"),
    );
    let mut text = format!(
        "CREATE EXTERNAL TABLE IF NOT EXISTS {name} (\n{}\n)\n",
        columns.join(",\n")
    );
    if question.replace {
        text.insert_str(0, &format!("DROP TABLE IF EXISTS {name};\n"));
    }
    if !folders.is_empty() {
        let folders = folders
            .iter()
            .map(|f| format!("{} {}", quoted(&f.column()), f.column_type()));
        text += &format!(
            "PARTITIONED BY ({})\n",
            folders.collect::<Vec<_>>().join(", ")
        );
    }
    text += &storage.clause;
    let location = format!("s3://{bucket}/{location}");
    text += &format!("LOCATION {}", literal(&location));
    Ok(text + &partition_discovery(&name, &location, &folders, notes))
}

/// The parts of the statement that depend on the format.
struct Storage {
    /// Names and types.
    columns: Vec<(String, String)>,
    clause: String,
}

fn storage(
    record: &SinkRecord,
    encoding: &Encoding,
    notes: &mut BTreeSet<String>,
) -> Result<Storage, ConnectError> {
    let (source, is_parquet) = match encoding {
        Encoding::Avro(config) => return avro::storage(record, config, notes),
        Encoding::Parquet(source, ..) => (source.clone(), true),
        Encoding::Text(
            Format::Json {
                decimals: DecimalFormat::Base64,
                ..
            },
            _,
        ) => {
            return wrong("a table needs decimals as numbers: json.decimal.format must be NUMERIC");
        }
        Encoding::Text(Format::Json { .. }, _) => (Source::Value, false),
        Encoding::Text(
            Format::Records {
                fields,
                envelope,
                array: false,
            },
            _,
        ) => (Source::of_aiven(fields, *envelope), false),
        Encoding::Text(..) => {
            return wrong("the format has no columns: a table needs Parquet, Avro or JSON lines");
        }
    };
    let typing = match encoding {
        // Athena's types are the same for both defaults of `ottla.column.types`.
        Encoding::Parquet(.., types) => types.typing,
        _ => Typing::Logical,
    };
    let mut columns = Vec::new();
    for (name, shape) in Table::of(record, &source, Codec::None, typing)?.columns() {
        let is_envelope = matches!(source, Source::Fields(_));
        let kind = match name.as_str() {
            _ if is_parquet => shape.athena_type(),
            "timestamp" if is_envelope => "string".into(),
            "headers" if is_envelope => "array<struct<`key`:string,`value`:string>>".into(),
            _ => shape.in_json().athena_type(),
        };
        columns.push((name.clone(), kind));
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "_.".contains(c);
        let unsupported = shape
            .nested_names()
            .into_iter()
            .filter(|field| !field.chars().all(is_allowed));
        notes.extend(unsupported.map(|field| {
            format!("Athena may reject the field `{field}` in `{name}`: names in a struct can have only letters, digits, _ and .")
        }));
    }
    let clause = if is_parquet {
        "STORED AS PARQUET\n"
    } else {
        "ROW FORMAT SERDE 'org.openx.data.jsonserde.JsonSerDe'\n"
    };
    Ok(Storage {
        columns,
        clause: clause.into(),
    })
}

/// The end of the statement: how Athena finds the table's folders.
fn partition_discovery(
    table: &str,
    location: &str,
    folders: &[Folder],
    notes: &mut BTreeSet<String>,
) -> String {
    if folders.is_empty() {
        return ";\n".into();
    }
    let is_hive_style = folders.iter().all(Folder::is_hive_style);
    if is_hive_style && folders.iter().any(|f| f.values == Values::Any) {
        return format!(
            ";\n-- Finds the folders that are there; again after new ones.\nMSCK REPAIR TABLE {table};\n"
        );
    }
    let mut properties = vec![("projection.enabled".to_owned(), "true".to_owned())];
    properties.extend(folders.iter().flat_map(Folder::projection));
    if !is_hive_style {
        let path = folders
            .iter()
            .map(|f| format!("{}${{{}}}/", f.label, f.column()));
        properties.push((
            "storage.location.template".into(),
            location.to_owned() + &path.collect::<String>(),
        ));
    }
    notes.extend(folders.iter().filter_map(Folder::limit));
    let properties = properties
        .iter()
        .map(|(key, value)| format!("  {} = {}", literal(key), literal(value)));
    format!(
        "\nTBLPROPERTIES (\n{}\n);\n",
        properties.collect::<Vec<_>>().join(",\n")
    )
}

fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

fn quoted(name: &str) -> String {
    format!("`{}`", name.to_lowercase().replace('`', "``"))
}

/// Where a topic's objects are, and what their paths say.
fn confluent_folders(
    question: &Question<'_>,
    settings: &Settings,
    partitioner: &Partitioner,
    topic: &str,
) -> Result<(String, Vec<Folder>), ConnectError> {
    if settings.required_text("directory.delim") != "/" {
        return wrong("directory.delim must be / so that objects are stored in directories");
    }
    let mut folders = folders_of(partitioner, question)?;
    match settings.required_text("s3.schema.partition.affix.type") {
        "PREFIX" => folders.insert(0, Folder::any("schema_name")),
        "SUFFIX" => folders.push(Folder::any("schema_name")),
        _ => {}
    }
    Ok((
        directory(&format!("{}/{topic}", settings.required_text("topics.dir"))),
        folders,
    ))
}

fn folders_of(
    partitioner: &Partitioner,
    question: &Question<'_>,
) -> Result<Vec<Folder>, ConnectError> {
    Ok(match partitioner {
        Partitioner::Default => {
            let count = question.partitions.filter(|count| *count > 0);
            let numbers = count.map(|count| Values::Numbers {
                first: 0,
                last: i64::from(count) - 1,
                digits: 1,
            });
            vec![Folder::new("partition", numbers.unwrap_or(Values::Any))]
        }
        Partitioner::Field { fields, .. } => fields.iter().map(|name| Folder::any(name)).collect(),
        Partitioner::TimeBased { pattern, .. } => {
            let (since_ms, now_ms) = (question.since_ms, question.now_ms);
            of_pattern(pattern.as_str(), Span { since_ms, now_ms })?
        }
        Partitioner::FieldAndTime { fields, time, .. } => {
            let fields = fields.iter().map(|(name, label)| Folder {
                label: label.clone(),
                ..Folder::any(label.strip_suffix('=').unwrap_or(name))
            });
            fields.chain(folders_of(time, question)?).collect()
        }
    })
}

/// The path as objects have it: without stray slashes, and with one at its end.
fn directory(path: &str) -> String {
    path.split('/')
        .filter(|part| !part.is_empty())
        .flat_map(|part| [part, "/"])
        .collect()
}

/// What of the names does not change, up to its last slash.
fn aiven_folder(settings: &Settings) -> String {
    let template = match settings.required_text("aws.s3.prefix") {
        "" => settings.text("file.name.template").unwrap_or_default(),
        prefix => prefix,
    };
    let fixed = template.split("{{").next().unwrap_or_default();
    directory(fixed.rsplit_once('/').map_or("", |(folder, _)| folder))
}
