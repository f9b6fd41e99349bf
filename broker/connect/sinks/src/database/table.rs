//! An existing table, as the catalog describes it.

use std::collections::HashMap;

use super::catalog;
use super::config::Action;
use super::session::{Failure, Session, columns};
use super::sql::{Dialect, TableName};

/// A type modifier counts the four bytes of a value's length.
const MODIFIER_BASE: i32 = 4;

/// What a column holds exactly.
#[derive(Clone, Debug, PartialEq)]
pub enum ColumnType {
    Boolean,
    /// With this many bits.
    Integer(u32),
    /// With precision and scale, if it has them.
    Numeric(Option<(i64, i64)>),
    /// `lc_monetary` decides its scale and its decimal point.
    Money {
        scale: i64,
        point: char,
    },
    Real,
    Double,
    Text {
        length: Option<usize>,
        in_bytes: bool,
        is_padded: bool,
    },
    Bytes,
    Date,
    /// `step` is the resolution in nanoseconds.
    Time {
        step: i128,
        has_zone: bool,
    },
    Timestamp {
        step: i128,
        has_zone: bool,
    },
    /// With its type modifier.
    Interval(i32),
    /// Ranges of timestamps, given as text.
    TimeRange {
        has_zone: bool,
    },
    Json,
    Hstore,
    Point,
    Bits,
    Array(Box<ColumnType>),
    /// The types of its fields could round.
    Composite,
    /// The database parses the text: enums, UUIDs, addresses, other ranges and the types of extensions.
    Other,
}

/// The resolution in nanoseconds of a time type with this precision.
pub fn step(precision: i32) -> i128 {
    let digits = u32::try_from(precision).map_or(6, |digits| digits.min(6));
    10_i128.pow(9 - digits)
}

impl ColumnType {
    /// From `pg_type.typname` and `pg_attribute.atttypmod`.
    pub fn of(name: &str, modifier: i32, dialect: Dialect) -> ColumnType {
        let declared = modifier
            .checked_sub(MODIFIER_BASE)
            .filter(|rest| *rest >= 0);
        let text = |length, in_bytes, is_padded| ColumnType::Text {
            length,
            in_bytes,
            is_padded,
        };
        let (step, has_zone) = (step(modifier), name.ends_with("tz"));
        match name {
            "bool" => ColumnType::Boolean,
            "int2" => ColumnType::Integer(16),
            "int4" => ColumnType::Integer(32),
            "int8" => ColumnType::Integer(64),
            // The scale is a signed number of 11 bits.
            "numeric" => ColumnType::Numeric(declared.map(|bits| {
                (
                    i64::from(bits >> 16),
                    i64::from(((bits & 0x7ff) ^ 1024) - 1024),
                )
            })),
            "float4" => ColumnType::Real,
            "float8" => ColumnType::Double,
            "text" | "citext" | "varchar" | "bpchar" => text(
                declared.map(|length| length as usize),
                dialect == Dialect::Redshift,
                name == "bpchar",
            ),
            "name" => text(Some(63), true, false),
            "char" => text(Some(1), true, false),
            "bytea" | "varbyte" | "varbinary" => ColumnType::Bytes,
            "date" => ColumnType::Date,
            "time" | "timetz" => ColumnType::Time { step, has_zone },
            "timestamp" | "timestamptz" => ColumnType::Timestamp { step, has_zone },
            "interval" => ColumnType::Interval(modifier),
            "tsrange" | "tstzrange" | "tsmultirange" | "tstzmultirange" => ColumnType::TimeRange {
                has_zone: name.starts_with("tstz"),
            },
            "json" | "jsonb" | "super" => ColumnType::Json,
            "hstore" => ColumnType::Hstore,
            "point" => ColumnType::Point,
            "bit" | "varbit" => ColumnType::Bits,
            _ => ColumnType::Other,
        }
    }

    /// From the text of `1::money`, such as `$1.00` or `1,00 €`.
    pub fn money(one: &str) -> ColumnType {
        let mut rest = one.chars().skip_while(|c| *c != '1').skip(1);
        let point = rest.next().unwrap_or('.');
        let scale = rest.take_while(|c| *c == '0').count() as i64;
        ColumnType::Money { scale, point }
    }
}

