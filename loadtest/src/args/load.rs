//! The options of every scenario that sends a stream, and what makes each of them: its defaults.

use std::time::Duration;

use clap::{Args, Command};

use super::{TargetArgs, bounded, check_record_bytes, parse_acks, parse_seconds};
use crate::error::{LoadError, Result};
use crate::mix::Mix;
use crate::scenario::load::{LoadPlan, Rate};
use crate::scenario::shape::Shape;
use crate::scenario::{BYTES_PER_MB, Client};

/// `linger.ms` of Kafka 4's producer.
const KAFKA_LINGER_MS: f64 = 5.0;
/// Producers and consumers of a real client; each has its own threads.
const REAL_CLIENTS_MAX: usize = 400;

/// Options whose defaults differ from those below, by scenario.
const DEFAULTS: [(&str, &[(&str, &str)]); 8] = [
    ("produce", &[]),
    (
        "latency",
        &[
            ("connections", "1"),
            ("in_flight", "1"),
            ("record_bytes", "100"),
            ("batch_bytes", "1"),
            ("linger_ms", "0"),
        ],
    ),
    (
        "many-producers",
        &[
            ("connections", "50"),
            ("in_flight", "1"),
            ("record_bytes", "100"),
            ("batch_bytes", "1"),
            ("linger_ms", "0"),
        ],
    ),
    (
        "end-to-end",
        &[
            ("connections", "1"),
            // A client's batches grow while it waits for answers, up to so much more; these do not.
            ("in_flight", "25"),
            ("rate", "10000/s"),
            ("linger_ms", "1"),
            ("consumers", "1"),
        ],
    ),
    ("fan-out", &[("rate", "20"), ("consumers", "16")]),
    (
        "catch-up",
        &[
            ("rate", "10"),
            ("consumers", "1"),
            ("late_consumers", "1"),
            ("backlog_mb", "2000"),
            ("seconds", "60"),
        ],
    ),
    (
        "mix",
        &[
            ("rate", "10"),
            ("batch_bytes", "16384"),
            ("shape", "1x8,4x2"),
            ("consumers", "2"),
            ("keys", "100000"),
        ],
    ),
    ("connect", &[("rate", "2000/s"), ("seconds", "60")]),
];

/// Gives each scenario its defaults, so that `--help` shows them.
pub fn with_defaults(mut command: Command) -> Command {
    for (scenario, defaults) in DEFAULTS {
        command = command.mut_subcommand(scenario, |scenario| {
            let set = |scenario: Command, (name, value): &(&'static str, &'static str)| {
                scenario.mut_arg(*name, |option| option.default_value(*value))
            };
            defaults.iter().fold(scenario, set)
        });
    }
    command
}

