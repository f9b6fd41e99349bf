//! Reads batches from blob files, into the buffers that are sent to the client. Adjacent records take one system call,
//! whichever partitions they belong to.
//!
//! Errors use RocksDB's wording, by which they are classified.

mod prefetch;
#[cfg(test)]
mod tests;

use std::fs::File;
use std::io;
use std::mem::MaybeUninit;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{LazyLock, Mutex};
use std::thread;

use bytes::Bytes;
use nix::libc::{iovec, preadv};

use crate::direct::{Files, varint};
use crate::rocks::Database;
use crate::verify::{RECORD_HEADER_BYTES, is_intact};

/// A key of a batch: its partition and base offset.
pub(crate) type Key = [u8; 16];
pub(crate) type Record = (Key, Reference);

/// What precedes a batch in its record.
const PREFIX_BYTES: u64 = RECORD_HEADER_BYTES + size_of::<Key>() as u64;
/// The most buffers that Linux takes in one system call.
pub(crate) const SLICES_MAX: usize = 1024;
/// A longer read would leave the processor's cache before it is verified.
const RUN_BYTES: u64 = 1 << 20;
const OPEN_FILES_MAX: usize = 8;
/// The least work for one thread of a read. A system call counts as this many bytes.
const THREAD_BYTES: usize = 4 << 20;
const CALL_COST_BYTES: usize = 16 << 10;
static THREADS: LazyLock<usize> =
    LazyLock::new(|| thread::available_parallelism().map_or(1, |cores| cores.get().min(4)));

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

    fn record_bytes(&self) -> usize {
        (PREFIX_BYTES + self.size) as usize
    }

    fn is_followed_by(&self, next: &Reference) -> bool {
        self.file == next.file && self.record().end == next.record().start
    }
}

/// The verified batches of a list of records, up to the first one that is unreadable.
pub(crate) struct Found {
    pub batches: Vec<Bytes>,
    pub status: Result<(), String>,
}

/// A record, and its place in the buffer of its list.
struct Slot<'a> {
    record: &'a Record,
    list: usize,
    position: usize,
    space: &'a mut [MaybeUninit<u8>],
}

/// How many records of a list can be served, and why not the next.
type End = (usize, Result<(), String>);

impl Slot<'_> {
    fn is_wanted(&self, ends: &[End]) -> bool {
        self.position < ends[self.list].0
    }

    fn fail(&self, ends: &mut [End], error: String) {
        if self.is_wanted(ends) {
            ends[self.list] = (self.position, Err(error));
        }
    }
}

/// Lives for one read. A longer life would keep the space of deleted files.
pub(crate) struct Reader<'a> {
    directory: &'a Path,
    /// Has the batches that are not in their files yet.
    files: Option<&'a Files>,
    open: Vec<(u64, File)>,
}

