//! Keys of Debezium's JDBC sink, and their translation to those of `keys.rs`.

use std::sync::LazyLock;

use ottla_connect::config::{Check, Definition, Kind, Props, Settings};
use ottla_connect::error::ConnectError;
use ottla_connect_sdk::sinks::context::{self, NULL, REQUIRED, key, text};

use super::DatabaseConnector;
use super::keys::{self, PARAMETERS, REPLACE_NULL, STAGING, WRITES};

const JSON_STRINGS: &str = "ottla.json.strings";
const NO_POOL: &str = "each task has one connection";
const NO_CLASSES: &str = "Java classes cannot be loaded; use RegexRouter or ReplaceField";
pub const HIBERNATE: (&str, &str) = (
    "hibernate.",
    "it tunes Hibernate, which the sink does not use",
);
/// The prefixes of Hibernate's keys that change neither the destination nor a value.
const HIBERNATE_TUNING: [&str; 9] = [
    "agroal.",
    "c3p0.",
    "hikari.",
    "hbm2ddl.",
    "format_sql",
    "show_sql",
    "order_",
    "jdbc.batch_",
    "jdbc.fetch_size",
];

const OWN: &[Definition] = &[
    key("connection.url", Kind::String, REQUIRED, "URL that begins with jdbc:postgresql: or jdbc:redshift:. Its parameters override the connection.* keys of the same names."),
    key("connection.username", Kind::String, NULL, "Database user."),
    key("connection.password", Kind::Password, NULL, "Password of the user."),
    key("insert.mode", Kind::String, text("insert"), "How rows are written: insert, upsert or update.")
        .one_of(&["insert", "upsert", "update"]),
    key("delete.enabled", Kind::Boolean, text("false"), "Whether a delete event or a tombstone deletes its row. Otherwise it is skipped. Needs primary.key.mode=record_key."),
    key("truncate.enabled", Kind::Boolean, text("false"), "Whether a truncate event empties its table.")
        .refused("a truncate event is in one partition, and would also delete the newer rows of the others"),
    key("primary.key.mode", Kind::String, text("none"), "Source of the primary key.")
        .only(&["none", "kafka", "record_key", "record_value"], "HeaderToValue copies headers into the value"),
    key("primary.key.fields", Kind::List, text(""), "Fields of the primary key; all that are written if empty. For a primitive key, its column."),
    key("field.include.list", Kind::List, text(""), "Fields to write, each as FIELD or TOPIC:FIELD; all if empty."),
    key("field.exclude.list", Kind::List, text(""), "Fields to leave out, each as FIELD or TOPIC:FIELD."),
    key(REPLACE_NULL, Kind::Boolean, text("false"), "Whether null is replaced by the default of the field's schema. The connector's value.converter.replace.null.with.default overrides the default."),
    key("collection.name.format", Kind::String, text("${topic}"), "Table name, with an optional schema. ${topic} is the topic with _ for each dot, and ${source.FIELD} a field of the event's source. Also table.name.format.")
        .formerly("table.name.format")
        .check(Check::NonEmpty),
    key("schema.evolution", Kind::String, text("none"), "basic creates missing tables and adds missing columns, and none does neither.")
        .one_of(&["none", "basic"]),
    key("quote.identifiers", Kind::Boolean, text("false"), "Whether names keep their case. Otherwise they are folded to lower case."),
    key("use.time.zone", Kind::String, text("UTC"), "Time zone of timestamp columns, and of timestamps that have none. Also database.time_zone.")
        .formerly("database.time_zone")
        .check(Check::By(keys::zone)),
    key("batch.size", Kind::Int, text("500"), "Most rows in a transaction, which then begins without lingering.")
        .check(Check::AtLeast(0)),
    key("flush.max.retries", Kind::Int, text("2147483647"), "Number of retries of a transaction before the task fails, and of a row that may succeed later before it is a bad record. By default such a row gets 7.")
        .check(Check::AtLeast(0)),
    key("flush.retry.delay.ms", Kind::Long, text("1000"), "Initial retry backoff; it doubles, up to 10 s.")
        .check(Check::Between(0, 86_400_000)),
    key("collection.naming.strategy", Kind::Class, NULL, "Class that names tables. Also table.naming.strategy.")
        .formerly("table.naming.strategy")
        .only(&["io.debezium.sink.naming.DefaultCollectionNamingStrategy", "io.debezium.connector.jdbc.naming.DefaultTableNamingStrategy"], NO_CLASSES),
    key("column.naming.strategy", Kind::Class, NULL, "Class that names columns.")
        .only(&["io.debezium.connector.jdbc.naming.DefaultColumnNamingStrategy"], NO_CLASSES),
    key("connection.provider", Kind::Class, NULL, "Class that opens connections.")
        .only(&["org.hibernate.c3p0.internal.C3P0ConnectionProvider", "org.hibernate.agroal.internal.AgroalConnectionProvider"], "Java classes cannot be loaded"),
    key("collection.table.format", Kind::String, text("${table}"), "Table name from the source's table.")
        .refused("use ${source.table} in collection.name.format"),
    key("cloud.events.schema.name.pattern", Kind::String, text(".*CloudEvents\\.Envelope$"), "Schema names of CloudEvents.")
        .refused("the sink does not unwrap CloudEvents"),
    key("connection.pool.min_size", Kind::Int, NULL, "Least size of the pool.").without_effect(NO_POOL),
    key("connection.pool.max_size", Kind::Int, NULL, "Largest size of the pool.").without_effect(NO_POOL),
    key("connection.pool.acquire_increment", Kind::Int, NULL, "Growth of the pool.").without_effect(NO_POOL),
    key("connection.pool.timeout", Kind::Long, NULL, "Idle time in the pool.").without_effect(NO_POOL),
    key("connection.restart.on.errors", Kind::Boolean, NULL, "Whether the sink reconnects.")
        .without_effect("it always does, and writes again what a failover has lost"),
    key("use.reduction.buffer", Kind::Boolean, NULL, "Whether changes of one row are combined.")
        .without_effect("the sink chooses its own statements"),
    key("dialect.postgres.unnest.insert.enabled", Kind::Boolean, NULL, "Whether a statement writes several rows.")
        .without_effect("the sink chooses its own statements"),
    key("dialect.postgres.postgis.schema", Kind::String, NULL, "Schema of PostGIS.")
        .without_effect("the sink calls no function of PostGIS"),
    key("dialect.sqlserver.identity.insert", Kind::Boolean, NULL, "Whether identity columns are written.")
        .without_effect("it applies to SQL Server"),
];

