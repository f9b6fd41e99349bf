//! Decides for every sink whether a rejected record is skipped.
//!
//! A sink retries what is transient, shrinks a batch that is too slow or too large ([`BatchSize`]), and narrows a
//! rejection down to single records. It skips those only if [`Policy::judge`] says so.

use std::collections::HashMap;

use ottla_connect::config::Settings;

pub const LIMIT_KEY: &str = "ottla.max.consecutive.rejections";

/// An error is rare if fewer than one in this many records have it.
const RARE: usize = 50;

/// Records can name their destinations, so beyond this number the shorter streaks are forgotten.
const STREAKS_MAX: usize = 1000;

/// Successes of full batches after which a reduced size doubles. Each failure of a doubled size doubles the number.
const GROW_AFTER: u32 = 16;
const GROW_AFTER_MAX: u32 = 1024;

/// What an error says about its cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Suspect {
    /// The record's content, such as a value out of range.
    Record,
    /// The record, or something that may yet change, such as a parent row that has not arrived.
    Either,
    /// The table or index, such as a missing partition or a reached field limit.
    Destination,
}

/// A rejected record, and what else has failed around it.
#[derive(Clone, Copy, Debug)]
pub struct Rejection {
    pub suspect: Suspect,
    /// How often the record has been sent again.
    pub retries: u32,
    /// Records that have failed alike, including this one: its [streak](Streaks). For [`Suspect::Either`], the number of
    /// waiting records with the same error if that is larger.
    pub alike: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Send the record again after a backoff.
    Retry,
    /// The destination is at fault. Skip none of the records that have failed alike, and show [`Policy::explain`].
    Stop,
    /// The record is bad, and `errors.tolerance` applies.
    Skip,
}

#[derive(Clone, Copy, Debug)]
pub struct Policy {
    /// With zero, the destination is never blamed.
    pub limit: usize,
    /// Retries of a record that may not be at fault.
    pub retries: u32,
}

impl Policy {
    pub fn of(settings: &Settings, retries: u32) -> Policy {
        let limit = settings.long(LIMIT_KEY) as usize;
        Policy { limit, retries }
    }

    pub fn judge(&self, rejection: Rejection) -> Decision {
        let is_many = rejection.alike >= self.limit;
        if self.limit > 0 && (is_many || rejection.suspect == Suspect::Destination) {
            Decision::Stop
        } else if rejection.suspect != Suspect::Record && rejection.retries < self.retries {
            Decision::Retry
        } else {
            Decision::Skip
        }
    }

    /// The reason for a [`Decision::Stop`], and its remedy.
    pub fn explain(&self, destination: &str, rejection: Rejection, error: &str) -> String {
        match rejection.suspect {
            Suspect::Destination => format!(
                "{destination} cannot accept a record in its current state, so the record is not skipped. \
                 Fix it, or set {LIMIT_KEY}=0 to treat such records as bad. The error: {error}"
            ),
            Suspect::Record | Suspect::Either => format!(
                "{destination} has rejected {} records alike, so the cause is probably not in the records, \
                 and no more are skipped. Fix it, or raise {LIMIT_KEY}. The last error: {error}",
                rejection.alike
            ),
        }
    }
}

/// Scattered records with a rare error say nothing about the destination, however many of them a large batch has.
pub fn is_rare(alike: usize, records: usize) -> bool {
    alike * RARE < records
}

/// Records that are most of a batch count as one streak, although a few others between them are accepted.
pub fn is_dominant(alike: usize, records: usize) -> bool {
    alike * 4 > records * 3
}

/// The records that each table or index has rejected since it last accepted one. A retry must not count a record
/// again, so count an attempt in a clone, and keep the clone once its records are written or skipped.
#[derive(Clone, Debug, Default)]
pub struct Streaks(HashMap<String, usize>);

impl Streaks {
    pub fn accepted(&mut self, destination: &str) {
        if !self.0.is_empty() {
            self.0.remove(destination);
        }
    }

