//! A result, as a table for a person and as one JSON object for a program. Both come from the same
//! fields, so neither can know more than the other.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use serde::{Serialize, Serializer, ser::SerializeMap};
use serde_json::{Map, Value, json};

use crate::error::{LoadError, error_name};
use crate::flow::Span;
use crate::verify::Findings;

/// One figure. `name` is the JSON member and carries its unit last (`p99_ms`); `label` and `text`
/// are what the table shows.
pub struct Field {
    pub name: String,
    pub label: String,
    pub text: String,
    pub value: Value,
}

/// The result of one scenario.
pub struct Report {
    pub scenario: String,
    /// Ended early by Ctrl-C or SIGTERM: the figures cover the time until then.
    pub interrupted: bool,
    /// What the figures cover, if that is not the whole run.
    pub span: Option<Span>,
    /// The command line, for who wants the same again.
    pub invocation: Option<String>,
    /// What is wrong with the records that were read back.
    pub problem: Option<String>,
    /// What could not be measured, and why.
    pub missing: Option<String>,
    fields: Vec<Field>,
    pub notes: Vec<String>,
    /// Figures over time, by column. Of those who are compared: each one's, by name.
    pub series: Option<Value>,
    /// Latency by quantile, for each flow. Of those who are compared: each one's, by name.
    pub curves: Map<String, Value>,
    /// Scenarios that ran together.
    pub parts: Vec<Report>,
    /// Its table is on the terminal already.
    pub printed: bool,
}

impl Report {
    pub fn new(scenario: &str) -> Self {
        Report {
            scenario: scenario.to_string(),
            interrupted: false,
            span: None,
            invocation: None,
            problem: None,
            missing: None,
            fields: Vec::new(),
            notes: Vec::new(),
            series: None,
            curves: Map::new(),
            parts: Vec::new(),
            printed: false,
        }
    }

    /// A figure that is measured: `decimals` shown in the table, six of them in the JSON.
    pub fn number(&mut self, name: &str, label: &str, value: f64, decimals: usize, unit: &str) {
        let text = format!("{} {unit}", grouped(value, decimals));
        let rounded = (value * 1e6).round() / 1e6;
        self.value(name, label, text.trim_end(), json!(rounded));
    }

    pub fn count(&mut self, name: &str, label: &str, value: u64) {
        self.value(name, label, grouped(value as f64, 0), json!(value));
    }

    pub fn text(&mut self, name: &str, label: &str, value: impl Into<String>) {
        let value = value.into();
        self.value(name, label, value.clone(), json!(value));
    }

    pub fn value(&mut self, name: &str, label: &str, text: impl Into<String>, value: Value) {
        self.fields.push(Field {
            name: name.into(),
            label: label.into(),
            text: text.into(),
            value,
        });
    }

    /// How often each error code came.
    pub fn errors(&mut self, name: &str, label: &str, errors: &BTreeMap<i16, u64>) {
        let named: BTreeMap<String, u64> = errors
            .iter()
            .map(|(code, count)| (error_name(*code), *count))
            .collect();
        let words = named
            .iter()
            .map(|(name, count)| format!("{name} {}", grouped(*count as f64, 0)));
        let shown = match errors.is_empty() {
            true => "none".to_string(),
            false => words.collect::<Vec<_>>().join(", "),
        };
        self.value(name, label, shown, json!(named));
    }

    /// A sentence about how far the figures can be trusted.
    pub fn note(&mut self, note: impl Into<String>) {
        self.notes.push(note.into());
    }

    pub fn curve(&mut self, name: &str, curve: Value) {
        self.curves.insert(name.to_string(), curve);
    }

    /// What reading back found: all that is wrong is counted by name.
    pub fn findings(&mut self, findings: &Findings) {
        self.problem = findings.problem();
        let compressed = findings.compressed_batches;
        let batches = findings.batches - findings.foreign_batches - compressed;
        match &self.problem {
            Some(problem) => {
                let shown = format!("NO: {problem}");
                self.value("verified", "verified", shown, json!(false));
            }
            None if compressed > 0 => self.unverified("cannot verify compressed records"),
            None => {
                let shown = format!("yes, {} batches", grouped(batches as f64, 0));
                self.value("verified", "verified", shown, json!(true));
            }
        }
        let value = json!(batches);
        self.value("verified_batches", "", "", value);
        for (name, count, _) in findings.problems() {
            self.value(name, "", "", json!(count));
        }
        if compressed > 0 {
            self.note(format!(
                "{compressed} batches are compressed: their records are counted by the batches' headers, their \
                 bytes as they are stored. The topic's compression.type=producer leaves the harness's own as they are"
            ));
        }
        if findings.foreign_batches > 0 {
            self.note(format!(
                "{} batches of other producers were in the topic meanwhile",
                findings.foreign_batches
            ));
        }
    }

    /// Nobody knows whether the records are there.
    pub fn unverified(&mut self, why: &str) {
        let shown = format!("no ({why})");
        self.value("verified", "verified", shown, Value::Null);
    }

