//! What the name of an archived file says.

use std::sync::LazyLock;

use regex::Regex;

use super::{Result, text};
use crate::connector::format::Field;

/// Eighteen digits leave room for arithmetic.
const OFFSET: &str = "0*(?<offset>[0-9]{1,18})";
const PARTITION: &str = "0*(?<partition>[0-9]{1,6})";

fn pattern(text: &str) -> Regex {
    Regex::new(text).expect("a valid pattern")
}

static RECOVERED: LazyLock<Regex> = LazyLock::new(|| pattern(r"recovered-[0-9a-f]{16}\+"));
static CONFLUENT: LazyLock<Regex> = LazyLock::new(|| pattern(r"\+[0-9]+\+[0-9]+[^/+]*$"));
static EXTENSION: LazyLock<Regex> = LazyLock::new(|| pattern(r"(\.[[:alpha:]][[:alnum:]]*)*$"));

/// Recognises the files of one topic.
pub struct Names(Regex);

impl Names {
    pub fn new(topic: &str, template: Option<&str>) -> Result<Names> {
        let topic = regex::escape(topic);
        let stem = match template {
            Some(template) => translate(template, &topic)?,
            // In Aiven's names, the topic that a transform has chosen follows the original one.
            None => {
                format!(r"{topic}(?:\+[[:word:].-]+)?[[:^alnum:]]{PARTITION}[[:^alnum:]]{OFFSET}")
            }
        };
        let name = Regex::new(&format!(r"(?:^|/){stem}(?:\.[[:alpha:]][[:alnum:]]*)*$"));
        name.map(Names).map_err(text)
    }

    /// The partition and the first offset.
    pub fn position(&self, name: &str) -> Option<(i32, i64)> {
        let name = RECOVERED.replace(name, "");
        let found = self.0.captures(&name)?;
        Some((
            found["partition"].parse().ok()?,
            found["offset"].parse().ok()?,
        ))
    }
}

fn translate(template: &str, topic: &str) -> Result<String> {
    let (mut partition, mut offset) = (Some(PARTITION), Some(OFFSET));
    let (mut stem, mut rest) = (String::new(), template.trim_start_matches('/'));
    while let Some((before, after)) = rest.split_once("{{")
        && let Some((variable, after)) = after.split_once("}}")
    {
        stem += &regex::escape(before);
        stem += match variable.split(':').next().unwrap_or_default().trim() {
            "topic" => topic,
            "partition" => partition.take().unwrap_or("[0-9]+"),
            "start_offset" => offset.take().unwrap_or("[0-9]+"),
            "timestamp" => "[0-9]{2,4}",
            "utc_date" | "local_date" => "[0-9-]{10}",
            other => return Err(format!("--name-template has the unknown variable {other}")),
        };
        rest = after;
    }
    match partition.or(offset) {
        Some(_) => Err("--name-template needs {{partition}} and {{start_offset}}".into()),
        None => Ok(stem + &regex::escape(rest)),
    }
}

/// What the files of one object have in common, and this file's extensions.
pub fn split(name: &str) -> (&str, &str) {
    name.split_at(
        EXTENSION
            .find(name)
            .map_or(name.len(), |found| found.start()),
    )
}

pub fn directory(name: &str) -> &str {
    name.rsplit_once('/').map_or("", |(directory, _)| directory)
}

/// The part of the records that a file has. An envelope counts as the value.
pub fn part(name: &str) -> Field {
    match split(name).1.split('.').nth(1) {
        Some("keys") => Field::Key,
        Some("headers") => Field::Headers,
        _ => Field::Value,
    }
}

/// Such a file has no envelope, and its extension names its format.
pub fn is_confluent(name: &str) -> bool {
    CONFLUENT.is_match(name) || part(name) != Field::Value
}

/// Whether the file has replayed dead letters of the topic.
pub fn is_replayed(name: &str, topic: &str) -> bool {
    let file = name.rsplit('/').next().unwrap_or_default();
    file.starts_with("replayed+") && name.contains(topic)
}
