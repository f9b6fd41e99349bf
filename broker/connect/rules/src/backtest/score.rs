//! Precision and recall.
//!
//! A row *covers* the record that triggered it or, for a window, the records that it aggregates. Precision is the
//! share of rows that cover a record with a true label. Recall is the share of such records that a row covers.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use ottla_sql::engine::{Origin, Output, Rule};
use ottla_sql::plan::{Stage, WindowKind};
use ottla_sql::value::Datum;
use serde::Serialize;

use super::curve::{Curve, NO_SCORE, Scores, share};

/// Fewer pending records than this are not worth a sweep.
const SWEEP_MIN: usize = 1024;

/// The meaning of a label, or `None` if it is empty.
pub fn parse_label(value: &Datum) -> Result<Option<bool>, String> {
    if let Datum::Boolean(label) = value {
        return Ok(Some(*label));
    }
    let text = value.to_string().trim().to_ascii_lowercase();
    match (text.as_str(), text.parse::<f64>()) {
        _ if value.is_null() || text.is_empty() => Ok(None),
        ("true" | "t" | "yes" | "y", _) | (_, Ok(1.0)) => Ok(Some(true)),
        ("false" | "f" | "no" | "n", _) | (_, Ok(0.0)) => Ok(Some(false)),
        _ => Err(format!(
            "{} is not a label; expected 1 or 0, true or false, yes or no",
            value.excerpt()
        )),
    }
}

/// What precision and recall are computed from.
#[derive(Clone, Copy, Default, Serialize)]
pub struct Labels {
    /// Records with a true label, and those of them that a row covers.
    positives: u64,
    covered: u64,
    unlabelled: u64,
    /// Rows that cover such a record.
    true_rows: u64,
}

#[derive(Default)]
pub struct Score {
    pub labels: Labels,
    open_rows: BTreeSet<(i64, Origin)>,
    /// For a flow, the records with a true label.
    last_records: HashMap<Origin, Positives>,
    /// By key, the records with a true label whose windows may still be open.
    pending: HashMap<Vec<u8>, Pending>,
    /// An upper bound of the entries in `pending`, and the number that starts the next sweep.
    entries: usize,
    sweep_at: usize,
    scores: Scores,
}

/// Records with a true label that the same rows cover.
#[derive(Default)]
struct Positives {
    count: u64,
    /// The highest score of those rows so far.
    highest: Option<f64>,
}

impl Positives {
    const ONE: Positives = Positives {
        count: 1,
        highest: None,
    };
}

struct Pending {
    /// By event time.
    positives: BTreeMap<i64, Positives>,
    /// The latest time of any event of the key since.
    latest: i64,
}

impl Score {
    /// Counts a record that is not bad, even if it is filtered or late.
    pub fn count(&mut self, label: Option<bool>) {
        self.labels.positives += u64::from(label == Some(true));
        self.labels.unlabelled += u64::from(label.is_none());
    }

    /// A record with a true label can trigger a row of its own, until the watermark passes it.
    pub fn awaits_row(&mut self, time: i64, origin: Origin) {
        self.open_rows.insert((time, origin));
    }

    /// A record with a true label can be the latest one of a flow's rows.
    pub fn ends_rows(&mut self, origin: Origin) {
        self.last_records.insert(origin, Positives::ONE);
    }

    /// An event has entered its windows.
    pub fn entered(&mut self, key: &[u8], time: i64, is_positive: bool) {
        if is_positive && !self.pending.contains_key(key) {
            let pending = Pending {
                positives: BTreeMap::new(),
                latest: time,
            };
            self.pending.insert(key.to_vec(), pending);
        }
        if let Some(pending) = self.pending.get_mut(key) {
            pending.latest = pending.latest.max(time);
            if is_positive {
                pending.positives.entry(time).or_default().count += 1;
                self.entries += 1;
            }
        }
    }

    /// A record or a window has produced a row. Returns whether it covers a record with a true label.
    pub fn closed(&mut self, output: &Output, score: Option<f64>) -> bool {
        let mut is_true = false;
        let mut cover = |positives: &mut Positives| {
            is_true = true;
            if positives.highest.is_none() {
                self.labels.covered += positives.count;
            }
            let highest = positives.highest.get_or_insert(NO_SCORE);
            if let Some(score) = score.filter(|score| *score > *highest) {
                self.scores
                    .raise(positives.count, std::mem::replace(highest, score), score);
            }
        };
        if self.open_rows.remove(&(output.time, output.origin)) {
            let mut record = Positives::ONE;
            cover(&mut record);
        }
        if let Some(record) = self.last_records.get_mut(&output.origin) {
            cover(record);
        }
        let pending = self.pending.get_mut(&output.group);
        if let (Some(pending), Some((start, end))) = (pending, output.window) {
            for (_, positives) in pending.positives.range_mut(start..end) {
                cover(positives);
            }
        }
        self.labels.true_rows += u64::from(is_true);
        if let Some(score) = score {
            self.scores.add_row(score, is_true);
        }
        is_true
    }

    pub fn curve(self, column: &str) -> Curve {
        self.scores.curve(column, self.labels.positives)
    }

    /// Forgets records whose windows have all closed.
    pub fn sweep(&mut self, rule: &Rule, watermark: i64) {
        while self
            .open_rows
            .first()
            .is_some_and(|(time, _)| *time < watermark)
        {
            self.open_rows.pop_first();
        }
        if self.entries < self.sweep_at.max(SWEEP_MIN) {
            return;
        }
        let plan = rule.plan();
        let is_session = matches!(&plan.stage, Some(Stage::Window(window))
            if matches!(window.kind, WindowKind::Session { .. }));
        let horizon = watermark
            .saturating_sub(plan.history.millis)
            .saturating_sub(rule.settings().lateness_ms);
        self.pending.retain(|_, pending| {
            // A session stays open for as long as its key has events.
            if !is_session {
                pending.positives = pending.positives.split_off(&horizon);
            }
            pending.latest >= horizon && !pending.positives.is_empty()
        });
        self.entries = self.pending.values().map(|p| p.positives.len()).sum();
        self.sweep_at = 2 * self.entries;
    }
}

impl Labels {
    pub(super) fn report(&self, rows: u64) -> String {
        let mut text = format!(
            "precision {} ({} of {rows} rows)\nrecall {} ({} of {} records labelled true)",
            share(self.true_rows, rows),
            self.true_rows,
            share(self.covered, self.positives),
            self.covered,
            self.positives,
        );
        if self.unlabelled > 0 {
            text += &format!("\nempty labels, counted as false: {}", self.unlabelled);
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_is_a_truth_value_in_any_usual_spelling() {
        for (texts, expected) in [
            ("1,1.0,true,TRUE,t, Yes ,Y", Ok(Some(true))),
            ("0,0.0,false,F,No,n", Ok(Some(false))),
            (", ", Ok(None)),
            ("2,-1,0.5,maybe,null,NaN", Err(())),
        ] {
            for text in texts.split(',') {
                let label = parse_label(&Datum::text(text));
                assert_eq!(label.map_err(drop), expected, "{text:?}");
            }
        }
        assert_eq!(parse_label(&Datum::Null), Ok(None));
        assert_eq!(parse_label(&Datum::Integer(1)), Ok(Some(true)));
    }
}
