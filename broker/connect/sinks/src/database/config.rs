//! What the keys of a connector mean together.

use std::collections::HashMap;
use std::time::Duration;

use ottla_connect::config::{Props, Settings};
use ottla_connect::data::Unit;
use ottla_connect::error::ConnectError;
use ottla_connect::errors::tolerates_errors;
use ottla_connect::time::Zone;
use ottla_connect_sdk::clients::egress_policy::Guard;
use ottla_connect_sdk::clients::http::Retries;
use ottla_connect_sdk::sinks::blame::Policy;
use ottla_connect_sdk::sinks::context;
use tokio_postgres::config::{ChannelBinding, TargetSessionAttrs};

use super::DatabaseConnector;
use super::debezium::{self, FieldFilter};
use super::keys::{self, PARAMETERS, REPLACE_NULL, TUNING};
use super::names::{LongNames, SEPARATOR, source_fields};
use super::sql::{Dialect, TableName};
use super::staging::Staging;
use super::time::EpochUnit;
use super::tls::Tls;
use super::url::{Host, JdbcUrl};

const KAFKA_KEY_COLUMNS: [&str; 3] = ["__connect_topic", "__connect_partition", "__connect_offset"];
/// The default of `string.output.value.column.name` in earlier releases.
const FORMER_STRING_COLUMN: &str = "recordValue";
const KEEPALIVE: Duration = Duration::from_secs(30);
const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(120);
/// For a row that may succeed later, if `max.retries` is unlimited. They take about 30 s.
const ROW_RETRIES: u32 = 7;
const ROW_RETRIES_MAX: u32 = 20;
const BACKOFF_MIN: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Insert,
    Upsert,
    Update,
    Delete,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyMode {
    None,
    Kafka,
    RecordKey,
    RecordValue,
}

/// `ottla.json.strings`
#[derive(Clone, Copy)]
pub enum JsonStrings {
    Auto,
    Parse,
    Keep,
}

/// How the database is reached.
pub struct Endpoint {
    pub hosts: Vec<Host>,
    /// Without a host.
    pub login: tokio_postgres::Config,
    pub tls: Tls,
    pub search_path: Option<String>,
    pub login_timeout: Option<Duration>,
    pub statement_timeout: Option<Duration>,
}

pub struct Config {
    pub connector: String,
    pub dialect: Dialect,
    pub endpoint: Endpoint,
    pub staging: Option<Staging>,
    /// For records with a value.
    pub action: Action,
    pub deletes: bool,
    pub skips_tombstones: bool,
    pub key_mode: KeyMode,
    pub key_fields: Vec<String>,
    pub whitelist: Vec<String>,
    pub replaces_null: bool,
    pub string_column: String,
    pub former_string_column: Option<&'static str>,
    /// Set for Debezium's class, which unwraps change events.
    pub debezium: Option<FieldFilter>,
    /// The fields of an event's source that the table format names.
    pub source_fields: Vec<String>,
    table_format: String,
    table_by_topic: HashMap<String, String>,
    normalizes_tables: bool,
    /// Whether a transform takes the topic from the record. It then cannot choose a schema, or fail the task.
    pub records_choose_topic: bool,
    /// Values of `pg_class.relkind`.
    pub table_kinds: Vec<&'static str>,
    pub offsets_table: TableName,
    pub creates: bool,
    pub evolves: bool,
    folds_case: bool,
    pub zone: Zone,
    pub timestamp_fields: Vec<String>,
    /// For `timestamp_fields`, and for the others.
    pub listed_unit: EpochUnit,
    pub epoch_unit: EpochUnit,
    pub rounds: bool,
    pub json_strings: JsonStrings,
    pub has_large_strings: bool,
    pub batch_rows: usize,
    pub is_batch_size_set: bool,
    pub policy: Policy,
    pub linger_ms: i64,
    pub retries: Retries,
    pub connect_retries: Retries,
    pub tolerates_errors: bool,
    pub hides_row_errors: bool,
}

