//! The decisions of one partition at the start of a task, without I/O.

use crate::sql::task::formats::checkpoint::Epoch;
use crate::sql::task::formats::epochs::Loss;

/// A rebuild after a loss skips this many epochs, which the lost commits may have used.
const LOST_EPOCHS: u64 = 1 << 10;

#[derive(Clone, Copy, Default)]
pub struct Evidence {
    /// The committed offset, or the end of a truncated input.
    pub offset: i64,
    pub is_input_truncated: bool,
    /// The offset of the checkpoint, if it has the mark's stamp.
    pub matching_offset: Option<i64>,
    /// The end of a truncated repartition topic.
    pub repartition_end: Option<i64>,
    /// Whether the mark was committed with a checkpoint for this input in the current changelog.
    pub expects_checkpoint: bool,
    /// Whether an internal topic of a job that repartitions has skipped leader epochs. Without events on their way, equal
    /// stamps prove that the state fits the offset.
    pub is_suspect: bool,
    /// Whether a loss is likely, and the input has the history for a rebuild.
    pub can_rebuild: bool,
}

pub fn classify_loss(found: Evidence) -> Option<Loss> {
    // A mark of release 6d19166e has no anchors, but Ottla moves its offset back.
    let was_moved_back = (found.matching_offset).is_some_and(|stored| found.offset < stored);
    if found.is_input_truncated || was_moved_back {
        Some(Loss::Input(found.offset))
    } else if let Some(end) = found.repartition_end {
        Some(Loss::Repartition(end))
    } else if found.matching_offset.is_none() && found.expects_checkpoint {
        Some(Loss::Commits)
    } else {
        (found.is_suspect).then_some(Loss::Possible(found.can_rebuild))
    }
}

/// What a partition's progress continues from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Basis {
    Checkpoint,
    /// The checkpoint, at an offset that an operator has set.
    SetForward,
    Mark,
    Nothing,
}

