//! The row that a record changes.

use ottla_connect::data::{SinkRecord, Typed, Value};
use ottla_connect_sdk::sinks::change::{Change, ChangeOf, Effect};

use super::config::{Action, Config, KeyMode};
use super::names::route;
use super::number::Number;
use super::row::{Field, Row};
use super::value;

/// `None` if no two records change one row.
pub fn change_of(config: Config) -> Option<ChangeOf> {
    let has_key = matches!(config.key_mode, KeyMode::RecordKey | KeyMode::RecordValue);
    if !has_key || config.action == Action::Insert && !config.deletes {
        return None;
    }
    Some(Box::new(move |record| change(record, &config)))
}

fn change(record: &SinkRecord, config: &Config) -> Option<Change> {
    let row = Row::of(record, &[], config).ok()??;
    // JSON objects have their fields in any order.
    let mut fields = row.fields[..row.keys].to_vec();
    fields.sort_by_cached_key(|field| config.folded(field.name));
    let route = route(record, &config.source_fields).ok()?;
    let mut key = vec![config.table_name(&route).ok()?.to_string()];
    for field in &fields {
        key.push(key_text(field)?);
    }
    let effect = match (config.action, row.action) {
        (Action::Insert, Action::Insert) => Effect::Add,
        (Action::Insert, _) => Effect::Remove,
        _ => Effect::Overwrite,
    };
    Some(Change { key, effect })
}

/// The same for equal numbers of any type, and for a UUID in either case.
fn key_text(field: &Field<'_>) -> Option<String> {
    let typed = field.typed().ok()?;
    let mut text = String::new();
    match &typed {
        Typed::Plain(Value::Bytes(bytes)) => value::push(&mut text, bytes.escape_ascii()),
        _ => value::text(field, &typed, &mut text).ok()?,
    }
    if field.value.as_str().is_none()
        && let Some(number) = Number::parse(&text)
    {
        return Some(number.to_string());
    }
    let is_uuid = text.split('-').map(str::len).eq([8, 4, 4, 4, 12])
        && text.bytes().all(|b| b == b'-' || b.is_ascii_hexdigit());
    if is_uuid {
        text.make_ascii_lowercase();
    }
    Some(text)
}
