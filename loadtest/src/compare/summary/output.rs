//! The summary as a table of the report, as Markdown and as a chart.

use std::fmt::Write as _;
use std::fs::File;
use std::path::Path;

use serde_json::Value;

use super::workloads::{BEHIND_RECORDS, CHART, Case, JAVA, MISSED_RECORDS, OWN, READ_RECORDS};
use crate::args::CompareArgs;
use crate::compare::figures::label;
use crate::compare::floor::Floor;
use crate::compare::table::{add_columns, brokers};
use crate::error::{LoadError, Result};
use crate::html::rates::{Curve, Point, rate_chart};
use crate::report::{Field, Report, brief};

/// A rate is sustained if the consumer received this share of it within the window.
const SUSTAINED: f64 = 0.95;
/// More JIT compilation than this during a row gets a note.
const JIT_CORES_MAX: f64 = 0.2;
/// How much of the read data may come from the wrong place without a note.
const MISPLACED_SHARE_MAX: f64 = 0.2;

/// Fails before the run if its files could not be written after it. Existing files keep their contents.
pub fn check(args: &CompareArgs, cases: &[Case]) -> Result<()> {
    if args.chart.is_some() && cases.iter().all(|case| case.workload.rate.is_none()) {
        let what = format!("--chart needs one broker and the scenario {CHART}");
        return Err(LoadError::Usage(what));
    }
    for path in [&args.markdown, &args.chart].into_iter().flatten() {
        let opened = File::options().create(true).append(true).open(path);
        opened.map_err(|cause| unwritable(path, cause))?;
    }
    Ok(())
}

fn unwritable(path: &Path, cause: std::io::Error) -> LoadError {
    LoadError::system(format!("cannot write {}", path.display()), cause)
}

pub struct Outcome<'a> {
    pub args: &'a CompareArgs,
    /// Of the contenders.
    pub names: Vec<&'a str>,
    pub labels: String,
    pub rows: Vec<(&'a Case, &'a Report)>,
    pub floor: Floor,
}

/// One figure of one case.
struct Line<'a> {
    workload: String,
    client: &'static str,
    part: &'a Report,
    field: &'a Field,
}

