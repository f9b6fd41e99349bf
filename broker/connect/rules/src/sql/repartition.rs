//! The records of the repartition topic. One record carries many events from one input partition, followed by that
//! partition's watermark.
//!
//! A record is a version byte, the fields of [`Header`] in order, and each event after its 32-bit length. Numbers are
//! big-endian.

use bytes::{Buf, BufMut};
use ottla_client::murmur2_partition;
use ottla_sql::engine::Event;
use ottla_sql::plan::{Plan, Stage, WindowKind};

use super::checkpoint::Epoch;
use super::fault::Fault;
use super::writer::{Record, Writer};

const VERSION: u8 = 1;
const HEADER_BYTES: usize = 1 + 3 * 8 + 4 + 5 * 8;
/// An outbox is sent when it holds this much.
const FULL_BYTES: usize = 256 << 10;
/// OVER needs watermarks only to expire state.
const EXPIRY_STEP_MS: i64 = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    pub epoch: Epoch,
    /// The input partition.
    pub upstream: i32,
    pub watermark: i64,
    pub horizon: i64,
    pub replay_until: i64,
    /// The input offsets of the first and last event, or -1.
    pub first: i64,
    pub last: i64,
}

impl Header {
    fn write(&self, mut to: &mut [u8]) {
        to.put_u8(VERSION);
        to.put_u64(self.epoch.lineage);
        to.put_u64(self.epoch.number);
        to.put_u64(self.epoch.layout);
        to.put_i32(self.upstream);
        for value in [
            self.watermark,
            self.horizon,
            self.replay_until,
            self.first,
            self.last,
        ] {
            to.put_i64(value);
        }
    }

    /// Leaves the events in `record`.
    pub fn take(record: &mut &[u8]) -> Option<Header> {
        if record.len() < HEADER_BYTES || record.get_u8() != VERSION {
            return None;
        }
        Some(Header {
            epoch: Epoch {
                lineage: record.get_u64(),
                number: record.get_u64(),
                layout: record.get_u64(),
            },
            upstream: record.get_i32(),
            watermark: record.get_i64(),
            horizon: record.get_i64(),
            replay_until: record.get_i64(),
            first: record.get_i64(),
            last: record.get_i64(),
        })
    }
}

/// The bytes of the next event, or `None` if the record is damaged.
pub fn take_event<'a>(events: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, rest) = events.split_first_chunk::<4>()?;
    let (event, rest) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
    *events = rest;
    Some(event)
}

struct Batch {
    bytes: Vec<u8>,
    first: i64,
    last: i64,
}

impl Batch {
    fn new(first: i64) -> Batch {
        Batch {
            bytes: vec![0; HEADER_BYTES],
            first,
            last: first,
        }
    }
}

/// The events that one input partition has not sent yet, by target partition.
pub struct Outbox {
    batches: Vec<Option<Batch>>,
    bytes: usize,
    /// The last watermark that went to every target.
    broadcast: i64,
    /// Whether every target must be told of a new epoch.
    announce: bool,
    /// A watermark matters only when it passes `offset` plus a multiple of `step`.
    step: i64,
    offset: i64,
}

impl Outbox {
    pub fn new(plan: &Plan, targets: i32, announce: bool) -> Outbox {
        let (step, offset) = match &plan.stage {
            Some(Stage::Window(window)) => match window.kind {
                WindowKind::Tumble { size, offset } => (size, offset),
                WindowKind::Hop { slide, offset, .. } => (slide, offset),
                WindowKind::Session { .. } => (1, 0),
            },
            _ => (EXPIRY_STEP_MS, 0),
        };
        Outbox {
            batches: (0..targets).map(|_| None).collect(),
            bytes: 0,
            broadcast: i64::MIN,
            announce,
            step,
            offset,
        }
    }

    pub fn push(&mut self, event: &Event) {
        let target = murmur2_partition(event.key(), self.batches.len() as i32);
        let offset = event.origin().offset;
        let batch = self.batches[target as usize].get_or_insert_with(|| Batch::new(offset));
        batch.last = offset;
        let start = batch.bytes.len();
        batch.bytes.put_u32(0);
        event.encode(&mut batch.bytes);
        let length = batch.bytes.len() - start - 4;
        batch.bytes[start..start + 4].copy_from_slice(&(length as u32).to_be_bytes());
        self.bytes += length;
    }

    pub fn is_full(&self) -> bool {
        self.bytes >= FULL_BYTES
    }

    /// Whether every target needs a record, even those without events. Once the horizon was sent, no window is open.
    pub fn must_broadcast(&self, watermark: i64, horizon: i64) -> bool {
        let cell = |time: i64| time.saturating_sub(self.offset).div_euclid(self.step);
        self.announce || (self.broadcast < horizon && cell(watermark) > cell(self.broadcast))
    }

    /// Sends the events. `header` supplies all fields but `first` and `last`. Without `may_broadcast`, targets that get
    /// no event learn the watermark at the next commit.
    pub fn send(
        &mut self,
        writer: &mut Writer,
        topic: &str,
        header: Header,
        may_broadcast: bool,
    ) -> Result<(), Fault> {
        let to_all = may_broadcast && self.must_broadcast(header.watermark, header.horizon);
        for (target, batch) in (0..).zip(&mut self.batches) {
            let Some(mut batch) = batch.take().or_else(|| to_all.then(|| Batch::new(-1))) else {
                continue;
            };
            let (first, last) = (batch.first, batch.last);
            Header {
                first,
                last,
                ..header
            }
            .write(&mut batch.bytes);
            writer.send(Record::to(topic).partition(target).payload(&batch.bytes))?;
        }
        self.bytes = 0;
        if to_all {
            (self.broadcast, self.announce) = (header.watermark, false);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_and_mutated_records_are_read_without_a_panic() {
        let header = Header {
            epoch: Epoch {
                lineage: 9,
                number: 1,
                layout: 2,
            },
            upstream: 3,
            watermark: i64::MIN,
            horizon: 5,
            replay_until: 6,
            first: 7,
            last: 8,
        };
        let mut record = vec![0; HEADER_BYTES];
        header.write(&mut record);
        record.extend(b"\0\0\0\x02ab");
        let read =
            |mut bytes: &[u8]| Some((Header::take(&mut bytes)?, take_event(&mut bytes)?.to_vec()));
        assert_eq!(read(&record), Some((header, b"ab".to_vec())));
        for index in 0..record.len() {
            assert_eq!(read(&record[..index]), None);
            for flip in 1..=u8::MAX {
                let mut mutated = record.clone();
                mutated[index] ^= flip;
                assert_ne!(read(&mutated), read(&record));
            }
        }
    }
}