/// `checkpoint` is its stamp and offset, and `mark` the stamp of a task's commit. `offset` is `None` if the group has none.
pub fn choose_basis(
    checkpoint: Option<(u64, i64)>,
    mark: Option<u64>,
    offset: Option<i64>,
    is_lost: bool,
) -> Basis {
    match (checkpoint, mark) {
        (Some((stamp, _)), Some(mark)) if stamp == mark && !is_lost => Basis::Checkpoint,
        (Some((_, stored)), None) if offset >= Some(stored) => Basis::SetForward,
        (_, Some(_)) => Basis::Mark,
        (_, None) => Basis::Nothing,
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Keep,
    Move,
    Rebuild,
    Clear,
}

/// How a stored state relates to the job as it is now.
#[derive(Clone, Copy)]
pub struct Fit {
    /// Whether it has what the statement reads, and nothing asks for a rebuild.
    pub is_current: bool,
    /// Whether it is the state of the partition's own records, and the job now repartitions.
    pub was_direct: bool,
    /// Whether it is complete, and its format can be sent.
    pub can_move: bool,
    /// Whether the repartition topic or the number of states has changed.
    pub has_other_topic: bool,
}

pub fn choose_action(basis: Basis, fit: Fit) -> Action {
    match basis {
        Basis::Nothing => Action::Clear,
        Basis::Mark => Action::Rebuild,
        _ if fit.is_current && fit.was_direct && fit.can_move => Action::Move,
        _ if !fit.is_current || fit.was_direct || fit.has_other_topic => Action::Rebuild,
        Basis::Checkpoint | Basis::SetForward => Action::Keep,
    }
}

/// The epochs that a partition knows of.
#[derive(Clone, Copy)]
pub struct Epochs {
    pub stored: Option<Epoch>,
    /// The later one that another task has started.
    pub wanted: Option<u64>,
    pub marked: Option<Epoch>,
}

/// `None` if the partition has been in no epoch. `begin` gives a new epoch with a number.
pub fn choose_epoch(
    known: Epochs,
    action: Action,
    was_direct: bool,
    has_loss: bool,
    begin: impl Fn(u64) -> Epoch,
) -> Option<Epoch> {
    let next = known.stored.map(|stored| match action {
        Action::Keep => stored,
        Action::Move => begin(Epoch::next_move(stored.number)),
        _ if was_direct => begin(Epoch::next_move(stored.number) + 1),
        _ => begin(known.wanted.unwrap_or(stored.number + 1)),
    });
    if !has_loss || action != Action::Rebuild {
        return next;
    }
    let numbers = next.iter().chain(&known.marked).map(|epoch| epoch.number);
    let unused = (numbers.max()? + 1).next_multiple_of(LOST_EPOCHS);
    Some(begin(unused + LOST_EPOCHS))
}

#[cfg(test)]
mod tests {
    use super::Action::{Clear, Keep, Move, Rebuild};
    use super::*;

    type Change<T> = fn(&mut T);

    #[test]
    fn the_loss_that_needs_the_most_work_is_reported() {
        let cases: [(Change<Evidence>, Option<Loss>); 10] = [
            (|_| (), None),
            (|found| found.can_rebuild = true, None),
            (|found| found.offset = 40, Some(Loss::Input(40))),
            (
                |found| (found.is_input_truncated, found.repartition_end) = (true, Some(9)),
                Some(Loss::Input(50)),
            ),
            (
                |found| (found.repartition_end, found.matching_offset) = (Some(9), None),
                Some(Loss::Repartition(9)),
            ),
            (
                |found| (found.matching_offset, found.is_suspect) = (None, true),
                Some(Loss::Commits),
            ),
            // A deleted changelog, or an offset that an operator has set back.
            (
                |found| (found.matching_offset, found.expects_checkpoint) = (None, false),
                None,
            ),
            (|found| found.offset = 60, None),
            (|found| found.is_suspect = true, Some(Loss::Possible(false))),
            (
                |found| (found.is_suspect, found.can_rebuild) = (true, true),
                Some(Loss::Possible(true)),
            ),
        ];
        for (case, (change, expected)) in cases.into_iter().enumerate() {
            let mut found = Evidence {
                offset: 50,
                matching_offset: Some(50),
                expects_checkpoint: true,
                ..Evidence::default()
            };
            change(&mut found);
            assert_eq!(classify_loss(found), expected, "case {case}");
        }
    }

    #[test]
    fn a_checkpoint_is_used_only_if_it_belongs_to_the_offset() {
        let stored = Some((7, 50));
        for (checkpoint, mark, offset, is_lost, expected) in [
            (stored, Some(7), Some(50), false, Basis::Checkpoint),
            (stored, Some(7), Some(50), true, Basis::Mark),
            (stored, Some(8), Some(50), false, Basis::Mark),
            (None, Some(7), Some(50), false, Basis::Mark),
            (stored, None, Some(50), false, Basis::SetForward),
            (stored, None, Some(80), false, Basis::SetForward),
            (stored, None, Some(49), false, Basis::Nothing),
            (stored, None, None, false, Basis::Nothing),
            (None, None, Some(50), false, Basis::Nothing),
        ] {
            let basis = choose_basis(checkpoint, mark, offset, is_lost);
            assert_eq!(basis, expected, "{checkpoint:?} {mark:?} {offset:?}");
        }
    }

    #[test]
    fn a_state_is_kept_or_moved_only_if_it_is_current() {
        let cases: [(Change<Fit>, Action); 7] = [
            (|_| (), Keep),
            (|fit| fit.can_move = false, Keep),
            (|fit| fit.is_current = false, Rebuild),
            (|fit| fit.has_other_topic = true, Rebuild),
            (
                |fit| (fit.was_direct, fit.has_other_topic) = (true, true),
                Move,
            ),
            (
                |fit| (fit.was_direct, fit.can_move) = (true, false),
                Rebuild,
            ),
            (
                |fit| (fit.was_direct, fit.is_current) = (true, false),
                Rebuild,
            ),
        ];
        for (case, (change, expected)) in cases.into_iter().enumerate() {
            let mut fit = Fit {
                is_current: true,
                was_direct: false,
                can_move: true,
                has_other_topic: false,
            };
            change(&mut fit);
            let bases = [
                Basis::Checkpoint,
                Basis::SetForward,
                Basis::Mark,
                Basis::Nothing,
            ];
            let actions = bases.map(|basis| choose_action(basis, fit));
            assert_eq!(actions, [expected, expected, Rebuild, Clear], "case {case}");
        }
    }

    #[test]
    fn a_new_epoch_is_beyond_all_that_can_have_been_used() {
        const MOVE: u64 = 1 << 32;
        let epoch = |layout| {
            move |number| Epoch {
                lineage: 1,
                number,
                layout,
            }
        };
        let (old, new) = (epoch(1), epoch(2));
        for (stored, wanted, marked, action, was_direct, has_loss, expected) in [
            (Some(5), None, Some(5), Keep, false, true, Some(old(5))),
            (Some(5), None, None, Rebuild, false, false, Some(new(6))),
            (Some(5), None, None, Clear, false, true, Some(new(6))),
            (Some(5), Some(9), None, Rebuild, false, false, Some(new(9))),
            (Some(5), None, None, Move, true, false, Some(new(MOVE))),
            (Some(8), None, None, Move, true, false, Some(new(MOVE))),
            (
                Some(5),
                None,
                None,
                Rebuild,
                true,
                false,
                Some(new(MOVE + 1)),
            ),
            (
                Some(5),
                None,
                Some(5),
                Rebuild,
                false,
                true,
                Some(new(2048)),
            ),
            (
                Some(5),
                None,
                Some(2048),
                Rebuild,
                false,
                true,
                Some(new(4096)),
            ),
            (None, None, Some(5), Rebuild, false, true, Some(new(2048))),
            (None, None, Some(5), Rebuild, false, false, None),
            (None, None, None, Rebuild, false, true, None),
        ] {
            let known = Epochs {
                stored: stored.map(old),
                wanted,
                marked: marked.map(old),
            };
            let chosen = choose_epoch(known, action, was_direct, has_loss, new);
            assert_eq!(chosen, expected, "{stored:?} {marked:?} {action:?}");
        }
    }
}
