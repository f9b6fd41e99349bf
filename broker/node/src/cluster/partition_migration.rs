//! Partitions that go to another replication group by themselves (`ottla_controller::reassignments` sends them there).
//!
//! The leader of the wanted group makes a copy: it pulls from the partition's leader what the copy lacks. When little is
//! missing the partition is released, which ends appends to it, and with the rest comes its state. Then the controller is
//! told, and puts the copy in the partition's place, unless the move is over by then. Whoever leads either group goes on
//! from what the logs and the metadata say; nothing else is remembered.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use ottla_base::supervisor;
use ottla_controller::space::Reservation;
use ottla_log::StoreError;
use ottla_proto::ids::{GroupId, NodeId, PartitionId};
use ottla_proto::limits::{
    METADATA_COMMIT_WAIT_MS, PARTITION_COPIES, PARTITION_MOVE_LOOK_MS, PARTITION_MOVE_LOOKS,
    PARTITION_PULL_PAUSE_MS, PARTITION_RELEASE_WAIT_MS,
};
use ottla_proto::metadata::{Image, Partition};
use ottla_proto::peer::{PartitionPiece, PartitionPull};
use ottla_raft::{AppendError, Command, Group, Groups, Piece};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::cluster::disk_usage::ReservedSpace;
use crate::controller_client::{ControlError, Controllers};
use crate::coordinator::Coordinators;
use crate::metadata::Metadata;
use crate::metadata::replicas;

/// The delays after consecutive failed pulls. After the last, another copy gets its turn.
const PULL_BACKOFF_MS: [u64; 7] = [100, 100, 200, 400, 400, 400, 400];
/// Consecutive refused pieces after which the copy restarts.
const TRIES: usize = 20;
/// The most ticks between two scans for leftovers.
const SCAN_TICKS_MAX: u64 = 32 * PARTITION_MOVE_LOOKS;

