//! Token buckets that can go into debt. A client is throttled for as long as its quota needs to pay the debt.

use std::collections::HashMap;
use std::time::Duration;

use tokio::time::Instant;

use super::{Kind, Quota};

/// A bucket that is unused for this long is forgotten.
const EXPIRY: Duration = Duration::from_secs(3600);
/// The shortest interval between two searches for buckets to evict.
const EVICTION_INTERVAL: Duration = Duration::from_secs(1);

/// The bounds of a bucket, as the time in which its quota earns them.
#[derive(Clone, Copy, Debug)]
pub struct Policy {
    /// The credit of a new bucket.
    pub initial: Duration,
    pub max_credit: Duration,
    pub max_debt: Duration,
}

struct Bucket {
    /// Negative in debt.
    balance: f64,
    rate: f64,
    used: Instant,
    /// From then on the bucket has at least the credit of a new one, so evicting it forgives nothing.
    recovered: Instant,
}

pub struct Buckets {
    buckets: HashMap<u64, Bucket>,
    /// For the clients that find no room, by kind and rate. The configured quotas bound their number.
    shared: HashMap<(Kind, u64), Bucket>,
    capacity: usize,
    evicted: Option<Instant>,
}

impl Buckets {
    pub fn new(capacity: usize) -> Buckets {
        Buckets {
            buckets: HashMap::new(),
            shared: HashMap::new(),
            capacity,
            evicted: None,
        }
    }

    pub fn count(&self) -> usize {
        self.buckets.len()
    }

    /// Whether the quota has a bucket of its own or can get one. If not, it shares one with others of its rate.
    pub fn make_room(&mut self, quota: Quota, now: Instant) -> bool {
        if self.count() < self.capacity || self.buckets.contains_key(&quota.bucket) {
            return true;
        }
        if self.evicted.is_none_or(|at| now >= at + EVICTION_INTERVAL) {
            self.evicted = Some(now);
            self.buckets.retain(|_, bucket| bucket.recovered > now);
        }
        self.count() < self.capacity
    }

    /// Takes `amount` out of the quota's bucket, or puts it back if it is negative. Returns the debt, as the time that
    /// the quota needs to pay it.
    pub fn charge(
        &mut self,
        kind: Kind,
        quota: Quota,
        policy: Policy,
        amount: f64,
        now: Instant,
    ) -> Duration {
        let rate = quota.rate;
        let earned = |time: Duration| rate * time.as_secs_f64();
        // The cast saturates, which extreme rates need.
        let time = |amount: f64| Duration::from_micros((amount / rate * 1e6) as u64);
        let new = Bucket {
            balance: earned(policy.initial),
            rate,
            used: now,
            recovered: now,
        };
        let bucket = match self.make_room(quota, now) {
            true => self.buckets.entry(quota.bucket).or_insert(new),
            false => self.shared.entry((kind, rate.to_bits())).or_insert(new),
        };
        // Lowering a quota must not lengthen the wait for what was used under the old one.
        if rate < bucket.rate {
            bucket.balance *= rate / bucket.rate;
        }
        let refilled = (bucket.balance + earned(now - bucket.used)).min(earned(policy.max_credit));
        bucket.balance = (refilled - amount).max(-earned(policy.max_debt));
        (bucket.rate, bucket.used) = (rate, now);
        bucket.recovered = now + time(earned(policy.initial) - bucket.balance).min(EXPIRY);
        time(-bucket.balance).min(policy.max_debt)
    }

    /// Forgets the buckets that have not been used for an hour.
    pub fn expire(&mut self, now: Instant) {
        self.buckets.retain(|_, bucket| now < bucket.used + EXPIRY);
        self.shared.retain(|_, bucket| now < bucket.used + EXPIRY);
        self.buckets.shrink_to_fit();
    }
}
