//! One contender, measured once: started, warmed, measured and ended.

mod degraded;
mod shared;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use serde_json::{Map, Value};

use super::activity::device_read_bytes;
use super::broker::Contender;
use super::cluster::Cluster;
use super::rows::Step;
use super::{Comparison, remove_dir, sound, verified};
use crate::args::{Cli, Scenario, failover_plan};
use crate::client::cluster::{EARLIEST, list_offsets, replicas_behind, wait_for_leaders};
use crate::client::connection::Connection;
use crate::client::topics::delete_topic;
use crate::error::{LoadError, Result};
use crate::report::Report;
use crate::scenario::audience::Written;
use crate::scenario::{self, BYTES_PER_MB, Interrupt, Target, consume, failover, load};
use crate::verify::Check;

/// What goes on while a broker comes back, and before it left.
const STEADY: &str = "produce --rate 10 --linger-ms 5 --no-verify";
/// Until the others say that a stopped broker is missing; Kafka's `replica.lag.time.max.ms` is 30 s.
const MISSED_TIMEOUT: Duration = Duration::from_secs(120);
const LOOK_INTERVAL: Duration = Duration::from_millis(20);

/// A real client. The warm-up outlasts the burst that a quota's window of 11 s allows at first.
const THROTTLED: &str = "--client librdkafka --connections 1 --warmup-seconds 15 --seconds 30";
/// The measured rate over the quotas of all brokers that lead a partition.
pub const SHARE_OF_QUOTA: &str = "share_of_quota";

/// What a round came to.
#[derive(Default)]
pub struct Measured {
    pub figures: Vec<(String, f64)>,
    /// How far they can be trusted.
    pub notes: Vec<String>,
    /// For charts, as the report has them.
    pub series: Option<Value>,
    pub curves: Map<String, Value>,
}

pub struct Round<'a> {
    of: Comparison<'a>,
    cluster: Cluster<'a>,
    topic: String,
    /// By the steps so far.
    written: Written,
    /// Rows that share a topic fill it once, and verify it once.
    is_filled: bool,
    is_read_back: bool,
}

impl<'a> Round<'a> {
    /// Starts the brokers. `None` after a signal.
    pub async fn start(
        of: Comparison<'a>,
        contender: &'a Contender,
        folder: &Path,
        topic: String,
    ) -> Result<Option<Self>> {
        let started = Cluster::start(contender, of.args, of.brokers, of.row.properties, folder);
        Ok(of.undisturbed(started).await?.map(|cluster| Round {
            of,
            cluster,
            topic,
            written: Written::default(),
            is_filled: false,
            is_read_back: false,
        }))
    }

    /// What fails leaves its files and topics behind, for a look. `None` after a signal.
    pub async fn measure(
        of: Comparison<'a>,
        contender: &'a Contender,
        folder: &Path,
        topic: String,
    ) -> Result<Option<Measured>> {
        if of.args.output.progress() {
            eprintln!("{}: {}", of.row.name, contender.label);
        }
        let Some(mut round) = Round::start(of, contender, folder, topic).await? else {
            return Ok(None);
        };
        let measured = of.undisturbed(round.steps()).await;
        if contender.running().is_some() {
            // What has failed is kept for a look, what was sent before it is not.
            let cleaned = round.clean_up(measured.is_ok()).await;
            let measured = measured?;
            cleaned?;
            return Ok(measured);
        }
        let measured = measured?;
        if measured.is_some() {
            // Killed, as their files go anyway: the last of Kafka's controllers may wait minutes for a quorum to stop.
            drop(round);
            remove_dir(folder)?;
        }
        Ok(measured)
    }

    async fn steps(&mut self) -> Result<Measured> {
        if self.is_warm() {
            let warm = format!(
                "produce --topic={} --records={} --warmup-seconds=0 --seconds=600 --no-verify",
                self.warm_up_topic(),
                self.of.args.warm_records
            );
            self.scenario(&warm, &[]).await?;
        }
        self.measure_row().await
    }

