//! Delivers queued events to the audit topic, at least once, and keeps the topic's retention as configured.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use kafka_protocol::error::ResponseError;
use ottla_client::Backoff;
use ottla_controller::Controller;
use ottla_controller::alter_configs::{AlterConfigs, Change, Resource};
use ottla_controller::create_topics::auto_topic;
use ottla_proto::limits::{AUDIT_FLUSH_WAIT_MS, AUDIT_WINDOW_MS};
use ottla_proto::metadata::OTTLA_VERSION;
use ottla_proto::peer::{AuditRecord, AuditRecords, control_request};
use ottla_raft::Outcome;
use ottla_wire::batch::{BatchBuilder, BatchHeader};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::event::Stream;
use super::queue::BATCH_BYTES;
use super::{AUDIT_TOPIC, Audit, DROPPED_METRIC, Shared, WRITTEN_METRIC, now_ms};
use crate::base::append::append_command;
use crate::controller_client::Controllers;
use crate::metadata::Metadata;
use crate::partitions::topics::Topics;

/// Events are gathered for this long, so that they cost few appends.
const LINGER: Duration = Duration::from_millis(200);
const RETRY_MAX: Duration = Duration::from_secs(10);
/// Failures that end sooner, as during an election, are not logged.
const QUIET_FOR: Duration = Duration::from_secs(30);
const APPEND_WAIT_MS: u64 = 5000;
const RETENTION_CHECK: Duration = Duration::from_secs(5);

pub struct AuditLog {
    audit: Audit,
    metadata: Arc<Metadata>,
    topics: Arc<Topics>,
    controllers: Arc<Controllers>,
    controller: Arc<Controller<Metadata>>,
    /// One delivery at a time per stream.
    turns: [Mutex<()>; Stream::ALL.len()],
    /// Whether a flush has timed out.
    has_timed_out: AtomicBool,
}

impl AuditLog {
    pub fn new(
        audit: Audit,
        metadata: Arc<Metadata>,
        topics: Arc<Topics>,
        controllers: Arc<Controllers>,
        controller: Arc<Controller<Metadata>>,
    ) -> Arc<AuditLog> {
        Arc::new(AuditLog {
            audit,
            metadata,
            topics,
            controllers,
            controller,
            turns: Default::default(),
            has_timed_out: AtomicBool::new(false),
        })
    }

    pub async fn run(self: Arc<Self>) {
        let Some(shared) = &self.audit.0 else {
            return;
        };
        if self.is_too_old() {
            tracing::warn!(
                "the security audit log records nothing until {OTTLA_VERSION} is 1; see docs/operate/upgrade.md"
            );
        }
        let streams = join_all(Stream::ALL.map(|stream| self.keep_delivering(shared, stream)));
        tokio::join!(streams, self.keep_retention());
    }

    /// Delivers everything that has been recorded, or gives up after a few seconds.
    pub async fn flush(&self) {
        let Some(shared) = &self.audit.0 else {
            return;
        };
        let flush = async |stream| {
            self.close_window(stream);
            let mut backoff = Backoff::new(LINGER / 4, LINGER);
            while self.deliver(shared, stream).await.is_err() {
                sleep(backoff.next_delay()).await;
            }
        };
        // A node flushes twice, and does not wait long for a cluster that was already unavailable.
        let wait = match self.has_timed_out.load(Ordering::Relaxed) {
            true => LINGER,
            false => Duration::from_millis(AUDIT_FLUSH_WAIT_MS),
        };
        if timeout(wait, join_all(Stream::ALL.map(flush)))
            .await
            .is_err()
        {
            self.has_timed_out.store(true, Ordering::Relaxed);
            let queues = Stream::ALL.iter().filter_map(|s| self.audit.queue(*s));
            let events: u64 = queues.map(|queue| queue.waiting()).sum();
            tracing::warn!(
                events,
                "timed out writing security audit events to {AUDIT_TOPIC} during shutdown"
            );
        }
    }

