//! Reads batches from blob files: adjacent ones with one system call, into the buffer that is sent to the client.
//!
//! Errors use RocksDB's wording, by which they are classified.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use nix::sys::resource::{UsageWho, getrusage};

use crate::direct::varint;
use crate::verify::{RECORD_HEADER_BYTES, is_intact};

/// A key of a batch: its partition and base offset.
pub(crate) type Key = [u8; 16];

/// What precedes a batch in its record.
const PREFIX_BYTES: u64 = RECORD_HEADER_BYTES + size_of::<Key>() as u64;
/// Linux cuts longer requests to the disk's read-ahead size, which can be this small.
const PREFETCH_BYTES: u64 = 128 << 10;
const PAGE_BYTES: u64 = 4 << 10;

/// The position of a batch in a blob file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Reference {
    pub file: u64,
    pub offset: u64,
    pub size: u64,
}

impl Reference {
    /// The encoding is a 1, then the file's number, the offset and the size (varints), and a 0 for no compression.
    pub(crate) fn parse(encoded: &[u8]) -> Option<Reference> {
        let rest = &mut encoded.strip_prefix(&[1])?.strip_suffix(&[0])?;
        let (file, offset, size) = (varint(rest)?, varint(rest)?, varint(rest)?);
        let is_plausible = (PREFIX_BYTES..1 << 62).contains(&offset) && size < 1 << 31;
        (rest.is_empty() && is_plausible).then_some(Reference { file, offset, size })
    }

    pub(crate) fn file_name(&self) -> String {
        format!("{:06}.blob", self.file)
    }

    fn record(&self) -> Range<u64> {
        self.offset - PREFIX_BYTES..self.offset + self.size
    }

    fn is_followed_by(&self, next: &Reference) -> bool {
        self.file == next.file && self.record().end == next.record().start
    }
}

/// Lives for one read. A longer life would keep the space of deleted files.
pub(crate) struct Reader<'a> {
    directory: &'a Path,
    open: Option<(u64, File)>,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(directory: &'a Path) -> Reader<'a> {
        let open = None;
        Reader { directory, open }
    }

    fn path(&self, reference: &Reference) -> PathBuf {
        self.directory.join(reference.file_name())
    }

    fn file(&mut self, reference: &Reference) -> io::Result<&File> {
        let open = match self.open.take() {
            Some(open) if open.0 == reference.file => open,
            _ => (reference.file, File::open(self.path(reference))?),
        };
        Ok(&self.open.insert(open).1)
    }

    /// Starts to load records into the page cache, so that the disk works on all at once. A later read reports any error.
    pub(crate) fn prefetch(&mut self, records: &[(Key, Reference)]) {
        let Some((within, byte)) = probe(records) else {
            return;
        };
        // Advice for cached pages is not free. If one of the last pages is cached, the others probably are.
        let before = blocks_read();
        self.advise(within, byte..byte + 1);
        if blocks_read() == before {
            return;
        }
        for run in runs(records) {
            self.advise(&run[0].1, extent(run));
        }
    }

    fn advise(&mut self, within: &Reference, range: Range<u64>) {
        let Ok(file) = self.file(within) else { return };
        for start in range.clone().step_by(PREFETCH_BYTES as usize) {
            let (at, bytes) = (start as i64, (range.end - start).min(PREFETCH_BYTES) as i64);
            let _ = posix_fadvise(file, at, bytes, PosixFadviseAdvice::POSIX_FADV_WILLNEED);
        }
    }

    /// Appends the verified batches to `batches`, up to the first one that is unreadable.
    pub(crate) fn read(
        &mut self,
        records: &[(Key, Reference)],
        batches: &mut Vec<Bytes>,
    ) -> Result<(), String> {
        if runs(records).nth(1).is_some() {
            self.prefetch(records);
        }
        runs(records).try_for_each(|run| self.read_run(run, batches))
    }

    fn read_run(
        &mut self,
        records: &[(Key, Reference)],
        batches: &mut Vec<Bytes>,
    ) -> Result<(), String> {
        let first = &records[0].1;
        let Range { start, end } = extent(records);
        let mut buffer = Vec::with_capacity((end - start) as usize);
        let filled = (self.file(first)).and_then(|file| fill(file, start..end, &mut buffer));
        let buffer = Bytes::from(buffer);
        for (key, reference) in records {
            let record = reference.record();
            let (at, within) = (record.start, |offset| (offset - start) as usize);
            let found = buffer.get(within(at)..within(record.end));
            if found.is_some_and(|record| is_intact(record, key)) {
                batches.push(buffer.slice(within(reference.offset)..within(record.end)));
                continue;
            }
            let path = self.path(reference);
            let path = path.display();
            return Err(match (found, filled) {
                (Some(_), _) => format!("Corruption: CRC mismatch at byte {at} of {path}"),
                (None, Ok(())) => format!("Corruption: truncated record at byte {at} of {path}"),
                (None, Err(error)) => format!("IO error: at byte {at} of {path}: {error}"),
            });
        }
        Ok(())
    }

    pub(crate) fn read_one(&mut self, key: Key, reference: Reference) -> Result<Bytes, String> {
        let mut batches = Vec::with_capacity(1);
        self.read(&[(key, reference)], &mut batches)?;
        Ok(batches.remove(0))
    }
}

