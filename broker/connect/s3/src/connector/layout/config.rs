//! Builds a layout from Confluent's or Aiven's keys.

use std::sync::Arc;

use ottla_connect::config::Settings;
use ottla_connect::config::classes::{Vendor, simple_name};
use ottla_connect::converter::DecimalFormat;
use ottla_connect::data::{Map, RawRecord, SchemaAndValue, SinkRecord, TimestampType, Value};
use ottla_connect::error::ConnectError;
use ottla_connect::partition::{Naming, Partitioner, Template, TimestampExtractor, partitioner};
use reqwest::Url;

use super::described::{Cache, Encoding, FileKind};
use super::{Layout, SchemaDirectory, Tombstones};
use crate::connector::access::endpoint;
use crate::connector::avro::AvroConfig;
use crate::connector::evolution::Compatibility;
use crate::connector::format::{Compression, Field, Format};
use crate::connector::keys::format_class;
use crate::connector::parquet::Codec;
use crate::connector::source::Source;
use crate::connector::typing::Types;
use crate::connector::zone;

const PARQUET_TYPE: &str = "application/vnd.apache.parquet";
const AVRO_TYPE: &str = "application/avro";
const BYTES_TYPE: &str = "application/octet-stream";
const AIVEN_TEMPLATE: &str = "{{topic}}-{{partition}}-{{start_offset}}";
/// What follows `aws.s3.prefix`, whatever the template.
const AIVEN_PREFIXED: &str = "{{topic}}-{{partition}}-{{start_offset:padding=true}}";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Revision {
    First,
    Current,
}

impl Layout {
    pub fn of(vendor: Vendor, settings: &Settings) -> Result<Layout, ConnectError> {
        let build = |revision| match vendor {
            Vendor::Confluent | Vendor::Ottla => confluent(settings, revision),
            Vendor::Aiven => aiven(settings, revision),
        };
        let layout = Layout {
            short_segments: endpoint(vendor, settings).is_some_and(|url| !is_amazon(url)),
            first_revision: Some(Box::new(build(Revision::First)?)),
            ..build(Revision::Current)?
        };
        layout.check_fixed_parts().map_err(|error| {
            let keys = match vendor {
                Vendor::Confluent | Vendor::Ottla => {
                    "topics.dir, path.format, the delimiters and the extension"
                }
                Vendor::Aiven => "aws.s3.prefix and file.name.template",
            };
            ConnectError::config(format!("no object would have a valid name: check {keys}"))
                .because(error)
        })?;
        Ok(layout)
    }

    fn new(naming: Naming, files: Vec<FileKind>, tombstones: Tombstones) -> Layout {
        let has_columns_of = |field| files.iter().any(|file| file.has_columns_of(field));
        Layout {
            naming,
            compatibility: Compatibility::None,
            by_key_schema: has_columns_of(Field::Key),
            by_value_schema: has_columns_of(Field::Value),
            files: files.into_iter().map(Arc::new).collect(),
            tombstones,
            schema_directory: SchemaDirectory::None,
            rotates_by_time: false,
            short_segments: false,
            is_released: false,
            first_revision: None,
            cache: Cache::default(),
        }
    }

    /// Names an object of a harmless record. Otherwise a mistake in the configuration would make every record a bad one.
    fn check_fixed_parts(&self) -> Result<(), ConnectError> {
        let record = self.sample_record();
        let mut outputs = vec![self.naming.output(&record, 0)?];
        if let Tombstones::Separate(directory) = &self.tombstones {
            outputs.push(directory.clone());
        }
        for (output, file) in outputs
            .iter()
            .flat_map(|output| self.files.iter().map(move |file| (output, file)))
        {
            let name = self
                .naming
                .object(("t", "t"), 0, output, 0, &file.extension)?;
            if let Some(fault) = self.fault(&name) {
                return Err(ConnectError::data(format!(
                    "The object's name {name:?} {fault}"
                )));
            }
        }
        Ok(())
    }

    /// A record with the value 0 in every field that the path needs.
    fn sample_record(&self) -> SinkRecord {
        let mut names = Vec::new();
        if let Naming::Confluent { partitioner, .. } = &self.naming {
            match partitioner {
                Partitioner::Field { fields, .. } => names.extend(fields),
                Partitioner::FieldAndTime { fields, .. } => {
                    names.extend(fields.iter().map(|(name, _)| name))
                }
                Partitioner::Default | Partitioner::TimeBased { .. } => {}
            }
            if let Some(TimestampExtractor::RecordField(name)) = partitioner.extractor() {
                names.push(name);
            }
        }
        let value: Map = names
            .into_iter()
            .map(|name| (name.clone(), Value::Int64(0)))
            .collect();
        let raw = RawRecord {
            topic: "t".into(),
            partition: 0,
            offset: 0,
            timestamp: Some(0),
            timestamp_type: TimestampType::CreateTime,
            key: None,
            value: None,
            headers: Vec::new(),
        };
        SinkRecord::new(
            Arc::new(raw),
            SchemaAndValue::NULL,
            SchemaAndValue::schemaless(Value::Map(value)),
            Vec::new(),
        )
    }
}

