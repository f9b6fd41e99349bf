//! Scenarios. `load` sends streams of any shape, for most of them; the others have a file each. Every one
//! takes a plan, runs, and gives a result that becomes a report.

pub mod audience;
pub mod churn;
mod clients;
pub mod commits;
pub mod consume;
pub mod consumer_group;
pub mod failover;
pub mod file;
pub mod fleet;
pub mod groups;
pub mod idle_consumer;
mod interrupt;
mod java;
pub mod librdkafka;
pub mod load;
pub mod many_partitions;
pub mod pacer;
pub mod producer;
pub mod reader;
pub mod shape;
pub mod share;
pub mod sink;
pub mod start;
pub mod transactions;

use std::pin::Pin;

pub use self::clients::Client;
pub use self::interrupt::Interrupt;
use self::load::LoadPlan;
use crate::args::Scenario;
use crate::client::access::Access;
use crate::client::cluster::Topic;
use crate::client::connection::Connection;
use crate::client::topics::prepare_topic;
use crate::compare;
use crate::error::Result;
use crate::procstat::{self, CpuUsage};
use crate::report::Report;

/// Runs whatever the command line named. Boxed, because scenarios run others.
pub fn run(
    scenario: Scenario,
    interrupt: Interrupt,
) -> Pin<Box<dyn Future<Output = Result<Report>>>> {
    Box::pin(async move {
        let Some(plan) = stream(&scenario) else {
            return run_other(scenario, &interrupt).await;
        };
        let plan = plan?;
        let result = load::run(&plan, &interrupt).await?;
        Ok(load::report(&plan, &result))
    })
}

/// The plan of a scenario that sends a stream; the others have none.
pub fn stream(scenario: &Scenario) -> Option<Result<LoadPlan>> {
    use Scenario as S;
    let (name, args) = match scenario {
        S::Produce(args) => ("produce", args),
        S::EndToEnd(args) => ("end-to-end", args),
        S::FanOut(args) => ("fan-out", args),
        S::Latency(args) => ("latency", args),
        S::ManyProducers(args) => ("many-producers", args),
        S::CatchUp(args) => ("catch-up", args),
        S::Mix(args) => ("mix", args),
        S::Connect(args) => ("connect", args),
        _ => return None,
    };
    let plan = args.plan(name).map(|mut plan| {
        if plan.client.is_real() {
            // A real client has threads of its own, which only the cores bound.
            plan.target.threads = procstat::cores();
        }
        plan
    });
    Some(plan)
}

async fn run_other(scenario: Scenario, interrupt: &Interrupt) -> Result<Report> {
    match scenario {
        Scenario::Consume(args) => {
            let plan = args.plan()?;
            let result = consume::run(&plan, interrupt).await?;
            Ok(consume::report(&plan, &result))
        }
        Scenario::ManyPartitions(args) => {
            let plan = args.plan()?;
            let result = many_partitions::run(&plan, interrupt).await?;
            Ok(many_partitions::report(&plan, &result))
        }
        Scenario::Groups(args) => {
            let result = groups::run(&args, interrupt).await?;
            Ok(groups::report(&args, &result))
        }
        Scenario::ConsumerGroup(args) => consumer_group::run(args, interrupt).await,
        Scenario::IdleConsumer(args) => idle_consumer::run(&args, interrupt).await,
        Scenario::Share(args) => share::run(&args, interrupt).await,
        Scenario::Transactions(args) => transactions::run(args, interrupt).await,
        Scenario::Churn(args) => {
            let plan = args.plan()?;
            let result = churn::run(&plan, interrupt).await?;
            Ok(churn::report(&plan, &result))
        }
        Scenario::Commits(args) => {
            let result = commits::run(&args, interrupt).await?;
            Ok(commits::report(&args, &result))
        }
        Scenario::Failover(args) => {
            let plan = args.plan()?;
            let fault = async |leader: &str| args.fault(leader).await;
            let result = failover::run(&plan, interrupt, fault).await?;
            Ok(failover::report(&plan, &result))
        }
        Scenario::Start(args) => {
            let plan = args.plan()?;
            let result = start::run(&plan, interrupt).await?;
            Ok(start::report(&plan, &result))
        }
        Scenario::File(args) => file::run(&args, interrupt).await,
        Scenario::Compare(args) => compare::run(&args, interrupt).await,
        _ => unreachable!("streams are run by the caller"),
    }
}

