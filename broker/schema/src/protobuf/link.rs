//! Loads a file's imports and resolves its names.

use std::collections::{BTreeSet, HashMap};

use prost::Message;
use prost_reflect::{
    DescriptorPool, DynamicMessage, FileDescriptor, ReflectMessage,
    prost_types::FileDescriptorProto,
};
use protox::file::{FileResolver, GoogleFileResolver};

use super::{
    ProtobufSchema, builtin,
    field::Field,
    options::{self, Undeclared},
    source::{Import, Source, with_header},
    syntax,
};
use crate::{Dependency, SchemaError, limits::Budget};

/// The name of the schema's own file, as in Confluent's serialized descriptors.
pub(super) const ROOT: &str = "default";

pub(super) fn link(
    text: &str,
    dependencies: &[Dependency<'_>],
) -> Result<ProtobufSchema, SchemaError> {
    let mut linker = Linker {
        pool: DescriptorPool::new(),
        exports: HashMap::new(),
        elements: Budget::elements(),
    };
    let mut current = Source::read(ROOT, text, &mut linker.elements)?;
    let mut importers: Vec<Source> = Vec::new();
    loop {
        if let Some(Import { name, .. }) = current
            .imports
            .iter()
            .find(|import| !linker.exports.contains_key(&import.name))
        {
            if importers
                .iter()
                .chain([&current])
                .any(|importer| importer.name == *name)
            {
                bail!("the import {name:?} is circular");
            }
            let imported = linker.open(name, dependencies)?;
            importers.push(std::mem::replace(&mut current, imported));
        } else if let Some(importer) = importers.pop() {
            linker
                .add(&mut current)
                .map_err(|error| error.in_reference(&current.name))?;
            current = importer;
        } else {
            let undeclared = linker.add(&mut current)?;
            return Ok(ProtobufSchema {
                file: linker.finish()?,
                imports: current.imports,
                undeclared,
            });
        }
    }
}

struct Linker {
    pool: DescriptorPool,
    /// For each loaded file, the files that importing it makes visible.
    exports: HashMap<String, BTreeSet<String>>,
    elements: Budget,
}

impl Linker {
    fn open(&mut self, name: &str, dependencies: &[Dependency<'_>]) -> Result<Source, SchemaError> {
        if let Ok(file) = GoogleFileResolver::new().open_file(name) {
            return Ok(Source::new(
                name,
                FileDescriptorProto {
                    source_code_info: None,
                    ..file.into()
                },
            ));
        }
        let given = dependencies
            .iter()
            .find(|dependency| dependency.name == name);
        match given
            .map(|dependency| dependency.text)
            .or_else(|| builtin::text(name))
        {
            Some(text) => Source::read(name, text, &mut self.elements)
                .map_err(|error| error.in_reference(name)),
            None => bail!(
                "the import {name:?} is neither a reference of the schema nor a built-in file"
            ),
        }
    }

    /// Public imports become direct ones: prost-reflect misses chains of them and takes exponential time on diamonds.
    fn add(&mut self, source: &mut Source) -> Result<Undeclared, SchemaError> {
        let mut visible = BTreeSet::new();
        let mut exports = BTreeSet::from([source.name.clone()]);
        for import in &source.imports {
            let files = &self.exports[&import.name];
            self.elements.spend(files.len() - 1)?;
            visible.extend(files.iter().cloned());
            if import.public {
                exports.extend(files.iter().cloned());
            }
        }
        self.exports.insert(source.name.clone(), exports);
        let undeclared = options::resolve(&mut source.proto, &self.pool, &visible)?;
        ottla_budget::expect(source.memory);
        let encoded = source
            .encoded
            .take()
            .unwrap_or_else(|| source.proto.encode_to_vec());
        let imports: Vec<_> = visible
            .into_iter()
            .map(|name| Import {
                name,
                public: false,
            })
            .collect();
        let mut file = with_header(&encoded, &source.name, &imports)?;
        syntax::set(&mut file, source.proto.syntax() == "proto3");
        syntax::add(&mut self.pool, file)?;
        Ok(undeclared)
    }

    fn finish(self) -> Result<FileDescriptor, SchemaError> {
        for message in self.pool.all_messages() {
            message
                .fields()
                .try_for_each(|field| Field::Member(field).check_group())?;
        }
        self.pool
            .all_extensions()
            .try_for_each(|field| Field::Extension(field).check_group())?;
        // `options()` panics if it cannot decode an option, as when two extensions share a number.
        let standard = FileDescriptorProto::default().descriptor();
        let extended = self
            .pool
            .get_message_by_name(standard.full_name())
            .unwrap_or(standard);
        for file in self.pool.files() {
            if let Err(error) =
                DynamicMessage::decode(extended.clone(), file.encode_to_vec().as_slice())
            {
                bail!(
                    "an option in {:?} does not match its declaration: {error}",
                    file.name()
                );
            }
        }
        Ok(self
            .pool
            .get_file_by_name(ROOT)
            .expect("the root was added"))
    }
}
