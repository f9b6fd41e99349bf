//! Medians of several contenders, and their ratios.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use super::Comparison;
use super::broker::Contender;
use super::figures::{Better, better, label};
use super::round::{Measured, SHARE_OF_QUOTA};
use crate::args::Protocol;
use crate::error::LoadError;
use crate::report::{Report, grouped, median};

/// A contender is marked as better only if it leads by this share.
const LEAD_MIN: f64 = 0.02;

/// One contender in one row: what its rounds came to, and what went wrong in the end.
#[derive(Default)]
pub struct Account {
    pub name: String,
    pub rounds: Vec<Measured>,
    pub failure: Option<Failure>,
}

pub struct Failure {
    /// The records were not those that were acknowledged.
    pub not_verified: bool,
    pub what: String,
}

impl Failure {
    /// `left` names what was kept for inspection.
    pub fn new(error: &LoadError, left: &str) -> Failure {
        Failure {
            not_verified: matches!(error, LoadError::NotVerified(_)),
            what: format!("{error} (see {left})"),
        }
    }
}

impl Account {
    pub fn of(contender: &Contender) -> Account {
        Account {
            name: contender.name.clone(),
            ..Account::default()
        }
    }

    /// Each round that has the figure. Who has lost a record has none at all: none of its others was worth more.
    fn having(&self, figure: &str) -> Vec<(f64, &Measured)> {
        if self.failure.as_ref().is_some_and(|f| f.not_verified) {
            return Vec::new();
        }
        let value = |round: &Measured| {
            let named = round.figures.iter().find(|(name, _)| name == figure);
            named.map(|(_, value)| *value)
        };
        let rounds = self.rounds.iter();
        rounds
            .filter_map(|round| Some((value(round)?, round)))
            .collect()
    }

    fn values(&self, figure: &str) -> Vec<f64> {
        let rounds = self.having(figure).into_iter();
        rounds.map(|(value, _)| value).collect()
    }

    /// The round that stands for all of them in charts.
    fn median_round(&self, figure: &str) -> Option<&Measured> {
        let mut rounds = self.having(figure);
        rounds.sort_by(|(a, _), (b, _)| a.total_cmp(b));
        rounds.get(rounds.len() / 2).map(|(_, round)| *round)
    }

    /// Each note once, whatever the figures in it, and in how many of the rounds it came.
    fn notes(&self) -> Vec<String> {
        let mut seen: BTreeMap<String, (usize, &str)> = BTreeMap::new();
        for note in self.rounds.iter().flat_map(|round| &round.notes) {
            let words = note.replace(|c: char| c.is_ascii_digit() || ".,".contains(c), "");
            seen.entry(words).or_insert((0, note.as_str())).0 += 1;
        }
        let (name, of) = (&self.name, self.rounds.len());
        let each = seen.into_values();
        each.map(|(times, note)| format!("{name}, {times} of {of} runs: {note}"))
            .collect()
    }
}