fn is_amazon(endpoint: &str) -> bool {
    let is_amazons = |host: &str| host.trim_end_matches(".cn").ends_with(".amazonaws.com");
    Url::parse(endpoint).is_ok_and(|url| url.host_str().is_some_and(is_amazons))
}

fn confluent(settings: &Settings, revision: Revision) -> Result<Layout, ConnectError> {
    let delimiter = settings.required_text("directory.delim").to_owned();
    let naming = Naming::Confluent {
        topics_dir: settings.required_text("topics.dir").to_owned(),
        directory_delimiter: delimiter.clone(),
        file_delimiter: settings.required_text("file.delim").to_owned(),
        pad_width: settings.long("filename.offset.zero.pad.width") as usize,
        partitioner: partitioner(settings)?,
    };
    let mut files = vec![confluent_file(settings, Field::Value, "format.class", "")?];
    if settings.boolean("store.kafka.keys") {
        files.push(confluent_file(
            settings,
            Field::Key,
            "keys.format.class",
            ".keys",
        )?);
    }
    if settings.boolean("store.kafka.headers") {
        files.push(confluent_file(
            settings,
            Field::Headers,
            "headers.format.class",
            ".headers",
        )?);
    }
    // The first release ignored the key.
    let evolves = revision == Revision::Current && files[0].has_columns_of(Field::Value);
    let compatibility = Compatibility::of(settings.required_text("schema.compatibility"));
    Ok(Layout {
        compatibility: compatibility
            .filter(|_| evolves)
            .unwrap_or(Compatibility::None),
        by_value_schema: true,
        rotates_by_time: settings.long("rotate.interval.ms") > 0,
        schema_directory: match settings.required_text("s3.schema.partition.affix.type") {
            "PREFIX" => SchemaDirectory::Before(delimiter),
            "SUFFIX" => SchemaDirectory::After(delimiter),
            _ => SchemaDirectory::None,
        },
        ..Layout::new(naming, files, confluent_tombstones(settings, revision)?)
    })
}

fn confluent_tombstones(
    settings: &Settings,
    revision: Revision,
) -> Result<Tombstones, ConnectError> {
    let reports = revision == Revision::Current
        && settings.boolean("report.null.values.to.dlq")
        && settings
            .required_text("errors.tolerance")
            .eq_ignore_ascii_case("all")
        && !settings
            .required_text("errors.deadletterqueue.topic.name")
            .is_empty();
    match settings
        .required_text("behavior.on.null.values")
        .to_ascii_lowercase()
        .as_str()
    {
        "ignore" if reports => Ok(Tombstones::Report),
        "ignore" => Ok(Tombstones::Skip),
        "write" if !settings.boolean("store.kafka.keys") => Err(ConnectError::config(
            "behavior.on.null.values=write needs store.kafka.keys=true: a tombstone is stored as its key",
        )),
        "write" => {
            let directory = settings.required_text("tombstone.encoded.partition");
            Ok(Tombstones::Separate(directory.trim_matches('/').to_owned()))
        }
        _ => Ok(Tombstones::Fail),
    }
}

/// The file of this part of the records, in the format that `class_key` names. `infix` precedes the extension.
fn confluent_file(
    settings: &Settings,
    part: Field,
    class_key: &str,
    infix: &str,
) -> Result<FileKind, ConnectError> {
    let class = settings.required_text(class_key);
    format_class(class)
        .map_err(|why| ConnectError::config(format!("{class_key} {class}: {why}")))?;
    let source = match part {
        Field::Key => Source::Key,
        Field::Headers => Source::HeaderList,
        _ => Source::Value,
    };
    let (format, extension, content_type) = match (simple_name(class), part) {
        ("AvroFormat", _) => {
            return Ok(FileKind {
                encoding: Encoding::Avro(AvroConfig::of(settings, source, Compression::None)?),
                extension: format!("{infix}.avro"),
                content_type: AVRO_TYPE,
            });
        }
        ("ParquetFormat", _) => {
            let codec = Codec::of(settings.required_text("parquet.codec"));
            return Ok(FileKind {
                encoding: Encoding::Parquet(source, codec, Types::of(settings)),
                extension: format!("{infix}{}.parquet", codec.extension()),
                content_type: PARQUET_TYPE,
            });
        }
        ("ByteArrayFormat", Field::Headers) => {
            return Err(ConnectError::config(format!(
                "{class_key} must be AvroFormat, JsonFormat or ParquetFormat"
            )));
        }
        ("ByteArrayFormat", _) => {
            let separator = settings
                .verbatim("format.bytearray.separator")
                .unwrap_or("\n");
            let separator = separator.as_bytes().to_vec();
            let extension = settings.required_text("format.bytearray.extension");
            (Format::Bytes { part, separator }, extension, BYTES_TYPE)
        }
        (_, Field::Headers) => (Format::HeaderList, ".json", "application/json"),
        _ => {
            let decimals = match settings.required_text("json.decimal.format") {
                given if given.eq_ignore_ascii_case("BASE64") => DecimalFormat::Base64,
                _ => DecimalFormat::Numeric,
            };
            (Format::Json { part, decimals }, ".json", "application/json")
        }
    };
    let level = u32::try_from(settings.long("s3.compression.level")).ok();
    let compression = Compression::of(settings.required_text("s3.compression.type"), level);
    Ok(FileKind {
        encoding: Encoding::Text(format, compression),
        extension: format!("{infix}{extension}{}", compression.extension()),
        content_type,
    })
}

