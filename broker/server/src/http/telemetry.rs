//! Metrics are served at `/metrics` (Prometheus text), with `/health/live` and
//! `/health/ready`, on `ottla.metrics.listener`. They never carry a payload or a secret.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use axum::http::StatusCode;
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use ottla_base::supervisor;
use ottla_log::{RocksStore, Store, Trouble};
use ottla_node::cleanup::cleaner;
use ottla_proto::limits::LIMIT_REACHED_METRIC;
use ottla_proto::memory::MemoryShares;
use ottla_raft::{DiskState, Groups};
use tokio::net::TcpListener;

use crate::http::metrics::Board;
use crate::kafka::api::APIS;

/// `object_store` logs every retry. Its callers report failures once.
pub const STANDARD_LEVELS: &str = "info,openraft=error,object_store=warn";

/// The counters without labels. docs/reference/metrics.md says what each metric means.
const COUNTERS: &[&str] = &[
    "kafka_server_group_coordinator_metrics_consumer_group_rebalance_total",
    "kafka_server_group_coordinator_metrics_group_completed_rebalance_total",
    "kafka_server_group_coordinator_metrics_streams_group_rebalance_total",
    "kafka_server_group_coordinator_metrics_offset_expiration_total",
    "ottla_recovery_corrections_total",
    "kafka_server_socketservermetrics_responses_total",
    "ottla_connections_refused_total",
    "ottla_connections_slow_closed_total",
    "ottla_examined_bytes_total",
    "ottla_healed_batches_total",
    "ottla_log_cleaner_dropped_records_total",
    "ottla_log_cleaner_passes_total",
    "ottla_log_cleaner_read_bytes_total",
    "ottla_log_cleaner_rewritten_bytes_total",
    "ottla_log_cleaner_unreadable_batches_total",
    "ottla_log_flush_micros_total",
    "ottla_log_direct_write_bytes_total",
    "ottla_log_flush_total",
    "ottla_log_reclaim_failed_passes_total",
    "ottla_log_reclaim_passes_total",
    "ottla_log_reclaim_rewritten_bytes_total",
    "ottla_log_write_bytes_total",
    "ottla_peer_connection_attempts_total",
    "ottla_producers_refused_total",
    "ottla_raft_catchup_bytes_total",
    "ottla_raft_catchup_latency_misses_total",
    "ottla_raft_elections_total",
    "ottla_raft_leader_changes_total",
    "ottla_scrub_passes_total",
    "ottla_raft_log_reversions_total",
    "ottla_raft_snapshots_installed_total",
    "ottla_raft_splits_total",
    "ottla_raft_snapshots_sent_total",
    "ottla_raft_term_changes_total",
    "ottla_unsupported_requests_total",
];

/// Gauges that something sets only once it has happened.
const GAUGES: &[&str] = &[
    "kafka_log_logcleaner_cleaner_recopy_percent",
    "kafka_log_logcleaner_max_buffer_utilization_percent",
    "kafka_log_logcleaner_max_clean_time_secs",
    "kafka_log_logcleanermanager_max_dirty_percent",
    "kafka_log_logcleanermanager_time_since_last_run_ms",
    "kafka_log_logcleanermanager_uncleanable_bytes",
    "kafka_log_logcleanermanager_uncleanable_partitions_count",
    "ottla_clock_skew_ms",
    "ottla_damaged_partitions",
    "ottla_disk_free_bytes",
    "ottla_disk_full",
    "ottla_disk_reserve_bytes",
    "ottla_disk_stall_ms",
    "ottla_log_erasure_overdue",
    "ottla_log_unwritten_bytes",
];

/// What the metrics endpoint can tell.
pub struct Telemetry {
    handle: PrometheusHandle,
    ready: AtomicBool,
    offline: AtomicBool,
    /// Once there are topics.
    board: OnceLock<Board>,
}

/// Sizes that are looked up when somebody asks.
pub struct Sources {
    pub store: Arc<RocksStore>,
    /// Set once the node has joined a cluster.
    pub groups: Arc<OnceLock<Arc<Groups>>>,
    pub memory: MemoryShares,
}

impl Sources {
    fn disk_state(&self) -> DiskState {
        let groups = self.groups.get();
        groups.map(|g| g.disk().state()).unwrap_or_default()
    }

    /// Can block on a full or hung disk.
    pub(super) fn refresh_store_metrics(&self) {
        let stats = self.store.stats();
        metrics::gauge!("ottla_log_disk_bytes").set(stats.disk_bytes as f64);
        metrics::gauge!("ottla_log_memtable_bytes").set(stats.memtable_bytes as f64);
        metrics::gauge!("ottla_log_block_cache_bytes").set(stats.block_cache_bytes as f64);
    }
}

impl Telemetry {
    /// Installs the process-wide recorder.
    pub fn install() -> Result<Arc<Telemetry>, String> {
        let handle = PrometheusBuilder::new()
            .install_recorder()
            .map_err(|e| e.to_string())?;
        // So that a scrape has them before the first event.
        for counter in COUNTERS {
            metrics::counter!(*counter).increment(0);
        }
        for gauge in GAUGES {
            metrics::gauge!(*gauge).set(0.0);
        }
        for limit in ottla_proto::limits::reachable() {
            metrics::counter!(LIMIT_REACHED_METRIC, "limit" => limit.name).increment(0);
        }
        for kind in ottla_log::FAILURE_KINDS {
            metrics::counter!("ottla_storage_failures_total", "kind" => kind).increment(0);
        }
        for api in &APIS {
            for version in api.converted_versions() {
                api.deprecated_requests(version).increment(0);
            }
        }
        Ok(Arc::new(Telemetry {
            handle,
            ready: AtomicBool::new(false),
            offline: AtomicBool::new(false),
            board: OnceLock::new(),
        }))
    }