static OTTLA: LazyLock<Vec<Definition>> = LazyLock::new(|| {
    let own = WRITES.iter().filter(|key| key.name.starts_with("ottla."));
    // Debezium's connector casts each string to the column's type.
    let with_default = |key: &Definition| match key.name {
        JSON_STRINGS => Definition {
            default: text("parse"),
            ..*key
        },
        _ => *key,
    };
    own.map(with_default).collect()
});

/// Confluent's key and Debezium's, where they take the same values.
const RENAMED: [(&str, &str); 7] = [
    ("connection.user", "connection.username"),
    ("pk.mode", "primary.key.mode"),
    ("pk.fields", "primary.key.fields"),
    ("table.name.format", "collection.name.format"),
    ("db.timezone", "use.time.zone"),
    ("max.retries", "flush.max.retries"),
    ("retry.backoff.ms", "flush.retry.delay.ms"),
];
const REWORDED: [(&str, &str); 4] = [
    (
        "auto.create and auto.evolve need",
        "schema.evolution=basic needs",
    ),
    ("auto.create=true", "schema.evolution=basic"),
    ("auto.evolve", "schema.evolution=basic"),
    ("fields.whitelist", "field.exclude.list"),
];

pub fn tables() -> Vec<&'static [Definition]> {
    vec![OWN, OTTLA.as_slice(), STAGING, PARAMETERS]
}