/// Whether the table computes a column's values itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Generated {
    No,
    /// `GENERATED ALWAYS AS IDENTITY`. An insert can override it, but an update cannot.
    Identity,
    Expression,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Column {
    pub name: String,
    pub kind: ColumnType,
    /// The type to cast text to. For PostgreSQL it has no length, because a cast would truncate to it.
    pub cast: String,
    pub is_nullable: bool,
    /// Whether omitting the column may differ from writing NULL.
    pub has_default: bool,
    pub generated: Generated,
    /// For upserts, if a CHECK uses the column: the expression of its default.
    pub checked_default: Option<String>,
}

impl Column {
    /// Whether a row that omits it may fail NOT NULL or a CHECK.
    pub fn is_constrained(&self) -> bool {
        self.checked_default.is_some() || !(self.is_nullable || self.has_default)
    }
}

#[derive(Debug)]
pub struct Table {
    /// With its schema.
    pub name: TableName,
    /// `pg_class.relkind`
    pub kind: String,
    /// COPY fails on views and with row-level security, and bypasses rules.
    pub takes_copy: bool,
    pub columns: Vec<Column>,
}

/// Follows domains and arrays to each column's base type. PostgreSQL 11 has no `attgenerated`.
fn postgres_query(name: &TableName) -> String {
    let name = Dialect::Postgres.literal(&name.to_string());
    format!(
        "WITH RECURSIVE base AS (
           SELECT attrelid, attnum, attname, attnotnull, atthasdef OR attidentity <> '' AS has_default,
             atttypid AS type, atttypmod AS modifier, false AS is_array,
             CASE WHEN atthasdef THEN to_json(a) ->> 'attgenerated' ELSE attidentity::text END AS generation
           FROM pg_catalog.pg_attribute a WHERE attrelid = to_regclass({name}) AND attnum > 0 AND NOT attisdropped
           UNION ALL
           SELECT attrelid, attnum, attname, attnotnull, has_default OR typtype = 'd',
             CASE typtype WHEN 'd' THEN typbasetype ELSE typelem END,
             CASE typtype WHEN 'd' THEN typtypmod ELSE modifier END, is_array OR typtype <> 'd', generation
           FROM base JOIN pg_catalog.pg_type t ON t.oid = type WHERE typtype = 'd' OR typcategory = 'A')
         SELECT nspname, relkind, relkind <> 'v' AND NOT relrowsecurity AND NOT relhasrules, attname, typname,
           CASE typname WHEN 'money' THEN 1::pg_catalog.money::text ELSE modifier::text END,
           format_type(type, -1), attnotnull, has_default, is_array, typtype, generation, relchecks > 0 OR relhassubclass
         FROM base JOIN pg_catalog.pg_type t ON t.oid = type JOIN pg_catalog.pg_class c ON c.oid = attrelid
           JOIN pg_catalog.pg_namespace n ON n.oid = relnamespace
         WHERE typtype <> 'd' AND typcategory <> 'A' ORDER BY attnum"
    )
}

fn redshift_query(name: &TableName) -> String {
    let literal = |text| Dialect::Redshift.literal(text);
    let in_schema = match &name.schema {
        Some(schema) => format!("nspname = {}", literal(schema)),
        None => "pg_table_is_visible(c.oid)".to_owned(),
    };
    format!(
        "SELECT nspname, relkind, true, attname, typname, atttypmod, format_type(atttypid, atttypmod), attnotnull,
           atthasdef, false, typtype, ''::text, false
         FROM pg_catalog.pg_attribute a JOIN pg_catalog.pg_type t ON t.oid = atttypid
           JOIN pg_catalog.pg_class c ON c.oid = attrelid JOIN pg_catalog.pg_namespace n ON n.oid = relnamespace
         WHERE relname = {} AND {in_schema} AND attnum > 0 AND NOT attisdropped ORDER BY attnum",
        literal(&name.name)
    )
}