impl<'a> Reader<'a> {
    /// For files that nobody writes to.
    pub(crate) fn new(directory: &'a Path) -> Reader<'a> {
        Reader {
            directory,
            files: None,
            open: Vec::new(),
        }
    }

    pub(crate) fn of(db: &'a Database) -> Reader<'a> {
        Reader {
            files: Some(&db.files),
            ..Reader::new(db.inner.path())
        }
    }

    fn path(&self, reference: &Reference) -> PathBuf {
        self.directory.join(reference.file_name())
    }

    fn file(&mut self, reference: &Reference) -> io::Result<&File> {
        if let Some(at) = self.open.iter().position(|open| open.0 == reference.file) {
            return Ok(&self.open[at].1);
        }
        self.open.truncate(OPEN_FILES_MAX - 1);
        let file = File::open(self.path(reference))?;
        self.open.insert(0, (reference.file, file));
        Ok(&self.open[0].1)
    }

    /// Reads all lists in the order of the files. The batches of a list share one buffer.
    #[allow(unsafe_code, reason = "the safe calls need a zeroed buffer")]
    pub(crate) fn read(&mut self, lists: &[&[Record]]) -> Vec<Found> {
        let buffer = |records: &&[Record]| Vec::with_capacity(total_bytes(records));
        let mut buffers: Vec<Vec<u8>> = lists.iter().map(buffer).collect();
        let mut slots = Vec::new();
        for (list, (records, buffer)) in lists.iter().zip(&mut buffers).enumerate() {
            let mut rest = buffer.spare_capacity_mut();
            for (position, record) in records.iter().enumerate() {
                let space = rest.split_off_mut(..record.1.record_bytes());
                let space = space.expect("the buffer has room for every record");
                slots.push(Slot {
                    record,
                    list,
                    position,
                    space,
                });
            }
        }
        slots.sort_unstable_by_key(|slot| (slot.record.1.file, slot.record.1.offset));
        let runs = Vec::from_iter(slots.chunk_by_mut(is_one_read));
        if runs.len() > 1 {
            self.prefetch(lists);
        }
        let ends = self.read_runs(runs, lists);
        let found = lists.iter().zip(buffers).zip(ends);
        let found = found.map(|((records, mut buffer), (count, status))| {
            let intact = &records[..count];
            // SAFETY: `read_runs` has filled the spaces of a list's records before its end.
            unsafe { buffer.set_len(total_bytes(intact)) };
            let mut rest = Bytes::from(buffer);
            let batch = |(_, reference): &Record| {
                let mut record = rest.split_to(reference.record_bytes());
                record.split_off(PREFIX_BYTES as usize)
            };
            let batches = intact.iter().map(batch).collect();
            Found { batches, status }
        });
        found.collect()
    }

    /// Shares much work with further threads, so that one consumer is not limited to one core.
    fn read_runs(&mut self, runs: Vec<&mut [Slot]>, lists: &[&[Record]]) -> Vec<End> {
        let bytes: usize = lists.iter().map(|records| total_bytes(records)).sum();
        let wanted = (bytes + runs.len() * CALL_COST_BYTES) / THREAD_BYTES;
        let helpers = wanted.clamp(1, *THREADS) - 1;
        let runs = Mutex::new(runs.into_iter());
        let work = |reader: &mut Reader| {
            let mut ends = Vec::from_iter(lists.iter().map(|records| (records.len(), Ok(()))));
            let next = || runs.lock().expect("never poisoned").next();
            while let Some(run) = next() {
                reader.read_run(run, &mut ends);
            }
            ends
        };
        let (directory, files) = (self.directory, self.files);
        let help = || {
            let mut reader = Reader::new(directory);
            reader.files = files;
            work(&mut reader)
        };
        thread::scope(|scope| {
            let spawn = |_| thread::Builder::new().spawn_scoped(scope, help).ok();
            let helpers = Vec::from_iter((0..helpers).filter_map(spawn));
            let mut ends = work(self);
            for helper in helpers {
                let theirs = helper.join().expect("a read does not panic");
                for (end, theirs) in ends.iter_mut().zip(theirs) {
                    if theirs.0 < end.0 {
                        *end = theirs;
                    }
                }
            }
            ends
        })
    }

    /// Fills and verifies adjacent records. An unreadable one ends its list, but not those of other partitions.
    #[allow(unsafe_code, reason = "the safe calls need a zeroed buffer")]
    fn read_run(&mut self, mut run: &mut [Slot], ends: &mut [End]) {
        while let Some(at) = run.iter().position(|slot| slot.is_wanted(ends)) {
            let rest = &mut run[at..];
            let (mut count, mut status) = match self.file(&rest[0].record.1) {
                Ok(file) => fill(file, rest),
                Err(error) => (0, Err(error)),
            };
            if let (Some(slot), Ok(())) = (rest.get_mut(count), &status) {
                status = self.fill_from_queue(slot);
                count += usize::from(status.is_ok());
            }
            let filled;
            (filled, run) = rest.split_at_mut(count);
            for slot in filled {
                // SAFETY: one of the two functions above has initialised these bytes.
                let bytes = unsafe { &*(std::ptr::from_ref(slot.space) as *const [u8]) };
                if !is_intact(bytes, &slot.record.0) {
                    let place = self.place(&slot.record.1);
                    slot.fail(ends, format!("Corruption: CRC mismatch at {place}"));
                }
            }
            if let (Some(slot), Err(error)) = (run.first(), status) {
                let place = self.place(&slot.record.1);
                let error = match error.kind() {
                    io::ErrorKind::UnexpectedEof => {
                        format!("Corruption: truncated record at {place}")
                    }
                    _ => format!("IO error: at {place}: {error}"),
                };
                slot.fail(ends, error);
            }
        }
    }

    /// Reads a record that was not complete in its file a moment ago.
    fn fill_from_queue(&mut self, slot: &mut Slot) -> io::Result<()> {
        let reference = &slot.record.1;
        let (mut record, offset) = (vec![0; slot.space.len()], reference.record().start);
        let files = self.files.ok_or(io::ErrorKind::UnexpectedEof)?;
        let stored = files.read_queued(&self.path(reference), offset, &mut record);
        self.file(reference)?
            .read_exact_at(&mut record[..stored], offset)?;
        for (place, byte) in slot.space.iter_mut().zip(record) {
            place.write(byte);
        }
        Ok(())
    }

    fn place(&self, reference: &Reference) -> String {
        let (at, path) = (reference.record().start, self.path(reference));
        format!("byte {at} of {}", path.display())
    }

    pub(crate) fn read_one(&mut self, key: Key, reference: Reference) -> Result<Bytes, String> {
        let mut found = self.read(&[&[(key, reference)]]).remove(0);
        found.status.map(|()| found.batches.remove(0))
    }
}

fn total_bytes(records: &[Record]) -> usize {
    records.iter().map(|record| record.1.record_bytes()).sum()
}

fn is_one_read(a: &Slot, b: &Slot) -> bool {
    let (a, b) = (&a.record.1, &b.record.1);
    a.is_followed_by(b) && a.offset / RUN_BYTES == b.offset / RUN_BYTES
}

/// Reads adjacent records into their spaces, and returns how many are complete. Stops early at the end of the file.
#[allow(unsafe_code, reason = "the safe calls need a zeroed buffer")]
fn fill(file: &File, run: &mut [Slot]) -> (usize, io::Result<()>) {
    // The complete records, and the bytes that the next one has.
    let (mut count, mut bytes) = (0, 0);
    while count < run.len() {
        let at = run[count].record.1.record().start + bytes as u64;
        let mut skipped = bytes;
        let vector = |slot: &mut Slot| {
            let space = &mut slot.space[std::mem::take(&mut skipped)..];
            iovec {
                iov_base: space.as_mut_ptr().cast(),
                iov_len: space.len(),
            }
        };
        let vectors = Vec::from_iter(run[count..].iter_mut().take(SLICES_MAX).map(vector));
        let (pointer, length) = (vectors.as_ptr(), vectors.len() as _);
        // SAFETY: the kernel writes only into these spaces, which are borrowed exclusively.
        let read = unsafe { preadv(file.as_raw_fd(), pointer, length, at as i64) };
        match usize::try_from(read).map_err(|_| io::Error::last_os_error()) {
            Ok(0) => break,
            Ok(read) => bytes += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return (count, Err(error)),
        }
        while let Some(slot) = run.get(count).filter(|slot| slot.space.len() <= bytes) {
            (count, bytes) = (count + 1, bytes - slot.space.len());
        }
    }
    (count, Ok(()))
}
