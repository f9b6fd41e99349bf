//! What the stub's brokers have stored, and what they do wrong on purpose.

use std::collections::HashMap;

use bytes::{Bytes, BytesMut};

use super::{EVERY, Fault};
use crate::batch::BATCH_HEADER_BYTES;
use crate::client::fetch::next_batch;
use crate::client::read::Reader;
use crate::stamp::Stamp;

#[derive(Default)]
pub struct Logs {
    pub partitions: HashMap<i32, Vec<Bytes>>,
    pub next_offsets: HashMap<i32, i64>,
    held: Option<(i32, Bytes)>,
    pub produced: u64,
    pub topics: HashMap<String, i32>,
    /// How often clients have asked who leads since the first broker has ended.
    pub asked: Option<u32>,
    /// Whether the second broker leads every other partition.
    moved: bool,
    producer_ids: i64,
    /// The next sequence of each producer id in each partition.
    sequences: HashMap<(i64, i32), i32>,
}

impl Logs {
    /// The node that leads a partition.
    pub fn leader(&self, partition: i32) -> i32 {
        let moved = self.moved && partition % 2 == 1;
        if moved || self.asked > Some(3) { 2 } else { 1 }
    }

    /// NOT_LEADER_OR_FOLLOWER for all but its leader.
    pub fn check_leader(&self, partition: i32, node: i32) -> i16 {
        if self.leader(partition) == node { 0 } else { 6 }
    }

    pub fn next_producer_id(&mut self) -> i64 {
        self.producer_ids += 1;
        self.producer_ids
    }

    /// OUT_OF_ORDER_SEQUENCE_NUMBER for what does not follow an idempotent producer's last batch.
    fn check_sequence(&mut self, partition: i32, batch: &Bytes) -> i16 {
        let id = i64::from_be_bytes(batch[43..51].try_into().unwrap());
        if id < 0 {
            return 0;
        }
        let sequence = i32::from_be_bytes(batch[53..57].try_into().unwrap());
        let next = self.sequences.entry((id, partition)).or_insert(sequence);
        if *next != sequence {
            return 45;
        }
        *next = sequence.wrapping_add(records_of(batch)) & i32::MAX;
        0
    }

    /// Takes a batch in, well or badly; the error code, or `None` to close the connection.
    pub fn produce(&mut self, fault: Fault, node: i32, index: i32, batch: Bytes) -> Option<i16> {
        if fault == Fault::TooFewReplicas {
            return Some(19);
        }
        self.produced += 1;
        let batch = match fault {
            Fault::Compress => as_if_compressed(&batch),
            _ => batch,
        };
        let fault = match self.produced.is_multiple_of(EVERY) && self.held.is_none() {
            true => fault,
            false => Fault::None,
        };
        if matches!(fault, Fault::Forget | Fault::Lose) {
            self.partitions.remove(&index);
            self.next_offsets.remove(&index);
        }
        match fault {
            Fault::Close => return None,
            Fault::Die | Fault::Lose => {
                self.asked = Some(0);
                return None;
            }
            Fault::Move => self.moved = true,
            Fault::Forget => return Some(45),
            _ => {}
        }
        let code = match self.check_leader(index, node) {
            0 if fault == Fault::Refuse => 6,
            0 => self.check_sequence(index, &batch),
            code => code,
        };
        if code == 0 {
            self.store(fault, index, batch);
        }
        Some(code)
    }

    fn store(&mut self, fault: Fault, index: i32, batch: Bytes) {
        // Disorder is what one connection can see.
        let sender = connection_of(&batch);
        match fault {
            Fault::Drop => {}
            Fault::Swap => self.held = Some((index, batch)),
            Fault::Misplace => self.append(index ^ 1, batch),
            Fault::Damage => {
                let mut damaged = BytesMut::from(&batch[..]);
                let last = damaged.len() - 2;
                damaged[last] ^= 1;
                self.append(index, damaged.freeze());
            }
            Fault::Shorten => self.append(index, without_last(&batch)),
            Fault::Duplicate => {
                self.append(index, batch.clone());
                self.append(index, batch);
            }
            _ => self.append(index, batch),
        }
        let follows = |(partition, held): &mut (i32, Bytes)| {
            *partition == index && connection_of(held) == sender && fault == Fault::None
        };
        if let Some((index, held)) = self.held.take_if(follows) {
            self.append(index, held);
        }
    }

    /// Kafka's controller takes no more than 10,000 metadata records at once; POLICY_VIOLATION.
    pub fn resize(&mut self, topic: String, partitions: i32) -> i16 {
        let before = self.topics.get(&topic).copied().unwrap_or(0);
        if partitions - before >= 10_000 {
            return 44;
        }
        self.topics.insert(topic, partitions);
        0
    }

    fn append(&mut self, partition: i32, batch: Bytes) {
        let next = self.next_offsets.entry(partition).or_insert(0);
        let mut stored = BytesMut::from(&batch[..]);
        stored[..8].copy_from_slice(&next.to_be_bytes());
        *next += i64::from(records_of(&batch));
        self.partitions
            .entry(partition)
            .or_default()
            .push(stored.freeze());
    }
}

fn records_of(batch: &Bytes) -> i32 {
    i32::from_be_bytes(batch[57..61].try_into().unwrap())
}

fn connection_of(batch: &Bytes) -> u32 {
    let mut first = None;
    let batch = next_batch(&mut &batch[..]).unwrap().unwrap();
    let read = batch.values(|value| first = first.or(Stamp::read(value)));
    read.map(|()| first.unwrap().identity.connection).unwrap()
}

/// Marked as zstd; nobody looks into it.
fn as_if_compressed(batch: &Bytes) -> Bytes {
    let mut marked = BytesMut::from(&batch[..]);
    marked[22] |= 4;
    with_crc(marked)
}

fn without_last(batch: &Bytes) -> Bytes {
    let (records, mut last) = (records_of(batch), BATCH_HEADER_BYTES);
    for _ in 1..records {
        let mut rest = Reader::new(&batch[last..]);
        let length = rest.varint().unwrap() as usize;
        last = batch.len() - rest.remaining() + length;
    }
    let mut shorter = BytesMut::from(&batch[..last]);
    shorter[8..12].copy_from_slice(&(last as i32 - 12).to_be_bytes());
    shorter[23..27].copy_from_slice(&(records - 2).to_be_bytes());
    shorter[57..61].copy_from_slice(&(records - 1).to_be_bytes());
    with_crc(shorter)
}

fn with_crc(mut batch: BytesMut) -> Bytes {
    let crc = crc32c::crc32c(&batch[21..]);
    batch[17..21].copy_from_slice(&crc.to_be_bytes());
    batch.freeze()
}
