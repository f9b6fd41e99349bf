//! Keys of S3 sinks: Confluent's names, and Aiven's.

use ottla_connect::config::classes::Vendor;
use ottla_connect::config::tables::storage::{AIVEN_NAMING, AUDIT, PARTITIONING, ROTATING};
use ottla_connect::config::{Check, Definition, Kind};

use crate::sinks::context::{NULL, REQUIRED, key, text};

const NOT_PUBLIC: &str = "objects inherit the bucket's access policy";
const PRIVATE_JVM: &str = "there is no JVM";
const RETRIES: &str = "retries are unlimited, with exponential backoff";
const PARTS: &str = "an object is uploaded in one request";
const NO_KEYS: &str = "keys are not written";
const NO_HEADERS: &str = "headers are not written";
const NO_AVRO: &str = "Avro is not supported";
const NO_PROXY: &str = "proxies are not supported";
const NO_TAGS: &str = "tags are not supported";
const NO_STS: &str = "assuming a role through STS is not supported; use a web identity token";
const DEFAULT_CHAIN: &[&str] = &["com.amazonaws.auth.DefaultAWSCredentialsProviderChain"];
const BY_CHAIN: &str = "credentials come from keys or the default chain";

const CONFLUENT: &[Definition] = &[
    key(
        "s3.bucket.name",
        Kind::String,
        REQUIRED,
        "Bucket that objects go to.",
    )
    .check(Check::NonEmpty),
    key(
        "s3.region",
        Kind::String,
        text("us-west-2"),
        "Region of the bucket.",
    ),
    key(
        "store.url",
        Kind::String,
        NULL,
        "Address of an S3-compatible store; Amazon's if not set.",
    ),
    key(
        "s3.path.style.access.enabled",
        Kind::Boolean,
        text("true"),
        "Whether to use path-style instead of virtual-hosted-style addressing.",
    ),
    key(
        "aws.access.key.id",
        Kind::Password,
        text(""),
        "Access key; the credentials chain if empty.",
    ),
    key(
        "aws.secret.access.key",
        Kind::Password,
        text(""),
        "Secret key.",
    ),
    key(
        "s3.credentials.provider.class",
        Kind::Class,
        NULL,
        "Java class that provides credentials.",
    )
    .only(DEFAULT_CHAIN, BY_CHAIN),
    key(
        "format.class",
        Kind::Class,
        REQUIRED,
        "How records are written.",
    )
    .check(Check::By(format_class)),
    key("storage.class", Kind::Class, NULL, "Class of the storage backend.").only(
        &["io.confluent.connect.s3.storage.S3Storage"],
        "this is the S3 sink",
    ),
    key(
        "s3.compression.type",
        Kind::String,
        text("none"),
        "none, gzip or zstd. ParquetFormat has parquet.codec.",
    )
    .one_of(&["none", "gzip", "zstd"]),
    key(
        "s3.compression.level",
        Kind::Int,
        text("-1"),
        "Level of gzip; -1 is its default.",
    )
    .check(Check::Between(-1, 9)),
    key(
        "s3.part.size",
        Kind::Int,
        text("26214400"),
        "Part size of a multipart upload, in bytes.",
    )
    .without_effect(PARTS),
    key(
        "s3.part.retries",
        Kind::Int,
        text("3"),
        "Number of retries of a request.",
    )
    .without_effect(RETRIES),
    key(
        "s3.retry.backoff.ms",
        Kind::Long,
        text("200"),
        "Initial retry backoff.",
    )
    .check(Check::AtLeast(0)),
    key(
        "retry.backoff.ms",
        Kind::Long,
        text("5000"),
        "Maximum retry backoff.",
    )
    .check(Check::AtLeast(0)),
    key(
        "s3.ssea.name",
        Kind::String,
        text(""),
        "Server side encryption: AES256 or aws:kms.",
    )
    .one_of(&["", "AES256", "aws:kms"]),
    key(
        "s3.sse.kms.key.id",
        Kind::String,
        text(""),
        "KMS key for aws:kms.",
    ),
    key("s3.sse.customer.key", Kind::Password, NULL, "Customer key for SSE-C.").refused("SSE-C is not supported"),
    key("s3.acl.canned", Kind::String, NULL, "Canned ACL.").refused(NOT_PUBLIC),
    key(
        "s3.wan.mode",
        Kind::Boolean,
        text("false"),
        "Transfer acceleration.",
    )
    .only(&["false"], "transfer acceleration is not supported"),
    key("s3.proxy.url", Kind::String, NULL, "Proxy.").refused(NO_PROXY),
    key("s3.proxy.user", Kind::String, NULL, "Proxy user name.").refused(NO_PROXY),
    key("s3.proxy.password", Kind::Password, NULL, "Proxy password.").refused(NO_PROXY),
    key(
        "s3.object.tagging",
        Kind::String,
        text("false"),
        "Whether objects get tags.",
    )
    .only(&["false"], NO_TAGS),
    key(
        "s3.object.tagging.key.value.pairs",
        Kind::List,
        text(""),
        "Additional tags.",
    )
    .only(&[""], NO_TAGS),
    key(
        "s3.object.behavior.on.tagging.error",
        Kind::String,
        text("ignore"),
        "How to handle a tagging error.",
    )
    .without_effect(NO_TAGS),
    key(
        "s3.elastic.buffer.enable",
        Kind::Boolean,
        text("false"),
        "Whether to use elastic JVM buffers.",
    )
    .without_effect(PRIVATE_JVM),
    key(
        "s3.elastic.buffer.init.capacity",
        Kind::Int,
        text("131072"),
        "Initial size of an elastic buffer.",
    )
    .without_effect(PRIVATE_JVM),
    key(
        "s3.http.send.expect.continue",
        Kind::Boolean,
        text("true"),
        "Whether Expect: 100-continue is sent.",
    )
    .without_effect("it is not sent"),
    key(
        "s3.send.digest",
        Kind::Boolean,
        text("false"),
        "Whether an MD5 is sent.",
    )
    .without_effect("x-amz-checksum-sha256 is always sent"),
    key(
        "behavior.on.null.values",
        Kind::String,
        text("fail"),
        "How to handle a record with a null value: fail, or ignore (skip it).",
    )
    .check(Check::By(null_behavior))
    .recommend(&["fail", "ignore"]),
    key(
        "tombstone.encoded.partition",
        Kind::String,
        text("tombstone"),
        "Directory for records with a null value.",
    )
    .without_effect(NO_TOMBSTONES),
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
    key(
        "store.kafka.keys",
        Kind::Boolean,
        text("false"),
        "Whether keys are written too.",
    )
    .only(&["false"], NO_KEYS),
    key("keys.format.class", Kind::Class, NULL, "How keys are written.").without_effect(NO_KEYS),
    key(
        "store.kafka.headers",
        Kind::Boolean,
        text("false"),
        "Whether headers are written too.",
    )
    .only(&["false"], NO_HEADERS),
    key(
        "headers.format.class",
        Kind::Class,
        NULL,
        "How headers are written.",
    )
    .without_effect(NO_HEADERS),
    key(
        "s3.schema.partition.affix.type",
        Kind::String,
        text("NONE"),
        "Whether the schema's name is in the path.",
    )
    .only(&["NONE"], "schema names are not part of the path"),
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
        "How schemas may change in an object.",
    )
    .without_effect("an object has records of one schema"),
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
    .without_effect(NO_AVRO),
    key(
        "allow.optional.map.keys",
        Kind::Boolean,
        text("false"),
        "Avro setting.",
    )
    .without_effect(NO_AVRO),
    key(
        "enhanced.avro.schema.support",
        Kind::Boolean,
        text("false"),
        "Avro setting.",
    )
    .without_effect(NO_AVRO),
    key("connect.meta.data", Kind::Boolean, text("true"), "Avro setting.")
        .without_effect(NO_AVRO),
    key("avro.codec", Kind::String, text("null"), "Avro compression codec.")
        .without_effect(NO_AVRO),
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
    .only(&["false"], "several outputs are open at a time"),
];