impl<'a> Line<'a> {
    fn new(case: &Case, part: &'a Report, figure: &str, unit: &str) -> Option<Line<'a>> {
        let row = &case.workload.row;
        Some(Line {
            workload: format!("{}, {}: {unit}", row.what, brokers(row.brokers)),
            client: client_name(case.client),
            part,
            field: part.field(figure)?,
        })
    }

    fn cell(&self, contender: &str) -> String {
        let value = &self.field.value;
        match value[contender]["median"].as_f64().map(brief) {
            Some(text) if value["better"] == contender => format!("**{text}**"),
            Some(text) => text,
            None => "-".into(),
        }
    }
}

impl Outcome<'_> {
    /// The figures of each workload in turn, each with all its clients.
    fn lines(&self) -> Vec<Line<'_>> {
        let mut lines = Vec::new();
        let workloads = self
            .rows
            .chunk_by(|a, b| std::ptr::eq(a.0.workload, b.0.workload));
        for rows in workloads {
            for (figure, unit) in rows[0].0.workload.lines {
                let each = rows.iter();
                lines.extend(each.filter_map(|(case, part)| Line::new(case, part, figure, unit)));
            }
        }
        lines
    }

    /// How much of the disk's best throughput the workloads use that it limits.
    fn shares(&self) -> Vec<Line<'_>> {
        let lines = self.rows.iter().filter_map(|(case, part)| {
            let (figure, unit) = match case.workload.row.floor {
                "mb_per_s" => ("replicas_share_of_file", "all replicas' share of the disk"),
                "catch_up_mb_per_s" => ("share_of_file", "catch-up's share of the disk"),
                _ => return None,
            };
            Line::new(case, part, figure, unit)
        });
        lines.collect()
    }

    pub fn table(&self) -> Report {
        let mut report = Report::new("summary");
        add_columns(&mut report, &self.names);
        let points = self.rows.iter().filter_map(|(case, part)| {
            let line = Line::new(case, part, "read_p99_ms", "p99 ms");
            line.filter(|_| case.workload.scenario == CHART)
        });
        for line in self.lines().into_iter().chain(self.shares()).chain(points) {
            let Field {
                name, text, value, ..
            } = line.field;
            let name = format!("{}: {name}", line.part.scenario);
            let label = format!("{} ({})", line.workload, line.client);
            report.value(&name, &label, text, value.clone());
        }
        let floor = self.floor;
        for (name, value) in [
            ("file_mb_per_s", floor.file_mb_per_s),
            ("file_p50_ms", floor.file_ms),
        ] {
            report.number(name, label(name), value, 3, "");
        }
        report.notes = self.caveats();
        report
    }

    /// Failures, and the figures that do not measure what their row says.
    fn caveats(&self) -> Vec<String> {
        let mut notes = Vec::new();
        for (case, part) in &self.rows {
            let title = &part.scenario;
            let failures = [&part.problem, &part.missing].into_iter().flatten();
            notes.extend(failures.map(|failure| format!("{title}: {failure}")));
            for name in &self.names {
                let is_cold = case.workload.scenario == "consume-cold";
                let expected = if is_cold { 1.0 } else { 0.0 };
                if let Some(share) = median(part, "share_from_disk", name)
                    && (share.min(1.0) - expected).abs() > MISPLACED_SHARE_MAX
                {
                    let percent = share * 100.0;
                    notes.push(format!("{title}: {name} read {percent:.0}% from disk"));
                }
                if point(case, part, name).is_some_and(|point| !point.is_sustained) {
                    notes.push(format!("{title}: {name} did not sustain the rate"));
                }
            }
        }
        for name in &self.names {
            let busy = self.rows.iter().filter_map(|(_, part)| {
                let cores = median(part, "jit_cores", name)?;
                (cores > JIT_CORES_MAX).then(|| format!("{} ({cores:.2})", part.scenario))
            });
            let busy = busy.collect::<Vec<_>>().join("; ");
            if !busy.is_empty() {
                notes.push(format!(
                    "{name} still spent over {JIT_CORES_MAX} cores on JIT compilation; raise --warm-seconds: {busy}"
                ));
            }
        }
        notes
    }

    pub fn write(&self) -> Result<()> {
        let write = |path: &Path, text: String| {
            std::fs::write(path, text).map_err(|cause| unwritable(path, cause))
        };
        if let Some(path) = &self.args.markdown {
            write(path, self.markdown())?;
        }
        if let Some(path) = &self.args.chart {
            write(path, self.chart())?;
        }
        Ok(())
    }

    pub fn markdown(&self) -> String {
        let (last, others) = self.names.split_last().expect("there is a contender");
        let mut heads = vec!["Workload".to_string(), "Client".into()];
        heads.extend(self.names.iter().map(|name| capitalized(name)));
        let ratio = |other: &&str| format!("{} / {}", capitalized(last), capitalized(other));
        heads.extend(others.iter().map(ratio));
        let mut out = header(&heads);
        for line in self.lines() {
            let mut cells = vec![line.workload.clone(), line.client.into()];
            cells.extend(self.names.iter().map(|name| line.cell(name)));
            cells.extend(others.iter().map(|other| {
                let ratio = line.field.value[format!("{last}_over_{other}")].as_f64();
                ratio.map_or("-".into(), |ratio| format!("{ratio:.2}"))
            }));
            out += &table_row(&cells);
        }
        out += "\n";
        out += &self.disk_markdown();
        let megabytes = |records| brief(self.args.fill_records.unwrap_or(records) as f64 * 1024e-6);
        let _ = writeln!(
            out,
            "\n{}. Runs: {}; each figure is their median, and the better one is bold. The backlog has {} MB, the \
             other reads cover {} MB, and the returning broker has missed {} MB. The bulk producers have 32 MiB of \
             buffer each, and Java's have `batch.size=262144` unless the row says otherwise.",
            self.labels,
            self.args.runs,
            megabytes(BEHIND_RECORDS),
            megabytes(READ_RECORDS),
            megabytes(MISSED_RECORDS),
        );
        let caveats = self.caveats();
        if !caveats.is_empty() {
            let _ = writeln!(out, "\n- {}", caveats.join("\n- "));
        }
        out
    }

    /// The baselines, and Ottla's share of them. Kafka does not wait for the disk.
    fn disk_markdown(&self) -> String {
        let floor = self.floor;
        let mut out = header(&["Disk".into(), "Client".into(), "Result".into()]);
        for (size, unit, pattern, value) in [
            ("1 MiB", "MB/s", floor.file_pattern, floor.file_mb_per_s),
            ("100 bytes", "p50 ms", floor.file_ms_pattern, floor.file_ms),
        ] {
            let what = format!("Write and sync {size}, best pattern ({pattern}): {unit}");
            out += &table_row(&[what, "-".into(), brief(value)]);
        }
        for name in self.names.iter().filter(|name| name.starts_with("ottla")) {
            for line in self.shares() {
                let what = format!("{}: {}", capitalized(name), line.workload.to_lowercase());
                let share = line.field.value[name]["median"].as_f64();
                let share = share.map_or("-".into(), |share| format!("{share:.2}"));
                out += &table_row(&[what, line.client.into(), share]);
            }
        }
        out
    }

    pub fn chart(&self) -> String {
        let mut points = self.rows.iter();
        let first = points.find(|(case, _)| case.workload.rate.is_some());
        let client = first.map_or("", |(case, _)| case.client);
        let curve = |name: &&str| {
            let rows = self.rows.iter().filter(|(case, _)| case.client == client);
            Curve {
                label: capitalized(name),
                points: rows
                    .filter_map(|(case, part)| point(case, part, name))
                    .collect(),
            }
        };
        let curves: Vec<Curve> = self.names.iter().map(curve).collect();
        let client = client_name(client);
        rate_chart(&format!("One broker, {client}, 1 KB records"), &curves)
    }
}

fn point(case: &Case, part: &Report, contender: &str) -> Option<Point> {
    let rate = case.workload.rate?;
    Some(Point {
        rate,
        p99_ms: median(part, "read_p99_ms", contender)?,
        is_sustained: median(part, "read_records_per_s", contender)? >= SUSTAINED * rate,
    })
}

fn median(part: &Report, figure: &str, contender: &str) -> Option<f64> {
    let figure: &Value = &part.field(figure)?.value;
    figure[contender]["median"].as_f64()
}

fn client_name(client: &'static str) -> &'static str {
    match client {
        OWN => "built-in",
        JAVA => "Java",
        other => other,
    }
}

/// Contenders have ASCII names.
fn capitalized(name: &str) -> String {
    name[..1].to_uppercase() + &name[1..]
}

/// Two columns of text, then numbers.
fn header(heads: &[String]) -> String {
    table_row(heads) + "| --- | --- |" + &" ---: |".repeat(heads.len() - 2) + "\n"
}

fn table_row(cells: &[String]) -> String {
    format!("| {} |\n", cells.join(" | "))
}
