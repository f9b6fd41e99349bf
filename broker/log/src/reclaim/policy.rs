//! Decides what to reclaim. No I/O. See docs/internals/decisions/0006-disk-space.md for the reasons behind the numbers.

use std::time::Duration;

use ottla_proto::limits::{RECLAIM_BYTES, RECLAIM_SLACK_BYTES, RECLAIM_WAIT_MS};

use crate::health::Pressure;
use crate::lifetime::Class;

/// Work is cheap if it frees this many times what it writes.
const CHEAP: u64 = 8;
/// Live bytes that one step relocates, unless the sweep that ends it is expensive.
const STEP_BYTES: u64 = 64 << 20;
/// A quiet family is flushed whenever the write-ahead logs fill up. Its tiny blob files are merged once it has this many.
const TINY_FILES: u64 = 256;
const TINY_FILE_BYTES: u64 = 1 << 20;

/// The bytes of one column family.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Usage {
    pub class: Class,
    /// SST files: keys, blob references, and batches too small for a blob file.
    pub sorted: u64,
    pub blobs: u64,
    pub blob_files: u64,
    /// The part of `blobs` that no key refers to.
    pub garbage: u64,
    /// Deleted since the last sweep, and for how long.
    pub freed: u64,
    pub waited: Duration,
}

impl Usage {
    pub(crate) fn total(&self) -> u64 {
        self.sorted + self.blobs
    }

    fn dead(&self) -> u64 {
        self.garbage.saturating_add(self.freed).min(self.total())
    }

    pub(crate) fn has_waited(&self) -> bool {
        self.waited >= Duration::from_millis(RECLAIM_WAIT_MS)
    }

    /// `is_over`: the store holds more dead bytes than its allowance.
    pub(crate) fn needs_sweep(&self, is_over: bool, pressure: Pressure) -> bool {
        let (freed, total) = (self.freed, self.total());
        // A sweep rewrites the live part of the SST files.
        let live_share = total.saturating_sub(freed) as f64 / total.max(1) as f64;
        let is_cheap = freed as f64 >= (CHEAP * self.sorted) as f64 * live_share;
        let is_much = freed >= RECLAIM_BYTES + self.blobs / 32;
        let is_late = self.has_waited() && freed >= total / 64;
        freed > 0
            && (pressure == Pressure::Full
                || (is_cheap && (is_much || is_late || pressure == Pressure::Near))
                || (is_over && freed >= total / 9))
    }

    pub(crate) fn has_tiny_files(&self) -> bool {
        self.blob_files >= TINY_FILES + self.total() / TINY_FILE_BYTES
    }
}

