//! Limits what faults cost: connection attempts, failed control calls, requests of links and log lines in any simulated second.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use ottla_proto::ids::NodeId;
use ottla_raft::{Channel, ConnectError, Connection, Transport};
use tokio::time::Instant;
use tracing::{Event, Subscriber};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::{Context, Layer};
use tracing_subscriber::registry::LookupSpan;

use super::journal::Journal;
use crate::http::telemetry::STANDARD_LEVELS;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cost {
    /// From one node to another.
    ConnectionAttempts(NodeId, NodeId),
    FailedCalls(NodeId, NodeId),
    /// From a site's broker to one of its source. One retry goes through all bootstrap servers.
    LinkConnectionAttempts(&'static str, NodeId, NodeId),
    LinkRequests(&'static str, NodeId),
    /// Of one log statement, on all nodes together.
    LogLines(&'static str),
}

impl Cost {
    fn limit_per_second(self) -> usize {
        match self {
            Cost::ConnectionAttempts(..) => 100,
            Cost::FailedCalls(..) => 300,
            Cost::LinkConnectionAttempts(..) => 50,
            Cost::LinkRequests(..) => 200,
            Cost::LogLines(_) => 200,
        }
    }

    pub fn count(self) {
        COUNTED.with_borrow_mut(|all| all.entry(self).or_default().push(Instant::now()));
    }
}

thread_local! {
    /// A simulation has one thread, and the logger cannot reach its journal.
    static COUNTED: RefCell<BTreeMap<Cost, Vec<Instant>>> = RefCell::default();
}

/// Writes the peak of each cost to the history, and reports those above their limit.
pub fn judge(journal: &Journal) {
    for (cost, times) in COUNTED.take() {
        let in_second = |(index, from): (usize, &Instant)| {
            times[index..].partition_point(|at| *at - *from < Duration::from_secs(1))
        };
        let peak = times.iter().enumerate().map(in_second).max().unwrap_or(0);
        let text = format!("{cost:?}: {peak} in one second");
        match peak > cost.limit_per_second() {
            true => journal.violation("Storm", text),
            false => journal.note(text),
        }
    }
}

pub struct CountedTransport {
    pub node: NodeId,
    pub inner: Arc<dyn Transport>,
}

impl Transport for CountedTransport {
    fn connect(
        &self,
        node: NodeId,
        channel: Channel,
    ) -> BoxFuture<'static, Result<Connection, ConnectError>> {
        Cost::ConnectionAttempts(self.node, node).count();
        self.inner.connect(node, channel)
    }
}

struct LineCounter;

impl<S: Subscriber> Layer<S> for LineCounter {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        Cost::LogLines(event.metadata().name()).count();
    }
}

/// Counts the lines that a broker logs by default.
pub fn log_layer<S: Subscriber + for<'a> LookupSpan<'a>>() -> impl Layer<S> {
    LineCounter.with_filter(broker_lines(STANDARD_LEVELS))
}

/// Selects log lines by these levels, without those of the simulation itself.
pub fn broker_lines(levels: &str) -> Targets {
    let levels: Targets = levels.parse().expect("valid levels");
    levels.with_target("ottla_server::simulation", LevelFilter::OFF)
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::layer::SubscriberExt;

    use super::*;
    use crate::simulation::journal::rules;

    #[tokio::test(start_paused = true)]
    async fn a_retry_without_backoff_is_found() {
        let _logger =
            tracing::subscriber::set_default(tracing_subscriber::registry().with(log_layer()));
        let transport = CountedTransport {
            node: 1,
            inner: ottla_raft::MemoryNetwork::new(0).transport(1),
        };
        for (pause_ms, storms) in [(100, 0), (1, 2)] {
            for _ in 0..1000 {
                assert!(transport.connect(2, Channel::Control).await.is_err());
                tracing::warn!(target: "ottla_raft", "failed to connect");
                tracing::debug!(target: "ottla_raft", "not logged by default");
                tokio::time::sleep(Duration::from_millis(pause_ms)).await;
            }
            assert_eq!(rules(judge), vec!["Storm"; storms]);
        }
    }
}