/// Splits records into those that are adjacent in a file.
fn runs(records: &[(Key, Reference)]) -> impl DoubleEndedIterator<Item = &[(Key, Reference)]> {
    records.chunk_by(|a, b| a.1.is_followed_by(&b.1))
}

fn extent(run: &[(Key, Reference)]) -> Range<u64> {
    run[0].1.record().start..run[run.len() - 1].1.record().end
}

/// A byte near the end of these records, in a page that has only these if there is one. A read of another partition can
/// have cached a page that they share.
fn probe(records: &[(Key, Reference)]) -> Option<(&Reference, u64)> {
    let last = &records.last()?.1;
    let inner = runs(records).rev().find_map(|run| {
        let Range { start, end } = extent(run);
        let page = (end / PAGE_BYTES).checked_sub(1)? * PAGE_BYTES;
        (page >= start).then_some((&run[0].1, page))
    });
    inner.or(Some((last, last.record().end - 1)))
}

/// The blocks that this thread has requested from disks.
fn blocks_read() -> i64 {
    getrusage(UsageWho::RUSAGE_THREAD).map_or(0, |usage| usage.block_reads())
}

/// Reads a range into an empty buffer that has the capacity for it. Stops early at the end of the file.
#[allow(unsafe_code, reason = "the safe calls need a zeroed buffer")]
fn fill(file: &File, range: Range<u64>, buffer: &mut Vec<u8>) -> io::Result<()> {
    let mut at = range.start;
    while at < range.end {
        let spare = &mut buffer.spare_capacity_mut()[..(range.end - at) as usize];
        let (pointer, length) = (spare.as_mut_ptr().cast(), spare.len());
        // SAFETY: the kernel writes at most `length` bytes.
        let read = unsafe { nix::libc::pread(file.as_raw_fd(), pointer, length, at as i64) };
        match usize::try_from(read).map_err(|_| io::Error::last_os_error()) {
            Ok(0) => break,
            Ok(read) => {
                // SAFETY: these bytes were just initialised.
                unsafe { buffer.set_len(buffer.len() + read) };
                at += read as u64;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The records of one of two partitions whose batches alternate in file 1.
    fn interleaved(partition: u64, size: u64) -> Vec<(Key, Reference)> {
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
        io::Write::write_all(&mut &file, &vec![1; 1 << 20]).unwrap();
        file.sync_all().unwrap();
        posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED).unwrap();
        for records in [others, own] {
            reader.prefetch(&records);
            let before = blocks_read();
            for (_, reference) in &records {
                let (file, mut buffer) = (reader.file(reference), Vec::with_capacity(64 << 10));
                fill(file.unwrap(), reference.record(), &mut buffer).unwrap();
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
}
