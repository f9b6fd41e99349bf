//! Applies the blame policy to the outcomes of a batch.

use std::collections::{HashMap, HashSet};
use std::rc::Rc;
use std::sync::Arc;

use ottla_connect::data::RawRecord;
use ottla_connect_sdk::clients::http::RequestError;
use ottla_connect_sdk::sinks::blame::{
    Decision, Policy, Rejection, Streaks, Suspect, is_dominant, is_rare,
};

use crate::database::batch::{Batch, Line};
use crate::database::fault::Cause;
use crate::database::search::Outcome;

#[derive(Default)]
pub struct Verdict {
    /// The indexes of bad records, in order, with their errors.
    pub bad: Vec<(usize, String)>,
    /// By partition, the index of the first line that must wait.
    pub blocked: HashMap<u64, usize>,
    /// Why lines wait.
    pub reason: Option<RequestError>,
    /// Whether a partition waits at the same line as before.
    pub is_stuck: bool,
}

pub struct Judge {
    policy: Policy,
    hides_row_errors: bool,
    streaks: Streaks,
    /// The destinations that have rejected too many of the held lines.
    stopped: HashSet<String>,
}

fn destinations(lines: &[Line]) -> Vec<Rc<str>> {
    let runs = lines.chunk_by(|a, b| Arc::ptr_eq(&a.target, &b.target));
    runs.flat_map(|run| std::iter::repeat_n(run[0].target.destination().into(), run.len()))
        .collect()
}

/// Returns the length of the streak that a rejected line has reached.
fn count(streaks: &mut Streaks, destination: &str, outcome: &Outcome) -> usize {
    match outcome {
        Outcome::Rejected(_) => return streaks.rejected(destination),
        Outcome::Accepted => streaks.accepted(destination),
        Outcome::Untried => {}
    }
    0
}

/// While the lines that a partition has waited for get through, its other lines keep all their retries.
fn forgive(lines: &mut [Line], outcomes: &[Outcome]) {
    let mut moving = HashSet::new();
    for (line, outcome) in lines.iter_mut().zip(outcomes) {
        if *outcome == Outcome::Accepted && std::mem::take(&mut line.has_blocked) {
            moving.insert(line.partition);
        }
        if moving.contains(&line.partition) {
            line.retries = 0;
        }
    }
}

/// A field without a column is a stray one if it is rare among all waiting lines, and the newest of them lacks it.
pub fn find_strays(lines: &[Line], later: &[Line], outcomes: &mut [Outcome]) {
    let (mut by_table, mut same) = (HashMap::new(), HashMap::new());
    for line in lines.iter().chain(later) {
        let message = line.refusal.as_ref().map(|fault| &fault.message);
        let (count, newest) = by_table.entry(&line.target.table.name).or_insert((0, None));
        (*count, *newest) = (*count + 1, message);
        *same.entry(message).or_insert(0) += 1;
    }
    for (line, outcome) in lines.iter().zip(outcomes) {
        if let Outcome::Rejected(fault) = outcome
            && fault.cause == Cause::LostColumn
        {
            let (count, newest) = by_table[&line.target.table.name];
            let message = line.refusal.as_ref().map(|fault| &fault.message);
            if is_rare(same[&message], count) && newest != message {
                fault.cause = Cause::Record;
            }
        }
    }
}

impl Judge {
    pub fn new(policy: Policy, hides_row_errors: bool) -> Judge {
        Judge {
            policy,
            hides_row_errors,
            streaks: Streaks::default(),
            stopped: HashSet::new(),
        }
    }

    pub fn accepted(&mut self, batch: &Batch) {
        for target in batch.targets() {
            self.streaks.accepted(&target.destination());
        }
    }

