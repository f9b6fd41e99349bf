//! Reduces the committed records of a Fetch response to their hashes.

use std::collections::VecDeque;
use std::ops::Range;

use ottla_client::Batches;
use ottla_proto::limits::EXPANDED_BATCH_BYTES;
use ottla_wire::batch::{BatchError, RecordView};
use sha2::{Digest, Sha256};

use super::log::Record;

/// Takes the next batch, of `size` bytes. Appends its records within `wanted`, and returns the offset after it.
pub fn read(
    batches: &mut Batches,
    size: usize,
    wanted: Range<i64>,
    out: &mut VecDeque<Record>,
) -> Result<i64, BatchError> {
    batches.read(size, EXPANDED_BATCH_BYTES, |header, record| {
        if wanted.contains(&record.offset) {
            out.push_back(reduce(record, header.timestamp_type_is_log_append()));
        }
    })
}

fn reduce(record: RecordView<'_>, is_append_time: bool) -> Record {
    // The length keeps fields apart, and null apart from empty.
    let add = |hash: &mut Sha256, field: Option<&[u8]>| {
        hash.update(field.map_or(-1, |bytes| bytes.len() as i32).to_be_bytes());
        hash.update(field.unwrap_or_default());
    };
    let finish = |hash: Sha256| {
        u128::from_be_bytes(*hash.finalize().first_chunk().expect("SHA-256 has 32 bytes"))
    };
    let mut hash = Sha256::new();
    add(&mut hash, record.key);
    let key = record.key.map(|_| finish(hash.clone()));
    add(&mut hash, record.value);
    for (name, value) in record.headers {
        add(&mut hash, Some(name));
        add(&mut hash, value);
    }
    let content = finish(hash);
    Record {
        offset: record.offset,
        timestamp: record.timestamp,
        key: key.unwrap_or(content),
        content: content as u64,
        is_append_time,
        is_tombstone: record.value.is_none(),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use bytes::Bytes;
    use ottla_wire::batch::{BatchBuilder, end_txn_marker, patch_head};
    use ottla_wire::compress::Codec;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::Index;

    use super::super::tests::seeded;
    use super::*;

    fn read_all(
        bytes: Vec<u8>,
        aborted: &[(i64, i64)],
        wanted: Range<i64>,
    ) -> Result<Vec<Record>, BatchError> {
        let mut batches = Batches::new(bytes.into(), aborted.to_vec());
        let mut records = VecDeque::new();
        while let Some(size) = batches.next_size() {
            read(&mut batches, size, wanted.clone(), &mut records)?;
        }
        Ok(records.into())
    }

    /// Producer 1 aborts and then commits. Producer 2 commits in between.
    fn transactions() -> Vec<u8> {
        let data = |producer| {
            let mut builder = BatchBuilder::new();
            builder.producer(producer, 0, 0).transactional();
            builder.append(None, Some(b"v"), 5).build()
        };
        let marker = |producer, commit| end_txn_marker(producer, 0, 0, commit, 5);
        let batches = [
            data(1),
            data(2),
            data(1),
            marker(1, false),
            marker(2, true),
            data(1),
            marker(1, true),
        ];
        let placed = |(offset, batch): (usize, &Bytes)| {
            let mut bytes = batch.to_vec();
            patch_head(&mut bytes, offset as i64, 0);
            bytes
        };
        batches.iter().enumerate().flat_map(placed).collect()
    }

    #[test]
    fn aborted_control_and_partial_batches_are_skipped() {
        let offsets = |bytes, wanted| -> Vec<i64> {
            let records = read_all(bytes, &[(0, 1)], wanted).unwrap();
            records.iter().map(|record| record.offset).collect()
        };
        assert_eq!(offsets(transactions(), 0..7), [1, 5]);
        assert_eq!(offsets(transactions(), 2..7), [5]);
        assert_eq!(offsets(transactions(), 0..5), [1]);
        assert_eq!(offsets(transactions()[..200].to_vec(), 0..7), [1]);
    }

    #[test]
    fn the_hash_covers_key_value_and_headers_but_not_the_codec() {
        type Field<'a> = Option<&'a [u8]>;
        let content = |codec, key: Field, value: Field, headers: &[(&[u8], Field)]| {
            let mut builder = BatchBuilder::new();
            let batch = builder
                .codec(codec)
                .append_with_headers(key, value, 1, headers)
                .build();
            read_all(batch.to_vec(), &[], 0..1).unwrap()[0].content
        };
        let (a, empty): (Field, Field) = (Some(b"a"), Some(b""));
        let of_codecs = Codec::ALL.map(|codec| content(codec, a, a, &[(b"h", a)]));
        assert_eq!(BTreeSet::from(of_codecs).len(), 1);
        let distinct = [
            of_codecs[0],
            content(Codec::None, a, a, &[]),
            content(Codec::None, a, a, &[(b"h", None)]),
            content(Codec::None, a, a, &[(b"i", a)]),
            content(Codec::None, a, None, &[]),
            content(Codec::None, a, empty, &[]),
            content(Codec::None, empty, a, &[]),
            content(Codec::None, None, a, &[]),
        ];
        assert_eq!(BTreeSet::from(distinct).len(), distinct.len());
    }

    proptest! {
        #![proptest_config(seeded())]

        #[test]
        fn corrupt_bytes_are_rejected_or_yield_only_the_original_content(
            edits in vec((any::<Index>(), any::<u8>()), 0..4),
            tail in vec(any::<u8>(), 0..80),
            aborted in vec((-1..8i64, 0..3i64), 0..3),
        ) {
            let mut bytes = transactions();
            let content = read_all(bytes.clone(), &[], 0..1).unwrap()[0].content;
            for (index, byte) in edits {
                *index.get_mut(&mut bytes) = byte;
            }
            bytes.extend(tail);
            for record in read_all(bytes, &aborted, i64::MIN..i64::MAX).unwrap_or_default() {
                prop_assert_eq!(record.content, content);
            }
        }
    }
}
