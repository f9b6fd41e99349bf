//! `file`: several scenarios at once, from a TOML file. Each `[[load]]` names a scenario and gives its options
//! as on the command line; `[all]` holds what they share.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use serde::Deserialize;
use tokio::task::{JoinSet, LocalSet};
use toml::{Table, Value};

use super::{BYTES_PER_MB, Interrupt, report_cpu, stream};
use crate::args::{Cli, OutputArgs};
use crate::error::{LoadError, Result};
use crate::flow::{Span, moved_bytes};
use crate::monitor::joined;
use crate::procstat::{CpuSample, CpuUsage, cores};
use crate::report::Report;

const LOOK_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Args)]
pub struct FileArgs {
    pub file: PathBuf,
    #[command(flatten)]
    pub output: OutputArgs,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    #[serde(default)]
    all: Table,
    load: Vec<Load>,
}

#[derive(Deserialize)]
struct Load {
    scenario: String,
    /// Shown in the report.
    name: Option<String>,
    /// Seconds after the first.
    #[serde(default)]
    start: f64,
    #[serde(flatten)]
    options: Table,
}

/// Name, start and command line.
type Part = (String, Duration, Cli);

struct Ended {
    report: Report,
    /// `None`: nothing was.
    measured: Option<Span>,
}

/// What the brokers and the harness have used, and the payload they have moved: only afterwards it is known when all
/// were measured.
struct Usage {
    pids: Vec<u32>,
    samples: Vec<(CpuSample, u64)>,
}

impl Usage {
    fn look(&mut self) -> Result<()> {
        let sample = CpuSample::take(&self.pids)?;
        self.samples.push((sample, moved_bytes()));
        Ok(())
    }

    /// What all have moved in the last second or so.
    fn mb_per_s(&self) -> f64 {
        let recent = self.samples.len().saturating_sub(5);
        let [(then, before), .., (now, moved)] = &self.samples[recent..] else {
            return 0.0;
        };
        let seconds = now.since(then).wall_s.max(1e-3);
        (moved - before) as f64 / BYTES_PER_MB / seconds
    }

    fn within(&self, (from, until): Span) -> Option<(CpuUsage, u64)> {
        let samples = self.samples.iter();
        let mut within = samples.filter(|(cpu, _)| (from..=until).contains(&cpu.at));
        let (first, moved_before) = within.next()?;
        let (last, moved) = within.next_back()?;
        Some((last.since(first), moved - moved_before))
    }
}

pub async fn run(args: &FileArgs, interrupt: &Interrupt) -> Result<Report> {
    let path = args.file.display();
    let text = std::fs::read_to_string(&args.file)
        .map_err(|cause| LoadError::system(format!("cannot read {path}"), cause))?;
    let loads = parse(&text).map_err(|what| LoadError::Usage(format!("{path}: {what}")))?;
    let targets = loads
        .iter()
        .filter_map(|(_, _, cli)| cli.scenario.common().1);
    let pids: BTreeSet<u32> = targets.flat_map(|target| target.pids.clone()).collect();
    let mut plans = loads
        .iter()
        .filter_map(|(.., cli)| stream(&cli.scenario)?.ok());
    // A real client has threads of its own.
    let threads = match plans.any(|plan| plan.client.is_real()) {
        true => cores(),
        false => args.output.threads(),
    };
    let mut usage = Usage {
        pids: pids.into_iter().collect(),
        samples: Vec::new(),
    };
    usage.look()?;
    let ended = run_all(loads, &mut usage, args.output.progress(), interrupt).await?;
    let mut report = Report::new("file");
    report.interrupted = interrupt.is_set();
    report.text("file", "from", path.to_string());
    let measured = common(ended.iter().filter_map(|part| part.measured));
    match measured.and_then(|span| usage.within(span)) {
        Some((used, moved)) => report_cpu(&mut report, &used, moved, &usage.pids, threads),
        None => report.note("CPU is not reported: there was no time in which all were measured"),
    }
    report.parts = ended.into_iter().map(|part| part.report).collect();
    Ok(report)
}

/// What all have in common. It may end before it begins.
fn common(spans: impl Iterator<Item = Span>) -> Option<Span> {
    spans.reduce(|(from, until), next| (from.max(next.0), until.min(next.1)))
}

/// In the order of the file. Who fails is reported with a reason in place of figures, and the others go on.
async fn run_all(
    loads: Vec<Part>,
    usage: &mut Usage,
    progress: bool,
    interrupt: &Interrupt,
) -> Result<Vec<Ended>> {
    let mut tasks = JoinSet::new();
    let local = LocalSet::new();
    for (place, (name, start, cli)) in loads.into_iter().enumerate() {
        let mut interrupt = interrupt.clone();
        let run = async move {
            tokio::select! {
                () = tokio::time::sleep(start) => {}
                () = interrupt.wait() => {}
            }
            let begin = Instant::now();
            let report = super::run(cli.scenario, interrupt).await;
            let whole = (begin, Instant::now());
            let measured = report.as_ref().ok();
            let measured = measured.map(|report| report.span.unwrap_or(whole));
            let mut report = report.unwrap_or_else(|error| failed(&name, &error, progress));
            report.scenario = name;
            Ok((place, Ended { report, measured }))
        };
        tasks.spawn_local_on(run, &local);
    }
    let mut parts = BTreeMap::new();
    let (begin, count) = (Instant::now(), tasks.len());
    let mut tick = tokio::time::interval(LOOK_INTERVAL);
    let all = async {
        loop {
            tokio::select! {
                ended = tasks.join_next() => match ended {
                    None => return Ok(()),
                    Some(ended) => parts.extend([joined(ended)?]),
                },
                _ = tick.tick() => {
                    // A broker may have ended meanwhile.
                    let _ = usage.look();
                    if progress {
                        let (seconds, left) = (begin.elapsed().as_secs(), tasks.len());
                        let mb_per_s = usage.mb_per_s();
                        eprint!("\r\x1b[2K{seconds:5} s  {left} of {count} scenarios run, {mb_per_s:.1} MB/s written and read");
                    }
                }
            }
        }
    };
    local.run_until(all).await?;
    if progress {
        eprint!("\r\x1b[2K");
    }
    Ok(parts.into_values().collect())
}

