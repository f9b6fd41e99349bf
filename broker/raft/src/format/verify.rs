//! Checks the rows of a group that nobody runs: what `ottla doctor` needs.
//!
//! Rows are given one at a time, first those of the `state` column family, then the raft rows in order.
//! What they amount to is what the partitions' stored batches are compared with. Nothing here asserts:
//! the rows may say anything. The memory it takes is what its partitions' states take without their
//! producers.

use std::collections::{BTreeMap, BTreeSet};

use openraft::vote::RaftLeaderId;
use ottla_log::{StateKey, Tag};
use ottla_proto::ids::{GroupId, LogPosition, PartitionId};
use ottla_proto::limits::{DOCTOR_FINDINGS, INDEX_INTERVAL_BYTES};

use crate::format::rows;
use crate::format::staged;
pub use crate::format::staged::staged_for;
use crate::format::tombstones;
use crate::model::command::{Command, Outcome};
use crate::model::mirror::MIRROR_ONLY;
use crate::model::remote::{REMOTE_ONLY, RemoteLog};
use crate::model::state::{EpochStart, PartitionState};
use crate::model::step::partition_of;
use crate::model::transactions::Transactions;
use crate::model::types::{Entry, EntryPayload, LogId, Membership};

/// Something wrong with a group's rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    pub partition: Option<PartitionId>,
    pub detail: String,
}

/// Where a partition stands at the end of its group's log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PartitionEnd {
    pub log_start_offset: i64,
    pub log_end_offset: i64,
    pub epochs: Vec<EpochStart>,
    pub transactions: Transactions,
    /// Bytes ever appended.
    pub position_bytes: u64,
    /// Position of the last row of the sparse index.
    pub indexed_position_bytes: Option<u64>,
    pub removed: bool,
    /// What its leader epochs have on top of its group's terms.
    epoch_base: i32,
    remote: Option<RemoteLog>,
    /// It has been part of a link.
    is_mirror: bool,
    /// Its own rows are missing or damaged, so that it may end elsewhere; or it is a copy that is not complete.
    pub is_unclear: bool,
    /// A snapshot that is being received has put batches behind the end, up to here.
    pub staged_end: Option<i64>,
}

impl PartitionEnd {
    /// `None` if the partition was never tiered. `log_start_offset` is that of the local tier.
    pub fn remote(&self) -> Option<&RemoteLog> {
        self.remote.as_ref()
    }

    fn trim_remote(&mut self, offset: i64) {
        self.remote
            .iter_mut()
            .for_each(|remote| remote.trim(offset));
    }

    /// The leader epoch in which `offset` was written; -1 if the log does not know.
    pub fn epoch_at(&self, offset: i64) -> i32 {
        let next = self.epochs.partition_point(|e| e.start_offset <= offset);
        next.checked_sub(1).map_or(-1, |i| self.epochs[i].epoch)
    }
}

/// What a group's rows say.
#[derive(Clone, Debug)]
pub struct GroupEnd {
    pub group: GroupId,
    pub rows: u64,
    /// Index of the last row, or of what was purged last.
    pub last_index: Option<u64>,
    pub applied_index: Option<u64>,
    pub vote_term: Option<u64>,
    /// Replica ids of the membership at the checkpoint, learners among them.
    pub members: Vec<u64>,
    pub partitions: BTreeMap<PartitionId, PartitionEnd>,
    /// False where rows are missing or damaged, so that the partitions' ends are not known.
    pub is_certain: bool,
    pub problems: Vec<Problem>,
    /// Problems that are not told.
    pub more_problems: u64,
}

pub struct GroupCheck {
    end: GroupEnd,
    applied: Option<LogId>,
    purged: Option<LogId>,
    last: Option<LogId>,
    membership: Membership,
    removed: Vec<(u64, u64)>,
}

/// A group's members at the end of its log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// Two sets while the voters change. A majority of each is needed.
    pub voter_sets: Vec<BTreeSet<u64>>,
    pub learners: BTreeSet<u64>,
}

impl GroupCheck {
    pub fn new(group: GroupId) -> GroupCheck {
        GroupCheck {
            end: GroupEnd {
                group,
                rows: 0,
                last_index: None,
                applied_index: None,
                vote_term: None,
                members: Vec::new(),
                partitions: BTreeMap::new(),
                is_certain: true,
                problems: Vec::new(),
                more_problems: 0,
            },
            applied: None,
            purged: None,
            last: None,
            membership: Membership::default(),
            removed: Vec::new(),
        }
    }

    /// According to the rows taken so far.
    pub fn members(&self) -> Members {
        Members {
            voter_sets: self.membership.get_joint_config().clone(),
            learners: self.membership.non_write_voter_ids().collect(),
        }
    }

