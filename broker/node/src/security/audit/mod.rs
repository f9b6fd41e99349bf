//! The security audit log: logins, denials and administrative changes as JSON records in an internal topic.
//!
//! [`Audit`] queues events in memory, and [`AuditLog`] delivers them to the leaders of the topic's partitions.
//! A change waits for that in [`Audit::store`].

mod event;
mod http;
mod journal;
mod log;
mod queue;
mod store;
mod worker;

use std::sync::{Arc, Mutex, MutexGuard};

use ottla_base::time::now_ms;

pub use event::Event;
pub use log::AuditLog;
use ottla_proto::config::ServerConfig;
use ottla_proto::ids::NodeId;
use ottla_proto::limits::AUDIT_QUEUE;
pub use ottla_proto::metadata::AUDIT_TOPIC;
use tokio::sync::{Notify, watch};
pub use worker::worker_queues;

use self::event::Stream;
use self::journal::Journal;
use self::queue::{Entry, Queue};
use self::store::Progress;

const DROPPED_METRIC: &str = "ottla_security_audit_dropped_total";
const WRITTEN_METRIC: &str = "ottla_security_audit_events_total";

/// Records events. Cheap to clone, and usable before the node has metadata. The default records nothing.
#[derive(Clone, Default)]
pub struct Audit(Option<Arc<Shared>>);

struct Shared {
    queues: [Mutex<Queue>; Stream::ALL.len()],
    /// Makes record ids unique across restarts.
    started_ms: i64,
    /// Wakes the delivery of changes.
    has_changes: Notify,
    progress: watch::Sender<Progress>,
    /// A separate worker has none.
    journal: Option<(NodeId, Journal)>,
}

impl Audit {
    pub fn new(config: &ServerConfig) -> Audit {
        let is_enabled = match config.values().get("ottla.security.audit.enable") {
            Some(value) => value.trim().eq_ignore_ascii_case("true"),
            None => config.is_secured(),
        };
        let journal = (config.node_id, Journal::new(&config.log_dir));
        Audit(is_enabled.then(|| Arc::new(Shared::new(Some(journal)))))
    }

    /// Whether events are recorded. Check it before building an event that is costly to describe.
    pub fn is_enabled(&self) -> bool {
        self.0.is_some()
    }

    /// Queues the event. Never blocks or fails: repeats are counted, and so are events that do not fit in the queue.
    pub fn record(&self, event: Event) {
        for part in event.into_parts() {
            self.push(part);
        }
    }

    /// Returns whether the event was queued.
    fn push(&self, event: Event) -> bool {
        let stream = event.stream();
        let is_queued = self
            .queue(stream)
            .map(|mut queue| queue.push(event, now_ms()));
        if is_queued == Some(false) {
            let kind = stream.name();
            metrics::counter!(DROPPED_METRIC, "kind" => kind).increment(1);
            AUDIT_QUEUE.reached(format_args!(
                "dropped security audit events ({kind}) because too many are waiting"
            ));
        }
        is_queued == Some(true)
    }

    fn queue(&self, stream: Stream) -> Option<MutexGuard<'_, Queue>> {
        Some(self.0.as_ref()?.queue(stream))
    }
}

impl Shared {
    fn new(journal: Option<(NodeId, Journal)>) -> Shared {
        Shared {
            queues: Default::default(),
            started_ms: now_ms(),
            has_changes: Notify::new(),
            progress: watch::Sender::default(),
            journal,
        }
    }

    fn queue(&self, stream: Stream) -> MutexGuard<'_, Queue> {
        self.queues[stream as usize].lock().expect("never poisoned")
    }

    /// The oldest `count` entries are in the topic.
    fn remove_front(&self, stream: Stream, count: usize) {
        let mut queue = self.queue(stream);
        queue.remove_front(count);
        if stream == Stream::Changes {
            self.progress.send_replace(Progress {
                delivered: queue.sequences().start,
                is_stalled: false,
            });
        }
    }

    fn node_record(&self, node: NodeId, stream: Stream, entry: &Entry) -> String {
        let mut json = entry.json(stream, node, self.started_ms);
        json["node"] = node.into();
        json.to_string()
    }
}
