//! The records of the repartition topic. One record carries many events, followed by the progress of their partitions.
//! `docs/internals/decisions/0039-sql-connector-recovery.md` has both formats.

use std::fmt::Display;

use bytes::{Buf, BufMut, Bytes};
use ottla_connect::data::{RawHeader, RawRecord};
use ottla_sql::engine::Event;
use ottla_sql::value::DataError;
use ottla_sql::value::binary::{
    corrupt, put_bytes, put_signed, put_unsigned, take_byte, take_bytes, take_signed, take_unsigned,
};

use super::checkpoint::Epoch;
use crate::sql::fault::Fault;

/// How far some input partitions have come, as the least values among them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Advance {
    pub watermark: i64,
    /// The event time at which their backlog is being read, or `i64::MAX` without one.
    pub frontier: i64,
    /// Whether they have more history or state to send in this epoch.
    pub is_loading: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Item<'a> {
    Event(&'a [u8]),
    /// An event that an earlier epoch has sent, or that is history for a new rule.
    Replayed(&'a [u8]),
    /// The input record of the next event, which may be late.
    Original(&'a [u8]),
    /// A part of the state that the input partition had before the job began to repartition.
    Moved(&'a [u8]),
}

impl Item<'_> {
    pub fn encode(self, out: &mut Vec<u8>) {
        let (kind, bytes) = match self {
            Item::Event(bytes) => (0, bytes),
            Item::Replayed(bytes) => (1, bytes),
            Item::Original(bytes) => (2, bytes),
            Item::Moved(bytes) => (3, bytes),
        };
        out.push(kind);
        put_bytes(out, bytes);
    }
}

#[derive(Debug, PartialEq, Eq)]
pub struct Batch<'a> {
    pub epoch: Epoch,
    pub upstreams: Vec<i32>,
    pub progress: Advance,
    /// Only format 1 has these two. It marks no event as replayed.
    pub horizon: i64,
    pub replay_until: i64,
    pub items: Vec<Item<'a>>,
}

pub fn damaged(record: &RawRecord, cause: impl Display) -> Fault {
    Fault::permanent(format!(
        "the record at offset {} of {}-{} cannot be read: {cause}. Stop the connector and delete that topic",
        record.offset, record.topic, record.partition
    ))
}

pub fn read(record: &RawRecord) -> Result<Batch<'_>, Fault> {
    decode(record.value.as_deref().unwrap_or_default()).map_err(|cause| damaged(record, cause))
}

/// The input partition and offset of each event that was sent for the first time.
pub fn new_events(batch: &Batch<'_>) -> impl Iterator<Item = (i32, i64)> {
    batch.items.iter().filter_map(|item| {
        let Item::Event(bytes) = item else {
            return None;
        };
        let origin = Event::decode_any(bytes).ok()?.origin();
        (origin.offset >= batch.replay_until).then_some((origin.partition, origin.offset))
    })
}

fn begin(version: u8, epoch: Epoch, more: usize) -> Vec<u8> {
    let mut record = Vec::with_capacity(128 + more);
    record.push(version);
    [epoch.lineage, epoch.number, epoch.layout]
        .into_iter()
        .for_each(|part| record.put_u64(part));
    record
}

/// A record of format 2 with encoded items.
pub fn encode(epoch: Epoch, upstreams: &[i32], progress: Advance, items: &[u8]) -> Vec<u8> {
    let mut record = begin(2, epoch, items.len() + 2 * upstreams.len());
    put_signed(&mut record, progress.watermark);
    put_signed(&mut record, progress.frontier);
    record.push(progress.is_loading.into());
    put_unsigned(&mut record, upstreams.len() as u64);
    upstreams
        .iter()
        .for_each(|index| put_unsigned(&mut record, *index as u64));
    record.extend_from_slice(items);
    record
}

/// A record of format 1. `numbers` are the watermark, the horizon, the end of the replay, and the event's offset twice.
pub fn encode_v1(epoch: Epoch, upstream: i32, numbers: [i64; 5], event: Option<&[u8]>) -> Vec<u8> {
    let mut record = begin(1, epoch, event.map_or(0, <[u8]>::len));
    record.put_i32(upstream);
    numbers
        .into_iter()
        .for_each(|number| record.put_i64(number));
    if let Some(event) = event {
        record.put_u32(event.len() as u32);
        record.extend_from_slice(event);
    }
    record
}

fn take<'a>(input: &mut &'a [u8], length: usize) -> Result<&'a [u8], DataError> {
    input
        .split_off(..length)
        .ok_or_else(|| corrupt("it is truncated"))
}