/// Also says so at once: the others may run for hours.
fn failed(name: &str, error: &LoadError, progress: bool) -> Report {
    if progress {
        eprintln!("\r\x1b[2K{name}: {error}");
    }
    let mut report = Report::new(name);
    report.fail(error);
    report
}

fn parse(text: &str) -> std::result::Result<Vec<Part>, String> {
    let file: File = toml::from_str(text).map_err(|error| error.to_string())?;
    let each = file.load.into_iter().map(|load| {
        let name = match &load.name {
            Some(name) => format!("{name} ({})", load.scenario),
            None => load.scenario.clone(),
        };
        let wrong = |what: String| format!("{name}: {what}");
        let mut line = vec!["ottla-loadtest".to_string(), load.scenario.clone()];
        for (key, value) in file
            .all
            .iter()
            .filter(|(key, _)| !load.options.contains_key(*key))
        {
            push_option(&mut line, key, value).map_err(&wrong)?;
        }
        for (key, value) in &load.options {
            push_option(&mut line, key, value).map_err(&wrong)?;
        }
        line.extend(["--quiet", "--part"].map(String::from));
        let cli = Cli::parse_with_defaults(line).map_err(|error| wrong(error.to_string()))?;
        let start =
            Duration::try_from_secs_f64(load.start).map_err(|error| wrong(error.to_string()))?;
        Ok((name, start, cli))
    });
    each.collect()
}

/// `rate = 20` as `--rate=20`; a list repeats its option.
fn push_option(
    line: &mut Vec<String>,
    key: &str,
    value: &Value,
) -> std::result::Result<(), String> {
    let option = format!("--{}", key.replace('_', "-"));
    match value {
        Value::Boolean(true) => line.push(option),
        Value::Boolean(false) => {}
        Value::String(text) => line.push(format!("{option}={text}")),
        Value::Integer(number) => line.push(format!("{option}={number}")),
        Value::Float(number) => line.push(format!("{option}={number}")),
        Value::Array(values) => {
            for value in values {
                push_option(line, key, value)?;
            }
        }
        Value::Table(_) | Value::Datetime(_) => return Err(format!("{key} is no option's value")),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Scenario;
    use crate::scenario::load::Rate;

    #[test]
    fn cpu_counts_while_all_are_measured() {
        let start = Instant::now();
        let span = |from, until| {
            let at = |seconds| start + Duration::from_secs(seconds);
            (at(from), at(until))
        };
        let spans = [span(3, 7), span(5, 9)];
        assert_eq!(common(spans.into_iter()), Some(span(5, 7)));
    }

    #[test]
    fn options_are_those_of_the_command_line() {
        let text = r#"
            [all]
            seconds = 5
            partitions = 3

            [[load]]
            scenario = "mix"
            name = "payments"
            topic = "payments"
            partitions = 6
            idempotent = true
            pid = [1, 2]

            [[load]]
            scenario = "end-to-end"
            start = 1.5
            rate = "500/s"
        "#;
        let mut loads = parse(text).unwrap();
        let (name, start, second) = loads.pop().unwrap();
        assert_eq!((&*name, start), ("end-to-end", Duration::from_millis(1500)));
        let Scenario::EndToEnd(args) = second.scenario else {
            panic!("another scenario");
        };
        assert_eq!(
            (args.rate, args.partitions),
            (Rate::RecordsPerSecond(500.0), 3)
        );
        let (name, _, first) = loads.pop().unwrap();
        assert_eq!(name, "payments (mix)");
        let Scenario::Mix(args) = first.scenario else {
            panic!("another scenario");
        };
        assert_eq!(
            (args.partitions, args.seconds, args.idempotent),
            (6, 5.0, true)
        );
        assert_eq!((&*args.target.pids, args.consumers), (&[1, 2][..], 2));
    }

    #[test]
    fn mistakes_are_named() {
        for (text, word) in [
            ("load = 1", "load"),
            ("[[load]]\nname = 'x'", "scenario"),
            ("[[load]]\nscenario = 'mixx'", "mixx"),
            ("[[load]]\nscenario = 'mix'\nratee = 3", "--ratee"),
            ("[[load]]\nscenario = 'mix'\nrate = { a = 1 }", "rate"),
            ("[[load]]\nscenario = 'mix'\nstart = -1", "negative"),
            ("[[loads]]\nscenario = 'mix'", "loads"),
        ] {
            let error = parse(text).err().unwrap();
            assert!(error.contains(word), "{text}: {error}");
        }
    }
}
