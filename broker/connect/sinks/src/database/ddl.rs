//! Creates tables and adds columns, with types from the schemas of records.

use ottla_connect::data::{Logical, Schema, Semantic, Type};

use super::config::Config;
use super::row::Field;
use super::session::{Failure, Session};
use super::sql::{Dialect, TableName, joined, quoted};
use super::table::{ColumnType, Table};
use super::value;

/// Redshift's TEXT holds only 256 bytes.
const REDSHIFT_TEXT: &str = "varchar(65535)";
const REDSHIFT_SCALE_MAX: i32 = 37;

pub struct NewColumn {
    pub name: String,
    /// A table with a column of this name needs no new one.
    pub former_name: Option<&'static str>,
    /// The type, and the default if there is one.
    pub definition: String,
    pub is_required: bool,
    pub is_key: bool,
}

fn type_name(schema: &Schema, dialect: Dialect) -> String {
    let by_dialect = |postgres, redshift| match dialect {
        Dialect::Postgres => postgres,
        Dialect::Redshift => redshift,
    };
    let name = match (schema.semantic(), schema.kind) {
        (Semantic::Date, _) => "date",
        (Semantic::Time(_), _) => "time",
        (Semantic::ZonedTime, _) => "timetz",
        // As Confluent's connector creates it. It is in db.timezone.
        _ if schema.logical_type() == Some(Logical::Timestamp) => "timestamp",
        (Semantic::Timestamp(_), _) => "timestamptz",
        (Semantic::LocalTimestamp(_), _) => "timestamp",
        (Semantic::Duration(_) | Semantic::Interval, _) => by_dialect("interval", REDSHIFT_TEXT),
        (
            Semantic::Decimal {
                scale: Some(scale @ ..=REDSHIFT_SCALE_MAX),
                ..
            },
            _,
        ) if dialect == Dialect::Redshift => {
            return format!("numeric(38,{})", scale.max(0));
        }
        (Semantic::Decimal { .. }, _) => by_dialect("numeric", REDSHIFT_TEXT),
        (Semantic::Uuid, _) => by_dialect("uuid", "char(36)"),
        (Semantic::Bits(_), _) => by_dialect("varbit", REDSHIFT_TEXT),
        (Semantic::Json, _) | (_, Type::Map | Type::Struct) => by_dialect("jsonb", "super"),
        (_, Type::Array) => {
            let element = schema
                .value
                .as_ref()
                .filter(|_| dialect == Dialect::Postgres);
            match element.map(|element| type_name(element, dialect)) {
                Some(name) if name != "jsonb" && !name.ends_with("[]") => return name + "[]",
                _ => by_dialect("jsonb", "super"),
            }
        }
        (_, Type::Boolean) => "bool",
        (_, Type::Int8 | Type::Int16) => "int2",
        (_, Type::Int32) => "int4",
        (_, Type::Int64) => "int8",
        (_, Type::Float32) => "float4",
        (_, Type::Float64) => "float8",
        (_, Type::String) => by_dialect("text", REDSHIFT_TEXT),
        (_, Type::Bytes) => by_dialect("bytea", "varbyte(1024000)"),
    };
    name.to_owned()
}

/// The schema's default as a literal, for rows that were written before the column existed or without it.
fn default(field: &Field<'_>, type_name: &str, config: &Config) -> Option<String> {
    let field = Field {
        value: field.schema?.default.as_ref()?,
        ..*field
    };
    let base = type_name.split(['(', '[']).next()?;
    let kind = match ColumnType::of(base, -1, config.dialect) {
        element if type_name.ends_with("[]") => ColumnType::Array(Box::new(element)),
        // Redshift has no literals of these types.
        ColumnType::Bytes | ColumnType::Json if config.dialect == Dialect::Redshift => return None,
        _ if base == "char" => ColumnType::Other,
        kind => kind,
    };
    let mut text = String::new();
    let is_value = value::write(&field, &kind, config, &mut text).ok()?;
    (is_value && !text.contains('\0')).then(|| config.dialect.literal(&text))
}

impl NewColumn {
    /// `None` for a field without a schema.
    pub fn of(field: &Field<'_>, is_key: bool, config: &Config) -> Option<NewColumn> {
        let schema = field.schema?;
        let mut definition = match field.is_listed_timestamp(config) {
            true => "timestamp".to_owned(),
            false => type_name(schema, config.dialect),
        };
        if let Some(literal) = default(field, &definition, config) {
            definition += &format!(" DEFAULT {literal}");
        }
        Some(NewColumn {
            name: config.identifier(field.name),
            former_name: field.former_name(config),
            definition,
            is_required: is_key || !schema.optional && schema.default.is_none(),
            is_key,
        })
    }
}

/// Runs DDL. PostgreSQL's IF NOT EXISTS fails when two tasks race, so they take turns.
async fn change(session: &Session, table: &TableName, statement: String) -> Result<(), Failure> {
    if session.config.dialect == Dialect::Postgres {
        let name = Dialect::Postgres.literal(&table.name);
        let lock =
            format!("SELECT pg_advisory_xact_lock(hashtext('ottla-connect'), hashtext({name}))");
        session.execute(&lock).await?;
    }
    session.execute(&statement).await?;
    tracing::info!("{}: ran {statement}", session.config.connector);
    Ok(())
}

pub async fn create(
    session: &Session,
    table: &TableName,
    columns: &[NewColumn],
) -> Result<(), Failure> {
    let definitions = columns.iter().map(|column| {
        let constraint = if column.is_required { " NOT NULL" } else { "" };
        format!("{} {}{constraint}", quoted(&column.name), column.definition)
    });
    let keys = columns.iter().filter(|column| column.is_key);
    let keys = joined(keys.map(|column| quoted(&column.name)), ", ");
    let primary_key = (!keys.is_empty()).then(|| format!("PRIMARY KEY ({keys})"));
    let definitions = joined(definitions.chain(primary_key), ", ");
    change(
        session,
        table,
        format!("CREATE TABLE IF NOT EXISTS {table} ({definitions})"),
    )
    .await
}

/// Adds the columns that the table lacks, except key columns. They are nullable, because it may have rows.
pub async fn evolve(
    session: &Session,
    table: &Table,
    columns: &[NewColumn],
) -> Result<(), Failure> {
    let names: Vec<_> = columns.iter().map(|column| column.name.clone()).collect();
    let condition = match session.config.dialect {
        Dialect::Postgres => "IF NOT EXISTS ",
        Dialect::Redshift => "",
    };
    for (column, found) in columns.iter().zip(table.find(&names)) {
        let found = found.or_else(|| table.find_one(column.former_name?));
        if found.is_none() && !column.is_key {
            let (name, definition) = (quoted(&column.name), &column.definition);
            let statement = format!(
                "ALTER TABLE {} ADD COLUMN {condition}{name} {definition}",
                table.name
            );
            change(session, &table.name, statement).await?;
        }
    }
    Ok(())
}
