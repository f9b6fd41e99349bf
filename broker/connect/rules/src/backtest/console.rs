//! Progress and messages on standard error, which may be closed.

use std::cell::Cell;
use std::fmt::Display;
use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

use ottla_connect_sdk::base::terminal::Escaping;

const TERMINAL_INTERVAL: Duration = Duration::from_millis(250);
const LOG_INTERVAL: Duration = Duration::from_secs(5);
/// The clock is read once in this many records.
const RECORDS_PER_CHECK: u64 = 1024;

pub struct Console {
    is_terminal: bool,
    shown_at: Cell<Instant>,
}

impl Console {
    pub fn new() -> Console {
        Console {
            is_terminal: io::stderr().is_terminal(),
            shown_at: Cell::new(Instant::now()),
        }
    }

    pub fn line(&self, text: impl Display) {
        self.clear();
        let _ = writeln!(Escaping(io::stderr()), "{text}");
    }

    /// Rewrites one line on a terminal. Elsewhere it adds a line every few seconds.
    pub fn progress(&self, verb: &str, records: u64, total: Option<u64>) {
        let (interval, start, end) = match self.is_terminal {
            true => (TERMINAL_INTERVAL, "\r", "\x1b[K"),
            false => (LOG_INTERVAL, "", "\n"),
        };
        if !records.is_multiple_of(RECORDS_PER_CHECK) || self.shown_at.get().elapsed() < interval {
            return;
        }
        self.shown_at.set(Instant::now());
        let share = total.map(|total| format!(" ({}%)", records * 100 / total.max(1)));
        let share = share.unwrap_or_default();
        let _ = write!(io::stderr(), "{start}{verb} {records} records{share}{end}");
    }

    pub fn clear(&self) {
        if self.is_terminal {
            let _ = write!(io::stderr(), "\r\x1b[K");
        }
    }
}

/// Text from a file for a message: shortened, quoted and escaped.
pub fn quoted(text: &str) -> String {
    ottla_sql::value::Datum::text(text).excerpt()
}

/// A duration in the syntax of the options, in the largest unit that is exact.
pub fn duration(ms: i64) -> String {
    let units = [
        ("d", 86_400_000),
        ("h", 3_600_000),
        ("m", 60_000),
        ("s", 1000),
    ];
    let exact = units
        .into_iter()
        .find(|(_, unit)| ms >= *unit && ms % unit == 0);
    let (name, unit) = exact.unwrap_or(("ms", 1));
    format!("{}{name}", ms / unit)
}
