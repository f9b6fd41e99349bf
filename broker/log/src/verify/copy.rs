//! Copies a store that no process has open into a new one, without what cannot be read: the way out of a damaged
//! table, of which RocksDB can't rid itself. The copy counts as a loss that was accepted, so that the groups in it are
//! made consistent at the next start.

use std::path::Path;

use ottla_proto::limits::{DOCTOR_FINDINGS, DOCTOR_MEMORY_BYTES, SALVAGE_WRITE_BYTES};
use ottla_proto::memory::MemoryShares;
use rocksdb::{WriteBatch, WriteOptions};

use super::{Db, Offline, Rows};
use crate::keys::{self, StateKey, Tag};
use crate::open::manifest;
use crate::options::{self, Families, StoreOptions};
use crate::rocks::{classes, family, number};

/// The manifest number of a database that release 0.1.0 has just created. Each open for writing starts a new manifest.
const FIRST_MANIFEST: u64 = 5;

/// What was copied.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Copied {
    pub rows: u64,
    /// Why something is missing, once for each stretch of it.
    pub gaps: Vec<String>,
}

impl Offline {
    /// Copies all that can be read into a new database at `to`, and syncs it. `told` hears of bytes.
    pub fn copy_to(&self, to: &Path, told: impl FnMut(u64)) -> Result<Copied, rocksdb::Error> {
        self.copy_after_losses(0, to, told)
    }

    /// Like [`Offline::copy_to`]. The copy's loss count exceeds `known_losses` even if the stored count is unreadable.
    pub fn copy_after_losses(
        &self,
        known_losses: u64,
        to: &Path,
        mut told: impl FnMut(u64),
    ) -> Result<Copied, rocksdb::Error> {
        let options = StoreOptions::new(MemoryShares::of(DOCTOR_MEMORY_BYTES));
        let families = Families::new(to, &options).descriptors(to, false);
        let mut database = options::database(&options);
        // Writes without a log need that.
        database.set_recycle_log_file_num(0);
        let db = Db::open_cf_descriptors(&database, to, families)?;
        let mut copied = Copied::default();
        for name in keys::ALL {
            self.copy_family((name, name), &db, &mut copied, &mut told)?;
        }
        // With all batches in one family, the copy does not depend on routes that may be unreadable.
        let classes = classes(&self.db);
        for class in &classes[1..] {
            self.copy_family((class.name(), keys::LOG), &db, &mut copied, &mut told)?;
        }
        let state = family(&db, keys::STATE);
        let losses = number(&db, StateKey::node(Tag::Losses))?.max(known_losses) + 1;
        let mut last = WriteBatch::default();
        // These rows describe the old store's files.
        last.delete_cf(&state, StateKey::node(Tag::Synced).encode());
        for tag in [Tag::Freed as u8, keys::ROUTE] {
            last.delete_range_cf(&state, [tag], [tag + 1]);
        }
        let key = StateKey::node(Tag::Losses).encode();
        last.put_cf(&state, key, losses.to_be_bytes());
        let mut synced = WriteOptions::default();
        synced.set_sync(true);
        db.write_opt(&last, &synced)?;
        let all = keys::ALL.map(|name| family(&db, name));
        db.flush_cfs_opt(&all.iter().collect::<Vec<_>>(), &Default::default())?;
        Ok(copied)
    }

    /// Whether this is a complete copy that no broker has used. Such a copy has no sync marker: its last write clears
    /// the sync count and counts a new loss.
    pub fn is_unused_copy(&self, known_losses: u64) -> bool {
        // Release 0.1.0 restarts an unreadable count at 1, which may equal the known one.
        let is_never_reopened = matches!(manifest(&self.path), Ok(Some((FIRST_MANIFEST, _))));
        self.syncs() == Ok(0)
            && number(&self.db, StateKey::node(Tag::Losses))
                .is_ok_and(|losses| losses > 0 && (losses != known_losses || is_never_reopened))
    }

