//! The rules that span a restore from snapshots.
//!
//! Old transactions may be lost, wholly or in part. But none becomes visible unless its producer asked to commit it,
//! and a record that was read before the first snapshot stays readable. All other rules apply to each side alone.

use std::collections::{BTreeMap, BTreeSet};

use super::{Findings, Rule, Summary, transactions};
use crate::history::{Event, History, Nanos, Seen, ShareEvent, TxnEvent, TxnId};

fn transactional(events: &[Event]) -> impl Iterator<Item = &TxnEvent> {
    events.iter().filter_map(|event| match event {
        Event::Transaction(event) => Some(event),
        _ => None,
    })
}

/// Returns the history after the restore, without the old records and offsets. `None` if there was no restore.
pub(super) fn check(history: &History, found: &mut Findings) -> Option<History> {
    let mut events = history.events.iter().enumerate();
    let (at, kept_until) = events.find_map(|(at, event)| match event {
        Event::Restored { kept_until } => Some((at, *kept_until)),
        _ => None,
    })?;
    let before = History {
        events: history.events[..at].to_vec(),
    };
    let mut events = history.events[at + 1..].to_vec();
    // The clients were cut off before they could read everything.
    let earlier = super::check(&before).1.into_iter();
    found
        .list
        .extend(earlier.filter(|violation| violation.rule != Rule::Unseen));
    let facts = transactions::check(&before, &mut Summary::default(), &mut Findings::default());

    let mut missing = BTreeMap::new();
    for event in transactional(&before.events) {
        if let TxnEvent::Read(read) = event
            && read.answered_at < kept_until
        {
            missing.extend(
                read.records
                    .iter()
                    .map(|seen| ((read.partition, seen.offset), seen.id)),
            );
        }
    }
    // The groups commit offsets for partition 0.
    let (mut new, mut first_new_offset) = (BTreeSet::new(), i64::MAX);
    for event in transactional(&events) {
        match event {
            TxnEvent::Sent { record, .. } => drop(new.insert(TxnId::of_record(*record))),
            TxnEvent::Written {
                partition: 0,
                offset,
                ..
            } => first_new_offset = first_new_offset.min(*offset),
            _ => {}
        }
    }
    let mut is_new = |reader, partition, seen: &Seen, found: &mut Findings| {
        let is_new = seen
            .id
            .is_some_and(|id| new.contains(&TxnId::of_record(id)));
        if !is_new {
            facts.check_record(reader, partition, seen, (Nanos::MAX, i64::MAX), found);
            missing.remove(&(partition, seen.offset));
        }
        is_new
    };
    for event in &mut events {
        match event {
            Event::Transaction(TxnEvent::Read(read)) => {
                read.records
                    .retain(|seen| is_new(read.reader, read.partition, seen, found));
            }
            Event::Share(ShareEvent::Delivered(got)) => {
                got.records
                    .retain(|(seen, _)| is_new(got.member, got.partition, seen, found));
            }
            Event::Transaction(TxnEvent::OffsetRead { group, offset, .. })
                if !new.contains(&TxnId::of_offset(*offset)) =>
            {
                if *offset > first_new_offset {
                    found.add(Rule::Skipped, || {
                        format!(
                            "{group} is at {offset}, and new records begin at {first_new_offset}"
                        )
                    });
                }
                *offset = -1;
            }
            _ => {}
        }
    }
    for ((partition, offset), id) in missing {
        found.add(Rule::LostWrite, || {
            format!("{id:?} was read at offset {offset} of partition {partition} before the first snapshot")
        });
    }
    Some(History { events })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::CommittedRead;

    fn txn(number: u32) -> TxnId {
        TxnId {
            producer: 1,
            number,
        }
    }

    /// Transaction N writes offset N.
    fn write(number: u32) -> [TxnEvent; 2] {
        let (record, partition, offset) = (txn(number).record(0), 0, number.into());
        [
            TxnEvent::Sent { record, partition },
            TxnEvent::Written {
                record,
                partition,
                offset,
            },
        ]
    }

    fn read(numbers: &[u32]) -> TxnEvent {
        let seen = |n: &u32| Seen {
            offset: (*n).into(),
            id: Some(txn(*n).record(0)),
        };
        TxnEvent::Read(CommittedRead {
            answered_at: 5,
            last_stable_offset: 9,
            high_watermark: 9,
            records: numbers.iter().map(seen).collect(),
            ..CommittedRead::default()
        })
    }

    /// Before the restore, transaction 1 commits and is read, and 2 stays open. 3 follows the restore.
    fn rules(kept_until: Nanos, visible: &[u32], offset: i64) -> Vec<Rule> {
        let commit = TxnEvent::CommitSent { txn: txn(1), at: 1 };
        let before = [write(1), write(2), [commit, read(&[1])]].concat();
        let offset = TxnEvent::OffsetRead {
            group: "g".to_owned(),
            offset,
            asked_at: 20,
            answered_at: 20,
        };
        let after = [write(3), [read(visible), offset]].concat();
        let mut events: Vec<_> = before.into_iter().map(Event::Transaction).collect();
        events.push(Event::Restored { kept_until });
        events.extend(after.into_iter().map(Event::Transaction));
        let mut found = Findings::default();
        check(&History { events }, &mut found).unwrap();
        found.list.iter().map(|violation| violation.rule).collect()
    }

    #[test]
    fn each_violation_is_found() {
        assert_eq!(rules(10, &[1], 3), []);
        assert_eq!(rules(4, &[], 3), []);
        assert_eq!(rules(10, &[], 3), [Rule::LostWrite]);
        assert_eq!(rules(10, &[1, 2], 3), [Rule::AbortedRead]);
        assert_eq!(rules(10, &[1], 4), [Rule::Skipped]);
    }
}
