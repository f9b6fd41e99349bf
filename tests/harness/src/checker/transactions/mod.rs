//! The rules about transactions.
//!
//! A transaction is committed if its commit was acknowledged, or if a client saw one of its records or its offset.
//! It is aborted if its producer never asked to commit it. Otherwise its outcome is unknown, and nothing is required.

use std::collections::{BTreeMap, BTreeSet};

use super::{Findings, Rule, Summary};
use crate::history::{CommittedRead, Event, History, Id, Nanos, Seen, ShareEvent, TxnEvent, TxnId};

#[derive(Default)]
pub(super) struct Facts<'a> {
    sent: BTreeSet<(i32, Id)>,
    /// The acknowledged record at each partition and offset.
    written: BTreeMap<(i32, i64), Id>,
    commit_sent_at: BTreeMap<TxnId, Nanos>,
    /// When a client first learned that the transaction had committed.
    committed_at: BTreeMap<TxnId, Nanos>,
    /// Transactions of which a record or the offset was read.
    visible: BTreeSet<TxnId>,
    /// For each group, when a transaction's offset was sent and acknowledged.
    offsets: BTreeMap<&'a str, BTreeMap<TxnId, (Nanos, Nanos)>>,
    reads: Vec<&'a CommittedRead>,
}

pub(super) fn check<'a>(
    history: &'a History,
    summary: &mut Summary,
    found: &mut Findings,
) -> Facts<'a> {
    let events = history.events.iter().filter_map(|event| match event {
        Event::Transaction(event) => Some(event),
        _ => None,
    });
    let mut facts = Facts::default();
    for event in events.clone() {
        facts.gather(event, summary, found);
    }
    for event in &history.events {
        if let Event::Share(ShareEvent::Delivered(delivered)) = event {
            for record in delivered.records.iter().filter_map(|(seen, _)| seen.id) {
                facts.see(TxnId::of_record(record), delivered.answered_at);
            }
        }
    }
    let mut drained = BTreeSet::new();
    for event in events {
        match event {
            TxnEvent::Read(read) => facts.check_read(read, found),
            TxnEvent::OffsetRead {
                group,
                offset,
                asked_at,
                answered_at,
            } => facts.check_offset(group, *offset, (*asked_at, *answered_at), found),
            TxnEvent::Drained {
                partition,
                next_offset,
                high_watermark,
            } => {
                drained.insert(*partition);
                match next_offset < high_watermark {
                    true => found.add(Rule::HangingTransaction, || {
                        format!(
                            "partition {partition} is readable to {next_offset} of {high_watermark}"
                        )
                    }),
                    false => facts.expect(*partition, *next_offset..i64::MAX, |_| false, found),
                }
            }
            _ => {}
        }
    }
    let written: BTreeSet<i32> = facts.written.keys().map(|(index, _)| *index).collect();
    for partition in written.difference(&drained) {
        found.add(Rule::Unseen, || {
            format!("partition {partition} of the transactional topic was not read to its end")
        });
    }
    facts.check_last_stable_offsets(found);
    facts
}

impl<'a> Facts<'a> {
    fn gather(&mut self, event: &'a TxnEvent, summary: &mut Summary, found: &mut Findings) {
        match event {
            TxnEvent::Sent { record, partition } => {
                self.sent.insert((*partition, *record));
            }
            TxnEvent::Written {
                record,
                partition,
                offset,
            } => {
                if let Some(other) = self.written.insert((*partition, *offset), *record) {
                    found.add(Rule::InconsistentOffsets, || {
                        format!("partition {partition} offset {offset} was given to {other:?} and {record:?}")
                    });
                }
            }
            TxnEvent::OffsetWritten {
                txn,
                group,
                sent_at,
                answered_at,
            } => {
                let offsets = self.offsets.entry(group).or_default();
                offsets.insert(*txn, (*sent_at, *answered_at));
            }
            TxnEvent::CommitSent { txn, at } => {
                self.commit_sent_at.insert(*txn, *at);
            }
            TxnEvent::Ended { commit: false, .. } => summary.transactions_aborted += 1,
            TxnEvent::Ended { txn, at, .. } => {
                summary.transactions_committed += 1;
                self.learn_of_commit(*txn, *at);
            }
            TxnEvent::Read(read) => {
                self.reads.push(read);
                for record in read.records.iter().filter_map(|seen| seen.id) {
                    self.see(TxnId::of_record(record), read.answered_at);
                }
            }
            TxnEvent::OffsetRead {
                offset: offset @ 0..,
                answered_at,
                ..
            } => self.see(TxnId::of_offset(*offset), *answered_at),
            TxnEvent::Stale {
                is_accepted: true, ..
            } => found.add(Rule::NotFenced, || format!("{event:?}")),
            TxnEvent::OffsetUnstable { .. } => {
                found.add(Rule::HangingTransaction, || format!("{event:?}"));
            }
            TxnEvent::Unexpected { .. } => {
                found.add(Rule::UnexpectedError, || format!("{event:?}"))
            }
            _ => {}
        }
    }

    fn learn_of_commit(&mut self, txn: TxnId, at: Nanos) {
        let first = self.committed_at.entry(txn).or_insert(at);
        *first = at.min(*first);
    }

