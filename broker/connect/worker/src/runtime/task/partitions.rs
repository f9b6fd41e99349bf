//! A task's open partitions: assignment, revocation, retention gaps and truncation.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use ottla_connect::error::{ConnectError, ErrorKind};
use ottla_connect::rotate::Commit;
use ottla_connect::sink::{Assigned, Passed, Replaced, Source, TopicPartition};
use ottla_connect_sdk::base::system::now_ms;

use super::compacted;
use super::delivered::Delivered;
use super::rebalance::{Event, Opening};
use super::run::Running;

/// Each pass costs a lookup per partition and a metadata request.
const PASS_MARKERS_EVERY: Duration = Duration::from_millis(500);

/// Of an open topic-partition.
pub struct Position {
    /// Where the next record is expected.
    pub next: i64,
    pub delivered: Delivered,
    /// The leader epoch to commit. All that was read, including planned records, lies before its end.
    pub epoch: Option<i32>,
    /// For a sink that stores offsets: the committed offset, and the leader epoch that it keeps.
    pub committed: Option<(i64, Option<i32>)>,
    /// For a sink that stores offsets: the committed leader epoch, until its end is known or another offset is committed.
    pub unended_epoch: Option<i32>,
    pub source: Source,
    /// The start offset, until the partition has a committed offset.
    pub uncommitted_start: Option<Commit>,
    /// Set if it is revoked because its topic is deleted: until when the sink may deliver its last records.
    pub finish_by: Option<Instant>,
}

impl Position {
    pub fn epoch_for(&self, offset: i64) -> Option<i32> {
        let unchanged = self.committed.filter(|(committed, _)| *committed == offset);
        unchanged.map_or(self.epoch, |(_, epoch)| epoch)
    }

    /// Whether an offset in this leader epoch shows that `unended_epoch` has ended.
    pub fn is_ended_by(&self, epoch: Option<i32>) -> bool {
        self.unended_epoch.is_some() && epoch > self.unended_epoch
    }

    /// Until a new leader's epoch is committed, the next task cannot tell compaction of its records from truncation.
    pub fn is_urgent(&self, epoch: Option<i32>) -> bool {
        self.committed
            .is_some_and(|(_, committed)| epoch > committed)
    }
}

