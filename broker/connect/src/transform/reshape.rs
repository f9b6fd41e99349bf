//! Changes the fields of structs, where the resulting schema depends on the record and not only on its schema.

use super::operand::{SchemaCache, rebuilt};
use crate::data::{Schema, SchemaAndValue, SchemaRef, Struct, Type, Value};
use crate::error::ConnectError;

/// The name, schema and value of a field.
pub(super) type Field<'a> = (&'a str, SchemaRef, Value);

/// Gives equal results the same schema address, by which later transforms and sinks cache.
#[derive(Default)]
pub(super) struct Reshaper {
    /// The first result for each input schema, which is usually the only one.
    first: SchemaCache,
    by_content: SchemaCache,
}

impl Reshaper {
    pub fn intern(&mut self, schema: Schema) -> Result<SchemaRef, ConnectError> {
        self.by_content.get(&schema.into(), |same| Ok(same.clone()))
    }

    /// A struct with these fields, under the name and version of `like`.
    pub fn build(
        &mut self,
        like: &SchemaRef,
        fields: Vec<Field<'_>>,
        optional: bool,
    ) -> Result<SchemaAndValue, ConnectError> {
        let describe = |like: &Schema| schema_of(like, &fields).map(|s| s.with_optional(optional));
        let mut schema = self.first.get(like, describe)?;
        let cached = schema.fields.iter().map(|(name, s)| (name.as_str(), s));
        let is_same = |(a, b): ((&str, &SchemaRef), &Field<'_>)| {
            a.0 == b.0 && (SchemaRef::ptr_eq(a.1, &b.1) || *a.1 == b.1)
        };
        let has_same_shape = schema.optional == optional && schema.fields.len() == fields.len();
        if !has_same_shape || !cached.zip(&fields).all(is_same) {
            schema = self.intern(describe(like)?)?;
        }
        let values = fields.into_iter().map(|(_, _, value)| value);
        Ok(rebuilt(schema, values.collect()))
    }

    /// The struct with the fields that `keep` accepts, followed by `added`.
    pub fn change(
        &mut self,
        value: Struct,
        added: Vec<Field<'_>>,
        keep: impl Fn(&str, &Schema) -> bool,
    ) -> Result<SchemaAndValue, ConnectError> {
        let schema = value.schema().clone();
        let mut fields = fields_of(&schema, value);
        fields.retain(|(name, schema, _)| keep(name, schema));
        fields.extend(added);
        self.build(&schema, fields, false)
    }
}

/// Takes a struct apart. `schema` is its own.
pub(super) fn fields_of(schema: &Schema, value: Struct) -> Vec<Field<'_>> {
    let fields = schema.fields.iter().zip(value.into_values());
    fields
        .map(|((name, schema), value)| (name.as_str(), schema.clone(), value))
        .collect()
}

pub(super) fn schema_of(like: &Schema, fields: &[Field<'_>]) -> Result<Schema, ConnectError> {
    let mut schema = like.basics(Type::Struct);
    for (name, field, _) in fields {
        if schema
            .fields
            .insert((*name).into(), field.clone())
            .is_some()
        {
            return Err(ConnectError::data(format!(
                "Cannot add the field {name}, because the record already has one of that name"
            )));
        }
    }
    Ok(schema)
}
