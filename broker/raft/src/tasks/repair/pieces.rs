//! Data on its way to a replica that has lost it: how it is asked for and put in its place, and who answers.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use ottla_log::{
    BATCH_HEAD_BYTES, IndexRow, Op, StateKey, StoreError, Write, batch_span, has_lost_records,
};
use ottla_proto::ids::{GroupId, NodeId, PartitionId};
use ottla_proto::peer::snapshot_part::Kind;
use ottla_proto::peer::{Frame, SnapshotAsk, SnapshotData, SnapshotEnd};
use tokio::sync::{mpsc, oneshot};

use super::HealError;
use crate::format::aborted_rows;
use crate::format::staged::is_as_long_as_it_says;
use crate::format::tombstones::{put_tombstones_end, tombstones_end};
use crate::format::wire;
use crate::format::wire::index_row;
use crate::group::Group;
use crate::group::directory::Directory;
use crate::log::{GroupLog, lock};
use crate::model::transactions::AbortedTransaction;
use crate::off_reactor;
use crate::partition::Partition;
use crate::replication::snapshot_send::{Read, TransferError, get, put, put_data};
use crate::transport::pacer::Destination;
use crate::transport::throttle::Purpose;
use crate::transport::{Channel, Connection, node_of};

/// What another replica has of a stretch of a partition.
pub(super) struct Piece {
    from: i64,
    pub end: i64,
    pub tombstones_end: i64,
    batches: Vec<Bytes>,
    index: Vec<IndexRow>,
    aborted: Vec<AbortedTransaction>,
}

/// A partition on its way from another replica.
pub(super) struct Taking<'a> {
    group: &'a Arc<Group>,
    source: u64,
    pub partition: Arc<Partition>,
    life: u64,
    connection: Connection,
    /// How many have come.
    pub batches: u64,
}

