//! What an edit of a rule keeps, and which history the rest needs. `docs/internals/decisions/0063-rule-edits.md` has the design.
//!
//! | module | contents |
//! | --- | --- |
//! | `lineage` | names for values and for sets of rows |
//! | `operators` | what each kind of operator stores and gives |
//! | `outline` | the stored description of a rule |
//! | `unions` | the edits of a union whose rows cannot be matched |

mod lineage;
mod operators;
mod outline;
mod unions;

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

use self::lineage::{Reach, hash};
use self::outline::{Input, Operator, Queue};
pub use self::outline::{Outlet, Outline, RowIdentity};
use super::header::Retention;

/// How much of an input must be read again, counted back from the state's watermark.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Need {
    pub millis: i64,
    /// Whether ROWS, LAG or a pattern without a time limit can read events of any age.
    pub has_rows: bool,
    /// Whether it is a versioned table: each key's latest row from before that period is needed too.
    pub is_table: bool,
    /// Whether a session, or a chain of repeats or matches, can begin earlier.
    pub has_chains: bool,
    /// The lookup tables that these records are joined with, as by [`lookup_bit`], and for how much of the history.
    lookups: u64,
    lookup_ms: i64,
}

/// Tables beyond the 64th share bits with others.
fn lookup_bit(table: usize) -> u64 {
    1 << (table % 64)
}

impl Need {
    /// The records from the watermark on.
    pub const RECENT: Need = Need {
        millis: 0,
        has_rows: false,
        is_table: false,
        has_chains: false,
        lookups: 0,
        lookup_ms: 0,
    };

    /// How far back the state depends on what records have found in a lookup table. It is `i64::MAX` without a limit.
    pub fn lookup_ms(self, table: usize) -> Option<i64> {
        (self.lookups & lookup_bit(table) != 0 && self.lookup_ms > 0).then_some(self.lookup_ms)
    }

    fn of(millis: i64) -> Need {
        let has_rows = millis == i64::MAX;
        Need {
            millis: if has_rows { 0 } else { millis },
            has_rows,
            ..Need::default()
        }
    }

    fn or(self, other: Need) -> Need {
        Need {
            millis: self.millis.max(other.millis),
            has_rows: self.has_rows || other.has_rows,
            is_table: self.is_table || other.is_table,
            has_chains: self.has_chains || other.has_chains,
            lookups: self.lookups | other.lookups,
            lookup_ms: self.lookup_ms.max(other.lookup_ms),
        }
    }

    /// What covers both.
    pub fn greater(one: Option<Need>, other: Option<Need>) -> Option<Need> {
        one.into_iter().chain(other).reduce(Need::or)
    }
}

/// How much of a flow's stored state can be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Reuse {
    Nothing,
    /// Not the rows that wait for them.
    Operators,
    Everything,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Fate {
    Kept,
    /// With the reason.
    Rebuilt(&'static str),
    New,
    Dropped,
}

#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Verdict {
    /// Such as `OVER by card`.
    pub name: String,
    pub fate: Fate,
}

/// Where a kept operator comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Carried {
    pub from: usize,
    /// For each side whose waiting rows are kept, the old position of each value.
    pub queues: Vec<Option<Vec<usize>>>,
}

/// An output of the old rule that one of the new rule continues. Several do if the stage after their union is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Continued {
    /// An index in the old [`Outline::outlets`].
    pub from: usize,
    /// If the new rule writes its rows at other watermarks: how far behind the watermark the old rule has unwritten ones.
    pub owed_ms: Option<i64>,
}

/// The difference between two versions of a rule.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Edit {
    /// In the order in which rows pass them. The dropped ones are last.
    pub operators: Vec<Verdict>,
    /// For each input. With `None`, the state needs none of the records that it has had.
    pub inputs: Vec<Option<Need>>,
    /// For each of the new [`Outline::outlets`].
    pub outlets: Vec<Option<Continued>>,
    /// Whether a record's state can now be in another partition.
    pub is_rerouted: bool,
    /// Whether the list of inputs has changed, or only one of the rules is a flow.
    pub is_reshaped: bool,
    /// Whether an output is not continued only because an input has another time column.
    pub is_retimed: bool,
    /// Whether a union changes in such a way that the rows which the old rule has written are not recognized.
    pub has_unmatched_union: bool,
    /// What the two statements and the caller allow.
    pub reuse: Reuse,
    pub(super) carried: Vec<Option<Carried>>,
}

/// Gives each new item at most one old one, the best pairs first.
fn pair<T, S: Ord>(
    old: &[T],
    new: &[T],
    score: impl Fn(&T, &T) -> Option<S>,
) -> Vec<Option<usize>> {
    let all = (0..new.len()).flat_map(|to| (0..old.len()).map(move |from| (to, from)));
    let mut all = Vec::from_iter(
        all.filter_map(|(to, from)| Some((Reverse(score(&old[from], &new[to])?), to, from))),
    );
    all.sort();
    let mut pairs = vec![None; new.len()];
    for (_, to, from) in all {
        if pairs[to].is_none() && !pairs.contains(&Some(from)) {
            pairs[to] = Some(from);
        }
    }
    pairs
}