/// Without a policy, row-level security hides all rows from an update or a delete, which then reports no error.
async fn check_policies(session: &Session, name: &TableName) -> Result<(), Failure> {
    let config = &session.config;
    let updates = config.action == Action::Update;
    let deletes = config.deletes || config.action == Action::Delete;
    if config.dialect != Dialect::Postgres || !(updates || deletes) {
        return Ok(());
    }
    let table = Dialect::Postgres.literal(&name.to_string());
    let query = format!(
        "SELECT command FROM (VALUES ('r', 'SELECT', true), ('w', 'UPDATE', {updates}), ('d', 'DELETE', {deletes}))
           AS commands (code, command, is_needed)
         WHERE is_needed AND row_security_active(to_regclass({table})::oid) AND NOT EXISTS (
           SELECT FROM pg_catalog.pg_policy, unnest(polroles) AS role
           WHERE polrelid = to_regclass({table}) AND polpermissive AND polcmd::text IN (code, '*')
             AND CASE role WHEN 0 THEN true ELSE pg_has_role(role, 'USAGE') END)"
    );
    match session.query(&query).await?.first().map(columns::<1>) {
        Some([command]) => Err(Failure::Fatal(format!(
            "{name} has row-level security, and no policy allows this user to {command} its rows"
        ))),
        None => Ok(()),
    }
}

impl Table {
    /// The target of lines that wait for their table.
    pub fn missing(name: TableName) -> Table {
        Table {
            name,
            kind: String::new(),
            takes_copy: false,
            columns: Vec::new(),
        }
    }

    pub fn exists(&self) -> bool {
        !self.kind.is_empty()
    }

    pub async fn describe(session: &Session, name: &TableName) -> Result<Option<Table>, Failure> {
        let dialect = session.config.dialect;
        let query = match dialect {
            Dialect::Postgres => postgres_query(name),
            Dialect::Redshift => redshift_query(name),
        };
        let rows = session.query(&query).await?;
        let Some([schema, kind, takes_copy, .., may_have_checks]) = rows.first().map(columns::<13>)
        else {
            return Ok(None);
        };
        if takes_copy != "t" {
            check_policies(session, name).await?;
        }
        let checked = match may_have_checks == "t" && session.config.action == Action::Upsert {
            true => catalog::checked_defaults(session, name).await?,
            false => HashMap::new(),
        };
        let described = rows.iter().map(|row| {
            let [
                _,
                _,
                _,
                name,
                base,
                modifier,
                cast,
                not_null,
                has_default,
                is_array,
                class,
                generation,
            ] = columns(row);
            let mut kind = match class {
                "c" => ColumnType::Composite,
                "e" => ColumnType::Other,
                _ if base == "money" => ColumnType::money(modifier),
                _ => ColumnType::of(base, modifier.parse().unwrap_or(-1), dialect),
            };
            let mut cast = cast.to_owned();
            if is_array == "t" {
                kind = ColumnType::Array(Box::new(kind));
                cast += "[]";
            }
            Column {
                name: name.to_owned(),
                kind,
                cast,
                is_nullable: not_null != "t",
                has_default: has_default == "t",
                generated: match generation {
                    "a" => Generated::Identity,
                    "s" | "v" => Generated::Expression,
                    _ => Generated::No,
                },
                checked_default: checked.get(name).filter(|_| generation.is_empty()).cloned(),
            }
        });
        Ok(Some(Table {
            name: TableName {
                schema: Some(schema.to_owned()),
                name: name.name.clone(),
            },
            kind: kind.to_owned(),
            takes_copy: takes_copy == "t",
            columns: described.collect(),
        }))
    }

    /// Fields for these are left out, so rows must be mapped again if they change.
    pub fn generated(&self) -> impl Iterator<Item = &Column> {
        self.columns
            .iter()
            .filter(|column| column.generated != Generated::No)
    }

    pub fn find_one(&self, name: &str) -> Option<usize> {
        self.find(&[name.to_owned()])[0]
    }

    /// The column of each name: the one that has it, or else an unused one that has it in another case.
    pub fn find(&self, names: &[String]) -> Vec<Option<usize>> {
        let find = |name: &String| {
            let exact = self.columns.iter().position(|column| column.name == *name);
            let is_similar = |column: &Column| {
                column.name.eq_ignore_ascii_case(name) && !names.contains(&column.name)
            };
            exact.or_else(|| self.columns.iter().position(is_similar))
        };
        names.iter().map(find).collect()
    }
}
