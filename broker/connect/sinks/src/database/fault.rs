//! Why a row is rejected, and whether the error points to the record or to the table.

use tokio_postgres::error::DbError;

use super::sql::TableName;

/// Redshift reports most errors as XX000, so only their texts tell them apart.
const REDSHIFT_ROW_ERRORS: [&str; 5] = [
    "stl_load_errors",
    "sys_load_error_detail",
    "cannot insert a null value",
    "value too long",
    "json_parse",
];
/// The source files of PostgreSQL that report bad text of a value as a syntax error or an internal error.
const VALUE_PARSERS: [&str; 5] = [
    "hstore_io.c",
    "jsonpath_scan.l",
    "ltree_io.c",
    "tsquery.c",
    "tsvector_parser.c",
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cause {
    Record,
    /// The record if the table accepts later ones. Otherwise it can be either.
    Unclear,
    /// A foreign key, which a later row may satisfy.
    Reference,
    /// Another row has a unique value, which a record of another partition may change.
    Taken,
    /// The record names a table that does not exist.
    NoTable,
    /// This NOT NULL column has no value.
    Null(String),
    /// This field has no column.
    NoColumn(String),
    /// The same, in a table where it may have had one.
    LostColumn,
    Table,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    pub cause: Cause,
    /// The SQLSTATE. Empty if the sink has found the fault itself.
    pub code: String,
    /// These two can quote values.
    pub message: String,
    pub detail: String,
}

impl Fault {
    pub fn own(cause: Cause, message: String) -> Box<Fault> {
        Box::new(Fault {
            cause,
            code: String::new(),
            message,
            detail: String::new(),
        })
    }

    /// `None` if writing other rows would give the same error.
    pub fn of(error: &DbError) -> Option<Box<Fault>> {
        let (code, message) = (error.code().code(), error.message());
        let (detail, routine) = (
            error.detail().unwrap_or_default(),
            error.routine().unwrap_or_default(),
        );
        let class = code.get(..2).unwrap_or_default();
        // The context of a COPY quotes the row.
        let context = error.where_().filter(|text| !text.starts_with("COPY"));
        let is_in_trigger = context.is_some_and(|text| text.contains("PL/"));
        let is_redshifts = || {
            let text = format!("{message} {detail}").to_ascii_lowercase();
            code == "XX000"
                && REDSHIFT_ROW_ERRORS
                    .iter()
                    .any(|phrase| text.contains(phrase))
        };
        let is_about_values = matches!(class, "21" | "22" | "23" | "44" | "P0")
            || matches!(code, "54000" | "54001")
            || VALUE_PARSERS.contains(&error.file().unwrap_or_default())
            || is_redshifts();
        let cause = match code {
            "23503" | "23001" => Cause::Reference,
            "23514" if routine == "ExecFindPartition" && !detail.ends_with("(null).") => {
                Cause::Table
            }
            // A sequence is exhausted.
            "2200H" => Cause::Table,
            // A trigger can raise any code.
            _ if routine == "exec_stmt_raise" || is_in_trigger && is_about_values => Cause::Unclear,
            _ if is_in_trigger => Cause::Table,
            "23502" => error
                .column()
                .map_or(Cause::Unclear, |name| Cause::Null(name.to_owned())),
            _ if is_about_values => Cause::Record,
            _ => return None,
        };
        Some(Box::new(Fault {
            cause,
            code: code.to_owned(),
            message: message.to_owned(),
            detail: detail.to_owned(),
        }))
    }

    /// Quotes nothing of the record.
    pub fn summary(&self, table: &TableName) -> String {
        match self.code.as_str() {
            "" => format!("a record does not fit the columns of {table}"),
            code => format!("the database rejected the row for {table} with SQLSTATE {code}"),
        }
    }

    pub fn text(&self, table: &TableName, hides_row_errors: bool) -> String {
        if self.code.is_empty() {
            self.message.clone()
        } else if hides_row_errors {
            self.summary(table)
        } else {
            format!("{}: {}", self.summary(table), self.message)
        }
    }
}
