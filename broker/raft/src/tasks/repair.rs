//! A replica whose data is damaged takes it anew from another one.
//!
//! The store notes where a read met damage, whoever read: a client, a follower's link, compaction, the slow
//! reading of everything (`Group::examine`). A leader first hands the group to a member that is in sync, so that
//! clients read there; then this replica asks the leader, or else another member, for the batches in question,
//! and puts them in the place of what it has. Batches below the high watermark are the same on every replica,
//! but for what compaction has taken out, and each piece replaces all between two offsets in one write. Whoever
//! is asked knows from then on that the asker's data is damaged, and hands it no leadership for a while.
//!
//! Where compaction has removed tombstones behind the damage, here or there, a piece alone could bring older
//! records of their keys back: everything before those tombstones is replaced, the damaged piece last, so that a
//! replica which stops in between finds the damage again. A partition with transactions is also marked meanwhile
//! (`log/repairs.rs`), and a marked partition is copied again whether or not its damage is found.

mod pieces;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use ottla_log::{StoreError, batch_span};
use ottla_proto::ids::PartitionId;
use ottla_proto::limits::{
    HEAL_HANDOVER_PAUSE_MS, HEAL_LOOK_MS, HEAL_RETRY_MS, LEADER_HANDOVER_WAIT_MS, PREFERRED_LAG_MS,
};
use tokio::time::Instant;

use crate::format::tombstones::tombstones_end;
use crate::group::Group;
use crate::group::corruption::unreadable;
use crate::log::GroupLog;
use crate::off_reactor;
use crate::replication::snapshot_send::TransferError;
use crate::tasks::heartbeats::next_tick;
use pieces::Taking;
pub(crate) use pieces::answer;

#[derive(Debug, thiserror::Error)]
enum HealError {
    #[error(transparent)]
    Transfer(#[from] TransferError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("the partition was replaced during the repair")]
    Replaced,
    #[error("the Raft group has stopped")]
    Stopped,
    #[error("no other replica has the partition")]
    Nobody,
    /// A damaged table stays in the way of whatever is written.
    #[error(
        "the data is still unreadable after it was rewritten: an SST file is corrupt. This node needs a new \
         data directory"
    )]
    BeyondHelp,
}

/// How often corrupt data that cannot be repaired is read again, in case the error was transient.
const WATCH_INTERVAL: Duration = Duration::from_secs(60);

/// A partition with damage that is not made good yet.
struct Damage {
    offset: i64,
    again_at: Instant,
    is_beyond_help: bool,
}

/// Heals a group's partitions until the group stops.
pub(crate) async fn run(group: Weak<Group>, origin: Instant) {
    let mut healer = Healer::default();
    loop {
        tokio::time::sleep_until(next_tick(origin, Duration::from_millis(HEAL_LOOK_MS))).await;
        let Some(group) = group.upgrade() else { return };
        if group.raft.metrics().borrow_watched().running_state.is_err() {
            return;
        }
        healer.look(&group).await;
        let known = healer.damaged.keys().chain(healer.watched.keys());
        *crate::log::lock(&group.corrupt) = known.copied().collect();
    }
}

#[derive(Default)]
struct Healer {
    damaged: BTreeMap<PartitionId, Damage>,
    /// Without another replica: the unreadable offset of each partition, and when to read it again.
    watched: BTreeMap<PartitionId, (i64, Instant)>,
    /// When leadership may be handed over again: a try that fails holds up the group.
    hand_over_at: Option<Instant>,
}

fn gauge() -> metrics::Gauge {
    metrics::gauge!("ottla_damaged_partitions")
}

impl Drop for Healer {
    fn drop(&mut self) {
        gauge().decrement(self.damaged.len() as f64);
    }
}

impl Healer {
    async fn look(&mut self, group: &Arc<Group>) {
        drop_obsolete_marks(group).await;
        drop_obsolete_gaps(group).await;
        // Alone it could ask nobody.
        if group.is_alone() {
            return self.watch(group).await;
        }
        let log = &group.log;
        let now = Instant::now();
        let mut found = log.store().take_unreadable(&|id| log.has_partition(id));
        let watched = std::mem::take(&mut self.watched).into_iter();
        found.extend(watched.map(|(id, (offset, _))| (id, offset)));
        let marked = log
            .repairs
            .partitions()
            .into_iter()
            .chain(log.gaps.partitions());
        // A mark does not say where the damage is.
        found.extend(
            marked
                .filter(|id| log.has_partition(*id))
                .map(|id| (id, i64::MAX)),
        );
        for (id, offset) in found {
            let known = self.damaged.entry(id).or_insert_with(|| {
                gauge().increment(1.0);
                Damage {
                    offset,
                    again_at: now,
                    is_beyond_help: false,
                }
            });
            if offset < known.offset {
                *known = Damage {
                    offset,
                    again_at: now,
                    is_beyond_help: false,
                };
            }
        }
        let due = self.damaged.iter().filter(|(_, d)| d.again_at <= now);
        let due: Vec<_> = due.map(|(id, _)| *id).collect();
        for id in due {
            self.heal(group, id).await;
        }
    }