/// Where and what is measured: the same for every scenario.
#[derive(Clone)]
pub struct Target {
    pub bootstrap: String,
    pub access: Access,
    /// Broker processes on this machine; their CPU and memory are summed.
    pub pids: Vec<u32>,
    /// Threads of the harness that can be busy at once.
    pub threads: usize,
    /// Whether a line of progress goes to the terminal each second.
    pub progress: bool,
    /// Others run at the same time: CPU is reported for all together.
    pub part: bool,
}

impl Target {
    /// A connection, and a topic that is there and has leaders.
    pub async fn with_topic(
        &self,
        name: &str,
        partitions: u32,
        replication_factor: i16,
    ) -> Result<(Connection, Topic)> {
        let mut control = Connection::open_checked(&self.access, &self.bootstrap).await?;
        let topic = prepare_topic(&mut control, name, partitions, replication_factor).await?;
        Ok((control, topic))
    }
}

pub const BYTES_PER_MB: f64 = 1e6;
pub const BYTES_PER_GB: f64 = 1e9;

/// CPU figures and what they say about who limits whom. `bytes` is what moved meanwhile; `pids` are the brokers',
/// `threads` the harness's.
pub fn report_cpu(report: &mut Report, usage: &CpuUsage, bytes: u64, pids: &[u32], threads: usize) {
    let gb = bytes as f64 / BYTES_PER_GB;
    let per_gb = |seconds: f64| if gb > 0.0 { seconds / gb } else { 0.0 };
    let cores = |seconds: f64| seconds / usage.wall_s.max(1e-9);
    let mut figure = |name: &str, label: &str, value, decimals, unit: &str| {
        report.number(name, label, value, decimals, unit);
    };
    let own = usage.own_s;
    figure("own_cpu_s_per_gb", "harness CPU", per_gb(own), 3, "s/GB");
    figure("own_cores", "harness cores", cores(own), 2, "");
    if !pids.is_empty() {
        let brokers = usage.brokers_s;
        figure("broker_cpu_s", "broker CPU", brokers, 2, "s");
        let (name, label) = ("broker_cpu_s_per_gb", "broker CPU");
        figure(name, label, per_gb(brokers), 3, "s/GB");
        figure("broker_cores", "broker cores", cores(brokers), 2, "");
    }
    let machine = cores(usage.machine_s);
    figure("machine_busy_cores", "machine busy cores", machine, 2, "");
    let all = procstat::cores();
    if let Some(note) = bottleneck(cores(own), threads, all) {
        report.note(note);
    }
    if machine > 0.9 * all as f64 {
        report.note(format!(
            "the machine was saturated ({machine:.2} of {all} cores busy): more cores would change the \
             throughput, CPU seconds per GB stay comparable"
        ));
    }
    let others = cores(usage.machine_s - own - usage.brokers_s);
    if !pids.is_empty() && others > 0.25 {
        report.note(format!(
            "{others:.2} cores went to neither broker nor harness (other processes, or the kernel's \
             own threads): the figures are disturbed"
        ));
    }
}

/// What to say if the harness was busy with nearly all that it may use.
fn bottleneck(busy: f64, threads: usize, cores: usize) -> Option<String> {
    let (most, advice) = match threads < cores {
        true => (threads, "raise --threads"),
        false => (cores, "more threads do not help, more cores do"),
    };
    let note = || {
        format!("the harness itself is the bottleneck: {busy:.2} of {most} cores busy; {advice}")
    };
    (busy > 0.85 * most as f64).then(note)
}

pub fn report_memory(report: &mut Report, target: &Target, peak_bytes: u64) {
    if !target.pids.is_empty() {
        let mb = peak_bytes as f64 / BYTES_PER_MB;
        report.number("broker_rss_peak_mb", "broker memory, peak", mb, 1, "MB");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Cli;

    #[test]
    fn only_cores_bound_a_real_client() {
        let threads = |options: &str| {
            let line = format!("x produce --threads=1{options}");
            let cli = Cli::parse_with_defaults(line.split(' ')).unwrap();
            stream(&cli.scenario).unwrap().unwrap().target.threads
        };
        assert_eq!(threads(""), 1);
        assert_eq!(threads(" --client=librdkafka"), procstat::cores());
    }

    #[test]
    fn more_threads_are_advised_where_they_help() {
        let advice = |busy, threads| bottleneck(busy, threads, 4);
        assert_eq!(advice(1.5, 2), None);
        assert!(advice(1.9, 2).unwrap().ends_with("raise --threads"));
        assert_eq!(advice(1.9, 4), None);
        assert!(advice(3.9, 4).unwrap().contains("more cores do"));
    }
}
