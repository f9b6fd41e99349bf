//! Keys of the database sink: those of Confluent's and Aiven's JDBC sinks and of Confluent's Redshift sink.

use ottla_connect::config::{Check, Definition, Kind};
use ottla_connect::time::Zone;
use ottla_connect_sdk::sinks::context::{NULL, REQUIRED, key, text};

use super::time::EpochUnit;
use super::{DatabaseConnector, debezium};

pub const REPLACE_NULL: &str = "replace.null.with.default";

const JDBC: &[Definition] = &[
    key(
        "connection.url",
        Kind::String,
        REQUIRED,
        "URL that begins with jdbc:postgresql: or jdbc:redshift:. Its parameters override the connection.* keys of the same names.",
    ),
    key("connection.user", Kind::String, NULL, "Database user."),
    key(
        "connection.password",
        Kind::Password,
        NULL,
        "Password of the user.",
    ),
    key(
        "dialect.name",
        Kind::String,
        text(""),
        "SQL dialect; the URL decides if empty.",
    )
    .only(
        &[
            "",
            "PostgreSqlDatabaseDialect",
            "RedshiftDatabaseDialect",
            "GenericDatabaseDialect",
        ],
        "the sink writes to PostgreSQL and Redshift",
    ),
];

const REDSHIFT: &[Definition] = &[
    key(
        "aws.redshift.domain",
        Kind::String,
        REQUIRED,
        "Host name of the cluster or workgroup.",
    ),
    key(
        "aws.redshift.port",
        Kind::Int,
        text("5439"),
        "Port of the cluster or workgroup.",
    )
    .check(Check::Between(1, 65535)),
    key(
        "aws.redshift.database",
        Kind::String,
        REQUIRED,
        "Database name.",
    ),
    key(
        "aws.redshift.user",
        Kind::String,
        REQUIRED,
        "Database user.",
    ),
    key(
        "aws.redshift.password",
        Kind::Password,
        NULL,
        "Password of the user.",
    ),
];

pub const NO_VERIFICATION: &str = "org.postgresql.ssl.NonValidatingFactory";

/// Properties of the JDBC drivers. Each is also a parameter of the URL, without the prefix.
pub const PARAMETERS: &[Definition] = &[
    key("connection.sslmode", Kind::String, NULL, "TLS mode: disable, allow, prefer, require, verify-ca or verify-full. If not set, verify-full for Redshift or with ssl=true, and otherwise prefer.")
        .one_of(&["disable", "allow", "prefer", "require", "verify-ca", "verify-full"]),
    key("connection.ssl", Kind::String, NULL, "Whether to use TLS, if sslmode is not set: true, false or require.")
        .one_of(&["", "true", "false", "require"]),
    key("connection.sslrootcert", Kind::String, NULL, "Path of the trusted certificates, PEM or DER; the system's if not set."),
    key("connection.sslcert", Kind::String, NULL, "Path of the client certificate, PEM or DER."),
    key("connection.sslkey", Kind::String, NULL, "Path of the client key: PEM, PKCS #8 or, with its certificate, PKCS #12."),
    key("connection.sslpassword", Kind::Password, NULL, "Password of the client key."),
    key("connection.sslfactory", Kind::String, NULL, "Socket factory of the JDBC driver. NonValidatingFactory makes ssl=true mean require.")
        .only(&["org.postgresql.ssl.LibPQFactory", "org.postgresql.ssl.DefaultJavaSSLFactory", NO_VERIFICATION], "Java classes cannot be loaded"),
    key("connection.channelBinding", Kind::String, text("prefer"), "SCRAM channel binding: disable, prefer or require.")
        .one_of(&["disable", "prefer", "require"]),
    key("connection.gssEncMode", Kind::String, text("allow"), "GSSAPI encryption.")
        .only(&["disable", "allow", "prefer"], "Kerberos is not supported"),
    key("connection.targetServerType", Kind::String, text("any"), "Which of several hosts to use.")
        .only(&["any", "primary", "master", "preferPrimary"], "the sink uses the first host that accepts writes"),
    key("connection.currentSchema", Kind::String, NULL, "Search path for table names without a schema."),
    key("connection.ApplicationName", Kind::String, text("ottla-connect"), "The session's application_name."),
    key("connection.options", Kind::String, NULL, "Server options of the session, such as -c statement_timeout=60s."),
    key("connection.connectTimeout", Kind::Int, text("10"), "Seconds to wait for a TCP connection; 0 for no limit.")
        .check(Check::AtLeast(0)),
    key("connection.loginTimeout", Kind::Int, text("30"), "Seconds to wait for a connection and the login; 0 for no limit.")
        .check(Check::AtLeast(0)),
    key("connection.socketTimeout", Kind::Int, text("900"), "Seconds to wait for a statement before reconnecting; 0 for no limit.")
        .check(Check::AtLeast(0)),
    key("connection.useSSL", Kind::Boolean, text("false"), "A property of MySQL's driver.")
        .refused("set sslmode instead"),
];