    /// Tracks corrupt data that cannot be repaired, until it is deleted or becomes readable.
    async fn watch(&mut self, group: &Group) {
        let (log, now) = (&group.log, Instant::now());
        for (id, offset) in log.store().take_unreadable(&|id| log.has_partition(id)) {
            let (first, _) = self
                .watched
                .entry(id)
                .or_insert((offset, now + WATCH_INTERVAL));
            *first = offset.min(*first);
        }
        self.watched.retain(|id, _| log.has_partition(*id));
        for (id, (offset, read_at)) in self.watched.clone() {
            if now < read_at && log.partition(id).bounds().log_start_offset <= offset {
                continue;
            }
            let log = log.clone();
            let from = off_reactor(move || first_unreadable(&log, id, offset)).await;
            let start = group.log.partition(id).bounds().log_start_offset;
            match from {
                Ok(None) => self.watched.remove(&id),
                _ => self
                    .watched
                    .insert(id, (offset.max(start), now + WATCH_INTERVAL)),
            };
        }
    }

    async fn heal(&mut self, group: &Arc<Group>, id: PartitionId) {
        let Some(damage) = self.damaged.get(&id) else {
            return;
        };
        let (offset, only_tell) = (damage.offset, damage.is_beyond_help);
        let log = group.log.clone();
        let from = off_reactor(move || first_unreadable(&log, id, offset)).await;
        let healed = match from.map(|from| from.or_else(|| unfinished_from(&group.log, id))) {
            // It can be read after all, or is gone.
            Ok(None) => Ok(0),
            Ok(Some(from)) => {
                if group.role().0 && self.hand_over(group).await {
                    return;
                }
                make_good(group, id, from, only_tell).await
            }
            Err(error) => Err(error.into()),
        };
        let Some(damage) = self.damaged.get_mut(&id) else {
            return;
        };
        match healed {
            Ok(batches) => {
                self.damaged.remove(&id);
                gauge().decrement(1.0);
                metrics::counter!("ottla_healed_batches_total").increment(batches);
                if batches > 0 {
                    tracing::info!(group = %group.id, partition = %id, offset, batches, "repaired corrupt data from another replica");
                }
            }
            Err(error) => {
                damage.again_at = Instant::now() + Duration::from_millis(HEAL_RETRY_MS);
                let is_final = matches!(error, HealError::BeyondHelp);
                if is_final && !std::mem::replace(&mut damage.is_beyond_help, true) {
                    tracing::error!(group = %group.id, partition = %id, offset, %error, "failed to repair corrupt data");
                } else {
                    tracing::debug!(group = %group.id, partition = %id, offset, %error, "corrupt data is not repaired yet");
                }
            }
        }
    }

    /// Whether another member leads now.
    async fn hand_over(&mut self, group: &Group) -> bool {
        let now = Instant::now();
        if self.hand_over_at.is_some_and(|at| now < at) {
            return false;
        }
        self.hand_over_at = Some(now + Duration::from_millis(HEAL_HANDOVER_PAUSE_MS));
        let in_sync = group.in_sync(Duration::from_millis(PREFERRED_LAG_MS));
        let mut others = group.progress();
        others.retain(|m| m.replica != group.replica && in_sync.contains(&m.replica));
        others.sort_by_key(|m| m.lag_entries);
        let wait = Duration::from_millis(LEADER_HANDOVER_WAIT_MS);
        for other in others {
            match group.transfer_leader(other.replica, wait).await {
                Ok(()) => {
                    tracing::warn!(group = %group.id, to = other.node, "transferred leadership because local data is corrupt");
                    return true;
                }
                Err(error) => {
                    tracing::warn!(group = %group.id, to = other.node, %error, "local data is corrupt and the leadership transfer failed");
                }
            }
        }
        false
    }
}

/// The log start offset, if a repair has left the partition partly replaced. Otherwise the start of its gap, if any.
fn unfinished_from(log: &GroupLog, id: PartitionId) -> Option<i64> {
    let start = log.partition(id).bounds().log_start_offset;
    let gap = log.gaps.get(id).filter(|gap| start < gap.end);
    let marked = (start < log.repairs.end(id)).then_some(start);
    marked.or(gap.map(|gap| gap.start.max(start)))
}

/// A gap ends for the same reasons as a mark.
async fn drop_obsolete_gaps(group: &Group) {
    let log = &group.log;
    for id in log.gaps.partitions() {
        // A snapshot may be extending the gap.
        let Ok(_no_snapshot) = group.receiving.try_lock() else {
            return;
        };
        let Some(gap) = log.gaps.get(id) else {
            continue;
        };
        let partition = log.partition(id);
        let (start, is_removed) = partition.with_state(|s| (s.log_start_offset, s.removed));
        let lost = gap.start.max(start)..gap.end;
        if !is_removed && !lost.is_empty() {
            let is_given_up = group.is_alone() && log.store().accepts_loss();
            let log = log.clone();
            if !is_given_up
                || off_reactor(move || log.give_up(&partition, lost))
                    .await
                    .is_err()
            {
                continue;
            }
        }
        // A restart must not bring the deleted offsets back without their gap.
        log.persist_commit();
        if log.write(log.gaps.ops(id, &(0..0)).into()).await.is_ok() {
            log.gaps.set(id, 0..0);
        }
    }
}