impl<'a> Taking<'a> {
    pub async fn begin(
        group: &'a Arc<Group>,
        source: u64,
        id: PartitionId,
    ) -> Result<Taking<'a>, TransferError> {
        let partition = group.partition(id);
        let peer = group.peers.get(node_of(source));
        Ok(Taking {
            group,
            source,
            life: partition.life(),
            partition,
            connection: peer.connect(Channel::Snapshot).await?,
            batches: 0,
        })
    }

    /// Says that nothing is damaged any more.
    pub async fn end(self) -> u64 {
        let _ = put(&self.connection.sender, Kind::End(SnapshotEnd {})).await;
        self.batches
    }

    pub async fn ask(&mut self, offset: i64, end_offset: i64) -> Result<Piece, TransferError> {
        let ask = SnapshotAsk {
            group: self.group.id.0,
            from: self.group.replica,
            to: self.source,
            partition: self.partition.id.0,
            offset,
            end_offset,
        };
        put(&self.connection.sender, Kind::Ask(ask)).await?;
        let Kind::Data(data) = get(&mut self.connection.receiver).await? else {
            return Err(TransferError::Unexpected("no data"));
        };
        let piece = Piece::of(data, offset, end_offset);
        piece.ok_or(TransferError::Unexpected("data that does not fit"))
    }

    /// Replaces everything from `from` to `to`, and to the end of the last batch there, which is returned.
    pub async fn copy(&mut self, from: i64, to: i64) -> Result<i64, HealError> {
        let mut next = from;
        while next < to {
            let end = self.partition.bounds().high_watermark;
            let piece = self.ask(next, end).await?;
            next = piece.end;
            self.put(piece).await?;
        }
        Ok(next)
    }

    pub async fn put(&mut self, piece: Piece) -> Result<(), HealError> {
        let (log, id) = (self.group.log.clone(), self.partition.id);
        let batches = piece.batches.len() as u64;
        let (group, start) = (self.group, self.partition.bounds().log_start_offset);
        let gaps = &group.log.gaps;
        let filled = gaps
            .get(id)
            .filter(|gap| (piece.from..piece.end).contains(&gap.start.max(start)));
        let rest = filled.map(|gap| piece.end..gap.end);
        // A snapshot may be extending the gap.
        let no_snapshot = rest.as_ref().map(|_| group.receiving.try_lock());
        let _no_snapshot = no_snapshot.transpose().map_err(|_| HealError::Replaced)?;
        let mut ops = off_reactor(move || piece.ops(&log, id)).await?;
        ops.extend(rest.iter().flat_map(|rest| gaps.ops(id, rest)));
        self.write(ops).await?;
        if let Some(rest) = rest {
            gaps.set(id, rest);
        }
        self.batches += batches;
        if self.partition.with_state(|state| state.removed) {
            let everything = Op::DeleteBatches {
                partition: id,
                from: 0,
                to: i64::MAX,
                bytes: 0,
            };
            self.group.log.write(vec![everything]).await?;
            return Err(HealError::Replaced);
        }
        Ok(())
    }

    /// Records durably that the offsets before `end` are about to be replaced piece by piece. Only transactions need
    /// that.
    pub async fn mark(&mut self, end: i64) -> Result<(), HealError> {
        let has_transactions = self.partition.stage(|state| {
            state.transactions.aborted_end > 0 || state.transactions.oldest().is_some()
        });
        if !has_transactions {
            return Ok(());
        }
        let row = self.group.log.repairs.begin(self.partition.id, end);
        self.write(vec![row]).await
    }

    /// Everything before `end` has been replaced.
    pub async fn unmark(&mut self, end: i64) -> Result<(), HealError> {
        let (group, id) = (self.group, self.partition.id);
        let repairs = &group.log.repairs;
        if repairs.end(id) > 0 {
            // The tail cache may hold aborted records whose rows are gone now.
            self.partition.forget_cached_before(end);
            // This also begins a new life, so that a fetch discards what it read during the repair.
            self.write(vec![repairs.deletion(id)]).await?;
            repairs.finish(id);
        }
        Ok(())
    }

    async fn write(&mut self, ops: Vec<Op>) -> Result<(), HealError> {
        let (sender, receiver) = oneshot::channel();
        let write = Write {
            ops,
            sync: true,
            done: Box::new(move |result| drop(sender.send(result))),
        };
        let log = &self.group.log;
        {
            let _no_end_now = lock(&log.staging);
            if log.is_closed.load(Ordering::Acquire) {
                return Err(HealError::Stopped);
            }
            let replaced = self
                .partition
                .replace(self.life, || log.store().submit(write));
            self.life = replaced.ok_or(HealError::Replaced)?;
        }
        Ok(receiver.await.unwrap_or(Err(StoreError::Closed))?)
    }
}

impl Piece {
    /// What was asked for, if it is that. The first batch may begin before the offset, and hold it.
    fn of(mut data: SnapshotData, offset: i64, end_offset: i64) -> Option<Piece> {
        let is_whole = wire::checksum(&data.batches) == data.batches_crc;
        let aborted = aborted_rows::split(&mut data.batches)?;
        let first = data.batches.first().and_then(|batch| batch_span(batch));
        let from = first.map_or(offset, |(base, _)| base.min(offset));
        let mut next = from;
        for batch in &data.batches {
            let (base, last) = batch_span(batch)?;
            if base < next || !is_as_long_as_it_says(batch) {
                return None;
            }
            next = last.checked_add(1)?;
        }
        let end = data.end_offset;
        let fits = next <= end && offset < end && end <= end_offset;
        (is_whole && fits).then(|| Piece {
            from,
            end,
            tombstones_end: data.tombstones_end,
            batches: data.batches,
            aborted,
            index: data.index.into_iter().map(index_row).collect(),
        })
    }

