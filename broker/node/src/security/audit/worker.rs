//! The audit queues of a Connect worker that runs as its own process. The worker delivers them as a Kafka client.

use std::sync::Arc;

use ottla_security::http::AuditQueues;
use ottla_security::http::Observer;

use super::event::Stream;
use super::queue::{BATCH_BYTES, Entry};
use super::{Audit, now_ms};

struct WorkerQueues {
    audit: Audit,
    started_ms: i64,
}

pub fn worker_queues() -> Box<dyn AuditQueues> {
    Box::new(WorkerQueues {
        audit: Audit(Some(Arc::default())),
        started_ms: now_ms(),
    })
}

impl AuditQueues for WorkerQueues {
    fn partitions(&self) -> usize {
        Stream::ALL.len()
    }

    fn observer(&self) -> Observer {
        self.audit.http_observer("connect")
    }

    fn close_window(&self) {
        for mut queue in Stream::ALL.iter().filter_map(|s| self.audit.queue(*s)) {
            queue.close_window();
        }
    }

    fn front(&self, partition: usize, worker: &str) -> Vec<String> {
        let stream = Stream::ALL[partition];
        let entries = self.audit.queue(stream).map(|q| q.front(BATCH_BYTES));
        let record = |entry: Entry| {
            let mut json = entry.json(stream, worker, self.started_ms);
            json["worker"] = worker.into();
            json.to_string()
        };
        entries.into_iter().flatten().map(record).collect()
    }

    fn remove_front(&self, partition: usize, count: usize) {
        if let Some(mut queue) = self.audit.queue(Stream::ALL[partition]) {
            queue.remove_front(count);
        }
    }
}
