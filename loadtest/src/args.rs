//! The command line.

mod compare;
mod failover;
mod load;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand};

pub use self::compare::{CompareArgs, Protocol, Who};
pub use self::failover::{FailoverArgs, failover_plan};
pub use self::load::LoadArgs;
use crate::client::access::{Access, parse_properties};
use crate::client::fetch::FetchBounds;
use crate::error::{LoadError, Result};
use crate::procstat::cores;
use crate::scenario::churn::ChurnPlan;
use crate::scenario::commits::CommitsArgs;
use crate::scenario::consume::ConsumePlan;
use crate::scenario::consumer_group::ConsumerGroupArgs;
use crate::scenario::file::FileArgs;
use crate::scenario::groups::GroupsArgs;
use crate::scenario::idle_consumer::IdleConsumerArgs;
use crate::scenario::many_partitions::ManyPartitionsPlan;
use crate::scenario::reader::{FETCH_MAX_BYTES, PARTITION_MAX_BYTES};
use crate::scenario::share::ShareArgs;
use crate::scenario::start::StartPlan;
use crate::scenario::transactions::TransactionsArgs;
use crate::scenario::{BYTES_PER_GB, BYTES_PER_MB, Client, Target};
use crate::stamp::STAMP_BYTES;
use crate::verify::Check;

/// Measures anything that speaks the Kafka protocol: throughput, latency, CPU and memory, and that
/// nothing acknowledged is lost.
#[derive(Parser)]
#[command(version, max_term_width = 100, args_override_self = true)]
pub struct Cli {
    #[command(subcommand)]
    pub scenario: Scenario,
}

impl Cli {
    /// Parses a command line, each scenario with its own defaults.
    pub fn parse_with_defaults<T: Into<OsString> + Clone>(
        line: impl IntoIterator<Item = T>,
    ) -> std::result::Result<Cli, clap::Error> {
        let mut command = load::with_defaults(Cli::command());
        let matches = command.try_get_matches_from_mut(line)?;
        Cli::from_arg_matches(&matches).map_err(|error| error.format(&mut command))
    }
}

#[derive(Subcommand)]
pub enum Scenario {
    /// Send record batches as fast as they are acknowledged, or at a rate
    Produce(LoadArgs),
    /// Read a topic from its beginning, and check it
    Consume(ConsumeArgs),
    /// From when a record is due until a consumer has it, at a steady rate
    EndToEnd(LoadArgs),
    /// Many consumers that each read everything as it comes
    FanOut(LoadArgs),
    /// One writer that waits for each acknowledgement of a small record
    Latency(LoadArgs),
    /// Fifty such writers
    ManyProducers(LoadArgs),
    /// A consumer reads the past while others produce and read the present
    CatchUp(LoadArgs),
    /// An audit and fraud stream: few keys in most records, sizes far apart, bursts
    Mix(LoadArgs),
    /// Create thousands of partitions at once, produce one record to each, then watch them idle
    ManyPartitions(ManyPartitionsArgs),
    /// Members join and leave a consumer group: how long until it is stable again
    Groups(GroupsArgs),
    /// The same for librdkafka consumers that use the consumer protocol (KIP-848)
    ConsumerGroup(ConsumerGroupArgs),
    /// Broker CPU for a consumer that waits on thousands of partitions with a fetch session
    IdleConsumer(IdleConsumerArgs),
    /// Java consumers of a share group read and accept every record of a topic
    Share(ShareArgs),
    /// librdkafka producers that commit small transactions one after the other
    Transactions(TransactionsArgs),
    /// What a sink connector takes in, and how far behind it is
    Connect(LoadArgs),
    /// Topics that keep very different amounts: what the disk writes and holds for them
    Churn(ChurnArgs),
    /// Millions of offset commits, then kill -9: how long until every group can be read again
    Commits(CommitsArgs),
    /// Writers to every partition while a broker ends: the longest silence of any partition
    Failover(FailoverArgs),
    /// Time from the start of a broker's process to its first answer
    Start(StartArgs),
    /// Several scenarios at once, from a TOML file
    File(FileArgs),
    /// Real Kafka and Ottla in turn, each on a fresh data folder; medians and ratios
    Compare(CompareArgs),
}

