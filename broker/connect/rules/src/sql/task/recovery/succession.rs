//! What a statement takes over from the previous one. All tasks decide it from the checkpoints of all partitions, so they agree.

use std::collections::BTreeMap;

use ottla_sql::engine::Rule;
use ottla_sql::engine::edit::{Edit, Fate, Need, Outline, Reuse};
use serde_json::json;

use super::tails::Checkpoints;
pub use super::tails::last_checkpoints;
use crate::sql::task::cluster::merged::SEPARATOR;
use crate::sql::task::formats::checkpoint::Checkpoint;
use crate::sql::task::formats::ledger::{Frontier, Ledger, Pending, Version};
use crate::sql::task::progress::emitted::add_fresh;
use crate::sql::task::setup::{Setup, hash};

/// A state that was complete for an earlier statement.
struct Predecessor<'a> {
    ledger: &'a Ledger,
    version: &'a Version,
    edit: Edit,
    /// For each of its outlets, the new one that has its rows.
    heirs: Vec<Option<usize>>,
}

impl Predecessor<'_> {
    /// The old outlets whose rows a new one has.
    fn parts_of(&self, index: usize) -> impl Iterator<Item = usize> {
        let from = self.edit.outlets[index].map(|it| it.from);
        let is_continued = |old| self.edit.outlets.iter().flatten().any(|it| it.from == old);
        (0..self.heirs.len()).filter(move |old| {
            from == Some(*old) || (self.heirs[*old] == Some(index) && !is_continued(*old))
        })
    }
}

pub struct Succession<'a> {
    setup: &'a Setup,
    outline: &'a Outline,
    predecessors: BTreeMap<i32, Predecessor<'a>>,
    /// The lowest watermark of the states, if there is a predecessor.
    pub floor: Option<i64>,
    /// For each input.
    pub needs: Vec<Option<Need>>,
    /// Whether the previous statement had no state.
    pub follows_stateless: bool,
}

fn version_of(checkpoint: &Checkpoint) -> Option<&Version> {
    checkpoint.ledger.as_ref()?.version.as_ref()
}

/// If a flow that has not taken the edit is between two slices: why it keeps no operator, and how to avoid that.
pub fn interruption(setup: &Setup, checkpoints: &Checkpoints) -> Option<&'static str> {
    let ledgers = checkpoints.values().filter_map(|it| it.ledger.as_ref());
    let mut versions =
        ledgers.filter_map(|it| it.version.as_ref().filter(|_| it.pending.is_none()));
    (setup.shape().is_some() && versions.any(|it| it.advancing_to.is_some())).then_some(
        "no operator can be kept while the rule writes a large result, such as a window: let the previous statement \
         finish it, with errors.tolerance=all if a row fails, and edit then",
    )
}

/// The last epoch that a job which repartitions has begun without its past.
pub fn reset_epoch(checkpoints: &Checkpoints) -> u64 {
    let shared = checkpoints
        .values()
        .filter(|it| !it.repartition_id.is_empty());
    shared
        .filter_map(|it| Some(it.ledger.as_ref()?.reset_epoch))
        .fold(0, u64::max)
}

/// The checkpoints with state, without those of former inputs that a later epoch has replaced.
fn current(checkpoints: &Checkpoints) -> Vec<(i32, &Checkpoint)> {
    let versions = || checkpoints.values().filter_map(version_of);
    let any = versions().map(|it| it.epoch).fold(0, u64::max);
    // A partition with its own state also has its own epochs.
    let shared = versions()
        .filter(|it| it.placement.is_some())
        .map(|it| it.epoch)
        .fold(0, u64::max);
    let all = checkpoints.iter().map(|(index, it)| (*index, it));
    all.filter(|(index, it)| {
        let least = if it.repartition_id.is_empty() {
            shared
        } else {
            any
        };
        let has_state =
            *index < it.shards || version_of(it).is_some_and(|version| version.epoch >= least);
        has_state && it.epoch.number >= least
    })
    .collect()
}

/// Ids for outlets that continue none.
pub fn new_ids(outline: &Outline) -> Vec<u32> {
    let outlets = outline.outlets().iter().enumerate();
    outlets.map(|outlet| hash(&json!(outlet)) as u32).collect()
}

