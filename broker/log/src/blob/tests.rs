use std::io::Write;
use std::os::unix::fs::FileExt;

use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use proptest::prelude::*;

use super::prefetch::{PAGE_BYTES, blocks_read, probe};
use super::*;

/// The records of one of two partitions whose batches alternate in file 1.
fn interleaved(partition: u64, size: u64) -> Vec<Record> {
    let record = |at: u64| {
        let (file, offset) = (1, at * (PREFIX_BYTES + size) + PREFIX_BYTES);
        (Key::default(), Reference { file, offset, size })
    };
    (partition..16).step_by(2).map(record).collect()
}

#[test]
fn no_read_blocks_after_a_prefetch_although_the_neighbours_are_cached() {
    let folder = tempfile::tempdir().unwrap();
    let (own, others) = (interleaved(0, 60_000), interleaved(1, 60_000));
    let mut reader = Reader::new(folder.path());
    let file = File::create(reader.path(&own[0].1)).unwrap();
    (&file).write_all(&vec![1; 1 << 20]).unwrap();
    file.sync_all().unwrap();
    posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED).unwrap();
    for records in [others, own] {
        reader.prefetch(&[&records]);
        let before = blocks_read();
        for (_, reference) in &records {
            let mut buffer = vec![0; reference.record_bytes()];
            let file = reader.file(reference).unwrap();
            file.read_exact_at(&mut buffer, reference.record().start)
                .unwrap();
        }
        assert_eq!(blocks_read() - before, 0);
    }
}

proptest! {
    #[test]
    fn the_probed_page_has_no_other_partition(partition in 0..2u64, size in 2 * PAGE_BYTES..1 << 20) {
        let records = interleaved(partition, size);
        let (last, (_, byte)) = (records[7].1.record(), probe(&records).unwrap());
        let page = byte / PAGE_BYTES * PAGE_BYTES;
        prop_assert!(last.start <= page && page + PAGE_BYTES <= last.end);
    }

    #[test]
    fn no_batch_is_taken_for_a_reference(bytes in prop::collection::vec(any::<u8>(), 0..70)) {
        let encoded = [&[1], &bytes[..], &[0]].concat();
        if let Some(reference) = Reference::parse(&encoded) {
            prop_assert!(encoded.len() <= 32 && !reference.record().is_empty());
        }
    }
}
