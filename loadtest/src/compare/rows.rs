//! What `compare` can measure: each row is a name, what is done, and the figures that count.

/// One thing that is done to brokers that have just started. The last one's figures count.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Step {
    /// A scenario with its options.
    Run(&'static str),
    /// So many records of 1 KB are produced to so many partitions. What was acknowledged is remembered, and
    /// must be there in the steps that follow.
    Fill { records: u64, partitions: u32 },
    /// What was filled is read.
    Read,
    /// All brokers stop, forget what they had in memory (the page cache, too), and start.
    Cool,
    /// The same, but a JVM keeps running, and so stays warm. Kafka has no cache of its own.
    Evict,
    /// All brokers are killed and started: until every partition of the topic acknowledges.
    Recover,
    /// The leader of partition 0 is killed, or stopped and started again, under load.
    Failover { restart: bool },
    /// A broker is stopped while so many records are produced; it comes back under a steady rate.
    Return { records: u64 },
    /// Load and an idle period with all brokers, and again after one is killed. Then it restarts.
    Degraded { partitions: u32 },
    /// A long, steady load on a topic with little retention while a broker is down. Then it restarts.
    LongOutage,
}

impl Step {
    /// Whether it starts or ends brokers.
    fn controls(self) -> bool {
        !matches!(self, Run(_) | Fill { .. } | Read)
    }
}

pub struct Row {
    pub name: &'static str,
    pub what: &'static str,
    pub steps: &'static [Step],
    /// Names of the report's fields; `start_ms` is always measured. The median run is that of the first one.
    pub figures: &'static [&'static str],
    /// Whether syncing each message matters to it.
    pub fsync: bool,
    /// The figure that is held against a file that is synced, if any.
    pub floor: &'static str,
    /// How many there are, unless somebody says otherwise: three where it is replicas that matter.
    pub brokers: usize,
    /// It makes no sense with fewer brokers.
    pub least: usize,
    /// Whether a load comes first: a fresh JVM is slow. But what is at rest should be fresh, and if all are killed
    /// before anything is measured, a load only leaves them more to recover.
    pub warm: bool,
    /// Lines of server.properties, which the user's override. Only Ottla gets the `ottla.` keys.
    pub properties: &'static [&'static str],
}

impl Row {
    pub fn counts(&self, figure: &str) -> bool {
        self.figures.contains(&figure)
    }

    pub fn only_produces(&self) -> bool {
        matches!(self.steps, [Run(line)] if line.starts_with("produce"))
    }

    /// Whether it needs brokers that the harness may start and end.
    pub fn controls(&self) -> bool {
        self.steps.is_empty() || self.steps.iter().any(|step| step.controls())
    }
}

use Step::{Cool, Degraded, Failover, Fill, LongOutage, Read, Recover, Return, Run};

pub const STREAM: &[&str] = &[
    "mb_per_s",
    "broker_cpu_s_per_gb",
    "p50_ms",
    "p99_ms",
    "p999_ms",
    "broker_rss_peak_mb",
    "write_amplification",
    "own_cpu_s_per_gb",
    "machine_busy_cores",
];
pub const SMALL: &[&str] = &[
    "records_per_s",
    "p50_ms",
    "p99_ms",
    "p999_ms",
    "broker_cpu_us_per_request",
];
pub const END_TO_END: &[&str] = &[
    "read_p50_ms",
    "read_p99_ms",
    "read_max_ms",
    "read_records_per_s",
];
const READ: &[&str] = &["mb_per_s", "broker_cpu_s_per_gb", "own_cores"];
const MADE: &[&str] = &["created_ms", "acknowledged_ms"];
pub const SILENCE: &[&str] = &["silence_ms", "silence_median_ms", "usual_ms"];
const DEGRADED: &[&str] = &[
    "mb_per_s",
    "healthy_mb_per_s",
    "p99_ms",
    "healthy_p99_ms",
    "idle_cores",
    "healthy_idle_cores",
    "connects_per_s",
    "healthy_connects_per_s",
    "reconnect_ms",
    "in_sync_ms",
];
/// About 4 GB for those who read it.
const FILL: Step = Fill {
    records: 4_000_000,
    partitions: 16,
};