    /// Appends a node's records to a partition that is led here. Returns Kafka's error code.
    pub async fn append(&self, request: AuditRecords) -> i16 {
        let topic = self.topics.by_name(AUDIT_TOPIC).ok();
        let replica = topic.as_ref().map(|t| t.replica(request.partition));
        let Some(Ok(replica)) = replica else {
            return ResponseError::NotLeaderOrFollower.code();
        };
        if request.records.is_empty() {
            return 0;
        }
        let mut builder = BatchBuilder::new();
        for record in &request.records {
            builder.append(None, Some(&record.json), record.timestamp_ms.max(0));
        }
        let batch = builder.build();
        let header = BatchHeader::parse(&batch).expect("it was just built");
        let append = append_command(replica.partition.id, &batch, &header);
        let ticket = (replica.group).append(vec![append.command], append.bytes, None);
        match ticket.outcome().await.as_deref() {
            Ok([Outcome::Appended { .. }]) => 0,
            _ => ResponseError::NotLeaderOrFollower.code(),
        }
    }

    /// Whether the cluster may contain nodes that know neither the topic nor the request.
    fn is_too_old(&self) -> bool {
        let image = self.metadata.current();
        image.cluster_id().is_some() && image.feature(OTTLA_VERSION) < 1
    }

    fn close_window(&self, stream: Stream) {
        if let Some(mut queue) = self.audit.queue(stream) {
            queue.close_window();
        }
    }

    async fn keep_delivering(&self, shared: &Shared, stream: Stream) {
        let kind = stream.name();
        for metric in [WRITTEN_METRIC, DROPPED_METRIC] {
            metrics::counter!(metric, "kind" => kind).increment(0);
        }
        let mut backoff = Backoff::new(LINGER, RETRY_MAX);
        let (mut window, mut delivered, mut has_warned) = (Instant::now(), Instant::now(), false);
        let is_changes = stream == Stream::Changes;
        let mut journal = shared
            .journal
            .as_ref()
            .map(|(_, journal)| journal)
            .filter(|_| is_changes);
        let mut saved = Vec::new();
        if let Some(file) = journal {
            match file.load().await {
                Ok(records) => saved = records,
                Err(error) => {
                    tracing::error!(%error, "failed to read {}; it is kept for the next start", file.path.display());
                    journal = None;
                }
            }
        }
        loop {
            let delivery = async {
                self.deliver_saved(&mut saved).await?;
                self.deliver(shared, stream).await
            };
            match delivery.await {
                Ok(()) => {
                    if let Some(journal) = journal {
                        journal.delete_if_before(shared.queue(stream).sequences().start);
                    }
                    if std::mem::take(&mut has_warned) {
                        tracing::info!(kind, "security audit events are written again");
                    }
                    if window.elapsed() >= Duration::from_millis(AUDIT_WINDOW_MS) {
                        self.close_window(stream);
                        window = Instant::now();
                    }
                    delivered = Instant::now();
                    backoff.reset();
                    tokio::select! {
                        () = sleep(LINGER) => {}
                        () = shared.has_changes.notified(), if is_changes => {}
                    }
                }
                Err(reason) => {
                    if delivered.elapsed() >= QUIET_FOR && !has_warned {
                        has_warned = true;
                        tracing::warn!(
                            kind,
                            reason,
                            "failed to write security audit events to {AUDIT_TOPIC}; retrying"
                        );
                    }
                    sleep(backoff.next_delay()).await;
                }
            }
        }
    }

    /// Sends the records that earlier runs left in the journal.
    async fn deliver_saved(&self, saved: &mut Vec<String>) -> Result<(), String> {
        while !saved.is_empty() && !self.is_too_old() {
            let mut bytes = 0;
            let batch = saved.iter().take_while(|json| {
                bytes += json.len();
                bytes - json.len() < BATCH_BYTES
            });
            let records = Vec::from_iter(batch.map(|json| record(now_ms(), json.clone())));
            let count = records.len();
            self.send(Stream::Changes, records).await?;
            metrics::counter!(WRITTEN_METRIC, "kind" => Stream::Changes.name())
                .increment(count as u64);
            saved.drain(..count);
        }
        Ok(())
    }