    /// The last entry of the log, according to the rows taken so far.
    pub fn position(&self) -> Option<LogPosition> {
        self.last.or(self.purged).map(|id| LogPosition {
            term: id.leader_id.term,
            index: id.index,
        })
    }

    /// The ids of the partitions that were removed before the checkpoint, as half-open ranges.
    pub fn removed(&self) -> &[(u64, u64)] {
        &self.removed
    }

    fn problem(&mut self, partition: Option<PartitionId>, detail: String) {
        match self.end.problems.len() < DOCTOR_FINDINGS {
            true => self.end.problems.push(Problem { partition, detail }),
            false => self.end.more_problems += 1,
        }
    }

    /// A problem after which nobody knows where the partitions end.
    fn broken(&mut self, detail: String) {
        self.end.is_certain = false;
        self.problem(None, detail);
    }

    /// Takes a `state` row of the group; in the order of their keys.
    pub fn state_row(&mut self, key: StateKey, row: &[u8]) {
        let partition = PartitionId(key.id);
        match key.tag {
            Tag::Vote => match rows::decode_vote(row) {
                Ok(vote) => self.end.vote_term = Some(vote.leader_id().term()),
                Err(error) => self.problem(None, error.to_string()),
            },
            Tag::Checkpoint => match rows::decode_checkpoint(row) {
                Ok(checkpoint) => {
                    self.applied = checkpoint.applied;
                    let nodes = checkpoint.membership.membership().nodes();
                    self.end.members = nodes.map(|(id, _)| *id).collect();
                    self.membership = checkpoint.membership.membership().clone();
                }
                Err(error) => self.broken(error.to_string()),
            },
            Tag::Committed => {
                if let Err(error) = rows::decode_purged(row) {
                    self.broken(error.to_string());
                }
            }
            Tag::Purged => match rows::decode_purged(row) {
                Ok(purged) => self.purged = purged,
                Err(error) => self.broken(error.to_string()),
            },
            Tag::Removed => match rows::decode_removed(row) {
                Ok(removed) => self.removed = removed.ranges().collect(),
                Err(error) => self.problem(None, error.to_string()),
            },
            Tag::Replica => {
                if let Err(error) = rows::decode_replica(row) {
                    self.problem(None, error.to_string());
                }
            }
            Tag::Staged => match staged::decode(row) {
                Ok(staged) => {
                    let end = self.end.partitions.entry(partition).or_default();
                    end.staged_end = Some(staged.next_offset);
                    // The next start goes on: until then its data is in two places.
                    end.is_unclear |= staged.moving;
                }
                Err(error) => self.problem(Some(partition), error.to_string()),
            },
            Tag::Partition => match rows::decode_partition(row) {
                Ok(state) => self.partition_row(partition, state),
                Err(error) => {
                    let end = self.end.partitions.entry(partition).or_default();
                    end.is_unclear = true;
                    self.problem(Some(partition), error.to_string());
                }
            },
            Tag::Tombstones => {
                if let Err(error) = tombstones::check(row) {
                    self.problem(Some(partition), error.to_string());
                }
            }
            _ => {}
        }
    }

    fn partition_row(&mut self, id: PartitionId, state: PartitionState) {
        for detail in contradictions(&state) {
            self.problem(Some(id), format!("inconsistent checkpoint: {detail}"));
        }
        if let (Some(last), Some(applied)) = (state.epochs.last(), self.applied)
            && !state.is_copying()
            && i64::from(last.epoch) - i64::from(state.epoch_base()) > applied.leader_id.term as i64
        {
            let detail = format!(
                "the partition checkpoint has leader epoch {}, but the Raft group checkpoint has term {}",
                last.epoch, applied.leader_id.term
            );
            self.problem(Some(id), detail);
        }
        // Of rows of staged data, which come before.
        let staged = self.end.partitions.remove(&id).unwrap_or_default();
        let end = PartitionEnd {
            log_start_offset: state.log_start_offset,
            log_end_offset: state.log_end_offset,
            epoch_base: state.epoch_base(),
            is_unclear: staged.is_unclear || (state.is_copying() && state.remote().is_none()),
            remote: state.remote().cloned(),
            is_mirror: state.mirror().is_some(),
            epochs: state.epochs,
            transactions: state.transactions,
            position_bytes: state.position_bytes,
            indexed_position_bytes: state.indexed_position_bytes,
            removed: state.removed,
            ..staged
        };
        self.end.partitions.insert(id, end);
    }