macro_rules! driver_tuning {
    ($($name:literal),*) => {
        &[$(key(concat!("connection.", $name), Kind::String, NULL, "A property of the JDBC driver.")
            .without_effect("it tunes a JDBC driver, and the sink uses none")),*]
    };
}

pub const TUNING: &[Definition] = driver_tuning!(
    "assumeMinServerVersion",
    "autosave",
    "binaryTransfer",
    "characterEncoding",
    "defaultRowFetchSize",
    "loggerLevel",
    "preferQueryMode",
    "preparedStatementCacheQueries",
    "prepareThreshold",
    "reWriteBatchedInserts",
    "reWriteBatchedInsertsSize",
    "stringtype",
    "tcpKeepAlive",
    "useUnicode"
);

pub const WRITES: &[Definition] = &[
    key("insert.mode", Kind::String, text("insert"), "How rows are written: insert, upsert or update. multi is the same as insert.")
        .one_of(&["insert", "upsert", "update", "multi"]),
    key("delete.enabled", Kind::Boolean, text("false"), "Whether a record without a value deletes its row. Needs pk.mode=record_key."),
    key("handle.tombstone", Kind::Boolean, text("false"), "Whether a record without a value is skipped, if deletes are not enabled. Otherwise it is a bad record."),
    key("pk.mode", Kind::String, text("none"), "Source of the primary key: none, kafka, record_key or record_value.")
        .one_of(&["none", "kafka", "record_key", "record_value"]),
    key("pk.fields", Kind::List, text(""), "Fields of the primary key; all if empty. For pk.mode=kafka, the columns of topic, partition and offset. For a primitive key, its column."),
    key("fields.whitelist", Kind::List, text(""), "Fields of the value to write, besides the primary key; all if empty."),
    key(REPLACE_NULL, Kind::Boolean, text("true"), "Whether null is replaced by the default of the field's schema. false also applies to the value converter. The connector's value.converter.replace.null.with.default overrides the default."),
    key("string.output.value.column.name", Kind::String, text("record_value"), "Column for a record value that is a string. If not set, recordValue in a table that has only that.")
        .check(Check::NonEmpty),
    key("table.name.format", Kind::String, text("${topic}"), "Table name, with an optional schema. ${topic} is the topic after transforms.")
        .check(Check::NonEmpty),
    key("table.name.normalize", Kind::Boolean, text("false"), "Whether each character of a table name other than a letter, a digit or _ becomes _."),
    key("topics.to.tables.mapping", Kind::List, text(""), "Pairs of the form topic:table, which override table.name.format."),
    key("table.types", Kind::List, text("TABLE,PARTITIONED TABLE"), "Kinds of tables to write to: TABLE, PARTITIONED TABLE and VIEW."),
    key("auto.create", Kind::Boolean, text("false"), "Whether a missing table is created from the record's schema."),
    key("auto.evolve", Kind::Boolean, text("false"), "Whether missing columns are added from the record's schema."),
    key("quote.sql.identifiers", Kind::String, text("always"), "always keeps the case of names, and never folds them to lower case. Names are quoted either way.")
        .one_of(&["always", "never"]),
    key("sql.quote.identifiers", Kind::Boolean, text("true"), "false is the same as quote.sql.identifiers=never."),
    key("db.timezone", Kind::String, text("UTC"), "Time zone of timestamp columns, and of timestamps that have none.")
        .check(Check::By(zone)),
    key("timestamp.fields.list", Kind::List, text(""), "Fields without a logical type that hold a timestamp, as ISO 8601 text or a number."),
    key("timestamp.precision.mode", Kind::String, text("microseconds"), "Unit of the numbers in timestamp.fields.list: microseconds or nanoseconds.")
        .one_of(&["microseconds", "nanoseconds"]),
    key("ottla.timestamp.unit", Kind::String, NULL, "Unit of numbers without a logical type for timestamp columns: seconds, milliseconds, microseconds or nanoseconds. If not set, milliseconds, and a number that could be seconds is a bad record.")
        .one_of(EpochUnit::NAMES),
    key("ottla.allow.rounding", Kind::Boolean, text("false"), "Whether a number or a time that is more precise than its column is rounded. Otherwise it is a bad record."),
    key("ottla.json.strings", Kind::String, text("auto"), "What a string is in a JSON column: the text of a document (parse), a JSON string (keep), or a document only if it begins with { or [ (auto).")
        .one_of(&["auto", "parse", "keep"]),
    key("batch.size", Kind::Int, text("3000"), "Most rows in a transaction, which then begins without lingering. If not set, inserts and Redshift take all waiting rows, up to 32 MiB.")
        .check(Check::AtLeast(0)),
    key("ottla.linger.ms", Kind::Int, NULL, "Time that a transaction waits for batch.size rows. If not set, 50 for PostgreSQL and 10000 for Redshift.")
        .check(Check::AtLeast(0)),
    key("ottla.offsets.table", Kind::String, text("ottla_connect_offsets"), "Table in which the sink stores its offsets, with an optional schema.")
        .check(Check::NonEmpty),
    key("max.retries", Kind::Int, text("2147483647"), "Number of retries of a transaction before the task fails, and of a row that may succeed later before it is a bad record. Such a row gets 7 by default, and at most 20.")
        .check(Check::AtLeast(0)),
    key("ottla.max.consecutive.rejections", Kind::Int, text("100"), "When a table rejects more records in a row, the task skips none of them and keeps retrying; 0 never blames the table.")
        .check(Check::AtLeast(0)),
    key("retry.backoff.ms", Kind::Int, text("500"), "Initial retry backoff; it doubles, up to 10 s.")
        .check(Check::Between(0, 86_400_000)),
    key("connection.attempts", Kind::Int, text("1"), "Number of attempts to connect that count as one try.")
        .check(Check::AtLeast(1)),
    key("connection.backoff.ms", Kind::Long, text("10000"), "Backoff between those attempts.")
        .check(Check::Between(0, 86_400_000)),
    key("date.timezone", Kind::String, text("UTC"), "Time zone of dates.")
        .without_effect("a date is never shifted"),
    key("date.calendar.system", Kind::String, text("PROLEPTIC_GREGORIAN"), "Calendar of dates before 1582.")
        .only(&["PROLEPTIC_GREGORIAN"], "LEGACY would shift them"),
    key("sql.complex.types.enable", Kind::Boolean, text("true"), "Whether arrays and JSON are written.")
        .without_effect("they always are"),
    key("mssql.use.merge.holdlock", Kind::Boolean, text("true"), "Locking of MERGE.")
        .without_effect("it applies to SQL Server"),
    key("trim.sensitive.log", Kind::Boolean, text("false"), "Whether errors omit the database's messages about rows, which can quote values."),
    key("jdbc.credentials.provider.class", Kind::Class, text("io.confluent.connect.jdbc.util.DefaultJdbcCredentialsProvider"), "Source of the user and password.")
        .refused("Java classes cannot be loaded; use a config provider"),
    key("csfle.enabled", Kind::Boolean, text("false"), "Client-side field level encryption.")
        .refused("the sink cannot decrypt fields"),
];