/// The address, and the connector's keys with the URL's parameters in their place.
fn address(
    class: DatabaseConnector,
    settings: &Settings,
    props: &Props,
) -> Result<(JdbcUrl, Props), String> {
    let mut merged = props.clone();
    let names = || PARAMETERS.iter().chain(TUNING).map(|key| key.name);
    let is_unknown_tls = |key: &&String| {
        let is_tls = key.starts_with("connection.") && key.to_ascii_lowercase().contains("ssl");
        is_tls && names().all(|name| name != *key)
    };
    if let Some(key) = props.keys().find(is_unknown_tls) {
        return Err(format!("{key} is not supported"));
    }
    if class == DatabaseConnector::Redshift {
        let port = settings.long("aws.redshift.port") as u16;
        let host = Host::parse(settings.required_text("aws.redshift.domain"), port);
        let url = JdbcUrl {
            dialect: Dialect::Redshift,
            hosts: vec![host.map_err(|why| format!("aws.redshift.domain: {why}"))?],
            database: settings.required_text("aws.redshift.database").to_owned(),
            parameters: Vec::new(),
        };
        return Ok((url, merged));
    }
    let url = JdbcUrl::parse(settings.required_text("connection.url"));
    let mut url = url.map_err(|why| format!("connection.url: {why}"))?;
    if settings.text("dialect.name") == Some("RedshiftDatabaseDialect") {
        url.dialect = Dialect::Redshift;
    }
    for (parameter, value) in &url.parameters {
        let key = match parameter.to_ascii_lowercase().as_str() {
            "user" | "uid" => Some("connection.user"),
            "password" | "pwd" => Some("connection.password"),
            other => names().find(|name| name["connection.".len()..].eq_ignore_ascii_case(other)),
        };
        let key = key.ok_or_else(|| {
            format!("connection.url: the parameter {parameter:?} is not supported")
        })?;
        merged.insert(key.to_owned(), value.clone());
    }
    Ok((url, merged))
}

fn endpoint(
    class: DatabaseConnector,
    url: JdbcUrl,
    settings: &Settings,
    guard: &Guard,
) -> Result<Endpoint, String> {
    for host in &url.hosts {
        guard
            .check(&format!("http://{host}"))
            .map_err(|refused| refused.to_string())?;
    }
    let (user_key, password_key) = match class {
        DatabaseConnector::Jdbc | DatabaseConnector::Debezium => {
            ("connection.user", "connection.password")
        }
        DatabaseConnector::Redshift => ("aws.redshift.user", "aws.redshift.password"),
    };
    let given = |key| settings.text(key).filter(|text| !text.is_empty());
    let seconds =
        |key| Some(Duration::from_secs(settings.long(key) as u64)).filter(|d| !d.is_zero());
    let user = given(user_key).ok_or_else(|| format!("{user_key} is not set"))?;
    let tls = Tls::of(settings, url.dialect)?;
    let mut login = tokio_postgres::Config::new();
    login
        .user(user)
        .dbname(if url.database.is_empty() {
            user
        } else {
            &url.database
        })
        .application_name(settings.required_text("connection.ApplicationName"))
        .ssl_mode(tls.mode)
        .keepalives_idle(KEEPALIVE)
        .keepalives_interval(KEEPALIVE)
        .tcp_user_timeout(UNACKNOWLEDGED_MAX)
        .channel_binding(match settings.required_text("connection.channelBinding") {
            "disable" => ChannelBinding::Disable,
            "require" => ChannelBinding::Require,
            _ => ChannelBinding::Prefer,
        });
    if let Some(password) = settings.secret(password_key) {
        login.password(password.reveal());
    }
    if let Some(options) = given("connection.options") {
        login.options(options);
    }
    if let Some(timeout) = seconds("connection.connectTimeout") {
        login.connect_timeout(timeout);
    }
    if url.hosts.len() > 1 && url.dialect == Dialect::Postgres {
        login.target_session_attrs(TargetSessionAttrs::ReadWrite);
    }
    Ok(Endpoint {
        hosts: url.hosts,
        login,
        tls,
        search_path: given("connection.currentSchema").map(str::to_owned),
        login_timeout: seconds("connection.loginTimeout"),
        statement_timeout: seconds("connection.socketTimeout"),
    })
}

fn names(settings: &Settings, key: &str) -> Vec<String> {
    let names = settings.list(key).iter().filter(|name| !name.is_empty());
    names.cloned().collect()
}

