//! Names and literals in statements. Every name is quoted.

use std::fmt;

const TOPIC: &str = "${topic}";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    Postgres,
    Redshift,
}

impl Dialect {
    /// A backslash is an escape in all of Redshift's literals, and in PostgreSQL's with the prefix `E`.
    pub fn literal(self, text: &str) -> String {
        let escaped = text.replace('\\', "\\\\").replace('\'', "''");
        match self {
            Dialect::Postgres => format!("E'{escaped}'"),
            Dialect::Redshift => format!("'{escaped}'"),
        }
    }

    pub fn name_bytes_max(self) -> usize {
        match self {
            Dialect::Postgres => 63,
            Dialect::Redshift => 127,
        }
    }

    pub fn check_name(self, name: &str) -> Result<(), String> {
        let most = self.name_bytes_max();
        if name.is_empty() || name.contains(char::is_control) {
            Err(format!(
                "the name {name:?} is empty or has a control character"
            ))
        } else if name.len() > most {
            Err(format!(
                "the name {name:.200} is longer than the {most} bytes that the database keeps"
            ))
        } else {
            Ok(())
        }
    }
}

pub fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

pub fn joined(items: impl IntoIterator<Item = String>, separator: &str) -> String {
    Vec::from_iter(items).join(separator)
}

/// `Display` writes it for a statement.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct TableName {
    /// The search path applies without one.
    pub schema: Option<String>,
    pub name: String,
}

impl TableName {
    /// The parts of `[[DATABASE.]SCHEMA.]TABLE`. A dot in the format separates them unless it is in double quotes, and
    /// so does one in the topic if `splits_topic`. Quotes in the topic are ordinary characters.
    pub fn parts(format: &str, topic: &str, splits_topic: bool) -> Vec<String> {
        let (mut parts, mut part) = (Vec::new(), String::new());
        for (index, piece) in format.split('"').enumerate() {
            for (position, text) in piece.split(TOPIC).enumerate() {
                let topic = if position > 0 { topic } else { "" };
                let of_topic = topic.chars().map(|c| (c, splits_topic));
                for (c, splits) in of_topic.chain(text.chars().map(|c| (c, true))) {
                    match c {
                        '.' if splits && index % 2 == 0 => parts.push(std::mem::take(&mut part)),
                        _ => part.push(c),
                    }
                }
            }
        }
        parts.push(part);
        parts
    }

    pub fn of(
        mut parts: Vec<String>,
        database: &str,
        dialect: Dialect,
    ) -> Result<TableName, String> {
        if parts.len() == 3 && parts[0] == database {
            parts.remove(0);
        }
        parts.iter().try_for_each(|part| dialect.check_name(part))?;
        let (schema, name) = match &parts[..] {
            [name] => (None, name.clone()),
            [schema, name] => (Some(schema.clone()), name.clone()),
            _ => {
                return Err(format!(
                    "{} is not a table of the database {database}, because dots separate database, schema and \
                     table. Set table.name.format, or rename the topic with RegexRouter",
                    parts.join(".")
                ));
            }
        };
        Ok(TableName { schema, name })
    }
}

impl fmt::Display for TableName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(schema) = &self.schema {
            write!(f, "{}.", quoted(schema))?;
        }
        f.write_str(&quoted(&self.name))
    }
}
