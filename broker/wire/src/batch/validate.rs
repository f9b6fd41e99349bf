//! What a client may append. On the hot path: no allocation for batches that are not compressed.
//!
//! The checks are those of Kafka's broker: a batch is decompressed and its records are walked, so that
//! what is stored can be read by every consumer, and so that the record count, which moves the log end
//! offset, is true. The header's maximum timestamp is not believed: retention and searches go by it, so
//! it becomes that of the records ([`with_max_timestamp`](super::with_max_timestamp)).

use bytes::Bytes;

use super::header::{CRC_STARTS_AT, HEADER_BYTES, LENGTH_STARTS_AT};
use super::{
    BatchError, BatchHeader, InvalidRecords, KEY_BYTES_MAX, Reading, RecordFault, RecordSummary,
    Rejection, scan,
};
use crate::compress::Codec;
use crate::varint::unsigned_size;

/// Where record timestamps come from: a topic's `message.timestamp.type`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum TimestampType {
    #[default]
    CreateTime,
    LogAppendTime,
}

/// A topic's rules for batches, named as its configuration is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rules {
    /// `max.message.bytes`: the largest batch as it is sent, header included.
    pub max_message_bytes: usize,
    /// The most that a batch's records may be when decompressed; Kafka has no name for it.
    pub max_decompressed_bytes: usize,
    /// `message.timestamp.type`.
    pub timestamp_type: TimestampType,
    /// `message.timestamp.before.max.ms`.
    pub message_timestamp_before_max_ms: i64,
    /// `message.timestamp.after.max.ms`.
    pub message_timestamp_after_max_ms: i64,
    /// Whether every record must have a key: `cleanup.policy` has `compact`.
    pub require_keys: bool,
    /// Whether zstd is allowed: not before Produce version 7 (KIP-110).
    pub allow_zstd: bool,
}

impl Default for Rules {
    /// Kafka's defaults, and 64 MiB of decompressed records.
    fn default() -> Self {
        Rules {
            max_message_bytes: 1024 * 1024 + LENGTH_STARTS_AT,
            max_decompressed_bytes: 64 * 1024 * 1024,
            timestamp_type: TimestampType::CreateTime,
            message_timestamp_before_max_ms: i64::MAX,
            message_timestamp_after_max_ms: 60 * 60 * 1000,
            require_keys: false,
            allow_zstd: true,
        }
    }
}

/// Splits the records field of a message into its batches, without copying.
///
/// The last one must be whole. The magic of each is checked, because only magic 2 has this shape.
pub fn split(records: Bytes) -> Result<Vec<Bytes>, BatchError> {
    let mut rest = records;
    let mut batches = Vec::new();
    while !rest.is_empty() {
        let size = front_size(&rest)?;
        batches.push(rest.split_to(size));
    }
    Ok(batches)
}

/// Checks that `records` holds exactly one batch, as Produce 3 and later must per partition, and
/// returns it.
pub fn exactly_one(records: Bytes) -> Result<Bytes, BatchError> {
    if records.is_empty() {
        return Err(BatchError::InvalidRecord("a partition without a batch"));
    }
    if front_size(&records)? != records.len() {
        return Err(BatchError::InvalidRecord(
            "more than one batch for a partition",
        ));
    }
    match records.len() > HEADER_BYTES {
        true => Ok(records),
        false => Err(BatchError::Corrupt("its length is too small")),
    }
}

/// The size of the batch at the front of `bytes`, all of which is there.
fn front_size(bytes: &[u8]) -> Result<usize, BatchError> {
    const MAGIC_AT: usize = 16;
    let Some(&magic) = bytes.get(MAGIC_AT) else {
        return Err(BatchError::Corrupt("shorter than its header"));
    };
    check_magic(magic as i8)?;
    let header = BatchHeader::parse(bytes)?;
    match header.size_bytes() {
        Some(size) if size < HEADER_BYTES => Err(BatchError::Corrupt("its length is too small")),
        Some(size) if size <= bytes.len() => Ok(size),
        _ => Err(BatchError::Corrupt("its length exceeds the bytes sent")),
    }
}

fn check_magic(magic: i8) -> Result<(), BatchError> {
    match magic {
        2 => Ok(()),
        0 | 1 => Err(BatchError::UnsupportedMagic(magic)),
        _ => Err(BatchError::Corrupt("its magic is unknown")),
    }
}

/// Checks one whole batch that a client wants to append, and returns its header as it is to be stored: with
/// the highest timestamp of the records. Records without one are as old as their place in the log, so where
/// none has one it is `now_ms`. (Kafka goes by the time of the segment's file then.)
///
/// Order matters to clients: size before checksum, so that a batch that is too large is split
/// instead of sent again; checksum before anything that damage could fake.
pub fn validate(batch: &Bytes, rules: &Rules, now_ms: i64) -> Result<BatchHeader, BatchError> {
    let reading = Reading::Buffered(rules.max_decompressed_bytes);
    let inspected = inspect(batch, rules, now_ms, reading, 0);
    Ok(inspected.map_err(|rejection| rejection.error)?.header)
}

/// A batch that may be appended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Validated {
    /// As it is to be stored.
    pub header: BatchHeader,
    /// The size of its records, decompressed.
    pub(super) records_bytes: usize,
    /// With its length field.
    largest_record_bytes: usize,
}

impl Validated {
    /// The size of its records, decompressed.
    pub fn records_bytes(&self) -> usize {
        self.records_bytes
    }

    /// Whether a record is larger than this when decompressed. As in Kafka, its length field does not count.
    pub fn has_record_above(&self, max_bytes: u32) -> bool {
        let length_bytes = unsigned_size(max_bytes.saturating_mul(2));
        self.largest_record_bytes > max_bytes as usize + length_bytes
    }
}