impl Scenario {
    /// Options that all have, and those of who measures brokers that run.
    pub fn common(&self) -> (&OutputArgs, Option<&TargetArgs>) {
        use Scenario as S;
        let target = match self {
            S::Produce(args) | S::EndToEnd(args) | S::FanOut(args) | S::Latency(args) => {
                &args.target
            }
            S::ManyProducers(args) | S::CatchUp(args) | S::Mix(args) | S::Connect(args) => {
                &args.target
            }
            S::Consume(args) => &args.target,
            S::ManyPartitions(args) => &args.target,
            S::Groups(args) => &args.target,
            S::ConsumerGroup(args) => &args.target,
            S::IdleConsumer(args) => &args.target,
            S::Share(args) => &args.target,
            S::Transactions(args) => &args.target,
            S::Churn(args) => &args.target,
            S::Failover(args) => &args.target,
            S::Commits(args) => return (&args.output, None),
            S::Start(args) => return (&args.output, None),
            S::File(args) => return (&args.output, None),
            S::Compare(args) => return (&args.output, None),
        };
        (&target.output, Some(target))
    }
}

#[derive(Args, Clone)]
pub struct TargetArgs {
    /// One broker of the cluster or several, by commas: the first that answers tells of the others
    #[arg(long, default_value = "127.0.0.1:9092", value_name = "HOST:PORT")]
    pub bootstrap: String,
    /// Process of a broker on this machine, for CPU and memory; repeat it for several
    #[arg(long = "pid", value_name = "PID")]
    pub pids: Vec<u32>,
    /// A client's properties: security.protocol, sasl.*, ssl.*, and for a real client batch.size, linger.ms and more
    #[arg(long, value_name = "FILE")]
    pub command_config: Option<PathBuf>,
    /// One of them, such as security.protocol=SSL; repeatable
    #[arg(long = "command-property", value_name = "KEY=VALUE")]
    pub command_properties: Vec<String>,
    #[command(flatten)]
    pub output: OutputArgs,
}

#[derive(Args, Clone)]
pub struct OutputArgs {
    /// Worker threads of the harness [default: half of the cores]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=1024))]
    pub threads: Option<u64>,
    /// Print the result as one JSON object
    #[arg(long)]
    pub json: bool,
    /// No line of progress
    #[arg(long)]
    pub quiet: bool,
    /// One of several at the same time: CPU is reported for all together
    #[arg(long, hide = true)]
    pub part: bool,
    /// Write a report with charts, a page that needs nothing else
    #[arg(long, value_name = "FILE")]
    pub html: Option<PathBuf>,
    /// The --json of an earlier run, to stand beside this one
    #[arg(long, value_name = "FILE")]
    pub against: Option<PathBuf>,
}

impl OutputArgs {
    pub fn threads(&self) -> usize {
        self.threads
            .map_or((cores() / 2).max(1), |threads| threads as usize)
    }

    /// Whether there is more to say than the result.
    pub fn talks(&self) -> bool {
        !self.json && !self.quiet
    }

    /// Whether somebody looks on.
    pub fn progress(&self) -> bool {
        use std::io::IsTerminal;
        self.talks() && std::io::stderr().is_terminal()
    }
}

impl TargetArgs {
    pub fn target(&self) -> Result<Target> {
        Ok(Target {
            bootstrap: self.bootstrap.clone(),
            access: self.access()?,
            pids: self.pids.clone(),
            threads: self.output.threads(),
            progress: self.output.progress(),
            part: self.output.part,
        })
    }

    fn access(&self) -> Result<Access> {
        let mut properties = BTreeMap::new();
        if let Some(path) = &self.command_config {
            let text = std::fs::read_to_string(path).map_err(|cause| {
                LoadError::system(format!("cannot read {}", path.display()), cause)
            })?;
            properties = parse_properties(&text);
        }
        let single = self.command_properties.join("\n");
        properties.extend(parse_properties(&single));
        Access::new(&properties)
    }
}