pub const fn row(
    name: &'static str,
    what: &'static str,
    steps: &'static [Step],
    figures: &'static [&'static str],
) -> Row {
    Row {
        name,
        what,
        steps,
        figures,
        fsync: false,
        floor: "",
        brokers: 1,
        least: 1,
        warm: true,
        properties: &[],
    }
}

pub const ROWS: &[Row] = &[
    Row {
        fsync: true,
        floor: "mb_per_s",
        ..row(
            "produce",
            "1 KB records, 16 partitions, acks=all",
            &[Run("produce")],
            STREAM,
        )
    },
    row(
        "produce-stored",
        "1 KB records, 16 partitions, acks=all, after 40 GB were stored",
        &[
            Fill {
                records: 40_000_000,
                partitions: 16,
            },
            Run("produce"),
        ],
        STREAM,
    ),
    row(
        "produce-1",
        "1 KB records, 1 partition, acks=all",
        &[Run("produce --partitions 1")],
        STREAM,
    ),
    row(
        "produce-64",
        "1 KB records, 64 partitions, acks=all",
        &[Run("produce --partitions 64")],
        STREAM,
    ),
    row(
        "produce-1000",
        "1 KB records, 1,000 partitions, acks=all",
        &[Run("produce --partitions 1000")],
        STREAM,
    ),
    row(
        "produce-10000",
        "1 KB records, 10,000 partitions, acks=all",
        &[Run("produce --partitions 10000")],
        STREAM,
    ),
    Row {
        fsync: true,
        floor: "p50_ms",
        ..row(
            "many-producers",
            "50 writers that wait for each acknowledgement of 100 bytes",
            &[Run("many-producers")],
            SMALL,
        )
    },
    Row {
        fsync: true,
        floor: "p50_ms",
        ..row(
            "latency",
            "one writer that waits for each acknowledgement of 100 bytes",
            &[Run("latency")],
            SMALL,
        )
    },
    Row {
        brokers: 3,
        ..row(
            "end-to-end-2000",
            "2,000 records of 1 KB a second until they are read",
            &[Run("end-to-end --rate 2000/s")],
            END_TO_END,
        )
    },
    Row {
        brokers: 3,
        ..row(
            "end-to-end-10000",
            "10,000 records of 1 KB a second until they are read",
            &[Run("end-to-end --rate 10000/s")],
            END_TO_END,
        )
    },
    row(
        "end-to-end-20000",
        "20,000 records of 1 KB a second until they are read",
        &[Run("end-to-end --rate 20000/s")],
        END_TO_END,
    ),
    row(
        "consume",
        "4 GB read that were just written",
        &[FILL, Read],
        READ,
    ),
    row(
        "consume-cold",
        "4 GB read from disk",
        &[FILL, Cool, Read],
        READ,
    ),
    row(
        "fan-out",
        "16 consumers at the tail of all that can be produced; read_mb_per_s is what all 16 get together",
        &[Run("fan-out --rate max")],
        &[
            "read_mb_per_s",
            "mb_per_s",
            "read_p99_ms",
            "broker_cpu_s_per_gb",
            "own_cores",
        ],
    ),
    row(
        "catch-up",
        "2 GB of the past read while 10 MB/s are produced and read",
        &[Run("catch-up")],
        &["past_mb_per_s", "p99_ms", "read_p99_ms"],
    ),
    row(
        "mix",
        "an audit and fraud stream with bursts",
        &[Run("mix")],
        &["p99_ms", "read_p99_ms", "mb_per_s", "broker_cpu_s_per_gb"],
    ),
    Row {
        brokers: 3,
        ..row(
            "partitions-1000",
            "1,000 partitions made, until every one acknowledges",
            &[Run(
                "many-partitions --partitions 1000 --settle-seconds 0 --idle-seconds 0",
            )],
            MADE,
        )
    },
    Row {
        brokers: 3,
        ..row(
            "partitions-3000",
            "3,000 partitions made, until every one acknowledges",
            &[Run(
                "many-partitions --partitions 3000 --settle-seconds 0 --idle-seconds 0",
            )],
            MADE,
        )
    },
    Row {
        brokers: 3,
        ..row(
            "partitions-10000",
            "10,000 partitions made, until every one acknowledges",
            &[Run(
                "many-partitions --partitions 10000 --settle-seconds 0 --idle-seconds 0 --timeout-seconds 1800",
            )],
            MADE,
        )
    },
    Row {
        warm: false,
        ..row(
            "idle",
            "memory of brokers that were just started and, after 10 s of rest, their CPU over 30 s",
            &[Run(
                "many-partitions --partitions 1 --settle-seconds 10 --idle-seconds 30",
            )],
            &["idle_cores", "rss_before_mb"],
        )
    },
    Row {
        warm: false,
        ..row(
            "idle-5000",
            "CPU over 30 s and memory, 10 s after each of 5,000 partitions got a record",
            &[Run(
                "many-partitions --partitions 5000 --settle-seconds 10 --idle-seconds 30",
            )],
            &["idle_cores", "rss_per_partition_idle_kb"],
        )
    },
    row(
        "start",
        "processes started on empty folders until they serve",
        &[],
        &[],
    ),
    Row {
        warm: false,
        ..row(
            "recovery",
            "kill -9 with 5 GB in 1,000 partitions, until every one acknowledges",
            &[
                Fill {
                    records: 5_000_000,
                    partitions: 1_000,
                },
                Recover,
            ],
            &["first_answer_ms", "acknowledged_ms"],
        )
    },
    Row {
        // Two of three are a majority.
        brokers: 3,
        least: 3,
        ..row(
            "failover",
            "longest silence of 30 partitions when a leader is killed",
            &[Failover { restart: false }],
            SILENCE,
        )
    },
    Row {
        brokers: 3,
        ..row(
            "restart",
            "longest silence of 30 partitions when a leader is stopped with SIGTERM and started",
            &[Failover { restart: true }],
            SILENCE,
        )
    },
    Row {
        brokers: 3,
        least: 3,
        floor: "catch_up_mb_per_s",
        ..row(
            "return",
            "a broker that missed 5 GB, until it is in sync again, while 10 MB/s are produced",
            &[Return { records: 5_000_000 }],
            &["in_sync_ms", "catch_up_mb_per_s", "before_p99_ms", "p99_ms"],
        )
    },
    Row {
        brokers: 3,
        least: 3,
        ..row(
            "degraded",
            "30 partitions, under load and idle, before and after a broker is killed",
            &[Degraded { partitions: 30 }],
            DEGRADED,
        )
    },
    Row {
        brokers: 3,
        least: 3,
        ..row(
            "degraded-3000",
            "3,000 partitions, under load and idle, before and after a broker is killed",
            &[Degraded { partitions: 3_000 }],
            DEGRADED,
        )
    },
    Row {
        brokers: 3,
        least: 3,
        // The warm-up topic would count as disk use.
        warm: false,
        properties: &[
            "log.retention.check.interval.ms=5000",
            "ottla.memory.bytes=1073741824",
        ],
        ..row(
            "degraded-long",
            "ten minutes of 10 MB/s with a broker down and a retention of 300 MB",
            &[LongOutage],
            &[
                "rss_peak_mb",
                "rss_share_of_budget",
                "produced_mb",
                "disk_peak_mb",
                "disk_end_mb",
                "p99_ms",
                "reconnect_ms",
                "in_sync_ms",
            ],
        )
    },
    row(
        "groups",
        "a group of 1 to 10 members and 900 partitions until it is stable",
        &[Run("groups --heartbeat-ms 1")],
        &["join_ms", "leave_ms", "together_ms"],
    ),
    row(
        "consumer-group",
        "a KIP-848 group of 10 librdkafka consumers and 900 partitions until it is stable",
        &[Run("consumer-group")],
        &["together_ms", "join_ms", "leave_ms"],
    ),
    row(
        "share",
        "a share group of 4 Java consumers reads and accepts 2 GB of 1 KB records",
        &[
            Fill {
                records: 2_000_000,
                partitions: 16,
            },
            Run("share"),
        ],
        &["records_per_s", "broker_cpu_us_per_record"],
    ),
    row(
        "idle-consumer",
        "broker CPU while one consumer with a fetch session waits on 5,000 partitions",
        &[Run("idle-consumer")],
        &["broker_cores"],
    ),
    Row {
        fsync: true,
        ..row(
            "transactions",
            "8 librdkafka producers that commit transactions of 10 records of 100 bytes",
            &[Run("transactions")],
            &[
                "transactions_per_s",
                "p50_ms",
                "broker_cpu_us_per_transaction",
            ],
        )
    },
];