#[derive(Args, Clone)]
pub struct LoadArgs {
    #[command(flatten)]
    pub target: TargetArgs,
    /// Created if it does not exist
    #[arg(long, default_value = "loadtest")]
    pub topic: String,
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub partitions: u32,
    #[arg(long, default_value_t = 1)]
    pub replication_factor: i16,
    /// all, 1 or 0
    #[arg(long, default_value = "all", value_parser = parse_acks)]
    pub acks: i16,
    /// Give every connection a producer id, and every batch its sequence
    #[arg(long)]
    pub idempotent: bool,
    /// Length of the measured window
    #[arg(long, default_value_t = 20.0, value_parser = parse_seconds)]
    pub seconds: f64,
    /// Sent before it and not counted
    #[arg(long, default_value_t = 3.0, value_parser = parse_seconds)]
    pub warmup_seconds: f64,
    /// Do not read everything back afterwards
    #[arg(long)]
    pub no_verify: bool,
    /// Size of a record's value
    #[arg(long, default_value_t = 1024)]
    pub record_bytes: usize,
    /// Most bytes of a record batch, header included; one record always fits [default: 65536, or a real client's own]
    #[arg(long)]
    pub batch_bytes: Option<usize>,
    /// Batches in one request, each of another partition
    #[arg(long, default_value_t = 1)]
    pub batches_per_request: usize,
    /// Producers; each has a connection to every broker that leads a partition
    #[arg(long, default_value_t = 4, visible_alias = "writers")]
    pub connections: usize,
    /// Requests in flight on each connection; with 1 a producer has one connection only
    #[arg(long, default_value_t = 5)]
    pub in_flight: usize,
    /// Over all producers: MB/s of record values, records as in 2000/s, or max
    #[arg(long, default_value = "max", value_parser = parse_rate)]
    pub rate: Rate,
    /// How the rate changes, over and over: 1x8,4x2 is once for 8 s, four times for 2 s
    #[arg(long, value_name = "FACTORxSECONDS,...")]
    pub shape: Option<Shape>,
    /// Time in which records with a rate come together in a batch [default: 5, as Kafka's producer]
    #[arg(long)]
    pub linger_ms: Option<f64>,
    /// End when so many records were sent, if that is before the time is up
    #[arg(long)]
    pub records: Option<u64>,
    /// Consumers that each read everything as it comes
    #[arg(long, default_value_t = 0)]
    pub consumers: usize,
    /// Consumers that begin at the topic's beginning, after the warm-up; the run ends when they have caught up
    #[arg(long, default_value_t = 0)]
    pub late_consumers: usize,
    /// Written for them before the run
    #[arg(long, default_value_t = 0.0)]
    pub backlog_mb: f64,
    /// Follow a sink: its consumer group, connect-NAME for a connector
    #[arg(long, value_name = "GROUP")]
    pub sink_group: Option<String>,
    /// Different keys, the first of which are in most records (Zipf); 0 for records without keys
    #[arg(long, default_value_t = 0)]
    pub keys: u32,
    /// Exponent of Zipf's law
    #[arg(long, default_value_t = 1.0)]
    pub key_skew: f64,
    /// Median and 99th percentile of value sizes, where there are keys
    #[arg(long, default_value = "600:8000", value_parser = parse_sizes, value_name = "P50:P99")]
    pub sizes: (f64, f64),
    /// What sends
    #[arg(long, value_enum, default_value = "own")]
    pub client: Client,
}

impl LoadArgs {
    pub fn plan(&self, scenario: &str) -> Result<LoadPlan> {
        check_record_bytes(self.record_bytes)?;
        if let Some(bytes) = self.batch_bytes {
            bounded("--batch-bytes", bytes, 1, 512 << 20)?;
        }
        bounded("--connections", self.connections, 1, 100_000)?;
        bounded("--in-flight", self.in_flight, 1, 1_000_000)?;
        bounded(
            "--batches-per-request",
            self.batches_per_request,
            1,
            100_000,
        )?;
        bounded("--consumers", self.consumers, 0, 10_000)?;
        bounded("--late-consumers", self.late_consumers, 0, 10_000)?;
        let wrong = |what: &str| Err(LoadError::Usage(what.into()));
        if self.in_flight == 1 && self.acks == 0 {
            return wrong("acks=0 has no acknowledgement to wait for: raise --in-flight");
        }
        let linger_ms = self.linger_ms.unwrap_or(match self.rate {
            Rate::Max => 0.0,
            _ => KAFKA_LINGER_MS,
        });
        if self.rate == Rate::Max && (self.shape.is_some() || linger_ms > 0.0) {
            return wrong("--shape and --linger-ms need a --rate");
        }
        if self.keys > 0 && self.batches_per_request > 1 {
            return wrong("--keys goes with one batch in each request");
        }
        self.check_client()?;
        if scenario == "connect" && self.sink_group.is_none() {
            return wrong("name the connector's consumer group: --sink-group connect-NAME");
        }
        let mix = (self.keys > 0).then_some(Mix {
            keys: self.keys.min(10_000_000),
            skew: self.key_skew.clamp(0.0, 10.0),
            bytes_p50: self.sizes.0,
            bytes_p99: self.sizes.1,
        });
        Ok(LoadPlan {
            name: scenario.to_string(),
            target: self.target.target()?,
            topic: self.topic.clone(),
            partitions: self.partitions,
            replication_factor: self.replication_factor,
            record_bytes: self.record_bytes,
            mix,
            batch_bytes: self.batch_bytes,
            batches_per_request: self.batches_per_request,
            acks: self.acks,
            connections: self.connections,
            in_flight: self.in_flight,
            idempotent: self.idempotent,
            rate: self.rate,
            shape: self.shape.clone().unwrap_or_default(),
            linger: Duration::from_secs_f64(linger_ms.clamp(0.0, 60_000.0) / 1000.0),
            warmup: Duration::from_secs_f64(self.warmup_seconds),
            measure: Duration::from_secs_f64(self.seconds),
            records_max: self.records,
            tail_readers: self.consumers,
            past_readers: self.late_consumers,
            backlog_bytes: (self.backlog_mb.max(0.0) * BYTES_PER_MB) as u64,
            sink_group: self.sink_group.clone(),
            verify: !self.no_verify,
            client: self.client,
        })
    }