    /// Returns the length of the streak.
    pub fn rejected(&mut self, destination: &str) -> usize {
        if self.0.len() > STREAKS_MAX {
            let mut lengths = Vec::from_iter(self.0.values().copied());
            let median = *lengths.select_nth_unstable(STREAKS_MAX / 2).1;
            self.0.retain(|_, length| *length > median);
        }
        let streak = self.0.entry(destination.to_owned()).or_default();
        *streak += 1;
        *streak
    }
}

/// The number of records that a request may have. It halves after a timeout and recovers slowly.
#[derive(Clone, Copy, Debug)]
pub struct BatchSize {
    configured: usize,
    current: usize,
    successes: u32,
    grow_after: u32,
    has_grown: bool,
}

impl BatchSize {
    pub fn new(configured: usize) -> BatchSize {
        let configured = configured.max(1);
        BatchSize {
            configured,
            current: configured,
            successes: 0,
            grow_after: GROW_AFTER,
            has_grown: false,
        }
    }

    pub fn get(&self) -> usize {
        self.current
    }

    /// A request with so many records took too long, or was too large.
    pub fn shrink(&mut self, records: usize) {
        self.current = self.current.min(records / 2).max(1);
        self.successes = 0;
        if std::mem::take(&mut self.has_grown) {
            self.grow_after = GROW_AFTER_MAX.min(self.grow_after * 2);
        }
    }

    pub fn succeeded(&mut self, records: usize) {
        self.successes += u32::from(records >= self.current);
        if self.successes >= self.grow_after {
            if std::mem::replace(&mut self.has_grown, true) {
                self.grow_after = GROW_AFTER;
            }
            self.current = self.current.saturating_mul(2).min(self.configured);
            self.successes = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_is_skipped_only_after_the_other_causes_are_excluded() {
        for (limit, suspect, retries, alike, expected) in [
            (100, Suspect::Record, 0, 99, Decision::Skip),
            (100, Suspect::Record, 0, 100, Decision::Stop),
            (100, Suspect::Either, 2, 1, Decision::Retry),
            (100, Suspect::Either, 3, 99, Decision::Skip),
            (100, Suspect::Either, 3, 100, Decision::Stop),
            (100, Suspect::Destination, 1000, 1, Decision::Stop),
            (0, Suspect::Record, 0, 5000, Decision::Skip),
            (0, Suspect::Destination, 2, 1, Decision::Retry),
            (0, Suspect::Destination, 3, 1, Decision::Skip),
        ] {
            let rejection = Rejection {
                suspect,
                retries,
                alike,
            };
            let policy = Policy { limit, retries: 3 };
            assert_eq!(policy.judge(rejection), expected, "{limit} {rejection:?}");
        }
    }

    #[test]
    fn a_healthy_table_does_not_end_the_streak_of_another() {
        let mut streaks = Streaks::default();
        assert_eq!(streaks.rejected("orders"), 1);
        streaks.accepted("customers");
        assert_eq!(streaks.rejected("orders"), 2);
        streaks.accepted("orders");
        assert_eq!(streaks.rejected("orders"), 1);
    }

    #[test]
    fn many_names_do_not_displace_a_long_streak() {
        let mut streaks = Streaks::default();
        for n in 1..=3 * STREAKS_MAX {
            assert_eq!(streaks.rejected("orders"), n);
            streaks.rejected(&n.to_string());
            assert!(streaks.0.len() <= STREAKS_MAX + 1);
        }
    }

    #[test]
    fn a_size_that_always_fails_is_tried_less_and_less() {
        let (mut size, mut failures) = (BatchSize::new(100), 0);
        for _ in 0..2000 {
            if size.get() > 20 {
                failures += 1;
                size.shrink(size.get());
            } else {
                size.succeeded(size.get());
            }
        }
        assert_eq!((size.get(), failures), (12, 9));
    }

    #[test]
    fn a_batch_size_halves_and_recovers() {
        let mut size = BatchSize::new(500);
        size.shrink(40);
        size.shrink(500);
        assert_eq!(size.get(), 20);
        (0..100).for_each(|_| size.succeeded(19));
        assert_eq!(size.get(), 20, "small batches prove nothing");
        size.shrink(1);
        assert_eq!(size.get(), 1);
        (0..GROW_AFTER * 10).for_each(|_| size.succeeded(size.get()));
        assert_eq!(size.get(), 500);
    }
}
