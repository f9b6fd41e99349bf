//! Request and topic counters. Hot path: each update is an atomic addition.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::base::quantiles::Quantiles;

/// Kafka's error codes begin at -1. What is above them counts as the highest.
const ERROR_CODES: usize = 160;

/// Of one API.
pub struct RequestCounts {
    pub requests: AtomicU64,
    pub answers: AtomicU64,
    pub total_micros: AtomicU64,
    pub recent: Quantiles,
    errors: [AtomicU64; ERROR_CODES],
}

impl Default for RequestCounts {
    fn default() -> Self {
        Self::new()
    }
}

impl RequestCounts {
    pub const fn new() -> RequestCounts {
        RequestCounts {
            requests: AtomicU64::new(0),
            answers: AtomicU64::new(0),
            total_micros: AtomicU64::new(0),
            recent: Quantiles::new(),
            errors: [const { AtomicU64::new(0) }; ERROR_CODES],
        }
    }

    pub fn asked(&self) {
        self.requests.fetch_add(1, Ordering::Relaxed);
    }

    /// From the last byte of a request to the last of its answer.
    pub fn answered(&self, took: Duration) {
        self.answers.fetch_add(1, Ordering::Relaxed);
        let micros = took.as_micros() as u64;
        self.total_micros.fetch_add(micros, Ordering::Relaxed);
        self.recent.record(took);
    }

    /// One partition's error code, if it is one.
    pub fn outcome(&self, error_code: i16) {
        if error_code != 0 {
            let at = usize::try_from(error_code.saturating_add(1)).unwrap_or(0);
            self.errors[at.min(ERROR_CODES - 1)].fetch_add(1, Ordering::Relaxed);
        }
    }

    pub fn errors(&self) -> impl Iterator<Item = (i16, u64)> {
        let counts = self.errors.iter().map(|n| n.load(Ordering::Relaxed));
        (-1..).zip(counts).filter(|(_, count)| *count > 0)
    }
}

/// Of one topic, or of all.
#[derive(Default)]
pub struct TopicCounts {
    pub bytes_in: AtomicU64,
    pub messages_in: AtomicU64,
    pub bytes_out: AtomicU64,
}

impl TopicCounts {
    pub fn add_in(&self, bytes: usize, messages: i32) {
        let messages = u64::try_from(messages).unwrap_or(0);
        self.bytes_in.fetch_add(bytes as u64, Ordering::Relaxed);
        self.messages_in.fetch_add(messages, Ordering::Relaxed);
    }

    pub fn add_out(&self, bytes: usize) {
        self.bytes_out.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_code_has_a_place() {
        let counts = RequestCounts::new();
        for code in [0, -1, 3, 3, i16::MAX, i16::MIN] {
            counts.outcome(code.max(-2));
        }
        let seen: Vec<_> = counts.errors().collect();
        assert_eq!(seen, [(-1, 2), (3, 2), (ERROR_CODES as i16 - 2, 1)]);
    }
}