fn primary_key(settings: &Settings, action: Action) -> Result<(KeyMode, Vec<String>), String> {
    let mut fields = names(settings, "pk.fields");
    let mode = match settings.required_text("pk.mode") {
        "kafka" => KeyMode::Kafka,
        "record_key" => KeyMode::RecordKey,
        "record_value" => KeyMode::RecordValue,
        _ => KeyMode::None,
    };
    if mode == KeyMode::Kafka && fields.is_empty() {
        fields = KAFKA_KEY_COLUMNS.map(str::to_owned).into();
    }
    if mode == KeyMode::Kafka && fields.len() != KAFKA_KEY_COLUMNS.len() {
        return Err(
            "with pk.mode=kafka, pk.fields names three columns: topic, partition and offset".into(),
        );
    }
    if (1..fields.len()).any(|index| fields[..index].contains(&fields[index])) {
        return Err("pk.fields names a field twice".into());
    }
    if mode == KeyMode::None && action != Action::Insert {
        let mode = settings.required_text("insert.mode");
        return Err(format!(
            "insert.mode={mode} needs a primary key: set pk.mode"
        ));
    }
    if settings.boolean("delete.enabled") && mode != KeyMode::RecordKey {
        return Err("delete.enabled needs pk.mode=record_key".into());
    }
    Ok((mode, fields))
}

fn table_kind(name: &str) -> Result<&'static str, String> {
    match name.to_ascii_uppercase().replace('_', " ").as_str() {
        "TABLE" => Ok("r"),
        "PARTITIONED TABLE" => Ok("p"),
        "VIEW" => Ok("v"),
        _ => Err(format!(
            "table.types: {name} is not TABLE, PARTITIONED TABLE or VIEW"
        )),
    }
}

fn topic_and_table(pair: &str) -> Result<(String, String), String> {
    let parts = pair.split_once(':');
    let parts =
        parts.ok_or_else(|| format!("topics.to.tables.mapping: {pair} is not topic:table"))?;
    Ok((parts.0.trim().to_owned(), parts.1.trim().to_owned()))
}

fn routes_by_content((key, value): (&String, &String)) -> bool {
    let is_router = ["ExtractTopic", "EventRouter"]
        .iter()
        .any(|class| value.contains(class));
    let is_field = key.ends_with(".route.by.field") && !value.is_empty();
    key.starts_with("transforms.") && (key.ends_with(".type") && is_router || is_field)
}

pub fn replaces_null(class: DatabaseConnector, props: &Props) -> bool {
    let of_converter = || {
        props
            .get("value.converter.replace.null.with.default")
            .filter(|_| props.contains_key("value.converter"))
    };
    match props.get(REPLACE_NULL).or_else(of_converter) {
        Some(given) => !given.trim().eq_ignore_ascii_case("false"),
        None => class != DatabaseConnector::Debezium,
    }
}

/// The column for a string value, and the one to use in a table without it.
fn string_column(settings: &Settings, props: &Props) -> (String, Option<&'static str>) {
    const KEY: &str = "string.output.value.column.name";
    let name = settings.required_text(KEY).to_owned();
    let lists = ["pk.fields", "fields.whitelist", "timestamp.fields.list"];
    let mut listed = lists.into_iter().flat_map(|key| settings.list(key));
    if props.contains_key(KEY) {
        (name, None)
    } else if listed.any(|field| field == FORMER_STRING_COLUMN) {
        (FORMER_STRING_COLUMN.to_owned(), None)
    } else {
        (name, Some(FORMER_STRING_COLUMN))
    }
}

impl Config {
    pub fn of(
        class: DatabaseConnector,
        props: &Props,
        guard: &Guard,
    ) -> Result<Config, ConnectError> {
        if class != DatabaseConnector::Debezium {
            return Config::parse(class, props, None, guard);
        }
        let (props, filter) = debezium::translate(props)?;
        let config = Config::parse(class, &props, Some(filter), guard);
        config.map_err(|error| ConnectError::config(debezium::reworded(error.message)))
    }

    fn parse(
        class: DatabaseConnector,
        props: &Props,
        debezium: Option<FieldFilter>,
        guard: &Guard,
    ) -> Result<Config, ConnectError> {
        let tables = keys::tables(match class {
            DatabaseConnector::Debezium => DatabaseConnector::Jdbc,
            other => other,
        });
        let address = address(class, &context::settings(&tables, props)?, props);
        let (url, merged) = address.map_err(ConnectError::config)?;
        let settings = context::settings(&tables, &merged)?;
        Config::read(class, url, &settings, props, debezium, guard).map_err(ConnectError::config)
    }

