//! One schema that reads the objects of all versions of a schema.

use std::collections::BTreeSet;

use ottla_connect::data::{Schema, SchemaRef, Type};

use crate::connector::evolution::is_promotable;

/// Has the fields of both versions, and the wider of two numeric types. `path` names the column in notes.
pub fn merge(
    old: &SchemaRef,
    new: &SchemaRef,
    path: &str,
    notes: &mut BTreeSet<String>,
) -> SchemaRef {
    if old == new {
        return new.clone();
    }
    let is_record = |schema: &Schema| schema.kind == Type::Struct && !schema.is_open();
    let mut merged = if is_record(old) && is_record(new) || is_promotable(old, new) {
        Schema::clone(new)
    } else if is_promotable(new, old) {
        Schema::clone(old)
    } else {
        notes.insert(format!(
            "the type of `{path}` has changed: queries of that column may fail on older objects"
        ));
        return new.clone();
    };
    // The default of a nested type may not fit the merged type.
    let loses_default = !merged.kind.is_primitive() && merged.default.take().is_some();
    merged.optional = old.optional || new.optional || loses_default;
    // The symbols of an enum are parameters.
    for (key, value) in &old.parameters {
        merged
            .parameters
            .entry(key.clone())
            .or_insert_with(|| value.clone());
    }
    for (new, old) in [(&mut merged.key, &old.key), (&mut merged.value, &old.value)] {
        if let (Some(new), Some(old)) = (new, old) {
            *new = merge(old, new, path, notes);
        }
    }
    for (name, field) in &mut merged.fields {
        *field = match old.fields.get(name) {
            Some(old) => merge(
                old,
                field,
                format!("{path}.{name}").trim_start_matches('.'),
                notes,
            ),
            None => omissible(field),
        };
    }
    for (name, field) in &old.fields {
        merged
            .fields
            .entry(name.clone())
            .or_insert_with(|| omissible(field));
    }
    merged.into()
}

/// An Avro reader needs a default for a field that a file lacks.
fn omissible(field: &Schema) -> SchemaRef {
    field
        .clone()
        .with_optional(field.optional || field.default.is_none())
        .into()
}
