//! The part of a partition's log that is in remote storage (decision 55).
//!
//! Invariant: remote start offset <= log start offset <= remote end offset <= log end offset.

use std::sync::Arc;

use bytes::Bytes;
use ottla_proto::ids::PartitionId;

use crate::model::command::{Command, Outcome};
use crate::model::state::PartitionState;

/// Marks a [`Command::Adopt`] that replaces only the remote log.
pub(crate) const REMOTE_ONLY: i32 = -1;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RemoteLog {
    /// Counts the changes, other than trims.
    pub version: u64,
    /// The log start offset that clients see.
    pub start_offset: i64,
    /// The first offset that is not uploaded.
    pub end_offset: i64,
    /// Names the objects. This crate does not read it.
    pub index: Bytes,
}

impl RemoteLog {
    pub(crate) fn trim(&mut self, start_offset: i64) {
        self.start_offset = self.start_offset.max(start_offset);
        self.end_offset = self.end_offset.max(start_offset);
    }
}

impl Command {
    /// Replaces the remote log if `remote` has its next version, and deletes the local records before
    /// `local_start_offset`. The outcome is [`Outcome::Adopted`] or [`Outcome::Away`]. Requires `tiered.storage.version` 1.
    pub fn set_remote(
        partition: PartitionId,
        remote: RemoteLog,
        local_start_offset: i64,
    ) -> Command {
        let mut state = PartitionState::new();
        state.log_start_offset = local_start_offset;
        state.set_remote(remote);
        Command::Adopt {
            partition,
            end: 0,
            epoch_base: REMOTE_ONLY,
            state: Arc::new(state),
        }
    }
}

impl PartitionState {
    /// `None` if the partition was never tiered.
    pub fn remote(&self) -> Option<&RemoteLog> {
        self.moved.as_ref()?.remote.as_ref()
    }

    /// The log start offset of both tiers. [`PartitionState::log_start_offset`] is that of the local one.
    pub fn first_offset(&self) -> i64 {
        self.remote()
            .map_or(self.log_start_offset, |remote| remote.start_offset)
    }

    /// For a state that is being built. The caller keeps this module's invariant.
    pub fn set_remote(&mut self, remote: RemoteLog) {
        self.moved.get_or_insert_default().remote = Some(remote);
    }

    fn remote_version(&self) -> u64 {
        self.remote().map_or(0, |remote| remote.version)
    }

    pub(crate) fn decide_remote(&self, proposed: &PartitionState) -> Outcome {
        let fits = |remote: &RemoteLog| {
            let local_start = self.log_start_offset.max(proposed.log_start_offset);
            remote.version == self.remote_version() + 1
                && (remote.start_offset..=self.log_end_offset).contains(&remote.end_offset)
                && local_start <= remote.end_offset.max(self.first_offset())
        };
        match proposed.remote().is_some_and(fits) && self.is_served() && !self.removed {
            true => Outcome::Adopted,
            false => Outcome::Away,
        }
    }

    pub(crate) fn adopt_remote(&mut self, proposed: &PartitionState) {
        // A loss recovery also replays commands that its checkpoint covers.
        let newer = proposed
            .remote()
            .filter(|r| r.version > self.remote_version());
        let Some(remote) = newer else { return };
        let first_offset = self.first_offset().max(remote.start_offset);
        self.set_remote(remote.clone());
        self.trim(first_offset);
        self.trim_local(proposed.log_start_offset);
    }

    pub(crate) fn trim_remote(&mut self, start_offset: i64) {
        if let Some(remote) = self.moved.as_mut().and_then(|moved| moved.remote.as_mut()) {
            remote.trim(start_offset);
        }
    }