impl<'a> Succession<'a> {
    pub fn of(
        setup: &'a Setup,
        outline: &'a Outline,
        checkpoints: &'a Checkpoints,
        reset_epoch: u64,
    ) -> Succession<'a> {
        let states = current(checkpoints);
        let usable = |checkpoint: &'a Checkpoint| {
            let is_own =
                setup.topics.changelog.is_none() || checkpoint.epoch.lineage == setup.lineage();
            let version = version_of(checkpoint).filter(|it| is_own && it.epoch >= reset_epoch)?;
            Some((checkpoint.ledger.as_ref()?, version))
        };
        let allowed = states
            .iter()
            .map(|(_, checkpoint)| match usable(checkpoint) {
                Some((ledger, version))
                    if version.placement == setup.placement()
                        && version.advancing_to.is_none()
                        && states.len() as i32 == setup.shards() =>
                {
                    ledger
                        .pending
                        .as_ref()
                        .map_or(Reuse::Everything, |pending| pending.reuse)
                }
                _ => Reuse::Nothing,
            });
        let reuse = allowed.min().unwrap_or(Reuse::Nothing);
        let predecessors = BTreeMap::from_iter(states.iter().filter_map(|(index, checkpoint)| {
            let (ledger, version) = usable(checkpoint)?;
            let edit = Edit::between(Some(&version.outline), outline, reuse);
            let undoing = Edit::between(Some(outline), &version.outline, Reuse::Nothing);
            let heirs = Vec::from_iter(undoing.outlets.iter().map(|it| it.map(|it| it.from)));
            Some((
                *index,
                Predecessor {
                    ledger,
                    version,
                    edit,
                    heirs,
                },
            ))
        }));
        let needs = predecessors.values().map(|it| it.edit.inputs.clone());
        let needs = needs.reduce(|all, more| {
            all.into_iter()
                .zip(more)
                .map(|(a, b)| Need::greater(a, b))
                .collect()
        });
        // A state that lags behind an edit can have taken over keys from those that have completed it.
        let newest = predecessors.values().map(|it| it.version.epoch).max();
        let floors = states
            .iter()
            .map(|(_, checkpoint)| match usable(checkpoint) {
                Some((_, version)) if Some(version.epoch) == newest => version.floor,
                Some((_, version)) => version.floor.min(checkpoint.floor),
                None => checkpoint.floor,
            });
        let mut pending = states
            .iter()
            .filter_map(|(_, it)| it.ledger.as_ref()?.pending.as_ref());
        Succession {
            setup,
            outline,
            floor: newest.and(floors.min()),
            needs: needs.unwrap_or_else(|| Edit::between(None, outline, Reuse::Nothing).inputs),
            follows_stateless: newest.is_none() && pending.any(|it| it.follows_stateless),
            predecessors,
        }
    }

    /// Whether no state is complete in this epoch yet.
    pub fn precedes(&self, epoch: u64) -> bool {
        self.predecessors
            .values()
            .all(|it| it.version.epoch < epoch)
    }

    /// Whether this epoch replaces a state that is between two slices, and therefore keeps no operator.
    pub fn interrupts(&self, epoch: u64) -> bool {
        self.precedes(epoch)
            && (self.predecessors.values()).any(|it| it.version.advancing_to.is_some())
    }

    /// The epoch of the newest predecessor.
    pub fn newest(&self) -> u64 {
        self.predecessors
            .values()
            .map(|it| it.version.epoch)
            .fold(0, u64::max)
    }

    /// Whether a state has completed the previous edit since another task began this epoch. It has then dropped the
    /// operators that that task's replay relies on.
    pub fn outdates(&self, epoch: u64, checkpoints: &Checkpoints) -> bool {
        let begun = checkpoints.values().filter(|it| it.epoch.number == epoch);
        let mut ledgers = begun.filter_map(|it| it.ledger.as_ref());
        self.precedes(epoch) && ledgers.any(|it| it.planned_from < self.newest())
    }

    /// The versions whose rows the statement can also write, but by another time.
    pub fn retimed(&self) -> impl Iterator<Item = &Version> {
        self.predecessors
            .values()
            .filter(|it| it.edit.is_retimed)
            .map(|it| it.version)
    }

    /// See [`Edit::has_unmatched_union`].
    pub fn has_unmatched_union(&self) -> bool {
        (self.predecessors.values()).any(|it| it.edit.has_unmatched_union)
    }

    /// The predecessor that had the same keys as this partition has now.
    fn own(&self, index: i32) -> Option<&Predecessor<'a>> {
        self.predecessors.get(&index).filter(|it| {
            let placement = it.version.placement;
            placement == self.setup.placement() && (placement.is_none() || !it.edit.is_rerouted)
        })
    }

    /// Starts an epoch in a partition's ledger. Returns the watermark from which its state continues, if that is known.
    pub fn hand_over(&self, index: i32, epoch: u64, ledger: &mut Ledger) -> Option<i64> {
        let own = self.own(index);
        let sources = match own {
            Some(own) => vec![own],
            None if self.setup.repartitions() => self.predecessors.values().collect(),
            None => self
                .predecessors
                .values()
                .filter(|it| it.version.placement.is_some())
                .collect(),
        };
        let floor = own
            .map(|own| own.version.floor)
            .or(self.floor)
            .filter(|_| !sources.is_empty());
        let mut interrupted = ledger.pending.take();
        let continued = interrupted
            .as_mut()
            .filter(|_| self.predecessors.contains_key(&index));
        let (was_rerouted, delayed) = continued
            .map(|it| (it.is_rerouted, std::mem::take(&mut it.delayed)))
            .unwrap_or_default();
        let mut pending = Pending {
            reuse: own.map_or(Reuse::Nothing, |own| own.edit.reuse),
            owed: vec![i64::MAX; self.outline.outlets().len()],
            fresh: interrupted.map(|it| it.fresh).unwrap_or_default(),
            follows_stateless: self.follows_stateless,
            is_rerouted: was_rerouted || own.is_none_or(|own| own.edit.is_reshaped),
            delayed,
        };
        ledger
            .version
            .take_if(|_| !self.predecessors.contains_key(&index));
        (ledger.ids, ledger.frontiers) = (new_ids(self.outline), inherited(&sources));
        let mut frontier = Frontier {
            epoch,
            fresh: pending.fresh.clone(),
            until: floor.unwrap_or(i64::MIN),
            ..Frontier::default()
        };
        for source in &sources {
            self.follow(
                source,
                floor.unwrap_or(i64::MIN),
                own.is_some(),
                &mut ledger.ids,
                &mut pending,
                &mut frontier,
            );
        }
        if self.follows_stateless {
            let of_records = ledger
                .ids
                .iter()
                .zip(self.outline.outlets())
                .filter(|(_, it)| it.has_records());
            frontier
                .outlets
                .extend(of_records.map(|(id, _)| (*id, (i64::MAX, i64::MAX))));
        }
        // Otherwise the replay is silent for exactly the rows that are written.
        let is_plain = own.is_some_and(|own| {
            let (is_settled, is_reshaped) = (own.ledger.pending.is_none(), own.edit.is_reshaped);
            is_settled
                && !is_reshaped
                && own.version.advancing_to.is_none()
                && own.ledger.checks_until.is_none()
                && pending.owed.iter().all(|time| *time == i64::MAX)
        });
        ledger.checks_until = floor
            .filter(|_| !is_plain)
            .map(|floor| floor.max(self.highest_floor(&sources)));
        if !frontier.outlets.is_empty() || !frontier.links.is_empty() {
            ledger.frontiers.push(frontier);
        }
        ledger.pending = Some(pending);
        floor
    }

    /// The highest watermark of those states that have had all the input. Any of them can have had a record's key.
    fn highest_floor(&self, sources: &[&Predecessor]) -> i64 {
        let has_all = |inputs: &String| {
            let mut topics = self.setup.config.input.split(SEPARATOR);
            topics.all(|topic| inputs.split(SEPARATOR).any(|it| it == topic))
        };
        let shared = sources.iter().filter(|it| it.version.placement.is_some());
        shared
            .filter(|it| it.ledger.inputs.values().all(has_all))
            .map(|it| it.version.floor)
            .fold(i64::MIN, i64::max)
    }

    /// Continues the outlets of one predecessor from the watermark `floor`.
    fn follow(
        &self,
        source: &Predecessor,
        floor: i64,
        is_own: bool,
        ids: &mut [u32],
        pending: &mut Pending,
        frontier: &mut Frontier,
    ) {
        let (version, rule) = (source.version, &self.setup.config.rule);
        for (index, continued) in source.edit.outlets.iter().enumerate() {
            let Some(continued) = continued else { continue };
            let (olds, new) = (version.outline.outlets(), &self.outline.outlets()[index]);
            let parts = Vec::from_iter(source.parts_of(index));
            let branches = source.edit.outlets.iter().zip(&*ids);
            let branches = Vec::from_iter(
                branches
                    .filter(|(it, _)| it.is_some_and(|it| it.from == continued.from))
                    .map(|(_, id)| *id),
            );
            let has_same_subject = olds[continued.from].subject == new.subject;
            // Only one branch of a divided outlet gets its id.
            if let Some(id) = version.ids.get(continued.from)
                && has_same_subject
                && !branches.contains(id)
            {
                ids[index] = *id;
            }
            if parts.len() > 1 || branches.len() > 1 || !has_same_subject {
                for id in parts.iter().filter_map(|part| version.ids.get(*part)) {
                    let earlier = source.ledger.linked(*id).chain([*id]);
                    frontier.links.extend(earlier.map(|id| (ids[index], id)));
                }
            }
            let lags = parts.iter().map(|part| olds[*part].lag);
            let lag = lags.fold(olds[continued.from].lag, |a, b| {
                (a.0.max(b.0), a.1.max(b.1))
            });
            // For an outlet without state, nothing else brings back the events that were on their way.
            let is_stateless = !rule.is_stateful() || (rule.program().is_flow() && new.timing == 0);
            let lacks_events = is_stateless && pending.is_rerouted && version.placement.is_some();
            let owed_ms = continued.owed_ms.or(lacks_events.then_some(0));
            if let Some(millis) = owed_ms {
                pending.owed[index] = pending.owed[index].min(floor.saturating_sub(millis));
            }
            let was_direct = !is_own && version.placement.is_none();
            // On arrival, a row behind the watermark is not final.
            if new.timing == 0 && !(was_direct && rule.program().is_flow())
                || owed_ms.is_none() && !was_direct
            {
                continue;
            }
            // Where no page says so, a row that needed no time-out must have been written.
            let prompt = match new.has_timeout {
                true => version.recorded_since.min(floor).saturating_sub(lag.0),
                false => i64::MIN,
            };
            lower(
                &mut frontier.outlets,
                ids[index],
                (floor.saturating_sub(lag.1), prompt),
            );
            if was_direct {
                frontier
                    .closed
                    .insert(version.place, version.floor.saturating_sub(lag.1));
                frontier.until = frontier.until.max(version.floor);
            }
        }
    }
}

