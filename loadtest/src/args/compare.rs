//! The options of `compare`.

use std::path::PathBuf;

use clap::Args;

use super::OutputArgs;

/// Who can be measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Who {
    /// Apache Kafka, started here
    Kafka,
    /// The broker of --bootstrap
    Other,
    /// --ottla-bin, started here
    Ottla,
}

/// The security protocol of all listeners.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Protocol {
    /// No login, no encryption
    Plaintext,
    /// SASL/PLAIN
    SaslPlaintext,
    /// SASL/PLAIN over TLS 1.3, with a generated certificate
    SaslSsl,
}

impl Protocol {
    pub fn name(self) -> &'static str {
        match self {
            Protocol::Plaintext => "PLAINTEXT",
            Protocol::SaslPlaintext => "SASL_PLAINTEXT",
            Protocol::SaslSsl => "SASL_SSL",
        }
    }
}

#[derive(Args)]
pub struct CompareArgs {
    /// What is measured, one or several with commas between; see --list [default: produce, with --summary all]
    #[arg(long = "scenario", value_delimiter = ',', conflicts_with = "all")]
    pub scenarios: Vec<String>,
    /// Measure the published table: short rows with librdkafka and the Java client, on shared clusters
    #[arg(long, conflicts_with_all = ["all", "bootstrap", "quota_bytes", "warm_records"])]
    pub summary: bool,
    /// Write the summary as Markdown
    #[arg(long, value_name = "FILE", requires = "summary")]
    pub markdown: Option<PathBuf>,
    /// Write the summary's chart of end-to-end p99 against throughput, as SVG
    #[arg(long, value_name = "FILE", requires = "summary")]
    pub chart: Option<PathBuf>,
    /// The summary warms one broker for at most this long, and three for twice as long
    #[arg(long, default_value_t = 20, requires = "summary", value_parser = clap::value_parser!(u64).range(..=3_600))]
    pub warm_seconds: u64,
    /// Everything that is in the list, which takes hours
    #[arg(long)]
    pub all: bool,
    /// Show what can be measured
    #[arg(long)]
    pub list: bool,
    /// The `ottla` binary; give it twice to hold a build against an earlier one
    #[arg(long, value_name = "PATH")]
    pub ottla_bin: Vec<PathBuf>,
    /// Any other broker, which runs already; what starts or ends brokers is not measured on it
    #[arg(long, value_name = "HOST:PORT")]
    pub bootstrap: Option<String>,
    /// Its processes on this machine, for CPU and memory; repeatable
    #[arg(long = "pid", value_name = "PID", requires = "bootstrap")]
    pub pids: Vec<u32>,
    /// A client's properties for it: security.protocol, sasl.*, ssl.*
    #[arg(long, value_name = "FILE", requires = "bootstrap")]
    pub command_config: Option<PathBuf>,
    /// The protocol of every listener, including those between brokers and controllers
    #[arg(
        long,
        value_enum,
        default_value = "plaintext",
        conflicts_with = "bootstrap"
    )]
    pub security: Protocol,
    /// Turn on the authorizer with N ACLs, and measure as a user who is not a super user; needs a login
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(3..=1_000_000))]
    pub acls: Option<u32>,
    /// Set a producer quota per broker, in bytes per second, and report the rate that librdkafka gets
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(10_000..), conflicts_with = "bootstrap")]
    pub quota_bytes: Option<u64>,
    /// Leave the others out
    #[arg(long, value_enum, value_delimiter = ',')]
    pub only: Vec<Who>,
    /// Measure Kafka again with log.flush.interval.messages=1; --all does so where it matters
    #[arg(long)]
    pub kafka_fsync: bool,
    /// How often each is measured
    #[arg(long, default_value_t = 3)]
    pub runs: usize,
    /// Combined brokers and controllers on this machine, one number or several with commas between [default: 1 or what
    /// the scenario needs, with --all 1,3]
    #[arg(long, value_delimiter = ',')]
    pub brokers: Vec<usize>,
    /// Records sent to each broker before it is measured (a fresh JVM is slow)
    #[arg(long, default_value_t = 2_000_000)]
    pub warm_records: u64,
    /// Written by scenarios that read, restart or miss something [default: see --list]
    #[arg(long, value_name = "RECORDS", value_parser = clap::value_parser!(u64).range(1..))]
    pub fill_records: Option<u64>,
    /// Kafka's heap
    #[arg(long, default_value = "1G")]
    pub kafka_heap: String,
    /// The Java that runs Kafka, 17 or newer
    #[arg(long, default_value = "java", value_name = "PATH")]
    pub java: String,
    /// A line of Kafka's server.properties; repeatable
    #[arg(long = "kafka-property", value_name = "KEY=VALUE")]
    pub kafka_properties: Vec<String>,
    /// A line of Ottla's server.properties; repeatable
    #[arg(long = "ottla-property", value_name = "KEY=VALUE")]
    pub ottla_properties: Vec<String>,
    /// Where data folders are made and removed [default: in the cache folder]
    #[arg(long, value_name = "DIR")]
    pub work_dir: Option<PathBuf>,
    #[command(flatten)]
    pub output: OutputArgs,
    /// Options of the scenario itself, after --
    #[arg(last = true)]
    pub options: Vec<String>,
}

impl CompareArgs {
    pub fn wants(&self, who: Who) -> bool {
        self.only.is_empty() || self.only.contains(&who)
    }
}
