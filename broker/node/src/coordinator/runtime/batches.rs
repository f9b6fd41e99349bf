//! Turns a shard's records and markers into Raft commands, in order.

use ottla_coordinator::{Producer, Record};
use ottla_proto::ids::PartitionId;
use ottla_proto::limits::{COORDINATOR_APPEND_BYTES, COORDINATOR_BATCH_BYTES};
use ottla_raft::Command;
use ottla_wire::batch::{BatchBuilder, BatchHeader};

use super::Transactional;
use crate::base::append::{Checked, append_command};
use crate::partitions::transactions::{exempt_from_checks, marker_command};

/// Commands that share a Raft entry, and so commit atomically.
pub struct Append {
    pub commands: Vec<Command>,
    pub bytes: usize,
}

pub struct Batches {
    partition: PartitionId,
    now_ms: i64,
    /// Records that share batches with those of the next decisions.
    plain: Vec<Record>,
    appends: Vec<Append>,
    /// The keys and values so far.
    pub bytes: usize,
}

impl Batches {
    pub fn new(partition: PartitionId, now_ms: i64) -> Batches {
        Batches {
            partition,
            now_ms,
            plain: Vec::new(),
            appends: Vec::new(),
            bytes: 0,
        }
    }

    pub fn add(&mut self, records: Vec<Record>) {
        self.bytes += records.iter().map(record_bytes).sum::<usize>();
        self.plain.extend(records);
    }

    pub fn add_transactional(&mut self, write: Transactional) {
        self.flush();
        match write {
            Transactional::Records(producer, records) => {
                self.bytes += records.iter().map(record_bytes).sum::<usize>();
                self.build(&records, Some(producer));
            }
            Transactional::Marker(marker) => {
                let mut marker = marker_command(self.partition, &marker, self.now_ms);
                exempt_from_checks(&mut marker.command);
                self.push(marker);
            }
        }
    }

    pub fn finish(mut self) -> Vec<Append> {
        self.flush();
        self.appends
    }

    fn flush(&mut self) {
        let plain = std::mem::take(&mut self.plain);
        self.build(&plain, None);
    }

    fn build(&mut self, records: &[Record], producer: Option<Producer>) {
        for records in batches(records) {
            let mut builder = BatchBuilder::new();
            if let Some(producer) = producer {
                builder
                    .producer(producer.id, producer.epoch, 0)
                    .transactional();
            }
            for record in records {
                builder.append(Some(&record.key), record.value.as_deref(), self.now_ms);
            }
            let batch = builder.build();
            let header = BatchHeader::parse(&batch).expect("it was just built");
            let mut append = append_command(self.partition, &batch, &header);
            if producer.is_some() {
                // The shard has fenced the producer and applied the records, so the partition must not refuse them.
                exempt_from_checks(&mut append.command);
            }
            self.push(append);
        }
    }

    fn push(&mut self, Checked { command, bytes, .. }: Checked) {
        match self.appends.last_mut() {
            Some(last) if last.bytes + bytes <= COORDINATOR_APPEND_BYTES => {
                last.commands.push(command);
                last.bytes += bytes;
            }
            _ => self.appends.push(Append {
                commands: vec![command],
                bytes,
            }),
        }
    }
}

fn record_bytes(record: &Record) -> usize {
    record.key.len() + record.value.as_ref().map_or(0, |value| value.len())
}

/// Splits records into batches: as many as fit, at least one each.
fn batches(mut records: &[Record]) -> impl Iterator<Item = &[Record]> {
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let fits = |record: &&Record| {
            bytes += record_bytes(record);
            bytes <= COORDINATOR_BATCH_BYTES
        };
        let count = records.iter().take_while(fits).count();
        let (batch, rest) = records.split_at(count.max(1).min(records.len()));
        records = rest;
        (!batch.is_empty()).then_some(batch)
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn record(bytes: usize) -> Record {
        Record {
            key: Bytes::from(vec![0; bytes]),
            value: None,
        }
    }

    #[test]
    fn batches_keep_the_order_and_the_bound() {
        let sizes = [
            10,
            COORDINATOR_BATCH_BYTES,
            5,
            COORDINATOR_BATCH_BYTES - 5,
            1,
        ];
        let records = sizes.map(record);
        let split: Vec<usize> = batches(&records).map(<[Record]>::len).collect();
        assert_eq!(split, [1, 1, 2, 1]);
        assert_eq!(batches(&records).flatten().count(), records.len());
    }

    #[test]
    fn a_record_above_the_bound_has_a_batch_of_its_own() {
        let records = [1, 2 * COORDINATOR_BATCH_BYTES, 1].map(record);
        let split: Vec<usize> = batches(&records).map(<[Record]>::len).collect();
        assert_eq!(split, [1, 1, 1]);
        assert_eq!(batches(&[]).count(), 0);
    }
}
