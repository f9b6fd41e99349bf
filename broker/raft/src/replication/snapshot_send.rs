//! Sends a snapshot: the states of the group's partitions, their stored producers, then the data that the receiver lacks.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use ottla_log::{IndexRow, Store, StoreError, batch_span};
use ottla_proto::ids::{METADATA_GROUP, PartitionId};
use ottla_proto::limits::{PEER_FRAME_BYTES, SNAPSHOT_REPAIR_WAIT_MS, SNAPSHOT_SILENCE_MS};
use ottla_proto::peer::snapshot_part::Kind;
use ottla_proto::peer::{
    Frame, SnapshotBegin, SnapshotData as Data, SnapshotEnd, SnapshotHave, SnapshotIndexRow,
    SnapshotPart, SnapshotProducers, SnapshotState, SnapshotStates,
};
use tokio::sync::mpsc;
use tokio::time::interval;

use crate::format::aborted_rows;
use crate::format::producer_rows;
use crate::format::rows;
use crate::format::tombstones;
use crate::format::wire::{self, WireError};
use crate::log::snapshot_install::Image;
use crate::log::{GroupLog, lock};
use crate::model::state::PartitionState;
use crate::model::transactions::AbortedTransaction;
use crate::model::types::Vote;
use crate::off_reactor;
use crate::partition::producer_cache::FrozenProducers;
use crate::replication::network::Client;
use crate::transport::throttle::Purpose;
use crate::transport::{Channel, ConnectError, Connection};

#[derive(Debug, thiserror::Error)]
pub(crate) enum TransferError {
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error("the connection was closed")]
    Ended,
    #[error("timed out waiting for the peer")]
    Silent,
    #[error("the peer failed: {0}")]
    Refused(String),
    #[error("the peer sent {0}")]
    Unexpected(&'static str),
    #[error("{0} has changed since the snapshot was taken")]
    Changed(PartitionId),
    #[error("this replica is no longer the leader")]
    Deposed,
    #[error("the majority no longer needs this replica; the transfer will resume in its turn")]
    Postponed,
    #[error("the snapshot carries no data")]
    Empty,
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Wire(#[from] WireError),
}

pub(crate) fn part(kind: Kind) -> Frame {
    let snapshot = Some(SnapshotPart { kind: Some(kind) });
    Frame {
        snapshot,
        ..Default::default()
    }
}

pub(crate) async fn put(sender: &mpsc::Sender<Frame>, kind: Kind) -> Result<(), TransferError> {
    let silence = Duration::from_millis(SNAPSHOT_SILENCE_MS);
    match tokio::time::timeout(silence, sender.send(part(kind))).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(_)) => Err(TransferError::Ended),
        Err(_) => Err(TransferError::Silent),
    }
}

pub(crate) async fn get(receiver: &mut mpsc::Receiver<Frame>) -> Result<Kind, TransferError> {
    let silence = Duration::from_millis(SNAPSHOT_SILENCE_MS);
    loop {
        let frame = match tokio::time::timeout(silence, receiver.recv()).await {
            Ok(Some(frame)) => frame,
            Ok(None) => return Err(TransferError::Ended),
            Err(_) => return Err(TransferError::Silent),
        };
        match frame.snapshot.and_then(|part| part.kind) {
            Some(Kind::Wait(_)) => {}
            Some(Kind::Failed(why)) => return Err(TransferError::Refused(why)),
            Some(kind) => return Ok(kind),
            None => return Err(TransferError::Unexpected("no part of a snapshot")),
        }
    }
}

/// Sends data once `pass` admits its size, and keeps the connection alive meanwhile.
pub(crate) async fn put_data<F: Future<Output = ()>>(
    pass: impl FnOnce(usize) -> F,
    sender: &mpsc::Sender<Frame>,
    data: Data,
) -> Result<(), TransferError> {
    let bytes = data.batches.iter().map(Bytes::len).sum();
    let mut turn = pin!(pass(bytes));
    let mut silence = interval(Duration::from_millis(SNAPSHOT_SILENCE_MS / 4));
    loop {
        tokio::select! {
            biased;
            () = &mut turn => break,
            _ = silence.tick() => put(sender, Kind::Wait(true)).await?,
        }
    }
    put(sender, Kind::Data(data)).await
}