    /// Refuses what the chosen client cannot do.
    fn check_client(&self) -> Result<()> {
        if !self.client.is_real() {
            return Ok(());
        }
        let wrong = |what: String| Err(LoadError::Usage(what));
        if self.batches_per_request > 1 {
            let what = "--batches-per-request is for --client own: a real client decides itself";
            return wrong(what.into());
        }
        if self.connections + self.consumers + self.late_consumers > REAL_CLIENTS_MAX {
            return wrong(format!(
                "more than {REAL_CLIENTS_MAX} real clients: each has threads of its own"
            ));
        }
        let unsupported = [
            ("--keys", self.keys > 0),
            ("--shape", self.shape.is_some()),
            ("--late-consumers", self.late_consumers > 0),
            (
                "a fractional --linger-ms",
                self.linger_ms.is_some_and(|ms| ms.fract() != 0.0),
            ),
        ];
        match unsupported.iter().find(|(_, is_set)| *is_set) {
            Some((option, _)) if self.client == Client::Java => wrong(format!(
                "--client java does not support {option}: use --client own or librdkafka"
            )),
            _ => Ok(()),
        }
    }
}

fn parse_rate(text: &str) -> std::result::Result<Rate, String> {
    if text == "max" {
        return Ok(Rate::Max);
    }
    let (number, records) = match text.strip_suffix("/s") {
        Some(number) => (number, true),
        None => (text, false),
    };
    match number.parse::<f64>() {
        Ok(rate) if !(rate.is_finite() && rate > 0.0) => Err("more than nothing".into()),
        Ok(rate) if records => Ok(Rate::RecordsPerSecond(rate)),
        Ok(rate) => Ok(Rate::BytesPerSecond(rate * BYTES_PER_MB)),
        Err(_) => Err("MB/s, such as 100 or 0.5, records, such as 2000/s, or max".into()),
    }
}

fn parse_sizes(text: &str) -> std::result::Result<(f64, f64), String> {
    let sizes = text.split_once(':').and_then(|(median, high)| {
        let (median, high) = (median.parse::<f64>().ok()?, high.parse::<f64>().ok()?);
        (median >= 1.0 && high >= median && high.is_finite()).then_some((median, high))
    });
    sizes.ok_or_else(|| "two sizes, such as 600:8000".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_java_client_refuses_what_it_cannot_do() {
        for (line, named) in [
            ("mix", "--keys"),
            ("catch-up", "--late-consumers"),
            ("end-to-end --shape=1x1", "--shape"),
            ("end-to-end --linger-ms=0.5", "--linger-ms"),
            ("produce --batches-per-request=2", "--batches-per-request"),
            ("many-producers --connections=401", "400 real clients"),
        ] {
            let line = format!("x {line} --client=java");
            let cli = crate::args::Cli::parse_with_defaults(line.split(' ')).unwrap();
            let error = crate::scenario::stream(&cli.scenario).unwrap().err();
            assert!(error.unwrap().to_string().contains(named), "{line}");
        }
    }

    #[test]
    fn values_are_checked() {
        assert_eq!(parse_rate("max"), Ok(Rate::Max));
        assert_eq!(parse_rate("0.5"), Ok(Rate::BytesPerSecond(500_000.0)));
        assert_eq!(parse_rate("2000/s"), Ok(Rate::RecordsPerSecond(2000.0)));
        for text in ["0", "-1", "inf", "nan", "fast", "0/s"] {
            assert!(parse_rate(text).is_err(), "{text}");
        }
        assert_eq!(parse_sizes("600:8000"), Ok((600.0, 8000.0)));
        assert!(parse_sizes("600").is_err() && parse_sizes("600:1").is_err());
    }
}
