//! Limits that keep the time, memory and stack of parsing bounded.

use crate::{Dependency, SchemaError};

/// The size of a schema together with all its references.
pub const MAX_BYTES: usize = 8 << 20;
/// The number of direct and indirect references.
pub const MAX_DEPENDENCIES: usize = 1000;
/// Levels of objects and arrays in an Avro or JSON schema. This is `serde_json`'s limit.
pub const MAX_JSON_NESTING: usize = 127;
/// Levels of brackets in a Protobuf file. This is the limit of protox for messages.
pub const MAX_PROTOBUF_NESTING: usize = 31;
/// Types, fields and similar parts of a schema together with its references.
pub const MAX_ELEMENTS: usize = 200_000;
/// A fully qualified name or a base URL. Every element holds a copy of its enclosing name.
pub const MAX_NAME_BYTES: usize = 1024;
/// Comparisons of a part of a value with a part of a schema, in one validation.
pub const MAX_VALIDATION_STEPS: usize = 2_000_000;
pub(crate) const MAX_ERROR_CHARS: usize = 2000;

pub(crate) fn check(what: &str, found: usize, limit: usize) -> Result<(), SchemaError> {
    ottla_budget::check();
    if found > limit {
        return Err(SchemaError::new(format!(
            "{what} exceeds the limit of {limit}"
        )));
    }
    Ok(())
}

pub(crate) fn check_size(text: &str, dependencies: &[Dependency<'_>]) -> Result<(), SchemaError> {
    check(
        "the number of references",
        dependencies.len(),
        MAX_DEPENDENCIES,
    )?;
    dependencies
        .iter()
        .try_for_each(|dependency| check_name(dependency.name))?;
    let referenced: usize = dependencies
        .iter()
        .map(|d| d.name.len() + d.text.len())
        .sum();
    check(
        "the size in bytes of the schema and its references",
        text.len() + referenced,
        MAX_BYTES,
    )
}

pub(crate) fn check_name(name: &str) -> Result<(), SchemaError> {
    check(
        "the length in bytes of a full name",
        name.len(),
        MAX_NAME_BYTES,
    )
}

/// A running total with a limit.
pub(crate) struct Budget {
    what: &'static str,
    limit: usize,
    pub(crate) used: usize,
}

impl Budget {
    pub(crate) fn new(what: &'static str, limit: usize) -> Self {
        Self {
            what,
            limit,
            used: 0,
        }
    }

    pub(crate) fn elements() -> Self {
        Self::new(
            "the number of elements in the schema and its references",
            MAX_ELEMENTS,
        )
    }

    pub(crate) fn validation_steps() -> Self {
        Self::new("the number of validation steps", MAX_VALIDATION_STEPS)
    }

    pub(crate) fn spend(&mut self, amount: usize) -> Result<(), SchemaError> {
        self.used = self.used.saturating_add(amount);
        check(self.what, self.used, self.limit)
    }
}
