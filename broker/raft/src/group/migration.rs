//! How a partition gets into another group's log: what its leader gives of it, and what the other group's leader makes
//! of that. Who asks, and when, is the broker's to say (`model/migration_state.rs` has what the partition's state keeps).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_log::{BATCH_HEAD_BYTES, BatchFacts, Op, StateKey, StoreError, has_lost_records};
use ottla_proto::ids::PartitionId;
use ottla_proto::limits::{
    GROUP_ENTRY_BATCHES, PARTITION_PULL_WAIT_MS, PEER_FRAME_BYTES, PRODUCER_PAGE_ROWS,
};
use ottla_proto::peer;

use crate::format::aborted_rows;
use crate::format::producer_rows;
use crate::format::rows;
use crate::format::staged::is_as_long_as_it_says;
use crate::format::wire;
use crate::group::Group;
use crate::log::GroupLog;
use crate::model::command::{BatchMeta, Command, Copied, Outcome};
use crate::model::producers::ProducerPage;
use crate::model::state::PartitionState;
use crate::model::transactions::{AbortedTransaction, TransactionMeta};
use crate::off_reactor;
use crate::partition::Partition;
use crate::replication::sequencer::AppendError;
use crate::replication::snapshot_send::Read;

/// Bytes of a batch's header: up to there it says how many records it has.
const HEADER_BYTES: usize = 61;
/// The most that a producer's row takes.
const PRODUCER_BYTES: usize = 160;

/// What the leader of a partition gives to its copy in another group.
#[derive(Clone, Debug)]
pub struct Piece {
    batches: Vec<Bytes>,
    /// The batches' rows of the aborted index.
    aborted: Vec<AbortedTransaction>,
    /// Up to here there is nothing else.
    pub end_offset: i64,
    /// Behind the last tombstone that compaction has taken out of the leader's data.
    pub tombstones_end: i64,
    /// Whether it reaches the end that the partition had when this was read. Not sent.
    pub is_last: bool,
    /// Set once the partition is released to the copy: nothing is appended any more.
    state: Option<Arc<PartitionState>>,
    /// Stored producers, once the partition is released and all batches are sent.
    producers: Option<ProducerPage>,
}

impl Group {
    /// As [`Group::paged_piece`], with all stored producers at once.
    pub async fn piece(
        &self,
        partition: &Partition,
        copy: PartitionId,
        offset: i64,
    ) -> Result<Piece, StoreError> {
        let mut piece = self.paged_piece(partition, copy, offset, None).await?;
        while let Some(all) = &mut piece.producers
            && let Some(from) = all.next
        {
            let page = self.producers(&self.partition(partition.id), from).await?;
            all.producers.extend(page.producers);
            all.next = page.next;
        }
        Ok(piece)
    }

    /// What this leader has of a partition from `offset` on, about a megabyte of it. After the last batch of a released
    /// partition come its stored producers, a page in each piece. `next_producer`: see [`Piece::next_producer`].
    pub async fn paged_piece(
        &self,
        partition: &Partition,
        copy: PartitionId,
        offset: i64,
        next_producer: Option<i64>,
    ) -> Result<Piece, StoreError> {
        partition.pulled();
        let (state, start, end) = partition.with_state(|state| {
            let released = state.released_to() == Some(copy);
            // The last batch of a log stays, whatever is deleted: the copy has it, too.
            let start = state.log_start_offset.min(state.log_end_offset - 1);
            let end = state.log_end_offset;
            let state = released.then(|| Arc::new(state.without_cached_producers()));
            (state, start.max(0), end)
        });
        self.log.wait_until_stored().await?;
        let (log, id, from) = (self.log.clone(), partition.id, offset.max(start));
        let read = off_reactor(move || Read::of(&log, id, from, end)).await?;
        let (batches, aborted, tombstones_end) = read.into_parts();
        let last = batches.last().and_then(|batch| BatchFacts::of(batch));
        let bytes = batches.iter().map(Bytes::len).sum();
        let wait = Duration::from_millis(PARTITION_PULL_WAIT_MS / 2);
        let turn = match state {
            None => self.peers.throttle.take_within(bytes, wait),
            // While clients wait for the rest nothing else counts.
            Some(_) => Ok(None),
        };
        let Ok(turn) = turn else {
            // Others have asked for more than goes in that time: nothing for now.
            tokio::time::sleep(wait).await;
            return Ok(Piece {
                batches: Vec::new(),
                aborted: Vec::new(),
                end_offset: offset,
                tombstones_end,
                is_last: false,
                state: None,
                producers: None,
            });
        };
        if let Some(at) = turn {
            tokio::time::sleep_until(at).await;
        }
        let end_offset = last.map_or(end.max(offset), |last| last.end());
        let is_last = end_offset >= end;
        let mut producers = None;
        if is_last
            && state
                .as_ref()
                .is_some_and(|state| state.producers.is_stored())
        {
            let from = next_producer.unwrap_or(i64::MIN);
            producers = Some(self.producers(&self.partition(id), from).await?);
        }
        Ok(Piece {
            batches,
            aborted,
            end_offset,
            tombstones_end,
            is_last,
            state,
            producers,
        })
    }