fn lower(outlets: &mut BTreeMap<u32, (i64, i64)>, id: u32, times: (i64, i64)) {
    let known = outlets.entry(id).or_insert(times);
    *known = (known.0.min(times.0), known.1.min(times.1));
}

/// The frontiers of completed edits, as far as they hold for all these states.
fn inherited(sources: &[&Predecessor]) -> Vec<Frontier> {
    let mut all = BTreeMap::new();
    for source in sources {
        for frontier in source
            .ledger
            .frontiers
            .iter()
            .filter(|it| it.epoch <= source.version.epoch)
        {
            let known = all
                .entry(frontier.epoch)
                .or_insert_with(|| frontier.clone());
            frontier
                .outlets
                .iter()
                .for_each(|(id, times)| lower(&mut known.outlets, *id, *times));
            frontier
                .fresh
                .iter()
                .for_each(|(place, offset)| add_fresh(&mut known.fresh, *place, *offset));
            known.links.extend(&frontier.links);
            known.until = known.until.max(frontier.until);
        }
    }
    all.into_values().collect()
}

/// What the tasks would do with these checkpoints. `None` if the state continues without a replay. `old` is the deployed
/// rule, which describes a state of an earlier format.
pub fn compare(setup: &Setup, checkpoints: &Checkpoints, old: Option<&Rule>) -> Option<Edit> {
    let (outline, deployed) = (setup.outline(), old.map(|rule| Outline::of(rule, &[])));
    let (_, first) = checkpoints.first_key_value()?;
    let settled = first
        .ledger
        .as_ref()
        .filter(|it| it.pending.is_none())
        .and(version_of(first));
    let stored = settled
        .map(|version| &version.outline)
        .or(deployed.as_ref());
    let is_same = match first.content {
        Some(content) => content == setup.content(),
        None => old.is_none_or(|old| old.plan().state_id == setup.config.rule.plan().state_id),
    };
    if is_same && stored.is_none_or(|stored| stored.has_history_for(&outline)) {
        return None;
    }
    let mut succession = Succession::of(setup, &outline, checkpoints, reset_epoch(checkpoints));
    let mut edit = match succession.predecessors.pop_first() {
        Some((_, first)) => first.edit,
        None => Edit::between(stored, &outline, Reuse::Nothing),
    };
    if let Some(cause) = interruption(setup, checkpoints) {
        let otherwise = Edit::between(stored, &outline, Reuse::Everything).operators;
        for (operator, _) in
            (edit.operators.iter_mut().zip(otherwise)).filter(|it| it.1.fate == Fate::Kept)
        {
            operator.fate = Fate::Rebuilt(cause);
        }
    }
    edit.inputs = succession.needs;
    Some(edit)
}
