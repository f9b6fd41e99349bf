//! What a command found, as text and as JSON.

use std::collections::BTreeMap;
use std::fmt::{Display, Write};

use serde_json::{Map, Value, json};

use super::cluster::{Failure, Partition};
use super::groups::OFFSETS_TOPIC;

/// How many names a line of text lists. JSON has them all.
const NAMES_SHOWN: usize = 5;

/// The most serious first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    Difference,
    NotChecked,
    Note,
}

impl Severity {
    fn name(self) -> &'static str {
        match self {
            Severity::Difference => "difference",
            Severity::NotChecked => "not_checked",
            Severity::Note => "note",
        }
    }
}

#[derive(Clone, Debug)]
pub struct Finding {
    pub severity: Severity,
    /// A stable identifier for scripts.
    pub kind: &'static str,
    pub message: String,
    action: String,
    pub details: Map<String, Value>,
}

impl Finding {
    pub fn new(severity: Severity, kind: &'static str, message: impl Into<String>) -> Finding {
        Finding {
            severity,
            kind,
            message: message.into(),
            action: String::new(),
            details: Map::new(),
        }
    }

    pub fn difference(kind: &'static str, message: impl Into<String>) -> Finding {
        Finding::new(Severity::Difference, kind, message)
    }

    pub fn note(kind: &'static str, message: impl Into<String>) -> Finding {
        Finding::new(Severity::Note, kind, message)
    }

    /// `what` could not be read. `permission` is the ACL that reading it takes.
    pub fn failed(
        kind: &'static str,
        what: impl Display,
        failure: &Failure,
        permission: &str,
    ) -> Finding {
        let finding = Finding::new(
            Severity::NotChecked,
            kind,
            format!("cannot read {what}: {failure}"),
        );
        match failure {
            Failure::Denied(_) => finding.action(format!("Grant {permission}.")),
            Failure::Transient(_) | Failure::OutOfRange => finding.action("Run the command again."),
            Failure::Unsupported(_) | Failure::Fatal(_) => finding,
        }
    }

    /// A list of `what` (topics or groups) may be incomplete.
    pub fn hidden(what: &'static str, side: &str) -> Finding {
        let message = format!(
            "the {side} lists only the {what} that this user may describe; there may be more"
        );
        Finding::new(Severity::NotChecked, what, message)
            .action(format!("Grant Describe on all {what} (*)."))
    }

    pub fn unchecked_coordinators(side: &str) -> Finding {
        let message = format!(
            "cannot check that the {side}'s group coordinators are available, so groups may be missing"
        );
        let action = format!("Grant Describe on the {side}'s topic {OFFSETS_TOPIC}.");
        Finding::note("group_coordinators", message).action(action)
    }

    pub fn action(mut self, action: impl Into<String>) -> Finding {
        self.action = action.into();
        self
    }

    pub fn with(mut self, key: &str, value: impl Into<Value>) -> Finding {
        self.details.insert(key.into(), value.into());
        self
    }

    /// The detail `key`, or an empty text.
    pub fn text(&self, key: &str) -> &str {
        self.details.get(key).and_then(Value::as_str).unwrap_or("")
    }

    pub fn at(self, (topic, index): &Partition) -> Finding {
        self.with("topic", &topic[..]).with("partition", *index)
    }

    /// Names the topics, groups, brokers or users that are affected.
    pub fn names(mut self, label: &str, names: Vec<String>) -> Finding {
        let shown = names[..names.len().min(NAMES_SHOWN)].join(", ");
        let _ = match names.len().saturating_sub(NAMES_SHOWN) {
            0 => write!(self.message, " ({label}: {shown})"),
            more => write!(self.message, " ({label}: {shown} and {more} more)"),
        };
        self.with(label, names)
    }

    fn subject(&self) -> String {
        let mut subject = String::new();
        for key in ["group", "topic", "partition"] {
            let _ = match self.details.get(key) {
                Some(value) if subject.is_empty() => write!(subject, "{key} {}", cell(value)),
                Some(value) => write!(subject, ", {key} {}", cell(value)),
                None => Ok(()),
            };
        }
        match subject.is_empty() {
            true => self.kind.replace('_', " "),
            false => subject,
        }
    }
}

/// One row for each topic or group. The first column holds its name, and a last one is added for its result.
struct Table {
    name: &'static str,
    columns: Vec<&'static str>,
    rows: Vec<Vec<Value>>,
}

#[derive(Default)]
pub struct Report {
    tables: Vec<Table>,
    findings: Vec<Finding>,
}

impl Extend<Finding> for Report {
    fn extend<I: IntoIterator<Item = Finding>>(&mut self, findings: I) {
        self.findings.extend(findings);
    }
}

impl Report {
    pub(super) fn findings(&self) -> &[Finding] {
        &self.findings
    }

    pub(super) fn revise(&mut self, revise: impl Fn(Finding) -> Finding) {
        self.findings = self.findings.drain(..).map(revise).collect();
    }

    pub fn add(&mut self, finding: Finding) {
        self.findings.push(finding);
    }