    fn read(
        class: DatabaseConnector,
        url: JdbcUrl,
        settings: &Settings,
        props: &Props,
        debezium: Option<FieldFilter>,
        guard: &Guard,
    ) -> Result<Config, String> {
        let dialect = url.dialect;
        let endpoint = endpoint(class, url, settings, guard)?;
        let action = match settings.required_text("insert.mode") {
            "upsert" => Action::Upsert,
            "update" => Action::Update,
            _ => Action::Insert,
        };
        let (key_mode, key_fields) = primary_key(settings, action)?;
        let staging = Staging::of(settings, guard)?;
        if staging.is_some() && dialect != Dialect::Redshift {
            return Err(
                "ottla.redshift.s3.bucket needs a URL that begins with jdbc:redshift:".into(),
            );
        }
        let mut offsets_table = settings.required_text("ottla.offsets.table").to_owned();
        if dialect == Dialect::Redshift {
            offsets_table.make_ascii_lowercase();
        }
        let database = endpoint.login.get_dbname().unwrap_or_default();
        let offsets_table = TableName::of(
            TableName::parts(&offsets_table, "", true),
            database,
            dialect,
        );
        let mut retries = Retries::of(settings);
        retries.first = retries.first.max(BACKOFF_MIN);
        let connect_backoff = Duration::from_millis(settings.long("connection.backoff.ms") as u64);
        let (kinds, pairs) = (
            names(settings, "table.types"),
            names(settings, "topics.to.tables.mapping"),
        );
        let in_format = |why: String| format!("table.name.format: {why}");
        let format = settings.required_text("table.name.format");
        let (table_format, source_fields) = match debezium {
            Some(_) => source_fields(format).map_err(in_format)?,
            None => (format.to_owned(), Vec::new()),
        };
        let (string_column, former_string_column) = string_column(settings, props);
        let given = |key: &str| settings.text(key).filter(|_| props.contains_key(key));
        let unit = given("ottla.timestamp.unit");
        let config = Config {
            connector: props.get("name").cloned().unwrap_or_default(),
            dialect,
            staging,
            action,
            deletes: settings.boolean("delete.enabled"),
            skips_tombstones: settings.boolean("handle.tombstone"),
            key_mode,
            key_fields,
            whitelist: names(settings, "fields.whitelist"),
            replaces_null: replaces_null(class, props),
            string_column,
            former_string_column,
            debezium,
            source_fields,
            table_format,
            table_by_topic: pairs
                .iter()
                .map(|pair| topic_and_table(pair))
                .collect::<Result<_, _>>()?,
            records_choose_topic: props.iter().any(routes_by_content),
            normalizes_tables: settings.boolean("table.name.normalize"),
            table_kinds: kinds
                .iter()
                .map(|name| table_kind(name))
                .collect::<Result<_, _>>()?,
            offsets_table: offsets_table.map_err(|why| format!("ottla.offsets.table: {why}"))?,
            endpoint,
            creates: settings.boolean("auto.create"),
            evolves: settings.boolean("auto.evolve"),
            folds_case: dialect == Dialect::Redshift
                || settings.required_text("quote.sql.identifiers") == "never"
                || !settings.boolean("sql.quote.identifiers"),
            zone: keys::time_zone(settings.required_text("db.timezone"))?,
            timestamp_fields: names(settings, "timestamp.fields.list"),
            listed_unit: EpochUnit::of(given("timestamp.precision.mode").or(unit), Unit::Micros),
            epoch_unit: EpochUnit::of(unit, Unit::Millis),
            rounds: settings.boolean("ottla.allow.rounding"),
            has_large_strings: settings.boolean("ottla.redshift.large.strings"),
            json_strings: match settings.required_text("ottla.json.strings") {
                "parse" => JsonStrings::Parse,
                "keep" => JsonStrings::Keep,
                _ => JsonStrings::Auto,
            },
            batch_rows: settings.long("batch.size").max(1) as usize,
            is_batch_size_set: props.contains_key("batch.size"),
            policy: match retries.most < i32::MAX as u32 {
                true => Policy::of(settings, retries.most.min(ROW_RETRIES_MAX)),
                false => Policy::of(settings, ROW_RETRIES),
            },
            linger_ms: match (props.contains_key("ottla.linger.ms"), dialect) {
                (true, _) => settings.long("ottla.linger.ms"),
                (false, Dialect::Postgres) => 50,
                (false, Dialect::Redshift) => 10_000,
            },
            connect_retries: Retries {
                most: settings.long("connection.attempts") as u32 - 1,
                first: connect_backoff.max(BACKOFF_MIN),
                ..retries.clone()
            },
            retries,
            tolerates_errors: tolerates_errors(props),
            hides_row_errors: settings.boolean("trim.sensitive.log"),
        };
        let any_route = format!("t{SEPARATOR}").repeat(1 + config.source_fields.len());
        config.table_name(&any_route).map_err(in_format)?;
        config.check_long_topics(props)?;
        Ok(config)
    }

