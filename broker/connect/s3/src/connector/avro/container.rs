//! Avro's object container file: a header with the schema, then blocks of encoded records.
//!
//! Records wait in the buffer and the spool already encoded, which the writer of `apache-avro` does not accept.

use std::borrow::Cow;
use std::io::{self, BufRead, Read, Write};

use ottla_connect::error::ConnectError;
use sha2::{Digest, Sha256};

use crate::connector::buffer::read_framed;

const MAGIC: &[u8] = b"Obj\x01";
const SYNC_BYTES: usize = 16;
/// A block ends with the record that reaches this size before compression. Java's writer uses the same.
const BLOCK_BYTES: usize = 64_000;

/// `avro.codec`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Codec {
    Null,
    Deflate,
    Snappy,
    Zstandard,
}

impl Codec {
    pub fn of(name: &str) -> Result<Codec, ConnectError> {
        let all = [Codec::Null, Codec::Deflate, Codec::Snappy, Codec::Zstandard];
        all.into_iter()
            .find(|codec| codec.name() == name)
            .ok_or_else(|| {
                let names = all.map(Codec::name).join(", ");
                ConnectError::config(format!(
                    "avro.codec={name} is not supported: use one of {names}"
                ))
            })
    }

    fn name(self) -> &'static str {
        match self {
            Codec::Null => "null",
            Codec::Deflate => "deflate",
            Codec::Snappy => "snappy",
            Codec::Zstandard => "zstandard",
        }
    }

    fn compress(self, block: &[u8]) -> io::Result<Cow<'_, [u8]>> {
        Ok(Cow::Owned(match self {
            Codec::Null => return Ok(block.into()),
            Codec::Deflate => {
                let level = flate2::Compression::default();
                let mut encoder = flate2::write::DeflateEncoder::new(Vec::new(), level);
                encoder.write_all(block)?;
                encoder.finish()?
            }
            Codec::Snappy => {
                let mut compressed = snap::raw::Encoder::new().compress_vec(block)?;
                compressed.extend(crc32fast::hash(block).to_be_bytes());
                compressed
            }
            Codec::Zstandard => zstd::bulk::compress(block, 3)?,
        }))
    }
}

/// Builds a file from framed records.
///
/// The sync marker is a hash of the rest of the file. A replay therefore gives the same bytes, and a producer cannot
/// put the marker into a record, where readers that split the file would take it for the start of a block.
pub fn file(schema: &str, codec: Codec, records: impl Read) -> io::Result<Vec<u8>> {
    let mut file = MAGIC.to_vec();
    let metadata = [["avro.schema", schema], ["avro.codec", codec.name()]];
    write_count(metadata.len(), &mut file);
    for text in metadata.as_flattened() {
        write_bytes(text.as_bytes(), &mut file);
    }
    write_count(0, &mut file);
    let mut markers = vec![reserve_marker(&mut file)];
    let mut records = io::BufReader::with_capacity(BLOCK_BYTES, records);
    let (mut block, mut count) = (Vec::new(), 0);
    while !records.fill_buf()?.is_empty() {
        read_framed(&mut records, &mut block)?;
        count += 1;
        if block.len() >= BLOCK_BYTES || records.fill_buf()?.is_empty() {
            write_count(std::mem::take(&mut count), &mut file);
            write_bytes(&codec.compress(&block)?, &mut file);
            markers.push(reserve_marker(&mut file));
            block.clear();
        }
    }
    let hash: [u8; 32] = Sha256::digest(&file).into();
    for at in markers {
        file[at..at + SYNC_BYTES].copy_from_slice(&hash[..SYNC_BYTES]);
    }
    Ok(file)
}

fn reserve_marker(file: &mut Vec<u8>) -> usize {
    file.extend([0; SYNC_BYTES]);
    file.len() - SYNC_BYTES
}

/// A non-negative Avro `long`, whose zigzag encoding is its double.
fn write_count(count: usize, out: &mut Vec<u8>) {
    prost::encoding::encode_varint(count as u64 * 2, out);
}

fn write_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    write_count(bytes.len(), out);
    out.extend_from_slice(bytes);
}