/// Sends a snapshot; the receiver's vote once it is installed there.
///
/// The image is taken when the transfer gets its turn, because it holds memory for each producer that changes. It may
/// be newer than openraft assumes; the receiver then skips the entries that it already has.
pub(crate) async fn send(client: &Client, vote: Vote) -> Result<Vote, TransferError> {
    if client.log.id == METADATA_GROUP {
        return transfer(client, vote).await;
    }
    let _tombstones = client.throttle.tombstones.acquire();
    // Throttled transfers of other groups may hold the regular slots for hours.
    let urgent = async {
        client.throttle.until_needed(client.to, true).await;
        client.peer.urgent_transfer.acquire().await
    };
    let (_slot, is_urgent) = tokio::select! {
        biased;
        slot = client.peer.transfers.acquire() => (slot, false),
        slot = urgent => (slot, true),
    };
    tokio::select! {
        biased;
        () = client.throttle.until_needed(client.to, false), if is_urgent => Err(TransferError::Postponed),
        sent = transfer(client, vote) => sent,
    }
}

async fn transfer(client: &Client, vote: Vote) -> Result<Vote, TransferError> {
    let Connection {
        sender,
        mut receiver,
    } = client.peer.connect(Channel::Snapshot).await?;
    let (image, producers) = client.log.image();
    let image = Arc::new(image);
    client.log.wait_until_stored().await?;
    check_term(&client.log, &vote)?;
    let begin = SnapshotBegin {
        group: client.log.id.0,
        from: client.from,
        to: client.to,
        vote: Some(wire::put_vote(&vote)),
        checkpoint: rows::encode_checkpoint(&image.checkpoint),
        removed: rows::encode_removed(&image.removed),
    };
    put(&sender, Kind::Begin(begin)).await?;
    let log = client.log.clone();
    let gone = off_reactor(move || tombstones::ends(&**log.store(), log.id)).await?;
    send_states(&image, &gone, &sender).await?;
    for frozen in producers {
        if let Err(error) = send_producers(&client.log, frozen, &sender).await {
            return Err(refusal(&mut receiver).unwrap_or(error));
        }
    }
    // A former leader may have installed a snapshot, which replaces the rows that were just read.
    check_term(&client.log, &vote)?;
    let haves = receive_haves(&mut receiver, image.partitions.len()).await?;
    let (log, states) = (client.log.clone(), image.clone());
    let compare = move || Ok((find_diverged(&log, &states, &haves), haves));
    let (diverged, haves) = off_reactor(compare).await?;
    if let Some(partition) = diverged {
        let data = Data {
            partition: partition.0,
            diverged: true,
            ..Data::default()
        };
        put(&sender, Kind::Data(data)).await?;
        // The receiver answers with a failure.
        get(&mut receiver).await?;
        return Err(TransferError::Unexpected("no failure after a divergence"));
    }
    let is_voter = image
        .checkpoint
        .membership
        .voter_ids()
        .any(|id| id == client.to);
    let is_awaited = is_voter || client.log.id == METADATA_GROUP;
    // A learner with a gap could take the place of the only voter that has the data.
    let may_omit = is_voter
        && client.log.id != METADATA_GROUP
        && client.log.gaps.may_send.load(Ordering::Relaxed);
    let mut source = Source {
        log: &client.log,
        announced: gone,
        may_omit,
        has_waited: false,
    };
    for (index, (id, state)) in image.partitions.iter().enumerate() {
        let have = haves.get(&id.0);
        let purpose =
            match is_awaited || have.is_some_and(|have| have.end_offset > state.log_start_offset) {
                true => Purpose::CatchUp,
                false => Purpose::FirstCopy,
            };
        send_data(client, &mut source, *id, state, have, purpose, &sender).await?;
        // A receiver that has failed says so while data is still on its way.
        if index % 64 == 0
            && let Some(refusal) = refusal(&mut receiver)
        {
            return Err(refusal);
        }
    }
    if !may_omit {
        *lock(&client.log.gaps.blocked_at) = None;
    }
    put(&sender, Kind::End(SnapshotEnd {})).await?;
    match get(&mut receiver).await? {
        Kind::Installed(installed) => Ok(wire::vote(&installed.vote)?),
        _ => Err(TransferError::Unexpected("no end")),
    }
}

/// The failure that the receiver has reported, if any.
fn refusal(receiver: &mut mpsc::Receiver<Frame>) -> Option<TransferError> {
    match receiver.try_recv().ok()?.snapshot?.kind? {
        Kind::Failed(why) => Some(TransferError::Refused(why)),
        _ => None,
    }
}

fn check_term(log: &GroupLog, vote: &Vote) -> Result<(), TransferError> {
    let is_later = |own: Vote| own.leader_id().term > vote.leader_id().term;
    match log.vote().is_some_and(is_later) {
        true => Err(TransferError::Deposed),
        false => Ok(()),
    }
}

async fn send_producers(
    log: &GroupLog,
    frozen: FrozenProducers,
    sender: &mpsc::Sender<Frame>,
) -> Result<(), TransferError> {
    let id = frozen.partition.id;
    let mut next = Some(i64::MIN);
    while let Some(from) = next {
        let page = log.producer_page(&frozen.partition, from).await?;
        let page = frozen.restore(page).ok_or(TransferError::Changed(id))?;
        next = page.next;
        let (partition, page) = (id.0, producer_rows::encode_page(&page));
        put(
            sender,
            Kind::Producers(SnapshotProducers { partition, page }),
        )
        .await?;
    }
    Ok(())
}

