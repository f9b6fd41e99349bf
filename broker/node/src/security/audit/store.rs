//! Makes the events of changes survive a crash: in the audit topic, or else in the journal, or else in the process's log.

use std::time::Duration;

use tokio::time::timeout;

use super::event::{Event, Stream};
use super::queue::BATCH_BYTES;
use super::{Audit, Shared};

/// How long a change waits for the topic, and then for the journal.
const TOPIC_WAIT: Duration = Duration::from_secs(3);
const JOURNAL_WAIT: Duration = Duration::from_secs(2);

/// The delivery of the stream of changes.
#[derive(Default)]
pub(super) struct Progress {
    /// The topic has all entries before this sequence number.
    pub delivered: u64,
    /// A wait has timed out since the last delivery, so later changes do not wait.
    pub is_stalled: bool,
}

impl Audit {
    /// Queues the events of changes, and returns once they survive a crash. Never fails, and gives up after a few
    /// seconds, so that a broken cluster can be repaired.
    pub async fn store(&self, events: Vec<Event>) {
        let Some(shared) = &self.0 else {
            return;
        };
        let (mut batch, mut bytes) = (Vec::new(), 0);
        // A batch at a time, so that a large request does not overflow the queue.
        for mut event in events.into_iter().flat_map(Event::into_parts) {
            bytes += event.bound();
            match self.push(event.clone()) {
                true => batch.push(event),
                false => log(&[event], "too many events are waiting"),
            }
            if bytes >= BATCH_BYTES {
                shared.settle(&batch).await;
                (batch, bytes) = (Vec::new(), 0);
            }
        }
        shared.settle(&batch).await;
    }
}

impl Shared {
    async fn settle(&self, queued: &[Event]) {
        if !queued.is_empty()
            && !self.wait_for_topic().await
            && let Err(cause) = self.save().await
        {
            log(queued, &cause);
        }
    }

    /// Whether the topic has all changes that were queued before the call.
    async fn wait_for_topic(&self) -> bool {
        let end = self.queue(Stream::Changes).sequences().end;
        self.has_changes.notify_one();
        let mut progress = self.progress.subscribe();
        let is_over = |progress: &Progress| progress.delivered >= end || progress.is_stalled;
        _ = timeout(TOPIC_WAIT, progress.wait_for(is_over)).await;
        let mut is_delivered = false;
        self.progress.send_if_modified(|progress| {
            is_delivered = progress.delivered >= end;
            !is_delivered && !std::mem::replace(&mut progress.is_stalled, true)
        });
        is_delivered
    }

    async fn save(&self) -> Result<(), String> {
        let Some((node, journal)) = &self.journal else {
            return Err("the audit topic is unavailable".into());
        };
        let since = |sequence| {
            let queue = self.queue(Stream::Changes);
            let (entries, end) = (queue.since(sequence), queue.sequences().end);
            drop(queue);
            let records = entries.iter();
            let records = records.map(|entry| self.node_record(*node, Stream::Changes, entry));
            (records.collect(), end)
        };
        let saved = timeout(JOURNAL_WAIT, journal.save(since)).await;
        let saved = saved.unwrap_or_else(|elapsed| Err(elapsed.into()));
        let path = journal.path.display();
        saved.map_err(|error| format!("the audit topic is unavailable, and {path} failed: {error}"))
    }
}

fn log(events: &[Event], cause: &str) {
    for event in events {
        tracing::warn!(cause, record = %event.json(), "audit record of a change is not stored");
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use ottla_proto::limits::AUDIT_QUEUE_BYTES;
    use ottla_security::Principal;
    use serde_json::Value;

    use super::super::journal::Journal;
    use super::*;

    fn change(detail: &str) -> Vec<Event> {
        vec![Event::Change {
            request_id: "r".into(),
            principal: Principal::user("admin"),
            address: [10, 0, 0, 1].into(),
            api: "CreateAcls",
            resource_type: "TOPIC",
            resource: "orders".into(),
            detail: detail.into(),
            part: 0,
            outcome: None,
        }]
    }

    /// Stores the change while a topic takes everything. Returns the records that it had by then.
    async fn delivered(audit: &Audit, detail: &str) -> Vec<Value> {
        let (shared, mut records) = (audit.0.as_ref().unwrap(), Vec::new());
        let topic = async {
            loop {
                shared.has_changes.notified().await;
                let entries = shared.queue(Stream::Changes).front(usize::MAX);
                records.extend(entries.iter().map(|e| e.json(Stream::Changes, 1, 0)));
                shared.remove_front(Stream::Changes, entries.len());
            }
        };
        tokio::select! {
            () = audit.store(change(detail)) => {}
            _ = topic => {}
        }
        records
    }

    #[tokio::test(start_paused = true)]
    async fn a_detail_larger_than_the_queue_arrives_in_parts() {
        let audit = Audit(Some(Arc::new(Shared::new(None))));
        let detail = "€".repeat(AUDIT_QUEUE_BYTES / 2) + "the end";
        let records = delivered(&audit, &detail).await;
        let pieces = records.iter().map(|r| r["detail"].as_str().unwrap());
        assert!(String::from_iter(pieces) == detail);
        assert_eq!(records.last().unwrap()["part"], records.len());
    }

    #[tokio::test(start_paused = true)]
    async fn without_the_topic_changes_go_to_the_journal_and_only_the_first_waits() {
        let directory = tempfile::tempdir().unwrap();
        let journal = Some((1, Journal::new(directory.path())));
        let audit = Audit(Some(Arc::new(Shared::new(journal))));
        let began = tokio::time::Instant::now();
        for detail in ["first", "second"] {
            audit.store(change(detail)).await;
        }
        assert!(began.elapsed() < 2 * TOPIC_WAIT);
        let saved = Journal::new(directory.path()).load().await.unwrap();
        assert!(saved.len() == 2 && saved[1].contains("second"), "{saved:?}");

        // Once the topic is back, changes wait for it again.
        audit.0.as_ref().unwrap().remove_front(Stream::Changes, 2);
        assert_eq!(delivered(&audit, "third").await[0]["detail"], "third");
    }
}
