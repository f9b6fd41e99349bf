//! `consumer-group`: how long a group of the consumer protocol (KIP-848) takes until its partitions are spread evenly.
//! The members are librdkafka consumers. The broker sets their heartbeat interval, which is part of that time.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use clap::Args;
use rdkafka::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use tokio::task::spawn_blocking;

use super::Interrupt;
use super::librdkafka::{config, refused};
use crate::args::TargetArgs;
use crate::error::{LoadError, Result};
use crate::monitor::joined;
use crate::report::Report;

const LOOK_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Args)]
pub struct ConsumerGroupArgs {
    #[command(flatten)]
    pub target: TargetArgs,
    /// Created if it does not exist
    #[arg(long, default_value = "loadtest-groups")]
    pub topic: String,
    #[arg(long, default_value_t = 900, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub partitions: u32,
    #[arg(long, default_value_t = 1)]
    pub replication_factor: i16,
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=400))]
    pub members: u32,
    /// For the group to become stable
    #[arg(long, default_value_t = 120, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub timeout_seconds: u64,
}

pub async fn run(args: ConsumerGroupArgs, interrupt: &Interrupt) -> Result<Report> {
    let target = args.target.target()?;
    let prepared = target.with_topic(&args.topic, args.partitions, args.replication_factor);
    let (_, topic) = interrupt.prepare(prepared).await?;
    let mut client = config(&target.access, &target.bootstrap);
    client.set("group.id", format!("{}-{}", args.topic, std::process::id()));
    client.set("group.protocol", "consumer");
    client.set("enable.auto.commit", "false");
    let mut group = Group {
        args,
        client,
        partitions: topic.partitions() as usize,
        members: Vec::new(),
        interrupt: interrupt.clone(),
    };
    joined(spawn_blocking(move || group.measure()).await)
}

struct Group {
    args: ConsumerGroupArgs,
    client: ClientConfig,
    partitions: usize,
    members: Vec<BaseConsumer>,
    interrupt: Interrupt,
}

impl Group {
    fn measure(&mut self) -> Result<Report> {
        let mut report = Report::new("consumer-group");
        let all = self.args.members as usize;
        for (name, label, members) in [
            ("together_ms", "stable after all joined at once", all),
            ("join_ms", "stable after one more joined", all + 1),
            ("leave_ms", "stable after it left", all),
        ] {
            match self.resize(members)? {
                Some(ms) => report.number(name, label, ms, 0, "ms"),
                None => report.interrupted = true,
            }
        }
        report.value("verified", "", "", true.into());
        Ok(report)
    }

    /// Milliseconds until the group is stable with this many members; `None` after an interrupt.
    fn resize(&mut self, members: usize) -> Result<Option<f64>> {
        let (began, failed) = (Instant::now(), refused("joining the group"));
        let timeout = Duration::from_secs(self.args.timeout_seconds);
        self.members.truncate(members);
        while self.members.len() < members && !self.interrupt.is_set() {
            let member: BaseConsumer = self.client.create().map_err(&failed)?;
            // librdkafka reports that it owns nothing while it looks up the topic of its first assignment. The broker may
            // then give those partitions to another member, so the lookup comes first.
            member
                .fetch_metadata(Some(&self.args.topic), timeout)
                .map_err(&failed)?;
            member.subscribe(&[&self.args.topic]).map_err(&failed)?;
            self.members.push(member);
        }
        while !self.interrupt.is_set() {
            if self.is_stable()? {
                return Ok(Some(began.elapsed().as_secs_f64() * 1000.0));
            }
            if began.elapsed() >= timeout {
                let what = format!("the group of {members} members did not become stable");
                return Err(LoadError::Timeout(what));
            }
            std::thread::sleep(LOOK_INTERVAL);
        }
        Ok(None)
    }

    /// Assignments change only in `poll`, so the second loop sees them all at one moment.
    fn is_stable(&self) -> Result<bool> {
        let failed = refused("in the group");
        for member in &self.members {
            member.poll(Duration::ZERO).transpose().map_err(&failed)?;
        }
        let (mut owned, mut is_even) = (BTreeSet::new(), true);
        for member in &self.members {
            let assignment = member.assignment().map_err(&failed)?;
            is_even &= assignment.count() >= self.partitions / self.members.len();
            for element in assignment.elements() {
                if !owned.insert(element.partition()) {
                    let what = format!("two members own partition {}", element.partition());
                    return Err(LoadError::NotVerified(what));
                }
            }
        }
        Ok(is_even && owned.len() == self.partitions)
    }
}
