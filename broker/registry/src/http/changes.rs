//! Describes a write for the audit log.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use serde::Deserializer as _;
use serde::de::{MapAccess, Visitor};
use serde_json::Value;
use serde_json::value::RawValue;

use crate::api::request::Request;

const PARAMETERS: [&str; 4] = ["permanent", "normalize", "force", "recursive"];
const SHOWN: [&str; 13] = [
    "alias",
    "compatibility",
    "compatibilityGroup",
    "compatibilityLevel",
    "id",
    "mode",
    "normalize",
    "references",
    "schema",
    "schemaType",
    "validateFields",
    "validateRules",
    "version",
];
/// Properties and the parameters of rules can hold credentials.
const HIDDEN: [&str; 6] = [
    "defaultMetadata",
    "defaultRuleSet",
    "metadata",
    "overrideMetadata",
    "overrideRuleSet",
    "ruleSet",
];
/// Of one value. The registry's topic has the whole schema.
const VALUE_BYTES: usize = 4096;

/// Keeps only the known fields, so that the memory does not depend on the body.
struct KnownFields;

impl<'a> Visitor<'a> for KnownFields {
    type Value = BTreeMap<String, &'a RawValue>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut fields = BTreeMap::new();
        while let Some((name, value)) = map.next_entry::<String, &RawValue>()? {
            if SHOWN.contains(&name.as_str()) || HIDDEN.contains(&name.as_str()) {
                fields.insert(name, value);
            }
        }
        Ok(fields)
    }
}

pub(super) fn detail(request: &Request) -> String {
    let flags = PARAMETERS.into_iter().filter(|name| request.flag(name));
    let flags = flags.map(|name| format!("{name}=true"));
    Vec::from_iter(flags.chain(settings(&request.body))).join(", ")
}

fn settings(body: &[u8]) -> impl Iterator<Item = String> {
    let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
    let fields = serde_json::Deserializer::from_slice(body).deserialize_map(KnownFields);
    let fields = fields.unwrap_or_default().into_iter();
    fields
        .filter(|(_, value)| value.get() != "null")
        .map(|(name, value)| {
            let json = value.get();
            let text = match json.len() {
                _ if HIDDEN.contains(&name.as_str()) => Cow::from("[hidden]"),
                ..=VALUE_BYTES => {
                    serde_json::from_str::<String>(json).map_or(json.into(), Cow::from)
                }
                bytes => format!(
                    "{}... ({bytes} bytes)",
                    &json[..json.floor_char_boundary(VALUE_BYTES)]
                )
                .into(),
            };
            format!("set {name}={text}")
        })
}

/// What the registry chose: the id of a schema, or the versions that it deleted.
pub(super) fn result(response: &Value) -> Option<String> {
    match response {
        Value::Number(_) | Value::Array(_) => Some(format!("deleted {response}")),
        _ => Some(format!("schema id {}", response.get("id")?)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_fields_are_shown_and_annotations_hidden() {
        let long = "é".repeat(VALUE_BYTES);
        let body = format!(
            "\u{feff}{{\"mode\":\"A\",\"m\\u006fde\":\"B\",\"id\":null,\"other\":1,\"ruleSet\":{{\"key\":1}},\"schema\":\"{long}\"}}"
        );
        let found = Vec::from_iter(settings(body.as_bytes()));
        assert_eq!(found[..2], ["set mode=B", "set ruleSet=[hidden]"]);
        assert!(found.len() == 3 && found[2].ends_with("é... (8194 bytes)"));
        assert_eq!(settings(b"[").count(), 0);
    }
}