fn decode(mut record: &[u8]) -> Result<Batch<'_>, DataError> {
    let input = &mut record;
    let version = take_byte(input)?;
    if !(1..=2).contains(&version) {
        return Err(DataError::new(format!(
            "it has the unknown format {version}"
        )));
    }
    let mut epoch = take(input, 24)?;
    let mut batch = Batch {
        epoch: Epoch {
            lineage: epoch.get_u64(),
            number: epoch.get_u64(),
            layout: epoch.get_u64(),
        },
        upstreams: Vec::new(),
        progress: Advance {
            watermark: i64::MIN,
            frontier: i64::MAX,
            is_loading: false,
        },
        horizon: i64::MIN,
        replay_until: 0,
        items: Vec::new(),
    };
    if version == 1 {
        let mut header = take(input, 4 + 5 * 8)?;
        batch.upstreams.push(header.get_i32());
        batch.progress.watermark = header.get_i64();
        (batch.horizon, batch.replay_until) = (header.get_i64(), header.get_i64());
        while !input.is_empty() {
            let length = take(input, 4)?.get_u32();
            batch.items.push(Item::Event(take(input, length as usize)?));
        }
        return Ok(batch);
    }
    batch.progress = Advance {
        watermark: take_signed(input)?,
        frontier: take_signed(input)?,
        is_loading: take_byte(input)? != 0,
    };
    for _ in 0..take_unsigned(input)? {
        let index = take_unsigned(input)?.try_into();
        batch
            .upstreams
            .push(index.map_err(|_| corrupt("a partition is out of range"))?);
    }
    while !input.is_empty() {
        batch
            .items
            .push(match (take_byte(input)?, take_bytes(input)?) {
                (0, bytes) => Item::Event(bytes),
                (1, bytes) => Item::Replayed(bytes),
                (2, bytes) => Item::Original(bytes),
                (3, bytes) => Item::Moved(bytes),
                _ => return Err(corrupt("an item has an unknown kind")),
            });
    }
    Ok(batch)
}

/// Appends the key, the value and the headers.
pub fn encode_original(record: &RawRecord, out: &mut Vec<u8>) {
    let mut put = |bytes: Option<&[u8]>| {
        out.push(bytes.is_some().into());
        put_bytes(out, bytes.unwrap_or_default());
    };
    put(record.key.as_deref());
    put(record.value.as_deref());
    for header in &record.headers {
        put(Some(header.key.as_bytes()));
        put(header.value.as_deref());
    }
}

pub fn decode_original(mut input: &[u8], record: &mut RawRecord) -> Result<(), DataError> {
    let next = |input: &mut &[u8]| {
        let (is_present, bytes) = (take_byte(input)? != 0, take_bytes(input)?);
        Ok::<_, DataError>(is_present.then(|| Bytes::copy_from_slice(bytes)))
    };
    (record.key, record.value) = (next(&mut input)?, next(&mut input)?);
    while !input.is_empty() {
        let key = String::from_utf8_lossy(&next(&mut input)?.unwrap_or_default()).into_owned();
        record.headers.push(RawHeader {
            key,
            value: next(&mut input)?,
        });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use ottla_connect::data::TimestampType;

    use super::*;

    #[test]
    fn truncated_and_mutated_records_are_read_without_a_panic() {
        let empty = RawRecord {
            topic: "payments".into(),
            partition: 0,
            offset: 0,
            timestamp: Some(0),
            timestamp_type: TimestampType::CreateTime,
            key: None,
            value: None,
            headers: Vec::new(),
        };
        let mut input = empty.clone();
        (input.key, input.value) = (Some(Bytes::new()), Some("v".into()));
        input.headers.push(RawHeader {
            key: "h".into(),
            value: None,
        });
        let (mut original, mut items) = (Vec::new(), Vec::new());
        encode_original(&input, &mut original);
        let sent = [
            Item::Original(&original),
            Item::Event(b"ab"),
            Item::Replayed(b"c"),
            Item::Moved(b"d"),
        ];
        sent.iter().for_each(|item| item.encode(&mut items));
        let epoch = Epoch {
            lineage: 9,
            number: 1,
            layout: 2,
        };
        let progress = Advance {
            watermark: -4,
            frontier: i64::MAX,
            is_loading: false,
        };
        let first_original = |batch: Batch<'_>| {
            let mut record = empty.clone();
            let Item::Original(bytes) = batch.items.first()? else {
                return None;
            };
            decode_original(bytes, &mut record).ok().map(|()| record)
        };
        for (record, sent) in [
            (encode(epoch, &[300], progress, &items), &sent[..]),
            (
                encode_v1(epoch, 300, [-4, 5, 6, 7, 7], Some(b"ab")),
                &sent[1..2],
            ),
        ] {
            let batch = decode(&record).unwrap();
            assert_eq!(
                (batch.epoch, batch.progress, &batch.upstreams[..]),
                (epoch, progress, &[300][..])
            );
            assert_eq!(batch.items, sent);
            assert_eq!(
                first_original(batch),
                (sent.len() > 1).then(|| input.clone())
            );
            for index in 0..record.len() {
                assert_ne!(decode(&record[..index]), decode(&record));
                for flip in 1..=u8::MAX {
                    let mut mutated = record.clone();
                    mutated[index] ^= flip;
                    drop(decode(&mutated).map(first_original));
                }
            }
        }
    }
}
