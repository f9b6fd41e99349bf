//! The steps of a mirror, and its stored state.

use ottla_proto::ids::PartitionId;
use proptest::prelude::*;

use crate::format::rows::{decode_partition, encode_partition};
use crate::model::command::{BatchMeta, Command, Copied, Outcome, ProducerMeta};
use crate::model::mirror::MirrorMode::{Closing, Following, ReadOnly, Writable};
use crate::model::mirror::{Mirror, MirrorMode};
use crate::model::state::{EntryContext, PartitionState};
use crate::model::step::{aborted_by, advance, decide};
use crate::model::transactions::{MarkerMeta, TransactionMeta};

const ID: PartitionId = PartitionId(1);
const BASE: i32 = 1000;
const RECORDS: Option<TransactionMeta> = Some(TransactionMeta::Records(None));

fn step(state: &mut PartitionState, command: &Command) -> Outcome {
    let context = EntryContext {
        leader_epoch: 2,
        time_ms: 5,
        producer_expiration_ms: 1000,
    };
    let outcome = decide(state, command, &context);
    advance(state, command, &outcome, &context);
    outcome
}

fn set(generation: u32, mode: MirrorMode) -> Command {
    Command::set_mirror(ID, Mirror::new(generation, mode), BASE)
}

fn following() -> PartitionState {
    let mut state = PartitionState::new();
    assert_eq!(step(&mut state, &set(1, Following)), Outcome::Adopted);
    state
}

fn marker(committed: bool, is_exempt: bool) -> Option<TransactionMeta> {
    Some(TransactionMeta::Marker(MarkerMeta {
        committed,
        coordinator_epoch: 0,
        bumps_epoch: false,
        is_exempt,
    }))
}

/// One offset of producer 0. `at`: where the mirror ends, the batch's offset, and its leader epoch.
fn batch(transaction: Option<TransactionMeta>, at: Option<(i64, i64, i32)>) -> Command {
    let meta = BatchMeta {
        partition: ID,
        offsets: 1,
        max_timestamp_ms: 5,
        size_bytes: 100,
        producer: Some(ProducerMeta {
            id: 0,
            epoch: 0,
            base_sequence: 0,
            last_sequence: 0,
        }),
        copied: at.map(|(after, base_offset, leader_epoch)| Copied {
            after,
            base_offset,
            leader_epoch,
        }),
        transaction,
    };
    let body = Default::default();
    Command::Append { meta, body }
}

fn appended(base_offset: i64) -> Outcome {
    Outcome::Appended { base_offset }
}

fn trim(log_start_offset: i64) -> Command {
    Command::Trim {
        partition: ID,
        log_start_offset,
    }
}

#[test]
fn a_mirror_takes_each_batch_once_and_no_epoch_above_its_own() {
    let mut state = following();
    assert_eq!(step(&mut state, &batch(None, Some((0, 4, 7)))), appended(4));
    for refused in [Some((0, 4, 7)), Some((5, 4, 7)), Some((5, 5, BASE)), None] {
        assert_eq!(step(&mut state, &batch(None, refused)), Outcome::Away);
    }
    assert_eq!((state.log_end_offset, state.epoch_at(4)), (5, 7));
    assert!(state.is_served());
}

#[test]
fn a_local_producer_with_a_mirrored_id_is_no_duplicate_after_the_promotion() {
    let mut state = following();
    step(&mut state, &batch(RECORDS, Some((0, 0, 7))));
    step(&mut state, &batch(marker(true, false), Some((1, 1, 7))));
    step(&mut state, &batch(None, Some((2, 2, 7))));
    step(&mut state, &set(1, Closing));
    assert_eq!(step(&mut state, &set(1, Writable)), Outcome::Adopted);
    assert_eq!(step(&mut state, &batch(None, None)), appended(3));
    assert_eq!(state.epoch_at(3), BASE + 2);
}