    /// Adds a table, after all findings. A row's result is that of the findings that name it in the first column.
    pub fn table(
        &mut self,
        name: &'static str,
        columns: &[&'static str],
        mut rows: Vec<Vec<Value>>,
    ) {
        let mut worst: BTreeMap<&str, Severity> = BTreeMap::new();
        for finding in &self.findings {
            let is_of_group = finding.details.contains_key("group");
            if let Some(Value::String(subject)) = finding.details.get(columns[0])
                && is_of_group == (columns[0] == "group")
            {
                let severity = worst.entry(subject).or_insert(finding.severity);
                *severity = finding.severity.min(*severity);
            }
        }
        for row in &mut rows {
            let severity = row[0].as_str().and_then(|name| worst.get(name));
            row.push(result(severity.copied()).into());
        }
        let columns = [columns, &["result"]].concat();
        self.tables.push(Table {
            name,
            columns,
            rows,
        });
    }

    fn worst(&self) -> Option<Severity> {
        self.findings.iter().map(|finding| finding.severity).min()
    }

    fn of(&self, severity: Severity) -> impl Iterator<Item = &Finding> {
        self.findings.iter().filter(move |f| f.severity == severity)
    }

    pub fn exit_code(&self) -> u8 {
        match self.worst() {
            Some(Severity::Difference) => 1,
            Some(Severity::NotChecked) => 2,
            Some(Severity::Note) | None => 0,
        }
    }

    pub fn json(&self) -> Value {
        let mut all = json!({ "result": result(self.worst()) });
        for table in &self.tables {
            let object = |row: &Vec<Value>| {
                let keys = table.columns.iter().map(|key| key.to_string());
                Value::Object(keys.zip(row.iter().cloned()).collect())
            };
            all[table.name] = table.rows.iter().map(object).collect();
        }
        let object = |finding: &Finding| {
            let mut object = json!({ "severity": finding.severity.name(), "kind": finding.kind });
            for (key, value) in &finding.details {
                object[key] = value.clone();
            }
            object["message"] = finding.message.clone().into();
            if !finding.action.is_empty() {
                object["action"] = finding.action.clone().into();
            }
            object
        };
        let severities = [Severity::Difference, Severity::NotChecked, Severity::Note];
        let findings = severities
            .into_iter()
            .flat_map(|severity| self.of(severity));
        all["findings"] = findings.map(object).collect();
        all
    }

    pub fn text(&self) -> String {
        let mut lines = Vec::new();
        for table in self.tables.iter().filter(|table| !table.rows.is_empty()) {
            lines.extend(table.lines());
            lines.push(String::new());
        }
        for (severity, title) in [
            (Severity::Note, "Notes"),
            (Severity::NotChecked, "Not checked"),
            (Severity::Difference, "Differences"),
        ] {
            if self.of(severity).next().is_none() {
                continue;
            }
            lines.push(format!("{title}:"));
            for finding in self.of(severity) {
                lines.push(format!("  {}: {}", finding.subject(), finding.message));
                lines.extend(
                    (!finding.action.is_empty()).then(|| format!("      {}", finding.action)),
                );
            }
            lines.push(String::new());
        }
        let count = |severity| self.of(severity).count() as u64;
        lines.push(
            match (count(Severity::Difference), count(Severity::NotChecked)) {
                (0, 0) => "No differences.".into(),
                (found, 0) => format!("{}.", counted(found, "difference")),
                (found, open) => format!(
                    "{}; {} not checked.",
                    counted(found, "difference"),
                    counted(open, "item")
                ),
            },
        );
        // Names and values come from the cluster, and must not control the terminal.
        let printable = |line: &String| line.replace(char::is_control, "?") + "\n";
        lines.iter().map(printable).collect()
    }
}

impl Table {
    fn lines(&self) -> Vec<String> {
        let titles = self.columns.iter().map(|title| title.replace('_', " "));
        let mut rows = vec![titles.collect::<Vec<_>>()];
        rows.extend(self.rows.iter().map(|row| row.iter().map(cell).collect()));
        let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max();
        let widths: Vec<usize> = (0..self.columns.len()).filter_map(width).collect();
        let line = |row: &Vec<String>| {
            let padded = |(cell, width): (&String, &usize)| {
                format!("{cell}{}", " ".repeat(width + 2 - cell.chars().count()))
            };
            let line: String = row.iter().zip(&widths).map(padded).collect();
            line.trim_end().to_owned()
        };
        rows.iter().map(line).collect()
    }
}

fn result(worst: Option<Severity>) -> &'static str {
    match worst {
        Some(Severity::Note) | None => "ok",
        Some(severity) => severity.name(),
    }
}

fn cell(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Null => "-".into(),
        other => other.to_string(),
    }
}

/// "1 record", "2 records".
pub fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use kafka_protocol::ResponseError;

    use super::*;

    #[test]
    fn what_was_not_checked_never_passes() {
        let mut report = Report::default();
        report.add(Finding::note("topics", "a\x1b[2Jb"));
        assert_eq!(report.exit_code(), 0);
        assert_eq!(
            report.text(),
            "Notes:\n  topics: a?[2Jb\n\nNo differences.\n"
        );
        let denied = Failure::Denied(ResponseError::ClusterAuthorizationFailed);
        report.add(Finding::failed(
            "acls",
            "the ACLs",
            &denied,
            "Describe on the cluster",
        ));
        assert_eq!(report.exit_code(), 2);
        assert_eq!(report.json()["result"], "not_checked");
        assert!(
            report
                .text()
                .ends_with("0 differences; 1 item not checked.\n")
        );
        report.add(Finding::difference("records_differ", "no"));
        assert_eq!(report.exit_code(), 1);
    }
}