impl Comparison<'_> {
    pub fn title(&self) -> String {
        let title = format!("{}, {}", self.row.name, brokers(self.brokers));
        match self.client {
            Some(client) => format!("{title}, {client}"),
            None => title,
        }
    }

    /// One line per figure: the median of each contender and the last one's share of the others'.
    pub fn report(&self, accounts: &[Account]) -> Report {
        let mut report = Report::new(&self.title());
        let (args, mut options) = (self.args, Vec::new());
        if args.security != Protocol::Plaintext {
            options.push(format!("over {}", args.security.name()));
        }
        options.extend(args.acls.map(|count| format!("with {count} ACLs")));
        options.extend(
            args.quota_bytes
                .map(|bytes| format!("with a quota of {bytes} bytes/s")),
        );
        options.extend_from_slice(self.options);
        let options = options.join(" ");
        report.text("what", "", format!("{} {options}", self.row.what).trim());
        let names: Vec<&str> = accounts.iter().map(|account| &account.name[..]).collect();
        add_columns(&mut report, &names);
        for figure in self.figures() {
            let values = accounts
                .iter()
                .map(|account| (&account.name[..], account.values(&figure)));
            let (text, json) = line(&values.collect::<Vec<_>>(), better(&figure));
            report.value(&figure, label(&figure), text, json);
        }
        if !self.row.floor.is_empty() {
            for (name, value) in self.floor.under(self.row.floor) {
                report.number(name, label(name), value, 3, "");
            }
        }
        self.add_charts(&mut report, accounts);
        for account in accounts {
            account
                .notes()
                .into_iter()
                .for_each(|note| report.note(note));
            let (name, done, runs) = (&account.name, account.rounds.len(), self.args.runs);
            if 0 < done && done < runs {
                report.note(format!("{name}: the medians are of {done} of {runs} runs"));
            }
            let Some(failure) = &account.failure else {
                continue;
            };
            let what = format!("{name}: {}", failure.what);
            report.note(what.clone());
            match failure.not_verified {
                true => report.problem = Some(what),
                false => report.missing = Some(what),
            }
        }
        report
    }

    /// Series and latency curves of each contender, by its name.
    fn add_charts(&self, report: &mut Report, accounts: &[Account]) {
        let mut all = Map::new();
        for account in accounts {
            let first = self.row.figures.first();
            let Some(round) = first.and_then(|figure| account.median_round(figure)) else {
                continue;
            };
            if let Some(series) = &round.series {
                all.insert(account.name.clone(), series.clone());
            }
            if !round.curves.is_empty() {
                report.curve(&account.name, Value::Object(round.curves.clone()));
            }
        }
        report.series = (!all.is_empty()).then_some(Value::Object(all));
    }

    /// All that the row has, whether anybody came so far or not.
    pub fn figures(&self) -> Vec<String> {
        let mut figures = vec!["start_ms".to_string()];
        for figure in self.row.figures {
            figures.push(figure.to_string());
            if self.row.floor == *figure {
                let related = self.floor.beside(figure, 0.0, self.replicas());
                figures.extend(related.into_iter().map(|(name, _)| name));
            }
        }
        figures.extend(self.args.quota_bytes.map(|_| SHARE_OF_QUOTA.to_string()));
        figures.extend(self.client.map(|_| "jit_cores".to_string()));
        figures
    }
}

pub fn brokers(count: usize) -> String {
    format!("{count} broker{}", if count == 1 { "" } else { "s" })
}

/// The heads of the columns that `line` fills.
pub fn add_columns(report: &mut Report, names: &[&str]) {
    let mut heads: String = names.iter().map(|name| format!("{name:>14}")).collect();
    if names.len() > 1 {
        heads += &format!("{:>10}", "ratio").repeat(names.len() - 1);
        heads += "  better";
    }
    report.value("columns", "", heads, json!(names));
}

/// The contender that is clearly ahead of all others that have a value.
fn winner<'a>(medians: &[(&'a str, Option<f64>)], better: Better) -> Option<&'a str> {
    let sign = match better {
        Better::Higher => -1.0,
        Better::Lower => 1.0,
        Better::Neither => return None,
    };
    let costs = medians
        .iter()
        .filter_map(|(name, middle)| Some((*name, sign * (*middle)?)));
    let mut costs: Vec<(&str, f64)> = costs.collect();
    costs.sort_by(|a, b| a.1.total_cmp(&b.1));
    let [(name, best), (_, next), ..] = costs[..] else {
        return None;
    };
    (next - best > LEAD_MIN * next.abs()).then_some(name)
}

/// `-` for who has no value.
fn line(values: &[(&str, Vec<f64>)], better: Better) -> (String, Value) {
    let (mut text, mut members, mut medians) = (String::new(), Map::new(), Vec::new());
    for (contender, values) in values {
        let middle = (!values.is_empty()).then(|| median(values));
        let shown = middle.map_or("-".into(), |middle| {
            grouped(middle, if middle.abs() < 10.0 { 3 } else { 1 })
        });
        text += &format!("{shown:>14}");
        let both = json!({"median": middle, "runs": values});
        members.insert(contender.to_string(), both);
        medians.push((*contender, middle));
    }
    let (last, others) = medians.split_last().expect("somebody was measured");
    for (contender, middle) in others {
        let ratio = last.1.zip(middle.filter(|middle| *middle != 0.0));
        let ratio = ratio.map(|(last, middle)| last / middle);
        text += &ratio.map_or(format!("{:>10}", "-"), |ratio| format!("{ratio:>9.2}x"));
        members.insert(format!("{}_over_{contender}", last.0), json!(ratio));
    }
    if let Some(name) = winner(&medians, better) {
        text += &format!("  {name}");
        members.insert("better".into(), json!(name));
    }
    (text, Value::Object(members))
}

