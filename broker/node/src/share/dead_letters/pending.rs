//! The led partitions that have pending dead letters after a failure, whether or not they are open.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use uuid::Uuid;

use crate::share::partition::Key;

/// Shorter failures, as during a leader election, are not reported.
const REPORT_AFTER_MS: i64 = 2_000;

/// Why dead letters cannot be written.
#[derive(Clone)]
pub(crate) struct Blocked {
    pub cause: Arc<str>,
    pub remedy: &'static str,
}

impl Blocked {
    pub(super) fn new(cause: String, remedy: &'static str) -> Blocked {
        let cause = cause.into();
        Blocked { cause, remedy }
    }
}

struct Failing {
    blocked: Blocked,
    since_ms: i64,
    is_reported: bool,
}

/// The blocked partitions of one group in one topic, and the cause of the first.
pub(crate) struct Stall {
    pub indexes: Vec<i32>,
    pub since_ms: i64,
    pub blocked: Blocked,
}

/// Smaller than the stored state of the same partitions, which has a limit.
#[derive(Default)]
pub(crate) struct Pending(Mutex<BTreeMap<Key, Option<Failing>>>);

impl Pending {
    fn entries(&self) -> MutexGuard<'_, BTreeMap<Key, Option<Failing>>> {
        self.0.lock().expect("never poisoned")
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries().is_empty()
    }

    pub(super) fn contains(&self, key: &Key) -> bool {
        self.entries().contains_key(key)
    }

    pub(in crate::share) fn remember(&self, key: &Key) {
        self.entries().entry(key.clone()).or_default();
    }

    pub(in crate::share) fn forget(&self, key: &Key) {
        self.entries().remove(key);
    }

    pub(super) fn retain(&self, keep: impl Fn(&Key) -> bool) {
        self.entries().retain(|key, _| keep(key));
    }

    /// Logs once for each group, until all its partitions have recovered.
    pub(super) fn fail(&self, key: &Key, blocked: Blocked, started_ms: i64, now_ms: i64) {
        let mut entries = self.entries();
        let before = entries.get(key).and_then(Option::as_ref);
        let since_ms = before.map_or(started_ms, |failing| failing.since_ms);
        let is_reported = now_ms - since_ms >= REPORT_AFTER_MS;
        let from = entries.range((key.0.clone(), (Uuid::nil(), 0))..);
        let mut of_group = from.take_while(|((group_id, _), _)| *group_id == key.0);
        if is_reported && !of_group.any(|(_, one)| one.as_ref().is_some_and(|f| f.is_reported)) {
            tracing::warn!(
                group_id = &*key.0,
                "a share group cannot write its dead letters: {}. {}",
                blocked.cause,
                blocked.remedy
            );
        }
        let failing = Failing {
            blocked,
            since_ms,
            is_reported,
        };
        entries.insert(key.clone(), Some(failing));
    }

    /// By group id and topic id.
    pub fn stalls(&self) -> BTreeMap<(Arc<str>, Uuid), Stall> {
        let mut stalls = BTreeMap::new();
        for ((group_id, (topic_id, index)), failing) in self.entries().iter() {
            let Some(failing) = failing.as_ref().filter(|failing| failing.is_reported) else {
                continue;
            };
            let entry = stalls.entry((group_id.clone(), *topic_id));
            let stall = entry.or_insert_with(|| Stall {
                indexes: Vec::new(),
                since_ms: failing.since_ms,
                blocked: failing.blocked.clone(),
            });
            stall.indexes.push(*index);
            stall.since_ms = stall.since_ms.min(failing.since_ms);
        }
        stalls
    }
}
