//! Which events of a key a row reads. The engine confirms the choice by computing the row from them.

use std::ops::Range;

use ottla_sql::engine::{Event, Rule};
use ottla_sql::plan::{Frame, OverCall, Stage, WindowKind};

pub struct Reads {
    /// For each event, whether the row reads it.
    pub is_read: Vec<bool>,
    /// The engine needs the events from this position on.
    pub first: usize,
    /// No event before this time can change the result.
    pub since: i64,
}

/// The order of a key's events in the engine.
pub fn order(event: &Event) -> (i64, i64, i32, i64) {
    let origin = event.origin();
    (
        event.time(),
        origin.timestamp,
        origin.partition,
        origin.offset,
    )
}

/// Whether the row of `last` can read `event`, whatever other events there are.
pub fn can_read(rule: &Rule, last: &Event, event: &Event) -> bool {
    let history = rule.plan().history;
    let is_recent = event.time() >= last.time().saturating_sub(history.millis);
    event.key() == last.key()
        && match &rule.plan().stage {
            None => false,
            Some(Stage::Over(_)) => {
                let is_peer = rule.waits_for_watermark() && event.time() == last.time();
                (is_recent || history.rows > 0) && (is_peer || order(event) <= order(last))
            }
            // A window's row names its latest event.
            Some(Stage::Window(window)) => {
                (is_recent || matches!(window.kind, WindowKind::Session { .. }))
                    && (event.time(), event.origin()) <= (last.time(), last.origin())
            }
        }
}

/// `times` are those of the ordered events that pass [`can_read`], and `position` is that of the row's own event. For HOP,
/// the result covers all windows of that event.
pub fn reads(rule: &Rule, times: &[i64], position: usize) -> Reads {
    let time = times[position];
    let first_at = |time: i64| times.partition_point(|other| *other < time);
    let from = |since: i64| (first_at(since)..times.len(), since);
    let rows = |start: u64, end: u64| {
        let back = |rows: u64| usize::try_from(rows).unwrap_or(usize::MAX);
        let oldest = time.saturating_sub(rule.settings().ttl_ms);
        let first = position.checked_sub(back(start));
        (
            first.unwrap_or(0).max(first_at(oldest))..(position + 1).saturating_sub(back(end)),
            first.map_or(oldest, |first| times[first].max(oldest)),
        )
    };
    let of_call = |call: &OverCall| match call {
        OverCall::Lag { offset, .. } => rows(*offset, *offset),
        OverCall::Aggregate { frame, .. } => match *frame {
            Frame::Rows { start, end } => rows(start, end),
            Frame::Range { start, end } => {
                let since = time.saturating_sub(start);
                (
                    first_at(since)..first_at(time.saturating_sub(end - 1)),
                    since,
                )
            }
        },
    };
    let frames: Vec<(Range<usize>, i64)> = match &rule.plan().stage {
        None => Vec::new(),
        Some(Stage::Over(over)) => over.calls.iter().map(of_call).collect(),
        Some(Stage::Window(window)) => vec![match window.kind {
            WindowKind::Tumble { size, .. } | WindowKind::Hop { size, .. } => {
                from(rule.completion(time).0.saturating_sub(size))
            }
            WindowKind::Session { gap } => {
                let start = (1..=position).rfind(|&index| times[index] - times[index - 1] > gap);
                from(times[start.unwrap_or(0)].saturating_sub(gap))
            }
        }],
    };
    let mut reads = Reads {
        is_read: vec![false; times.len()],
        first: position,
        since: time,
    };
    reads.is_read[position] = true;
    for (frame, since) in frames {
        reads.first = reads.first.min(frame.start);
        reads.since = reads.since.min(since);
        frame.for_each(|index| reads.is_read[index] = true);
    }
    reads
}
