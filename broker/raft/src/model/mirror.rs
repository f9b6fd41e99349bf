//! A partition whose records come from another cluster (decision 64).
//!
//! A mirror takes the source's batches as [`Copied`] appends, and tracks their transactions. It stores no state of their
//! producers, whose ids this cluster may give to others. Its [`Mirror::position`] only advances, so a leader with stale
//! metadata can neither resume a promoted mirror nor reopen a fenced partition.

use std::sync::Arc;

use ottla_proto::ids::PartitionId;

use crate::model::command::{BatchMeta, Command, Copied, Outcome};
use crate::model::state::PartitionState;
use crate::model::transactions::{OpenTransaction, TransactionMeta};

/// Marks a [`Command::Adopt`] that changes only the mirror state and the epoch base.
pub(crate) const MIRROR_ONLY: i32 = -2;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum MirrorMode {
    /// Takes only the markers that end this cluster's open transactions.
    ReadOnly,
    /// Takes only the source's batches.
    #[default]
    Following,
    /// Takes only the markers that abort the source's open transactions.
    Closing,
    Writable,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Mirror {
    /// Rises each time a writable partition is fenced.
    pub generation: u32,
    pub mode: MirrorMode,
    /// The leader epoch in which it began to follow.
    pub since_epoch: i32,
    /// The source's high watermark, when a leader last stored it; -1 if none has.
    pub source_end_offset: i64,
    /// A time at which the mirror had all records of the source; 0 if it never had.
    pub complete_ms: i64,
    /// Offsets that the source deleted before they were copied.
    pub missed_offsets: i64,
    /// From here on, the source has other records or none. Final for this copy.
    pub diverged_offset: Option<i64>,
    /// From [`MirrorMode::Closing`] on: the offset after the last mirrored record.
    pub fork_offset: i64,
    /// The producer id and first offset of each transaction that was open at the fork.
    pub aborted: Vec<(i64, i64)>,
}

impl Mirror {
    pub fn new(generation: u32, mode: MirrorMode) -> Mirror {
        Mirror {
            generation,
            mode,
            source_end_offset: -1,
            ..Mirror::default()
        }
    }

    pub fn position(&self) -> (u32, MirrorMode) {
        (self.generation, self.mode)
    }

    /// Whether the partition's open transactions belong to another cluster.
    pub fn has_foreign_transactions(&self) -> bool {
        matches!(self.mode, MirrorMode::Following | MirrorMode::Closing)
    }
}

impl Command {
    /// Advances a partition to the position of `mirror`, or updates what is known of the source, and raises its epoch base.
    /// The outcome is [`Outcome::Adopted`] or [`Outcome::Away`]. Requires `ottla.version` 3.
    #[doc(hidden)]
    pub fn set_mirror(partition: PartitionId, mirror: Mirror, epoch_base: i32) -> Command {
        let mut state = PartitionState::new();
        let moved = state.moved.get_or_insert_default();
        (moved.epoch_base, moved.mirror) = (epoch_base, Some(mirror));
        Command::Adopt {
            partition,
            end: 0,
            epoch_base: MIRROR_ONLY,
            state: Arc::new(state),
        }
    }
}

impl PartitionState {
    /// `None` if the partition was never part of a link.
    #[doc(hidden)]
    pub fn mirror(&self) -> Option<&Mirror> {
        self.moved.as_ref()?.mirror.as_ref()
    }

    /// The open transactions that this cluster's coordinators must end.
    #[doc(hidden)]
    pub fn own_transactions(&self) -> impl Iterator<Item = (i64, &OpenTransaction)> {
        let is_own = !self.has_foreign_transactions();
        self.transactions.iter().filter(move |_| is_own)
    }

    fn mirror_mut(&mut self) -> Option<&mut Mirror> {
        self.moved.as_mut()?.mirror.as_mut()
    }

    pub(crate) fn is_following(&self) -> bool {
        self.mirror()
            .is_some_and(|mirror| mirror.mode == MirrorMode::Following)
    }

    pub(crate) fn has_foreign_transactions(&self) -> bool {
        self.mirror().is_some_and(Mirror::has_foreign_transactions)
    }

    pub(crate) fn decide_mirror(&self, proposed: &PartitionState) -> Outcome {
        use MirrorMode::{Closing, Following, Writable};
        let has_open = self.transactions.oldest().is_some();
        let fits = |next: &Mirror| match self.mirror() {
            Some(now) if next.position() == now.position() => true,
            Some(now) if next.position() < now.position() => false,
            Some(now) if now.mode == Following => next.position() == (now.generation, Closing),
            Some(now) if now.mode == Closing => next.mode == Writable && !has_open,
            Some(_) => next.mode != Closing && (next.mode != Following || !has_open),
            // A recovery can lose the mirror state of a partition with open transactions.
            None => next.mode != Closing,
        };
        match proposed.mirror().is_some_and(fits) && self.is_served() && !self.removed {
            true => Outcome::Adopted,
            false => Outcome::Away,
        }
    }

    pub(crate) fn adopt_mirror(&mut self, proposed: &PartitionState, term: i32) {
        let Some(next) = proposed.mirror() else {
            return;
        };
        let (end, base) = (self.log_end_offset, proposed.epoch_base());
        let open = self.transactions.iter();
        let open = Vec::from_iter(open.map(|(id, open)| (id, open.first_offset)));
        let moved = self.moved.get_or_insert_default();
        moved.epoch_base = moved.epoch_base.max(base);
        let before = moved.mirror.as_ref().map(Mirror::position);
        // A loss recovery also replays commands that its checkpoint covers.
        if before > Some(next.position()) {
            return;
        }
        let is_step = before != Some(next.position());
        let fresh = || Mirror {
            since_epoch: moved.epoch_base.saturating_add(term),
            fork_offset: end,
            ..Mirror::new(next.generation, next.mode)
        };
        let mut mirror = match moved.mirror.take() {
            Some(now) if !is_step || now.has_foreign_transactions() => now,
            _ => fresh(),
        };
        if is_step && next.mode == MirrorMode::Closing {
            (mirror.fork_offset, mirror.aborted) = (end, open);
        }
        (mirror.generation, mirror.mode) = next.position();
        if next.source_end_offset >= 0 {
            mirror.source_end_offset = next.source_end_offset;
        }
        mirror.complete_ms = mirror.complete_ms.max(next.complete_ms);
        mirror.diverged_offset = mirror.diverged_offset.or(next.diverged_offset);
        moved.mirror = Some(mirror);
    }

    /// `None` if the partition takes the batch as any other does.
    pub(crate) fn decide_mirror_append(&self, meta: &BatchMeta) -> Option<Outcome> {
        let mirror = self.mirror()?;
        if let Some(copied) = &meta.copied {
            // An incomplete partition is being rebuilt from its objects.
            return (!self.is_copying()).then(|| self.decide_mirrored(mirror, copied));
        }
        let base_offset = self.log_end_offset;
        let marker = match (meta.transaction, meta.producer) {
            _ if mirror.mode == MirrorMode::Writable || !self.is_served() => return None,
            (Some(TransactionMeta::Marker(marker)), Some(producer)) => (marker, producer.id),
            _ => return Some(Outcome::Away),
        };
        let is_open = self.transactions.get(marker.1).is_some();
        match mirror.mode {
            MirrorMode::ReadOnly if is_open => None,
            MirrorMode::Closing if is_open && marker.0.is_exempt => {
                Some(Outcome::Appended { base_offset })
            }
            // The transaction has no records here, and its coordinator must be able to complete it.
            _ => Some(Outcome::Duplicate { base_offset }),
        }
    }

    fn decide_mirrored(&self, mirror: &Mirror, copied: &Copied) -> Outcome {
        let is_open = mirror.mode == MirrorMode::Following && mirror.diverged_offset.is_none();
        let follows = copied.after == self.log_end_offset && copied.base_offset >= copied.after;
        // A consumer that has seen an epoch above the advertised one ignores all metadata.
        let is_below = copied.leader_epoch < self.epoch_base();
        match is_open && follows && is_below && self.is_served() {
            true => Outcome::Appended {
                base_offset: copied.base_offset,
            },
            false => Outcome::Away,
        }
    }

    /// Follows a log start offset beyond the end. The markers of the open transactions may be among the missed records.
    pub(crate) fn skip_missed(&mut self, log_start_offset: i64) {
        let end = self.log_end_offset;
        let Some(mirror) = self.mirror_mut().filter(|_| log_start_offset > end) else {
            return;
        };
        if end > 0 || mirror.complete_ms > 0 {
            mirror.missed_offsets += log_start_offset - end;
        }
        self.log_end_offset = log_start_offset;
        self.transactions.forget_open();
    }
}