#[cfg(test)]
mod tests {
    use super::super::tests::comparison;
    use super::*;

    #[test]
    fn a_line_has_medians_and_their_ratios() {
        let (text, json) = line(
            &[
                ("kafka", vec![2.0, 4.0, 3.0]),
                ("ottla", vec![1.5, 1.5, 9.0]),
            ],
            Better::Lower,
        );
        assert_eq!(
            text,
            format!("{:>14}{:>14}{:>10}  ottla", "3.000", "1.500", "0.50x")
        );
        assert_eq!(
            json["kafka"],
            json!({"median": 3.0, "runs": [2.0, 4.0, 3.0]})
        );
        assert_eq!(json["ottla_over_kafka"], json!(0.5));
        let (text, _) = line(&[("kafka", vec![1234.0])], Better::Lower);
        assert_eq!(text, format!("{:>14}", "1,234.0"));
    }

    #[test]
    fn only_a_clear_lead_is_marked() {
        let of = |a, b, better| winner(&[("a", a), ("b", b)], better);
        assert_eq!(of(Some(1.0), Some(2.0), Better::Higher), Some("b"));
        assert_eq!(of(Some(-1.0), Some(2.0), Better::Lower), Some("a"));
        assert_eq!(of(Some(1.0), Some(2.0), Better::Neither), None);
        assert_eq!(of(Some(100.0), Some(101.0), Better::Higher), None);
        assert_eq!(of(None, Some(2.0), Better::Higher), None);
    }

    fn account(name: &str, values: &[f64], failure: Option<bool>) -> Account {
        let round = |value: &f64| Measured {
            figures: vec![("mb_per_s".into(), *value)],
            notes: vec![format!("{value} cores were busy")],
            series: Some(json!({"mb_per_s": [value]})),
            curves: Map::new(),
        };
        Account {
            name: name.into(),
            rounds: values.iter().map(round).collect(),
            failure: failure.map(|not_verified| Failure {
                not_verified,
                what: "went wrong".into(),
            }),
        }
    }

    #[test]
    fn who_did_not_verify_has_no_figures() {
        comparison("produce", |comparison| {
            let liar = account("kafka", &[900.0, 900.0], Some(true));
            let report = comparison.report(&[liar, account("ottla", &[200.0, 300.0], None)]);
            let table = report.table(None);
            assert!(!table.contains("900.0 "), "{table}");
            let expected = format!("{:>14}{:>14}{:>10}\n", "-", "250.0", "-");
            assert!(table.contains(&expected), "{table}");
            let json = serde_json::to_value(&report).unwrap();
            assert_eq!(
                json["mb_per_s"]["kafka"],
                json!({"median": null, "runs": []})
            );
            assert_eq!(json["mb_per_s"]["ottla_over_kafka"], json!(null));
            assert_eq!(report.first_problem(), Some("kafka: went wrong"));
            assert_eq!(report.first_missing(), None);
        });
    }

    #[test]
    fn who_failed_later_keeps_what_was_measured() {
        comparison("produce", |comparison| {
            let late = account("kafka", &[100.0], Some(false));
            let never = account("ottla", &[], Some(false));
            let report = comparison.report(&[late, never]);
            let table = report.table(None);
            let expected = format!("{:>14}{:>14}{:>10}\n", "100.0", "-", "-");
            assert!(table.contains(&expected), "{table}");
            assert_eq!(report.first_problem(), None);
            assert_eq!(report.first_missing(), Some("ottla: went wrong"));
        });
    }

    #[test]
    fn charts_are_those_of_the_median_run() {
        comparison("produce", |comparison| {
            let kafka = account("kafka", &[9.0, 1.0, 3.0], None);
            let liar = account("ottla", &[5.0], Some(true));
            let report = comparison.report(&[kafka, liar]);
            assert_eq!(report.series, Some(json!({"kafka": {"mb_per_s": [3.0]}})));
        });
    }

    #[test]
    fn notes_come_once_with_how_often() {
        let notes = account("ottla", &[1.9, 2.0], None).notes();
        assert_eq!(notes, ["ottla, 2 of 2 runs: 1.9 cores were busy"]);
    }
}