impl Operator {
    fn covers(&self, new: &Operator) -> bool {
        self.id == new.id
            && self
                .limits
                .iter()
                .zip(new.limits)
                .all(|(old, new)| new <= *old)
    }
}

impl Queue {
    fn positions_of(&self, new: &Queue) -> Option<Vec<usize>> {
        let position = |column| self.columns.iter().position(|old| old == column);
        (self.id == new.id).then(|| new.columns.iter().map(position).collect())?
    }
}

impl Outline {
    /// Whether the state has all the history that a rule with the same `state_id` reads.
    pub fn has_history_for(&self, new: &Outline) -> bool {
        let retention = |operator: &Operator| {
            let [range, rows, ttl] = operator.limits;
            Retention {
                range,
                rows: rows.cast_unsigned(),
                ttl,
            }
        };
        let mut both = self.operators.iter().zip(&new.operators);
        self.is_flow || both.all(|(old, new)| retention(old).covers(retention(new)))
    }

    /// Whether an input of both rules has another such part.
    fn differs_in(&self, new: &Outline, part: fn(&Input) -> u32) -> bool {
        let differs = |old: &Input| {
            new.inputs
                .iter()
                .any(|new| new.topic == old.topic && part(new) != part(old))
        };
        self.inputs.iter().any(differs)
    }

    /// The operators that can be the last before an outlet.
    fn ends(&self, outlet: &Outlet) -> impl Iterator<Item = (usize, &Operator)> {
        let operators = self.operators.iter().enumerate();
        operators.filter(|(_, it)| hash(&it.name, []) as u32 == outlet.likeness[1])
    }

    /// For a new outlet with records from a union, an unpaired one that can have had them. Other windows in another
    /// branch change the subject of a united outlet, but not these rows.
    fn had_records(
        &self,
        new: &Outline,
        outlet: &Outlet,
        pairs: &[Option<usize>],
    ) -> Option<usize> {
        let siblings = new.outlets.iter().filter(|it| it.target == outlet.target);
        let is_branch = outlet.has_record_branch || (outlet.subject == 0 && siblings.count() > 1);
        let mut outlets = self.outlets.iter().enumerate();
        outlets.position(|(index, old)| {
            is_branch
                && old.target == outlet.target
                && old.subject != outlet.subject
                && !pairs.contains(&Some(index))
                && !self.ends(old).any(|(_, it)| it.name.starts_with("window"))
        })
    }

    /// Converts the own times from which each outlet's rows are owed to those of a flow's items.
    pub(super) fn item_times(&self, owed: &[i64]) -> Vec<i64> {
        let times = owed.iter().zip(&self.outlets);
        times
            .map(|(time, outlet)| time.saturating_add(outlet.shift))
            .collect()
    }
}

impl Edit {
    /// An edit after which the state continues as it is.
    pub fn kept(outline: &Outline) -> Edit {
        let mut edit = Edit::between(Some(outline), outline, Reuse::Everything);
        edit.operators
            .iter_mut()
            .for_each(|operator| operator.fate = Fate::Kept);
        edit.inputs.fill(None);
        edit
    }

