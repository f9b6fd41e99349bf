//! `compare`: real Apache Kafka, Ottla and whatever else runs in turn, the same scenario, each time on a fresh
//! data folder and a fresh process; medians and ratios. It reports times and never judges them.

mod activity;
mod broker;
mod cluster;
mod figures;
mod floor;
pub mod kafka;
pub mod process;
mod round;
mod rows;
mod security;
mod sockets;
mod summary;
mod table;

use std::fs;
use std::io::IsTerminal;
use std::path::{Path, PathBuf};

use self::broker::Contender;
use self::figures::label;
use self::floor::Floor;
use self::round::{Measured, Round};
use self::rows::{ROWS, Row};
use self::table::{Account, Failure};
use crate::args::{CompareArgs, Protocol, bounded};
use crate::error::{LoadError, Result};
use crate::report::Report;
use crate::scenario::Interrupt;

pub async fn run(args: &CompareArgs, interrupt: &Interrupt) -> Result<Report> {
    if args.list {
        return Ok(if args.summary {
            summary::list()
        } else {
            list()
        });
    }
    bounded("--runs", args.runs, 1, 1_000)?;
    if args.summary {
        check_security(args, &[])?;
        return summary::run(args, interrupt).await;
    }
    let wanted = wanted(args)?;
    check_security(args, &wanted)?;
    let contenders = Contender::all(args).await?;
    let work_dir = make_work_dir(args)?;
    let mut report = Report::new("compare");
    let labels: Vec<&str> = contenders.iter().map(|c| c.label.as_str()).collect();
    report.text("contenders", "of", labels.join(", "));
    let mut floor = Floor::measure(&work_dir)?;
    report.parts.push(print(floor::report(&[floor]), args));
    let mut whole = true;
    for (brokers, row) in wanted {
        if interrupt.is_set() {
            break;
        }
        // The rows before may have taken hours, and an old floor is better than none.
        if !row.floor.is_empty() && report.parts.len() > 1 {
            floor = Floor::measure(&work_dir).unwrap_or(floor);
        }
        let comparison = Comparison {
            args,
            row,
            brokers,
            client: None,
            options: &args.options,
            floor,
            interrupt,
        };
        let part = comparison.run(&contenders, &work_dir).await;
        whole &= part.problem.is_none() && part.missing.is_none();
        report.parts.push(print(part, args));
    }
    report.interrupted = interrupt.is_set();
    report.note("medians; the ratios are the last column over each other one");
    if whole {
        remove_dir(&work_dir)?;
    }
    Ok(report)
}

fn remove_dir(folder: &Path) -> Result<()> {
    fs::remove_dir_all(folder)
        .map_err(|cause| LoadError::system(format!("cannot remove {}", folder.display()), cause))
}

/// Shows a row as soon as it is there: others take hours. What is on the terminal then is not shown again at the end.
fn print(mut part: Report, args: &CompareArgs) -> Report {
    if args.output.progress() {
        eprint!("{}", part.table(None));
        part.printed = std::io::stdout().is_terminal() && args.output.against.is_none();
    }
    part
}

fn list() -> Report {
    let mut report = Report::new("compare --scenario");
    for row in ROWS {
        let what = match row.brokers {
            1 => row.what.to_string(),
            several => format!("{}; {several} brokers", row.what),
        };
        report.text(row.name, row.name, what);
    }
    report
}

/// Rows, and with how many brokers each. Of all, those are left out that need more brokers than there are.
fn wanted(args: &CompareArgs) -> Result<Vec<(usize, &'static Row)>> {
    for brokers in &args.brokers {
        bounded("--brokers", *brokers, 1, 9)?;
    }
    if args.all {
        let counts = match &args.brokers[..] {
            [] => &[1, 3],
            asked => asked,
        };
        let all = counts
            .iter()
            .flat_map(|count| ROWS.iter().map(move |row| (*count, row)));
        let all =
            all.filter(|(_, row)| row.name != "share" || args.security == Protocol::Plaintext);
        return Ok(all.filter(|(count, row)| *count >= row.least).collect());
    }
    let mut rows = Vec::new();
    let default = args.scenarios.is_empty().then_some("produce");
    for name in args.scenarios.iter().map(String::as_str).chain(default) {
        let row = ROWS.iter().find(|row| row.name == name);
        let row =
            row.ok_or_else(|| LoadError::Usage(format!("--scenario {name}: see compare --list")))?;
        // Who runs already may be alone.
        let usual = match args.bootstrap {
            Some(_) => row.least,
            None => row.brokers,
        };
        let counts = match &args.brokers[..] {
            [] => &[usual],
            asked => asked,
        };
        if counts.iter().any(|count| *count < row.least) {
            let least = row.least;
            let what = format!("--scenario {name} needs --brokers {least}");
            return Err(LoadError::Usage(what));
        }
        rows.extend(counts.iter().map(|count| (*count, row)));
    }
    Ok(rows)
}

