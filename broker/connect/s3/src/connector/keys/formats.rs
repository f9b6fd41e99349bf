//! Keys for the contents of objects: format, compression, null values, keys and headers.

use ottla_connect::config::classes::simple_name;
use ottla_connect::config::{Check, Definition, Kind};
use ottla_connect_sdk::sinks::blame::LIMIT_KEY;
use ottla_connect_sdk::sinks::context::{NULL, REQUIRED, key, text};

use crate::connector::typing::{ROUNDING_KEY, TYPES_KEY};

const AVRO_FORMAT: &str = "io.confluent.connect.s3.format.avro.AvroFormat";
/// Checked only if Avro is written.
const AVRO_CODEC: Definition = key(
    "avro.codec",
    Kind::String,
    text("null"),
    "Avro: null, deflate, snappy or zstandard.",
);
const AVRO_ENHANCED: Definition = key(
    "enhanced.avro.schema.support",
    Kind::Boolean,
    text("false"),
    "Avro: whether enums are written as enums instead of strings.",
);
const COLUMN_TYPES: Definition = key(
    TYPES_KEY,
    Kind::String,
    NULL,
    "Parquet and Avro: portable, the default of new connectors, has only Parquet types that Spark reads. logical also has nanoseconds and times of day. With carried, Debezium's types stay integers, strings and structs, and no decimal becomes text.",
)
.one_of(&["portable", "logical", "carried"]);
const ROUNDING: Definition = key(
    ROUNDING_KEY,
    Kind::Boolean,
    text("false"),
    "Parquet: whether a timestamp or decimal with more digits than its column is rounded. Otherwise it is a bad record.",
);
const AVRO_META_DATA: Definition = key(
    "connect.meta.data",
    Kind::Boolean,
    text("true"),
    "Avro: whether the file's schema has connect.* attributes.",
);

pub const BLAME: &[Definition] = &[key(
    LIMIT_KEY,
    Kind::Int,
    text("100"),
    "Parquet: the task fails when records with more digits than their column outnumber the others by this many in a stretch of a topic; 0 for no limit.",
)
.check(Check::AtLeast(0))];

pub const CONFLUENT: &[Definition] = &[
    key(
        "format.class",
        Kind::Class,
        REQUIRED,
        "How records are written.",
    )
    .check(Check::By(format_class)),
    key(
        "s3.compression.type",
        Kind::String,
        text("none"),
        "none, gzip or zstd. ParquetFormat has parquet.codec, and AvroFormat avro.codec.",
    )
    .one_of(&["none", "gzip", "zstd"]),
    key(
        "s3.compression.level",
        Kind::Int,
        text("-1"),
        "Level of gzip; -1 is its default.",
    )
    .check(Check::Between(-1, 9)),
    key("behavior.on.null.values", Kind::String, text("fail"), "How to handle a record with a null value: fail, ignore (skip it) or write (store its key).")
        .check(Check::OneOfIgnoringCase(&["fail", "ignore", "write"]))
        .recommend(&["fail", "ignore", "write"]),
    key("report.null.values.to.dlq", Kind::Boolean, text("false"), "Whether ignored null values go to the dead-letter topic. Confluent's sink defaults to true."),
    key("tombstone.encoded.partition", Kind::String, text("tombstone"), "Directory for records with a null value."),
    key(
        "json.decimal.format",
        Kind::String,
        text("NUMERIC"),
        "JsonFormat: write decimals as numbers (NUMERIC) or as bytes (BASE64, the default of Confluent's sink).",
    )
    .check(Check::OneOfIgnoringCase(&["NUMERIC", "BASE64"])),
    key(
        "format.bytearray.extension",
        Kind::String,
        text(".bin"),
        "ByteArrayFormat: file extension of objects.",
    ),
    key(
        "format.bytearray.separator",
        Kind::String,
        NULL,
        "ByteArrayFormat: separator after each record; a line feed if not set.",
    ),
    key("store.kafka.keys", Kind::Boolean, text("false"), "Whether each object has a .keys object beside it."),
    key("keys.format.class", Kind::Class, text(AVRO_FORMAT), "How keys are written."),
    key("store.kafka.headers", Kind::Boolean, text("false"), "Whether each object has a .headers object beside it."),
    key("headers.format.class", Kind::Class, text(AVRO_FORMAT), "How headers are written."),
    key("s3.schema.partition.affix.type", Kind::String, text("NONE"), "Whether a directory schema_name=NAME precedes or follows the partitioner's path.")
        .one_of(&["NONE", "PREFIX", "SUFFIX"]),
    key(
        "schema.generator.class",
        Kind::Class,
        NULL,
        "Obsolete.",
    )
    .without_effect("there are no Hive tables"),
    key(
        "schema.compatibility",
        Kind::String,
        text("NONE"),
        "AvroFormat and ParquetFormat: write each schema version separately (NONE), or project records to the newest (BACKWARD, FULL) or oldest (FORWARD).",
    )
    .recommend(&["NONE", "BACKWARD", "FORWARD", "FULL"]),
    key(
        "schema.cache.size",
        Kind::Int,
        text("1000"),
        "Size of the schema cache.",
    )
    .without_effect("schemas are shared"),
    key(
        "schemas.cache.config",
        Kind::Int,
        text("1000"),
        "Size of the Avro schema cache.",
    )
    .without_effect("schemas are shared"),
    key("allow.optional.map.keys", Kind::Boolean, text("false"), "Whether a map with optional string keys is an Avro map.")
        .without_effect("a map with string keys is always an Avro map"),
    AVRO_CODEC,
    AVRO_ENHANCED,
    AVRO_META_DATA,
    COLUMN_TYPES,
    ROUNDING,
    key(
        "parquet.codec",
        Kind::String,
        text("snappy"),
        "ParquetFormat: none, gzip, snappy, lz4 or zstd.",
    )
    .one_of(&["none", "gzip", "snappy", "lz4", "zstd"]),
    key(
        "rotate.file.on.partition.change",
        Kind::Boolean,
        text("false"),
        "Whether a change of path closes the object.",
    )
    .without_effect("each path has its own open object"),
    key("partitioner.max.open.files", Kind::Int, text("-1"), "Maximum number of open objects per partition.")
        .without_effect("ottla.connect.memory.bytes and the spool bound open objects"),
    key("max.write.duration.ms", Kind::Long, text("9223372036854775807"), "Maximum time that one batch of records may take.")
        .without_effect("uploads do not block the consumer"),
    key("shutdown.timeout.ms", Kind::Long, text("3000"), "Time allowed for a clean shutdown.")
        .without_effect("the next task completes what was planned"),
];