    fn copy_family(
        &self,
        (name, target): (&str, &str),
        to: &Db,
        copied: &mut Copied,
        told: &mut impl FnMut(u64),
    ) -> Result<(), rocksdb::Error> {
        let target = family(to, target);
        // All of it is flushed in the end.
        let mut options = WriteOptions::default();
        options.disable_wal(true);
        let mut rows = self.rows(name, &[], None);
        let (mut batch, mut last) = (WriteBatch::default(), place(&[]));
        rows.seek_to_first();
        loop {
            while let Some((key, value)) = rows.item() {
                batch.put_cf(&target, key, value);
                copied.rows += 1;
                last = place(key);
                if batch.size_in_bytes() >= SALVAGE_WRITE_BYTES {
                    told(batch.size_in_bytes() as u64);
                    to.write_opt(&std::mem::take(&mut batch), &options)?;
                }
                rows.next();
            }
            let Err(error) = rows.status() else { break };
            if copied.gaps.len() < DOCTOR_FINDINGS {
                copied.gaps.push(error.to_string());
            }
            match self.readable_after(name, last) {
                Some((at, behind)) => (last, rows) = (at, behind),
                None => break,
            }
        }
        to.write_opt(&batch, &options)
    }

    /// The rows behind the damage that follows `last`, and the place from which on reading works. Whatever lies in
    /// a damaged block cannot be sought: steps grow until something can, and are halved then.
    fn readable_after(&self, name: &str, last: Place) -> Option<(Place, Rows<'_>)> {
        // An iterator that has failed once keeps saying so.
        let works = |key: &[u8]| {
            let mut rows = self.rows(name, &[], None);
            rows.seek(key);
            rows.status().is_ok().then_some(rows)
        };
        let good = first_after(last, |place| works(&place).is_some())?;
        // A key sorts before its zero-padded place, so try the shorter keys of that place first.
        let zeros = good.iter().rev().take_while(|byte| **byte == 0).count();
        let rows = (good.len() - zeros..=good.len()).find_map(|length| works(&good[..length]))?;
        Some((good, rows))
    }
}

/// A key as a big-endian number in the same order. Only keys of the group cache are longer.
type Place = [u8; 32];

fn place(key: &[u8]) -> Place {
    let mut place = Place::default();
    let length = key.len().min(place.len());
    place[..length].copy_from_slice(&key[..length]);
    place
}

/// `place` plus 2 to the power of `bit`; `None` on overflow.
fn step(mut place: Place, bit: usize) -> Option<Place> {
    let mut carry = 1 << (bit % 8);
    for byte in place.iter_mut().rev().skip(bit / 8) {
        let (sum, overflowed) = byte.overflowing_add(carry);
        *byte = sum;
        if !overflowed {
            return Some(place);
        }
        carry = 1;
    }
    None
}

/// The first place after `bad` that `works`, by an exponential and then a binary search.
fn first_after(mut bad: Place, works: impl Fn(Place) -> bool) -> Option<Place> {
    let (mut good, mut bit) = (step(bad, 0)?, 0);
    while !works(good) {
        (bad, bit) = (good, bit + 1);
        good = step(bad, bit)?;
    }
    for bit in (0..bit).rev() {
        let middle = step(bad, bit)?;
        match works(middle) {
            true => good = middle,
            false => bad = middle,
        }
    }
    Some(good)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reading_resumes_right_after_the_corrupt_keys() {
        // Batches have keys of 16 bytes, and producers of 25.
        for length in [9, 16, 25] {
            let key = |number: u32| {
                let mut key = vec![7; length - 4];
                key.extend(number.to_be_bytes());
                place(&key)
            };
            for (last_read, last_corrupt) in [(0, 1), (200, 300), (255, 70_000)] {
                let found = first_after(key(last_read), |at| at > key(last_corrupt)).unwrap();
                assert!(key(last_corrupt) < found && found <= key(last_corrupt + 1));
            }
            assert_eq!(first_after(key(5), |_| false), None);
        }
    }
}