    fn see(&mut self, txn: TxnId, at: Nanos) {
        if self.commit_sent_at.contains_key(&txn) {
            self.visible.insert(txn);
            self.learn_of_commit(txn, at);
        }
    }

    /// The partition and offset of each record of a committed transaction.
    pub fn committed_offsets(&self) -> impl Iterator<Item = (i32, i64)> {
        let is_committed = |record| self.committed_at.contains_key(&TxnId::of_record(record));
        let written = self.written.iter();
        written.filter_map(move |(at, record)| is_committed(*record).then_some(*at))
    }

    /// Checks a record that a `read_committed` client got. `response` is when it arrived, and its last stable offset.
    pub fn check_record(
        &self,
        reader: u32,
        partition: i32,
        seen: &Seen,
        response: (Nanos, i64),
        found: &mut Findings,
    ) {
        let (answered_at, last_stable_offset) = response;
        let what = || format!("reader {reader} got {seen:?} from partition {partition}");
        let Some(record) = seen.id.filter(|id| self.sent.contains(&(partition, *id))) else {
            return found.add(Rule::Foreign, what);
        };
        match self.commit_sent_at.get(&TxnId::of_record(record)) {
            None => found.add(Rule::AbortedRead, what),
            Some(at) if *at > answered_at || seen.offset >= last_stable_offset => {
                found.add(Rule::UncommittedRead, what);
            }
            // A producer commits only after every record is acknowledged.
            Some(_) if self.written.get(&(partition, seen.offset)) != Some(&record) => {
                found.add(Rule::Duplicate, what);
            }
            Some(_) => {}
        }
    }

    fn check_read(&self, read: &CommittedRead, found: &mut Findings) {
        let (partition, response) = (read.partition, (read.answered_at, read.last_stable_offset));
        for seen in &read.records {
            self.check_record(read.reader, partition, seen, response, found);
        }
        let seen: BTreeSet<i64> = read.records.iter().map(|seen| seen.offset).collect();
        let range = read.fetch_offset..read.next_offset;
        self.expect(partition, range, |offset| seen.contains(&offset), found);
    }

    /// Every record of a committed transaction in this range must have been delivered.
    fn expect(
        &self,
        partition: i32,
        range: std::ops::Range<i64>,
        is_delivered: impl Fn(i64) -> bool,
        found: &mut Findings,
    ) {
        let range = (partition, range.start)..(partition, range.end);
        for ((_, offset), record) in self.written.range(range) {
            let txn = TxnId::of_record(*record);
            if self.committed_at.contains_key(&txn) && !is_delivered(*offset) {
                let rule = match self.visible.contains(&txn) {
                    true => Rule::TornTransaction,
                    false => Rule::LostWrite,
                };
                found.add(rule, || {
                    format!("{txn:?} committed, but a read of partition {partition} lacks its record at {offset}")
                });
            }
        }
    }

    /// A stable offset is that of a committed transaction, and no later transaction was known to have committed.
    fn check_offset(&self, group: &str, offset: i64, when: (Nanos, Nanos), found: &mut Findings) {
        let (asked_at, answered_at) = when;
        let none = BTreeMap::new();
        let offsets = self.offsets.get(group).unwrap_or(&none);
        let mut written_at = None;
        if offset >= 0 {
            let txn = TxnId::of_offset(offset);
            let commit = self.commit_sent_at.get(&txn);
            written_at = offsets.get(&txn).map(|(_, answered_at)| *answered_at);
            if written_at.is_none() || commit.is_none_or(|at| *at > answered_at) {
                return found.add(Rule::OffsetNotAtomic, || {
                    format!("{group} had the offset of {txn:?} at {answered_at} ns, before any commit of it")
                });
            }
        }
        let newer = offsets.iter().find(|(txn, (sent_at, _))| {
            let is_committed = self.committed_at.get(*txn).is_some_and(|at| *at < asked_at);
            is_committed && written_at.is_none_or(|at| at < *sent_at)
        });
        if let Some((txn, _)) = newer {
            found.add(Rule::OffsetNotAtomic, || {
                format!("{group} had offset {offset} at {asked_at} ns, after the commit of {txn:?}")
            });
        }
    }

    /// A read that starts after another one has ended sees at least its last stable offset.
    fn check_last_stable_offsets(&self, found: &mut Findings) {
        let (mut earlier, mut later) = (self.reads.clone(), self.reads.clone());
        earlier.sort_by_key(|read| read.answered_at);
        later.sort_by_key(|read| read.asked_at);
        let mut earlier = earlier.into_iter().peekable();
        let mut shown: BTreeMap<i32, i64> = BTreeMap::new();
        for read in later {
            while let Some(before) = earlier.next_if(|before| before.answered_at < read.asked_at) {
                let highest = shown.entry(before.partition).or_default();
                *highest = before.last_stable_offset.max(*highest);
            }
            let least = shown.get(&read.partition).copied().unwrap_or(0);
            if !(least..=read.high_watermark).contains(&read.last_stable_offset) {
                found.add(Rule::TakenBack, || {
                    format!("the last stable offset was {least} before {read:?}")
                });
            }
        }
    }
}

#[cfg(test)]
mod tests;
