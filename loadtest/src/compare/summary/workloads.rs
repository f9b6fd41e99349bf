//! The workloads of the summary, in the order in which they run, and which of them the options select.

use crate::args::CompareArgs;
use crate::compare::rows::Step::{Evict, Failover, Fill, Read, Return, Run};
use crate::compare::rows::{END_TO_END, Row, SILENCE, SMALL, STREAM, Step, row};
use crate::error::{LoadError, Result};

/// Records of 1 KB that the reads of recent data and from disk share.
pub const READ_RECORDS: u64 = 500_000;
/// Records of 1 KB by which a consumer is behind.
pub const BEHIND_RECORDS: u64 = 2_000_000;
/// Records of 1 KB that the returning broker misses.
pub const MISSED_RECORDS: u64 = 600_000;
/// The `--scenario` that selects the points of the chart.
pub const CHART: &str = "chart";

pub const OWN: &str = "own";
pub const LIBRDKAFKA: &str = "librdkafka";
pub const JAVA: &str = "java";

/// A client and its options.
type Client = (&'static str, &'static str);

pub struct Workload {
    /// The `--scenario` that selects it.
    pub scenario: &'static str,
    pub row: Row,
    /// The clients that it runs with, unless `--client` names one.
    pub clients: &'static [&'static str],
    options: &'static [Client],
    /// The figures that the table shows, and what it calls each.
    pub lines: &'static [(&'static str, &'static str)],
    /// Records per second, if it is a point of the chart.
    pub rate: Option<f64>,
    pub is_ottla_only: bool,
}

/// One workload with one client.
pub struct Case {
    pub workload: &'static Workload,
    pub client: &'static str,
    /// The client's options, then the user's.
    pub options: Vec<String>,
}

/// The Java client's JIT compiler needs a longer warm-up.
const JAVA_WARM_UP: &[Client] = &[(JAVA, "--warmup-seconds=3")];
/// librdkafka's own default. With idempotence it queues records behind five requests of one partition each.
const STEADY: &[Client] = &[
    (LIBRDKAFKA, "--command-property=enable.idempotence=false"),
    JAVA_WARM_UP[0],
];
/// librdkafka's queue is as large as the Java producer's buffer. Its default takes seconds to drain. With
/// idempotence, which is not its default, it would busy-wait on the brokers' cores.
const BULK: &[Client] = &[
    (
        LIBRDKAFKA,
        "--command-property=queue.buffering.max.kbytes=32768 --warmup-seconds=2 \
         --command-property=enable.idempotence=false",
    ),
    (JAVA, "--command-property=batch.size=262144"),
];
const READ: &[&str] = &[
    "mb_per_s",
    "broker_cpu_s_per_gb",
    "own_cores",
    "share_from_disk",
];
const RATE_AND_CPU: &[(&str, &str)] = &[
    ("mb_per_s", "MB/s"),
    ("broker_cpu_s_per_gb", "broker CPU s/GB"),
];
const FILL: Step = Fill {
    records: READ_RECORDS,
    partitions: 16,
};
const BACKLOG: Step = Fill {
    records: BEHIND_RECORDS,
    partitions: 16,
};

const fn workload(scenario: &'static str, brokers: usize, row: Row) -> Workload {
    Workload {
        scenario,
        row: Row { brokers, ..row },
        clients: &[LIBRDKAFKA, JAVA],
        options: JAVA_WARM_UP,
        lines: &[],
        rate: None,
        is_ottla_only: false,
    }
}

const fn produce(brokers: usize) -> Workload {
    let steps = &[Run("produce --warmup-seconds=4 --seconds=3")];
    let row = Row {
        floor: "mb_per_s",
        ..row("produce", "Produce", steps, STREAM)
    };
    Workload {
        options: BULK,
        lines: RATE_AND_CPU,
        ..workload("produce", brokers, row)
    }
}

const fn many_producers(brokers: usize) -> Workload {
    let steps = &[Run("many-producers --warmup-seconds=1.5 --seconds=2")];
    let row = row("many-producers", "50 waiting producers", steps, SMALL);
    Workload {
        lines: &[("records_per_s", "records/s")],
        ..workload("many-producers", brokers, row)
    }
}

const fn end_to_end(brokers: usize, row: Row) -> Workload {
    Workload {
        options: STEADY,
        lines: &[("read_p99_ms", "p99 ms")],
        ..workload("end-to-end", brokers, row)
    }
}

const fn consume(name: &'static str, what: &'static str, steps: &'static [Step]) -> Workload {
    Workload {
        options: &[],
        lines: RATE_AND_CPU,
        ..workload(name, 1, row(name, what, steps, READ))
    }
}

/// The end-to-end row at a rate in thousands of records per second.
macro_rules! steady {
    ($thousands:literal, $seconds:literal) => {
        row(
            concat!("end-to-end-", $thousands, "000"),
            concat!("End to end at ", $thousands, ",000 records/s"),
            &[Run(concat!(
                "end-to-end --warmup-seconds=1.5 --rate=",
                $thousands,
                "000/s --seconds=",
                $seconds
            ))],
            END_TO_END,
        )
    };
}

