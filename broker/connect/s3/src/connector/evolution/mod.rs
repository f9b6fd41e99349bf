//! `schema.compatibility`: which version of its value's schema a record is written with.
//!
//! The choice depends only on the earlier records of the same segment. A task that rebuilds a planned segment
//! therefore makes the same choices, and plans need not store schemas.

mod project;
#[cfg(test)]
mod tests;

use std::cmp::Ordering;
use std::collections::HashMap;

use ottla_connect::data::{SchemaAndValue, SchemaRef, SinkRecord};

pub use project::{is_promotable, loses_values};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compatibility {
    /// Each schema has its own objects.
    None,
    /// Records are projected to the newest version.
    Backward,
    /// Records are projected to the oldest version.
    Forward,
}

impl Compatibility {
    pub fn of(name: &str) -> Option<Compatibility> {
        match name {
            "NONE" => Some(Compatibility::None),
            "BACKWARD" | "FULL" => Some(Compatibility::Backward),
            "FORWARD" => Some(Compatibility::Forward),
            _ => None,
        }
    }
}

/// What the sink does with a record.
#[derive(Debug, PartialEq)]
pub enum Step {
    /// Writes it with its own schema.
    Keep,
    /// Writes it with its own schema, which becomes the current one of that name.
    Adopt,
    /// Closes the segment, then continues as for `Adopt`.
    Rotate,
    /// Writes this value instead of the record's, unless it [`loses_values`].
    Project(SchemaAndValue),
}

/// The value schemas that the open segment writes, by their names.
#[derive(Default)]
pub struct CurrentSchemas(HashMap<Option<String>, SchemaRef>);

impl CurrentSchemas {
    pub fn step(&self, compatibility: Compatibility, data: &SchemaAndValue) -> Step {
        let superseding = match compatibility {
            Compatibility::None => return Step::Keep,
            Compatibility::Backward => Ordering::Greater,
            Compatibility::Forward => Ordering::Less,
        };
        let versioned = data
            .schema
            .as_ref()
            .filter(|schema| schema.version.is_some());
        let Some(schema) = versioned.filter(|_| !data.value.is_null()) else {
            return Step::Keep;
        };
        let Some(current) = self.0.get(&schema.name) else {
            return Step::Adopt;
        };
        match schema.version.cmp(&current.version) {
            // Debezium keeps `connect.version` when a table gains a column. A projection would drop that column.
            Ordering::Equal => Step::Keep,
            // A rotation forgets the versions of the other names, which would then cause rotations in turn.
            order if order == superseding && self.0.len() > 1 => Step::Adopt,
            order if order == superseding => Step::Rotate,
            _ => match project::project(&data.value, schema, current) {
                Some(value) => Step::Project(SchemaAndValue::new(current.clone(), value)),
                None => Step::Keep,
            },
        }
    }

    pub fn adopt(&mut self, data: &SchemaAndValue) {
        if let Some(schema) = &data.schema {
            self.0.insert(schema.name.clone(), schema.clone());
        }
    }

    pub fn clear(&mut self) {
        self.0.clear();
    }
}

/// A copy of the record with another value.
pub fn with_value(record: &SinkRecord, value: SchemaAndValue) -> SinkRecord {
    SinkRecord {
        topic: record.topic.clone(),
        source: record.source.clone(),
        key: record.key.clone(),
        value,
        headers: record.headers.clone(),
        original: record.original.clone(),
        ..*record
    }
}
