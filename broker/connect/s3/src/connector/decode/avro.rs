//! Reads Avro's object container files, a block at a time.

use std::io::{BufRead, Read};

use bytes::Bytes;
use ottla_connect::codec::{Decoder, Options};
use ottla_connect::config::Props;
use ottla_connect::data::Value;
use ottla_schema::avro::{AvroSchema, Kind, TypeId};
use ottla_schema::{Format, Schema};

use super::{Input, RECORD_BYTES_MAX, Result, text, too_large};

pub const MAGIC: &[u8] = b"Obj\x01";
const TRUNCATED: &str = "the Avro data is truncated";
/// Above the decoder's limit, which does not count unions.
const DEPTH_MAX: usize = 500;

/// Enums stay enums, and nulls stay null.
pub fn options() -> Options {
    let keys = [
        "enhanced.avro.schema.support",
        "ignore.default.for.nullables",
    ];
    let props = Props::from_iter(keys.map(|key| (key.to_owned(), "true".to_owned())));
    Options::read(&props).expect("the keys are valid")
}

fn array<const N: usize>(input: &mut impl Read) -> Result<[u8; N]> {
    let mut bytes = [0; N];
    input
        .read_exact(&mut bytes)
        .map_err(|error| format!("{TRUNCATED}: {error}"))?;
    Ok(bytes)
}

fn long(input: &mut impl Read) -> Result<i64> {
    let mut bits = 0;
    for shift in (0..64).step_by(7) {
        let [byte] = array(input)?;
        bits |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok((bits >> 1) as i64 ^ -((bits & 1) as i64));
        }
    }
    Err("an integer is longer than 64 bits".into())
}

fn size(input: &mut impl Read) -> Result<usize> {
    match usize::try_from(long(input)?) {
        Ok(size @ ..=RECORD_BYTES_MAX) => Ok(size),
        Ok(_) => Err(too_large()),
        Err(_) => Err("a length is negative".into()),
    }
}

fn sized(input: &mut impl Read) -> Result<Vec<u8>> {
    let mut bytes = vec![0; size(input)?];
    input
        .read_exact(&mut bytes)
        .map_err(|error| format!("{TRUNCATED}: {error}"))?;
    Ok(bytes)
}

/// The number of items in the next block of an array or a map.
fn items(input: &mut impl Read) -> Result<u64> {
    let count = long(input)?;
    if count < 0 {
        size(input)?;
    }
    Ok(count.unsigned_abs())
}

fn expand(decoder: impl Read) -> Result<Vec<u8>> {
    let (mut limited, mut block) = (decoder.take(RECORD_BYTES_MAX as u64), Vec::new());
    limited.read_to_end(&mut block).map_err(text)?;
    (limited.limit() > 0).then_some(block).ok_or_else(too_large)
}

fn decompress(codec: &str, block: Vec<u8>) -> Result<Vec<u8>> {
    match codec {
        "null" => Ok(block),
        "deflate" => expand(flate2::bufread::DeflateDecoder::new(&block[..])),
        "zstandard" => expand(zstd::Decoder::with_buffer(&block[..]).map_err(text)?),
        "snappy" => {
            let (packed, checksum) = block.split_last_chunk::<4>().ok_or(TRUNCATED)?;
            if snap::raw::decompress_len(packed).map_err(text)? > RECORD_BYTES_MAX {
                return Err(too_large());
            }
            let block = snap::raw::Decoder::new()
                .decompress_vec(packed)
                .map_err(text)?;
            match crc32fast::hash(&block).to_be_bytes() == *checksum {
                true => Ok(block),
                false => Err("a block has a wrong checksum".into()),
            }
        }
        _ => Err(format!("the Avro codec {codec:.40} is not supported")),
    }
}

/// Finds the end of a datum, which a block does not mark.
struct Skipper<'a> {
    schema: &'a AvroSchema,
    rest: &'a [u8],
    /// Values can take no bytes, so the input's length does not limit their number.
    values_left: usize,
}