    /// A task notices only the names that collide among its own records.
    fn check_long_topics(&self, props: &Props) -> Result<(), String> {
        let is_renamed = props
            .iter()
            .any(|(key, class)| key.starts_with("transforms.") && class.contains("Router"));
        let topics = props
            .get("topics")
            .filter(|_| !is_renamed && !self.records_choose_topic);
        let mut names = LongNames::default();
        for topic in topics.into_iter().flat_map(|list| list.split(',')) {
            if let Ok(table) = self.table_name(topic.trim()) {
                self.claim_table(topic.trim(), &table, &mut names)?;
            }
        }
        Ok(())
    }

    /// A message, with the keys of the connector's class.
    pub fn worded(&self, message: String) -> String {
        match self.debezium {
            Some(_) => debezium::reworded(message),
            None => message,
        }
    }

    /// The name as the database stores it.
    pub fn identifier(&self, name: &str) -> String {
        let mut ends = (0..=self.dialect.name_bytes_max()).rev();
        self.folded(ends.find_map(|end| name.get(..end)).unwrap_or_default())
    }

    pub fn folded(&self, name: &str) -> String {
        match self.folds_case {
            true => name.to_ascii_lowercase(),
            false => name.to_owned(),
        }
    }

    /// The parts of the table's name, before they are folded and shortened.
    fn table_parts(&self, route: &str) -> Vec<String> {
        let mut values = route.split(SEPARATOR);
        let mut topic = values.next().unwrap_or_default().to_owned();
        let mapped = self.table_by_topic.get(&topic);
        if self.debezium.is_some() {
            topic = topic.replace('.', "_");
        }
        let format = mapped.unwrap_or(&self.table_format);
        let mut parts = TableName::parts(format, &topic, !self.records_choose_topic);
        for value in values.take(self.source_fields.len()) {
            if let Some(part) = parts.iter_mut().find(|part| part.contains(SEPARATOR)) {
                *part = part.replacen(SEPARATOR, value, 1);
            }
        }
        if self.normalizes_tables && mapped.is_none() {
            let is_other = |c: char| !c.is_ascii_alphanumeric();
            parts = vec![parts.join(".").replace(is_other, "_")];
        }
        parts
    }

    /// Refuses a route whose table is that of another only because their names are shortened.
    pub fn claim_table(
        &self,
        route: &str,
        table: &TableName,
        names: &mut LongNames,
    ) -> Result<(), String> {
        let places = [table.to_string()].into_iter().chain(table.schema.clone());
        let mut parts = self.table_parts(route).into_iter().rev().zip(places);
        parts.try_for_each(|(name, place)| names.claim(|| place, &name, self.dialect))
    }

    /// The table of a topic, or of a [route](super::names::route).
    pub fn table_name(&self, route: &str) -> Result<TableName, String> {
        let parts = self.table_parts(route);
        let parts = parts.iter().map(|part| self.identifier(part)).collect();
        let database = self.endpoint.login.get_dbname().unwrap_or_default();
        let table = TableName::of(parts, database, self.dialect)?;
        // The search path begins with the catalog, whose names all have this prefix.
        let is_catalog = table
            .schema
            .as_ref()
            .unwrap_or(&table.name)
            .starts_with("pg_");
        match is_catalog || table.name == self.offsets_table.name {
            true => Err(format!(
                "{table} is a name of the database's catalog or of the sink's offsets table"
            )),
            false => Ok(table),
        }
    }
}
