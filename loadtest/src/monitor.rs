//! Watches a run: when it ends, what it used, a line of progress, and figures over time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::error::{LoadError, Result};
use crate::flow::{Counts, Flow, Span, Window};
use crate::histogram::LatencySummary;
use crate::procstat::{CpuSample, CpuUsage, MemoryWatch, device_write_bytes, rss_bytes_of_all};
use crate::report::{Report, grouped};
use crate::scenario::{BYTES_PER_MB, Interrupt, Target, report_cpu, report_memory};

/// A series has about so many points, and none closer than this.
const POINTS: u32 = 400;
const POINT_INTERVAL_MIN: Duration = Duration::from_millis(250);
/// Half a minute at the shortest interval: who runs longer wants to know what grows.
const DRIFT_POINTS_MIN: usize = 120;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

pub struct Monitor {
    target: Target,
    window: Arc<Window>,
    flows: Vec<Arc<Flow>>,
    memory: MemoryWatch,
    first: Option<CpuSample>,
    /// The brokers' device write counters at the start and the end of the window.
    device_bytes: (Option<u64>, Option<u64>),
    /// Where the current interval began.
    last: Option<(CpuSample, Vec<Counts>)>,
    series: Series,
    point_interval: Duration,
    shown: Vec<u64>,
}

/// Columns of figures over time; `seconds` is when each interval ended. An interval without a latency has NaN, which is
/// null in JSON.
#[derive(Clone, Debug, Default)]
pub struct Series(BTreeMap<String, Vec<f64>>);

impl Series {
    fn push(&mut self, name: String, value: f64) {
        let rounded = (value * 1000.0).round() / 1000.0;
        self.0.entry(name).or_default().push(rounded);
    }

    pub fn json(&self) -> Value {
        json!(self.0)
    }

    fn last(&self, name: &str) -> Option<f64> {
        self.0.get(name)?.last().copied()
    }

    /// Means of the first and of the last tenth of a column; not of a short one.
    fn drift(&self, name: &str) -> Option<(f64, f64)> {
        let column = self
            .0
            .get(name)
            .filter(|column| column.len() >= DRIFT_POINTS_MIN)?;
        let tenth = column.len() / 10;
        let mean = |values: &[f64]| {
            let known = values.iter().filter(|value| !value.is_nan());
            let count = known.clone().count();
            (count > 0).then(|| known.sum::<f64>() / count as f64)
        };
        mean(&column[..tenth]).zip(mean(&column[column.len() - tenth..]))
    }
}

/// What one flow came to.
#[derive(Clone, Debug)]
pub struct FlowResult {
    pub prefix: &'static str,
    pub label: &'static str,
    pub counts: Counts,
    pub seconds: f64,
    pub latency: LatencySummary,
    /// By brokers, for quotas.
    pub held_back_ms: u64,
    curve: Value,
}

/// What a run came to.
#[derive(Clone, Debug, Default)]
pub struct Measurement {
    pub interrupted: bool,
    pub seconds: f64,
    pub span: Option<Span>,
    pub flows: Vec<FlowResult>,
    pub cpu: CpuUsage,
    pub rss_peak_bytes: u64,
    /// Written by the brokers. `None` if unreadable, as for another user's process.
    pub device_bytes: Option<u64>,
    pub series: Series,
}

impl Monitor {
    pub fn new(target: &Target, window: &Arc<Window>, flows: Vec<Arc<Flow>>) -> Monitor {
        Monitor {
            target: target.clone(),
            window: window.clone(),
            memory: MemoryWatch::start(&target.pids),
            first: None,
            device_bytes: (None, None),
            last: None,
            series: Series::default(),
            point_interval: ((window.until() - window.from) / POINTS).max(POINT_INTERVAL_MIN),
            shown: vec![0; flows.len()],
            flows,
        }
    }

    /// For a run that ends when its work is done, long before its window does.
    pub fn open_ended(mut self) -> Monitor {
        self.point_interval = POINT_INTERVAL_MIN;
        self
    }

    /// Returns at the end of the window, at a signal, or when `early` does.
    pub async fn watch(
        &mut self,
        early: impl Future<Output = Result<()>>,
        interrupt: &Interrupt,
    ) -> Result<()> {
        tokio::pin!(early);
        let (from, until) = (self.window.from, self.window.until());
        let every = self.point_interval;
        let mut points = tokio::time::interval_at((from + every).into(), every);
        points.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
        let mut progress = tokio::time::interval(PROGRESS_INTERVAL);
        let mut interrupt = interrupt.clone();
        let outcome = loop {
            tokio::select! {
                () = tokio::time::sleep_until(from.into()), if self.first.is_none() => {
                    self.begin()?;
                }
                () = tokio::time::sleep_until(until.into()) => break Ok(()),
                () = interrupt.wait() => break Ok(()),
                ended = &mut early => break ended,
                _ = points.tick() => self.point()?,
                _ = progress.tick(), if self.target.progress => self.show(),
            }
        };
        if self.first.is_none() && Instant::now() >= from {
            self.begin()?;
        }
        self.clear();
        outcome
    }

