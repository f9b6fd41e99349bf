//! Stored producers in [`Table::Producers`]. The rows always match the group's stored checkpoint.
//!
//! | Key | Value |
//! | --- | --- |
//! | group u32 | The current generation; 0 if the row is absent |
//! | group u32, generation u32, partition u64, producer id with its sign bit flipped | The producer's state |
//!
//! A snapshot's rows are staged in a new generation, so that one small write installs them.

use bytes::{BufMut, Bytes};
use ottla_log::{Op, Store, StoreError, Table};
use ottla_proto::ids::{GroupId, PartitionId};
use ottla_proto::limits::{PRODUCER_PAGE_ROWS, PRODUCER_REMEMBERED_BATCHES};

use crate::format::codec::{RowReader, RowWriter};
use crate::model::producers::{LastMarker, ProducerPage, ProducerState, RememberedBatch};

type Result<T> = std::result::Result<T, StoreError>;

const VERSION: u8 = 1;
const TABLE: Table = Table::Producers;
const KEY_BYTES: usize = 24;
/// An encoded producer without its batches, and each batch.
const PRODUCER_BYTES: usize = 30;
const BATCH_BYTES: usize = 20;
/// Set in the number of batches if the last marker follows it.
const HAS_MARKER: u32 = 1 << 31;
const PAGE_BYTES: usize = PRODUCER_PAGE_ROWS * (KEY_BYTES + PRODUCER_BYTES + BATCH_BYTES);

/// One generation of a group's rows. Reads block on the disk.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ProducerRows {
    group: GroupId,
    pub generation: u32,
}

impl ProducerRows {
    /// The current generation.
    pub(crate) fn read(group: GroupId, store: &dyn Store) -> Result<ProducerRows> {
        let generation = match store.row(TABLE, &group.0.to_be_bytes())? {
            Some(row) => RowReader::new("a producer generation", VERSION, &row)?.u32()?,
            None => 0,
        };
        Ok(ProducerRows { group, generation })
    }

    pub(crate) fn with_generation(self, generation: u32) -> ProducerRows {
        ProducerRows { generation, ..self }
    }

    fn prefix(&self) -> Vec<u8> {
        let mut key = Vec::with_capacity(KEY_BYTES);
        key.put_u32(self.group.0);
        key.put_u32(self.generation);
        key
    }

    fn partition_prefix(&self, partition: PartitionId) -> Vec<u8> {
        let mut key = self.prefix();
        key.put_u64(partition.0);
        key
    }

    fn key(&self, partition: PartitionId, id: i64) -> Vec<u8> {
        let mut key = self.partition_prefix(partition);
        key.put_i64(id ^ i64::MIN);
        key
    }

    pub(crate) fn get(
        &self,
        store: &dyn Store,
        partition: PartitionId,
        id: i64,
    ) -> Result<Option<ProducerState>> {
        let row = store.row(TABLE, &self.key(partition, id))?;
        row.map(|row| Ok(decode(&row)?.1)).transpose()
    }

    /// The lowest producer id from `from` on that has a row.
    pub(crate) fn first(
        &self,
        store: &dyn Store,
        partition: PartitionId,
        from: i64,
    ) -> Result<Option<i64>> {
        let found = self.scan(store, partition, from, 1)?;
        Ok(found.first().map(|(id, _)| *id))
    }

    pub(crate) fn page(
        &self,
        store: &dyn Store,
        partition: PartitionId,
        from: i64,
    ) -> Result<ProducerPage> {
        let producers = self.scan(store, partition, from, PAGE_BYTES)?;
        let next = match producers.last().and_then(|(id, _)| id.checked_add(1)) {
            Some(after) => self.first(store, partition, after)?,
            None => None,
        };
        Ok(ProducerPage { producers, next })
    }