    /// Whether somebody has looked, and all was right.
    pub fn is_verified(&self) -> bool {
        let mut fields = self.fields.iter();
        fields.any(|field| field.name == "verified" && field.value == json!(true))
    }

    /// The figures cover the time until this happened.
    pub fn fail(&mut self, error: &LoadError) {
        self.note(format!("ended early: {error}"));
        self.missing = Some(error.to_string());
    }

    /// Numbers by name.
    pub fn numbers(&self) -> impl Iterator<Item = (&str, f64)> {
        let fields = self.fields.iter();
        fields.filter_map(|field| Some((field.name.as_str(), field.value.as_f64()?)))
    }

    pub fn field(&self, name: &str) -> Option<&Field> {
        self.fields.iter().find(|field| field.name == name)
    }

    /// Fields that people see.
    pub fn shown(&self) -> impl Iterator<Item = &Field> {
        self.fields.iter().filter(|field| !field.text.is_empty())
    }

    /// Names of those who are compared, if that is what this is.
    pub fn columns(&self) -> Option<Vec<&str>> {
        let columns = self.field("columns")?;
        Some(
            columns
                .value
                .as_array()?
                .iter()
                .filter_map(Value::as_str)
                .collect(),
        )
    }

    /// What is wrong with this or any part of it.
    pub fn first_problem(&self) -> Option<&str> {
        let parts = self.parts.iter().find_map(Report::first_problem);
        self.problem.as_deref().or(parts)
    }

    /// What could not be measured in this or any part of it.
    pub fn first_missing(&self) -> Option<&str> {
        let parts = self.parts.iter().find_map(Report::first_missing);
        self.missing.as_deref().or(parts)
    }

    /// The same in an earlier run, if it had such a part: the one in this place, or another of this name.
    pub fn earlier<'a>(&self, place: usize, against: &'a Value) -> Option<&'a Value> {
        let parts = against.get("parts")?.as_array()?;
        let same = |part: &&Value| part["scenario"] == self.scenario;
        let there = parts.get(place).filter(same);
        there.or_else(|| parts.iter().find(same))
    }

    /// `against` is the JSON of an earlier run: how far each figure is from its own stands beside.
    pub fn table(&self, against: Option<&Value>) -> String {
        let beside = |field: &Field| change(&field.value, against?.get(&field.name)?);
        let shown: Vec<_> = self.shown().map(|field| (field, beside(field))).collect();
        let labels = shown.iter().map(|(field, _)| field.label.len());
        let label_width = labels.max().unwrap_or(0);
        let changed = shown.iter().filter(|(_, change)| change.is_some());
        let text_width = changed.map(|(field, _)| field.text.len()).max();
        let text_width = text_width.unwrap_or(0);
        let mut out = self.scenario.to_string();
        out.push_str(if self.interrupted {
            " (interrupted: the result so far)\n"
        } else {
            "\n"
        });
        for (Field { label, text, .. }, change) in shown {
            let _ = match change {
                Some(change) => {
                    writeln!(out, "  {label:label_width$}  {text:text_width$}  {change}")
                }
                None => writeln!(out, "  {label:label_width$}  {text}"),
            };
        }
        for note in &self.notes {
            let _ = writeln!(out, "  note: {note}");
        }
        let parts = self.parts.iter().enumerate();
        for (i, part) in parts.filter(|(_, part)| !part.printed) {
            let earlier = against.and_then(|json| part.earlier(i, json));
            out += &part.table(earlier);
            if against.is_some() && earlier.is_none() {
                out += "  note: the run of --against has no such part\n";
            }
        }
        out
    }
}

/// How far a figure is from an earlier run's; of those who are compared, each one's median.
fn change(now: &Value, earlier: &Value) -> Option<String> {
    if let (Some(now), Some(earlier)) = (now.as_f64(), earlier.as_f64()) {
        let percent = (now / earlier - 1.0) * 100.0;
        let decimals = if earlier.abs() < 100.0 { 3 } else { 0 };
        let shown = || format!("{percent:>+7.1}% of {}", grouped(earlier, decimals));
        return (earlier != 0.0).then(shown);
    }
    let each = now.as_object()?.iter().filter_map(|(name, figure)| {
        let change = change(figure.get("median")?, earlier.get(name)?.get("median")?)?;
        Some(format!("{name} {}", change.trim_start()))
    });
    let each = each.collect::<Vec<_>>().join(", ");
    (!each.is_empty()).then_some(each)
}

/// Members keep the order of the table.
impl Serialize for Report {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("scenario", &self.scenario)?;
        map.serialize_entry("interrupted", &self.interrupted)?;
        if let Some(invocation) = &self.invocation {
            map.serialize_entry("invocation", invocation)?;
        }
        for field in &self.fields {
            map.serialize_entry(&field.name, &field.value)?;
        }
        map.serialize_entry("notes", &self.notes)?;
        if let Some(series) = &self.series {
            map.serialize_entry("series", series)?;
        }
        if !self.curves.is_empty() {
            map.serialize_entry("latency_curves", &self.curves)?;
        }
        if !self.parts.is_empty() {
            map.serialize_entry("parts", &self.parts)?;
        }
        map.end()
    }
}