    /// The rejected lines by index. All lines of a streak get its full length.
    fn rejections(
        &self,
        lines: &[Line],
        names: &[Rc<str>],
        outcomes: &[Outcome],
    ) -> Vec<(usize, Rejection)> {
        let (mut streaks, mut reached, mut same) =
            (self.streaks.clone(), Vec::new(), HashMap::new());
        let mut tried = HashMap::new();
        for (name, outcome) in names.iter().zip(outcomes) {
            *tried.entry(name).or_insert(0) += usize::from(*outcome != Outcome::Untried);
            reached.push(count(&mut streaks, name, outcome));
            if let Some(fault) = outcome.fault() {
                *same.entry((name, &fault.message)).or_insert(0) += 1;
            }
        }
        // Backwards, by destination: the length of the streak, and whether a later line is accepted.
        let mut later: HashMap<_, (usize, bool)> = HashMap::new();
        let mut rejections = Vec::new();
        for (index, (name, outcome)) in names.iter().zip(outcomes).enumerate().rev() {
            let (streak, is_accepting) = later.entry(name).or_default();
            if *outcome == Outcome::Accepted {
                (*streak, *is_accepting) = (0, true);
            }
            let Some(fault) = outcome.fault() else {
                continue;
            };
            *streak = reached[index].max(*streak);
            let waiting: usize = same[&(name, &fault.message)];
            let is_common = !is_rare(waiting, tried[name]);
            let suspect = match fault.cause {
                Cause::LostColumn | Cause::Table => Suspect::Destination,
                Cause::Reference | Cause::Taken => Suspect::Either,
                Cause::Record => Suspect::Record,
                _ if *is_accepting => Suspect::Record,
                _ => Suspect::Either,
            };
            let counts_all = is_dominant(waiting, tried[name])
                || is_common && matches!(fault.cause, Cause::Reference | Cause::NoColumn(_));
            let alike = if counts_all {
                waiting.max(*streak)
            } else {
                *streak
            };
            // A streak of exactly the limit is still skipped.
            let alike = alike - usize::from(fault.cause == Cause::Record);
            let retries = lines[index].retries;
            rejections.push((
                index,
                Rejection {
                    suspect,
                    retries,
                    alike,
                },
            ));
        }
        rejections.reverse();
        rejections
    }

    /// `is_partial`: other lines are held, which may be the parents of these or part of their streak. Such lines join
    /// them, and are judged at the next retry.
    pub fn judge(&mut self, lines: &mut [Line], outcomes: &[Outcome], is_partial: bool) -> Verdict {
        // A repair can take effect during a search, so what such a table has rejected before it gets another attempt.
        let mut repaired = HashSet::new();
        if !is_partial {
            repaired = std::mem::take(&mut self.stopped);
            forgive(lines, outcomes);
        }
        let (policy, names) = (self.policy, destinations(lines));
        let rejections = self.rejections(lines, &names, outcomes);
        let stops = rejections
            .iter()
            .filter(|(_, rejection)| policy.judge(*rejection) == Decision::Stop);
        let first_stop = stops.clone().next().map(|(index, _)| *index);
        let streaks = stops.filter(|(_, rejection)| rejection.suspect != Suspect::Destination);
        self.stopped
            .extend(streaks.map(|(index, _)| names[*index].to_string()));
        let mut verdict = Verdict::default();
        for (index, rejection) in rejections {
            let (line, fault) = (
                &mut lines[index],
                outcomes[index].fault().expect("it is rejected"),
            );
            let table = &line.target.table.name;
            let text = fault.text(table, self.hides_row_errors);
            let joins = is_partial && self.stopped.contains(&*names[index])
                || fault.cause == Cause::Reference && (is_partial || first_stop.is_some());
            let decision = policy.judge(rejection);
            line.retries += u32::from(decision == Decision::Retry && !joins);
            let is_first = !verdict.blocked.contains_key(&line.partition);
            let may_be_repaired =
                repaired.contains(&*names[index]) && !self.stopped.contains(&*names[index]);
            if decision == Decision::Skip && !joins && !may_be_repaired {
                verdict.bad.extend(is_first.then_some((index, text)));
                continue;
            }
            if is_first {
                verdict.blocked.insert(line.partition, index);
                verdict.is_stuck |= line.has_blocked;
                line.has_blocked |= !is_partial;
            }
            let RawRecord {
                topic,
                partition,
                offset,
                ..
            } = &*line.record;
            let error = RequestError::with_summary(text, fault.summary(table))
                .at(format!("offset {offset} of {topic}-{partition}"));
            if first_stop == Some(index) {
                verdict.reason =
                    Some(error.map(|text| policy.explain(&table.to_string(), rejection, text)));
            } else {
                verdict.reason.get_or_insert(error);
            }
        }
        for (index, line) in lines.iter().enumerate() {
            if !verdict.holds(index, line) {
                count(&mut self.streaks, &names[index], &outcomes[index]);
            }
        }
        verdict
    }
}

impl Verdict {
    pub fn holds(&self, index: usize, line: &Line) -> bool {
        self.blocked
            .get(&line.partition)
            .is_some_and(|first| index >= *first)
    }
}

#[cfg(test)]
mod tests {
    use ottla_connect::data::TimestampType;

    use super::*;
    use crate::database::batch::Target;
    use crate::database::config::Action;
    use crate::database::fault::Fault;
    use crate::database::sql::TableName;
    use crate::database::table::Table;