#[test]
fn a_failover_aborts_the_open_transactions_before_it_takes_writes() {
    let mut state = following();
    step(&mut state, &batch(None, Some((0, 0, 7))));
    step(&mut state, &batch(RECORDS, Some((1, 1, 7))));
    assert_eq!(state.last_stable_offset(), 1);
    let (local_commit, abort) = (
        batch(marker(true, false), None),
        batch(marker(false, true), None),
    );
    let ignored = Outcome::Duplicate { base_offset: 2 };
    assert_eq!(step(&mut state, &local_commit), ignored);
    assert_eq!(step(&mut state, &set(1, Writable)), Outcome::Away);
    assert_eq!(step(&mut state, &set(1, Closing)), Outcome::Adopted);
    assert_eq!(step(&mut state, &set(1, Writable)), Outcome::Away);
    assert_eq!(step(&mut state, &local_commit), ignored);
    let late = batch(None, Some((2, 2, 7)));
    assert_eq!(step(&mut state, &late), Outcome::Away);
    let row = aborted_by(&state, &abort, &appended(2)).unwrap();
    assert_eq!((row.first_offset, row.marker_offset), (1, 2));
    assert_eq!(step(&mut state, &abort), appended(2));
    assert_eq!(step(&mut state, &set(1, Closing)), Outcome::Adopted);
    assert_eq!(step(&mut state, &set(1, Writable)), Outcome::Adopted);
    let mirror = state.mirror().unwrap();
    assert_eq!((mirror.fork_offset, &*mirror.aborted), (2, &[(0, 1)][..]));
    assert_eq!(state.last_stable_offset(), 3);
    assert!(state.producers.is_empty());
}

#[test]
fn a_fenced_partition_ends_its_transactions_before_it_follows() {
    let mut state = PartitionState::new();
    step(&mut state, &batch(RECORDS, None));
    step(&mut state, &set(1, ReadOnly));
    assert_eq!(step(&mut state, &batch(RECORDS, None)), Outcome::Away);
    assert_eq!(step(&mut state, &set(1, Following)), Outcome::Away);
    let commit = batch(marker(true, false), None);
    assert_eq!(step(&mut state, &commit), appended(1));
    let repeated = Outcome::Duplicate { base_offset: 2 };
    assert_eq!(step(&mut state, &commit), repeated);
    assert_eq!(step(&mut state, &set(1, Following)), Outcome::Adopted);
}

#[test]
fn a_mirror_follows_a_log_start_beyond_its_end_and_counts_what_it_missed() {
    let mut state = following();
    step(&mut state, &trim(10));
    assert_eq!(state.mirror().unwrap().missed_offsets, 0);
    step(&mut state, &batch(RECORDS, Some((10, 10, 7))));
    step(&mut state, &trim(30));
    assert_eq!((state.log_start_offset, state.log_end_offset), (30, 30));
    assert_eq!(state.mirror().unwrap().missed_offsets, 19);
    step(&mut state, &batch(None, Some((30, 30, 7))));
    assert_eq!(state.last_stable_offset(), 31);
    step(&mut state, &set(1, Closing));
    assert_eq!(step(&mut state, &trim(40)), Outcome::OffsetOutOfRange);
}

#[test]
fn a_divergence_is_final_and_a_move_keeps_it() {
    let (mut state, mut diverged) = (following(), Mirror::new(1, Following));
    diverged.diverged_offset = Some(0);
    step(&mut state, &Command::set_mirror(ID, diverged, 0));
    step(&mut state, &set(1, Following));
    let mut moved = PartitionState::new();
    moved.adopt(&state, 2 * BASE);
    assert_eq!(moved.mirror(), state.mirror());
    let next = batch(None, Some((0, 0, 7)));
    assert_eq!(step(&mut moved, &next), Outcome::Away);
}

proptest! {
    #[test]
    fn the_position_never_goes_back_and_every_state_is_stored(
        steps in prop::collection::vec((0..3u32, 0..8usize), 1..60),
    ) {
        let mut state = PartitionState::new();
        for (generation, kind) in steps {
            let (before, end) = (state.mirror().map(Mirror::position), state.log_end_offset);
            let command = match kind {
                0..4 => set(generation, [ReadOnly, Following, Closing, Writable][kind]),
                4 | 5 if before.is_some() => batch(RECORDS, Some((end, end + 1, 3))),
                6 => batch(marker(false, true), None),
                _ => trim(end + i64::from(generation)),
            };
            step(&mut state, &command);
            let now = state.mirror().map(Mirror::position);
            prop_assert!(before <= now);
            if now.is_some_and(|(_, mode)| mode == Writable) {
                prop_assert_eq!(state.last_stable_offset(), state.log_end_offset);
            }
            let stored = state.without_cached_producers();
            prop_assert_eq!(decode_partition(&encode_partition(&stored)).unwrap(), stored);
        }
    }
}
