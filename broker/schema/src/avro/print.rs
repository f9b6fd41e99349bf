//! Prints a schema with the key order and the short names of Java Avro's `Schema.toString`.

use std::collections::HashSet;

use serde_json::{Map, Value};

use super::{AvroSchema, Field, Kind, Name, TypeId, split};
use crate::{Form, SchemaError, limits};

impl AvroSchema {
    /// Self-contained text, with each referenced type defined at its first use (`format=resolved`).
    pub fn resolved(&self) -> Result<String, SchemaError> {
        Ok(self.to_json(0, Form::Canonical)?.to_string())
    }

    pub(crate) fn print(&self, form: Form) -> String {
        self.to_json(self.first_own, form)
            .expect("the output is no deeper than the parsed text")
            .to_string()
    }

    /// The definition of one type, in which other named types appear only by name.
    pub(super) fn outline(&self, id: TypeId) -> Result<Value, SchemaError> {
        self.printer(self.types.len(), Form::Normalized)
            .definition(id, "", 1)
    }

    fn to_json(&self, first_defined: TypeId, form: Form) -> Result<Value, SchemaError> {
        self.printer(first_defined, form).usage(self.root, "", 1)
    }

    fn printer(&self, first_defined: TypeId, form: Form) -> Printer<'_> {
        Printer {
            schema: self,
            form,
            first_defined,
            defined: HashSet::new(),
        }
    }
}

struct Printer<'a> {
    schema: &'a AvroSchema,
    form: Form,
    /// Named types before this one are printed by name only.
    first_defined: TypeId,
    defined: HashSet<TypeId>,
}

impl Printer<'_> {
    fn usage(&mut self, id: TypeId, namespace: &str, depth: usize) -> Result<Value, SchemaError> {
        ottla_budget::check();
        let used = &self.schema[id];
        match used.kind.name() {
            Some(name) if id < self.first_defined || !self.defined.insert(id) => {
                Ok(self.reference(name, namespace).into())
            }
            None if used.attributes.is_empty()
                && Kind::primitive(used.kind.keyword()).is_some() =>
            {
                Ok(used.kind.keyword().into())
            }
            _ => self.definition(id, namespace, depth),
        }
    }

    fn reference(&self, name: &Name, namespace: &str) -> String {
        let unambiguous = name.namespace().is_empty()
            && self
                .schema
                .lookup(&format!("{namespace}.{}", name.full))
                .is_none();
        if unambiguous || Kind::primitive(name.simple()).is_some() {
            name.full.clone()
        } else {
            relative(&name.full, namespace)
        }
    }

    fn definition(
        &mut self,
        id: TypeId,
        namespace: &str,
        depth: usize,
    ) -> Result<Value, SchemaError> {
        limits::check(
            "the nesting depth with references resolved",
            depth,
            limits::MAX_JSON_NESTING,
        )?;
        let defined = &self.schema[id];
        let mut out = Object::default();
        out.set("type", defined.kind.keyword());
        if let Some(name) = defined.kind.name() {
            out.set("name", name.simple());
            out.set_some(
                "namespace",
                Some(name.namespace()).filter(|own| *own != namespace),
            );
            out.set_some("doc", name.doc.as_deref());
        }
        match &defined.kind {
            Kind::Union(branches) => {
                return branches
                    .iter()
                    .map(|id| self.usage(*id, namespace, depth + 1))
                    .collect();
            }
            Kind::Array(items) => out.set("items", self.usage(*items, namespace, depth + 1)?),
            Kind::Map(values) => out.set("values", self.usage(*values, namespace, depth + 1)?),
            Kind::Fixed(fixed) => out.set("size", fixed.size),
            Kind::Enum(enumeration) => {
                out.set("symbols", enumeration.symbols.clone());
                out.set_some("default", enumeration.default.as_deref());
            }
            Kind::Record(record) => {
                out.set_some("type", record.is_error.then_some("error"));
                let fields = record
                    .fields
                    .iter()
                    .map(|field| self.field(field, record.name.namespace(), depth + 2));
                out.set("fields", fields.collect::<Result<Value, _>>()?);
            }
            _ => {}
        }
        self.attributes(&mut out, &defined.attributes);
        if let Some(name) = defined.kind.name() {
            self.aliases(
                &mut out,
                name.aliases
                    .iter()
                    .map(|alias| relative(alias, name.namespace()))
                    .collect(),
            );
        }
        Ok(out.0.into())
    }

    fn field(
        &mut self,
        field: &Field,
        namespace: &str,
        depth: usize,
    ) -> Result<Value, SchemaError> {
        let mut out = Object::default();
        out.set("name", field.name.as_str());
        out.set("type", self.usage(field.type_id, namespace, depth + 1)?);
        out.set_some("doc", field.doc.as_deref());
        out.set_some(
            "default",
            field
                .default
                .clone()
                .map(|default| self.form.order_keys(default)),
        );
        out.set_some("order", field.order);
        self.aliases(&mut out, field.aliases.clone());
        self.attributes(&mut out, &field.attributes);
        Ok(out.0.into())
    }

    fn aliases(&self, out: &mut Object, mut aliases: Vec<String>) {
        self.form.order(&mut aliases, String::clone);
        out.set_some("aliases", (!aliases.is_empty()).then_some(aliases));
    }

    fn attributes(&self, out: &mut Object, attributes: &Map<String, Value>) {
        let mut entries: Vec<_> = attributes.iter().collect();
        self.form.order(&mut entries, |entry| entry.0);
        for (key, value) in entries {
            out.set(key, self.form.order_keys(value.clone()));
        }
    }
}

fn relative(full: &str, enclosing: &str) -> String {
    match split(full) {
        ("", simple) if !enclosing.is_empty() => format!(".{simple}"),
        (namespace, simple) if namespace == enclosing => simple.to_owned(),
        _ => full.to_owned(),
    }
}

#[derive(Default)]
struct Object(Map<String, Value>);

impl Object {
    fn set(&mut self, key: &str, value: impl Into<Value>) {
        self.0.insert(key.to_owned(), value.into());
    }

    fn set_some(&mut self, key: &str, value: Option<impl Into<Value>>) {
        if let Some(value) = value {
            self.set(key, value);
        }
    }
}