fn check_security(args: &CompareArgs, wanted: &[(usize, &Row)]) -> Result<()> {
    let has_login = args.security != Protocol::Plaintext;
    let problem = if args.acls.is_some() && !has_login {
        "--acls needs a login: add --security sasl-plaintext or --security sasl-ssl"
    } else if args.quota_bytes.is_some() && !wanted.iter().all(|(_, row)| row.only_produces()) {
        "--quota-bytes works only with the produce scenarios"
    } else if has_login && wanted.iter().any(|(_, row)| row.name == "share") {
        "--scenario share does not support --security"
    } else {
        return Ok(());
    };
    Err(LoadError::Usage(problem.into()))
}

/// A folder of this process's own.
fn make_work_dir(args: &CompareArgs) -> Result<PathBuf> {
    let parent = args
        .work_dir
        .clone()
        .map_or_else(|| Ok(kafka::cache_dir()?.join("compare")), Ok)?;
    let folder = parent.join(std::process::id().to_string());
    fs::create_dir_all(&folder)
        .map_err(|cause| LoadError::system(format!("cannot make {}", folder.display()), cause))?;
    Ok(folder)
}

/// One row with so many brokers.
#[derive(Clone, Copy)]
struct Comparison<'a> {
    args: &'a CompareArgs,
    row: &'a Row,
    brokers: usize,
    /// Set in the summary, which measures a row with several clients.
    client: Option<&'a str>,
    /// For the scenario that is measured.
    options: &'a [String],
    floor: Floor,
    interrupt: &'a Interrupt,
}

impl Comparison<'_> {
    /// The replication factor of the measured topics.
    fn replicas(&self) -> usize {
        self.brokers.min(3)
    }

    /// Who fails is reported with a reason in place of figures, and the others go on.
    async fn run(&self, contenders: &[Contender], work_dir: &Path) -> Report {
        let takes_part = |contender: &&Contender| {
            let syncs = !contender.fsync || self.row.fsync || self.args.kafka_fsync;
            syncs && (contender.running().is_none() || !self.row.controls())
        };
        let contenders: Vec<&Contender> = contenders.iter().filter(takes_part).collect();
        let mut accounts: Vec<Account> = contenders.iter().copied().map(Account::of).collect();
        if contenders.is_empty() {
            let mut report = Report::new(self.row.name);
            report.note(
                "left out: it starts or ends brokers, which is not done to one that runs already",
            );
            return report;
        }
        for run in 0..self.args.runs {
            // Whoever goes second finds a warmer or a fuller machine: take turns.
            for turn in 0..contenders.len() {
                let index = (run + turn) % contenders.len();
                let (contender, account) = (contenders[index], &mut accounts[index]);
                if self.interrupt.is_set() || account.failure.is_some() {
                    continue;
                }
                let (row, brokers) = (self.row.name, self.brokers);
                let name = format!("{row}-{brokers}-{}-{run}", contender.name);
                let topic = format!("loadtest-{}-{name}", std::process::id());
                let folder = work_dir.join(name);
                let left = match contender.running() {
                    Some(_) => format!("topic {topic}"),
                    None => folder.display().to_string(),
                };
                match Round::measure(*self, contender, &folder, topic).await {
                    Ok(Some(round)) => {
                        if self.args.output.talks() {
                            eprintln!("{}", self.progress(&account.name, run, &round));
                        }
                        account.rounds.push(round);
                    }
                    Ok(None) => break,
                    Err(error) => account.failure = Some(Failure::new(&error, &left)),
                }
            }
        }
        self.report(&accounts)
    }

    /// A line for each round, in logs, too: a row takes minutes.
    fn progress(&self, name: &str, run: usize, round: &Measured) -> String {
        let (title, runs) = (self.title(), self.args.runs);
        let counting = round
            .figures
            .iter()
            .filter(|(name, _)| self.row.counts(name));
        let figures: Vec<_> = counting
            .map(|(name, value)| format!("{}: {value:.2}", label(name)))
            .collect();
        let figures = figures.join("; ");
        format!("{title}, {name}, run {} of {runs}: {figures}", run + 1)
    }

    /// What comes of `work`. A signal meanwhile leaves it out: such figures cover less than the others.
    async fn undisturbed<T>(&self, work: impl Future<Output = Result<T>>) -> Result<Option<T>> {
        let done = self.interrupt.bound(work).await;
        done.filter(|_| !self.interrupt.is_set()).transpose()
    }
}

/// Refuses figures of a run that broke off, or whose records are not those that were acknowledged.
fn sound(report: Report) -> Result<Report> {
    if let Some(problem) = report.first_problem() {
        return Err(LoadError::NotVerified(problem.to_string()));
    }
    match report.first_missing() {
        Some(missing) => Err(LoadError::Incomplete(missing.to_string())),
        None => Ok(report),
    }
}

/// Also refuses those of a run whose records nobody has looked at.
fn verified(report: Report) -> Result<Report> {
    let report = sound(report)?;
    if report.is_verified() {
        return Ok(report);
    }
    let notes = report.notes.join("; ");
    let what = format!("nobody could look at its records, or --no-verify was given. {notes}");
    Err(LoadError::NotVerified(what))
}

#[cfg(test)]
mod tests;
