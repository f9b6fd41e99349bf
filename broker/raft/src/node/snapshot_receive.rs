//! Receives a snapshot: says what it has, stages what comes, and has openraft install it at the end.

use std::sync::Arc;

use openraft::type_config::alias::{SnapshotMetaOf, SnapshotOf};
use ottla_log::StoreError;
use ottla_proto::ids::{GroupId, NodeId, PartitionId};
use ottla_proto::limits::{
    PARTITIONS_PER_CLUSTER, SNAPSHOT_STATES_BYTES, SNAPSHOT_STATES_LIMIT, SNAPSHOT_WRITE_BYTES,
};
use ottla_proto::peer::snapshot_part::Kind;
use ottla_proto::peer::{Frame, SnapshotBegin, SnapshotHave, SnapshotHaves, SnapshotInstalled};
use tokio::sync::{Semaphore, mpsc, watch};

use crate::format::producer_rows;
use crate::format::rows;
use crate::format::staged;
use crate::format::wire;
use crate::group::Group;
use crate::group::directory::Directory;
use crate::log::history::Divergence;
use crate::log::snapshot_install::{Announcement, Image, StageError};
use crate::log::storage::SnapshotData;
use crate::model::types::{TypeConfig, Vote};
use crate::off_reactor;
use crate::replication::snapshot_send::{TransferError, get, put};
use crate::tasks::repair;
use crate::transport::Connection;

/// Haves that share one message.
const HAVES: usize = 4096;

