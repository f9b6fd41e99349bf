//! Compacts sorted files on request, and around damage where there is any.
//!
//! RocksDB ends at the first block or blob that it cannot read, and by its defaults one sorted file would hold the
//! places of a million batches: one damaged byte would keep all deleted records on the disk. So files are cut small
//! where there is little in them, and after a failure each is compacted by itself; those with the damage stay as they
//! are. New rows go to a level above the last one meanwhile, because what comes from level 0 is compacted with all that
//! it overlaps, which mostly is everything.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rocksdb::{BottommostLevelCompaction, CompactOptions, ReadOptions};

use crate::keys;
use crate::listener::Compactions;
use crate::options::COMPACTION_BYTES;
use crate::rocks::Database;

/// A column family's sorted files are cut into about so many.
const PIECES: u64 = 64;
const PIECE_BYTES_MIN: u64 = 4 << 10;
const PIECE_BYTES_MAX: u64 = 64 << 20;
/// RocksDB's default for the first level behind level 0.
const LEVEL_BYTES: u64 = 256 << 20;
const LEVEL_BYTES_MIN: u64 = 256 << 10;
/// That level holds what this many flushes write.
const LEVEL_FLUSHES: u64 = 16;

/// What is done to the files of the last level.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Way {
    /// Only what deletions or newer rows touch is written anew.
    Needed,
    /// All of it.
    Everything,
}

/// Keys from the one up to the other, both inclusive.
type Range = (Option<Vec<u8>>, Option<Vec<u8>>);

pub(crate) struct Compactor {
    db: Arc<Database>,
    compactions: Arc<Compactions>,
    /// How large sorted files become, by column family.
    piece_bytes: BTreeMap<&'static str, u64>,
    /// The same for the first level behind level 0.
    level_bytes: BTreeMap<&'static str, u64>,
}

impl Compactor {
    pub(crate) fn new(db: Arc<Database>, compactions: Arc<Compactions>) -> Compactor {
        Compactor {
            db,
            compactions,
            piece_bytes: Default::default(),
            level_bytes: Default::default(),
        }
    }

    /// Has files that are written from now on be as small as there is little in all of them.
    pub(crate) fn fit_pieces(&mut self) {
        let names = self.db.classes().into_iter().map(|class| class.name());
        for name in names.chain([keys::INDEX]) {
            let piece = piece_bytes(self.db.sorted_bytes(name));
            if self.piece_bytes.insert(name, piece) != Some(piece) {
                self.set(name, "target_file_size_base", piece);
            }
        }
    }

    /// Sizes the first level behind level 0 by the sorted bytes of a flush, which follows each `flushed_bytes` of the
    /// family's `stored_bytes`.
    ///
    /// A flush has keys of every busy partition, so each compaction of level 0 rewrites that level. With blob files a flush
    /// has few keys, and RocksDB's default would rewrite those of a whole terabyte for them.
    pub(crate) fn fit_level(&mut self, name: &'static str, flushed_bytes: u64, stored_bytes: u64) {
        let Some(level) = level_bytes(self.db.sorted_bytes(name), flushed_bytes, stored_bytes)
        else {
            return;
        };
        if self.level_bytes.insert(name, level).unwrap_or(LEVEL_BYTES) != level {
            self.set(name, "max_bytes_for_level_base", level);
        }
    }

    /// Compacts a column family. False if something of it could not be.
    pub(crate) fn all(&self, name: &str, way: Way) -> bool {
        self.range(name, &(None, None), way)
    }

    /// The same piece by piece, as far as it goes.
    pub(crate) fn around_damage(&self, name: &str) {
        let bytes = self.db.sorted_bytes(name);
        self.set(name, "max_bytes_for_level_base", (bytes / 2).max(1));
        // Small compactions, and files above the last level that overlap few of its files.
        self.set(name, "max_compaction_bytes", 2 * piece_bytes(bytes));
        for piece in pieces(self.ends(name)) {
            self.range(name, &piece, Way::Everything);
        }
        self.drop_dead_files(name);
        self.set(name, "max_compaction_bytes", COMPACTION_BYTES);
        let level = self.level_bytes.get(name).unwrap_or(&LEVEL_BYTES);
        self.set(name, "max_bytes_for_level_base", *level);
    }

    /// RocksDB's call does not say how it ended; its listener does.
    pub(crate) fn range(&self, name: &str, (from, to): &Range, way: Way) -> bool {
        let mut options = CompactOptions::default();
        options.set_exclusive_manual_compaction(false);
        options.set_max_subcompactions(1);
        if way == Way::Everything {
            options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        }
        self.wait_for_readers();
        let failed_before = self.compactions.failed();
        let family = self.db.family(name);
        self.db
            .inner
            .compact_range_cf_opt(&family, from.as_ref(), to.as_ref(), &options);
        self.compactions.failed() == failed_before
    }