    async fn measure_row(&mut self) -> Result<Measured> {
        let (row, args) = (self.of.row, self.of.args);
        let mut measured = Measured::default();
        let started = self.cluster.start_ms.map(|ms| ("start_ms".to_string(), ms));
        measured.figures.extend(started);
        // The user's options are for what is measured, or for what was written before.
        let of_user = row.steps.iter().rposition(|step| *step != Step::Recover);
        for (i, step) in row.steps.iter().enumerate() {
            let options = match Some(i) == of_user {
                true => self.of.options,
                false => &[],
            };
            let report = self.step(*step, options).await?;
            if i + 1 < row.steps.len() {
                continue;
            }
            for (name, value) in report.numbers().filter(|(name, _)| row.counts(name)) {
                measured.figures.push((name.to_string(), value));
                if let Some(quota) = args.quota_bytes.filter(|_| name == "mb_per_s") {
                    let share =
                        value * BYTES_PER_MB / (quota as f64 * self.leaders().await? as f64);
                    measured.figures.push((SHARE_OF_QUOTA.to_string(), share));
                }
                if row.floor == name {
                    let related = self.of.floor.beside(name, value, self.of.replicas());
                    measured.figures.extend(related);
                }
            }
            measured.notes = report.notes;
            measured.series = report.series;
            measured.curves = report.curves;
        }
        Ok(measured)
    }

    async fn step(&mut self, step: Step, options: &[String]) -> Result<Report> {
        match step {
            Step::Run(line) if self.of.args.quota_bytes.is_some() => verified(
                self.scenario(&format!("{line} {THROTTLED}"), options)
                    .await?,
            ),
            Step::Run(line) => verified(self.scenario(line, options).await?),
            Step::Fill { .. } if self.is_filled => Ok(Report::new("fill")),
            Step::Fill {
                records,
                partitions,
            } => {
                let report = self.fill(records, partitions, options).await?;
                (self.is_filled, self.is_read_back) = (true, false);
                Ok(report)
            }
            Step::Read => self.read(options).await,
            Step::Evict => self.cluster.evict().await.map(|()| Report::new("evict")),
            Step::Cool => {
                self.cluster.cool().await?;
                self.read_warm_up().await?;
                Ok(Report::new("cool"))
            }
            Step::Recover => {
                let (first, all) = self.cluster.recover(&self.topic).await?;
                self.read_back().await?;
                let mut report = Report::new("recovery");
                report.number("first_answer_ms", "", first, 1, "ms");
                report.number("acknowledged_ms", "", all, 1, "ms");
                Ok(report)
            }
            Step::Failover { restart } => self.failover(restart, options).await,
            Step::Return { records } => self.miss_and_return(records, options).await,
            Step::Degraded { partitions } => self.degraded(partitions, options).await,
            Step::LongOutage => self.long_outage(options).await,
        }
    }

    /// Only counts the records, so that brokers need not wait for the harness; then reads them again, and checks them.
    async fn read(&mut self, options: &[String]) -> Result<Report> {
        let mut plan = self.reading(options)?;
        plan.check = Check::Count;
        let before = device_read_bytes(&plan.target.pids);
        let result = consume::run(&plan, self.of.interrupt).await?;
        let mut report = sound(consume::report(&plan, &result))?;
        report.notes.retain(|note| note != consume::UNCHECKED);
        if let Some((before, after)) = before.zip(device_read_bytes(&plan.target.pids)) {
            let share = after.saturating_sub(before) as f64 / result.measured.bytes().max(1) as f64;
            report.number("share_from_disk", "", share, 2, "");
        }
        if !self.is_read_back {
            self.read_back().await?;
            self.is_read_back = true;
        }
        Ok(report)
    }

    /// The harness's own command line, against these brokers.
    async fn scenario(&self, line: &str, options: &[String]) -> Result<Report> {
        let cli = self.parse(line, options)?;
        sound(scenario::run(cli.scenario, self.of.interrupt.clone()).await?)
    }

    async fn fill(&mut self, records: u64, partitions: u32, options: &[String]) -> Result<Report> {
        let records = self.of.args.fill_records.unwrap_or(records);
        let line = format!(
            "produce --partitions={partitions} --records={records} --warmup-seconds=0 \
             --seconds=3600 --no-verify"
        );
        self.write(&line, options, self.of.interrupt).await
    }

