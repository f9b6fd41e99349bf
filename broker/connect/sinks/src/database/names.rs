//! Which table a record goes to, and which names were shortened on the way.

use std::borrow::Cow;
use std::collections::HashMap;

use ottla_connect::data::SinkRecord;

use super::event::member;
use super::sql::Dialect;

/// Separates the parts of a route, and marks their places in a table format. No name can contain it.
pub const SEPARATOR: char = '\0';
const SOURCE: &str = "${source.";
const SHORTENED_MAX: usize = 100_000;

/// The format with a separator for each `${source.FIELD}`, and those fields.
pub fn source_fields(format: &str) -> Result<(String, Vec<String>), String> {
    let mut pieces = format.split(SOURCE);
    let (mut marked, mut fields) = (pieces.next().unwrap_or_default().to_owned(), Vec::new());
    for piece in pieces {
        let (field, rest) = piece
            .split_once('}')
            .ok_or("a placeholder has no closing brace")?;
        fields.push(field.to_owned());
        marked.push(SEPARATOR);
        marked.push_str(rest);
    }
    match marked.replace("${topic}", "").contains("${") {
        true => Err("the only placeholders are ${topic} and ${source.FIELD}".into()),
        false => Ok((marked, fields)),
    }
}

/// All that decides a record's table: its topic, then these fields of its change event's source.
pub fn route<'a>(record: &'a SinkRecord, fields: &[String]) -> Result<Cow<'a, str>, String> {
    let mut route = Cow::Borrowed(&*record.topic);
    for field in fields {
        let source = member(&record.value.value, "source");
        let text = source.and_then(|source| member(source, field)?.as_str());
        let text = text.filter(|text| !text.is_empty() && !text.contains(char::is_control));
        let text = text.ok_or_else(|| {
            format!("table.name.format needs a change event with a name in source.{field}")
        })?;
        route.to_mut().push(SEPARATOR);
        route.to_mut().push_str(text);
    }
    Ok(route)
}

/// The full name behind each table and column whose name is as long as the database allows. It depends only on the
/// records, so nothing makes it stale.
#[derive(Default)]
pub struct LongNames(HashMap<String, String>);

impl LongNames {
    /// Refuses a second name for the table or column `place`.
    pub fn claim(
        &mut self,
        place: impl FnOnce() -> String,
        name: &str,
        dialect: Dialect,
    ) -> Result<(), String> {
        // A shortened name ends before a character, which has up to four bytes.
        if name.len() + 4 <= dialect.name_bytes_max() {
            return Ok(());
        }
        if self.0.len() >= SHORTENED_MAX {
            self.0.clear();
        }
        let first = self.0.entry(place()).or_insert_with_key(|place| {
            if name.len() > dialect.name_bytes_max() {
                tracing::warn!(
                    "the name {name:?} is too long for the database, and is shortened to {place}"
                );
            }
            name.to_owned()
        });
        match first.eq_ignore_ascii_case(name) {
            true => Ok(()),
            false => Err(format!(
                "the names {first:.300} and {name:.300} differ only after the {} bytes that the database keeps; \
                 rename one with RegexRouter or ReplaceField",
                dialect.name_bytes_max()
            )),
        }
    }
}
