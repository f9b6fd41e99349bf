//! What tables call each figure, and in which direction it is better.

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Better {
    Higher,
    Lower,
    Neither,
}

use Better::{Higher, Lower, Neither};

/// JSON name, direction and label.
#[rustfmt::skip]
const FIGURES: &[(&str, Better, &str)] = &[
    ("acknowledged_ms", Lower, "until every partition acknowledges, ms"),
    ("before_p99_ms", Lower, "p99 latency before the broker left, ms"),
    ("broker_cores", Lower, "broker CPU, cores"),
    ("broker_cpu_s_per_gb", Lower, "broker CPU, s/GB"),
    ("broker_cpu_us_per_record", Lower, "broker CPU, us/record"),
    ("broker_cpu_us_per_request", Lower, "broker CPU, us/request"),
    ("broker_cpu_us_per_transaction", Lower, "broker CPU, us/transaction"),
    ("broker_rss_peak_mb", Lower, "peak broker memory, MB"),
    ("catch_up_mb_per_s", Higher, "catch-up, MB/s"),
    ("connects_per_s", Lower, "connection attempts/s while idle"),
    ("created_ms", Lower, "until the topic is created, ms"),
    ("disk_end_mb", Lower, "disk use at the end, MB"),
    ("disk_peak_mb", Lower, "peak disk use, MB"),
    ("file_mb_per_s", Neither, "disk, 1 MiB written and synced, MB/s"),
    ("file_p50_ms", Neither, "disk, 100 bytes written and synced, ms"),
    ("first_answer_ms", Lower, "until the first response, ms"),
    ("healthy_connects_per_s", Lower, "all brokers up: connection attempts/s"),
    ("healthy_idle_cores", Lower, "all brokers up: idle broker CPU, cores"),
    ("healthy_mb_per_s", Higher, "all brokers up: throughput, MB/s"),
    ("healthy_p99_ms", Lower, "all brokers up: p99 latency, ms"),
    ("idle_cores", Lower, "idle broker CPU, cores"),
    ("in_sync_ms", Lower, "until the broker is in sync, ms"),
    ("jit_cores", Neither, "JIT compilation in the brokers, cores"),
    ("join_ms", Lower, "until stable after a member joins, ms"),
    ("leave_ms", Lower, "until stable after a member leaves, ms"),
    ("loopback_mb_per_s", Neither, "loopback, 1 MiB sent and answered, MB/s"),
    ("loopback_p50_ms", Neither, "loopback, 100 bytes sent and answered, ms"),
    ("machine_busy_cores", Neither, "machine CPU, cores"),
    ("mb_per_s", Higher, "throughput, MB/s"),
    ("own_cores", Neither, "client CPU, cores"),
    ("own_cpu_s_per_gb", Lower, "client CPU, s/GB"),
    ("p50_ms", Lower, "p50 latency, ms"),
    ("p50_ms_above_loopback", Lower, "p50 latency minus loopback, ms"),
    ("p50_ms_above_sync", Lower, "p50 latency minus one sync, ms"),
    ("p999_ms", Lower, "p99.9 latency, ms"),
    ("p99_ms", Lower, "p99 latency, ms"),
    ("past_mb_per_s", Higher, "backlog read, MB/s"),
    ("produced_mb", Neither, "produced, MB"),
    ("read_max_ms", Lower, "maximum end-to-end latency, ms"),
    ("read_mb_per_s", Higher, "read by all consumers, MB/s"),
    ("read_p50_ms", Lower, "p50 end-to-end latency, ms"),
    ("read_p99_ms", Lower, "p99 end-to-end latency, ms"),
    ("read_records_per_s", Higher, "read, records/s"),
    ("reconnect_ms", Lower, "until the others reconnect, ms"),
    ("records_per_s", Higher, "throughput, records/s"),
    ("replicas_share_of_file", Higher, "all replicas, share of the disk's best"),
    ("rss_before_mb", Lower, "broker memory after the start, MB"),
    ("rss_peak_mb", Lower, "peak memory of a broker, MB"),
    ("rss_per_partition_idle_kb", Lower, "idle memory per partition, KB"),
    ("rss_share_of_budget", Lower, "peak memory, share of the budget"),
    ("share_from_disk", Neither, "share of the bytes read from disk"),
    ("share_of_file", Higher, "share of the disk's best throughput"),
    ("share_of_loopback", Higher, "share of loopback throughput"),
    ("share_of_quota", Neither, "share of the quota"),
    ("silence_median_ms", Lower, "longest pause of the median partition, ms"),
    ("silence_ms", Lower, "longest pause, ms"),
    ("start_ms", Lower, "start-up, ms"),
    ("together_ms", Lower, "until stable after all join, ms"),
    ("transactions_per_s", Higher, "transactions/s"),
    ("usual_ms", Lower, "longest pause before the fault, ms"),
    ("write_amplification", Lower, "bytes written per byte and replica"),
];

fn find(name: &str) -> Option<&'static (&'static str, Better, &'static str)> {
    FIGURES.iter().find(|(known, ..)| *known == name)
}

/// Words and a unit.
pub fn label(name: &str) -> &str {
    find(name).map_or(name, |(.., label)| label)
}

pub fn better(name: &str) -> Better {
    find(name).map_or(Neither, |(_, better, _)| *better)
}