/// As [`validate`], with `reading` in place of the rules' limit on decompressed bytes. A rejection lists up to
/// `max_listed` invalid records.
pub fn inspect(
    batch: &Bytes,
    rules: &Rules,
    now_ms: i64,
    reading: Reading,
    max_listed: usize,
) -> Result<Validated, Rejection> {
    let mut header = check_header(batch, rules)?;
    let mut invalid = InvalidRecords::default();
    let mut error = None;
    let (mut index, mut records_bytes, mut newest_ms) = (0, 0, NO_TIMESTAMP);
    let mut largest_record_bytes = 0;
    let gap = scan(batch, reading, false, |record| {
        if record.offset != i64::from(index) {
            return Some(BatchError::InvalidRecord("record offsets have gaps"));
        }
        if let Err((fault, cause)) = check_record(record, rules, now_ms) {
            // As in Kafka, an invalid timestamp decides the error code.
            let is_decided = matches!(error, Some(BatchError::InvalidTimestamp { .. }));
            if error.is_none() || (fault == RecordFault::Timestamp && !is_decided) {
                error = Some(cause);
            }
            if invalid.count < max_listed {
                invalid.listed.push((index, fault));
            }
            invalid.count += 1;
        }
        index += 1;
        records_bytes += record.size_bytes;
        largest_record_bytes = largest_record_bytes.max(record.size_bytes);
        newest_ms = newest_ms.max(record.timestamp);
        None
    })?;
    match (gap, error) {
        (Some(gap), _) => return Err(gap.into()),
        (None, Some(error)) => {
            let records = invalid;
            return Err(Rejection { error, records });
        }
        (None, None) => {}
    }
    header.max_timestamp = match newest_ms {
        NO_TIMESTAMP => now_ms,
        newest_ms => newest_ms,
    };
    Ok(Validated {
        header,
        records_bytes,
        largest_record_bytes,
    })
}

fn check_header(batch: &Bytes, rules: &Rules) -> Result<BatchHeader, BatchError> {
    if front_size(batch)? != batch.len() {
        return Err(BatchError::Corrupt("bytes follow the batch"));
    }
    let header = BatchHeader::parse(batch)?;
    if batch.len() > rules.max_message_bytes {
        return Err(BatchError::TooLarge {
            size_bytes: batch.len(),
            max_bytes: rules.max_message_bytes,
        });
    }
    if crc32c::crc32c(&batch[CRC_STARTS_AT..]) != header.crc {
        return Err(BatchError::Corrupt("its CRC-32C does not match"));
    }
    check_codec(&header, rules)?;
    check_offsets(&header)?;
    check_producer(&header)?;
    if header.timestamp_type_is_log_append() {
        return Err(BatchError::InvalidTimestampType);
    }
    Ok(header)
}

fn check_codec(header: &BatchHeader, rules: &Rules) -> Result<(), BatchError> {
    let codec = header.compression()?;
    if codec == Codec::Zstd && !rules.allow_zstd {
        return Err(BatchError::UnsupportedCompression(codec.id()));
    }
    Ok(())
}

fn check_offsets(header: &BatchHeader) -> Result<(), BatchError> {
    let invalid = |reason| Err(BatchError::InvalidRecord(reason));
    if header.base_offset != 0 {
        return invalid("a client's base offset is not 0");
    }
    if header.record_count <= 0 {
        return invalid("the record count is not positive");
    }
    if header.last_offset_delta != header.record_count - 1 {
        return invalid("the last offset delta does not match the record count");
    }
    Ok(())
}

/// Without a producer id, clients put anything into epoch and sequence.
fn check_producer(header: &BatchHeader) -> Result<(), BatchError> {
    let invalid = |reason| Err(BatchError::InvalidRecord(reason));
    if header.is_control() {
        return invalid("clients may not write control records");
    }
    if header.has_delete_horizon() {
        return invalid("only compaction sets a delete horizon");
    }
    if header.has_producer_id() {
        if header.base_sequence < 0 {
            return invalid("a producer id without a sequence number");
        }
        if header.producer_epoch < 0 {
            return invalid("a producer id without a producer epoch");
        }
    } else if header.is_transactional() {
        return invalid("a transactional batch without a producer id");
    }
    Ok(())
}

const NO_TIMESTAMP: i64 = -1;

fn check_timestamp(timestamp_ms: i64, rules: &Rules, now_ms: i64) -> Result<(), BatchError> {
    let min_ms = now_ms.saturating_sub(rules.message_timestamp_before_max_ms);
    let max_ms = now_ms.saturating_add(rules.message_timestamp_after_max_ms);
    if rules.timestamp_type == TimestampType::LogAppendTime
        || timestamp_ms == NO_TIMESTAMP
        || (min_ms..=max_ms).contains(&timestamp_ms)
    {
        return Ok(());
    }
    Err(BatchError::InvalidTimestamp {
        timestamp_ms,
        min_ms,
        max_ms,
    })
}

#[inline]
fn check_record(
    record: &RecordSummary<'_>,
    rules: &Rules,
    now_ms: i64,
) -> Result<(), (RecordFault, BatchError)> {
    let invalid = |fault: RecordFault| Err((fault, BatchError::InvalidRecord(fault.message())));
    match record.key_bytes {
        None if rules.require_keys => invalid(RecordFault::MissingKey),
        Some(bytes) if rules.require_keys && bytes > KEY_BYTES_MAX => {
            invalid(RecordFault::KeyTooLong)
        }
        _ => check_timestamp(record.timestamp, rules, now_ms)
            .map_err(|e| (RecordFault::Timestamp, e)),
    }
}

#[cfg(test)]
mod tests;