    /// What puts it in the place of what is there. Blocks on the disk.
    fn ops(self, log: &GroupLog, partition: PartitionId) -> Result<Vec<Op>, StoreError> {
        let (from, to) = (self.from, self.end);
        let bytes = self.batches.iter().map(|batch| batch.len() as u64).sum();
        let mut ops = vec![Op::DeleteBatches {
            partition,
            from,
            to,
            bytes,
        }];
        let mut next = from;
        let mut is_compacted = log
            .store()
            .state(StateKey::cleaner(log.id, partition))?
            .is_some();
        for batch in &self.batches {
            let (base_offset, last) = batch_span(batch).expect("its length was checked");
            is_compacted |= base_offset > next || has_lost_records(batch) == Some(true);
            next = last + 1;
            ops.push(Op::PutBatch {
                partition,
                base_offset,
                head: batch.slice(..BATCH_HEAD_BYTES),
                body: batch.slice(BATCH_HEAD_BYTES..),
            });
        }
        let within = self.index.into_iter();
        let within = within.filter(|row| (from..to).contains(&row.base_offset));
        ops.extend(within.map(|row| Op::PutIndex { partition, row }));
        ops.extend(
            self.aborted
                .iter()
                .map(|row| aborted_rows::put(partition, row)),
        );
        if is_compacted || next < to {
            // Says no more than that something was compacted.
            ops.push(Op::PutState {
                key: StateKey::cleaner(log.id, partition),
                value: Bytes::new(),
            });
        }
        if self.tombstones_end > tombstones_end(&**log.store(), log.id, partition)? {
            ops.push(put_tombstones_end(log.id, partition, self.tombstones_end));
        }
        Ok(ops)
    }
}

/// Answers a replica that asks for data, until it has all it needs.
pub(crate) async fn answer(
    directory: &Directory,
    node: NodeId,
    first: SnapshotAsk,
    receiver: &mut mpsc::Receiver<Frame>,
    sender: &mpsc::Sender<Frame>,
) {
    let mut ask = first;
    loop {
        let (id, from) = (GroupId(ask.group), ask.from);
        let answered = answer_one(directory, node, ask, sender).await;
        if let Err(error) = answered {
            tracing::debug!(%error, node, "failed to send repair data to a replica");
            let _ = put(sender, Kind::Failed(error.to_string())).await;
            // What was said last is read before the connection goes.
            let _ = receiver.recv().await;
            return;
        }
        ask = match get(receiver).await {
            Ok(Kind::Ask(ask)) => {
                // Not for the first request, which a replica that cannot be repaired repeats for ever.
                if let Some(group) = directory.get(id) {
                    drop(group.throttle.tombstones.acquire());
                }
                ask
            }
            Ok(Kind::End(_)) => {
                if let Some(group) = directory.get(id) {
                    lock(&group.suspects).remove(&from);
                }
                return;
            }
            _ => return,
        };
    }
}

async fn answer_one(
    directory: &Directory,
    node: NodeId,
    ask: SnapshotAsk,
    sender: &mpsc::Sender<Frame>,
) -> Result<(), TransferError> {
    let group = directory.asked(node, GroupId(ask.group), ask.from, ask.to);
    let group = group.map_err(TransferError::Refused)?;
    group.suspect(ask.from);
    let id = PartitionId(ask.partition);
    if !group.log.has_partition(id) {
        return Err(TransferError::Unexpected("an unknown partition"));
    }
    let end = group.partition(id).bounds().high_watermark;
    let end = end.min(ask.end_offset);
    if !(0..end).contains(&ask.offset) {
        return Err(TransferError::Unexpected("an offset that is not here"));
    }
    let log = group.log.clone();
    log.wait_until_stored().await?;
    let read = off_reactor(move || Read::of(&log, id, ask.offset, end)).await?;
    let last = read.batches.last().and_then(|batch| batch_span(batch));
    let mut data = read.data(id, false);
    data.end_offset = last.map_or(end, |(_, last)| last + 1);
    let throttle = &group.throttle.node;
    let pass = |bytes: usize| throttle.pass(bytes, Purpose::CatchUp, Destination::Copies);
    put_data(pass, sender, data).await
}