    fn scan(
        &self,
        store: &dyn Store,
        partition: PartitionId,
        from: i64,
        max_bytes: usize,
    ) -> Result<Vec<(i64, ProducerState)>> {
        let end = end_of(self.partition_prefix(partition));
        let rows = store.rows(TABLE, &self.key(partition, from), &end, max_bytes)?;
        rows.iter().map(|(_, row)| decode(row)).collect()
    }

    /// Writes a producer's row, or deletes it.
    pub(crate) fn put(&self, partition: PartitionId, id: i64, state: Option<&ProducerState>) -> Op {
        let (table, key) = (TABLE, self.key(partition, id).into());
        let Some(state) = state else {
            return Op::DeleteRow { table, key };
        };
        let mut row = RowWriter::new(VERSION, PRODUCER_BYTES + state.batches.len() * BATCH_BYTES);
        put_producer(&mut row, id, state);
        let value = row.finish();
        Op::PutRow { table, key, value }
    }

    /// The writes that copy a page of rows, from after the key `after`, to the first generation of other groups. Also
    /// returns the page's last key if more rows follow.
    pub(crate) fn copy_page(
        &self,
        store: &dyn Store,
        after: Option<Bytes>,
        group_of: impl Fn(PartitionId) -> GroupId,
    ) -> Result<(Vec<Op>, Option<Bytes>)> {
        let from = after.map_or_else(|| self.prefix(), |key| end_of(key.to_vec()));
        let end = end_of(self.prefix());
        let rows = store.rows(TABLE, &from, &end, 4 * PAGE_BYTES)?;
        let mut last = rows.last().map(|(key, _)| key.clone());
        if let Some(key) = &last
            && store
                .rows(TABLE, &end_of(key.to_vec()), &end, 1)?
                .is_empty()
        {
            last = None;
        }
        let copy = |(key, value): (Bytes, Bytes)| {
            let own = key.get(8..)?;
            let group = group_of(PartitionId(u64::from_be_bytes(*own.first_chunk()?)));
            let generation = 0;
            let key = [&ProducerRows { group, generation }.prefix(), own].concat();
            Some(Op::PutRow {
                table: TABLE,
                key: key.into(),
                value,
            })
        };
        Ok((rows.into_iter().filter_map(copy).collect(), last))
    }

    pub(crate) fn delete_partition(&self, partition: PartitionId) -> Op {
        delete_prefix(self.partition_prefix(partition))
    }

    pub(crate) fn delete(&self) -> Op {
        delete_prefix(self.prefix())
    }

    /// Makes this generation the current one, and deletes the earlier ones.
    pub(crate) fn activate(&self) -> [Op; 2] {
        let mut row = RowWriter::new(VERSION, 4);
        row.u32(self.generation);
        let current = Op::PutRow {
            table: TABLE,
            key: self.group.0.to_be_bytes().to_vec().into(),
            value: row.finish(),
        };
        let first = self.with_generation(0).prefix();
        [current, delete(first, self.prefix())]
    }

    /// Deletes the later generations, which interrupted snapshot transfers left behind.
    pub(crate) fn delete_staged(&self, store: &dyn Store) -> Result<()> {
        let from = end_of(self.prefix());
        let to = end_of(self.group.0.to_be_bytes().to_vec());
        match store.rows(TABLE, &from, &to, 1)?.is_empty() {
            true => Ok(()),
            false => store.write(vec![delete(from, to)]),
        }
    }
}

pub(crate) fn delete_group(group: GroupId) -> Op {
    delete_prefix(group.0.to_be_bytes().to_vec())
}

/// A key above all keys with this prefix.
fn end_of(mut prefix: Vec<u8>) -> Vec<u8> {
    prefix.resize(KEY_BYTES + 1, u8::MAX);
    prefix
}

fn delete_prefix(prefix: Vec<u8>) -> Op {
    delete(prefix.clone(), end_of(prefix))
}

fn delete(from: Vec<u8>, to: Vec<u8>) -> Op {
    Op::DeleteRows {
        table: TABLE,
        from: from.into(),
        to: to.into(),
    }
}