#[derive(Debug, thiserror::Error)]
enum ReceiveError {
    #[error(transparent)]
    Transfer(#[from] TransferError),
    #[error(transparent)]
    Stage(#[from] StageError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Wire(#[from] wire::WireError),
    /// Earlier leaders may have committed memberships that the leader has not applied. A replica that has nothing
    /// waits for those of today, because it may have forgotten what it had. Others must not wait: the leader may
    /// need their answers before it can apply anything.
    #[error("the replica is empty and the leader has not applied an entry of its own term yet")]
    Early,
    #[error("{0}")]
    Refused(String),
}

pub(crate) async fn receive(directory: Arc<Directory>, node: NodeId, connection: Connection) {
    let Connection {
        sender,
        mut receiver,
    } = connection;
    let begin = match get(&mut receiver).await {
        Ok(Kind::Begin(begin)) => begin,
        Ok(Kind::Ask(ask)) => {
            return repair::answer(&directory, node, ask, &mut receiver, &sender).await;
        }
        _ => return,
    };
    match transfer(&directory, node, begin, &mut receiver, &sender).await {
        Ok(vote) => {
            let vote = Some(wire::put_vote(&vote));
            let _ = put(&sender, Kind::Installed(SnapshotInstalled { vote })).await;
        }
        Err(error) => {
            tracing::info!(%error, node, "failed to receive a snapshot");
            let _ = put(&sender, Kind::Failed(error.to_string())).await;
        }
    }
    // What was said last is read before the connection goes.
    let _ = receiver.recv().await;
}

async fn transfer(
    directory: &Arc<Directory>,
    node: NodeId,
    begin: SnapshotBegin,
    receiver: &mut mpsc::Receiver<Frame>,
    sender: &mpsc::Sender<Frame>,
) -> Result<Vote, ReceiveError> {
    let group = directory.asked(node, GroupId(begin.group), begin.from, begin.to);
    let group = group.map_err(ReceiveError::Refused)?;
    let Ok(_only) = group.receiving.try_lock() else {
        return Err(ReceiveError::Refused(
            "another snapshot transfer is in progress".to_owned(),
        ));
    };
    let vote = wire::vote(&begin.vote)?;
    let (mut image, announced) = receive_states(receiver, &begin).await?;
    let applied = image.checkpoint.applied;
    let is_early = applied.is_none_or(|id| id.leader_id.term < vote.leader_id().term);
    if is_early && group.log.is_empty() {
        return Err(ReceiveError::Early);
    }
    let diverged = |why| ReceiveError::Refused(directory.stop_diverged(&group, node, &why));
    group.log.check_snapshot(&vote, &image).map_err(diverged)?;
    receive_producers(&group, &mut image, receiver).await?;
    send_haves(&group, announced, sender).await?;
    if let Some(partition) = receive_data(&group, receiver).await? {
        return Err(diverged(Divergence::Records(partition)));
    }
    install(&group, vote, image).await
}

async fn receive_states(
    receiver: &mut mpsc::Receiver<Frame>,
    begin: &SnapshotBegin,
) -> Result<(Image, Vec<Announcement>), ReceiveError> {
    let checkpoint = rows::decode_checkpoint(&begin.checkpoint)?;
    if checkpoint.applied.is_none() {
        return Err(TransferError::Empty.into());
    }
    let removed = rows::decode_removed(&begin.removed)?;
    let (mut partitions, mut announced) = (Vec::new(), Vec::new());
    let mut bytes = 0;
    loop {
        let Kind::States(part) = get(receiver).await? else {
            return Err(TransferError::Unexpected("something else than states").into());
        };
        for state in part.states {
            bytes += state.row.len();
            if bytes > SNAPSHOT_STATES_BYTES || partitions.len() >= PARTITIONS_PER_CLUSTER {
                SNAPSHOT_STATES_LIMIT.reached(format_args!(
                    "a snapshot of Raft group {} is refused because its partition states exceed {SNAPSHOT_STATES_BYTES} bytes",
                    begin.group
                ));
                return Err(TransferError::Unexpected("more states than fit").into());
            }
            let id = PartitionId(state.partition);
            if staged::staged_for(id).is_some() {
                return Err(TransferError::Unexpected("a partition number that is kept").into());
            }
            let tombstones_end = state.tombstones_end;
            let state = rows::decode_partition(&state.row)?;
            announced.push(Announcement {
                id,
                log_start_offset: state.log_start_offset,
                tombstones_end,
            });
            partitions.push((id, state));
        }
        if part.last {
            let image = Image {
                checkpoint,
                partitions,
                removed,
                producers: None,
            };
            return Ok((image, announced));
        }
    }
}

/// Stages the stored producers, which replace all of this replica's.
async fn receive_producers(
    group: &Group,
    image: &mut Image,
    receiver: &mut mpsc::Receiver<Frame>,
) -> Result<(), ReceiveError> {
    let partitions = image.partitions.iter();
    let stored = partitions.filter(|(_, state)| state.producers.is_stored());
    let staged = group.log.stage_producers();
    for id in stored.map(|(id, _)| *id).collect::<Vec<_>>() {
        loop {
            let row = match get(receiver).await? {
                Kind::Producers(part) if part.partition == id.0 => part.page,
                _ => {
                    return Err(TransferError::Unexpected(
                        "something other than the next producers",
                    )
                    .into());
                }
            };
            let page = producer_rows::decode_page(&row)?;
            if !page.producers.is_empty() {
                group.log.store().admit(row.len())?;
                staged.put(id, &page.producers).await?;
            }
            if page.next.is_none() {
                break;
            }
        }
    }
    image.producers = Some(staged);
    Ok(())
}

async fn send_haves(
    group: &Group,
    announced: Vec<Announcement>,
    sender: &mpsc::Sender<Frame>,
) -> Result<(), ReceiveError> {
    let log = group.log.clone();
    let found = off_reactor(move || {
        let haves = log.stage(&announced)?;
        let haves = announced.into_iter().zip(haves).map(|(partition, have)| {
            let bounds = log.partition(partition.id).bounds();
            let last = Some(bounds.high_watermark - 1).filter(|o| *o >= bounds.log_start_offset);
            SnapshotHave {
                partition: partition.id.0,
                end_offset: have.end_offset,
                leader_epoch: have.leader_epoch,
                last_batch: last.and_then(|offset| log.fingerprint(partition.id, offset)),
            }
        });
        Ok(haves.collect::<Vec<_>>())
    });
    let mut haves = found.await?.into_iter();
    loop {
        let part: Vec<_> = haves.by_ref().take(HAVES).collect();
        let last = part.len() < HAVES;
        put(sender, Kind::Haves(SnapshotHaves { haves: part, last })).await?;
        if last {
            return Ok(());
        }
    }
}

/// Stages data until the end; all of it is in the store when this returns. `Some`: the sender found that this
/// partition has diverged.
async fn receive_data(
    group: &Group,
    receiver: &mut mpsc::Receiver<Frame>,
) -> Result<Option<PartitionId>, ReceiveError> {
    let room = Arc::new(Semaphore::new(SNAPSHOT_WRITE_BYTES));
    let failed = watch::Sender::new(None::<StoreError>);
    loop {
        let data = match get(receiver).await? {
            Kind::Data(data) if data.diverged => return Ok(Some(PartitionId(data.partition))),
            Kind::Data(data) => data,
            Kind::End(_) => break,
            _ => return Err(TransferError::Unexpected("something else than data").into()),
        };
        let bytes: usize = data.batches.iter().map(|b| b.len() + 64).sum();
        if wire::checksum(&data.batches) != data.batches_crc {
            let what = "batches that do not match their checksum";
            return Err(TransferError::Unexpected(what).into());
        }
        // Not into the reserve that the rest of the node needs.
        group.log.store().admit(bytes)?;
        let permits = bytes.clamp(1, SNAPSHOT_WRITE_BYTES) as u32;
        let permit = room.clone().acquire_many_owned(permits).await;
        let permit = permit.expect("the semaphore is never closed");
        let shared = group.peers.disk.reserve_snapshot(bytes).await;
        let failure = failed.clone();
        let done = Box::new(move |result: Result<(), StoreError>| {
            if let Err(error) = result {
                failure.send_replace(Some(error));
            }
            drop((permit, shared));
        });
        group.log.stage_data(data, done)?;
    }
    let all = room.acquire_many(SNAPSHOT_WRITE_BYTES as u32).await;
    drop(all.expect("the semaphore is never closed"));
    let failure = failed.borrow().clone();
    failure.map_or(Ok(None), |error| Err(error.into()))
}

async fn install(group: &Group, vote: Vote, image: Image) -> Result<Vote, ReceiveError> {
    let meta = SnapshotMetaOf::<TypeConfig> {
        last_log_id: image.checkpoint.applied,
        last_membership: image.checkpoint.membership.clone(),
    };
    let snapshot = SnapshotData(Some(Arc::new(image)));
    let snapshot = SnapshotOf::<TypeConfig, SnapshotData> { meta, snapshot };
    let installed = group.raft.install_full_snapshot(vote, snapshot).await;
    let installed = installed.map_err(|e| ReceiveError::Refused(e.to_string()))?;
    // Where the log had come further meanwhile nothing was installed.
    let left = group.log.discard_staging();
    if !left.is_empty() {
        group.log.write(left).await?;
    }
    Ok(installed.vote)
}