    /// Takes a raft row; in the order of their indexes.
    pub fn raft_row(&mut self, index: u64, row: &[u8]) {
        self.end.rows += 1;
        let previous = self.last.or(self.purged);
        let expected = previous.map_or(0, |id| id.index + 1);
        let first = self.last.is_none();
        if index != expected {
            match first && index < expected {
                true => self.problem(
                    None,
                    format!("Raft log entry {index} precedes the purge point"),
                ),
                false => {
                    let last = index.saturating_sub(1);
                    self.broken(format!("Raft log entries {expected} to {last} are missing"));
                }
            }
        }
        let entry = match rows::decode_entry(index, row) {
            Ok(entry) => entry,
            Err(error) => {
                self.broken(format!("Raft log entry {index}: {error}"));
                let term = previous.map_or(0, |id| id.leader_id.term);
                self.last = Some(crate::model::types::log_id(term, index));
                return;
            }
        };
        let term = entry.log_id.leader_id.term;
        if let Some(before) = previous.filter(|id| id.leader_id.term > term) {
            let detail = format!(
                "Raft log entry {index} has term {term}, but the previous entry has term {}",
                before.leader_id.term
            );
            self.problem(None, detail);
        }
        if let Some(applied) = self.applied.filter(|a| a.index == index)
            && applied.leader_id.term != term
        {
            let detail = format!(
                "Raft log entry {index} has term {term}, but the checkpoint has term {}",
                applied.leader_id.term
            );
            self.problem(None, detail);
        }
        self.last = Some(entry.log_id);
        if self.applied.is_none_or(|applied| applied.index < index) {
            self.take(&entry);
        }
    }

    /// Takes in what an entry behind the checkpoint did.
    fn take(&mut self, entry: &Entry) {
        if let EntryPayload::Membership(membership) = &entry.payload {
            self.membership = membership.clone();
        }
        let EntryPayload::Normal(payload) = &entry.payload else {
            return;
        };
        let (index, term) = (entry.log_id.index, entry.log_id.leader_id.term as i32);
        for (command, outcome) in payload.0.commands.iter().zip(payload.0.outcomes()) {
            let id = partition_of(command);
            let partition = self.end.partitions.entry(id).or_default();
            match (command, outcome) {
                (Command::Append { meta, .. }, Outcome::Appended { base_offset }) => {
                    let expected = partition.log_end_offset;
                    let own = partition.epoch_base.saturating_add(term);
                    let epoch = meta.copied.map_or(own, |copied| copied.leader_epoch);
                    append(
                        partition,
                        *base_offset,
                        meta.offsets,
                        meta.size_bytes,
                        epoch,
                    );
                    let time_ms = payload.0.time_ms;
                    partition.transactions.append(meta, *base_offset, time_ms);
                    let follows = match meta.copied {
                        Some(_) => *base_offset >= expected,
                        None => *base_offset == expected,
                    };
                    let follows = follows && meta.offsets >= 1;
                    let was_unclear = partition.is_unclear;
                    partition.is_unclear |=
                        !follows || (meta.copied.is_some() && !partition.is_mirror);
                    if !follows && !was_unclear {
                        let detail = format!(
                            "Raft log entry {index} appends {} offsets at {base_offset}, expected at {expected}",
                            meta.offsets
                        );
                        self.problem(Some(id), detail);
                    }
                }
                (Command::Trim { .. }, Outcome::Trimmed { log_start_offset }) => {
                    let start = partition.log_start_offset.max(*log_start_offset);
                    partition.log_start_offset = start;
                    partition.trim_remote(*log_start_offset);
                    if partition.is_mirror && start > partition.log_end_offset {
                        partition.log_end_offset = start;
                        partition.transactions.forget_open();
                    }
                    let end = partition.log_end_offset;
                    if start > end && !std::mem::replace(&mut partition.is_unclear, true) {
                        let detail = format!(
                            "Raft log entry {index} sets the log start offset to {start}, past the log end \
                             offset {end}"
                        );
                        self.problem(Some(id), detail);
                    }
                }
                (
                    Command::Adopt {
                        epoch_base: REMOTE_ONLY,
                        state,
                        ..
                    },
                    Outcome::Adopted,
                ) => {
                    let first = partition
                        .remote()
                        .map_or(partition.log_start_offset, |r| r.start_offset);
                    partition.remote = state.remote().cloned();
                    partition.trim_remote(first);
                    let start = state.log_start_offset.max(state.first_offset());
                    partition.log_start_offset = partition.log_start_offset.max(start);
                }
                (
                    Command::Adopt {
                        epoch_base: MIRROR_ONLY,
                        state,
                        ..
                    },
                    Outcome::Adopted,
                ) => {
                    partition.epoch_base = partition.epoch_base.max(state.epoch_base());
                    partition.is_mirror = true;
                }
                (
                    Command::Adopt {
                        state, epoch_base, ..
                    },
                    Outcome::Adopted,
                ) => {
                    partition.log_start_offset = state.log_start_offset;
                    partition.log_end_offset = state.log_end_offset;
                    partition.epochs = state.epochs.clone();
                    partition.transactions = state.transactions.clone();
                    partition.epoch_base = *epoch_base;
                    partition.remote = state.remote().cloned();
                    partition.is_mirror = state.mirror().is_some();
                    partition.is_unclear = false;
                }
                (Command::Remove { .. }, Outcome::Removed) => {
                    *partition = PartitionEnd {
                        removed: true,
                        ..PartitionEnd::default()
                    };
                }
                _ => {}
            }
        }
    }