fn decode(row: &[u8]) -> Result<(i64, ProducerState)> {
    let mut row = RowReader::new("a producer's row", VERSION, row)?;
    let producer = get_producer(&mut row)?;
    row.end()?;
    Ok(producer)
}

pub(crate) fn encode_page(page: &ProducerPage) -> Bytes {
    let mut row = RowWriter::new(VERSION, 13 + page.producers.len() * 64);
    row.u8(page.next.is_some().into())
        .i64(page.next.unwrap_or(0));
    put_producers(&mut row, &page.producers);
    row.finish()
}

pub(crate) fn decode_page(row: &[u8]) -> Result<ProducerPage> {
    let mut row = RowReader::new("a page of producers", VERSION, row)?;
    let next = (row.u8()? != 0).then_some(row.i64()?);
    let producers = get_producers(&mut row)?;
    row.end()?;
    Ok(ProducerPage { producers, next })
}

pub(super) fn put_producers(row: &mut RowWriter, producers: &[(i64, ProducerState)]) {
    row.u32(producers.len() as u32);
    for (id, producer) in producers {
        put_producer(row, *id, producer);
    }
}

pub(super) fn get_producers(row: &mut RowReader) -> Result<Vec<(i64, ProducerState)>> {
    let count = row.count(PRODUCER_BYTES)?;
    (0..count).map(|_| get_producer(row)).collect()
}

pub(super) fn put_producer(row: &mut RowWriter, id: i64, producer: &ProducerState) {
    row.i64(id)
        .i16(producer.epoch)
        .i64(producer.last_time_ms)
        .i64(producer.last_timestamp_ms);
    let count = producer.batches.len() as u32;
    match &producer.last_marker {
        None => row.u32(count),
        Some(marker) => row
            .u32(count | HAS_MARKER)
            .i64(marker.offset)
            .i32(marker.coordinator_epoch)
            .u8(marker.bumped_epoch.into()),
    };
    for b in &producer.batches {
        row.i32(b.base_sequence)
            .i32(b.last_sequence)
            .i64(b.base_offset)
            .i32(b.offsets);
    }
}

fn get_producer(row: &mut RowReader) -> Result<(i64, ProducerState)> {
    let id = row.i64()?;
    let mut producer = ProducerState {
        epoch: row.i16()?,
        last_time_ms: row.i64()?,
        last_timestamp_ms: row.i64()?,
        batches: Vec::new(),
        last_marker: None,
    };
    let count = row.u32()?;
    if count & HAS_MARKER != 0 {
        producer.last_marker = Some(LastMarker {
            offset: row.i64()?,
            coordinator_epoch: row.i32()?,
            bumped_epoch: row.u8()? != 0,
        });
    }
    let count = (count & !HAS_MARKER) as usize;
    if count > PRODUCER_REMEMBERED_BATCHES {
        return Err(row.damaged("a producer has too many batches"));
    }
    producer.batches.reserve_exact(count);
    for _ in 0..count {
        producer.batches.push(RememberedBatch {
            base_sequence: row.i32()?,
            last_sequence: row.i32()?,
            base_offset: row.i64()?,
            offsets: row.i32()?,
        });
    }
    Ok((id, producer))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::format::rows;

    proptest! {
        /// The checksum is right, so that the bytes reach the decoders. Small values make plausible counts and tags.
        #[test]
        fn arbitrary_rows_do_not_panic(
            version in 1..4u8,
            body in prop::collection::vec(prop_oneof![4 => Just(0u8), 2 => 0..13u8, 1 => any::<u8>()], 0..160),
        ) {
            let mut row = RowWriter::new(version, body.len());
            for byte in body {
                row.u8(byte);
            }
            let row = row.finish();
            let _ = (decode(&row), rows::decode_partition(&row), rows::decode_entry(0, &row));
            if let Ok(page) = decode_page(&row) {
                prop_assert_eq!(decode_page(&encode_page(&page)).unwrap(), page);
            }
        }
    }
}