const NO_TOMBSTONES: &str = "records without a value are not written";

fn null_behavior(value: &str) -> Result<(), String> {
    match value.to_ascii_lowercase().as_str() {
        "fail" | "ignore" => Ok(()),
        "write" => Err(format!("{NO_TOMBSTONES}: use fail or ignore")),
        _ => Err("String must be one of: fail, ignore".into()),
    }
}

fn format_class(value: &str) -> Result<(), String> {
    match value.rsplit('.').next().unwrap_or(value) {
        "JsonFormat" | "ByteArrayFormat" | "ParquetFormat" => Ok(()),
        "AvroFormat" => {
            Err("not supported: use JsonFormat, ParquetFormat or ByteArrayFormat".into())
        }
        _ => {
            Err("must be JsonFormat, ParquetFormat or ByteArrayFormat of io.confluent.connect.s3.format".into())
        }
    }
}

const AIVEN: &[Definition] = &[
    key(
        "aws.s3.bucket.name",
        Kind::String,
        REQUIRED,
        "Bucket that objects go to.",
    )
    .formerly("aws_s3_bucket")
    .check(Check::NonEmpty),
    key(
        "aws.s3.region",
        Kind::String,
        text("us-east-1"),
        "Region of the bucket.",
    )
    .formerly("aws_s3_region"),
    key(
        "aws.s3.endpoint",
        Kind::String,
        NULL,
        "Address of an S3-compatible store; Amazon's if not set.",
    )
    .formerly("aws_s3_endpoint"),
    key(
        "aws.access.key.id",
        Kind::Password,
        text(""),
        "Access key; the credentials chain if empty.",
    )
    .formerly("aws_access_key_id"),
    key(
        "aws.secret.access.key",
        Kind::Password,
        text(""),
        "Secret key.",
    )
    .formerly("aws_secret_access_key"),
    key(
        "aws.credentials.provider",
        Kind::Class,
        NULL,
        "Java class that provides credentials.",
    )
    .only(DEFAULT_CHAIN, BY_CHAIN),
    key(
        "aws.s3.path.style.access.enabled",
        Kind::Boolean,
        text("true"),
        "Whether to use path-style addressing.",
    ),
    key(
        "aws.s3.sse.algorithm",
        Kind::String,
        text(""),
        "Server side encryption.",
    )
    .one_of(&["", "AES256", "aws:kms"]),
    key(
        "aws.s3.part.size.bytes",
        Kind::Int,
        text("5242880"),
        "Part size of a multipart upload, in bytes.",
    )
    .without_effect(PARTS),
    key(
        "aws.s3.backoff.delay.ms",
        Kind::Long,
        text("100"),
        "Initial retry backoff.",
    )
    .check(Check::AtLeast(1)),
    key(
        "aws.s3.backoff.max.delay.ms",
        Kind::Long,
        text("20000"),
        "Maximum retry backoff.",
    )
    .check(Check::AtLeast(1)),
    key("aws.s3.backoff.max.retries", Kind::Int, text("3"), "Tries.").without_effect(RETRIES),
    key(
        "kafka.retry.backoff.ms",
        Kind::Long,
        NULL,
        "Retry backoff of a task.",
    )
    .without_effect(RETRIES),
    key("aws.sts.role.arn", Kind::String, NULL, "Role to assume.").refused(NO_STS),
    key(
        "aws.sts.role.session.name",
        Kind::String,
        NULL,
        "Session name for the assumed role.",
    )
    .refused(NO_STS),
    key(
        "aws.sts.role.external.id",
        Kind::String,
        NULL,
        "External ID for the assumed role.",
    )
    .refused(NO_STS),
    key(
        "aws.sts.role.session.duration",
        Kind::Int,
        text("3600"),
        "Session duration in seconds.",
    )
    .without_effect(NO_STS),
    key(
        "aws.sts.config.endpoint",
        Kind::String,
        NULL,
        "Address of STS.",
    )
    .without_effect(NO_STS),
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
        "jsonl, parquet: whether a single field is wrapped in its own object or column.",
    ),
];

