//! The one engine of all scenarios that send a stream: producers, consumers at the tail and behind, a
//! measured window, and a check of every record. What makes a scenario is in `args/load.rs`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::ResponseError;
use serde_json::json;

use super::audience::{Audience, Found, Written};
use super::clients::Consumer;
use super::fleet::{Fleet, Producers};
use super::java::Java;
use super::librdkafka;
use super::producer::Outcome;
use super::reader::led;
use super::shape::Shape;
use super::{BYTES_PER_MB, Client, Interrupt, Target};
use crate::client::cluster::{LATEST, LEADERS_TIMEOUT, Topic, follow_offsets};
use crate::client::connection::Connection;
use crate::error::{LoadError, Result};
use crate::flow::{Flow, Window};
use crate::mix::Mix;
use crate::monitor::{FlowResult, Measurement, Monitor, join_all};
use crate::report::{Report, grouped};
use crate::verify::Findings;

/// To write what consumers then catch up with.
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(3_600);

/// How much is sent, over all connections.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Rate {
    /// As fast as answers come.
    Max,
    BytesPerSecond(f64),
    RecordsPerSecond(f64),
}

#[derive(Clone)]
pub struct LoadPlan {
    /// Name of the scenario.
    pub name: String,
    pub target: Target,
    pub topic: String,
    pub partitions: u32,
    pub replication_factor: i16,
    pub record_bytes: usize,
    /// Keys and sizes; without it all records are alike.
    pub mix: Option<Mix>,
    /// `None` for the client's own default.
    pub batch_bytes: Option<usize>,
    pub batches_per_request: usize,
    pub acks: i16,
    pub connections: usize,
    pub in_flight: usize,
    pub idempotent: bool,
    pub rate: Rate,
    pub shape: Shape,
    /// How long a producer with a rate collects records for a batch.
    pub linger: Duration,
    pub warmup: Duration,
    pub measure: Duration,
    /// Ends the run when so many records were sent, if that is earlier.
    pub records_max: Option<u64>,
    /// Consumers of all partitions, from the end on.
    pub tail_readers: usize,
    /// Consumers of all partitions, from the beginning, once the warm-up is over. The run ends when
    /// they have reached what was the end then.
    pub past_readers: usize,
    /// Written before the run.
    pub backlog_bytes: u64,
    /// A consumer group whose commits are followed.
    pub sink_group: Option<String>,
    pub verify: bool,
    pub client: Client,
}

impl LoadPlan {
    pub fn mean_record_bytes(&self) -> f64 {
        let mix = self.mix.as_ref();
        mix.map_or(self.record_bytes as f64, Mix::mean_bytes)
    }
}

#[derive(Default)]
pub struct LoadResult {
    pub measured: Measurement,
    /// Of each partition of the topic.
    pub replicas: usize,
    /// Refused batches by Kafka error code, over the whole run.
    pub errors: BTreeMap<i16, u64>,
    /// Over the whole run, warm-up included.
    pub acknowledged_batches: u64,
    pub unacknowledged_batches: u64,
    pub findings: Option<Findings>,
    /// Whether the consumers that began behind arrived.
    pub caught_up: Option<bool>,
    /// Requests hardly ever waited for an answer to an earlier one.
    pub seldom_waited: bool,
    /// See `librdkafka::may_spin`.
    pub client_may_spin: bool,
    /// What ended the run early, or kept the records from being read back.
    pub failure: Option<LoadError>,
}

impl LoadResult {
    /// What was acknowledged.
    pub fn produced(&self) -> &FlowResult {
        &self.measured.flows[0]
    }

    /// Adds up what the connections have counted.
    fn account(&mut self, outcomes: &[Outcome]) {
        for outcome in outcomes {
            for (code, count) in &outcome.errors {
                *self.errors.entry(*code).or_insert(0) += count;
            }
            self.acknowledged_batches += outcome.ledger.acknowledged();
            self.unacknowledged_batches += outcome.ledger.unacknowledged.len();
        }
    }

    fn most_frequent_error(&self) -> Option<ResponseError> {
        let most = self.errors.iter().max_by_key(|(_, count)| **count)?;
        ResponseError::try_from_code(*most.0)
    }

    pub fn broker_cpu_us_per_request(&self) -> f64 {
        self.measured.cpu.brokers_s * 1e6 / (self.produced().counts.requests as f64).max(1.0)
    }
}

pub async fn run(plan: &LoadPlan, interrupt: &Interrupt) -> Result<LoadResult> {
    write(plan, interrupt, &mut Written::default()).await
}

/// The same; what was acknowledged is added to `written`, for who looks later whether it is there.
pub async fn write(
    plan: &LoadPlan,
    interrupt: &Interrupt,
    written: &mut Written,
) -> Result<LoadResult> {
    let target = &plan.target;
    let ready = target.with_topic(&plan.topic, plan.partitions, plan.replication_factor);
    let (mut control, mut topic) = interrupt.prepare(ready).await?;
    if plan.backlog_bytes > 0 {
        let plan = &backlog(plan);
        let filled = measure(plan, &mut topic, &mut control, interrupt, written).await?;
        filled.failure.map_or(Ok(()), Err)?;
    }
    measure(plan, &mut topic, &mut control, interrupt, written).await
}