    /// `produce`, of which it is remembered what was acknowledged.
    async fn write(
        &mut self,
        line: &str,
        options: &[String],
        interrupt: &Interrupt,
    ) -> Result<Report> {
        let plan = self.producing(line, options)?;
        let result = load::write(&plan, interrupt, &mut self.written).await?;
        sound(load::report(&plan, &result))
    }

    /// Everything that was acknowledged so far must be there.
    async fn read_back(&self) -> Result<()> {
        let target = self.reading(&[])?.target;
        let mut control = Connection::open(&target.access, &target.bootstrap).await?;
        let topic = wait_for_leaders(&mut control, &self.topic, None).await?;
        let from = list_offsets(&topic, EARLIEST).await?;
        let read_back = self
            .written
            .read_back(&topic, &from, target.progress, self.of.interrupt);
        let (found, _) = read_back.await?;
        let mut report = Report::new("read back");
        report.findings(&found);
        verified(report).map(drop)
    }

    async fn failover(&mut self, restart: bool, options: &[String]) -> Result<Report> {
        // Parsed like a user's, for its options; the fault is ours.
        let Scenario::Failover(args) = self.parse("failover --command true", options)?.scenario
        else {
            unreachable!("failover was asked for");
        };
        let (target, factor) = (args.target.target()?, args.replication_factor);
        let plan = failover_plan(target, &args.topic, factor, &args.writing);
        let cluster = &mut self.cluster;
        let fault = async |leader: &str| match restart {
            true => {
                cluster.stop(leader).await?;
                cluster.bring_back(leader)
            }
            false => cluster.kill(leader),
        };
        let result = failover::run(&plan, self.of.interrupt, fault).await?;
        verified(failover::report(&plan, &result))
    }

    /// A broker is away while the others take in much, and has to get it once it is back.
    async fn miss_and_return(&mut self, records: u64, options: &[String]) -> Result<Report> {
        let interrupt = self.of.interrupt;
        let before = self.write(STEADY, options, interrupt).await?;
        let missing = self.cluster.last();
        self.cluster.stop(&missing).await?;
        let missed = self.fill(records, 16, &[]).await?;
        let (target, topic) = (self.reading(&[])?.target, self.topic.clone());
        self.wait_until_missed(&missing).await?;

        let (begin, in_sync) = (Instant::now(), Arc::new(OnceLock::new()));
        self.cluster.bring_back(&missing)?;
        let until = in_sync.clone();
        let interrupt = interrupt.or(async move {
            wait_for_replicas(target, topic, |behind| behind == 0).await;
            let _ = until.set(begin.elapsed());
        });
        let mut options = options.to_vec();
        options.extend(["--warmup-seconds=0", "--seconds=3600"].map(String::from));
        let during = self.write(STEADY, &options, &interrupt).await?;
        let Some(in_sync) = in_sync.get() else {
            return Err(LoadError::Timeout(format!("{missing} is not in sync")));
        };
        self.read_back().await?;
        let mut report = Report::new("return");
        report.number("in_sync_ms", "", in_sync.as_secs_f64() * 1000.0, 1, "ms");
        let hosted = self.of.replicas() as f64 / self.of.brokers as f64;
        let mb = (produced_mb(&missed) + produced_mb(&during)) * hosted;
        report.number(
            "catch_up_mb_per_s",
            "",
            mb / in_sync.as_secs_f64(),
            1,
            "MB/s",
        );
        let (before_p99, p99) = (figure(&before, "p99_ms"), figure(&during, "p99_ms"));
        report.number("before_p99_ms", "", before_p99, 3, "ms");
        report.number("p99_ms", "", p99, 3, "ms");
        report.notes = during.notes;
        report.series = during.series;
        report.curves = during.curves;
        Ok(report)
    }

    /// Waits until a stopped broker has left the ISR.
    async fn wait_until_missed(&self, missing: &str) -> Result<()> {
        let target = self.reading(&[])?.target;
        let noticed = wait_for_replicas(target, self.topic.clone(), |behind| behind > 0);
        tokio::time::timeout(MISSED_TIMEOUT, noticed)
            .await
            .map_err(|_| LoadError::Timeout(format!("nobody misses {missing}, which is gone")))
    }

