//! `compare --summary`: the published table. Each run starts and warms a cluster once, and measures all its rows on it.

mod output;
#[cfg(test)]
mod tests;
mod workloads;

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use self::output::Outcome;
use self::workloads::{Case, JAVA, WORKLOADS};
use super::activity::settle;
use super::broker::{Contender, DATA};
use super::floor::{self, Floor};
use super::round::Round;
use super::table::{Account, Failure, brokers};
use super::{Comparison, make_work_dir, remove_dir};
use crate::args::CompareArgs;
use crate::error::{LoadError, Result};
use crate::report::Report;
use crate::scenario::Interrupt;

pub fn list() -> Report {
    let mut report = Report::new("compare --summary --scenario");
    for name in WORKLOADS.iter().map(|workload| workload.scenario) {
        let same = WORKLOADS.iter().filter(|other| other.scenario == name);
        let rows = same.map(|other| format!("{}, {}", other.row.what, brokers(other.row.brokers)));
        if report.field(name).is_none() {
            report.text(name, name, rows.collect::<Vec<_>>().join("; "));
        }
    }
    report
}

pub async fn run(args: &CompareArgs, interrupt: &Interrupt) -> Result<Report> {
    let cases = workloads::cases(args)?;
    output::check(args, &cases)?;
    let contenders = Contender::all(args).await?;
    let work_dir = make_work_dir(args)?;
    let accounts = |_| contenders.iter().map(Account::of).collect();
    let mut summary = Summary {
        args,
        interrupt,
        cases: &cases,
        contenders: &contenders,
        work_dir: &work_dir,
        accounts: cases.iter().map(accounts).collect(),
        floors: vec![Floor::measure(&work_dir)?],
        start: Instant::now(),
    };
    for run in 0..args.runs {
        for (number, group) in groups(&cases).iter().enumerate() {
            summary.measure_group(run, number, group).await;
        }
    }
    let mut report = summary.report();
    if report.first_problem().or(report.first_missing()).is_none() {
        report.missing = remove_dir(&work_dir).err().map(|error| error.to_string());
    }
    Ok(report)
}

/// The indices of the cases that can share a cluster.
fn groups(cases: &[Case]) -> Vec<Vec<usize>> {
    let cluster = |index: usize| {
        let row = &cases[index].workload.row;
        (row.brokers, row.properties)
    };
    let mut indices: Vec<usize> = (0..cases.len()).collect();
    indices.sort_by_key(|index| cluster(*index));
    let groups = indices.chunk_by(|a, b| cluster(*a) == cluster(*b));
    groups.map(<[usize]>::to_vec).collect()
}

struct Summary<'a> {
    args: &'a CompareArgs,
    interrupt: &'a Interrupt,
    cases: &'a [Case],
    contenders: &'a [Contender],
    work_dir: &'a Path,
    /// By case, then by contender.
    accounts: Vec<Vec<Account>>,
    /// One for each group and run. The last applies to what is measured now.
    floors: Vec<Floor>,
    start: Instant,
}

