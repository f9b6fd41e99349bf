//! `consume`: reads a topic from its beginning to what was its end when reading began.

use std::time::Duration;

use tokio::task::JoinSet;

use super::clients::Consumer;
use super::java::Java;
use super::reader::{self, Ends, READ_MAX, Read, ReadPlan};
use super::{Client, Interrupt, Target};
use crate::client::cluster::{EARLIEST, LATEST, list_offsets, wait_for_leaders};
use crate::client::connection::Connection;
use crate::client::fetch::FetchBounds;
use crate::error::{LoadError, Result};
use crate::flow::{Flow, Window};
use crate::monitor::{Measurement, Monitor, join_all};
use crate::report::Report;
use crate::verify::{Check, Findings};

/// A note.
pub const UNCHECKED: &str = "counted, not checked (--no-verify)";

pub struct ConsumePlan {
    pub target: Target,
    pub topic: String,
    /// To each broker.
    pub connections: usize,
    pub bounds: FetchBounds,
    pub check: Check,
    pub client: Client,
}

pub struct ConsumeResult {
    pub partitions: u32,
    pub measured: Measurement,
    pub findings: Findings,
    /// All partitions were read to their ends.
    whole: bool,
    /// What kept some of the partitions from being read to their end.
    pub failure: Option<LoadError>,
}

pub async fn run(plan: &ConsumePlan, interrupt: &Interrupt) -> Result<ConsumeResult> {
    let target = &plan.target;
    let found = async {
        let mut control = Connection::open_checked(&target.access, &target.bootstrap).await?;
        let topic = wait_for_leaders(&mut control, &plan.topic, None).await?;
        let from = list_offsets(&topic, EARLIEST).await?;
        let to = list_offsets(&topic, LATEST).await?;
        Ok((topic, from, to))
    };
    let (topic, from, to) = interrupt.prepare(found).await?;
    if from == to {
        let what = format!("topic {} holds no records: run `produce` first", plan.topic);
        return Err(LoadError::Usage(what));
    }
    let connected = async {
        let java = match plan.client {
            Client::Java => Some(Java::for_consume(plan, &from, &to).await?),
            _ => None,
        };
        let consumers = Consumer::connect(plan.client, java.as_ref(), &target.bootstrap, &topic, 1);
        Ok((consumers.await?, java))
    };
    let (consumers, java) = interrupt.prepare(connected).await?;
    let window = Window::new(Duration::ZERO, READ_MAX);
    let flow = Flow::new("", "read", &window);
    let ends = Ends::at(to);
    let read_plan = ReadPlan {
        connections: plan.connections,
        bounds: plan.bounds,
        flow: Some(flow.clone()),
        ..ReadPlan::new(plan.check, &[], ends.clone())
    };
    let mut monitor = Monitor::new(target, &window, vec![flow.clone()]).open_ended();
    let (mut tasks, mut read) = (JoinSet::new(), Read::new());
    for consumer in consumers {
        consumer.spawn(&mut tasks, &topic, &from, &read_plan);
    }
    if let Some(java) = &java {
        java.start(&window, None, Some(&flow));
    }
    let all = join_all(&mut tasks, |part| read.extend(part));
    let watched = monitor.watch(all, interrupt).await;
    let cpu = monitor.stop();
    ends.stop();
    let rest = reader::finish(&mut tasks, &ends, interrupt, |part| read.extend(part)).await;
    let failure = watched.and(rest.map(drop)).err();
    if flow.counts().records == 0
        && let Some(error) = failure
    {
        return Err(error);
    }
    let whole = !interrupt.is_set() && failure.is_none();
    let mut findings = reader::findings(read.into_iter(), None);
    if java.is_some() {
        findings.records = flow.counts().records;
    }
    Ok(ConsumeResult {
        partitions: topic.partitions(),
        measured: monitor.finish(cpu, interrupt),
        findings,
        whole,
        failure,
    })
}

pub fn report(plan: &ConsumePlan, result: &ConsumeResult) -> Report {
    let mut report = Report::new("consume");
    let topic = format!("{}, {} partitions", plan.topic, result.partitions);
    report.text("topic", "topic", topic);
    report.text("client", "client", plan.client.name());
    result.measured.report(&mut report, &plan.target);
    let findings = &result.findings;
    report.count("records", "records read", findings.records);
    if let Some(error) = &result.failure {
        report.fail(error);
    }
    if plan.check == Check::Count {
        report.note(UNCHECKED);
        return report;
    }
    match findings.known(result.whole) {
        Some(findings) => report.findings(&findings),
        None => report.unverified("not all was read"),
    }
    let missing = findings.missing_batches;
    report.count("missing_batches", "sequences not found", missing);
    if missing > 0 {
        report
            .note("a sequence that was not found may never have been acknowledged, or was deleted");
    }
    report
}