    /// Appends a piece to the copy that ends at `end`, and with the last one all else. False if the copy ends
    /// elsewhere by now.
    pub async fn put_piece(
        &self,
        leader_epoch: i32,
        copy: PartitionId,
        end: i64,
        epoch_base: i32,
        piece: &Piece,
    ) -> Result<bool, AppendError> {
        let (commands, end) = piece.appends(copy, end);
        let mut is_in = self.put_commands(leader_epoch, commands).await?;
        // One at a time: nothing may follow a command that failed.
        for command in piece.state_commands(copy, end, epoch_base) {
            is_in = is_in && self.put_commands(leader_epoch, vec![command]).await?;
        }
        Ok(is_in)
    }

    /// Appends batches without transactions to a held partition, with their own offsets and leader epochs. They must be
    /// intact and in order. False if the partition does not take them.
    pub async fn extend_held(
        &self,
        leader_epoch: i32,
        partition: &Partition,
        batches: Vec<Bytes>,
    ) -> Result<bool, AppendError> {
        let end = partition.bounds().high_watermark;
        let piece = Piece {
            batches,
            aborted: Vec::new(),
            end_offset: end,
            tombstones_end: 0,
            is_last: false,
            state: None,
            producers: None,
        };
        self.put_piece(leader_epoch, partition.id, end, 0, &piece)
            .await
    }

    /// Serves a held or new partition, with the offsets, epochs and remote log that `change` gives it. Its log start and
    /// end offsets must not fall. False if it is neither held nor new.
    pub async fn end_hold(
        &self,
        leader_epoch: i32,
        partition: &Partition,
        epoch_base: i32,
        change: impl FnOnce(&mut PartitionState),
    ) -> Result<bool, AppendError> {
        let mut state = partition.with_state(PartitionState::without_cached_producers);
        let end = state.log_end_offset;
        change(&mut state);
        let adopt = Command::Adopt {
            partition: partition.id,
            end,
            epoch_base,
            state: state.into(),
        };
        self.put_commands(leader_epoch, vec![adopt]).await
    }

    async fn put_commands(
        &self,
        leader_epoch: i32,
        commands: Vec<Command>,
    ) -> Result<bool, AppendError> {
        let mut tickets = Vec::new();
        for part in commands.chunks(GROUP_ENTRY_BATCHES) {
            let bytes = part.iter().map(Command::size_bytes).sum();
            tickets.push(self.append_in_epoch(leader_epoch, part.to_vec(), bytes, None));
        }
        let mut is_in = true;
        for ticket in tickets {
            let outcomes = ticket.outcome().await?;
            let fits = |o: &Outcome| matches!(o, Outcome::Appended { .. } | Outcome::Adopted);
            is_in &= outcomes.iter().all(fits);
        }
        Ok(is_in)
    }
}

impl Piece {
    pub fn size_bytes(&self) -> usize {
        let producers = self
            .producers
            .as_ref()
            .map_or(0, |page| page.producers.len());
        self.batches.iter().map(Bytes::len).sum::<usize>() + producers * PRODUCER_BYTES
    }

    /// What to ask for next, once this piece is in the copy. A copy's new leader starts again with `None`.
    pub fn next_producer(&self) -> Option<i64> {
        self.producers.as_ref()?.next
    }

    /// Whether more than this will hardly come soon.
    pub fn is_short(&self) -> bool {
        self.size_bytes() < PEER_FRAME_BYTES / 2
    }

    /// Whether it begins within what a copy that ends at `end` has: compaction has made other batches since.
    pub fn overlaps(&self, end: i64) -> bool {
        let first = self.batches.first().and_then(|batch| BatchFacts::of(batch));
        end > 0 && first.is_some_and(|first| first.base_offset < end)
    }