    /// A compaction keeps the deleted rows that an older snapshot can see. Snapshots last for one read.
    fn wait_for_readers(&self) {
        let older = 1..self.db.inner.latest_sequence_number();
        let property = "rocksdb.oldest-snapshot-sequence";
        while older.contains(&self.db.property(keys::LOG, property)) {
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    fn ends(&self, name: &str) -> Vec<Vec<u8>> {
        let files = self.db.last_level(name).into_iter();
        files.filter_map(|file| file.end_key).collect()
    }

    fn set(&self, name: &str, option: &str, bytes: u64) {
        let family = self.db.family(name);
        let set = [(option, bytes.to_string())];
        let set = set
            .each_ref()
            .map(|(option, value)| (*option, value.as_str()));
        if let Err(error) = self.db.inner.set_options_cf(&family, &set) {
            tracing::warn!(%error, name, option, bytes, "failed to set a RocksDB column family option");
        }
    }

    /// Files of the last level in which nothing lives go unread: damage in them matters to nobody. Their levels are
    /// disjoint, and what says that their rows are deleted is newer than they are.
    fn drop_dead_files(&self, name: &str) {
        let family = self.db.family(name);
        for file in self.db.last_level(name) {
            let (Some(from), Some(to)) = (&file.start_key, &file.end_key) else {
                continue;
            };
            let mut options = ReadOptions::default();
            options.set_iterate_upper_bound([to.as_slice(), &[0]].concat());
            let mut rows = self.db.inner.raw_iterator_cf_opt(&family, options);
            rows.seek(from);
            if rows.valid() || rows.status().is_err() {
                continue;
            }
            drop(rows);
            let upper = self.db.above_last_level(name).into_iter();
            let upper = upper.filter_map(|file| Some((file.level, file.start_key?, file.end_key?)));
            if revives_rows(&Vec::from_iter(upper), from, to) {
                continue;
            }
            match self.db.inner.delete_file_in_range_cf(&family, from, to) {
                Ok(()) => tracing::info!(
                    file = file.name,
                    "dropped an SST file that held only deleted data"
                ),
                Err(error) => {
                    tracing::warn!(%error, file = file.name, "failed to drop an SST file that holds only deleted data")
                }
            }
        }
    }
}

/// RocksDB deletes the files within a range in every level. One of them can have the tombstones for a deeper one that
/// reaches beyond the range, and so stays. `upper` has the level and the ends of each file above the last level.
fn revives_rows(upper: &[(i32, Vec<u8>, Vec<u8>)], from: &[u8], to: &[u8]) -> bool {
    let overlapping = upper
        .iter()
        .filter(|(_, start, end)| &start[..] <= to && from <= &end[..]);
    let (deleted, kept): (Vec<&_>, Vec<&_>) =
        overlapping.partition(|(_, start, end)| from <= &start[..] && &end[..] <= to);
    deleted
        .iter()
        .any(|(level, ..)| kept.iter().any(|(deeper, ..)| deeper > level))
}

/// What compacting a stretch writes of which nothing lives, at most: what comes from level 0 is compacted with all of the
/// next level, and of the others the files at both ends.
pub(crate) fn stretch_cost(sorted_bytes: u64) -> u64 {
    sorted_bytes.min(LEVEL_BYTES) + 2 * piece_bytes(sorted_bytes)
}

/// `None` while the family is too small for it to matter.
fn level_bytes(sorted_bytes: u64, flushed_bytes: u64, stored_bytes: u64) -> Option<u64> {
    let flushes = (stored_bytes / flushed_bytes).max(1);
    let level = (LEVEL_FLUSHES * sorted_bytes / flushes).next_power_of_two();
    (flushes >= LEVEL_FLUSHES).then(|| level.clamp(LEVEL_BYTES_MIN, LEVEL_BYTES))
}

fn piece_bytes(sorted_bytes: u64) -> u64 {
    let piece = (sorted_bytes / PIECES).next_power_of_two();
    piece.clamp(PIECE_BYTES_MIN, PIECE_BYTES_MAX)
}

/// All keys, divided behind each of these.
fn pieces(mut ends: Vec<Vec<u8>>) -> Vec<Range> {
    ends.sort();
    ends.pop();
    let mut from = None;
    let mut pieces = Vec::with_capacity(ends.len() + 1);
    for end in ends {
        let next = [end.as_slice(), &[0]].concat();
        pieces.push((from.replace(next), Some(end)));
    }
    pieces.push((from, None));
    pieces
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_not_dropped_with_the_tombstones_of_a_file_that_stays() {
        let file = |level, start: &str, end: &str| (level, start.into(), end.into());
        for (upper, expected) in [
            ([file(4, "c", "d"), file(5, "a", "c")], true),
            ([file(4, "a", "c"), file(5, "c", "d")], false),
            ([file(4, "c", "d"), file(5, "b", "e")], false),
            ([file(4, "c", "d"), file(5, "f", "g")], false),
        ] {
            assert_eq!(revives_rows(&upper, b"b", b"e"), expected, "{upper:?}");
        }
    }

    #[test]
    fn pieces_are_all_keys_and_do_not_overlap() {
        let key = |text: &str| Some(text.as_bytes().to_vec());
        assert_eq!(pieces(Vec::new()), [(None, None)]);
        assert_eq!(pieces(vec![b"a".to_vec()]), [(None, None)]);
        let three = pieces(vec![b"c".to_vec(), b"a".to_vec(), b"b".to_vec()]);
        let expected = [(None, key("a")), (key("a\0"), key("b")), (key("b\0"), None)];
        assert_eq!(three, expected);
    }
}