/// The same records as fast as possible, before the run.
fn backlog(plan: &LoadPlan) -> LoadPlan {
    LoadPlan {
        rate: Rate::Max,
        in_flight: plan.in_flight.max(5),
        records_max: Some((plan.backlog_bytes as f64 / plan.mean_record_bytes()).ceil() as u64),
        warmup: Duration::ZERO,
        measure: BACKLOG_TIMEOUT,
        tail_readers: 0,
        past_readers: 0,
        sink_group: None,
        verify: false,
        ..plan.clone()
    }
}

async fn measure(
    plan: &LoadPlan,
    topic: &mut Topic,
    control: &mut Connection,
    interrupt: &Interrupt,
    before: &mut Written,
) -> Result<LoadResult> {
    // Also shows that every leader is ready, so that creation is not measured.
    let first_offsets = interrupt.prepare(follow_offsets(topic, LATEST)).await?;
    let run_id = uuid::Uuid::new_v4().as_u64_pair().0;
    let connected = async {
        let (mut fleet, mut java) = (None, None);
        match plan.client {
            Client::Own => fleet = Some(Fleet::connect(plan, topic, run_id, control).await?),
            Client::Java => java = Some(Java::for_stream(plan, run_id, &first_offsets).await?),
            Client::Librdkafka => {}
        }
        let (bootstrap, count) = (
            &plan.target.bootstrap,
            plan.tail_readers + plan.past_readers,
        );
        let consumers = Consumer::connect(plan.client, java.as_ref(), bootstrap, topic, count);
        Ok((fleet, consumers.await?, java))
    };
    let (fleet, consumers, java) = interrupt.prepare(connected).await?;
    let window = Window::new(plan.warmup, plan.measure);
    let gathered = Audience::gather(
        plan,
        consumers,
        topic,
        &first_offsets,
        run_id,
        before,
        &window,
    );
    let mut audience = gathered.await?;
    let mut flows = vec![Flow::new("", "acknowledged", &window)];
    flows.extend(audience.flows.iter().cloned());
    let mut monitor = Monitor::new(&plan.target, &window, flows.clone());
    let mut producers = match (fleet, &java) {
        (Some(fleet), _) => fleet.start(plan, &flows[0]),
        (_, Some(java)) => {
            let read = flows.get(1).filter(|_| plan.tail_readers > 0);
            java.start(&window, Some(&flows[0]), read);
            Producers::of_java(java.clone())
        }
        _ => librdkafka::start(plan, topic, run_id, &flows[0]),
    };
    let early = async {
        tokio::select! {
            ended = join_all(&mut producers.tasks, |()| ()) => ended,
            ended = audience.leave_early() => ended,
        }
    };
    let watched = monitor.watch(early, interrupt).await;
    let cpu = monitor.stop();
    let (outcomes, drained) = producers.finish(interrupt).await;
    let failure = watched.and(drained).err();
    // Nothing can be verified if a producer did not say what it sent.
    let is_unaccounted = java.is_some() && outcomes.len() < plan.connections;
    if is_unaccounted {
        let silent = || LoadError::Timeout("the Java producers did not finish".into());
        return Err(failure.unwrap_or_else(silent));
    }
    if flows[0].counts().records == 0
        && let Some(error) = failure
    {
        return Err(error);
    }

    let mut result = LoadResult {
        replicas: topic.replicas,
        seldom_waited: producers.seldom_waited(),
        client_may_spin: librdkafka::may_spin(plan, topic),
        caught_up: audience.caught_up(),
        failure,
        ..LoadResult::default()
    };
    result.account(&outcomes);
    if plan.acks != 0
        && result.acknowledged_batches == 0
        && let Some(error) = result.most_frequent_error()
    {
        return Err(LoadError::Broker {
            doing: format!("producing to {}: nothing was acknowledged", plan.topic),
            error,
            detail: None,
        });
    }
    let ledgers = outcomes.iter().map(|outcome| outcome.ledger.clone());
    let mut own = Written::default();
    own.add(run_id, ledgers.collect());
    let found = look(
        plan,
        topic,
        &first_offsets,
        &mut audience,
        before,
        &own,
        interrupt,
    )
    .await;
    // Only now: consumers that lag have to be seen in the latencies.
    count_unsent(plan, &flows, &outcomes, &found.findings);
    result.measured = monitor.finish(cpu, interrupt);
    let ledgers = outcomes.into_iter().map(|outcome| outcome.ledger);
    before.add(run_id, ledgers.collect());
    before.from.get_or_insert(first_offsets);
    result.findings = found.findings.known(found.whole);
    result.failure = result.failure.or(found.failure);
    Ok(result)
}

