//! Parses blob files: checks them from end to end ([`scan_blobs`]), lists their keys, and verifies single records.
//!
//! The format (RocksDB's wiki, "BlobDB"): a header of 30 bytes; records of key length u64, value length
//! u64, expiration u64, CRC-32C of these, CRC-32C of key and value (both masked), key, value; a footer of
//! 32 bytes: magic u32, number of records u64, expirations 2 * u64, CRC-32C. Little endian.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::Path;

use ottla_proto::ids::PartitionId;

use crate::blob::Key;
use crate::keys;
use crate::open::blob_files;
use crate::wal::masked;

const MAGIC: u32 = 2_395_959;
const HEADER_BYTES: u64 = 30;
pub(crate) const RECORD_HEADER_BYTES: u64 = 32;
const FOOTER_BYTES: u64 = 32;
const PIECE_BYTES: usize = 1 << 20;
/// Longer keys are none of batches.
const KEY_BYTES: u64 = 64;
const CHECKSUM: &str = "checksum mismatch";
/// Damages told of one file; more are likely one.
const DAMAGES_PER_FILE: usize = 100;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlobDamage {
    pub file: String,
    /// Where the damaged record begins.
    pub byte: u64,
    /// Whose batch it is, as far as its key can be trusted.
    pub batch: Option<(PartitionId, i64)>,
    pub detail: String,
}

/// Reads every blob file of a database. A damaged record that no key leads to is told as well.
pub fn scan_blobs(path: &Path, mut read: impl FnMut(u64)) -> Vec<BlobDamage> {
    let mut found = Vec::new();
    for name in blob_files(path) {
        let mut damage = |byte, batch, detail: String| {
            found.push(BlobDamage {
                file: name.clone(),
                byte,
                batch,
                detail,
            });
        };
        if let Err(error) = scan(&path.join(&name), &mut read, &mut damage) {
            damage(0, None, error.to_string());
        }
    }
    found
}

/// Whether this is a whole record with this key and valid checksums.
pub(crate) fn is_intact(mut record: &[u8], key: &[u8]) -> bool {
    let left = record.len() as u64;
    let Ok(Some((key_bytes, value_bytes, crc))) = record_header(&mut record, left) else {
        return false;
    };
    (key_bytes, key_bytes + value_bytes) == (key.len() as u64, record.len() as u64)
        && record.starts_with(key)
        && masked(crc32c::crc32c(record)) == crc
}

/// Whether a blob file that ends with these bytes would seem to have a footer.
pub(crate) fn looks_like_footer(end: &[u8]) -> bool {
    let footer = end.last_chunk::<{ FOOTER_BYTES as usize }>();
    footer.is_some_and(|footer| number(footer, 0) as u32 == MAGIC)
}

type Tell<'a> = &'a mut dyn FnMut(u64, Option<(PartitionId, i64)>, String);

/// A blob file, and where its footer begins; or why it cannot be one.
fn open(path: &Path) -> io::Result<Result<(BufReader<File>, u64), String>> {
    let file = File::open(path)?;
    let length = file.metadata()?.len();
    let file = BufReader::with_capacity(PIECE_BYTES, file);
    if length < HEADER_BYTES + FOOTER_BYTES {
        return Ok(Err(format!("{length} bytes is too short for a blob file")));
    }
    Ok(Ok((file, length - FOOTER_BYTES)))
}

/// The lengths of a record's key and value and the checksum of both, or `None` if they cannot be: it must fit
/// into `left` bytes.
fn record_header(file: &mut impl Read, left: u64) -> io::Result<Option<(u64, u64, u32)>> {
    let header = bytes::<{ RECORD_HEADER_BYTES as usize }>(file)?;
    let (key_bytes, value_bytes) = (number(&header, 0), number(&header, 8));
    let left = left.saturating_sub(RECORD_HEADER_BYTES);
    let fits = key_bytes
        .checked_add(value_bytes)
        .is_some_and(|b| b <= left);
    let is_whole = masked(crc32c::crc32c(&header[..24])) == number(&header, 24) as u32;
    Ok((is_whole && fits).then_some((key_bytes, value_bytes, number(&header, 28) as u32)))
}