    pub fn finish(mut self) -> GroupEnd {
        let last = self.last.or(self.purged);
        if let (Some(purged), true) = (self.purged, self.applied < self.purged) {
            let applied = self.applied.map_or(-1, |id| id.index as i64);
            let detail = format!(
                "the Raft log is purged up to {}, but the checkpoint is at {applied}",
                purged.index
            );
            self.broken(detail);
        }
        if let (Some(applied), true) = (self.applied, self.applied > last) {
            let end = last.map_or(-1, |id| id.index as i64);
            let detail = format!(
                "the checkpoint is at {}, but the Raft log ends at {end}",
                applied.index
            );
            self.broken(detail);
        }
        // A replica under a new id has no vote yet, and of its log what its checkpoint covers.
        let renewed = self.end.vote_term.is_none() && self.last.is_none();
        let voted = self.end.vote_term.unwrap_or(0);
        if let Some(last) = last.filter(|id| !renewed && id.leader_id.term > voted) {
            let detail = format!(
                "the Raft log has term {}, but the stored vote has term {voted}",
                last.leader_id.term
            );
            self.problem(None, detail);
        }
        self.end.last_index = last.map(|id| id.index);
        self.end.applied_index = self.applied.map(|id| id.index);
        self.end
    }
}

fn append(
    partition: &mut PartitionEnd,
    base_offset: i64,
    offsets: i32,
    size_bytes: u32,
    epoch: i32,
) {
    if partition.epochs.last().is_none_or(|e| e.epoch < epoch) {
        partition.epochs.push(EpochStart {
            epoch,
            start_offset: base_offset,
        });
    }
    let position = partition.position_bytes;
    let due = |last: u64| position.saturating_sub(last) >= INDEX_INTERVAL_BYTES;
    if partition.indexed_position_bytes.is_none_or(due) {
        partition.indexed_position_bytes = Some(position);
    }
    partition.position_bytes = position.saturating_add(size_bytes.into());
    partition.log_end_offset = base_offset.saturating_add(offsets.max(0).into());
}

/// What cannot be, in a partition's state.
fn contradictions(state: &PartitionState) -> Vec<String> {
    let mut found = Vec::new();
    let mut check = |holds: bool, detail: String| {
        if !holds {
            found.push(detail);
        }
    };
    let (start, end) = (state.log_start_offset, state.log_end_offset);
    check(
        0 <= start && start <= end,
        format!("log start offset {start}, log end offset {end}"),
    );
    let rise =
        |a: &EpochStart, b: &EpochStart| a.epoch < b.epoch && a.start_offset <= b.start_offset;
    check(
        state.epochs.is_sorted_by(rise),
        "leader epochs are not increasing".into(),
    );
    let last = state.epochs.last();
    check(
        last.is_none_or(|e| e.start_offset <= end),
        format!("a leader epoch starts past the log end offset {end}"),
    );
    let (position, first) = (state.position_bytes, state.start_position_bytes);
    check(
        first <= position,
        format!("the log starts at byte {first}, past its end at byte {position}"),
    );
    check(
        state.indexed_position_bytes.is_none_or(|p| p <= position),
        format!("the index points past the end of the log at byte {position}"),
    );
    check(
        state.max_timestamp_offset() < end.max(1),
        format!(
            "the maximum timestamp is at offset {}, past the end of the log",
            state.max_timestamp_offset()
        ),
    );
    for (id, producer) in state.producers.iter() {
        let within = |b: &crate::model::producers::RememberedBatch| {
            let last = b.base_offset.checked_add(b.offsets.into());
            b.base_offset >= 0 && b.offsets >= 1 && last.is_some_and(|last| last <= end)
        };
        check(
            producer.batches.iter().all(within),
            format!("producer {id} has a batch outside the log, which ends at offset {end}"),
        );
    }
    found
}

#[cfg(test)]
mod tests;