    fn producing(&self, line: &str, options: &[String]) -> Result<load::LoadPlan> {
        let plan = scenario::stream(&self.parse(line, options)?.scenario);
        plan.unwrap_or_else(|| unreachable!("{line} sends a stream"))
    }

    /// `consume`, of the topic of this round.
    fn reading(&self, options: &[String]) -> Result<consume::ConsumePlan> {
        match self.parse("consume", options)?.scenario {
            Scenario::Consume(args) => args.plan(),
            _ => unreachable!("consume was asked for"),
        }
    }

    fn parse(&self, line: &str, options: &[String]) -> Result<Cli> {
        let (scenario, rest) = line.split_once(' ').unwrap_or((line, ""));
        let mut words: Vec<String> = vec!["ottla-loadtest".into(), scenario.into()];
        words.push(format!("--topic={}", self.topic));
        words.extend(rest.split_whitespace().map(String::from));
        words.push(format!("--bootstrap={}", self.cluster.bootstrap()));
        words.push(format!("--threads={}", self.of.args.output.threads()));
        words.extend(self.cluster.pids().iter().map(|pid| format!("--pid={pid}")));
        let config = self.cluster.command_config();
        words.extend(config.map(|path| format!("--command-config={}", path.display())));
        if !["consume", "share"].contains(&scenario) {
            words.push(format!("--replication-factor={}", self.of.replicas()));
        }
        if !self.of.args.output.progress() {
            words.push("--quiet".into());
        }
        words.extend(options.iter().cloned());
        Cli::parse_with_defaults(words).map_err(|error| LoadError::Usage(error.to_string()))
    }

    /// How many brokers lead a partition of the topic.
    async fn leaders(&self) -> Result<usize> {
        let target = self.reading(&[])?.target;
        let mut control = Connection::open(&target.access, &target.bootstrap).await?;
        let topic = wait_for_leaders(&mut control, &self.topic, None).await?;
        Ok(topic.leaders.iter().collect::<BTreeSet<_>>().len())
    }

    /// Whether something else is done before what is measured.
    fn is_warm(&self) -> bool {
        let row = self.of.row;
        let is_wanted = self.of.args.warm_records > 0 && self.of.args.quota_bytes.is_none();
        row.warm && is_wanted && !row.steps.is_empty()
    }

    /// New processes are as slow as the first were.
    async fn read_warm_up(&self) -> Result<()> {
        if self.is_warm() {
            let line = format!("consume --topic={} --no-verify", self.warm_up_topic());
            self.scenario(&line, &[]).await?;
        }
        Ok(())
    }

    fn warm_up_topic(&self) -> String {
        format!("{}-warm-up", self.topic)
    }

    /// Who runs on keeps nothing of this, but the topic of a run that failed.
    async fn clean_up(&self, all: bool) -> Result<()> {
        let target = self.reading(&[])?.target;
        let mut control = Connection::open(&target.access, &target.bootstrap).await?;
        delete_topic(&mut control, &self.warm_up_topic()).await?;
        if all {
            delete_topic(&mut control, &self.topic).await?;
        }
        Ok(())
    }
}

/// NaN if the report lacks it. Reports show NaN as a missing value.
fn figure(report: &Report, name: &str) -> f64 {
    let found = report.numbers().find(|(known, _)| *known == name);
    found.map_or(f64::NAN, |(_, value)| value)
}

fn produced_mb(load: &Report) -> f64 {
    figure(load, "mb_per_s") * figure(load, "seconds")
}

/// Returns once so many replicas are not in sync; who does not answer is asked again.
async fn wait_for_replicas(target: Target, topic: String, enough: impl Fn(usize) -> bool) {
    loop {
        let ask = async {
            let mut control = Connection::open(&target.access, &target.bootstrap).await?;
            while !enough(replicas_behind(&mut control, &topic).await?) {
                tokio::time::sleep(LOOK_INTERVAL).await;
            }
            Result::Ok(())
        };
        match ask.await {
            Ok(()) => return,
            Err(_) => tokio::time::sleep(LOOK_INTERVAL).await,
        }
    }
}