/// The dead bytes of the store, and how many it may hold: a quarter of the live bytes, and down to an eighth where
/// batches are small, because their keys and headers count towards the same bound.
pub(crate) fn dead_and_allowed(usages: &[Usage]) -> (u64, u64) {
    let sum = |bytes: fn(&Usage) -> u64| usages.iter().map(bytes).sum::<u64>();
    let dead = sum(Usage::dead);
    let live = sum(Usage::total) - dead;
    let share = (live / 4).saturating_sub(4 * sum(|usage| usage.sorted));
    (dead, RECLAIM_SLACK_BYTES + share.max(live / 8))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BlobFile {
    pub number: u64,
    pub bytes: u64,
    pub garbage: u64,
}

impl BlobFile {
    pub(crate) fn live(&self) -> u64 {
        self.bytes.saturating_sub(self.garbage)
    }

    pub(crate) fn is_tiny(&self) -> bool {
        self.bytes < TINY_FILE_BYTES
    }

    fn is_dead_by(&self, one_in: u64) -> bool {
        self.garbage > 0 && self.garbage >= self.bytes / one_in
    }
}

/// The files worth relocating, emptiest first: enough to free `goal_bytes`, and any others that are cheap.
/// Disk pressure accepts fuller files, and a full disk lifts the goal.
pub(crate) fn worthwhile(
    mut files: Vec<BlobFile>,
    goal_bytes: u64,
    pressure: Pressure,
) -> Vec<BlobFile> {
    let (one_in, goal_bytes) = match pressure {
        Pressure::None => (16, goal_bytes),
        Pressure::Near => (64, goal_bytes),
        Pressure::Full => (1024, u64::MAX),
    };
    let live_share = |file: &BlobFile| file.live() as f64 / file.bytes.max(1) as f64;
    files.sort_by(|a, b| live_share(a).total_cmp(&live_share(b)));
    let mut freed = 0;
    let is_wanted = |file: &BlobFile| {
        let is_needed = freed < goal_bytes && file.is_dead_by(one_in);
        freed += file.garbage;
        is_needed || file.garbage >= CHEAP * file.live()
    };
    files.into_iter().take_while(is_wanted).collect()
}

/// The files that one step relocates. Old files are removed only when the step ends, so its live bytes must fit in
/// `room_bytes`.
pub(crate) fn step(files: Vec<BlobFile>, sorted_bytes: u64, room_bytes: u64) -> Vec<BlobFile> {
    let most = STEP_BYTES.max(CHEAP * sorted_bytes).min(room_bytes / 2);
    let (mut taken, mut bytes) = (Vec::new(), 0);
    for file in files.into_iter().filter(|file| file.live() <= room_bytes) {
        bytes += file.live();
        if bytes > most && !taken.is_empty() {
            break;
        }
        taken.push(file);
    }
    taken
}

/// Bytes that a step frees per byte that it writes.
pub(crate) fn gain(files: &[BlobFile], sorted_bytes: u64) -> f64 {
    let sum = |bytes: fn(&BlobFile) -> u64| files.iter().map(bytes).sum::<u64>();
    sum(|file| file.garbage) as f64 / (sum(BlobFile::live) + sorted_bytes + 1) as f64
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const MB: u64 = 1 << 20;
    const GB: u64 = 1 << 30;

    fn usage(sorted: u64, blobs: u64, freed: u64) -> Usage {
        Usage {
            class: Class::LOG,
            sorted,
            blobs,
            blob_files: blobs / (64 * MB),
            garbage: 0,
            freed,
            waited: Duration::ZERO,
        }
    }

    #[test]
    fn an_expensive_sweep_waits_for_the_bound_or_a_full_disk() {
        assert!(usage(GB / 100, 100 * GB, 4 * GB).needs_sweep(false, Pressure::None));
        let little = usage(GB / 100, 100 * GB, 2 * GB);
        let waited = Duration::from_millis(RECLAIM_WAIT_MS);
        assert!(!little.needs_sweep(false, Pressure::None));
        assert!(little.needs_sweep(false, Pressure::Near));
        assert!(Usage { waited, ..little }.needs_sweep(false, Pressure::None));
        let small_batches = usage(9 * GB, 0, GB);
        assert!(!small_batches.needs_sweep(false, Pressure::Near));
        assert!(small_batches.needs_sweep(true, Pressure::None));
        assert!(!usage(9 * GB, 0, MB).needs_sweep(true, Pressure::None));
        assert!(usage(9 * GB, 0, 1).needs_sweep(false, Pressure::Full));
        assert!(!usage(9 * GB, 0, 0).needs_sweep(true, Pressure::Full));
    }

    fn files(garbage_mb: &[u64]) -> Vec<BlobFile> {
        let file = |(number, garbage): (u64, &u64)| BlobFile {
            number,
            bytes: 64 * MB,
            garbage: garbage * MB,
        };
        (0..).zip(garbage_mb).map(file).collect()
    }

    fn numbers(files: Vec<BlobFile>) -> Vec<u64> {
        files.iter().map(|file| file.number).collect()
    }

    #[test]
    fn the_emptiest_files_go_first_and_only_as_many_as_needed() {
        let chosen =
            |goal, pressure| numbers(worthwhile(files(&[0, 2, 30, 60, 20]), goal, pressure));
        assert_eq!(chosen(0, Pressure::None), [3]);
        assert_eq!(chosen(70 * MB, Pressure::None), [3, 2]);
        assert_eq!(chosen(GB, Pressure::None), [3, 2, 4]);
        assert_eq!(chosen(0, Pressure::Near), [3]);
        assert_eq!(chosen(GB, Pressure::Near), [3, 2, 4, 1]);
        assert_eq!(chosen(0, Pressure::Full), [3, 2, 4, 1]);
    }

    proptest! {
        #[test]
        fn a_step_fits_the_free_space(garbage in prop::collection::vec(0..64u64, 0..20), room in 0..300 * MB) {
            let files = files(&garbage);
            let fits = files.iter().any(|file| file.live() <= room);
            let step = step(files, MB, room);
            prop_assert!(step.iter().map(BlobFile::live).sum::<u64>() <= room);
            prop_assert_eq!(!step.is_empty(), fits);
        }

        /// Without garbage to relocate, only a sweep can bring the store back within its allowance.
        #[test]
        fn some_family_is_swept_while_too_much_is_deleted(
            sizes in prop::collection::vec((0..GB, 0..GB, 0..GB / 2), 1..5),
        ) {
            let usages: Vec<_> = sizes.iter().map(|(sorted, blobs, freed)| usage(*sorted, *blobs, *freed)).collect();
            let (dead, allowed) = dead_and_allowed(&usages);
            prop_assert!(dead <= allowed || usages.iter().any(|usage| usage.needs_sweep(true, Pressure::None)));
        }
    }
}