pub const AIVEN: &[Definition] = &[
    key(
        "file.compression.type",
        Kind::String,
        text("gzip"),
        "none, gzip or zstd. With parquet it selects the codec, which may also be snappy.",
    )
    .one_of(&["none", "gzip", "snappy", "zstd"])
    .formerly("output_compression"),
    key(
        "format.output.type",
        Kind::String,
        text("csv"),
        "How records are written.",
    )
    .check(Check::By(aiven_type)),
    key(
        "format.output.fields",
        Kind::List,
        text("value"),
        "Parts of a record to write: key, value, offset, timestamp, headers.",
    )
    .check(Check::By(aiven_fields))
    .formerly("output_fields"),
    key(
        "format.output.fields.value.encoding",
        Kind::String,
        text("base64"),
        "csv: base64 or none.",
    )
    .one_of(&["base64", "none"]),
    key(
        "format.output.envelope",
        Kind::Boolean,
        text("true"),
        "avro, json, jsonl, parquet: whether a single field is wrapped in its own object or column.",
    ),
    AVRO_CODEC,
    AVRO_ENHANCED,
    AVRO_META_DATA,
    COLUMN_TYPES,
    ROUNDING,
];

pub fn format_class(value: &str) -> Result<(), String> {
    match simple_name(value) {
        "AvroFormat" | "JsonFormat" | "ByteArrayFormat" | "ParquetFormat" => Ok(()),
        _ => Err("must be AvroFormat, JsonFormat, ParquetFormat or ByteArrayFormat of io.confluent.connect.s3.format".into()),
    }
}

fn aiven_type(value: &str) -> Result<(), String> {
    match value.to_ascii_lowercase().as_str() {
        "avro" | "csv" | "json" | "jsonl" | "parquet" => Ok(()),
        _ => Err("must be avro, csv, json, jsonl or parquet".into()),
    }
}

fn aiven_fields(value: &str) -> Result<(), String> {
    let known = ["key", "value", "offset", "timestamp", "headers"];
    match value.split(',').map(str::trim).find(|f| !known.contains(f)) {
        None => Ok(()),
        Some(other) => Err(format!("{other} is not one of {}", known.join(", "))),
    }
}