async fn send_states(
    image: &Image,
    gone: &HashMap<PartitionId, i64>,
    sender: &mpsc::Sender<Frame>,
) -> Result<(), TransferError> {
    let mut states = Vec::new();
    let mut bytes = 0;
    for (id, state) in &image.partitions {
        let (partition, row) = (id.0, rows::encode_partition(state));
        bytes += row.len();
        let tombstones_end = gone.get(id).copied().unwrap_or(0);
        states.push(SnapshotState {
            partition,
            row,
            tombstones_end,
        });
        if bytes >= PEER_FRAME_BYTES {
            bytes = 0;
            let (states, last) = (std::mem::take(&mut states), false);
            put(sender, Kind::States(SnapshotStates { states, last })).await?;
        }
    }
    let last = true;
    put(sender, Kind::States(SnapshotStates { states, last })).await
}

async fn receive_haves(
    receiver: &mut mpsc::Receiver<Frame>,
    at_most: usize,
) -> Result<HashMap<u64, SnapshotHave>, TransferError> {
    let mut haves = HashMap::new();
    loop {
        let Kind::Haves(part) = get(receiver).await? else {
            return Err(TransferError::Unexpected("something else than what it has"));
        };
        haves.extend(part.haves.into_iter().map(|have| (have.partition, have)));
        if haves.len() > at_most {
            return Err(TransferError::Unexpected("more partitions than there are"));
        }
        if part.last {
            return Ok(haves);
        }
    }
}

/// A partition in which the receiver's last committed batch is not the one committed here. Blocks on the disk.
fn find_diverged(
    log: &GroupLog,
    image: &Image,
    haves: &HashMap<u64, SnapshotHave>,
) -> Option<PartitionId> {
    image.partitions.iter().find_map(|(id, state)| {
        let stored = state.log_start_offset..state.log_end_offset;
        let theirs = haves.get(&id.0)?.last_batch;
        let theirs = theirs.filter(|batch| stored.contains(&batch.base_offset))?;
        (log.fingerprint(*id, theirs.base_offset)? != theirs).then_some(*id)
    })
}

/// Where to begin, and whether what the receiver has goes.
fn start(state: &PartitionState, have: Option<&SnapshotHave>) -> (i64, bool) {
    let (log_start, end) = (state.log_start_offset, state.log_end_offset);
    match have {
        None => (log_start, false),
        Some(have) if have.end_offset <= log_start => (log_start, false),
        Some(have) => {
            let same =
                have.end_offset <= end && state.epoch_at(have.end_offset - 1) == have.leader_epoch;
            match same {
                true => (have.end_offset, false),
                false => (log_start, true),
            }
        }
    }
}

/// The data of one transfer.
struct Source<'a> {
    log: &'a Arc<GroupLog>,
    /// The ends of removed tombstones, which the receiver has checked its data against.
    announced: HashMap<PartitionId, i64>,
    may_omit: bool,
    has_waited: bool,
}

impl Source<'_> {
    /// `None`: the rest of the partition is left out, so that its corruption does not hold up the group.
    async fn read(
        &mut self,
        id: PartitionId,
        from: i64,
        end: i64,
    ) -> Result<Option<Read>, StoreError> {
        loop {
            let log = self.log.clone();
            let read = off_reactor(move || Read::of(&log, id, from, end)).await;
            let is_corrupt = matches!(
                read,
                Err(StoreError::Damaged { .. } | StoreError::Healing(_))
            );
            if !is_corrupt || !self.may_omit {
                let mut blocked_at = lock(&self.log.gaps.blocked_at);
                match is_corrupt {
                    true => *blocked_at = Some((id, from)),
                    false => drop(blocked_at.take_if(|at| at.0 == id && at.1 <= from)),
                }
                return read.map(Some);
            }
            if std::mem::replace(&mut self.has_waited, true) {
                return Ok(None);
            }
            tokio::time::sleep(Duration::from_millis(SNAPSHOT_REPAIR_WAIT_MS)).await;
        }
    }
}