/// A message that names Confluent's keys, with Debezium's in their place.
pub fn reworded(message: String) -> String {
    let pairs = REWORDED.into_iter().chain(RENAMED);
    pairs.fold(message, |message, (theirs, own)| {
        message.replace(theirs, own)
    })
}

/// `field.include.list` or `field.exclude.list`.
pub struct FieldFilter {
    entries: Vec<String>,
    includes: bool,
}

impl FieldFilter {
    fn of(settings: &Settings) -> Result<FieldFilter, &'static str> {
        let (entries, includes) = match (
            settings.list("field.include.list"),
            settings.list("field.exclude.list"),
        ) {
            ([], excluded) => (excluded.to_vec(), false),
            (included, []) => (included.to_vec(), true),
            _ => return Err("set only one of field.include.list and field.exclude.list"),
        };
        Ok(FieldFilter { entries, includes })
    }

    pub fn keeps(&self, topic: &str, field: &str) -> bool {
        let is_listed = self
            .entries
            .iter()
            .any(|entry| match entry.split_once(':') {
                Some((of, name)) => (of.trim(), name.trim()) == (topic, field),
                None => entry == field,
            });
        is_listed == self.includes
    }
}

fn is_unsupported_hibernate_key(key: &str, value: &str) -> bool {
    match key.strip_prefix(HIBERNATE.0) {
        Some("dialect") => !value.trim().starts_with("org.hibernate.dialect.Postgre"),
        Some(name) => !HIBERNATE_TUNING
            .iter()
            .any(|prefix| name.starts_with(*prefix)),
        None => false,
    }
}

/// Debezium's connector has fixed names for the columns of topic, partition and offset.
pub fn ignores_key_fields(props: &Props) -> bool {
    let given = |key: &str| props.get(key).map_or("", |value| value.trim());
    given("primary.key.mode").eq_ignore_ascii_case("kafka")
        && !given("primary.key.fields").is_empty()
}

/// The connector's configuration with Confluent's keys, and what those cannot express.
pub fn translate(props: &Props) -> Result<(Props, FieldFilter), ConnectError> {
    let settings = context::settings(&tables(), props)?;
    if let Some((key, _)) = props
        .iter()
        .find(|(key, value)| is_unsupported_hibernate_key(key, value))
    {
        return Err(ConnectError::config(format!(
            "{key} is not supported: the sink does not use Hibernate. Use the parameters of connection.url, \
             collection.name.format or use.time.zone"
        )));
    }
    // Many files also have Confluent's keys. Debezium's connector ignores them, and validation warns of each.
    let defines = |tables: &[&[Definition]], name: &str| {
        tables.iter().copied().flatten().any(|key| key.name == name)
    };
    let (own, confluent) = (tables(), keys::tables(DatabaseConnector::Jdbc));
    let mut out = props.clone();
    out.retain(|name, _| defines(&own, name) || !defines(&confluent, name));
    let mut set = |key: &str, value: &dyn ToString| out.insert(key.to_owned(), value.to_string());
    for (theirs, name) in RENAMED {
        let key = OWN
            .iter()
            .find(|key| key.name == name)
            .expect("a key of the table");
        if let Some(value) = props.get(key.given_name(props)) {
            set(theirs, value);
        }
    }
    if ignores_key_fields(props) {
        set("pk.fields", &"");
    }
    let evolves = settings.required_text("schema.evolution") == "basic";
    set("auto.create", &evolves);
    set("auto.evolve", &evolves);
    set(
        "sql.quote.identifiers",
        &settings.boolean("quote.identifiers"),
    );
    set("batch.size", &settings.long("batch.size"));
    set("retry.backoff.ms", &settings.long("flush.retry.delay.ms"));
    set(JSON_STRINGS, &settings.required_text(JSON_STRINGS));
    set("handle.tombstone", &true);
    set("table.types", &"TABLE,PARTITIONED TABLE,VIEW");
    Ok((
        out,
        FieldFilter::of(&settings).map_err(ConnectError::config)?,
    ))
}