    /// The appends to a copy that ends at `end`, and where it ends after them.
    fn appends(&self, copy: PartitionId, end: i64) -> (Vec<Command>, i64) {
        let mut after = end;
        let mut commands = Vec::with_capacity(self.batches.len());
        let mut aborted = self.aborted.iter().copied().peekable();
        for batch in &self.batches {
            let facts = BatchFacts::of(batch).expect("it was looked at when it came");
            let row = aborted.next_if(|row| row.marker_offset == facts.base_offset);
            let meta = BatchMeta {
                partition: copy,
                offsets: facts.offsets,
                max_timestamp_ms: facts.max_timestamp_ms,
                size_bytes: facts.size_bytes,
                producer: None,
                transaction: row.map(TransactionMeta::CopiedAbort),
                copied: Some(Copied {
                    after,
                    base_offset: facts.base_offset,
                    leader_epoch: facts.leader_epoch,
                }),
            };
            after = facts.end();
            let body = batch.slice(BATCH_HEAD_BYTES..);
            commands.push(Command::Append { meta, body });
        }
        (commands, after)
    }

    /// What follows the last batch of a released partition.
    fn state_commands(&self, partition: PartitionId, end: i64, epoch_base: i32) -> Vec<Command> {
        let Some(state) = self
            .state
            .clone()
            .filter(|s| s.log_end_offset == self.end_offset)
        else {
            return Vec::new();
        };
        let mut commands = Vec::new();
        if state.producers.is_stored() {
            let Some(page) = &self.producers else {
                return commands;
            };
            // At least one, which makes the copy's producers stored ones.
            let none = page.producers.is_empty().then_some(&page.producers[..]);
            let parts = page.producers.chunks(PRODUCER_PAGE_ROWS).chain(none);
            commands.extend(parts.map(|part| Command::CopyProducers {
                partition,
                producers: part.into(),
            }));
        }
        if self.next_producer().is_none() {
            commands.push(Command::Adopt {
                partition,
                end,
                epoch_base,
                state,
            });
        }
        commands
    }

    pub fn put(self) -> peer::PartitionPiece {
        let batches = aborted_rows::join(self.batches, &self.aborted);
        peer::PartitionPiece {
            batches_crc: wire::checksum(&batches),
            batches,
            end_offset: self.end_offset,
            tombstones_end: self.tombstones_end,
            state: self
                .state
                .map_or(Bytes::new(), |s| rows::encode_partition(&s)),
            producers: self
                .producers
                .map_or(Bytes::new(), |page| producer_rows::encode_page(&page)),
        }
    }

    /// As it came from another node, if it is whole.
    pub fn get(mut piece: peer::PartitionPiece) -> Option<Piece> {
        let is_whole = wire::checksum(&piece.batches) == piece.batches_crc;
        let aborted = aborted_rows::split(&mut piece.batches)?;
        let mut next = 0;
        for batch in &piece.batches {
            let facts = BatchFacts::of(batch)?;
            if facts.base_offset < next || facts.offsets < 1 || !is_as_long_as_it_says(batch) {
                return None;
            }
            next = facts.end();
        }
        let state = match piece.state.is_empty() {
            true => None,
            false => Some(rows::decode_partition(&piece.state).ok()?.into()),
        };
        let producers = match piece.producers.is_empty() {
            true => None,
            false => Some(producer_rows::decode_page(&piece.producers).ok()?),
        };
        (is_whole && next <= piece.end_offset).then_some(Piece {
            batches: piece.batches,
            aborted,
            end_offset: piece.end_offset,
            tombstones_end: piece.tombstones_end,
            is_last: false,
            state,
            producers,
        })
    }
}

impl GroupLog {
    /// Notes that a copied batch is one of a compacted log, which has gaps.
    pub(crate) fn note_compacted(
        &self,
        id: PartitionId,
        (copied, is_mirror): (&Copied, bool),
        head: &[u8],
        body: &[u8],
    ) -> Option<Op> {
        let header = [head, &body[..body.len().min(HEADER_BYTES - head.len())]].concat();
        let has_lost = has_lost_records(&header) == Some(true);
        // A move gets its log start offset last, and a mirror first.
        let is_behind_gap = (copied.after > 0 || is_mirror) && copied.base_offset > copied.after;
        (has_lost || is_behind_gap).then(|| Op::PutState {
            key: StateKey::cleaner(self.id, id),
            value: Bytes::new(),
        })
    }
}
