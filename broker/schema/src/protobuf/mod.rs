//! Protobuf schemas, proto2 and proto3.
//!
//! A payload names its message by position. Clients count the entry messages of maps when the schema is a
//! descriptor or spells them out, but not when it says `map<K, V>`. Entries of the second kind therefore come
//! last in [`ProtobufSchema::file`], so that a message index is always a position in `child_messages`.

mod builtin;
mod check;
mod field;
mod link;
mod options;
mod print;
mod source;
mod syntax;
mod values;

use base64::{Engine, prelude::BASE64_STANDARD};
use prost::Message;
use prost_reflect::FileDescriptor;

use crate::{Dependency, Form, SchemaError, limits};
pub use syntax::has_presence;

#[derive(Clone, Debug)]
pub struct ProtobufSchema {
    file: FileDescriptor,
    imports: Vec<source::Import>,
    undeclared: options::Undeclared,
}

impl ProtobufSchema {
    /// `text` is `.proto` source or a base64 `FileDescriptorProto`.
    pub fn parse(text: &str, dependencies: &[Dependency<'_>]) -> Result<Self, SchemaError> {
        limits::check_size(text, dependencies)?;
        // Clients may register descriptor.proto itself, and prost-reflect panics if such a copy
        // gives the standard options other types.
        std::panic::catch_unwind(|| {
            let schema = link::link(text, dependencies)?;
            // A descriptor can express what the language cannot, and a registry must be able to read what it stores.
            let canonical = schema.print(Form::Canonical);
            if canonical != text {
                limits::check_size(&canonical, dependencies)?;
                link::link(&canonical, dependencies)?;
            }
            Ok(schema)
        })
        .unwrap_or_else(|panic| {
            ottla_budget::propagate(panic);
            bail!("the Protobuf compiler failed on this schema")
        })
    }

    /// Its pool holds the imports. Options such as `confluent.field_meta` are extensions in that pool.
    pub fn file(&self) -> &FileDescriptor {
        &self.file
    }

    /// The base64 `FileDescriptorProto` (`format=serialized`).
    pub fn serialized(&self) -> String {
        let file = source::with_header(&self.file.encode_to_vec(), self.file.name(), &self.imports);
        let mut file = file.expect("linking decoded this descriptor");
        syntax::set(&mut file, syntax::is_proto3(&self.file));
        BASE64_STANDARD.encode(file.encode_to_vec())
    }
}