/// A mark ends with its offsets, or when no other replica is left and the operator accepts a loss.
async fn drop_obsolete_marks(group: &Group) {
    let log = &group.log;
    for id in log.repairs.partitions() {
        let is_deleted = match log.has_partition(id) {
            true => unfinished_from(log, id).is_none(),
            false => !log.partition_ids().contains(&id),
        };
        let is_given_up = group.is_alone() && log.store().accepts_loss();
        if (is_deleted || is_given_up) && log.write(vec![log.repairs.deletion(id)]).await.is_ok() {
            log.repairs.finish(id);
            if !is_deleted {
                tracing::warn!(group = %group.id, partition = %id, "gave up an unfinished repair; consumers may read aborted records");
            }
        }
    }
}

/// Where what can be read ends before the damage at `offset`; `None` if there is none. Blocks on the disk.
fn first_unreadable(
    log: &GroupLog,
    id: PartitionId,
    offset: i64,
) -> Result<Option<i64>, StoreError> {
    let partition = log.partition(id);
    let bounds = partition.bounds();
    let (start, end) = (bounds.log_start_offset, bounds.high_watermark);
    let offset = offset.max(start);
    if offset >= end || is_readable(log, id, offset, end)? {
        return Ok(None);
    }
    // A reader may have begun in the middle of the batch: its beginning is found from the batch that the index
    // knows before it. Where the index cannot be read, the other replica's batch tells.
    let row = log.store().index_at(id, offset).ok().flatten();
    let mut next = row.map_or(offset, |row| row.base_offset);
    while next < offset {
        let found = match log.store().batches(id, next, offset + 1, HEAD_READ_BYTES) {
            Ok(found) => found,
            Err(error) => return unreadable(error).map(|()| Some(next)),
        };
        match found.last().and_then(|batch| batch_span(batch)) {
            Some((_, last)) if last >= next => next = last + 1,
            _ => break,
        }
    }
    Ok(Some(next))
}

/// Read at a time on the way to the damage.
const HEAD_READ_BYTES: usize = 1 << 20;

fn is_readable(log: &GroupLog, id: PartitionId, offset: i64, end: i64) -> Result<bool, StoreError> {
    match log.store().batches(id, offset, end, 1) {
        Ok(_) => Ok(true),
        Err(error) => unreadable(error).map(|()| false),
    }
}

/// Takes what cannot be read from `from` on from whoever has it; how many batches. `only_tell`: that did not help
/// before.
async fn make_good(
    group: &Arc<Group>,
    id: PartitionId,
    from: i64,
    only_tell: bool,
) -> Result<u64, HealError> {
    let (voters, _) = group.members();
    let others = voters.into_iter().filter(|voter| *voter != group.replica);
    let mut others: Vec<_> = others.collect();
    let leader = group.leader();
    others.sort_by_key(|voter| Some(*voter) != leader);
    let mut failure = HealError::Nobody;
    for source in others {
        match take_from(group, source, id, from, only_tell).await {
            Ok(batches) => return Ok(batches),
            Err(HealError::Transfer(error)) => {
                tracing::debug!(group = %group.id, partition = %id, source, %error, "no data from there");
                failure = error.into();
            }
            Err(error) => return Err(error),
        }
    }
    Err(failure)
}

async fn take_from(
    group: &Arc<Group>,
    source: u64,
    id: PartitionId,
    from: i64,
    only_tell: bool,
) -> Result<u64, HealError> {
    let mut taking = Taking::begin(group, source, id).await?;
    let end = taking.partition.bounds().high_watermark;
    let damaged = taking.ask(from, end).await?;
    if only_tell {
        return Err(HealError::BeyondHelp);
    }
    let (log, mut next) = (group.log.clone(), damaged.end);
    let gone = off_reactor(move || tombstones_end(&**log.store(), log.id, id)).await?;
    let gone = gone.max(damaged.tombstones_end);
    let gone = gone.max(group.log.repairs.end(id));
    if gone > from {
        if gone > next {
            // A source that ends before these tombstones would bring back the records that they deleted.
            taking.ask(gone - 1, end).await?;
        }
        taking.mark(gone).await?;
        let start = taking.partition.bounds().log_start_offset;
        taking.copy(start, from).await?;
        next = taking.copy(next, gone).await?;
    }
    taking.put(damaged).await?;
    if gone > from {
        taking.unmark(next).await?;
    }
    if let Some(gap) = group
        .log
        .gaps
        .get(id)
        .filter(|gap| (from..=next).contains(&gap.start))
    {
        next = taking.copy(gap.start, gap.end).await?;
    }
    loop {
        let log = group.log.clone();
        if next >= end || off_reactor(move || is_readable(&log, id, next, end)).await? {
            break;
        }
        next = taking.copy(next, next + 1).await?;
    }
    let log = group.log.clone();
    match off_reactor(move || first_unreadable(&log, id, from)).await? {
        None => Ok(taking.end().await),
        Some(_) => Err(HealError::BeyondHelp),
    }
}
