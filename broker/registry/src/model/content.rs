//! What a schema id stands for.

use openssl::sha::sha256;
use ottla_schema::{Format, Schema};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// Checking and merging metadata or rules makes this many trees of them.
pub const ANNOTATION_COPIES: usize = 4;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub struct Reference {
    pub name: String,
    pub subject: String,
    pub version: i32,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Content {
    pub format: Format,
    pub text: Box<str>,
    pub references: Box<[Reference]>,
    pub metadata: Annotation,
    pub rules: Annotation,
}

impl Content {
    /// Adds the fields that records and responses have in common.
    pub fn describe(&self, mut object: Value) -> Value {
        if self.format != Format::Avro {
            object["schemaType"] = json!(self.format.as_str());
        }
        if !self.references.is_empty() {
            object["references"] = json!(self.references);
        }
        for (name, annotation) in [("metadata", &self.metadata), ("ruleSet", &self.rules)] {
            if !annotation.0.is_empty() {
                object[name] = annotation.value();
            }
        }
        ottla_budget::expect(self.text.len());
        object["schema"] = json!(self.text);
        object
    }

    /// The memory that it takes in the state.
    pub fn stored_bytes(&self) -> usize {
        let references = self
            .references
            .iter()
            .map(|r| size_of::<Reference>() + r.name.len() + r.subject.len());
        size_of::<Content>()
            + self.text.len()
            + self.metadata.0.len()
            + self.rules.0.len()
            + references.sum::<usize>()
    }

    pub fn has_references_of(&self, other: &Content) -> bool {
        let [ours, theirs] = [self, other].map(|content| {
            let mut sorted: Vec<&Reference> = content.references.iter().collect();
            sorted.sort();
            sorted
        });
        ours == theirs
    }
}

/// Metadata or a rule set, as sorted JSON without empty members, so that equal ones have equal text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Annotation(Box<str>);

impl Annotation {
    pub fn new(mut value: Value) -> Annotation {
        value.sort_all_objects();
        match prune(&mut value) {
            true => Annotation(value.to_string().into()),
            false => Annotation::default(),
        }
    }

    /// Empty if there is none.
    pub(super) fn text(&self) -> &str {
        &self.0
    }

    /// Null if there is none.
    pub fn value(&self) -> Value {
        ottla_budget::expect(ANNOTATION_COPIES * ottla_budget::json_tree_bytes(self.0.as_bytes()));
        serde_json::from_str(&self.0).unwrap_or_default()
    }
}

/// Removes members that have their default value. Returns whether anything is left.
fn prune(value: &mut Value) -> bool {
    match value {
        Value::Null => false,
        Value::Array(items) => {
            items.retain_mut(prune);
            !items.is_empty()
        }
        Value::Object(members) => {
            members
                .retain(|name, member| prune(member) && (name != "disabled" || *member != false));
            !members.is_empty()
        }
        _ => true,
    }
}

/// Digests of a schema that do not depend on how its text is formatted.
#[derive(Clone, Copy, Debug)]
pub struct Fingerprint {
    pub canonical: [u8; 16],
    pub normalized: [u8; 16],
}

impl Fingerprint {
    pub fn of(schema: &Schema) -> Fingerprint {
        Fingerprint {
            canonical: digest(schema.canonical().as_bytes()),
            normalized: digest(schema.normalized().as_bytes()),
        }
    }
}

pub(super) fn digest(bytes: &[u8]) -> [u8; 16] {
    *sha256(bytes).first_chunk().expect("SHA-256 has 32 bytes")
}
