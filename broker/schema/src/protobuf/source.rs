//! Reads one file, from text or from a descriptor, without resolving its names.

use std::collections::HashSet;

use base64::{Engine, prelude::BASE64_STANDARD};
use prost::Message;
use prost_reflect::{
    DynamicMessage, ReflectMessage, Value,
    prost_types::{DescriptorProto, FileDescriptorProto},
};
use protox::file::File;

use super::{builtin, check, options};
use crate::{
    SchemaError,
    limits::{self, Budget},
    text::{Language, scan},
};

#[derive(Clone, Debug)]
pub(super) struct Import {
    pub(super) name: String,
    pub(super) public: bool,
}

pub(super) struct Source {
    pub(super) name: String,
    pub(super) imports: Vec<Import>,
    pub(super) proto: FileDescriptorProto,
    /// The descriptor as given. Unlike `proto`, it includes custom options.
    pub(super) encoded: Option<Vec<u8>>,
    /// An estimate of what linking allocates.
    pub(super) memory: usize,
}

impl Source {
    pub(super) fn new(name: &str, proto: FileDescriptorProto) -> Self {
        let public: HashSet<_> = proto.public_dependency.iter().collect();
        let mut seen = HashSet::new();
        let imports = (0..)
            .zip(&proto.dependency)
            .filter(|(_, name)| seen.insert(*name))
            .map(|(position, name)| Import {
                name: name.clone(),
                public: public.contains(&position),
            })
            .collect();
        Self {
            name: name.to_owned(),
            imports,
            proto,
            encoded: None,
            memory: 0,
        }
    }

    pub(super) fn read(name: &str, text: &str, elements: &mut Budget) -> Result<Self, SchemaError> {
        let encoded = BASE64_STANDARD
            .decode(text.trim_start_matches('\u{feff}').trim())
            .ok()
            .filter(|bytes| !bytes.is_empty());
        let (mut proto, memory) = match &encoded {
            Some(bytes) => decode(bytes)?,
            None => parse(name, text)?,
        };
        let memory = memory + check::file(name, &proto, elements)?;
        let mut uses_meta = false;
        options::visit(&mut proto, &mut |_, _, options| {
            for option in options {
                if encoded.is_some() {
                    bail!("the descriptor has uninterpreted options");
                }
                limits::check(
                    "the nesting depth of an option name",
                    option.name.len(),
                    limits::MAX_PROTOBUF_NESTING,
                )?;
                option
                    .name
                    .iter()
                    .try_for_each(|part| limits::check_name(&part.name_part))?;
                let name = option.name[0].name_part.trim_start_matches('.');
                uses_meta |= name.starts_with("confluent.") && name.ends_with("_meta");
            }
            Ok(())
        })?;
        // Confluent's converter writes these options without importing their file.
        if uses_meta
            && !proto
                .dependency
                .iter()
                .any(|name| name.ends_with(builtin::META) || name == "meta.proto")
        {
            proto.dependency.push(builtin::META.to_owned());
        }
        Ok(Self {
            encoded,
            memory,
            ..Self::new(name, proto)
        })
    }
}

fn decode(bytes: &[u8]) -> Result<(FileDescriptorProto, usize), SchemaError> {
    let memory = check::encoded(bytes)?;
    ottla_budget::expect(memory);
    FileDescriptorProto::decode(bytes)
        .map(|proto| (proto, memory))
        .map_err(|error| {
            SchemaError::new(format!(
                "neither .proto text nor a base64 file descriptor: {error}"
            ))
        })
}

fn parse(name: &str, text: &str) -> Result<(FileDescriptorProto, usize), SchemaError> {
    let text = scan(text, Language::Protobuf)?;
    if text.trim_start().starts_with("edition") {
        check::syntax("editions")?;
    }
    let memory = check::text_memory(&text);
    ottla_budget::expect(memory);
    // Only the debug form has the line and the column.
    let file =
        File::from_source(name, &text).map_err(|error| SchemaError::new(format!("{error:?}")))?;
    let mut proto = FileDescriptorProto {
        source_code_info: None,
        ..file.into()
    };
    proto.message_type.iter_mut().for_each(adjust_generated);
    Ok((proto, memory))
}

/// Corrects the oneofs of optional fields and the map entries that the parser adds.
fn adjust_generated(message: &mut DescriptorProto) {
    // The oneof of `optional id` is named `_id`. Like protoc, add a prefix if that name is taken.
    let mut taken: HashSet<_> = message
        .field
        .iter()
        .map(|field| field.name().to_owned())
        .collect();
    for field in message.field.iter().filter(|field| field.proto3_optional()) {
        let name = message.oneof_decl[field.oneof_index() as usize]
            .name
            .get_or_insert_default();
        // Many fields of one name, which linking rejects, must not take quadratic time.
        for _ in 0..4 {
            if taken.insert(name.clone()) {
                break;
            }
            name.insert(0, 'X');
        }
    }
    // Entries go last. A spelled-out one stays in place, because its `map_entry` option is still uninterpreted.
    message.nested_type.sort_by_key(|nested| {
        nested
            .options
            .as_ref()
            .is_some_and(|options| options.map_entry())
    });
    message.nested_type.iter_mut().for_each(adjust_generated);
}

/// Replaces the name and the imports of an encoded file, and keeps its custom options.
pub(super) fn with_header(
    encoded: &[u8],
    name: &str,
    imports: &[Import],
) -> Result<DynamicMessage, SchemaError> {
    let mut file = DynamicMessage::decode(FileDescriptorProto::default().descriptor(), encoded)
        .map_err(SchemaError::new)?;
    let names = imports
        .iter()
        .map(|import| Value::String(import.name.clone()));
    let public = (0..)
        .zip(imports)
        .filter(|(_, import)| import.public)
        .map(|(position, _)| Value::I32(position));
    file.set_field_by_name("name", Value::String(name.to_owned()));
    file.set_field_by_name("dependency", Value::List(names.collect()));
    file.set_field_by_name("public_dependency", Value::List(public.collect()));
    file.clear_field_by_name("weak_dependency");
    // With source locations, linking takes quadratic time.
    file.clear_field_by_name("source_code_info");
    Ok(file)
}

pub(super) fn join(scope: &str, name: &str) -> String {
    if scope.is_empty() {
        name.to_owned()
    } else {
        format!("{scope}.{name}")
    }
}