/// 1234567.8 as "1,234,567.8".
pub fn grouped(value: f64, decimals: usize) -> String {
    let plain = format!("{value:.decimals$}");
    let (whole, rest) = plain.split_at(plain.find('.').unwrap_or(plain.len()));
    let (sign, digits) = whole
        .strip_prefix('-')
        .map_or(("", whole), |digits| ("-", digits));
    if !digits.bytes().all(|digit| digit.is_ascii_digit()) {
        return plain;
    }
    let mut out = String::from(sign);
    for (i, digit) in digits.chars().enumerate() {
        if i > 0 && (digits.len() - i).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out + rest
}

/// Three digits or so.
pub fn brief(value: f64) -> String {
    let decimals = match value.abs() {
        0.0 => 0,
        less if less < 1.0 => 3,
        less if less < 10.0 => 2,
        less if less < 100.0 => 1,
        _ => 0,
    };
    grouped(value, decimals)
}

/// The middle of the values, or the mean of the two in the middle. Zero of nothing.
pub fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    match sorted.len() {
        0 => 0.0,
        n if n % 2 == 1 => sorted[n / 2],
        n => (sorted[n / 2 - 1] + sorted[n / 2]) / 2.0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_thousands() {
        assert_eq!(grouped(0.0, 0), "0");
        assert_eq!(grouped(999.94, 1), "999.9");
        assert_eq!(grouped(1000.0, 0), "1,000");
        assert_eq!(grouped(-1234567.891, 2), "-1,234,567.89");
        assert_eq!(grouped(f64::NAN, 1), "NaN");
    }

    #[test]
    fn median_of_odd_and_even() {
        assert_eq!(median(&[3.0, 1.0, 2.0]), 2.0);
        assert_eq!(median(&[4.0, 1.0, 2.0, 3.0]), 2.5);
        assert_eq!(median(&[]), 0.0);
    }

    #[test]
    fn table_and_json_hold_the_same_fields() {
        let mut report = Report::new("produce");
        report.number("mb_per_s", "throughput", 1250.0, 1, "MB/s");
        report.count("records", "records", 1000);
        report.note("careful");
        let table = report.table(None);
        assert!(table.contains("throughput  1,250.0 MB/s"), "{table}");
        assert!(table.contains("records     1,000"), "{table}");
        assert!(table.contains("note: careful"), "{table}");
        assert_eq!(
            serde_json::to_string(&report).unwrap(),
            r#"{"scenario":"produce","interrupted":false,"mb_per_s":1250.0,"records":1000,"notes":["careful"]}"#
        );
        let table = report.table(Some(&json!({"mb_per_s": 1000.0, "records": 0})));
        assert!(
            table.contains("1,250.0 MB/s    +25.0% of 1,000\n"),
            "{table}"
        );
        assert!(table.contains("records     1,000\n"), "{table}");
    }

    #[test]
    fn medians_stand_beside_those_of_an_earlier_comparison() {
        let compared = |kafka: f64| {
            let mut row = Report::new("produce, 1 broker");
            row.value("columns", "", "names", json!(["kafka"]));
            let medians = json!({"kafka": {"median": kafka, "runs": [kafka]}});
            row.value("mb_per_s", "mb_per_s", "medians", medians);
            row
        };
        let mut whole = Report::new("compare");
        whole.parts.push(compared(50.0));
        let mut earlier = Report::new("compare");
        earlier.parts.extend([Report::new("floor"), compared(40.0)]);
        let earlier = serde_json::to_value(&earlier).unwrap();
        let table = whole.table(Some(&earlier));
        assert!(
            table.contains("medians  kafka +25.0% of 40.000\n"),
            "{table}"
        );
        assert!(!table.contains("no such part"), "{table}");
        let table = whole.table(Some(&json!({"mb_per_s": 40.0})));
        assert!(table.contains("has no such part"), "{table}");
    }

    #[test]
    fn what_is_wrong_is_named() {
        let mut report = Report::new("produce");
        report.findings(&Findings {
            batches: 9,
            lost_batches: 2,
            ..Findings::default()
        });
        assert!(
            report
                .table(None)
                .contains("NO: 2 acknowledged batches are lost")
        );
        let json = serde_json::to_value(&report).unwrap();
        assert_eq!(
            (&json["verified"], &json["lost_batches"]),
            (&json!(false), &json!(2))
        );
        assert_eq!(json["duplicate_batches"], json!(0));
        let mut whole = Report {
            parts: vec![report],
            ..Report::new("file")
        };
        assert!(whole.first_problem().is_some());
        assert!(whole.table(None).contains("are lost"));
        whole.parts[0].printed = true;
        assert!(!whole.table(None).contains("are lost"));
    }
}