impl<'a> Summary<'a> {
    fn comparison(&self, case: usize) -> Comparison<'a> {
        let case = &self.cases[case];
        Comparison {
            args: self.args,
            row: &case.workload.row,
            brokers: case.workload.row.brokers,
            client: Some(case.client),
            options: &case.options,
            floor: self.floors[self.floors.len() - 1],
            interrupt: self.interrupt,
        }
    }

    /// Measures the disk, then each contender on the cases of one group.
    async fn measure_group(&mut self, run: usize, number: usize, group: &[usize]) {
        if run + number > 0 && !self.interrupt.is_set() {
            let settled = settle(self.work_dir).await;
            // If this fails, the previous measurement applies.
            let floor = settled.and_then(|()| Floor::measure(self.work_dir));
            self.floors.extend(floor);
        }
        for turn in 0..self.contenders.len() {
            let who = (run + number + turn) % self.contenders.len();
            let contender = &self.contenders[who];
            let applies =
                |case: &usize| !contender.is_kafka() || !self.cases[*case].workload.is_ottla_only;
            let cases: Vec<usize> = group.iter().copied().filter(applies).collect();
            let mut rest = &cases[..];
            while !rest.is_empty() && !self.interrupt.is_set() {
                let name = format!("summary-{run}-{}-{}", rest[0], contender.name);
                let folder = self.work_dir.join(name);
                let done = self.measure_cluster(run, who, rest, &folder).await;
                self.clean_up(who, &rest[..done], &folder);
                rest = &rest[done..];
            }
        }
    }

    /// Starts a cluster and measures cases on it until a broker exits. Returns how many were attempted.
    async fn measure_cluster(
        &mut self,
        run: usize,
        who: usize,
        cases: &[usize],
        folder: &Path,
    ) -> usize {
        let (first, contender) = (self.comparison(cases[0]), &self.contenders[who]);
        let mut round = match Round::start(first, contender, folder, String::new()).await {
            Ok(Some(round)) => round,
            Ok(None) => return cases.len(),
            Err(error) => {
                for case in cases {
                    self.fail(*case, who, &error, folder);
                }
                return cases.len();
            }
        };
        let mut notes = Vec::new();
        if first.row.warm {
            self.tell(&format!("{}: warming up", contender.name));
            let limit = Duration::from_secs(self.args.warm_seconds) * first.brokers.min(2) as u32;
            let has_java = cases.iter().any(|case| self.cases[*case].client == JAVA);
            let warmed = round.warm_for_all(limit, has_java && contender.is_kafka());
            let failure = first.undisturbed(warmed).await.err();
            notes.extend(failure.map(|error| format!("the warm-up failed: {error}")));
        }
        for (done, case) in cases.iter().enumerate() {
            if self.interrupt.is_set() {
                break;
            }
            let comparison = self.comparison(*case);
            let measured = comparison.undisturbed(round.measure_next(comparison, folder));
            match measured.await {
                Ok(Some(mut measured)) => {
                    self.tell(&comparison.progress(&contender.name, run, &measured));
                    measured.notes.extend_from_slice(&notes);
                    self.accounts[*case][who].rounds.push(measured);
                }
                Ok(None) => break,
                Err(error) => {
                    self.fail(*case, who, &error, folder);
                    if round.has_lost_a_broker() {
                        return done + 1;
                    }
                }
            }
        }
        cases.len()
    }

    /// Records a failure. Later runs try the case again, but never hide a failed verification.
    fn fail(&mut self, case: usize, who: usize, error: &LoadError, folder: &Path) {
        let (title, name) = (self.comparison(case).title(), &self.contenders[who].name);
        self.tell(&format!("{title}, {name}: {error}"));
        let known = &mut self.accounts[case][who].failure;
        if known.as_ref().is_none_or(|known| !known.not_verified) {
            *known = Some(Failure::new(error, &folder.display().to_string()));
        }
    }

    /// Keeps the logs of a cluster on which a case has failed, and its data only if verification has.
    fn clean_up(&self, who: usize, cases: &[usize], folder: &Path) {
        let failure = |case: &usize| self.accounts[*case][who].failure.as_ref();
        let worst = cases
            .iter()
            .filter_map(failure)
            .map(|f| f.not_verified)
            .max();
        let nodes = fs::read_dir(folder).into_iter().flatten().flatten();
        let unneeded = match worst {
            None => vec![folder.to_path_buf()],
            Some(false) => nodes.map(|node| node.path().join(DATA)).collect(),
            Some(true) => Vec::new(),
        };
        for path in unneeded.iter().filter(|path| path.is_dir()) {
            if let Err(error) = remove_dir(path) {
                self.tell(&error.to_string());
            }
        }
    }

    fn tell(&self, line: &str) {
        if self.args.output.talks() {
            eprintln!("{:4} s  {line}", self.start.elapsed().as_secs());
        }
    }

    /// The baselines, every case in detail, and the summary. Also writes `--markdown` and `--chart`.
    fn report(&self) -> Report {
        let floor = Floor::median(&self.floors);
        let part = |(case, accounts): (usize, &Vec<Account>)| {
            let comparison = self.comparison(case);
            Comparison {
                floor,
                ..comparison
            }
            .report(accounts)
        };
        let parts: Vec<Report> = self.accounts.iter().enumerate().map(part).collect();
        let labels: Vec<&str> = self.contenders.iter().map(|c| &c.label[..]).collect();
        let outcome = Outcome {
            args: self.args,
            names: self.contenders.iter().map(|c| &c.name[..]).collect(),
            labels: labels.join(", "),
            rows: self.cases.iter().zip(&parts).collect(),
            floor,
        };
        let mut report = Report::new("compare");
        report.text("contenders", "of", &outcome.labels);
        report.interrupted = self.interrupt.is_set();
        let mut table = outcome.table();
        table.missing = outcome.write().err().map(|error| error.to_string());
        report.parts.push(floor::report(&self.floors));
        report.parts.extend(parts);
        report.parts.push(table);
        report
    }
}