fn aiven_type(value: &str) -> Result<(), String> {
    match value {
        "csv" | "jsonl" | "parquet" => Ok(()),
        "json" | "avro" => Err(format!(
            "{value} is not supported: use csv, jsonl or parquet"
        )),
        _ => Err("must be csv, jsonl or parquet".into()),
    }
}

fn aiven_fields(value: &str) -> Result<(), String> {
    let known = ["key", "value", "offset", "timestamp", "headers"];
    match value.split(',').map(str::trim).find(|f| !known.contains(f)) {
        None => Ok(()),
        Some(other) => Err(format!("{other} is not one of {}", known.join(", "))),
    }
}

pub fn tables(vendor: Vendor) -> Vec<&'static [Definition]> {
    match vendor {
        Vendor::Confluent | Vendor::Ottla => vec![CONFLUENT, PARTITIONING, ROTATING, AUDIT],
        Vendor::Aiven => vec![AIVEN, AIVEN_NAMING, AUDIT],
    }
}

#[cfg(test)]
mod tests {
    use ottla_connect::config::Props;

    use super::*;

    #[test]
    fn aivens_older_names_do_too() {
        let given = [
            ("aws_s3_bucket", "old"),
            ("aws_s3_region", "eu-west-1"),
            ("aws.s3.region", "eu-central-1"),
            ("aws_secret_access_key", "s"),
            ("output_compression", "none"),
            ("output_fields", "key,value"),
        ];
        let given = given.map(|(key, value)| (key.to_owned(), value.to_owned()));
        let tables = tables(Vendor::Aiven);
        let settings = crate::sinks::context::settings(&tables, &Props::from_iter(given));
        let settings = settings.expect("good keys");
        assert_eq!(settings.text("aws.s3.bucket.name"), Some("old"));
        assert_eq!(settings.text("aws.s3.region"), Some("eu-central-1"));
        assert_eq!(settings.text("file.compression.type"), Some("none"));
        assert_eq!(settings.list("format.output.fields"), ["key", "value"]);
        let secret = settings.secret("aws.secret.access.key");
        assert_eq!(secret.map(|s| s.reveal()), Some("s"));
    }
}
