//! A partition that moves by itself, from one group's log to another's: what its state keeps of that.
//!
//! A copy grows in the other group under an id of its own, batch by batch, at the same offsets. Then the partition is
//! released, which nothing is appended to any more, and the copy adopts the rest of its state. Whether the copy takes
//! its place, the metadata decides.

use ottla_proto::ids::PartitionId;

use crate::model::command::{BatchMeta, Copied, Outcome};
use crate::model::mirror::Mirror;
use crate::model::producers::ProducerState;
use crate::model::remote::RemoteLog;
use crate::model::state::{EntryContext, PartitionState};

/// Where a partition's data has moved: to another group, to remote storage, or between clusters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Moved {
    /// The partition's leader epochs are its group's terms and this on top, so that they never go back, whatever the
    /// new group's term is.
    pub epoch_base: i32,
    pub phase: Phase,
    pub remote: Option<RemoteLog>,
    pub mirror: Option<Mirror>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    /// A copy that is not complete.
    Copying,
    /// At home in this group.
    #[default]
    Served,
    /// Nothing is appended any more: this copy of it may take its place.
    Released(PartitionId),
}

impl PartitionState {
    fn phase(&self) -> Phase {
        let moved = self.moved.as_ref();
        moved.map_or(Phase::Served, |moved| moved.phase)
    }

    fn set_phase(&mut self, phase: Phase) {
        self.set_moved(phase, self.epoch_base());
    }

    pub(crate) fn set_moved(&mut self, phase: Phase, epoch_base: i32) {
        let moved = Moved {
            epoch_base,
            phase,
            ..*self.moved.take().unwrap_or_default()
        };
        self.moved = (moved != Moved::default()).then(|| Box::new(moved));
    }

    /// What the partition's leader epochs have on top of its group's terms.
    pub fn epoch_base(&self) -> i32 {
        self.moved.as_ref().map_or(0, |moved| moved.epoch_base)
    }

    /// Whether the partition is complete here and takes records.
    pub fn is_served(&self) -> bool {
        self.phase() == Phase::Served
    }

    pub fn is_copying(&self) -> bool {
        self.phase() == Phase::Copying
    }

    pub fn released_to(&self) -> Option<PartitionId> {
        match self.phase() {
            Phase::Released(copy) => Some(copy),
            _ => None,
        }
    }

    /// Whether nothing has come of a copy yet.
    fn is_untouched(&self) -> bool {
        self.moved.is_none() && self.log_end_offset == 0
    }

    pub(crate) fn decide_copy(&self, copied: &Copied) -> Outcome {
        let is_open = self.is_copying() || self.is_untouched();
        let follows = copied.after == self.log_end_offset && copied.base_offset >= copied.after;
        match is_open && follows {
            true => Outcome::Appended {
                base_offset: copied.base_offset,
            },
            false => Outcome::Away,
        }
    }

    pub(crate) fn begin_copy(&mut self) {
        self.set_phase(Phase::Copying);
    }

    /// Later copies have higher ids: what is said of an earlier one comes late.
    pub(crate) fn decide_release(&self, copy: PartitionId) -> Outcome {
        match self.phase() {
            _ if self.removed => Outcome::UnknownPartition,
            Phase::Served => Outcome::Released,
            Phase::Released(to) if to <= copy => Outcome::Released,
            _ => Outcome::Away,
        }
    }

    pub(crate) fn release(&mut self, copy: PartitionId) {
        self.set_phase(Phase::Released(copy));
    }

    pub(crate) fn decide_resume(&self, copy: PartitionId) -> Outcome {
        match self.released_to() == Some(copy) {
            true => Outcome::Resumed,
            false => Outcome::Away,
        }
    }

    pub(crate) fn resume(&mut self) {
        self.set_phase(Phase::Served);
    }

    pub(crate) fn decide_adopt(&self, end: i64) -> Outcome {
        let is_open = self.is_copying() || self.is_untouched();
        match is_open && self.log_end_offset == end {
            _ if self.removed => Outcome::UnknownPartition,
            true => Outcome::Adopted,
            false => Outcome::Away,
        }
    }

    pub(crate) fn copy_producers(&mut self, producers: &[(i64, ProducerState)]) {
        self.begin_copy();
        self.producers.store();
        for (id, producer) in producers {
            self.producers.insert(*id, producer.clone());
        }
    }

    /// Positions, index and highest timestamps are those of the copy: they speak of its own bytes.
    pub(crate) fn adopt(&mut self, former: &PartitionState, epoch_base: i32) {
        // Every field is named, so that a new one cannot be forgotten.
        let PartitionState {
            log_start_offset,
            log_end_offset,
            epochs,
            producers,
            transactions,
            maxima: _,
            unindexed_timestamp_ms: _,
            position_bytes: _,
            start_position_bytes: _,
            indexed_position_bytes: _,
            removed: _,
            moved: _,
        } = former;
        self.log_end_offset = *log_end_offset;
        self.trim(*log_start_offset);
        self.epochs = epochs.clone();
        self.transactions = transactions.clone();
        // Stored producers were copied before.
        if !self.producers.is_stored() {
            self.producers = producers.clone();
        }
        self.moved = Some(Box::new(Moved {
            epoch_base,
            phase: Phase::Served,
            remote: former.remote().cloned(),
            mirror: former.mirror().cloned(),
        }));
    }

