//! The files of an object, given the schemas of its records. Hot path: a record with the schemas of the one before it
//! costs no lookup and no allocation.

use std::collections::HashMap;
use std::io::{self, BufRead};
use std::sync::Arc;

use object_store::PutPayload;
use ottla_connect::data::{SchemaRef, SinkRecord};
use ottla_connect::error::ConnectError;

use crate::connector::avro::{AvroConfig, AvroWriter};
use crate::connector::buffer::{Buffer, read_framed, write_framed};
use crate::connector::format::{Compression, Field, Format};
use crate::connector::parquet::{Codec, Table};
use crate::connector::source::Source;
use crate::connector::typing::{Types, Typing};

/// Combinations of schemas that are cached.
const CACHED_MAX: usize = 10_000;

#[derive(Clone, Debug)]
pub enum Encoding {
    Text(Format, Compression),
    Parquet(Source, Codec, Types),
    Avro(AvroConfig),
}

/// One of the files that every object has: values, keys or headers.
#[derive(Clone, Debug)]
pub struct FileKind {
    pub encoding: Encoding,
    /// With its dots.
    pub extension: String,
    pub content_type: &'static str,
}

impl FileKind {
    pub fn carried(&self) -> FileKind {
        let mut kind = self.clone();
        if let Encoding::Parquet(.., Types { typing, .. })
        | Encoding::Avro(AvroConfig { typing, .. }) = &mut kind.encoding
        {
            *typing = Typing::Carried;
        }
        kind
    }

    /// With the default types of a connector that an earlier release has run.
    pub fn existing(&self) -> FileKind {
        let mut kind = self.clone();
        if let Encoding::Parquet(.., types) = &mut kind.encoding
            && types.is_default
        {
            types.typing = Typing::Logical;
        }
        kind
    }

    /// Whether this field's schema determines the schema of the file.
    pub fn has_columns_of(&self, field: Field) -> bool {
        match &self.encoding {
            Encoding::Text(..) => false,
            Encoding::Parquet(source, ..) | Encoding::Avro(AvroConfig { source, .. }) => {
                source.has(field)
            }
        }
    }
}

/// What distinguishes objects besides their schemas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Variant {
    /// Tombstones that have no file of values.
    pub without_values: bool,
    /// A null without a schema, where the format needs one for a column.
    pub untyped_null_key: bool,
    pub untyped_null_value: bool,
}

/// The kind of object that a record belongs in.
#[derive(Clone, Debug)]
pub struct Described {
    /// Identifies the schemas, and is the same in every process. 0 if there are none.
    pub number: u64,
    files: Arc<Files>,
}

#[derive(Debug)]
struct Files {
    each: Vec<File>,
    /// Of key and value, where they matter. This also keeps their addresses, the cache's key, in use.
    schemas: [Option<SchemaRef>; 2],
    variant: Variant,
}

#[derive(Debug)]
struct File {
    kind: Arc<FileKind>,
    writer: Writer,
}

#[derive(Debug)]
enum Writer {
    Text(Format, Compression),
    Parquet(Table),
    Avro(AvroWriter),
}

/// A file as it is uploaded.
pub struct Body {
    pub payload: PutPayload,
    pub content_type: &'static str,
}

impl Described {
    pub(super) fn extensions(&self) -> impl Iterator<Item = &str> {
        self.files
            .each
            .iter()
            .map(|file| file.kind.extension.as_str())
    }

    /// Whether this is a tombstone that has no value schema and so may join a Parquet or Avro object of any.
    pub fn is_schemaless_tombstone(&self) -> bool {
        self.files.variant.untyped_null_value
    }

    /// Whether such a tombstone fits these columns.
    pub fn accepts_tombstone(&self, record: &SinkRecord) -> bool {
        let has_keys = self
            .files
            .each
            .iter()
            .any(|file| file.kind.has_columns_of(Field::Key));
        !has_keys || self.files.schemas[0] == record.key.schema
    }

    /// Appends the record to `out`, in the form that [`Described::bodies`] reads.
    pub fn write(&self, record: &SinkRecord, out: &mut Vec<u8>) -> Result<(), ConnectError> {
        if let [only] = &self.files.each[..] {
            return only.write(record, out);
        }
        for file in &self.files.each {
            write_framed(out, |out| file.write(record, out))?;
        }
        Ok(())
    }