    pub(crate) fn trim_local(&mut self, log_start_offset: i64) {
        self.log_start_offset = self.log_start_offset.max(log_start_offset);
        self.maxima.trim(self.log_start_offset);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::model::state::{EntryContext, EpochStart};
    use crate::model::step::{advance, decide};

    const ID: PartitionId = PartitionId(1);

    fn step(state: &mut PartitionState, command: &Command) -> Outcome {
        let context = EntryContext {
            leader_epoch: 9,
            time_ms: 0,
            producer_expiration_ms: 1,
        };
        let outcome = decide(state, command, &context);
        advance(state, command, &outcome, &context);
        outcome
    }

    fn set(version: u64, start_offset: i64, end_offset: i64, local_start: i64) -> Command {
        let remote = RemoteLog {
            version,
            start_offset,
            end_offset,
            index: Bytes::from_static(b"index"),
        };
        Command::set_remote(ID, remote, local_start)
    }

    fn trim(log_start_offset: i64) -> Command {
        Command::Trim {
            partition: ID,
            log_start_offset,
        }
    }

    /// Offsets 0 to 99, with a new epoch every ten.
    fn log() -> PartitionState {
        let epoch = |epoch| EpochStart {
            epoch,
            start_offset: i64::from(epoch) * 10,
        };
        PartitionState {
            log_end_offset: 100,
            epochs: (0..10).map(epoch).collect(),
            ..PartitionState::new()
        }
    }

    #[test]
    fn local_deletion_keeps_the_start_and_the_epochs_that_clients_see() {
        let mut state = log();
        assert_eq!(step(&mut state, &set(1, 0, 60, 61)), Outcome::Away);
        assert_eq!(step(&mut state, &set(1, 0, 60, 50)), Outcome::Adopted);
        assert_eq!(step(&mut state, &set(1, 0, 70, 50)), Outcome::Away);
        assert_eq!((state.first_offset(), state.log_start_offset), (0, 50));
        assert_eq!(
            (state.epoch_at(15), state.epoch_end(1, 9)),
            (1, Some((1, 20)))
        );
        let log_start_offset = 25;
        assert_eq!(
            step(&mut state, &trim(25)),
            Outcome::Trimmed { log_start_offset }
        );
        // A command that was proposed before the trim does not undo it.
        assert_eq!(step(&mut state, &set(2, 0, 80, 0)), Outcome::Adopted);
        assert_eq!((state.first_offset(), state.log_start_offset), (25, 50));
        assert_eq!(state.epoch_end(1, 9), Some((1, 25)));
    }

    #[test]
    fn a_move_takes_the_remote_log_along() {
        let (mut state, copy) = (log(), PartitionId(2));
        step(&mut state, &set(1, 0, 60, 50));
        step(
            &mut state,
            &Command::Release {
                partition: ID,
                copy,
            },
        );
        assert_eq!(step(&mut state, &set(2, 0, 70, 50)), Outcome::Away);
        let mut moved = PartitionState::new();
        moved.adopt(&state, 1000);
        assert_eq!(
            (moved.remote(), moved.log_start_offset),
            (state.remote(), 50)
        );
        assert_eq!(moved.epochs, log().epochs);
        step(
            &mut state,
            &Command::Resume {
                partition: ID,
                copy,
            },
        );
        assert_eq!(state.remote(), moved.remote());
    }

    proptest! {
        #[test]
        fn no_command_leaves_an_offset_in_neither_tier(
            steps in prop::collection::vec((0..4u64, 0..60i64, 0..110i64, 0..110i64), 1..30),
        ) {
            let mut state = log();
            for (kind, start, end, local) in steps {
                let before = (state.first_offset(), state.log_start_offset);
                let command = match kind {
                    0 => trim(start),
                    _ => set(state.remote_version() + kind / 2, start / 8, end, local),
                };
                step(&mut state, &command);
                let end = state.remote().map_or(state.log_start_offset, |r| r.end_offset);
                prop_assert!([before.0, state.first_offset(), state.log_start_offset, end, 100].is_sorted());
                prop_assert!(before.1 <= state.log_start_offset);
            }
        }
    }
}