    /// One character for each line: `.` is accepted, `d` an accepted delete, and the others are causes. Capitals are
    /// in a second partition.
    fn line(kind: char) -> Line {
        let name = TableName {
            schema: None,
            name: "t".into(),
        };
        let table = Arc::new(Table {
            name,
            kind: "r".into(),
            takes_copy: true,
            columns: Vec::new(),
        });
        let action = if kind == 'd' {
            Action::Delete
        } else {
            Action::Upsert
        };
        let target = Target {
            table,
            action,
            columns: Vec::new(),
            keys: 0,
        };
        let record = RawRecord {
            topic: "t".into(),
            partition: 0,
            offset: 0,
            timestamp: None,
            timestamp_type: TimestampType::NoTimestamp,
            key: None,
            value: None,
            headers: Vec::new(),
        };
        Line::new(
            Arc::new(target),
            0..0,
            Arc::new(record),
            kind.is_uppercase().into(),
        )
    }

    fn outcome(kind: char) -> Outcome {
        let cause = match kind.to_ascii_lowercase() {
            'r' => Cause::Record,
            'u' => Cause::Unclear,
            'f' => Cause::Reference,
            'n' => Cause::NoColumn("x".into()),
            'l' => Cause::LostColumn,
            't' => Cause::Table,
            'q' => Cause::Taken,
            _ => return Outcome::Accepted,
        };
        Outcome::Rejected(Fault::own(cause.clone(), format!("{cause:?}")))
    }

    /// Spaces separate batches. `=` begins a retry of the same lines, and `+` a batch beside held lines. In the
    /// result, `x` is skipped and `h` held.
    fn fates(limit: usize, batches: &str) -> String {
        let (mut judge, mut lines) = (Judge::new(Policy { limit, retries: 1 }, false), Vec::new());
        let fates = batches.split(' ').map(|batch| {
            let kinds = batch.trim_start_matches(['=', '+']).chars();
            if !batch.starts_with('=') {
                lines = kinds.clone().map(line).collect();
            }
            let verdict = judge.judge(
                &mut lines,
                &Vec::from_iter(kinds.map(outcome)),
                batch.starts_with('+'),
            );
            assert_eq!(verdict.reason.is_none(), verdict.blocked.is_empty());
            String::from_iter(lines.iter().enumerate().map(|(index, line)| {
                match verdict.bad.iter().any(|(bad, _)| *bad == index) {
                    true => 'x',
                    false if verdict.holds(index, line) => 'h',
                    false => '.',
                }
            }))
        });
        Vec::from_iter(fates).join(" ")
    }

    #[test]
    fn a_rare_error_does_not_blame_the_table_however_large_the_batch() {
        let batch = |kind: &str| (kind.to_owned() + &".".repeat(50)).repeat(5);
        assert_eq!(fates(3, "l.. =l.. =l.."), "hhh hhh hhh");
        for (fitting, expected) in [(49, Cause::LostColumn), (50, Cause::Record)] {
            let mut outcomes = [outcome('l')];
            let refusal = outcomes[0].fault().cloned().map(Box::new);
            let later = Vec::from_iter((0..fitting).map(|_| line('.')));
            find_strays(
                &[Line {
                    refusal,
                    ..line('l')
                }],
                &later,
                &mut outcomes,
            );
            assert_eq!(outcomes[0].fault().unwrap().cause, expected);
        }
        assert!(fates(3, &format!("{0} ={0}", batch("f"))).ends_with(&batch("x")));
    }

    #[test]
    fn only_records_at_fault_are_skipped() {
        for (what, limit, batches, expected) in [
            ("scattered", 3, "rrr.rr.r", "xxx.xx.x"),
            ("most of a batch", 3, "rrr.rrr", "hhhhhhh"),
            (
                "a repair during a search",
                3,
                "rrrrr =rr... =r....",
                "hhhhh hhhhh x....",
            ),
            ("a unique value", 3, "q. =q.", "hh x."),
            ("a long streak", 3, "r.rrrr.", "x.hhhhh"),
            ("one at a time", 3, "r r r r =r =.", "x x x h h ."),
            ("deletes prove nothing", 3, "rrdrr", "hhhhh"),
            ("another partition joins a streak", 3, "rrrr +R", "hhhh h"),
            ("the table", 3, "t.R =t.R =t.R", "hhx hhx hhx"),
            ("no limit", 0, "t =t rrrrr", "h x xxxxx"),
            ("a trigger", 3, "u.u.u.u u =u", "x.x.x.h h x"),
            ("a broken trigger", 3, "uuu =uuu =uuu", "hhh hhh hhh"),
            ("a stray and a new field", 3, "n. n.n.n.", "x. hhhhhh"),
            ("an orphan", 3, "f. =f.", "hh x."),
            (
                "a stop uses no retry",
                3,
                "f.ff =f.ff =f... =f...",
                "hhhh hhhh hhhh x...",
            ),
            ("parents keep arriving", 3, "ff =.f =.f", "hh .h .x"),
            ("the parent may be held", 3, "Tf =Tf =Tf", "hh hh hh"),
        ] {
            assert_eq!(fates(limit, batches), expected, "{what}");
        }
    }
}