#[derive(Args)]
pub struct ConsumeArgs {
    #[command(flatten)]
    pub target: TargetArgs,
    #[arg(long, default_value = "loadtest")]
    pub topic: String,
    /// Connections to each broker; partitions are spread over them [default: 2, or 1 with a real client]
    #[arg(long)]
    pub connections: Option<usize>,
    /// Most bytes in one Fetch answer
    #[arg(long, default_value_t = FETCH_MAX_BYTES)]
    pub fetch_bytes: usize,
    /// Most bytes of one partition in it
    #[arg(long, default_value_t = PARTITION_MAX_BYTES)]
    pub partition_fetch_bytes: usize,
    /// Count records without looking at them
    #[arg(long)]
    pub no_verify: bool,
    /// What reads; a real client implies --no-verify, and librdkafka uses its own fetch sizes
    #[arg(long, value_enum, default_value = "own")]
    pub client: Client,
}

impl ConsumeArgs {
    pub fn plan(&self) -> Result<ConsumePlan> {
        let connections = self.connections.unwrap_or(2);
        bounded("--connections", connections, 1, 100_000)?;
        if self.client == Client::Java && self.connections.is_some_and(|count| count > 1) {
            let what = "--client java does not support --connections: it has one to each broker";
            return Err(LoadError::Usage(what.into()));
        }
        bounded("--fetch-bytes", self.fetch_bytes, 1, 1 << 30)?;
        let of_partition = self.partition_fetch_bytes;
        bounded("--partition-fetch-bytes", of_partition, 1, 1 << 30)?;
        let mut target = self.target.target()?;
        if self.client.is_real() {
            target.threads = cores();
        }
        Ok(ConsumePlan {
            target,
            client: self.client,
            topic: self.topic.clone(),
            connections,
            bounds: FetchBounds {
                max_bytes: self.fetch_bytes,
                partition_max_bytes: of_partition,
                max_wait_ms: 500,
            },
            // Verification needs the batch boundaries, which real clients hide.
            check: match self.no_verify || self.client.is_real() {
                true => Check::Count,
                false => Check::Records,
            },
        })
    }
}

#[derive(Args)]
pub struct ManyPartitionsArgs {
    #[command(flatten)]
    pub target: TargetArgs,
    /// Must not exist
    #[arg(long, default_value = "loadtest-many")]
    pub topic: String,
    #[arg(long, default_value_t = 5_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub partitions: u32,
    #[arg(long, default_value_t = 1)]
    pub replication_factor: i16,
    #[arg(long, default_value_t = 100)]
    pub record_bytes: usize,
    /// Partitions in one Produce request
    #[arg(long, default_value_t = 500)]
    pub partitions_per_request: usize,
    /// Rest before the idle measurement
    #[arg(long, default_value_t = 5.0, value_parser = parse_seconds)]
    pub settle_seconds: f64,
    /// Length of the idle measurement (with --pid)
    #[arg(long, default_value_t = 10.0, value_parser = parse_seconds)]
    pub idle_seconds: f64,
    /// For all partitions to acknowledge
    #[arg(long, default_value_t = 300.0, value_parser = parse_seconds)]
    pub timeout_seconds: f64,
}

impl ManyPartitionsArgs {
    pub fn plan(&self) -> Result<ManyPartitionsPlan> {
        check_record_bytes(self.record_bytes)?;
        bounded(
            "--partitions-per-request",
            self.partitions_per_request,
            1,
            100_000,
        )?;
        Ok(ManyPartitionsPlan {
            target: self.target.target()?,
            topic: self.topic.clone(),
            partitions: self.partitions,
            replication_factor: self.replication_factor,
            record_bytes: self.record_bytes,
            partitions_per_request: self.partitions_per_request,
            settle: Duration::from_secs_f64(self.settle_seconds),
            idle: Duration::from_secs_f64(self.idle_seconds),
            timeout: Duration::from_secs_f64(self.timeout_seconds),
        })
    }
}

