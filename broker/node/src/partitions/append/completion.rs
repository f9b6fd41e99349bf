//! Waits for the submitted batches of a request, and gives each its result.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_proto::ids::GroupId;
use ottla_raft::{AppendError, Group, Outcome, Partition, Ticket};
use tokio::time::{Instant, timeout_at};
use uuid::Uuid;

use super::{Error, NOT_LEADER};
use crate::base::counters::TopicCounts;
use crate::metadata::Metadata;

/// The round in which commands were proposed, and their group.
type ProposalKey = (usize, GroupId);

/// A batch that has passed all checks.
pub struct Enqueued {
    pub(super) proposal: ProposalKey,
    /// The index of its command in the proposal.
    pub(super) position: usize,
    pub(super) topic_id: Uuid,
    pub(super) partition: Arc<Partition>,
    pub(super) counts: Arc<TopicCounts>,
    pub(super) bytes: usize,
    pub(super) records: i32,
    pub(super) log_append_time_ms: i64,
    /// Whether more replicas than a majority must have it.
    pub(super) needs_copies: bool,
}

/// Commands that their group has queued.
pub(super) struct Proposal {
    pub key: ProposalKey,
    pub group: Arc<Group>,
    pub ticket: Ticket,
    pub copies: usize,
}

struct Outcomes {
    group: Arc<Group>,
    list: Vec<Outcome>,
    /// Whether as many replicas have the commands as were asked for.
    has_copies: bool,
}

impl Proposal {
    async fn outcomes(self, max_lag: Duration) -> Result<Outcomes, AppendError> {
        let list = self.ticket.outcome().await?;
        let has_copies = match self.copies {
            0 => true,
            copies => self.group.wait_for_copies(copies, max_lag).await,
        };
        Ok(Outcomes {
            group: self.group,
            list,
            has_copies,
        })
    }
}

pub struct Submitted {
    pub(super) proposals: Vec<Proposal>,
    pub(super) metadata: Metadata,
}

impl Submitted {
    /// Waits until the batches are durable and visible, or until the deadline.
    pub async fn wait(self, deadline: Option<Instant>) -> Completed {
        let mut completed = HashMap::with_capacity(self.proposals.len());
        let max_lag = self.metadata.max_lag();
        for proposal in self.proposals {
            let key = proposal.key;
            let outcomes = proposal.outcomes(max_lag);
            let outcomes = match deadline {
                None => Some(outcomes.await),
                Some(deadline) => timeout_at(deadline, outcomes).await.ok(),
            };
            completed.extend(outcomes.map(|outcomes| (key, outcomes)));
        }
        Completed {
            proposals: completed,
            metadata: self.metadata,
        }
    }
}

/// The proposals that completed before the deadline.
pub struct Completed {
    proposals: HashMap<ProposalKey, Result<Outcomes, AppendError>>,
    metadata: Metadata,
}

/// What the log decided about a batch.
pub struct Applied<'a> {
    pub outcome: &'a Outcome,
    /// Whether fewer than `min.insync.replicas` have it.
    pub lacks_copies: bool,
    pub log_append_time_ms: i64,
    pub log_start_offset: i64,
}

impl Completed {
    /// Also counts an appended batch, for its topic and in `totals`.
    pub fn result(&self, batch: Enqueued, totals: &TopicCounts) -> Result<Applied<'_>, Error> {
        let outcomes = self.proposals.get(&batch.proposal).ok_or(Error::TimedOut)?;
        let outcomes = outcomes
            .as_ref()
            .map_err(|error| Error::Append(error.clone()))?;
        if outcomes.group.is_deleted(batch.partition.id) && !self.has_moved(&batch) {
            return Err(NOT_LEADER);
        }
        let outcome = &outcomes.list[batch.position];
        if matches!(outcome, Outcome::Appended { .. }) {
            batch.counts.add_in(batch.bytes, batch.records);
            totals.add_in(batch.bytes, batch.records);
        }
        Ok(Applied {
            outcome,
            lacks_copies: batch.needs_copies && !outcomes.has_copies,
            log_append_time_ms: batch.log_append_time_ms,
            log_start_offset: batch.partition.visible_bounds().log_start_offset,
        })
    }

    /// A partition that moves to another group is deleted here too, but its copy has every committed batch.
    fn has_moved(&self, batch: &Enqueued) -> bool {
        let image = self.metadata.current();
        batch.partition.epoch_base().is_none() && image.topic_by_id(batch.topic_id).is_some()
    }
}