    /// An edit with a replay. Without `old`, everything is rebuilt.
    pub fn between(old: Option<&Outline>, new: &Outline, reuse: Reuse) -> Edit {
        let (old, reuse) = old.map_or((new, Reuse::Nothing), |old| (old, reuse));
        let topics =
            |outline: &Outline| Vec::from_iter(outline.inputs.iter().map(|input| input.topic));
        let (is_renumbered, is_rerouted) = (
            topics(old) != topics(new),
            old.differs_in(new, |input| input.route),
        );
        let obstacle = if is_rerouted {
            Some("the state is partitioned by another key")
        } else if old.is_flow != new.is_flow {
            Some("a single stage and a flow store their state differently")
        } else {
            (reuse == Reuse::Nothing || !new.is_flow).then_some("the stored state cannot be used")
        };
        let mut edit = Edit {
            operators: Vec::new(),
            inputs: Vec::new(),
            outlets: Vec::new(),
            is_rerouted,
            is_retimed: false,
            has_unmatched_union: false,
            is_reshaped: is_renumbered || old.is_flow != new.is_flow,
            reuse: match obstacle {
                Some(_) => Reuse::Nothing,
                None if is_renumbered => Reuse::Operators,
                None => reuse,
            },
            carried: Vec::new(),
        };
        let mut reach = Reach(vec![None; new.inputs.len()]);
        let pairs = pair(&old.operators, &new.operators, |old, new| {
            (old.id == new.id || old.name == new.name).then(|| {
                (
                    old.covers(new),
                    old.id == new.id,
                    old.limits == new.limits,
                    old.rows == new.rows,
                )
            })
        });
        for (operator, from) in new.operators.iter().zip(&pairs) {
            let fate = match from.map(|from| &old.operators[from]) {
                None => Fate::New,
                Some(old) if old.id != operator.id && old.rows != operator.rows => {
                    Fate::Rebuilt("other rows reach it")
                }
                Some(old) if old.id != operator.id => {
                    Fate::Rebuilt("its bounds, conditions or stored values have changed")
                }
                Some(old) if !old.covers(operator) => Fate::Rebuilt("it reads further back"),
                Some(_) if is_renumbered && operator.has_origins => {
                    Fate::Rebuilt("the list of inputs has changed")
                }
                Some(_) => obstacle.map_or(Fate::Kept, Fate::Rebuilt),
            };
            let kept = from
                .filter(|_| fate == Fate::Kept)
                .map(|from| (from, &old.operators[from]));
            edit.carry(kept, operator, &mut reach);
            edit.operators.insert(
                0,
                Verdict {
                    name: operator.name.clone(),
                    fate,
                },
            );
        }
        for (index, operator) in old.operators.iter().enumerate().rev() {
            let (name, fate) = (operator.name.clone(), Fate::Dropped);
            edit.operators
                .extend((!pairs.contains(&Some(index))).then_some(Verdict { name, fate }));
        }
        edit.continue_outlets(old, new, &pairs, &mut reach);
        edit.has_unmatched_union = unions::are_unmatched(old, new, &edit.outlets);
        edit.inputs = reach.0;
        edit
    }

    fn carry(&mut self, kept: Option<(usize, &Operator)>, new: &Operator, reach: &mut Reach) {
        let mut queues = Vec::new();
        for (side, queue) in new.queues.iter().enumerate() {
            let old = kept.filter(|_| self.reuse == Reuse::Everything);
            let positions = old.and_then(|(_, old)| old.queues.get(side)?.positions_of(queue));
            if positions.is_none() {
                reach.add(&queue.reach.without_current_lookups());
            }
            queues.push(positions);
        }
        if kept.is_none() {
            reach.add(&new.reach);
        }
        self.carried
            .push(kept.map(|(from, _)| Carried { from, queues }));
    }

    /// `operators` has the old operator of each new one.
    fn continue_outlets(
        &mut self,
        old: &Outline,
        new: &Outline,
        operators: &[Option<usize>],
        reach: &mut Reach,
    ) {
        let mut pairs = pair(&old.outlets, &new.outlets, |old, new| {
            let [rows, source, fields] =
                [0, 1, 2].map(|index| old.likeness[index] == new.likeness[index]);
            let is_related = old.subject == new.subject && (old.target == new.target || source);
            is_related.then_some((
                old.target == new.target,
                rows,
                fields,
                source,
                old.timing == new.timing,
            ))
        });
        let has_other_time = old.differs_in(new, |input| input.time);
        if has_other_time {
            self.is_retimed = pairs.iter().any(Option::is_some);
            pairs.fill(None);
        }
        for (outlet, from) in new.outlets.iter().zip(&pairs) {
            // A stage after a union makes one outlet of its branches.
            let from = from.or_else(|| {
                pairs.iter().flatten().copied().find(|from| {
                    let whole = &old.outlets[*from];
                    let mut ends = old.ends(whole);
                    let is_divided = (whole.is_united() && outlet.is_branch())
                        || ends.any(|(index, _)| !operators.contains(&Some(index)));
                    !whole.is_branch()
                        && whole.target == outlet.target
                        && (outlet.subject == 0 || whole.subject != 0)
                        && is_divided
                })
            });
            let from = from.or_else(|| {
                old.had_records(new, outlet, &pairs)
                    .filter(|_| !has_other_time)
            });
            let unites = from.is_some_and(|from| {
                let is_new = |(index, _): (usize, _)| operators[index].is_none();
                (outlet.is_united() && old.outlets[from].is_branch())
                    || (!outlet.is_branch() && new.ends(outlet).any(is_new))
            });
            let sources = old.outlets.iter().enumerate().filter(|(index, old)| {
                from == Some(*index)
                    || (unites && old.target == outlet.target && !pairs.contains(&Some(*index)))
            });
            let retimed = sources
                .map(|it| it.1)
                .filter(|old| old.timing != outlet.timing);
            let owed_ms = retimed
                .map(|old| {
                    if old.has_timeout {
                        old.lag.1
                    } else {
                        old.lag.0
                    }
                })
                .max();
            if let Some(millis) =
                owed_ms.filter(|millis| *millis > outlet.lag.0 || outlet.timing == 0)
            {
                reach.add(
                    &outlet
                        .reach
                        .without_current_lookups()
                        .further(Need::of(millis)),
                );
            }
            self.outlets
                .push(from.map(|from| Continued { from, owed_ms }));
        }
    }
}
