//! Starts to load records into the page cache, so that the disk works on all of them at once.

use std::ops::Range;

use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use nix::sys::resource::{UsageWho, getrusage};

use super::{Reader, Record, Reference};

/// Linux cuts longer requests to the disk's read-ahead size, which can be this small.
const PREFETCH_BYTES: u64 = 128 << 10;
pub(super) const PAGE_BYTES: u64 = 4 << 10;

impl Reader<'_> {
    /// A later read reports any error.
    pub(crate) fn prefetch(&mut self, lists: &[&[Record]]) {
        let (mut cold, mut before) = (Vec::new(), None);
        // Advice for cached pages is not free. If one of a list's last pages is cached, its others probably are.
        for records in lists {
            let Some((within, byte)) = probe(records) else {
                continue;
            };
            let blocks = before.unwrap_or_else(blocks_read);
            self.advise(within, byte..byte + 1);
            if *before.insert(blocks_read()) > blocks {
                cold.extend_from_slice(records);
            }
        }
        cold.sort_unstable_by_key(|(_, reference)| (reference.file, reference.offset));
        for run in runs(&cold) {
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
}

/// Splits records into those that are adjacent in a file.
fn runs(records: &[Record]) -> impl DoubleEndedIterator<Item = &[Record]> {
    records.chunk_by(|a, b| a.1.is_followed_by(&b.1))
}

fn extent(run: &[Record]) -> Range<u64> {
    run[0].1.record().start..run[run.len() - 1].1.record().end
}

/// A byte in the last quarter of these records, in a page that has only these if there is one. A read of another
/// partition can have cached a page that they share.
pub(super) fn probe(records: &[Record]) -> Option<(&Reference, u64)> {
    let last = &records.last()?.1;
    let inner = runs(&records[records.len() * 3 / 4..])
        .rev()
        .find_map(|run| {
            let Range { start, end } = extent(run);
            let page = (end / PAGE_BYTES).checked_sub(1)? * PAGE_BYTES;
            (page >= start).then_some((&run[0].1, page))
        });
    inner.or(Some((last, last.record().end - 1)))
}

/// The blocks that this thread has requested from disks.
pub(super) fn blocks_read() -> i64 {
    getrusage(UsageWho::RUSAGE_THREAD).map_or(0, |usage| usage.block_reads())
}
