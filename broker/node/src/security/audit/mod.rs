//! The security audit log: logins, denials and administrative changes as JSON records in an internal topic.
//!
//! [`Audit`] queues events in memory, and [`AuditLog`] delivers them to the leaders of the topic's partitions.

mod event;
mod http;
mod log;
mod queue;
mod worker;

use std::sync::{Arc, Mutex, MutexGuard};

use ottla_base::time::now_ms;

pub use event::Event;
pub use log::AuditLog;
use ottla_proto::config::ServerConfig;
use ottla_proto::limits::AUDIT_QUEUE;
pub use ottla_proto::metadata::AUDIT_TOPIC;
pub use worker::worker_queues;

use self::event::Stream;
use self::queue::Queue;

const DROPPED_METRIC: &str = "ottla_security_audit_dropped_total";
const WRITTEN_METRIC: &str = "ottla_security_audit_events_total";

/// Records events. Cheap to clone, and usable before the node has metadata. The default records nothing.
#[derive(Clone, Default)]
pub struct Audit(Option<Arc<[Mutex<Queue>; Stream::ALL.len()]>>);

impl Audit {
    pub fn new(config: &ServerConfig) -> Audit {
        let is_enabled = match config.values().get("ottla.security.audit.enable") {
            Some(value) => value.trim().eq_ignore_ascii_case("true"),
            None => config.is_secured(),
        };
        Audit(is_enabled.then(Arc::default))
    }

    /// Whether events are recorded. Check it before building an event that is costly to describe.
    pub fn is_enabled(&self) -> bool {
        self.0.is_some()
    }

    /// Queues the event. Never blocks or fails: repeats are counted, and so are events that do not fit in the queue.
    pub fn record(&self, event: Event) {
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
    }

    fn queue(&self, stream: Stream) -> Option<MutexGuard<'_, Queue>> {
        let queue = &self.0.as_ref()?[stream as usize];
        Some(queue.lock().expect("never poisoned"))
    }
}