impl Running<'_> {
    pub(super) fn assignments(&mut self) -> Result<(), ConnectError> {
        for event in self.consumer.events() {
            let name = &self.handler.connector;
            match event {
                Event::Assigned(openings) => {
                    tracing::info!("{name}: {} partitions assigned", openings.len());
                    self.assigned(openings)?;
                }
                Event::Revoked { partitions, lost } => {
                    tracing::info!("{name}: {} partitions revoked", partitions.len());
                    self.revoked(partitions, lost)?;
                }
                Event::Failed(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn assigned(&mut self, openings: Vec<Opening>) -> Result<(), ConnectError> {
        let all = openings.iter().map(|o| o.assigned.partition.clone());
        let all: std::collections::HashSet<_> = all.collect();
        let back = all.iter().filter(|tp| self.is_finishing(tp));
        let back: Vec<_> = back.cloned().collect();
        if !back.is_empty() {
            self.close(&back)?;
        }
        if self.sink.needs_every_record() && !all.is_empty() {
            let topics: BTreeSet<_> = all.iter().map(|tp| &*tp.topic).collect();
            let topics: Vec<_> = topics.into_iter().collect();
            compacted::refuse(&self.admin, &self.runtime, &topics)?;
        }
        self.open(openings)?;
        match self.is_consumer_paused() {
            true => self.consumer.pause(&all),
            // What was paused when it was taken away stays so in the client.
            false => self.consumer.resume(&all),
        }
        for tp in &all {
            let position = &self.positions[tp];
            if let Some(low) = position
                .source
                .start_offset
                .filter(|low| *low > position.next)
            {
                self.skip_to(tp, low, low)?;
            }
        }
        // Whoever takes over begins at the same place, whatever has come since; and the lag is seen.
        self.urgent = true;
        Ok(())
    }

    fn open(&mut self, openings: Vec<Opening>) -> Result<(), ConnectError> {
        let mut assigned = Vec::new();
        for mut opening in openings {
            let (tp, start) = (&opening.assigned.partition, &opening.assigned.committed);
            let replaced = opening.source.replaced;
            if replaced == Some(Replaced::Truncated) {
                self.warn(format!(
                    "{}-{} was truncated; reading continues at offset {}. The destination keeps the lost records",
                    tp.topic, tp.partition, start.offset
                ));
            }
            let (epoch, stores_offsets) = (opening.start_epoch(), self.sink.stores_offsets());
            let resumes = stores_offsets && replaced.is_none() && !start.metadata.is_empty();
            let kept_epoch = epoch.filter(|_| !resumes || opening.epoch.is_some());
            if resumes && kept_epoch.is_none() && opening.source.leader_epoch.is_some() {
                // Without a committed epoch, any later offset may have been truncated.
                opening.source.intact_end.get_or_insert(start.offset);
            }
            let identified = self.sink.identify(tp, &opening.source);
            identified.map_err(|e| self.sink_failed(e))?;
            let position = Position {
                next: start.offset,
                delivered: Delivered::default(),
                epoch,
                committed: stores_offsets.then_some((start.offset, kept_epoch)),
                unended_epoch: kept_epoch
                    .filter(|_| resumes && opening.source.intact_end.is_none()),
                source: opening.source,
                uncommitted_start: (opening.fresh && replaced.is_none()).then(|| start.clone()),
                finish_by: None,
            };
            self.committed.insert(tp.clone(), start.offset);
            self.positions.insert(tp.clone(), position);
            assigned.push(opening.assigned);
        }
        let opened = self.sink.open(assigned, now_ms());
        opened.map_err(|e| self.sink_failed(e))
    }

    pub(super) fn close(&mut self, partitions: &[TopicPartition]) -> Result<(), ConnectError> {
        for tp in partitions {
            self.count_lost(tp);
            self.positions.remove(tp);
            self.held.remove(tp);
        }
        let open = &self.positions;
        self.polled
            .retain(|(record, _)| open.contains_key(&TopicPartition::of(record)));
        self.polled_bytes = self.polled.iter().map(|(r, _)| r.size_bytes()).sum();
        let closed = self.sink.close(partitions);
        closed.map_err(|e| self.sink_failed(e))
    }

    /// Tells the sink where the committed leader epoch ends, if `offset` is the first of a later `epoch`. The
    /// partition had no leader when it was opened, or has changed its leader since.
    pub(super) fn find_epoch_end(&mut self, tp: &TopicPartition, offset: i64, epoch: Option<i32>) {
        let position = self.positions.get_mut(tp).filter(|p| p.is_ended_by(epoch));
        if let Some(position) = position
            && let Some(ended) = position.unended_epoch.take()
        {
            // Only the leader knows where in a gap the epoch ends. Without its answer, the whole gap counts as reused.
            let mut end = position.next.min(offset);
            if end < offset {
                let ends = self.consumer.sources().epoch_ends(&[(tp.clone(), ended)]);
                end = ends.get(tp).copied().unwrap_or(end);
            }
            position.source.intact_end = Some(end);
            position.source.start_offset = self.consumer.log_start(tp);
            self.sink.leader_changed(tp, &position.source);
        }
    }

    /// The next record has another offset than expected. False if the task must start again, because the topic was
    /// re-created or truncated. The polled records are then dropped.
    pub(super) fn move_to(
        &mut self,
        tp: &TopicPartition,
        offset: i64,
        epoch: Option<i32>,
    ) -> Result<bool, ConnectError> {
        if offset > self.positions[tp].next {
            let low = self.consumer.log_start(tp).unwrap_or(0);
            return self.skip_to(tp, offset, low).map(|()| true);
        }
        if !self.consumer.confirm(Duration::ZERO, true)? {
            if self.consumer.sources().has_changed() {
                return Ok(false);
            }
            let message = format!(
                "{}-{} went back to offset {offset}, and the brokers did not confirm its topic id",
                tp.topic, tp.partition
            );
            return Err(ConnectError::new(ErrorKind::Connect, message));
        }
        if self.sink.restarts_after_truncation() && epoch > self.positions[tp].epoch {
            self.warn(format!(
                "{}-{} has lost its records from offset {offset} on; the task starts again from its last commit",
                tp.topic, tp.partition
            ));
            self.must_restart = true;
            self.consumer.ready(Vec::new());
            return self.close(std::slice::from_ref(tp)).map(|()| false);
        }
        let source = Source {
            leader_epoch: epoch,
            start_offset: self.consumer.log_start(tp),
            end_offset: None,
            intact_end: Some(offset),
            resumed: false,
            replaced: Some(Replaced::Truncated),
            ..self.positions[tp].source.clone()
        };
        let assigned = Assigned {
            partition: tp.clone(),
            committed: Commit {
                offset,
                metadata: String::new(),
            },
            cluster_id: source.cluster_id.clone(),
        };
        self.consumer.ready(Vec::new());
        self.urgent = true;
        let opening = Opening {
            assigned,
            source,
            epoch: None,
            fresh: false,
        };
        self.open(vec![opening]).map(|()| true)
    }

    /// Passes the transaction markers and aborted records that follow each partition's last record. The client skips
    /// them silently, and the next record may never come.
    pub(super) fn pass_markers(&mut self) -> Result<(), ConnectError> {
        if !self.polled.is_empty() || self.markers_passed.elapsed() < PASS_MARKERS_EVERY {
            return Ok(());
        }
        self.markers_passed = Instant::now();
        let mut ahead = self.consumer.positions();
        ahead.retain(|(tp, offset, _)| self.positions.get(tp).is_some_and(|p| p.next < *offset));
        // The markers may belong to a re-created topic.
        if ahead.is_empty() || !self.consumer.confirm(Duration::ZERO, false)? {
            return Ok(());
        }
        for (tp, offset, epoch) in ahead {
            self.find_epoch_end(&tp, offset, epoch);
            let low = self.consumer.log_start(&tp).unwrap_or(0);
            self.skip_to(&tp, offset, low)?;
            let position = self.positions.get_mut(&tp).expect("it is open");
            position.epoch = position.epoch.max(epoch);
        }
        Ok(())
    }

    /// There is no record below `offset` to read. Offsets below the log start `low` were deleted unread.
    fn skip_to(&mut self, tp: &TopicPartition, offset: i64, low: i64) -> Result<(), ConnectError> {
        let position = self.positions.get_mut(tp).expect("it is open");
        let (first, end) = (position.next, low.min(offset));
        position.next = offset;
        if first < end {
            self.counts.retention_lost += (end - first) as u64;
            tracing::error!(
                "{}: offsets {first} to {} of {}-{} were deleted before the connector read them. Raise the \
                 topic's retention, or keep the connector's lag below it",
                self.handler.connector,
                end - 1,
                tp.topic,
                tp.partition
            );
        }
        self.pass(tp, offset, Passed::NoRecord)
    }
}