    /// The files of the buffered records, in the order of their names. Blocks.
    pub fn bodies(&self, buffer: Buffer) -> io::Result<Vec<Body>> {
        let files = &self.files.each;
        let contents = match &files[..] {
            [only] => vec![match &only.writer {
                Writer::Parquet(table) => vec![table.file(buffer.read()?)?],
                Writer::Avro(avro) => avro.file(buffer.read()?)?,
                Writer::Text(format, compression) => {
                    compression.compress(format.finish(buffer.pieces()?))?
                }
            }],
            several => {
                let parts = split(buffer, several.len())?;
                let finished = several
                    .iter()
                    .zip(parts)
                    .map(|(file, part)| match &file.writer {
                        Writer::Parquet(table) => Ok(vec![table.file(&part[..])?]),
                        Writer::Avro(avro) => avro.file(&part[..]),
                        Writer::Text(format, compression) => {
                            compression.compress(format.finish(vec![part]))
                        }
                    });
                finished.collect::<io::Result<_>>()?
            }
        };
        let bodies = files.iter().zip(contents).map(|(file, pieces)| Body {
            payload: pieces.into_iter().map(bytes::Bytes::from).collect(),
            content_type: file.kind.content_type,
        });
        Ok(bodies.collect())
    }
}

impl File {
    fn write(&self, record: &SinkRecord, out: &mut Vec<u8>) -> Result<(), ConnectError> {
        match &self.writer {
            Writer::Text(format, _) => format.write(record, out),
            Writer::Parquet(table) => table.write(record, out),
            Writer::Avro(avro) => avro.write(record, out),
        }
    }
}

/// Each file's parts of all records.
fn split(buffer: Buffer, files: usize) -> io::Result<Vec<Vec<u8>>> {
    let mut records = io::BufReader::new(buffer.read()?);
    let mut parts = vec![Vec::new(); files];
    while !records.fill_buf()?.is_empty() {
        for part in &mut parts {
            read_framed(&mut records, part)?;
        }
    }
    Ok(parts)
}

/// The addresses of the schemas.
type CacheKey = ([usize; 2], Variant);

#[derive(Clone, Default)]
pub struct Cache {
    all: HashMap<CacheKey, Described>,
    last: Option<(CacheKey, Described)>,
}

impl Cache {
    pub fn get(
        &mut self,
        record: &SinkRecord,
        kinds: &[Arc<FileKind>],
        schemas: [Option<&SchemaRef>; 2],
        variant: Variant,
    ) -> Result<Described, ConnectError> {
        let key = (
            schemas.map(|s| s.map_or(0, |s| Arc::as_ptr(s) as usize)),
            variant,
        );
        if let Some((_, described)) = self.last.as_ref().filter(|(last, _)| *last == key) {
            return Ok(described.clone());
        }
        let described = match self.all.get(&key) {
            Some(described) => described.clone(),
            None => {
                let described = describe(record, kinds, schemas, variant)?;
                if self.all.len() >= CACHED_MAX {
                    self.all.clear();
                }
                self.all.insert(key, described.clone());
                described
            }
        };
        self.last = Some((key, described.clone()));
        Ok(described)
    }
}

fn describe(
    record: &SinkRecord,
    kinds: &[Arc<FileKind>],
    schemas: [Option<&SchemaRef>; 2],
    variant: Variant,
) -> Result<Described, ConnectError> {
    let file = |kind: &Arc<FileKind>| {
        let writer = match &kind.encoding {
            Encoding::Text(format, compression) => Writer::Text(format.clone(), *compression),
            Encoding::Parquet(source, codec, types) => Writer::Parquet(
                Table::of(record, source, *codec, types.typing)?.rounding(types.rounds),
            ),
            Encoding::Avro(config) => Writer::Avro(AvroWriter::of(record, config)?),
        };
        let kind = kind.clone();
        Ok(File { kind, writer })
    };
    let files = Files {
        each: kinds
            .iter()
            .map(file)
            .collect::<Result<_, ConnectError>>()?,
        schemas: schemas.map(Option::<&SchemaRef>::cloned),
        variant,
    };
    // Avro accepts a key without a schema. `number` alone cannot tell that from a value without one.
    let has_key_columns = kinds.iter().any(|kind| kind.has_columns_of(Field::Key));
    let schemaless_key = has_key_columns && schemas[0].is_none() && !variant.untyped_null_key;
    let flags = u64::from(variant.without_values)
        | u64::from(variant.untyped_null_key) << 1
        | u64::from(variant.untyped_null_value) << 2
        | u64::from(schemaless_key) << 3;
    Ok(Described {
        number: number(schemas) ^ flags,
        files: Arc::new(files),
    })
}

/// FNV-1a of their text.
fn number(schemas: [Option<&SchemaRef>; 2]) -> u64 {
    let texts = schemas.into_iter().flatten().map(|s| format!("{s:?}"));
    let text = texts.collect::<Vec<_>>().join("\n");
    if text.is_empty() {
        return 0;
    }
    text.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}
