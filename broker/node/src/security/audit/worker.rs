//! The audit queues of a Connect worker that runs as its own process. The worker delivers them as a Kafka client.

use std::sync::Arc;

use ottla_security::http::{AuditQueues, ChangeLog, Observer};

use super::event::Stream;
use super::queue::{BATCH_BYTES, Entry};
use super::{Audit, Shared};

struct WorkerQueues(Arc<Shared>);

pub fn worker_queues() -> Box<dyn AuditQueues> {
    Box::new(WorkerQueues(Arc::new(Shared::new(None))))
}

impl AuditQueues for WorkerQueues {
    fn partitions(&self) -> usize {
        Stream::ALL.len()
    }

    fn observer(&self) -> Observer {
        Audit(Some(self.0.clone())).http_observer("connect")
    }

    fn changes(&self) -> Option<Arc<dyn ChangeLog>> {
        Some(Arc::new(Audit(Some(self.0.clone()))))
    }

    fn close_window(&self) {
        for stream in Stream::ALL {
            self.0.queue(stream).close_window();
        }
    }

    fn front(&self, partition: usize, worker: &str) -> Vec<String> {
        let stream = Stream::ALL[partition];
        let entries = self.0.queue(stream).front(BATCH_BYTES);
        let record = |entry: Entry| {
            let mut json = entry.json(stream, worker, self.0.started_ms);
            json["worker"] = worker.into();
            json.to_string()
        };
        entries.into_iter().map(record).collect()
    }

    fn remove_front(&self, partition: usize, count: usize) {
        self.0.remove_front(Stream::ALL[partition], count);
    }
}