#[derive(Debug, thiserror::Error)]
enum Obstacle {
    #[error("this broker is not the leader of the target Raft group")]
    NotLeader,
    #[error("the partition has no leader")]
    NoSource,
    #[error("the partition's leader sent a malformed response")]
    Malformed,
    #[error(transparent)]
    Control(#[from] ControlError),
    #[error(transparent)]
    Append(#[from] AppendError),
    #[error(transparent)]
    Store(#[from] StoreError),
}

pub struct Moves {
    pub metadata: Arc<Metadata>,
    pub groups: Arc<Groups>,
    pub controllers: Arc<Controllers>,
    pub coordinators: Arc<Coordinators>,
    pub reserved: Arc<ReservedSpace>,
    /// Copies that are being made here.
    pub copying: Mutex<BTreeSet<PartitionId>>,
    /// Copies that had nearly all, but not on every replica.
    pub waiting: Mutex<BTreeSet<PartitionId>>,
}

/// What decides whether there is something left to do for partitions that have moved.
#[derive(PartialEq)]
struct Situation {
    moves: Vec<(PartitionId, Partition)>,
    led: Vec<(GroupId, i32)>,
}

/// Each group has at most one cleanup in flight: repeating one would only lengthen the queue that delays it.
#[derive(Default)]
struct Proposals(BTreeMap<GroupId, JoinHandle<()>>);

impl Proposals {
    /// Proposes what `scan` finds. True if nothing was found and nothing is in flight.
    fn settle(&mut self, group: &Group, scan: impl FnOnce() -> Vec<Command>) -> bool {
        self.0.retain(|_, proposal| !proposal.is_finished());
        if self.0.contains_key(&group.id) {
            return false;
        }
        let commands = scan();
        if commands.is_empty() {
            return true;
        }
        tracing::info!(group = %group.id, partitions = commands.len(), "cleaning up after partition migrations");
        let outcome = group.append(commands, 0, None).outcome();
        self.0
            .insert(group.id, tokio::spawn(async { drop(outcome.await) }));
        false
    }
}

impl Moves {
    /// Looks for ever.
    pub async fn run(self: Arc<Moves>) {
        let mut settled = None;
        let (mut released, mut proposals) = (BTreeMap::new(), Proposals::default());
        let (mut scanned_at, mut changed_at, mut offset) = (0, 0, -1);
        let mut ticks = tokio::time::interval(Duration::from_millis(PARTITION_MOVE_LOOK_MS));
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        for look in 0..u64::MAX {
            ticks.tick().await;
            let image = self.metadata.current();
            let now = self.situation(&image);
            self.waiting().retain(|copy| image.copy(*copy).is_some());
            self.copy(&now.moves, look as usize);
            let is_unsettled = settled.as_ref() != Some(&now);
            if is_unsettled || offset != image.applied_offset() {
                (changed_at, offset) = (look, image.applied_offset());
            }
            // A scan visits every partition. It finds commands that were in flight during a change, so it backs off.
            let interval = ((look - changed_at) / 2).clamp(PARTITION_MOVE_LOOKS, SCAN_TICKS_MAX);
            if is_unsettled || look - scanned_at >= interval {
                scanned_at = look;
                let was_settled = settled.is_some();
                // What was proposed may come to nothing: it is looked at again.
                settled = self.settle(&image, &now, &mut proposals).then_some(now);
                if settled.is_some() && !was_settled {
                    // A partition of groups may be served again, and has timers to run.
                    self.coordinators.load_all().await;
                }
            }
            self.rescue(&image, &mut released);
        }
    }

    fn situation(&self, image: &Image) -> Situation {
        let led = |id| Some((id, self.groups.get(id)?.leader_epoch()?));
        Situation {
            moves: image.moves().map(|(from, to)| (from, *to)).collect(),
            led: image.groups().filter_map(|group| led(group.id)).collect(),
        }
    }

    /// Goes on with copies in groups that are led here, some at a time; all get their turn.
    fn copy(self: &Arc<Moves>, moves: &[(PartitionId, Partition)], turn: usize) {
        let is_led = |to: &Partition| {
            let group = self.groups.get(to.group);
            group.is_some_and(|group| group.leader_epoch().is_some())
        };
        let first = turn % moves.len().max(1);
        for (from, to) in moves[first..].iter().chain(&moves[..first]) {
            let mut copying = self.copying.lock().expect("never poisoned");
            if copying.len() >= PARTITION_COPIES {
                return;
            }
            if !is_led(to) || !self.has_space(to) || !copying.insert(to.id) {
                continue;
            }
            let (moves, from, to) = (self.clone(), *from, *to);
            tokio::spawn(supervisor::task("partition-copy", async move {
                if let Err(error) = moves.bring(from, to).await {
                    tracing::debug!(partition = %from, copy = %to.id, %error, "a partition's copy waits");
                }
                let mut copying = moves.copying.lock().expect("never poisoned");
                copying.remove(&to.id);
            }));
        }
    }

    /// Brings the copy to its end, or as far as it gets.
    async fn bring(&self, from: PartitionId, to: Partition) -> Result<(), Obstacle> {
        let (mut failures, mut refusals, mut tombstones_end) = (0, 0, 0);
        let mut next_producer = None;
        while self.metadata.current().partition_move(from) == Some(&to) && self.has_space(&to) {
            let group = self.groups.get(to.group).ok_or(Obstacle::NotLeader)?;
            let epoch = group.leader_epoch().ok_or(Obstacle::NotLeader)?;
            let (end, is_complete) = group.partition(to.id).with_state(|state| {
                let is_complete = state.is_served() && state.epoch_base() == to.epoch_base;
                (state.log_end_offset, is_complete)
            });
            if is_complete {
                return self.take_place(from, to).await;
            }
            // As in Kafka, every new replica has it before it counts. Asked for more, the source would not be compacted.
            let is_ready = self.is_in_sync(&group);
            if !is_ready && self.waiting().contains(&to.id) {
                return Ok(());
            }
            let piece = match self.pull(from, &to, end, is_ready, next_producer).await {
                Ok(piece) => piece,
                Err(error) if failures >= PULL_BACKOFF_MS.len() => return Err(error),
                Err(_) => {
                    pause(PULL_BACKOFF_MS[failures]).await;
                    failures += 1;
                    continue;
                }
            };
            failures = 0;
            // Records may be in the copy whose tombstones have gone since: their keys would come back.
            let lacks_tombstones = end > 0 && piece.tombstones_end > end.max(tombstones_end);
            if lacks_tombstones || piece.overlaps(end) || refusals >= TRIES {
                tracing::info!(partition = %from, copy = %to.id, "the partition copy is inconsistent with its source; restarting the copy");
                // A pass of compaction that was under way goes on; no other one begins.
                pause(PARTITION_RELEASE_WAIT_MS).await;
                return Ok(self.controllers.partition_copied(to.id, true).await?);
            }
            // The least that any part of the copy lacks.
            tombstones_end = match end {
                0 => piece.tombstones_end,
                _ => piece.tombstones_end.min(tombstones_end),
            };
            group.admit(piece.size_bytes())?;
            let put = group.put_piece(epoch, to.id, end, to.epoch_base, &piece);
            match put.await? {
                true => (refusals, next_producer) = (0, piece.next_producer()),
                false => refusals += 1,
            }
            if !is_ready && piece.is_short() {
                self.waiting().insert(to.id);
                return Ok(());
            }
            if refusals > 0 || piece.size_bytes() == 0 {
                pause(PARTITION_PULL_PAUSE_MS).await;
            }
        }
        Ok(())
    }

    fn has_space(&self, copy: &Partition) -> bool {
        self.reserved.allows(Reservation::Copy(copy.id))
    }

    fn waiting(&self) -> MutexGuard<'_, BTreeSet<PartitionId>> {
        self.waiting.lock().expect("never poisoned")
    }

    fn is_in_sync(&self, group: &Group) -> bool {
        let image = self.metadata.current();
        let in_sync = replicas::in_sync(&image, group, self.metadata.max_lag());
        let known = image.group(group.id);
        known.is_some_and(|known| known.members.iter().all(|id| in_sync.contains(id)))
    }

    async fn pull(
        &self,
        from: PartitionId,
        to: &Partition,
        offset: i64,
        release: bool,
        next_producer: Option<i64>,
    ) -> Result<Piece, Obstacle> {
        let image = self.metadata.current();
        let (group, leader) = source(&image, from).ok_or(Obstacle::NoSource)?;
        let asked = PartitionPull {
            partition: from.0,
            group: group.0,
            copy: to.id.0,
            offset,
            release,
            next_producer,
        };
        let piece = self.controllers.pull(leader, asked).await?;
        Piece::get(piece).ok_or(Obstacle::Malformed)
    }

    /// The controller puts the copy in the partition's place, or has ended the move.
    async fn take_place(&self, from: PartitionId, to: Partition) -> Result<(), Obstacle> {
        self.controllers.partition_copied(to.id, false).await?;
        let mut image = self.metadata.watch();
        let is_over = image.wait_for(|image| image.partition_move(from) != Some(&to));
        let wait = Duration::from_millis(METADATA_COMMIT_WAIT_MS);
        let _ = tokio::time::timeout(wait, is_over).await;
        tracing::info!(partition = %from, copy = %to.id, group = %to.group, "partition migration ended");
        // Once it is served here: a partition of groups has timers to run.
        pause(PARTITION_MOVE_LOOK_MS).await;
        self.coordinators.load_all().await;
        Ok(())
    }

    /// Has led groups forget what is gone, and takes up partitions that were released in vain. Whether there was none.
    fn settle(&self, image: &Image, now: &Situation, proposals: &mut Proposals) -> bool {
        let mut is_settled = true;
        for group in now.led.iter().filter_map(|(id, _)| self.groups.get(*id)) {
            is_settled &= proposals.settle(&group, || {
                let left = group.partition_ids().into_iter();
                left.filter_map(|id| leftover(image, &group, id)).collect()
            });
        }
        is_settled
    }

    /// Clients wait for a partition that is released. If its copy is not complete soon, another one is begun, and the
    /// partition is served meanwhile. `released`: since when copies were waited for.
    fn rescue(&self, image: &Image, released: &mut BTreeMap<PartitionId, Instant>) {
        let waits = |from: PartitionId, to: &Partition| {
            let (group, _) = source(image, from)?;
            let group = self.groups.get(group)?;
            group.leader_epoch()?;
            let released_to = group.partition(from).with_state(|s| s.released_to());
            released_to.filter(|copy| *copy == to.id)
        };
        let waiting = image.moves().filter_map(|(from, to)| waits(from, to));
        let waiting: BTreeSet<_> = waiting.collect();
        released.retain(|copy, _| waiting.contains(copy));
        for copy in waiting {
            let since = released.entry(copy).or_insert_with(Instant::now);
            if since.elapsed() < Duration::from_millis(PARTITION_RELEASE_WAIT_MS) {
                continue;
            }
            *since = Instant::now();
            tracing::warn!(%copy, "timed out waiting for a partition copy to complete; starting a new copy");
            let controllers = self.controllers.clone();
            tokio::spawn(async move { controllers.partition_copied(copy, true).await });
        }
    }
}

async fn pause(ms: u64) {
    tokio::time::sleep(Duration::from_millis(ms)).await;
}

/// The group that has the partition, and who leads it.
fn source(image: &Image, id: PartitionId) -> Option<(GroupId, NodeId)> {
    let (topic, index) = image.partition_by_id(id)?;
    let group = image.group(topic.partitions[index as usize].group)?;
    Some((group.id, group.leader?))
}

/// What is left to do for a partition of the group that is gone, or that a move has released which is over. An image that
/// does not know of the copy yet says nothing of its move.
fn leftover(image: &Image, group: &Group, partition: PartitionId) -> Option<Command> {
    if image.is_removed_partition(partition) {
        return Some(Command::Remove { partition });
    }
    let here = group.partition(partition);
    if here.epoch_base().is_some() {
        return None;
    }
    let copy = here.with_state(|state| state.released_to())?;
    let is_over = copy < image.next_partition_id()
        && image.partition_by_id(partition).is_some()
        && image.partition_move(partition).map(|to| to.id) != Some(copy);
    is_over.then_some(Command::Resume { partition, copy })
}

/// Answers the leader of a copy.
pub async fn give(
    metadata: &Metadata,
    groups: &Groups,
    asked: PartitionPull,
) -> Result<PartitionPiece, String> {
    let image = metadata.current();
    let (from, copy) = (PartitionId(asked.partition), PartitionId(asked.copy));
    let to = image.partition_move(from).filter(|to| to.id == copy);
    let home = source(&image, from).filter(|(id, _)| id.0 == asked.group);
    let (Some(_), Some((id, _))) = (to, home) else {
        return Err("this broker does not know of this partition migration".to_owned());
    };
    if image
        .partition_by_id(from)
        .is_some_and(|(topic, index)| image.awaits_rebuild(topic.id, index))
    {
        return Err("the partition is being rebuilt from the bucket".to_owned());
    }
    let group = groups
        .get(id)
        .filter(|group| group.leader_epoch().is_some());
    let group = group.ok_or_else(|| {
        format!(
            "broker {} is not the leader of Raft group {id}",
            metadata.node_id()
        )
    })?;
    let partition = group
        .try_partition(from)
        .map_err(|error| format!("the partition is offline: {error}"))?;
    let read = || group.paged_piece(&partition, copy, asked.offset, asked.next_producer);
    let piece = read().await.map_err(|error| error.to_string())?;
    let is_released = partition.with_state(|state| state.released_to()) == Some(copy);
    // Clients wait from then on: only what came meanwhile may be missing.
    if !asked.release || !piece.is_last || is_released {
        return Ok(piece.put());
    }
    let release = Command::Release {
        partition: from,
        copy,
    };
    let released = group.append(vec![release], 0, None).outcome().await;
    released.map_err(|error| error.to_string())?;
    tracing::info!(partition = %from, %copy, "released a partition to its migration target");
    let rest = read().await;
    rest.map(Piece::put).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use ottla_log::MemoryStore;
    use ottla_proto::memory::{MIN_MEMORY_BYTES, MemoryShares};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_cleanup_is_not_repeated_while_it_is_in_flight() {
        let memory = MemoryShares::of(MIN_MEMORY_BYTES);
        let groups = Groups::new(Arc::new(MemoryStore::default()), Arc::new(|| 0), &memory);
        let group = groups.start_alone(GroupId(1), 7).await.unwrap();
        let wait = Duration::from_secs(10);
        group.wait_for_leadership(wait).await.expect("elected");
        let (mut proposals, partition) = (Proposals::default(), PartitionId(1));

        assert!(!proposals.settle(&group, || vec![Command::Remove { partition }]));
        assert!(!proposals.settle(&group, || panic!("the cleanup was repeated")));
        proposals.0.get_mut(&group.id).unwrap().await.unwrap();
        assert!(proposals.settle(&group, Vec::new));
        groups.shutdown().await;
    }
}