    fn begin(&mut self) -> Result<()> {
        let sample = CpuSample::take(&self.target.pids)?;
        self.first = Some(sample);
        self.device_bytes.0 = device_write_bytes(&self.target.pids).ok();
        self.memory.begin(rss_bytes_of_all(&self.target.pids)?);
        self.last = Some((
            sample,
            self.flows.iter().map(|flow| flow.counts()).collect(),
        ));
        for flow in &self.flows {
            flow.latencies.recent();
        }
        Ok(())
    }

    /// Adds what happened since the last point.
    fn point(&mut self) -> Result<()> {
        let now = CpuSample::take(&self.target.pids)?;
        let Some((before, counts)) = self.last.take() else {
            return Ok(());
        };
        let used = now.since(&before);
        let seconds = used.wall_s.max(1e-9);
        let at = now.at.saturating_duration_since(self.window.from);
        self.series.push("seconds".into(), at.as_secs_f64());
        for (flow, before) in self.flows.iter().zip(&counts) {
            let bytes = flow.counts().bytes - before.bytes;
            let mut push = |name: &str, value| {
                self.series.push(format!("{}{name}", flow.prefix), value);
            };
            push("mb_per_s", bytes as f64 / BYTES_PER_MB / seconds);
            let latency = flow.latencies.recent();
            let known = |ms| if latency.count > 0 { ms } else { f64::NAN };
            push("p50_ms", known(latency.p50_ms));
            push("p99_ms", known(latency.p99_ms));
            push("max_ms", known(latency.max_ms));
        }
        self.series.push("own_cores".into(), used.own_s / seconds);
        if !self.target.pids.is_empty() {
            let rss_mb = rss_bytes_of_all(&self.target.pids)? as f64 / BYTES_PER_MB;
            self.series.push("broker_rss_mb".into(), rss_mb);
            self.series
                .push("broker_cores".into(), used.brokers_s / seconds);
        }
        self.last = Some((now, self.flows.iter().map(|flow| flow.counts()).collect()));
        Ok(())
    }

    fn show(&mut self) {
        let mut line = format!("{:5} s", self.window.start.elapsed().as_secs());
        if Instant::now() < self.window.from {
            line += "  warming up";
        }
        for (flow, shown) in self.flows.iter().zip(&mut self.shown) {
            let bytes = flow.bytes_ever.load(Ordering::Relaxed);
            let mb_per_s = (bytes - *shown) as f64 / BYTES_PER_MB;
            *shown = bytes;
            line += &format!("  {} {mb_per_s:.1} MB/s", flow.label);
            let lately = |name| self.series.last(&format!("{}{name}", flow.prefix));
            if let Some((p50, p99)) = lately("p50_ms").zip(lately("p99_ms"))
                && p99 > 0.0
            {
                line += &format!(" p50 {p50:.1} p99 {p99:.1} ms");
            }
            match flow.errors.load(Ordering::Relaxed) {
                0 => {}
                errors => line += &format!(" {} refused", grouped(errors as f64, 0)),
            }
        }
        eprint!("\r\x1b[2K{line}");
    }

    fn clear(&self) {
        if self.target.progress {
            eprint!("\r\x1b[2K");
        }
    }

    /// CPU is counted until now: call it at the end of the window. Of a process that is gone it was last seen
    /// some time ago.
    pub fn stop(&mut self) -> CpuUsage {
        self.window.end(Instant::now());
        self.memory.end();
        self.device_bytes.1 = device_write_bytes(&self.target.pids).ok();
        let seen = self.last.as_ref().map(|(sample, _)| *sample);
        let last = CpuSample::take(&self.target.pids).ok().or(seen);
        let both = self.first.zip(last);
        both.map_or_else(CpuUsage::default, |(first, last)| last.since(&first))
    }

    /// Once all that was due has been seen.
    pub fn finish(self, cpu: CpuUsage, interrupt: &Interrupt) -> Measurement {
        let result = |flow: &Arc<Flow>| FlowResult {
            prefix: flow.prefix,
            label: flow.label,
            counts: flow.counts(),
            seconds: self.window.seconds(),
            latency: flow.latencies.summary(),
            held_back_ms: flow.held_back_ms(),
            curve: flow.latencies.curve(),
        };
        let (before, after) = self.device_bytes;
        Measurement {
            interrupted: interrupt.is_set(),
            seconds: self.window.seconds(),
            span: Some(self.window.span()),
            flows: self.flows.iter().map(result).collect(),
            cpu,
            rss_peak_bytes: self.memory.peak_bytes(),
            device_bytes: after
                .zip(before)
                .map(|(after, before)| after.saturating_sub(before)),
            series: self.series,
        }
    }
}