/// The key of every batch in a blob file.
pub(crate) fn record_keys(path: &Path) -> io::Result<Vec<Key>> {
    let mut keys = Vec::new();
    let (mut file, end) = open(path)?.map_err(io::Error::other)?;
    // Reads do not need the header, so a corrupt one must not prevent relocation.
    file.seek_relative(HEADER_BYTES as i64)?;
    let mut at = HEADER_BYTES;
    while at < end {
        let corrupt = || io::Error::other(format!("the record header at byte {at} is corrupt"));
        let (key_bytes, value_bytes, _) =
            record_header(&mut file, end - at)?.ok_or_else(corrupt)?;
        let mut key = vec![0; key_bytes.min(KEY_BYTES) as usize];
        file.read_exact(&mut key)?;
        keys.extend(Key::try_from(&key[..]));
        let left = key_bytes + value_bytes - key.len() as u64;
        file.seek_relative(i64::try_from(left).map_err(io::Error::other)?)?;
        at += RECORD_HEADER_BYTES + key_bytes + value_bytes;
    }
    Ok(keys)
}

fn scan(path: &Path, read: &mut impl FnMut(u64), tell: Tell) -> io::Result<()> {
    let (mut file, end) = match open(path)? {
        Ok(opened) => opened,
        Err(why) => {
            tell(0, None, why);
            return Ok(());
        }
    };
    if number(&bytes::<{ HEADER_BYTES as usize }>(&mut file)?, 0) as u32 != MAGIC {
        tell(0, None, "invalid blob file header".into());
        return Ok(());
    }
    let mut at = HEADER_BYTES;
    let (mut records, mut told) = (0, 0);
    while at < end {
        let Some((key_bytes, value_bytes, expected)) = record_header(&mut file, end - at)? else {
            tell(
                at,
                None,
                "a record header is corrupt; the rest of the file cannot be parsed".into(),
            );
            return Ok(());
        };
        let (key, crc) = checksum(&mut file, key_bytes, value_bytes)?;
        if masked(crc) != expected {
            told += 1;
            if told <= DAMAGES_PER_FILE {
                tell(at, keys::batch_offset(&key), CHECKSUM.into());
            }
        }
        records += 1;
        let size = RECORD_HEADER_BYTES + key_bytes + value_bytes;
        read(size);
        at += size;
    }
    let footer = bytes::<{ FOOTER_BYTES as usize }>(&mut file)?;
    let crc = masked(crc32c::crc32c(&footer[..28])) == number(&footer, 28) as u32;
    match (
        number(&footer, 0) as u32 == MAGIC && crc,
        number(&footer, 4),
    ) {
        (true, count) if count == records => {}
        (true, count) => tell(
            end,
            None,
            format!("found {records} records, but the footer counts {count}"),
        ),
        (false, _) => tell(
            end,
            None,
            "the footer is corrupt or the file was truncated".into(),
        ),
    }
    Ok(())
}

/// The key (if it is short), and the checksum of key and value; nothing longer than a piece is kept.
fn checksum(file: &mut impl Read, key_bytes: u64, value_bytes: u64) -> io::Result<(Vec<u8>, u32)> {
    let mut crc = 0;
    let mut key = Vec::new();
    let mut piece = vec![0; PIECE_BYTES.min((key_bytes + value_bytes) as usize)];
    let mut left = key_bytes + value_bytes;
    while left > 0 {
        let part = left.min(piece.len() as u64) as usize;
        file.read_exact(&mut piece[..part])?;
        if key.is_empty() && key_bytes <= KEY_BYTES {
            key.extend_from_slice(&piece[..part.min(key_bytes as usize)]);
        }
        crc = crc32c::crc32c_append(crc, &piece[..part]);
        left -= part as u64;
    }
    Ok((key, crc))
}

fn bytes<const N: usize>(file: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    file.read_exact(&mut bytes)?;
    Ok(bytes)
}

/// The number at `at`, of which eight bytes are read as far as they are there.
fn number(bytes: &[u8], at: usize) -> u64 {
    let mut number = [0; 8];
    let end = bytes.len().min(at + 8);
    number[..end - at].copy_from_slice(&bytes[at..end]);
    u64::from_le_bytes(number)
}