    /// The leader epoch that a batch says it was written in.
    pub(crate) fn batch_epoch(&self, meta: &BatchMeta, context: &EntryContext) -> i32 {
        match &meta.copied {
            Some(copied) => copied.leader_epoch,
            None => self.epoch_base() + context.leader_epoch,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::model::command::{Command, ProducerMeta};
    use crate::model::step::{advance, decide};

    const OLD: PartitionId = PartitionId(1);
    const COPY: PartitionId = PartitionId(7);

    fn context(leader_epoch: i32) -> EntryContext {
        EntryContext {
            leader_epoch,
            time_ms: 5,
            producer_expiration_ms: 1000,
        }
    }

    fn step(state: &mut PartitionState, command: &Command, term: i32) -> Outcome {
        let outcome = decide(state, command, &context(term));
        advance(state, command, &outcome, &context(term));
        outcome
    }

    fn append(
        partition: PartitionId,
        offsets: i32,
        sequence: i32,
        copied: Option<Copied>,
    ) -> Command {
        let producer = copied.is_none().then_some(ProducerMeta {
            id: 9,
            epoch: 0,
            base_sequence: sequence,
            last_sequence: sequence + offsets - 1,
        });
        let meta = BatchMeta {
            partition,
            offsets,
            max_timestamp_ms: i64::from(sequence),
            size_bytes: 100,
            producer,
            copied,
            transaction: None,
        };
        let body = Default::default();
        Command::Append { meta, body }
    }

    fn release(copy: PartitionId) -> Command {
        let partition = OLD;
        Command::Release { partition, copy }
    }

    fn resume(copy: PartitionId) -> Command {
        let partition = OLD;
        Command::Resume { partition, copy }
    }

    #[test]
    fn a_released_partition_takes_nothing_until_it_is_resumed_for_that_copy() {
        let mut state = PartitionState::new();
        let first = append(OLD, 3, 0, None);
        assert_eq!(
            step(&mut state, &first, 1),
            Outcome::Appended { base_offset: 0 }
        );
        let (earlier, later) = (PartitionId(5), PartitionId(9));
        assert_eq!(step(&mut state, &release(COPY), 1), Outcome::Released);
        for late in [
            append(OLD, 1, 3, None),
            release(earlier),
            resume(earlier),
            resume(later),
        ] {
            let before = state.clone();
            assert_eq!(step(&mut state, &late, 2), Outcome::Away, "{late:?}");
            assert_eq!(state, before);
        }
        let trim = Command::Trim {
            partition: OLD,
            log_start_offset: 1,
        };
        assert_eq!(step(&mut state, &trim, 2), Outcome::Away);
        assert_eq!(step(&mut state, &release(later), 2), Outcome::Released);
        assert_eq!(step(&mut state, &resume(COPY), 2), Outcome::Away);
        assert_eq!(step(&mut state, &resume(later), 2), Outcome::Resumed);
        assert_eq!(state.moved, None);
        let next = append(OLD, 1, 3, None);
        assert_eq!(
            step(&mut state, &next, 2),
            Outcome::Appended { base_offset: 3 }
        );
    }

    proptest! {
        /// However often pieces come, in whatever order and from whoever led: the copy ends as the partition was, and goes
        /// on where that stopped.
        #[test]
        fn a_copy_is_the_partition(
            batches in prop::collection::vec((1..5i32, 0..3i32, any::<bool>()), 1..40),
            tries in prop::collection::vec(0..40usize, 0..200),
            log_start in 0..10i64,
        ) {
            let (mut old, mut copies, mut term, mut sequence) = (PartitionState::new(), Vec::new(), 3, 0);
            let mut after = 0;
            for (offsets, elections, is_left) in batches {
                term += elections;
                let command = append(OLD, offsets, sequence, None);
                let Outcome::Appended { base_offset } = step(&mut old, &command, term) else { panic!("appended") };
                sequence += offsets;
                // Compaction has taken others out.
                if is_left {
                    let copied = Copied { after, base_offset, leader_epoch: old.epoch_at(base_offset) };
                    copies.push(append(COPY, offsets, 0, Some(copied)));
                    after = base_offset + i64::from(offsets);
                }
            }
            old.trim(log_start.min(old.log_end_offset));
            step(&mut old, &release(COPY), term);
            let adopt = Command::Adopt { partition: COPY, end: after, epoch_base: 1000, state: old.clone().into() };
            let mut copy = PartitionState::new();
            for at in tries {
                let before = copy.log_end_offset;
                if let Some(command) = copies.get(at) {
                    step(&mut copy, command, 1);
                }
                prop_assert!(copy.log_end_offset >= before);
            }
            let is_complete = copy.log_end_offset == after;
            prop_assert_eq!(decide(&copy, &adopt, &context(2)), if is_complete { Outcome::Adopted } else { Outcome::Away });
            copies.iter().for_each(|command| { step(&mut copy, command, 2); });
            prop_assert_eq!(copy.is_served(), after == 0);
            prop_assert_eq!(step(&mut copy, &adopt, 2), Outcome::Adopted);
            prop_assert_eq!(step(&mut copy, &adopt, 2), Outcome::Away);
            if let Some(late) = copies.last() {
                prop_assert_eq!(step(&mut copy, late, 2), Outcome::Away);
            }
            prop_assert_eq!((copy.log_start_offset, copy.log_end_offset), (old.log_start_offset, old.log_end_offset));
            prop_assert_eq!((&copy.epochs, &copy.producers), (&old.epochs, &old.producers));
            let next = append(COPY, 2, sequence, None);
            let base_offset = old.log_end_offset;
            prop_assert_eq!(step(&mut copy, &next, 1), Outcome::Appended { base_offset });
            prop_assert_eq!(copy.epoch_at(base_offset), 1001);
            prop_assert_eq!(step(&mut copy, &next, 1), Outcome::Duplicate { base_offset });
        }
    }
}