#[derive(Args)]
pub struct ChurnArgs {
    #[command(flatten)]
    pub target: TargetArgs,
    /// The broker's data folder
    #[arg(long)]
    pub data: PathBuf,
    /// Begin of the topics' names
    #[arg(long, default_value = "churn")]
    pub topic: String,
    #[arg(long, default_value_t = 20)]
    pub topics: usize,
    /// Each class keeps four times what the one before keeps
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=10))]
    pub classes: u32,
    /// What a topic of the first class keeps
    #[arg(long, default_value_t = 1.0)]
    pub retention_mb: f64,
    #[arg(long, default_value_t = 1024)]
    pub record_bytes: usize,
    #[arg(long, default_value_t = 65_536)]
    pub batch_bytes: usize,
    /// To write in the measured window, after every topic is full
    #[arg(long, default_value_t = 10.0)]
    pub produce_gb: f64,
}

impl ChurnArgs {
    pub fn plan(&self) -> Result<ChurnPlan> {
        check_record_bytes(self.record_bytes)?;
        bounded("--batch-bytes", self.batch_bytes, 1, 512 << 20)?;
        bounded("--topics", self.topics, 1, 10_000)?;
        Ok(ChurnPlan {
            target: self.target.target()?,
            data: self.data.clone(),
            topic: self.topic.clone(),
            topics: self.topics,
            classes: self.classes,
            retention_bytes: (self.retention_mb * BYTES_PER_MB) as u64,
            record_bytes: self.record_bytes,
            batch_bytes: self.batch_bytes,
            produce_bytes: (self.produce_gb * BYTES_PER_GB) as u64,
        })
    }
}

#[derive(Args)]
pub struct StartArgs {
    /// Where the broker that is started will answer
    #[arg(long, default_value = "127.0.0.1:9092", value_name = "HOST:PORT")]
    pub bootstrap: String,
    /// How often to start it, one after the other
    #[arg(long, default_value_t = 1)]
    pub runs: usize,
    /// For the first answer
    #[arg(long, default_value_t = 60.0, value_parser = parse_seconds)]
    pub timeout_seconds: f64,
    #[command(flatten)]
    pub output: OutputArgs,
    /// The command line, after --
    #[arg(last = true, required = true)]
    pub command: Vec<String>,
}

impl StartArgs {
    pub fn plan(&self) -> Result<StartPlan> {
        bounded("--runs", self.runs, 1, 10_000)?;
        Ok(StartPlan {
            bootstrap: self.bootstrap.clone(),
            command: self.command.clone(),
            runs: self.runs,
            timeout: Duration::from_secs_f64(self.timeout_seconds),
        })
    }
}

fn parse_acks(text: &str) -> std::result::Result<i16, String> {
    match text {
        "all" | "-1" => Ok(-1),
        "1" => Ok(1),
        "0" => Ok(0),
        _ => Err("all, 1 or 0".into()),
    }
}

fn parse_seconds(text: &str) -> std::result::Result<f64, String> {
    match text.parse::<f64>() {
        Ok(seconds) if (0.0..=1e7).contains(&seconds) => Ok(seconds),
        _ => Err("seconds, such as 20 or 0.5".into()),
    }
}

pub fn check_record_bytes(record_bytes: usize) -> Result<()> {
    bounded("--record-bytes", record_bytes, STAMP_BYTES, 256 << 20)
}

pub fn bounded(option: &str, value: usize, least: usize, most: usize) -> Result<()> {
    if (least..=most).contains(&value) {
        return Ok(());
    }
    Err(LoadError::Usage(format!(
        "{option} {value} is not between {least} and {most}"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        load::with_defaults(Cli::command()).debug_assert();
    }

    #[test]
    fn scenarios_have_their_own_defaults() {
        let plan = |line: &str| {
            let line = format!("ottla-loadtest {line}");
            let cli = Cli::parse_with_defaults(line.split(' ')).unwrap();
            match cli.scenario {
                Scenario::Produce(args) | Scenario::Mix(args) => args.plan("x").unwrap(),
                _ => panic!("{line}"),
            }
        };
        assert_eq!(
            (plan("produce").tail_readers, plan("mix").tail_readers),
            (0, 2)
        );
        assert_eq!(plan("mix --consumers 1").tail_readers, 1);
    }

    #[test]
    fn values_are_checked() {
        assert_eq!(parse_acks("all"), Ok(-1));
        assert!(parse_acks("2").is_err());
        assert!(parse_seconds("-1").is_err() && parse_seconds("nan").is_err());
        assert!(check_record_bytes(STAMP_BYTES - 1).is_err());
    }
}