/// Does something that ends when so many records have moved, with a line on the terminal each second.
pub async fn show_progress<T>(
    work: impl Future<Output = T>,
    flow: &Flow,
    records: u64,
    what: &str,
    progress: bool,
) -> T {
    tokio::pin!(work);
    let mut tick = tokio::time::interval(PROGRESS_INTERVAL);
    let all = grouped(records as f64, 0);
    let done = loop {
        tokio::select! {
            done = &mut work => break done,
            _ = tick.tick(), if progress => {
                let moved = grouped(flow.counts().records as f64, 0);
                eprint!("\r\x1b[2K{moved} of {all} {what}");
            }
        }
    };
    if progress {
        eprint!("\r\x1b[2K");
    }
    done
}

/// A task's result; a panic is an error, too.
pub fn joined<T>(ended: std::result::Result<Result<T>, tokio::task::JoinError>) -> Result<T> {
    ended.unwrap_or_else(|panic| Err(LoadError::Usage(panic.to_string())))
}

/// Waits for all tasks, or the first error. What is left after an early end stays in the set.
pub async fn join_all<T: 'static>(
    tasks: &mut JoinSet<Result<T>>,
    mut each: impl FnMut(T),
) -> Result<()> {
    while let Some(ended) = tasks.join_next().await {
        each(joined(ended)?);
    }
    Ok(())
}

impl FlowResult {
    pub fn mb_per_s(&self) -> f64 {
        self.counts.bytes as f64 / BYTES_PER_MB / self.seconds.max(1e-9)
    }

    pub fn records_per_s(&self) -> f64 {
        self.counts.records as f64 / self.seconds.max(1e-9)
    }

    fn report(&self, report: &mut Report) {
        let name = |name: &str| format!("{}{name}", self.prefix);
        let label = self.label;
        report.number(&name("mb_per_s"), label, self.mb_per_s(), 2, "MB/s");
        report.number(
            &name("records_per_s"),
            "",
            self.records_per_s(),
            0,
            "records/s",
        );
        if self.latency.count > 0 {
            self.latency.report(report, self.prefix, label);
            report.curve(label, self.curve.clone());
        }
    }
}

impl Measurement {
    /// Bytes of all flows: what the CPU was used for.
    pub fn bytes(&self) -> u64 {
        self.flows.iter().map(|flow| flow.counts.bytes).sum()
    }

    pub fn report(&self, report: &mut Report, target: &Target) {
        report.interrupted = self.interrupted;
        report.span = self.span;
        report.number("seconds", "measured", self.seconds, 1, "s");
        for flow in &self.flows {
            flow.report(report);
        }
        if !target.part {
            report_cpu(
                report,
                &self.cpu,
                self.bytes(),
                &target.pids,
                target.threads,
            );
        }
        report_memory(report, target, self.rss_peak_bytes);
        report.series = Some(self.series.json());
        let columns = [
            ("p99_ms", "p99", "ms"),
            ("broker_rss_mb", "broker memory", "MB"),
        ];
        for (column, what, unit) in columns {
            if let Some((first, last)) = self.series.drift(column) {
                let (first, last) = (grouped(first, 1), grouped(last, 1));
                report.note(format!(
                    "{what} in the first tenth of the time {first}, in the last {last} {unit}"
                ));
            }
        }
        if self.interrupted && self.seconds == 0.0 {
            report.note("interrupted during the warm-up: nothing was measured");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_interval_without_acknowledgements_has_no_latency() {
        let target = Target {
            bootstrap: String::new(),
            access: Default::default(),
            pids: Vec::new(),
            threads: 1,
            progress: false,
            part: false,
        };
        let window = Window::new(Duration::ZERO, Duration::from_secs(3_600));
        let flow = Flow::new("", "", &window);
        let mut monitor = Monitor::new(&target, &window, vec![flow.clone()]);
        monitor.begin().unwrap();
        monitor.point().unwrap();
        let acknowledged = window.from + Duration::from_millis(2);
        flow.tally().late(acknowledged, window.from, 1);
        monitor.point().unwrap();
        assert_eq!(monitor.series.json()["p99_ms"], json!([null, 2.0]));
    }

    #[test]
    fn growth_shows_in_tenths() {
        let mut series = Series::default();
        (0..119).for_each(|i| series.push("p99_ms".into(), f64::from(i)));
        assert_eq!(series.drift("p99_ms"), None);
        series.push("p99_ms".into(), 119.0);
        assert_eq!(series.drift("p99_ms"), Some((5.5, 113.5)));
        assert_eq!(series.drift("broker_rss_mb"), None);
    }
}
