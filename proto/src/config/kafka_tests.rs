//! Compares the key tables with those in Kafka's jars. `tests/kafka/key-differences.txt` lists the intended differences.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use super::definitions::{ConfigDef, Effect, Valid, broker, group, topic};

/// A key's type, default and valid values, in the notation of Kafka's `ConfigDef`.
type Facts = [String; 3];
const FACTS: [&str; 3] = ["type", "default", "valid"];

/// By scope and name. Cargo runs tests in the crate's directory.
fn kafkas_keys() -> BTreeMap<String, Facts> {
    let output = Command::new("../tests/kafka/oracle").arg("keys").output();
    let output = output.expect("python3 runs");
    assert!(output.status.success(), "{output:?}");
    let key = |line: &str| match Vec::from_iter(line.split('\t'))[..] {
        [scope, name, kind, default, valid] => {
            let facts = [kind.to_owned(), number(default), sorted(valid)];
            (format!("{scope} {name}"), facts)
        }
        _ => panic!("{line}"),
    };
    let lines = String::from_utf8(output.stdout).unwrap();
    lines.lines().map(key).collect()
}

fn our_keys() -> BTreeMap<String, &'static ConfigDef> {
    let topics = topic::TOPIC.iter().chain(topic::UNLISTED);
    let brokers = broker::all().filter(|def| !def.name.starts_with("ottla."));
    let keys = (topics.map(|def| ("topic", def)))
        .chain(brokers.map(|def| ("broker", def)))
        .chain(group::all().into_iter().map(|key| ("group", &key.def)));
    keys.map(|(scope, def)| (format!("{scope} {}", def.name), def))
        .collect()
}

fn facts(def: &ConfigDef) -> Facts {
    let valid = match def.valid {
        Valid::Any => String::new(),
        Valid::AtLeast(min) => format!("[{min},...]"),
        Valid::Between(min, max) => format!("[{min},...,{max}]"),
        Valid::Ratio(min, max) => format!("[{min},...,{max}]"),
        Valid::OneOf(values) | Valid::EachOf(values) => sorted(&format!("[{}]", values.join(", "))),
        Valid::NonEmpty => "custom".to_owned(),
    };
    let kind = format!("{:?}", def.kind).to_uppercase();
    [kind, number(def.default.unwrap_or("null")), valid]
}

/// Java writes a whole double as `1.0`, or with an exponent.
fn number(text: &str) -> String {
    match text.parse::<f64>() {
        Ok(number) if text.contains('.') => number.to_string(),
        _ => text.to_owned(),
    }
}

/// Sorts a list of values such as `[b, a]`.
fn sorted(valid: &str) -> String {
    let valid = match valid.strip_prefix("(case insensitive) ") {
        Some(values) => values.to_lowercase(),
        None => valid.to_owned(),
    };
    let Some(values) = valid.strip_prefix('[').and_then(|v| v.strip_suffix(']')) else {
        return valid;
    };
    let values = Vec::from_iter(BTreeSet::from_iter(values.split(", ")));
    format!("[{}]", values.join(", "))
}

fn differences() -> BTreeSet<String> {
    let (kafkas, ours) = (kafkas_keys(), our_keys());
    let missing = kafkas.keys().filter(|key| !ours.contains_key(*key));
    let mut found = BTreeSet::from_iter(missing.map(|key| format!("{key}: only in Kafka")));
    for (key, def) in ours {
        let Some(kafka) = kafkas.get(&key) else {
            found.insert(format!("{key}: only in Ottla"));
            continue;
        };
        let has_effect = matches!(def.effect, Effect::Honoured | Effect::Partly(_));
        for ((fact, ours), kafka) in FACTS.into_iter().zip(facts(def)).zip(kafka) {
            // No value does harm if it changes nothing, or if `Effect` restricts it further.
            let is_unchecked = fact == "valid" && ours.is_empty() && !has_effect;
            if ours != *kafka && !is_unchecked {
                found.insert(format!("{key}: {fact} `{ours}`, in Kafka `{kafka}`"));
            }
        }
    }
    found
}

#[test]
fn the_keys_are_kafkas_except_for_the_listed_differences() {
    let listed = std::fs::read_to_string("../tests/kafka/key-differences.txt").unwrap();
    let is_entry = |line: &&str| !line.is_empty() && !line.starts_with('#');
    let listed = BTreeSet::from_iter(listed.lines().filter(is_entry).map(String::from));
    let found = differences();
    let unlisted = found.difference(&listed).map(|line| format!("+ {line}\n"));
    let gone = listed.difference(&found).map(|line| format!("- {line}\n"));
    let changes = String::from_iter(unlisted.chain(gone));
    assert!(
        changes.is_empty(),
        "correct the key, or tests/kafka/key-differences.txt:\n{changes}"
    );
}