pub const STAGING: &[Definition] = &[
    key(
        "ottla.redshift.large.strings",
        Kind::Boolean,
        text("false"),
        "Whether Redshift takes strings of more than 65,535 bytes in super columns.",
    ),
    key(
        "ottla.redshift.s3.bucket",
        Kind::String,
        NULL,
        "Bucket from which Redshift loads with COPY. If not set, the sink uses INSERT.",
    ),
    key(
        "ottla.redshift.s3.prefix",
        Kind::String,
        text("ottla-staging"),
        "Key prefix of the staged files.",
    ),
    key(
        "ottla.redshift.s3.region",
        Kind::String,
        NULL,
        "Region of the bucket. If not set, the worker's region, which must then be Redshift's.",
    ),
    key(
        "ottla.redshift.s3.endpoint",
        Kind::String,
        NULL,
        "Address of S3 for the worker; Amazon's if not set.",
    ),
    key(
        "ottla.redshift.iam.role",
        Kind::String,
        text("default"),
        "ARN of the role with which Redshift reads the bucket, or default.",
    ),
    key(
        "aws.access.key.id",
        Kind::Password,
        NULL,
        "Access key for the bucket; the credentials chain if not set.",
    ),
    key(
        "aws.secret.access.key",
        Kind::Password,
        NULL,
        "Secret key for the bucket.",
    ),
];

pub fn tables(class: DatabaseConnector) -> Vec<&'static [Definition]> {
    let address = match class {
        DatabaseConnector::Jdbc => JDBC,
        DatabaseConnector::Redshift => REDSHIFT,
        DatabaseConnector::Debezium => return debezium::tables(),
    };
    vec![address, WRITES, STAGING, PARAMETERS, TUNING]
}

pub fn zone(name: &str) -> Result<(), String> {
    time_zone(name).map(drop)
}

pub fn time_zone(name: &str) -> Result<Zone, String> {
    match name {
        "Z" => Ok(Zone::UTC),
        _ => name.parse::<Zone>().map_err(|error| error.to_string()),
    }
}
