//! The branches of a union, and the edits after which their rows cannot be matched with those of the old statement.
//!
//! A row does not name its branch. It only has a salt, which depends on the branch's position, and an operator after the
//! union treats the times of all branches alike.

use serde::{Deserialize, Serialize};

use super::lineage::{Rows, hash};
use super::{Continued, Outlet, Outline};

/// Several unions can have the same positions, so branches sort first by the fields that an edit must keep.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Branch {
    /// Identifies its numbers in all the unions that it passes.
    position: u32,
    is_window: bool,
    salting: u32,
    /// Identifies its last operator and its rows.
    id: u32,
    /// See [`Rows::is_compound`].
    is_compound: bool,
}

impl Rows {
    /// Records that the rows enter a union. `source` identifies their last operator, or their input.
    pub fn enter_union(&mut self, number: u64, source: u64) {
        if self.branches.is_empty() {
            self.branches.push(Branch {
                position: 0,
                id: hash("branch", [source, self.id]) as u32,
                salting: 0,
                is_window: self.is_window,
                is_compound: false,
            });
        }
        for branch in &mut self.branches {
            branch.position = hash("position", [branch.position.into(), number]) as u32;
            branch.salting = hash("salting", [branch.salting.into(), self.salting]) as u32;
            branch.is_compound |= self.is_compound;
        }
    }
}

impl Outlet {
    /// Whether some of its rows stand for records, and not for windows or sessions.
    pub fn has_records(&self) -> bool {
        self.subject == 0 || self.has_record_branch
    }

    /// Whether it is one branch of a union that no operator follows.
    pub(super) fn is_branch(&self) -> bool {
        self.branches.len() == 1
    }

    /// Whether an operator follows a union.
    pub(super) fn is_united(&self) -> bool {
        self.branches.len() > 1
    }
}

/// The branches of all outlets that write to one topic.
struct Union {
    branches: Vec<Branch>,
    is_united: bool,
}

impl Union {
    fn of(outline: &Outline, target: u32) -> Union {
        let mut outlets = outline.outlets.iter().filter(|it| it.target == target);
        let mut branches = Vec::from_iter(outlets.clone().flat_map(|it| it.branches.clone()));
        branches.sort_unstable();
        Union {
            branches,
            is_united: outlets.any(Outlet::is_united),
        }
    }

    fn agrees_in<T: Eq>(&self, new: &Union, part: fn(&Branch) -> T) -> bool {
        let old = self.branches.iter().map(part);
        old.eq(new.branches.iter().map(part))
    }

    /// Whether each branch has its old position.
    fn has_order_of(&self, new: &Union) -> bool {
        let is_moved = |new: &Branch| {
            let mut same = self
                .branches
                .iter()
                .filter(|old| old.id == new.id)
                .peekable();
            same.peek().is_some() && same.all(|old| old.position != new.position)
        };
        self.agrees_in(new, |it| (it.position, it.is_window)) && !new.branches.iter().any(is_moved)
    }

    /// For a union with an operator after it in at least one of the statements.
    fn continues_as(&self, new: &Union) -> bool {
        let any = |test: fn(&Branch) -> bool| self.branches.iter().chain(&new.branches).any(test);
        let keeps_stage = self.is_united == new.is_united;
        if any(|it| it.is_compound) {
            return keeps_stage && self.has_order_of(new) && self.agrees_in(new, |it| it.salting);
        }
        let is_new_or_gone = self.branches.is_empty() || new.branches.is_empty();
        keeps_stage || self.has_order_of(new) || (is_new_or_gone && !any(|it| it.is_window))
    }
}

/// Whether the rows of a new outlet that the old statement has written are recognized. `from` is the outlet that it continues.
fn is_matched(old: &Outline, new: &Outline, outlet: &Outlet, from: Option<&Outlet>) -> bool {
    let target = from.unwrap_or(outlet).target;
    let mut olds = old.outlets.iter().filter(|it| it.target == target);
    let (before, after) = (Union::of(old, target), Union::of(new, outlet.target));
    if olds.clone().next().is_none() {
        return true;
    }
    if before.is_united || after.is_united {
        // Other branches rename the key of a window after the union. It must then close at the same watermark.
        let is_in_step = from.is_some() || olds.all(|it| it.timing == outlet.timing);
        return before.continues_as(&after) && (is_in_step || before.has_order_of(&after));
    }
    from.is_none_or(|from| {
        let position = |outlet: &Outlet| outlet.branches.first().map(|it| it.position);
        // Only the salt tells a row that has timed out from the others with its latest record.
        let is_displaced =
            (from.has_timeout || outlet.has_timeout) && position(from) != position(outlet);
        // Any branch can be the one that has got another last operator.
        let is_ambiguous =
            from.is_branch() && !outlet.is_branch() && from.likeness[1] != outlet.likeness[1];
        !is_displaced && !is_ambiguous
    })
}

/// Whether rows that both statements raise can be lost or repeated. `continued` is [`super::Edit::outlets`].
pub(super) fn are_unmatched(old: &Outline, new: &Outline, continued: &[Option<Continued>]) -> bool {
    let sources = continued
        .iter()
        .map(|it| it.map(|it| &old.outlets[it.from]));
    (new.outlets.iter().zip(sources)).any(|(outlet, from)| !is_matched(old, new, outlet, from))
}
