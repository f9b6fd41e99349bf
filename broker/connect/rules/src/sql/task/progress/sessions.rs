//! The start of the oldest session or chain that a state depends on. A rebuild must read back to it.

use super::{earlier, unless_max};
use crate::sql::task::formats::checkpoint::Checkpoint;

pub struct Sessions {
    since: Option<i64>,
    /// If a later stage has their rows: the watermark at which `since` is next raised, and its next value.
    next: Option<(i64, Option<i64>)>,
}

impl Sessions {
    pub(super) fn load(stored: &Checkpoint) -> Sessions {
        Sessions {
            since: unless_max(stored.sessions_since),
            next: (stored.next_sessions).map(|(due, since)| (due, unless_max(since))),
        }
    }

    pub(super) fn store(&self, stored: &mut Checkpoint) {
        stored.sessions_since = self.since.unwrap_or(i64::MAX);
        stored.next_sessions = (self.next).map(|(due, since)| (due, since.unwrap_or(i64::MAX)));
    }

    pub fn since(&self) -> Option<i64> {
        self.since
    }

    /// Takes the value of the job or of the offset's mark.
    pub fn take_over(&mut self, since: Option<i64>) {
        self.since = since;
    }

    /// Takes the state's [`State::sessions_since`](ottla_sql::engine::State::sessions_since), and remembers it for at
    /// least `memory_ms`. `watermark` is `None` while a rebuilt state does not have all its sessions yet.
    pub fn observe(&mut self, since: Option<i64>, watermark: Option<i64>, memory_ms: i64) {
        let (due, next) = self.next.unwrap_or((i64::MIN, None));
        let mut next = (due, earlier(next, since));
        if let Some(watermark) = watermark
            // It is due, or an edit has made `memory_ms` shorter than the remaining wait.
            && !(1..=memory_ms).contains(&due.saturating_sub(watermark))
        {
            (self.since, next) = (next.1, (watermark.saturating_add(memory_ms), since));
        }
        self.since = earlier(self.since, since);
        self.next = (memory_ms > 0).then_some(next);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shorter_memory_applies_at_once() {
        let mut sessions = Sessions::load(&Checkpoint::default());
        sessions.observe(Some(7), Some(100), i64::MAX);
        (101..120).for_each(|watermark| sessions.observe(None, Some(watermark), 10));
        assert_eq!(sessions.since(), None);
    }

    #[test]
    fn a_closed_session_is_remembered_while_a_later_stage_can_have_its_row() {
        for (memory_ms, forgotten_at) in [(0, 105), (10, 120)] {
            let mut stored = Checkpoint::default();
            for watermark in 100..140 {
                let mut sessions = Sessions::load(&stored);
                sessions.observe((watermark < 105).then_some(7), Some(watermark), memory_ms);
                sessions.store(&mut stored);
                stored = serde_json::from_slice(&serde_json::to_vec(&stored).unwrap()).unwrap();
                let expected = (watermark < forgotten_at).then_some(7);
                assert_eq!(sessions.since(), expected, "{memory_ms} {watermark}");
            }
        }
    }
}
