//! Restores directly written batches while RocksDB replays its write-ahead logs (WALs).
//!
//! RocksDB registers a blob file only when it flushes the memtable, so it cannot resolve the references in a WAL. This
//! filter replaces each with its value. It changes no file, so a crash during recovery is harmless.
//!
//! A WAL record is a `WriteBatch`: a sequence number u64, a count u32, and operations. Each has a tag, a column family
//! (varint), a key and usually a value, both prefixed with their length (varint).

use std::collections::{BTreeSet, HashMap};
use std::ffi::CStr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use rocksdb::wal_filter::ColumnFamilyLogNumbers;
use rocksdb::{Options, WalFilter, WalRecordAction, WriteBatch};

use crate::blob::{self, Key, Reader};

pub(super) const HEADER_BYTES: usize = 12;
const DELETE: u8 = 0x04;
const PUT: u8 = 0x05;
pub(super) const MERGE: u8 = 0x06;
const DELETE_RANGE: u8 = 0x0e;
const PUT_REFERENCE: u8 = 0x10;

/// The blob files that must be kept as long as the replayed WALs are.
#[derive(Default)]
pub(crate) struct Restored {
    pub files: BTreeSet<String>,
    pub newest_log: Option<u64>,
}

#[derive(Default)]
struct State {
    /// By column family: the oldest WAL with unflushed data.
    oldest_logs: HashMap<u32, u64>,
    restored: Restored,
    corruption: Option<String>,
}

#[derive(Clone)]
pub(crate) struct Replay {
    directory: PathBuf,
    skips_corrupt: bool,
    state: Arc<Mutex<State>>,
}

impl Replay {
    /// Runs `open` with the filter installed. An unreadable value fails it, unless its record is to be skipped.
    pub(crate) fn run<T>(
        directory: &Path,
        mut options: Options,
        skips_corrupt: bool,
        open: impl FnOnce(&Options) -> Result<T, rocksdb::Error>,
    ) -> Result<(T, Restored), String> {
        let replay = Replay {
            directory: directory.to_owned(),
            skips_corrupt,
            state: Arc::default(),
        };
        options.set_wal_filter(replay.clone());
        let opened = open(&options);
        let state = std::mem::take(&mut *replay.state());
        match state.corruption {
            Some(corruption) => Err(corruption),
            None => Ok((opened?, state.restored)),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("a panic in the filter aborts")
    }

    /// The record with values in place of its unflushed references; `None` if it has none.
    fn restore(&self, log: u64, record: &[u8]) -> Result<Option<Vec<u8>>, String> {
        let state = &mut *self.state();
        let (mut restored, mut copied) = (Vec::new(), 0);
        let mut reader = Reader::new(&self.directory);
        for reference in references(record).ok_or("a record is malformed")? {
            let oldest = state.oldest_logs.get(&reference.family);
            if oldest.is_none_or(|oldest| log < *oldest) {
                continue;
            }
            restored.extend_from_slice(&record[copied..reference.start]);
            copied = reference.end;
            restored.push(PUT);
            put_varint(&mut restored, reference.family.into());
            put_varint(&mut restored, reference.key.len() as u64);
            restored.extend_from_slice(&reference.key);
            put_varint(&mut restored, reference.blob.size);
            let name = reference.blob.file_name();
            let batch = reader.read_one(reference.key, reference.blob);
            restored.extend_from_slice(
                &batch.map_err(|error| format!("a batch of {name} is unreadable ({error})"))?,
            );
            state.restored.files.insert(name);
            state.restored.newest_log = Some(log);
        }
        Ok((copied > 0).then(|| {
            restored.extend_from_slice(&record[copied..]);
            restored
        }))
    }
}

impl WalFilter for Replay {
    fn name(&self) -> &CStr {
        c"ottla"
    }

    fn column_family_log_number_map(&self, numbers: &ColumnFamilyLogNumbers<'_>) {
        self.state().oldest_logs = numbers.log_numbers().collect();
    }

