//! Reports progress on stderr: one redrawn line on a terminal, and a line every ten seconds elsewhere.

use std::io::{self, IsTerminal, Write};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use ottla_base::progress::size;

#[derive(Default)]
pub struct Progress {
    partitions: u64,
    /// The offsets between the bounds of all partitions, on both sides.
    offsets: u64,
    finished: AtomicU64,
    passed: AtomicU64,
    bytes: AtomicU64,
}

impl Progress {
    pub fn new(partitions: u64, offsets: u64) -> Progress {
        Progress {
            partitions,
            offsets,
            ..Progress::default()
        }
    }

    pub fn fetched(&self, bytes: u64) {
        self.bytes.fetch_add(bytes, Relaxed);
    }

    pub fn passed(&self, offsets: u64) {
        self.passed.fetch_add(offsets, Relaxed);
    }

    pub fn finished_partition(&self) {
        self.finished.fetch_add(1, Relaxed);
    }

    /// Shows the progress until `work` ends.
    pub async fn show<T>(&self, work: impl Future<Output = T>) -> T {
        let is_terminal = io::stderr().is_terminal();
        let (period, start, end) = match is_terminal {
            true => (Duration::from_millis(200), "\r", "\x1b[K"),
            false => (Duration::from_secs(10), "", "\n"),
        };
        let draw = || drop(write!(io::stderr(), "{start}{}{end}", self.line()));
        let redraw = async {
            loop {
                tokio::time::sleep(period).await;
                draw();
            }
        };
        let result = tokio::select! {
            result = work => result,
            never = redraw => never,
        };
        draw();
        if is_terminal {
            let _ = writeln!(io::stderr());
        }
        result
    }

    fn line(&self) -> String {
        let passed = u128::from(self.passed.load(Relaxed)) * 100;
        let percent = passed
            .checked_div(self.offsets.into())
            .unwrap_or(100)
            .min(100);
        format!(
            "Compared {} of {} partitions, {percent}% of the offsets, {} read",
            self.finished.load(Relaxed),
            self.partitions,
            size(self.bytes.load(Relaxed))
        )
    }
}
