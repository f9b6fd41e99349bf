//! What PostgreSQL's catalog says about a table besides its columns. Each transaction reads what it needs again.

use std::collections::HashMap;

use super::session::{Failure, Session, columns};
use super::sql::{Dialect, TableName};
use super::table::{Generated, Table};

/// The expression of a column's default.
const DEFAULT: &str =
    "coalesce(pg_get_expr(adbin, adrelid), pg_get_expr(typdefaultbin, 0), 'NULL')";

/// How far a table allows upserts to be merged.
pub struct Rules {
    /// Whether a row's intermediate versions may be left out, because no trigger would see them.
    pub folds: bool,
    /// In the order of the table's columns.
    pub columns: Vec<ColumnRule>,
}

#[derive(Clone, Default)]
pub struct ColumnRule {
    /// With its length or precision.
    pub full_type: String,
    /// An expression.
    pub default: String,
    pub is_identity: bool,
    /// Whether it is in a foreign key, a unique index or an exclusion constraint, and so depends on other rows.
    pub is_related: bool,
    /// Whether it shares a CHECK with another column.
    pub is_checked: bool,
}

fn oid(name: &TableName) -> String {
    format!(
        "to_regclass({})::oid",
        Dialect::Postgres.literal(&name.to_string())
    )
}

/// Partitions can have their own triggers and constraints.
fn with_family(table: &str) -> String {
    format!(
        "WITH RECURSIVE family AS (
           SELECT {table} AS id UNION SELECT inhrelid FROM pg_catalog.pg_inherits JOIN family ON inhparent = id)"
    )
}

/// The bits of `tgtype` are 1 for ROW, 2 for BEFORE and 4 for INSERT.
fn rules_query(name: &TableName) -> String {
    let table = oid(name);
    let with_family = with_family(&table);
    format!(
        "{with_family},
         triggers AS (SELECT * FROM pg_catalog.pg_trigger JOIN family ON tgrelid = id WHERE NOT tgisinternal AND tgenabled <> 'D'),
         constraints AS (SELECT * FROM pg_catalog.pg_constraint JOIN family ON conrelid = id),
         indexes AS (SELECT * FROM pg_catalog.pg_index JOIN family ON indrelid = id WHERE indisunique OR indisexclusion),
         used AS (
           SELECT attname AS name, is_check FROM (
             SELECT id, unnest(conkey), contype = 'c' FROM constraints WHERE contype = 'f' OR contype = 'c' AND cardinality(conkey) > 1
             UNION ALL SELECT id, unnest(indkey::int2[]), false FROM indexes
             UNION ALL SELECT id, refobjsubid, false FROM indexes JOIN pg_catalog.pg_depend
               ON classid = 'pg_catalog.pg_class'::regclass AND objid = indexrelid AND refobjid = id
           ) AS uses (id, number, is_check) JOIN pg_catalog.pg_attribute ON attrelid = id AND attnum = number)
         SELECT NOT EXISTS (SELECT FROM triggers WHERE tgtype & 7 = 7 OR cardinality(tgattr::int2[]) > 0),
           NOT EXISTS (SELECT FROM triggers WHERE tgtype & 1 = 1 OR coalesce(tgoldtable, tgnewtable) IS NOT NULL)
             AND NOT EXISTS (SELECT FROM constraints WHERE confrelid = id AND confupdtype <> 'a'),
           attname, format_type(atttypid, atttypmod), {DEFAULT},
           attidentity <> '', attname IN (SELECT name FROM used WHERE NOT is_check), attname IN (SELECT name FROM used WHERE is_check)
         FROM pg_catalog.pg_attribute JOIN pg_catalog.pg_type t ON t.oid = atttypid
           LEFT JOIN pg_catalog.pg_attrdef ON adrelid = attrelid AND adnum = attnum
         WHERE attrelid = {table} AND attnum > 0 AND NOT attisdropped ORDER BY attnum"
    )
}

/// `None` if nothing may be merged: a trigger could change a row's key, or depends on the columns that a statement names.
pub async fn rules(session: &Session, table: &Table) -> Result<Option<Rules>, Failure> {
    let rows = session.query(&rules_query(&table.name)).await?;
    let Some(["t", folds]) = rows.first().map(columns::<2>) else {
        return Ok(None);
    };
    let mut rules = Rules {
        folds: folds == "t",
        columns: Vec::new(),
    };
    for column in &table.columns {
        let found = rows
            .iter()
            .map(columns::<8>)
            .find(|row| row[2] == column.name);
        let Some([.., full_type, default, is_identity, is_related, is_checked]) = found else {
            // It was dropped or renamed. A batch that writes it is stale, and is not committed.
            rules.columns.push(ColumnRule::default());
            continue;
        };
        rules.folds &= !(column.generated == Generated::Expression && is_related == "t");
        rules.columns.push(ColumnRule {
            full_type: full_type.to_owned(),
            default: default.to_owned(),
            is_identity: is_identity == "t",
            is_related: is_related == "t",
            is_checked: is_checked == "t",
        });
    }
    Ok(Some(rules))
}

/// The defaults of the columns that a CHECK uses, if the user may read and insert them.
pub async fn checked_defaults(
    session: &Session,
    name: &TableName,
) -> Result<HashMap<String, String>, Failure> {
    let table = oid(name);
    let query = format!(
        "{} SELECT attname, {DEFAULT} FROM pg_catalog.pg_attribute JOIN pg_catalog.pg_type t ON t.oid = atttypid
           LEFT JOIN pg_catalog.pg_attrdef ON adrelid = attrelid AND adnum = attnum
         WHERE attrelid = {table} AND has_column_privilege(attrelid, attnum, 'INSERT')
           AND has_column_privilege(attrelid, attnum, 'SELECT') AND attname IN (
             SELECT attname FROM pg_catalog.pg_constraint
               JOIN pg_catalog.pg_attribute ON attrelid = conrelid AND attnum = ANY (conkey)
             WHERE contype = 'c' AND conrelid = ANY (ARRAY(SELECT id FROM family)))",
        with_family(&table)
    );
    let rows = session.query(&query).await?;
    let pairs = rows.iter().map(columns::<2>);
    Ok(pairs
        .map(|[name, default]| (name.to_owned(), default.to_owned()))
        .collect())
}

/// The columns that were added, renamed, changed or dropped after the table was created. Their rows in the catalog are
/// of another transaction than those of the system columns.
pub async fn altered_columns(session: &Session, name: &TableName) -> Result<Vec<String>, Failure> {
    let query = format!(
        "SELECT a.attname FROM pg_catalog.pg_attribute a JOIN pg_catalog.pg_attribute original USING (attrelid)
         WHERE attrelid = {} AND a.attnum > 0 AND original.attname = 'ctid' AND a.xmin <> original.xmin",
        oid(name)
    );
    let rows = session.query(&query).await?;
    Ok(rows
        .iter()
        .map(|row| columns::<1>(row)[0].to_owned())
        .collect())
}
