//! The rules about consumer groups, whose members may come and go: what was committed stays, and two members never own
//! one partition. A group's members begin where it has committed, so offsets only rise.

use std::collections::{BTreeMap, BTreeSet};

use super::{Findings, Rule, Summary};
use crate::history::{Event, History, Nanos};

#[derive(Default)]
struct Committed {
    /// What, and when each time.
    sent: BTreeMap<i64, Vec<Nanos>>,
    /// When, and what.
    acked: Vec<(Nanos, i64)>,
    read: Vec<Look>,
}

struct Look {
    asked_at: Nanos,
    answered_at: Nanos,
    /// -1 is none.
    offset: i64,
}

pub(super) fn check(history: &History, summary: &mut Summary, found: &mut Findings) {
    let mut groups: BTreeMap<(&str, i32), Committed> = BTreeMap::new();
    let mut owners: BTreeMap<(&str, i32, i32), &str> = BTreeMap::new();
    for event in &history.events {
        match event {
            Event::CommitSent {
                group,
                partition,
                offset,
                at,
            } => {
                let commits = groups.entry((group, *partition)).or_default();
                commits.sent.entry(*offset).or_default().push(*at);
            }
            Event::CommitAcked {
                group,
                partition,
                offset,
                at,
            } => {
                let commits = groups.entry((group, *partition)).or_default();
                commits.acked.push((*at, *offset));
            }
            Event::CommitRead {
                group,
                partition,
                offset,
                asked_at,
                answered_at,
            } => {
                let commits = groups.entry((group, *partition)).or_default();
                commits.read.push(Look {
                    asked_at: *asked_at,
                    answered_at: *answered_at,
                    offset: *offset,
                });
            }
            Event::Owns {
                group,
                generation,
                partition,
                member,
            } => {
                let first = owners.entry((group, *generation, *partition));
                let first = *first.or_insert(member);
                if first != member {
                    found.add(Rule::GroupSplit, || {
                        format!(
                            "{first} and {member} own partition {partition} of {group} in generation {generation}"
                        )
                    });
                }
            }
            _ => {}
        }
    }
    let generations = owners
        .keys()
        .map(|(group, generation, _)| (group, generation));
    summary.generations = generations.collect::<BTreeSet<_>>().len() as u64;
    for ((group, partition), committed) in &groups {
        let mut add = |text: String| {
            found.add(Rule::OffsetRegress, || {
                format!("group {group} partition {partition}: {text}")
            });
        };
        committed.check(&mut add);
    }
}

/// double-ownership. The coordinator counted a member as the owner from before `received_at` until after
/// `confirmed_at`. Two such periods conflict if neither can have ended before the other began. A member that was
/// fenced without knowing it has no successful heartbeat afterwards, so it causes no violation.
pub(super) fn check_ownership(history: &History, summary: &mut Summary, found: &mut Findings) {
    let mut periods: BTreeMap<_, Vec<(&String, Nanos, Nanos)>> = BTreeMap::new();
    for event in &history.events {
        let Event::Held {
            group,
            member,
            partition,
            received_at,
            confirmed_at,
        } = event
        else {
            continue;
        };
        summary.assignments += 1;
        let others = periods.entry((group, partition)).or_default();
        let mut rivals = others.iter();
        if let Some(rival) = rivals.find(|(_, from, to)| to > received_at && confirmed_at > from) {
            found.add(Rule::DoubleOwnership, || {
                format!("{event:?} overlaps {rival:?}")
            });
        }
        others.push((member, *received_at, *confirmed_at));
    }
}

impl Committed {
    fn check(&self, add: &mut dyn FnMut(String)) {
        let acked = Highest::of(self.acked.iter().copied());
        let shown = Highest::of(self.read.iter().map(|look| (look.answered_at, look.offset)));
        for look in &self.read {
            let offset = look.offset;
            let least = acked.by(look.asked_at).max(shown.by(look.asked_at));
            if let Some(least) = least
                && offset < least
                && !self.may_come_after(offset, least)
            {
                add(format!("{offset} is committed, {least} was before"));
            }
            if offset != -1 && !self.sent.contains_key(&offset) {
                add(format!("{offset} is committed, which nobody sent"));
            }
        }
        // An acknowledged commit that nobody looked at afterwards proves nothing.
        let last_look = self.read.iter().map(|look| look.asked_at).max();
        if let Some((at, offset)) = self.acked.iter().max()
            && last_look.is_none_or(|look| look < *at)
        {
            add(format!("the commit of {offset} was never read back"));
        }
    }

    /// One that was never answered may still be on its way when its client has long gone on; but once it was shown it has
    /// arrived, and comes again only if it is sent again.
    fn may_come_after(&self, offset: i64, higher: i64) -> bool {
        if offset == -1 || self.acked.iter().any(|(_, acked)| *acked == offset) {
            return false;
        }
        let sent = |offset| self.sent.get(&offset).into_iter().flatten();
        let Some(gone_on) = sent(higher).next() else {
            return false;
        };
        let shown = self.read.iter().filter(|look| look.offset == offset);
        let before = shown.filter(|look| look.answered_at <= *gone_on);
        let arrived = before.map(|look| look.answered_at).min();
        arrived.is_none_or(|arrived| sent(offset).any(|at| *at > arrived))
    }
}

/// The highest offset that was seen by a time.
struct Highest(Vec<(Nanos, i64)>);

impl Highest {
    fn of(seen: impl Iterator<Item = (Nanos, i64)>) -> Highest {
        let mut all: Vec<_> = seen.collect();
        all.sort_unstable();
        let mut highest = i64::MIN;
        for (_, offset) in &mut all {
            highest = highest.max(*offset);
            *offset = highest;
        }
        Highest(all)
    }

    fn by(&self, time: Nanos) -> Option<i64> {
        let before = self.0.partition_point(|(at, _)| *at <= time);
        Some(self.0[before.checked_sub(1)?].1)
    }
}