/// A point that only the chart shows.
macro_rules! point {
    ($thousands:literal) => {
        Workload {
            clients: &[LIBRDKAFKA],
            options: STEADY,
            rate: Some($thousands as f64 * 1000.0),
            ..workload(CHART, 1, steady!($thousands, 2.5))
        }
    };
}

pub const WORKLOADS: &[Workload] = &[
    produce(1),
    // librdkafka has its default batch size in the row above.
    Workload {
        scenario: "produce-default",
        row: Row {
            name: "produce-default",
            what: "Produce with the default batch size",
            ..produce(1).row
        },
        clients: &[JAVA],
        options: &[BULK[0]],
        ..produce(1)
    },
    produce(3),
    many_producers(1),
    many_producers(3),
    Workload {
        lines: &[("p50_ms", "p50 ms")],
        ..workload(
            "latency",
            1,
            Row {
                floor: "p50_ms",
                ..row(
                    "latency",
                    "One waiting producer",
                    &[Run("latency --warmup-seconds=1.5 --seconds=1.5")],
                    SMALL,
                )
            },
        )
    },
    point!(5),
    point!(10),
    Workload {
        rate: Some(20_000.0),
        ..end_to_end(1, steady!(20, 4))
    },
    point!(40),
    point!(80),
    end_to_end(3, steady!(10, 4)),
    consume("consume-behind", "Read a backlog", &[BACKLOG, Read]),
    consume("consume", "Read recent data", &[FILL, Read]),
    consume("consume-cold", "Read from disk", &[FILL, Evict, Read]),
    // The last on its cluster, because the broker stays down.
    Workload {
        clients: &[JAVA],
        // Longer than the 9 s after which the controller fences the broker.
        options: &[(OWN, FAILOVER), (LIBRDKAFKA, FAILOVER), (JAVA, FAILOVER)],
        lines: &[("silence_ms", "longest pause ms")],
        ..workload(
            "failover",
            3,
            row(
                "failover",
                "Leader killed",
                &[Failover { restart: false }],
                SILENCE,
            ),
        )
    },
    Workload {
        clients: &[OWN],
        options: &[(OWN, RETURN), (LIBRDKAFKA, RETURN), (JAVA, RETURN)],
        lines: &[
            ("before_p99_ms", "produce p99 before, ms"),
            ("p99_ms", "produce p99 during catch-up, ms"),
        ],
        is_ottla_only: true,
        ..workload(
            "return",
            3,
            Row {
                floor: "catch_up_mb_per_s",
                warm: false,
                // The default would add 30 s of waiting until the stopped broker is out of sync.
                properties: &["replica.lag.time.max.ms=3000"],
                ..row(
                    "return",
                    "Returning broker",
                    &[Return {
                        records: MISSED_RECORDS,
                    }],
                    &["catch_up_mb_per_s", "in_sync_ms", "before_p99_ms", "p99_ms"],
                )
            },
        )
    },
];
const FAILOVER: &str = "--before-seconds=1.5 --after-seconds=10";
const RETURN: &str = "--warmup-seconds=3 --seconds=4";

/// The cases that `--scenario`, `--brokers` and `-- --client` select.
pub fn cases(args: &CompareArgs) -> Result<Vec<Case>> {
    let is_known = |name: &&String| WORKLOADS.iter().any(|known| known.scenario == *name);
    if let Some(name) = args.scenarios.iter().find(|name| !is_known(name)) {
        let what = format!("--scenario {name}: see compare --summary --list");
        return Err(LoadError::Usage(what));
    }
    let is_named = |name: &str| args.scenarios.iter().any(|wanted| wanted == name);
    let chosen = chosen_client(&args.options)?;
    let mut cases = Vec::new();
    for workload in WORKLOADS {
        if !args.brokers.is_empty() && !args.brokers.contains(&workload.row.brokers) {
            continue;
        }
        let clients = if args.scenarios.is_empty() || is_named(workload.scenario) {
            workload.clients
        } else if workload.rate.is_some() && is_named(CHART) {
            &[LIBRDKAFKA]
        } else {
            continue;
        };
        for client in chosen.map_or_else(|| clients.to_vec(), |client| vec![client]) {
            let own = workload.options.iter().filter(|(name, _)| *name == client);
            let mut options = vec![format!("--client={client}")];
            options.extend(own.flat_map(|(_, line)| line.split(' ').map(String::from)));
            options.extend_from_slice(&args.options);
            cases.push(Case {
                workload,
                client,
                options,
            });
        }
    }
    if cases.is_empty() {
        let what = "no row of the summary has these --brokers: see compare --summary --list";
        return Err(LoadError::Usage(what.into()));
    }
    Ok(cases)
}

/// The last `--client` among a scenario's options.
fn chosen_client(options: &[String]) -> Result<Option<&'static str>> {
    let words: Vec<&str> = options.iter().flat_map(|word| word.split('=')).collect();
    let Some(at) = words.iter().rposition(|word| *word == "--client") else {
        return Ok(None);
    };
    let mut known = [OWN, LIBRDKAFKA, JAVA].into_iter();
    match known.find(|client| words.get(at + 1) == Some(client)) {
        None => Err(LoadError::Usage(
            "--client must be own, librdkafka or java".into(),
        )),
        client => Ok(client),
    }
}
