//! The GUID of a schema: an MD5 digest of the same bytes that Confluent's registry hashes.

use openssl::hash::{MessageDigest, hash};
use serde_json::Value;
use uuid::Uuid;

use super::content::{Annotation, Content, digest};

impl Content {
    pub fn guid(&self) -> Uuid {
        let mut bytes = self.hashed_schema();
        if !self.metadata.text().is_empty() {
            bytes.push(1);
            add_metadata(&mut bytes, &parsed(&self.metadata));
        }
        if !self.rules.text().is_empty() {
            bytes.push(1);
            let rules = parsed(&self.rules);
            for list in ["migrationRules", "domainRules", "encodingRules"] {
                for rule in rules[list].as_array().into_iter().flatten() {
                    add_rule(&mut bytes, rule);
                }
            }
        }
        md5(&bytes)
    }

    /// The GUID that earlier releases gave a schema with metadata or rules, by hashing their JSON text.
    pub fn legacy_guid(&self) -> Option<Uuid> {
        let texts = [self.metadata.text(), self.rules.text()].concat();
        (!texts.is_empty()).then(|| md5(&[self.hashed_schema(), texts.into_bytes()].concat()))
    }

    fn hashed_schema(&self) -> Vec<u8> {
        let mut bytes = self.text.as_bytes().to_vec();
        for reference in &self.references {
            bytes.extend(reference.name.bytes().chain(reference.subject.bytes()));
            bytes.extend(reference.version.to_be_bytes());
        }
        bytes
    }
}

/// Unlike [`Annotation::value`], this cannot be refused, so it can run while a record is applied.
fn parsed(annotation: &Annotation) -> Value {
    serde_json::from_str(annotation.text()).unwrap_or_default()
}

fn add_metadata(bytes: &mut Vec<u8>, metadata: &Value) {
    for field in ["tags", "properties", "sensitive"] {
        add(bytes, &metadata[field]);
    }
}

fn add_rule(bytes: &mut Vec<u8>, rule: &Value) {
    let fields = "name doc kind mode type tags params expr onSuccess onFailure";
    for field in fields.split(' ') {
        match (field, &rule[field]) {
            ("kind", Value::Null) => bytes.extend(b"TRANSFORM"),
            ("mode", Value::Null) => bytes.extend(b"WRITEREAD"),
            (_, value) => add(bytes, value),
        }
    }
    bytes.extend((rule["disabled"] == true).then_some(1));
}

/// Sets and maps are in the order of Java's strings, which compares UTF-16.
fn add(bytes: &mut Vec<u8>, value: &Value) {
    let order = |a: &str, b: &str| a.encode_utf16().cmp(b.encode_utf16());
    match value {
        Value::Null => {}
        Value::String(text) => bytes.extend(text.bytes()),
        Value::Array(items) => {
            let mut set: Vec<_> = items.iter().filter_map(Value::as_str).collect();
            set.sort_by(|a, b| order(a, b));
            set.dedup();
            bytes.extend(set.into_iter().flat_map(str::bytes));
        }
        Value::Object(members) => {
            let mut members: Vec<_> = members.iter().collect();
            members.sort_by(|a, b| order(a.0, b.0));
            for (name, member) in members {
                bytes.extend(name.bytes());
                add(bytes, member);
            }
        }
        other => bytes.extend(other.to_string().bytes()),
    }
}

fn md5(bytes: &[u8]) -> Uuid {
    // OpenSSL has no MD5 in FIPS mode.
    let md5 = hash(MessageDigest::md5(), bytes).ok();
    md5.and_then(|md5| Uuid::from_slice(&md5).ok())
        .unwrap_or_else(|| Uuid::from_bytes(digest(bytes)))
}
