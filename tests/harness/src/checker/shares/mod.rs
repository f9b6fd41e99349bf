//! The rules about share groups.
//!
//! Two things are hidden from clients. An acknowledgement without a clear response may have taken effect. A fetch
//! without a response may have raised delivery counts, but has exhausted at most one record of each partition, because
//! a record's last delivery contains no other record.

use std::collections::BTreeMap;

use kafka_protocol::error::ResponseError::*;

use super::transactions::Facts;
use super::{Findings, Rule, Summary};
use crate::history::{Acknowledged, Delivered, Event, History, Nanos, ShareEvent, Verdict};

/// What happened to one record.
#[derive(Default)]
struct Life<'a> {
    deliveries: Vec<&'a Delivered>,
    highest_count: i16,
    /// Without those that were refused.
    verdicts: Vec<(&'a Acknowledged, Verdict)>,
}

#[derive(Default)]
struct Partition<'a> {
    records: BTreeMap<i64, Life<'a>>,
    /// When each fetch without a response was sent.
    lost_fetches: Vec<Nanos>,
    is_drained: bool,
}

fn is_refused(code: i16) -> bool {
    let refusals = [
        InvalidRecordState,
        InvalidRequest,
        ShareSessionNotFound,
        InvalidShareSessionEpoch,
    ];
    refusals.iter().any(|error| error.code() == code)
}

pub(super) fn check(
    history: &History,
    transactions: &Facts<'_>,
    summary: &mut Summary,
    found: &mut Findings,
) {
    let (mut partitions, mut limit) = (BTreeMap::<i32, Partition<'_>>::new(), None);
    for event in &history.events {
        let Event::Share(event) = event else {
            continue;
        };
        match event {
            ShareEvent::Configured { delivery_limit } => limit = Some(*delivery_limit),
            ShareEvent::Delivered(delivered) => {
                let partition = partitions.entry(delivered.partition).or_default();
                for (seen, count) in &delivered.records {
                    let life = partition.records.entry(seen.offset).or_default();
                    life.deliveries.push(delivered);
                    life.highest_count = life.highest_count.max(*count);
                    let (reader, at) = (delivered.member, delivered.answered_at);
                    transactions.check_record(
                        reader,
                        delivered.partition,
                        seen,
                        (at, i64::MAX),
                        found,
                    );
                }
            }
            ShareEvent::Acknowledged(ack) if is_refused(ack.code) => {}
            ShareEvent::Acknowledged(ack) => {
                let partition = partitions.entry(ack.partition).or_default();
                for (offset, verdict) in &ack.offsets {
                    let life = partition.records.entry(*offset).or_default();
                    life.verdicts.push((ack, *verdict));
                    summary.shared_records += u64::from(ack.code == 0 && verdict.finishes());
                }
            }
            ShareEvent::FetchLost {
                partition,
                asked_at,
            } => {
                let partition = partitions.entry(*partition).or_default();
                partition.lost_fetches.push(*asked_at);
            }
            ShareEvent::Drained {
                partition,
                start_offset,
                end_offset,
            } => {
                partitions.entry(*partition).or_default().is_drained = true;
                if start_offset != end_offset {
                    found.add(Rule::StuckShareGroup, || format!("{event:?}"));
                }
            }
        }
    }
    let Some(limit) = limit else {
        return;
    };
    let mut committed = BTreeMap::<i32, Vec<i64>>::new();
    for (index, offset) in transactions.committed_offsets() {
        committed.entry(index).or_default().push(offset);
    }
    for (index, offsets) in committed {
        match partitions.get(&index).filter(|p| p.is_drained) {
            Some(partition) => partition.check_finished(index, &offsets, limit, found),
            None => found.add(Rule::Unseen, || {
                format!("the share group did not drain partition {index}")
            }),
        }
    }
    for partition in partitions.values() {
        for (offset, life) in &partition.records {
            partition.check_deliveries(*offset, life, limit, found);
        }
    }
}

impl Life<'_> {
    /// The accepts and rejects that may have taken effect.
    fn endings(&self) -> impl Iterator<Item = &Acknowledged> {
        let endings = self.verdicts.iter().filter(|(_, one)| one.finishes());
        endings.map(|(ack, _)| *ack)
    }
}

impl Partition<'_> {
    fn may_be_exhausted(&self, life: &Life<'_>, limit: i16, by: Nanos) -> bool {
        let unseen = self.lost_fetches.iter().filter(|at| **at <= by).count();
        i64::from(life.highest_count) + unseen as i64 >= i64::from(limit)
    }

    /// lost-record.
    fn check_finished(&self, index: i32, committed: &[i64], limit: i16, found: &mut Findings) {
        let (undelivered, mut exhausted_unseen) = (Life::default(), 0);
        for offset in committed {
            let life = self.records.get(offset).unwrap_or(&undelivered);
            if life.endings().next().is_some() || life.highest_count >= limit {
                continue;
            }
            if self.may_be_exhausted(life, limit, Nanos::MAX)
                && exhausted_unseen < self.lost_fetches.len()
            {
                exhausted_unseen += 1;
                continue;
            }
            found.add(Rule::LostRecord, || {
                let count = life.highest_count;
                format!(
                    "partition {index} offset {offset} ended after {count} of {limit} deliveries"
                )
            });
        }
    }

    /// redelivered, double-lock and over-limit.
    fn check_deliveries(&self, offset: i64, life: &Life<'_>, limit: i16, found: &mut Findings) {
        if life.highest_count > limit {
            found.add(Rule::OverLimit, || {
                format!(
                    "offset {offset}, limit {limit}: {:?}",
                    life.deliveries.last()
                )
            });
        }
        for (ack, verdict) in life.verdicts.iter().filter(|(ack, _)| ack.code == 0) {
            // A success proves that the member held the lock, unless the record was finished: brokers ignore
            // acknowledgements below the start offset.
            let held_lock = || {
                let mut others = life.endings().filter(|other| !std::ptr::eq(*other, *ack));
                !others.any(|other| other.sent_at <= ack.answered_at)
                    && !self.may_be_exhausted(life, limit, ack.answered_at)
            };
            for delivered in &life.deliveries {
                let what = || format!("offset {offset}: {ack:?}, but {delivered:?}");
                if verdict.finishes() && delivered.asked_at > ack.answered_at {
                    found.add(Rule::Redelivered, what);
                } else if delivered.asked_at > ack.received_at
                    && delivered.answered_at < ack.sent_at
                    && held_lock()
                {
                    found.add(Rule::DoubleLock, what);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
