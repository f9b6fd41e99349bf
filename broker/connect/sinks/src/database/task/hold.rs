//! Holds back the partitions whose next row is rejected but not bad, and retries them with backoff.
//!
//! The other partitions continue, because they may have the missing parent rows. A held partition is read a little
//! further for the same reason.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use ottla_connect::sink::{Report, SinkError};
use ottla_connect_sdk::clients::http::{Pauses, RequestError, Retries};

use super::jobs::Running;
use super::judge::find_strays;
use super::{DatabaseSink, fatal};
use crate::database::batch::{Attempt, Batch};
use crate::database::search::Outcome;

#[derive(Default)]
pub struct Hold {
    pub partitions: HashSet<u64>,
    /// All their lines that the writer does not have.
    pub batch: Batch,
    timer: Option<Running<Pauses>>,
    /// Set from the end of a pause to the result of the retry. The task has a problem for as long as they exist.
    pauses: Option<Pauses>,
}

impl Hold {
    pub fn retain_partitions(&mut self, open: &HashSet<u64>) {
        self.partitions.retain(|id| open.contains(id));
        self.batch.retain_partitions(|id| open.contains(&id));
        if self.partitions.is_empty() {
            *self = Hold::default();
        }
    }

    /// The lines to retry, if that is due: the first ones of each partition, so that none starves.
    pub fn due(&mut self, size: usize) -> Option<Batch> {
        if let Some(timer) = &self.timer {
            self.pauses = Some(timer.result.try_recv().ok()?);
            self.timer = None;
        }
        self.pauses.as_ref()?;
        let mut counts = HashMap::new();
        let ranks = self.batch.lines.iter().map(|line| {
            *counts
                .entry(line.partition)
                .and_modify(|n| *n += 1)
                .or_insert(0)
        });
        let ranks: Vec<usize> = ranks.collect();
        let mut sorted = ranks.clone();
        sorted.sort_unstable();
        let end = sorted.get(size).map_or(usize::MAX, |rank| *rank.max(&1));
        let mut batch = self.batch.extract(|index, _| ranks[index] < end);
        batch.attempt = Attempt::Retry;
        Some(batch)
    }
}

impl DatabaseSink {
    /// Returns lines to the front of their queues.
    pub(super) fn put_back(&mut self, mut lines: Batch) {
        if self.is_discarded {
            return;
        }
        let open = self.open_ids();
        lines.retain_partitions(|id| open.contains(&id));
        let held = lines.extract(|_, line| self.hold.partitions.contains(&line.partition));
        self.hold.batch.prepend(held);
        self.filling.prepend(lines);
        self.filling_since_ms = Some(0);
    }

    /// Ends the hold after a retry, and returns its backoff.
    pub(super) fn release(&mut self) -> Option<Pauses> {
        let hold = std::mem::take(&mut self.hold);
        self.put_back(hold.batch);
        hold.pauses
    }

    fn start_pause(&mut self, pauses: Option<Pauses>, reason: RequestError) {
        let retries = Retries {
            most: u32::MAX,
            ..self.config.retries.clone()
        };
        let mut pauses = pauses.unwrap_or_else(|| Pauses::new(retries));
        let connector = self.config.connector.clone();
        self.hold.timer = Some(Running::spawn(&self.around.runtime, 0, async move {
            // They have no limit.
            let _ = pauses.wait(&connector, reason, Duration::ZERO).await;
            pauses
        }));
    }

    /// Leaves the lines in the batch that can be written now.
    pub(super) fn sort_out(
        &mut self,
        batch: &mut Batch,
        mut outcomes: Vec<Outcome>,
        report: &mut Report,
    ) -> Result<(), SinkError> {
        let open = self.open_ids();
        for (line, outcome) in batch.lines.iter().zip(&mut outcomes) {
            if !open.contains(&line.partition) {
                *outcome = Outcome::Untried;
            }
        }
        let pauses = match std::mem::replace(&mut batch.attempt, Attempt::Rest) {
            Attempt::Retry => self.release(),
            Attempt::First | Attempt::Rest => None,
        };
        find_strays(&batch.lines, &self.filling.lines, &mut outcomes);
        let is_holding = !self.hold.partitions.is_empty();
        let mut verdict = self.judge.judge(&mut batch.lines, &outcomes, is_holding);
        if let Some(reason) = verdict.reason.take().filter(|_| !self.is_discarded) {
            if self.around.is_replay {
                return Err(fatal(reason.shown(self.around.shows_records)));
            }
            if !is_holding {
                self.start_pause(pauses.filter(|_| verdict.is_stuck), reason);
            }
            self.hold.partitions.extend(verdict.blocked.keys());
            let mut later = self
                .filling
                .extract(|_, line| verdict.blocked.contains_key(&line.partition));
            // They wait as long as the line ahead of them, so they need not wait again.
            for line in &mut later.lines {
                let ahead = &batch.lines[verdict.blocked[&line.partition]];
                line.retries = ahead.retries.min(line.retries + 1);
            }
            self.hold.batch.prepend(later);
        }
        let (mut skipped, mut end) = (HashSet::new(), usize::MAX);
        for (index, why) in std::mem::take(&mut verdict.bad) {
            let line = &batch.lines[index];
            self.reject(line.record.clone(), why, report);
            if !self.config.tolerates_errors {
                // The records before the bad one are written, so that an operator can skip exactly that one.
                end = index;
                self.discard();
                break;
            }
            skipped.insert((line.partition, line.record.offset));
        }
        let unwritten = batch.extract(|index, line| index >= end || verdict.holds(index, line));
        batch
            .lines
            .retain(|line| !skipped.contains(&(line.partition, line.record.offset)));
        self.stop_before(batch, &unwritten);
        self.put_back(unwritten);
        Ok(())
    }
}
