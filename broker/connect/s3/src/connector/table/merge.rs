//! One schema that reads the objects of all versions of a schema.

use std::collections::BTreeSet;

use ottla_connect::data::{Schema, SchemaRef, Semantic, Type};

use crate::connector::evolution::is_promotable;
use crate::connector::typing::Typing;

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
    let is_comparable = Typing::Logical.is_wide(old) == Typing::Logical.is_wide(new);
    let fits = |from: &Schema, to: &Schema| {
        is_comparable && is_promotable(from, to) && digits(from) <= digits(to)
    };
    let mut merged = if is_record(old) && is_record(new) || fits(old, new) {
        Schema::clone(new)
    } else if fits(new, old) {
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
    let lacks = |a: &Schema, b: &Schema| b.fields.keys().any(|name| !a.fields.contains_key(name));
    let may_be_renamed = lacks(old, new) && lacks(new, old);
    let omissible = |field: &Schema| omissible(field, may_be_renamed);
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

fn digits(schema: &Schema) -> u32 {
    match schema.semantic() {
        Semantic::Decimal { precision, .. } => precision.unwrap_or(u32::MAX),
        _ => 0,
    }
}

/// An Avro reader needs a default for a field that a file lacks. If the file may have the value under another name,
/// that default is null.
fn omissible(field: &Schema, may_be_renamed: bool) -> SchemaRef {
    let mut field = field.clone();
    field.default.take_if(|_| may_be_renamed);
    field.optional |= field.default.is_none();
    field.into()
}