async fn send_data(
    client: &Client,
    source: &mut Source<'_>,
    id: PartitionId,
    state: &PartitionState,
    have: Option<&SnapshotHave>,
    purpose: Purpose,
    sender: &mpsc::Sender<Frame>,
) -> Result<(), TransferError> {
    let log = &client.log;
    let pass = move |bytes: usize| client.throttle.pass(client.to, bytes, purpose);
    let (mut next, mut replace) = start(state, have);
    let end = state.log_end_offset;
    // The receiver has no record that a tombstone before this offset deletes. It must get every later tombstone.
    let mut clean_end = source.announced.get(&id).copied().unwrap_or(0);
    if replace {
        tracing::warn!(group = %log.id, partition = %id, ?have, "a replica's data cannot be continued; replacing it");
    }
    while next < end || replace {
        let Some(read) = source.read(id, next, end).await? else {
            tracing::warn!(group = %log.id, partition = %id, offset = next, "sending a snapshot without the rest of a corrupt partition");
            let gap = Data {
                partition: id.0,
                replace,
                end_offset: end,
                batches_crc: wire::checksum(&[]),
                ..Data::default()
            };
            return put_data(pass, sender, gap).await;
        };
        let span = span(&read.batches);
        let is_within = span.is_some_and(|(first, _)| first < next);
        let has_data = next > state.log_start_offset;
        if (has_data && is_within) || read.tombstones_end > next.max(clean_end) {
            // What it has ends within one of our batches, or before a tombstone that is gone since it said so.
            (next, clean_end) = (state.log_start_offset, read.tombstones_end);
            replace |= has_data;
            continue;
        }
        let Some((_, last)) = span else {
            // Trimmed or compacted away since. A replacement is told all the same.
            if replace {
                put_data(pass, sender, read.data(id, true)).await?;
            }
            return Ok(());
        };
        if last >= end {
            return Err(TransferError::Changed(id));
        }
        next = last + 1;
        put_data(pass, sender, read.data(id, replace)).await?;
        replace = false;
    }
    Ok(())
}

/// What a replica has of a stretch of a partition.
pub(crate) struct Read {
    pub batches: Vec<Bytes>,
    index: Vec<IndexRow>,
    aborted: Vec<AbortedTransaction>,
    tombstones_end: i64,
}

impl Read {
    /// About a megabyte from `from` on, below `end`. Call [`GroupLog::wait_until_stored`] first. Blocks on the disk.
    pub(crate) fn of(
        log: &GroupLog,
        id: PartitionId,
        from: i64,
        end: i64,
    ) -> Result<Read, StoreError> {
        // The receiver would keep aborted records without their marker. A repair may end or begin during the read.
        log.repairs.check(id, from)?;
        let store = log.store();
        let read = |end| store.batches(id, from, end, PEER_FRAME_BYTES);
        let batches = log.gaps.read_before(id, from..end, read)?;
        let (index, aborted) = match span(&batches) {
            Some((first, last)) => (
                index(&**store, id, first, last)?,
                aborted_rows::within(&**store, id, first..last.saturating_add(1))?,
            ),
            None => Default::default(),
        };
        // Read last: it tells of all that the batches lack.
        let tombstones_end = tombstones::tombstones_end(&**store, log.id, id)?;
        log.repairs.check(id, from)?;
        Ok(Read {
            batches,
            index,
            aborted,
            tombstones_end,
        })
    }

    /// The batches, their rows of the aborted index, and how far tombstones had gone then.
    pub(crate) fn into_parts(self) -> (Vec<Bytes>, Vec<AbortedTransaction>, i64) {
        (self.batches, self.aborted, self.tombstones_end)
    }

    pub(crate) fn data(self, id: PartitionId, replace: bool) -> Data {
        let row = |row: IndexRow| SnapshotIndexRow {
            base_offset: row.base_offset,
            max_timestamp_ms: row.max_timestamp_ms,
            interval_timestamp_ms: row.interval_timestamp_ms,
            position_bytes: row.position_bytes,
        };
        let batches = aborted_rows::join(self.batches, &self.aborted);
        Data {
            partition: id.0,
            replace,
            batches_crc: wire::checksum(&batches),
            batches,
            index: self.index.into_iter().map(row).collect(),
            tombstones_end: self.tombstones_end,
            end_offset: 0,
            diverged: false,
        }
    }
}

/// Rows of the index for batches from `first` to `last`.
fn index(
    store: &dyn Store,
    id: PartitionId,
    first: i64,
    last: i64,
) -> Result<Vec<IndexRow>, StoreError> {
    let mut index = Vec::new();
    let mut next = first;
    loop {
        let rows = store.index_rows(id, next, 64)?;
        let Some(row) = rows.last().copied() else {
            return Ok(index);
        };
        index.extend(rows.into_iter().take_while(|row| row.base_offset <= last));
        if row.base_offset > last {
            return Ok(index);
        }
        next = row.base_offset + 1;
    }
}

pub(crate) fn span(batches: &[Bytes]) -> Option<(i64, i64)> {
    let (first, _) = batch_span(batches.first()?)?;
    let (_, last) = batch_span(batches.last()?)?;
    Some((first, last))
}