/// Records that were due and never sent have waited until the end, for their acknowledgement and for the
/// consumers at the tail.
fn count_unsent(plan: &LoadPlan, flows: &[Arc<Flow>], outcomes: &[Outcome], found: &Findings) {
    let acknowledged = (plan.acks != 0).then(|| (flows[0].tally(), 1));
    // Who cannot look into what was sent knows no latencies, and these alone would say nothing.
    let timed = plan.tail_readers > 0 && found.compressed_batches == 0;
    // Theirs is the first flow of the audience.
    let read = timed.then(|| (flows[1].tally(), plan.tail_readers as u64));
    for (mut tally, times) in acknowledged.into_iter().chain(read) {
        for outcome in outcomes {
            for (due, records) in &outcome.unsent {
                tally.late(outcome.ended, *due, records * times);
            }
        }
    }
}

/// What is found in the topic by those who read along and, unless they have read all, by reading it back.
async fn look(
    plan: &LoadPlan,
    topic: &Topic,
    first_offsets: &[i64],
    audience: &mut Audience,
    before: &Written,
    own: &Written,
    interrupt: &Interrupt,
) -> Found {
    let mut found = Found::default();
    let topic = match plan.verify || plan.tail_readers > 0 || plan.sink_group.is_some() {
        // Others may lead it by now.
        true => found.keep(led(topic, LEADERS_TIMEOUT, interrupt).await),
        false => None,
    };
    let topic = topic.flatten();
    let (topic, expected) = (topic.as_ref(), &own.expected);
    let finished = audience.finish(topic, before, expected, interrupt, &mut found);
    finished.await;
    if let Some(topic) = topic
        && plan.verify
        && !found.whole
    {
        let progress = plan.target.progress;
        let read_back = own.read_back(topic, first_offsets, progress, interrupt);
        if let Some((findings, whole)) = found.keep(read_back.await) {
            found.findings.add(&findings);
            found.whole = whole;
        }
    }
    found
}

pub fn report(plan: &LoadPlan, result: &LoadResult) -> Report {
    let mut report = Report::new(&plan.name);
    let (name, partitions, replicas) = (&plan.topic, plan.partitions, result.replicas);
    let topic = format!("{name}, {partitions} partitions with {replicas} replicas each");
    report.text("topic", "topic", topic);
    report.text("client", "client", plan.client.name());
    result.measured.report(&mut report, &plan.target);
    let produced = result.produced();
    report.count("records", "records acknowledged", produced.counts.records);
    if !plan.target.pids.is_empty() && !plan.target.part {
        let per_request = result.broker_cpu_us_per_request();
        let name = "broker_cpu_us_per_request";
        report.number(name, "broker CPU", per_request, 1, "us/request");
        if let Some(written) = result.measured.device_bytes {
            let stored = produced.counts.bytes * replicas as u64;
            let (ratio, unit) = (
                written as f64 / stored.max(1) as f64,
                "bytes per byte and replica",
            );
            report.number("write_amplification", "written to disk", ratio, 2, unit);
        }
    }
    let refused = result.unacknowledged_batches;
    report.count(
        "unacknowledged_batches",
        "batches not acknowledged",
        refused,
    );
    report.errors("errors", "errors", &result.errors);
    if let Some(caught_up) = result.caught_up {
        let shown = if caught_up { "yes" } else { "not in this time" };
        report.value("caught_up", "caught up", shown, json!(caught_up));
    }
    match &result.findings {
        None if plan.verify => report.unverified("not all was read back"),
        None => report.unverified("--no-verify"),
        Some(findings) => report.findings(findings),
    }
    notes(&mut report, plan, result);
    if let Some(error) = &result.failure {
        report.fail(error);
    }
    report
}

fn notes(report: &mut Report, plan: &LoadPlan, result: &LoadResult) {
    let produced = result.produced();
    let (rate, reached, unit) = match plan.rate {
        Rate::Max => (0.0, 0.0, ""),
        Rate::BytesPerSecond(rate) => (rate / BYTES_PER_MB, produced.mb_per_s(), "MB/s"),
        Rate::RecordsPerSecond(rate) => (rate, produced.records_per_s(), "records/s"),
    };
    let rate = rate * plan.shape.mean(plan.warmup, plan.warmup + plan.measure);
    let early =
        result.measured.interrupted || result.caught_up == Some(true) || result.failure.is_some();
    if reached < 0.98 * rate && !early && plan.records_max.is_none() {
        report.note(format!(
            "the rate of {} {unit} was not sustained; latencies count from when records were due",
            grouped(rate, 1)
        ));
    }
    let closed_loop = plan.rate == Rate::Max && plan.acks != 0;
    if closed_loop && result.seldom_waited {
        report.note(
            "requests seldom waited for an acknowledgement: the harness is the bottleneck; raise \
             --threads or --connections",
        );
    }
    if result.client_may_spin {
        report.note(
            "a broker leads at most five partitions, so librdkafka's idempotent producer can busy-wait \
             and take CPU from local brokers: raise --partitions",
        );
    }
    if plan.acks == 0 {
        report.note("acks=0: counted when written, nothing is acknowledged");
    }
    for flow in &result.measured.flows {
        if flow.held_back_ms > 0 {
            report.note(format!(
                "{}: brokers held answers back for {} ms in all: a quota bounds the figures",
                flow.label,
                grouped(flow.held_back_ms as f64, 0)
            ));
        }
    }
}