fn aiven(settings: &Settings, revision: Revision) -> Result<Layout, ConnectError> {
    let prefix = settings.required_text("aws.s3.prefix");
    let given = settings.text("file.name.template");
    let (template, adds_extension) = match revision {
        Revision::Current if !prefix.is_empty() => (AIVEN_PREFIXED, true),
        _ => (given.unwrap_or(AIVEN_TEMPLATE), given.is_none()),
    };
    let source = match settings.required_text("file.name.timestamp.source") {
        s if s.eq_ignore_ascii_case("event") => TimestampExtractor::Record,
        _ => TimestampExtractor::Wallclock,
    };
    let template = Template::parse(template)
        .map_err(|e| ConnectError::config(format!("file.name.template: {e}")))?
        .with_prefix(prefix)
        .map_err(|e| ConnectError::config(format!("aws.s3.prefix: {e}")))?
        .with_times(
            source,
            zone(settings.required_text("file.name.timestamp.timezone"))?,
        );
    let encoding = aiven_encoding(settings)?;
    let (extension, content_type) = match (&encoding, revision) {
        (Encoding::Text(_, compression), _) => (compression.extension().to_owned(), BYTES_TYPE),
        (Encoding::Avro(avro), _) => (format!(".avro{}", avro.compression.extension()), BYTES_TYPE),
        (Encoding::Parquet(_, codec, _), Revision::First) => {
            (format!("{}.parquet", codec.extension()), PARQUET_TYPE)
        }
        (Encoding::Parquet(_, Codec::Zstd, _), _) => {
            (Compression::Zstd.extension().to_owned(), PARQUET_TYPE)
        }
        (Encoding::Parquet(_, codec, _), _) => (codec.extension().to_owned(), PARQUET_TYPE),
    };
    let is_text = matches!(encoding, Encoding::Text(..));
    let file = FileKind {
        encoding,
        extension: if adds_extension {
            extension
        } else {
            String::new()
        },
        content_type,
    };
    let mut layout = Layout::new(Naming::Aiven(template), vec![file], Tombstones::Inline);
    layout.by_value_schema |= is_text && revision == Revision::First;
    Ok(layout)
}

fn aiven_encoding(settings: &Settings) -> Result<Encoding, ConnectError> {
    let fields = settings.list("format.output.fields").iter();
    let fields: Vec<_> = fields.filter_map(|name| Field::of(name)).collect();
    let envelope = settings.boolean("format.output.envelope");
    let compressed_by = settings.required_text("file.compression.type");
    let compression = match compressed_by {
        "snappy" => Err(ConnectError::config(
            "file.compression.type=snappy requires format.output.type=parquet",
        )),
        name => Ok(Compression::of(name, None)),
    };
    let format = match settings
        .required_text("format.output.type")
        .to_ascii_lowercase()
        .as_str()
    {
        "parquet" => {
            return Ok(Encoding::Parquet(
                Source::of_aiven(&fields, envelope),
                Codec::of(compressed_by),
                Types::of(settings),
            ));
        }
        "avro" => {
            let source = match (&fields[..], envelope) {
                ([Field::Key], false) => Source::Key,
                _ => Source::of_aiven(&fields, envelope),
            };
            return AvroConfig::of(settings, source, compression?).map(Encoding::Avro);
        }
        "csv" => Format::Csv {
            fields,
            base64: settings.required_text("format.output.fields.value.encoding") == "base64",
        },
        json => Format::Records {
            fields,
            envelope,
            array: json == "json",
        },
    };
    Ok(Encoding::Text(format, compression?))
}