    /// To be called once.
    pub fn set_board(&self, board: Board) {
        assert!(self.board.set(board).is_ok(), "there is one board");
    }

    pub fn set_ready(&self, ready: bool) {
        self.ready.store(ready, Ordering::Release);
    }

    /// Stops reporting partitions, consumer lag and the quorum: an offline node's view of them is outdated.
    pub fn set_offline(&self) {
        self.offline.store(true, Ordering::Release);
    }

    /// The answer of `/health/live`. It fails only if the node serves nothing and only a restart can change that. A
    /// restart does not help against a full or hung disk, or without a quorum.
    pub(super) fn liveness(&self) -> (StatusCode, &'static str) {
        match self.offline.load(Ordering::Acquire) {
            true => (
                StatusCode::SERVICE_UNAVAILABLE,
                "offline after a storage failure: restart this node\n",
            ),
            false => (StatusCode::OK, "live\n"),
        }
    }

    /// The answer of `/health/ready`.
    pub(super) fn readiness(&self, sources: &Sources) -> (StatusCode, String) {
        match self.ready.load(Ordering::Acquire) {
            true => readiness(sources.store.trouble(), sources.disk_state(), self.behind()),
            false => (
                StatusCode::SERVICE_UNAVAILABLE,
                "starting or stopping\n".to_owned(),
            ),
        }
    }

    fn behind(&self) -> Option<String> {
        self.board.get().and_then(Board::behind)
    }

    pub(super) fn recovery_report(&self) -> Option<String> {
        Some(self.board.get()?.metadata.recovery_report())
    }

    pub(super) fn render(&self, sources: &Sources) -> String {
        let failed = matches!(sources.store.trouble(), Some(Trouble::Failed(_)));
        metrics::gauge!("kafka_log_logmanager_offlinelogdirectorycount")
            .set(f64::from(u8::from(failed)));
        metrics::counter!(supervisor::PANICS_METRIC).absolute(supervisor::panics());
        cleaner::refresh_metrics();
        let state = match self.offline.load(Ordering::Acquire) {
            true => DiskState::Offline,
            false => sources.disk_state(),
        };
        metrics::gauge!("ottla_disk_state").set(state as u8);
        metrics::gauge!("ottla_memory_budget_bytes").set(sources.memory.budget_bytes as f64);
        if let Some(groups) = sources.groups.get() {
            let disk = groups.disk();
            metrics::gauge!("ottla_disk_stall_ms").set(disk.stall().as_millis() as f64);
            metrics::gauge!("ottla_log_unwritten_bytes").set(disk.unwritten_bytes() as f64);
            metrics::gauge!("ottla_producer_bytes").set(groups.producer_bytes() as f64);
            metrics::gauge!("ottla_tail_cache_bytes").set(groups.tail_cache_bytes() as f64);
        }
        let mut text = self.handle.render();
        match self.board.get() {
            Some(board) if state == DiskState::Offline => board.health.write_offline(&mut text),
            Some(board) => board.write(&mut text),
            None => {}
        }
        text
    }
}

/// A full disk is no reason to send clients elsewhere: all but new records is served.
/// A replica that has not caught up is: whoever stops brokers one after another waits for it.
fn readiness(
    trouble: Option<Trouble>,
    disk: DiskState,
    behind: Option<String>,
) -> (StatusCode, String) {
    match (trouble, behind) {
        (None | Some(Trouble::DiskFull), _) if disk == DiskState::Offline => (
            StatusCode::SERVICE_UNAVAILABLE,
            "offline until the disk recovers: it is hung or very slow\n".to_owned(),
        ),
        (None | Some(Trouble::DiskFull), _) if disk == DiskState::Hung => (
            StatusCode::SERVICE_UNAVAILABLE,
            "the disk does not respond\n".to_owned(),
        ),
        (None | Some(Trouble::DiskFull), _) if disk == DiskState::Degraded => (
            StatusCode::SERVICE_UNAVAILABLE,
            "degraded: the disk is much slower than the other nodes'\n".to_owned(),
        ),
        (None, None) if disk != DiskState::Healthy => (
            StatusCode::OK,
            "ready, but the disk is very slow\n".to_owned(),
        ),
        (None | Some(Trouble::DiskFull), Some(what)) => (
            StatusCode::SERVICE_UNAVAILABLE,
            format!("not in sync: {what}\n"),
        ),
        (None, None) => (StatusCode::OK, "ready\n".to_owned()),
        (Some(Trouble::DiskFull), None) => (
            StatusCode::OK,
            "ready, but the disk is full: new records are refused\n".to_owned(),
        ),
        (Some(Trouble::Failed(reason)), _) => (
            StatusCode::SERVICE_UNAVAILABLE,
            format!("storage takes no writes until a restart: {reason}\n"),
        ),
    }
}

/// Binds the endpoint's port.
pub async fn bind(host: &str, port: u16) -> io::Result<(TcpListener, SocketAddr)> {
    let listener = TcpListener::bind((host, port)).await?;
    let address = listener.local_addr()?;
    Ok((listener, address))
}
