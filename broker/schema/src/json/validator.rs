//! Validates values with `boon`.
//!
//! Each subschema becomes a resource of its own, without annotations and with its references already resolved.
//! `boon` therefore follows exactly the graph that [`super::cost`] measures.

use std::{
    collections::{HashMap, HashSet},
    error::Error,
};

use boon::{
    CompileError, Compiler, Draft, Format, SchemaIndex, Schemas, SchemeUrlLoader, ValidationError,
};
use serde_json::{Map, Value, json};

use super::{
    cost,
    documents::{Address, Documents, address},
    keywords::{self, Shape, items, members},
};
use crate::SchemaError;

/// Exact replacements for `multipleOf`: in `boon`'s binary arithmetic, 19.99 is not a multiple of 0.01.
const DECIMAL_STEPS: [(f64, Format); 8] = [
    (
        1e-1,
        Format {
            name: "multipleOf 0.1",
            func: check_scale::<1>,
        },
    ),
    (
        1e-2,
        Format {
            name: "multipleOf 0.01",
            func: check_scale::<2>,
        },
    ),
    (
        1e-3,
        Format {
            name: "multipleOf 0.001",
            func: check_scale::<3>,
        },
    ),
    (
        1e-4,
        Format {
            name: "multipleOf 1e-4",
            func: check_scale::<4>,
        },
    ),
    (
        1e-5,
        Format {
            name: "multipleOf 1e-5",
            func: check_scale::<5>,
        },
    ),
    (
        1e-6,
        Format {
            name: "multipleOf 1e-6",
            func: check_scale::<6>,
        },
    ),
    (
        1e-7,
        Format {
            name: "multipleOf 1e-7",
            func: check_scale::<7>,
        },
    ),
    (
        1e-8,
        Format {
            name: "multipleOf 1e-8",
            func: check_scale::<8>,
        },
    ),
];

fn check_scale<const SCALE: usize>(value: &Value) -> Result<(), Box<dyn Error>> {
    match value
        .as_f64()
        .unwrap_or_default()
        .to_string()
        .split_once('.')
    {
        Some((_, fraction)) if fraction.len() > SCALE => Err("too many decimal places".into()),
        _ => Ok(()),
    }
}

pub(super) struct Validator {
    schemas: Schemas,
    root: SchemaIndex,
}

impl Validator {
    pub(super) fn compile(documents: &Documents) -> Result<Self, SchemaError> {
        let nodes = documents.subschemas();
        cost::check_schema(&nodes)?;
        let urls: HashMap<_, _> = nodes
            .iter()
            .enumerate()
            .map(|(number, node)| (address(node), format!("urn:schema:{number}")))
            .collect();
        let mut compiler = Compiler::new();
        // The default loader reads files.
        compiler.use_loader(Box::new(SchemeUrlLoader::new()));
        compiler.enable_format_assertions();
        for (_, format) in DECIMAL_STEPS {
            compiler.register_format(format);
        }
        for node in &nodes {
            ottla_budget::check();
            compiler
                .add_resource(&urls[&address(node)], resource(documents, node, &urls))
                .map_err(compile_error)?;
        }
        let mut schemas = Schemas::new();
        let mut root = SchemaIndex::default();
        // Leaves first keeps the compiler's queue short, which it searches linearly. The root comes last.
        for node in nodes.iter().rev() {
            ottla_budget::check();
            root = compiler
                .compile(&urls[&address(node)], &mut schemas)
                .map_err(compile_error)?;
        }
        Ok(Self { schemas, root })
    }

    pub(super) fn validate(&self, value: &Value) -> Result<(), SchemaError> {
        self.schemas
            .validate(value, self.root)
            .map_err(|error| describe(&error))
    }
}

fn resource(documents: &Documents, node: &Value, urls: &HashMap<Address, String>) -> Value {
    if node.is_boolean() {
        return node.clone();
    }
    let draft = documents.draft(node);
    let link = |child: &Value| {
        if child.is_object() {
            json!({"$ref": urls[&address(child)]})
        } else {
            child.clone()
        }
    };
    let mut out = Map::new();
    for (keyword, value) in members(node) {
        let value = match keywords::shape(keyword, value) {
            None => continue,
            // Later drafts treat formats as annotations. Checking a `regex` takes quadratic time.
            _ if keyword == "format" && (draft > Draft::V7 || value == "regex") => continue,
            Some(Shape::Schema) => link(value),
            Some(Shape::SchemaList) if items(value).is_empty() => continue,
            Some(Shape::SchemaList) => items(value).iter().map(link).collect(),
            Some(Shape::SchemaMap) => members(value)
                .map(|(name, child)| (name.clone(), link(child)))
                .collect(),
            Some(Shape::Names | Shape::List | Shape::Types) if value.is_array() => {
                let mut seen = HashSet::new();
                items(value)
                    .iter()
                    .filter(|item| seen.insert(*item))
                    .cloned()
                    .collect()
            }
            _ => value.clone(),
        };
        out.insert(keyword.clone(), value);
    }
    // Apart from these flags, draft 7 is a superset of drafts 4 and 6.
    for (flag, bound) in [
        ("exclusiveMinimum", "minimum"),
        ("exclusiveMaximum", "maximum"),
    ] {
        if node[flag].is_boolean()
            && out.remove(flag) == Some(Value::Bool(true))
            && let Some(bound) = out.remove(bound)
        {
            out.insert(flag.into(), bound);
        }
    }
    if let Some((_, format)) = DECIMAL_STEPS
        .iter()
        .find(|(step, _)| node["multipleOf"] == *step)
    {
        out.remove("multipleOf");
        out.insert("format".into(), format.name.into());
    }
    if let Some(target) = documents.resolve(node) {
        out.insert("$ref".into(), urls[&address(target)].as_str().into());
    }
    let metaschema = match draft {
        Draft::V2020_12 => "https://json-schema.org/draft/2020-12/schema",
        Draft::V2019_09 => "https://json-schema.org/draft/2019-09/schema",
        _ => "http://json-schema.org/draft-07/schema",
    };
    out.insert("$schema".into(), metaschema.into());
    out.into()
}

fn compile_error(error: CompileError) -> SchemaError {
    match error {
        CompileError::ValidationError { src, .. } => describe(&src),
        CompileError::Bug(cause) => SchemaError::new(cause),
        other => SchemaError::new(format!("{other:#}")),
    }
}

/// Lists the first few root causes.
fn describe(error: &ValidationError<'_, '_>) -> SchemaError {
    let mut causes = Vec::new();
    let mut pending = vec![error];
    while causes.len() < 5
        && let Some(error) = pending.pop()
    {
        if error.causes.is_empty() {
            causes.push(format!(
                "at {:?}: {}",
                format!("#{}", error.instance_location),
                error.kind
            ));
        }
        pending.extend(error.causes.iter().rev());
    }
    SchemaError::new(causes.join("; "))
}