    /// Sends batches until the queue is empty or one fails.
    async fn deliver(&self, shared: &Shared, stream: Stream) -> Result<(), String> {
        let _turn = self.turns[stream as usize].lock().await;
        loop {
            let entries = shared.queue(stream).front(BATCH_BYTES);
            if entries.is_empty() {
                return Ok(());
            }
            if !self.is_too_old() {
                let node = self.metadata.node_id();
                let records = Vec::from_iter(entries.iter().map(|entry| {
                    record(
                        entry.occurrences.last_ms,
                        shared.node_record(node, stream, entry),
                    )
                }));
                self.send(stream, records).await?;
                let events = entries.iter().filter(|entry| entry.event.is_some());
                metrics::counter!(WRITTEN_METRIC, "kind" => stream.name())
                    .increment(events.map(|entry| entry.occurrences.count).sum());
            }
            shared.remove_front(stream, entries.len());
        }
    }

    async fn send(&self, stream: Stream, records: Vec<AuditRecord>) -> Result<(), String> {
        if self.metadata.current().feature(OTTLA_VERSION) < 1 {
            return Err("the cluster has not been formed yet".into());
        }
        if self.metadata.current().topic(AUDIT_TOPIC).is_none() {
            self.create_topic().await?;
        }
        let image = self.metadata.current();
        let partition = image.topic(AUDIT_TOPIC);
        let partition = partition.and_then(|topic| topic.partitions.get(stream as usize));
        let leader = partition.and_then(|partition| image.group(partition.group)?.leader);
        let leader = leader.ok_or("the partition has no leader")?;
        let request = control_request::Kind::Audit(AuditRecords {
            partition: stream as i32,
            records,
        });
        let codes = (self.controllers).error_codes(leader, request, 1, APPEND_WAIT_MS);
        match codes.await.map_err(|e| format!("broker {leader}: {e}"))?[..] {
            [0] => Ok(()),
            _ => Err(format!(
                "broker {leader} no longer leads the partition, or its disk is full"
            )),
        }
    }

    async fn create_topic(&self) -> Result<(), String> {
        let created = self.controllers.create_topics(vec![AUDIT_TOPIC.to_owned()]);
        match created.await.map_err(|e| e.to_string())?.pop() {
            Some((_, Some((_, why)))) => Err(format!(
                "the topic, which has offsets.topic.replication.factor replicas, cannot be created: {why}"
            )),
            _ => Ok(()),
        }
    }

    /// Clients cannot alter the topic, so the active controller applies its own settings to it.
    async fn keep_retention(&self) {
        loop {
            sleep(RETENTION_CHECK).await;
            let image = self.metadata.current();
            let wanted = auto_topic(&self.metadata.config(), AUDIT_TOPIC).configs;
            let stored = image.topic_configs(AUDIT_TOPIC);
            let is_current = wanted
                .iter()
                .all(|(key, value)| stored.get(key.as_str()) == value.as_ref());
            if is_current
                || !self.metadata.is_leader()
                || self.is_too_old()
                || image.topic(AUDIT_TOPIC).is_none()
            {
                continue;
            }
            let topic = Resource::Topic(AUDIT_TOPIC.to_owned());
            let request = AlterConfigs {
                resources: vec![(topic, Change::Replace(wanted))],
                validate_only: false,
            };
            // The controller logs a refusal. After any failure, the next check tries again.
            let reply = self.controller.alter_configs(&request).await;
            if reply.is_ok_and(|reply| reply.iter().all(|(_, result)| result.is_ok())) {
                tracing::info!("applied ottla.security.audit.retention.* to {AUDIT_TOPIC}");
            }
        }
    }
}

fn record(timestamp_ms: i64, json: String) -> AuditRecord {
    AuditRecord {
        timestamp_ms,
        json: json.into_bytes().into(),
    }
}