impl Skipper<'_> {
    fn bytes(&mut self, length: usize) -> Result<()> {
        self.rest = self.rest.get(length..).ok_or(TRUNCATED)?;
        Ok(())
    }

    fn sized(&mut self) -> Result<()> {
        size(&mut self.rest).and_then(|length| self.bytes(length))
    }

    fn value(&mut self, id: TypeId, depth: usize) -> Result<()> {
        self.values_left = self.values_left.checked_sub(1).ok_or_else(too_large)?;
        let depth = depth
            .checked_sub(1)
            .ok_or("the record is nested too deeply")?;
        let schema = self.schema;
        match &schema[id].kind {
            Kind::Null => Ok(()),
            Kind::Boolean => self.bytes(1),
            Kind::Int | Kind::Long | Kind::Enum(_) => long(&mut self.rest).map(drop),
            Kind::Float => self.bytes(4),
            Kind::Double => self.bytes(8),
            Kind::Fixed(fixed) => self.bytes(fixed.size),
            Kind::Bytes | Kind::String => self.sized(),
            Kind::Union(branches) => {
                let branch = branches.get(size(&mut self.rest)?);
                self.value(*branch.ok_or("a union has no such member")?, depth)
            }
            Kind::Record(record) => record
                .fields
                .iter()
                .try_for_each(|field| self.value(field.type_id, depth)),
            kind @ (Kind::Array(item) | Kind::Map(item)) => {
                while let count @ 1.. = items(&mut self.rest)? {
                    for _ in 0..count {
                        if matches!(kind, Kind::Map(_)) {
                            self.sized()?;
                        }
                        self.value(*item, depth)?;
                    }
                }
                Ok(())
            }
        }
    }
}

pub struct Container {
    input: Input,
    schema: Schema,
    decoder: Decoder,
    codec: String,
    marker: [u8; 16],
    /// The unread part of the current block, and the number of records in it.
    block: Bytes,
    left: usize,
}

impl Container {
    pub fn open(mut input: Input) -> Result<Container> {
        array::<4>(&mut input)?;
        let (mut schema, mut codec) = (String::new(), "null".to_owned());
        while let count @ 1.. = items(&mut input)? {
            for _ in 0..count {
                let (key, value) = (sized(&mut input)?, sized(&mut input)?);
                match &key[..] {
                    b"avro.schema" => schema = String::from_utf8(value).map_err(text)?,
                    b"avro.codec" => codec = String::from_utf8(value).map_err(text)?,
                    _ => {}
                }
            }
        }
        let schema = Schema::parse(Format::Avro, &schema, &[]).map_err(text)?;
        Ok(Container {
            marker: array(&mut input)?,
            decoder: Decoder::new(&schema, None, &options()).map_err(text)?,
            input,
            schema,
            codec,
            block: Bytes::new(),
            left: 0,
        })
    }

    /// The next record, or `None` at the end.
    pub fn read(&mut self) -> Result<Option<Value>> {
        let Some(datum) = self.next_datum()? else {
            return Ok(None);
        };
        Ok(Some(self.decoder.decode(&datum).map_err(text)?.value))
    }

    fn next_datum(&mut self) -> Result<Option<Bytes>> {
        while self.left == 0 {
            if !self.block.is_empty() {
                return Err("a block has bytes after its last record".into());
            }
            if self.input.fill_buf().map_err(text)?.is_empty() {
                return Ok(None);
            }
            self.left = size(&mut self.input)?;
            self.block = decompress(&self.codec, sized(&mut self.input)?)?.into();
            if array::<16>(&mut self.input)? != self.marker {
                return Err("a block has a wrong sync marker".into());
            }
        }
        self.left -= 1;
        let Schema::Avro(schema) = &self.schema else {
            unreachable!("it was parsed as Avro")
        };
        let mut skipper = Skipper {
            schema,
            rest: &self.block,
            values_left: RECORD_BYTES_MAX,
        };
        skipper.value(schema.root(), DEPTH_MAX)?;
        let length = self.block.len() - skipper.rest.len();
        let datum = self.block.split_to(length);
        // The decoder follows Confluent's serializers, which write top-level bytes without their length.
        Ok(Some(match schema[schema.root()].kind {
            Kind::Bytes => sized(&mut &datum[..])?.into(),
            _ => datum,
        }))
    }
}