    fn log_record_found(
        &self,
        log: u64,
        _: &[u8],
        record: &WriteBatch,
        replacement: &mut WriteBatch,
    ) -> WalRecordAction {
        match self.restore(log, record.data()) {
            Ok(None) => return WalRecordAction::Continue,
            Ok(Some(restored)) => super::ffi::assign(replacement, &restored),
            Err(_) if self.skips_corrupt => return WalRecordAction::Ignore,
            Err(error) => {
                self.state().corruption =
                    Some(format!("Corruption: cannot replay {log:06}.log: {error}"));
                // RocksDB aborts recovery only if a replacement grows. It would take `Corrupted` for a torn last write.
                (0..=record.len()).for_each(|_| replacement.delete([]));
            }
        }
        WalRecordAction::Replace
    }
}

struct Reference {
    /// Where the operation is in its record.
    start: usize,
    end: usize,
    family: u32,
    key: Key,
    blob: blob::Reference,
}

/// `None` if the record is malformed or has an operation that the store never writes.
fn references(record: &[u8]) -> Option<Vec<Reference>> {
    let (mut rest, mut found) = (record.get(HEADER_BYTES..)?, Vec::new());
    while let Some(&tag) = rest.split_off_first() {
        let start = record.len() - rest.len() - 1;
        // Operations on the default column family have tags of their own and omit its number.
        let (tag, family) = match tag {
            0x00 => (DELETE, 0),
            0x01 => (PUT, 0),
            0x0f => (DELETE_RANGE, 0),
            _ => (tag, u32::try_from(varint(&mut rest)?).ok()?),
        };
        let key = prefixed(&mut rest)?;
        match tag {
            DELETE => {}
            PUT | MERGE | DELETE_RANGE => _ = prefixed(&mut rest)?,
            PUT_REFERENCE => {
                let blob = blob::Reference::parse(prefixed(&mut rest)?)?;
                found.push(Reference {
                    start,
                    end: record.len() - rest.len(),
                    family,
                    key: key.try_into().ok()?,
                    blob,
                });
            }
            _ => return None,
        }
    }
    Some(found)
}

fn prefixed<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(varint(rest)?).ok()?;
    rest.split_off(..length)
}

pub(crate) fn varint(rest: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = *rest.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

pub(super) fn put_varint(to: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        to.push(number as u8 | 0x80);
        number >>= 7;
    }
    to.push(number as u8);
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn operations_on_the_default_column_family_are_parsed() {
        let mut batch = WriteBatch::default();
        batch.put("key", "value");
        batch.delete("key");
        batch.delete_range("a", "z");
        assert!(references(batch.data()).unwrap().is_empty());
    }

    proptest! {
        #[test]
        fn mutated_records_are_parsed_within_bounds(
            family: u32, file: u64, offset in 48..1u64 << 62, size in 0..1u64 << 31,
            changes in proptest::collection::vec(any::<(usize, u8)>(), 0..4),
        ) {
            let mut value = vec![1];
            [file, offset, size].into_iter().for_each(|number| put_varint(&mut value, number));
            value.push(0);
            let mut record = [&[0; HEADER_BYTES][..], &[DELETE, 1, 1, b'a', PUT_REFERENCE]].concat();
            put_varint(&mut record, family.into());
            record.extend([&[16][..], &[b'k'; 16], &[value.len() as u8]].concat());
            record.extend(value);
            let found = references(&record).unwrap().remove(0);
            prop_assert_eq!((found.family, found.key, found.blob), (family, [b'k'; 16], blob::Reference { file, offset, size }));
            prop_assert_eq!((found.start, found.end), (HEADER_BYTES + 4, record.len()));

            for (at, byte) in changes {
                let at = at % record.len();
                record[at] = byte;
            }
            for end in 0..=record.len() {
                for found in references(&record[..end]).unwrap_or_default() {
                    prop_assert!(found.start < found.end && found.end <= end);
                }
            }
        }
    }
}
