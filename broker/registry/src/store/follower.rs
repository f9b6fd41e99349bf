//! Reads the topic into the replica, at intervals and whenever a request asks for it.

use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::fetch_response::PartitionData;
use metrics::{counter, gauge};
use ottla_client::{Backoff, Batches};
use ottla_proto::limits::EXPANDED_BATCH_BYTES;
use tokio::sync::RwLock;
use tokio::time::{Instant, sleep, timeout};
use uuid::Uuid;

use super::topic::Topic;
use super::{Replica, Store};
use crate::error::Result;
use crate::telemetry::{READY, SKIPPED_RECORDS, SUBJECTS, VERSIONS};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const FIRST_RETRY: Duration = Duration::from_millis(20);
/// After a longer outage the topic is read from its start, because compaction may have removed unread tombstones.
const RELOAD_AFTER: Duration = Duration::from_secs(3600);
/// Between checks of the cleanup policy, and between warnings during an outage.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// After this many skipped records, only those whose count is a power of two are logged.
const LOGGED_SKIPS: u64 = 100;

impl Store {
    /// Never returns.
    pub async fn follow(&self) {
        let mut topic = Topic::new(self.settings.clone());
        let mut backoff = Backoff::new(FIRST_RETRY, POLL_INTERVAL);
        let (mut is_wanted, mut loses_schemas) = (false, false);
        let (mut next_check, mut next_warning, mut warning) =
            (Instant::now(), Instant::now(), String::new());
        loop {
            let started = Instant::now();
            let result = self.refresh(&mut topic, is_wanted).await;
            match &result {
                Ok(_) => warning.clear(),
                Err(error) if started >= next_warning && error.message != warning => {
                    tracing::warn!("the schema registry {error}; retrying");
                    (next_warning, warning) = (started + REPORT_INTERVAL, error.message.clone());
                }
                Err(_) => {}
            }
            self.status.send_modify(|status| {
                if let Ok(is_current) = &result {
                    status.is_loaded = true;
                    status.current_at = is_current.then_some(started).or(status.current_at);
                    status.cluster_id.clone_from(&topic.cluster_id);
                }
                status.error = result.clone().err();
            });
            if result.is_ok()
                && started >= next_check
                && self.replica.read().await.topic_id.is_some()
            {
                next_check = started + REPORT_INTERVAL;
                if let Ok(problem) = topic.retention_problem().await {
                    if !loses_schemas && let Some(problem) = &problem {
                        tracing::error!("the schema registry refuses writes: {problem}");
                    }
                    loses_schemas = problem.is_some();
                }
            }
            gauge!(READY).set(u8::from(result.is_ok() && !loses_schemas));
            if result.is_ok() {
                backoff.reset();
                is_wanted = timeout(POLL_INTERVAL, self.wanted.notified()).await.is_ok();
            } else {
                sleep(backoff.next_delay()).await;
            }
        }
    }

    /// Returns whether the replica is known to be current.
    async fn refresh(&self, topic: &mut Topic, is_wanted: bool) -> Result<bool> {
        let known = self.replica.read().await.topic_id;
        let Some(id) = topic.locate().await? else {
            if known.is_some() {
                return Err(topic.error(
                    "it was deleted. Restore it, or create it with cleanup.policy=compact",
                ));
            }
            // This broker may not have heard of a new topic yet, but the controller has.
            if is_wanted
                && let Some(error) = topic.create(true).await?
                && (error == ResponseError::TopicAlreadyExists || error.is_retriable())
            {
                return Err(topic.error(format!(
                    "the broker does not know it, and the controller reports {error}"
                )));
            }
            return Ok(is_wanted);
        };
        let is_recent = self
            .status
            .borrow()
            .current_at
            .is_some_and(|at| at.elapsed() < RELOAD_AFTER);
        if known != Some(id) || !is_recent {
            self.load(topic, id).await?;
        } else if !self.has_same_history(topic).await? || !read_to_end(topic, &self.replica).await?
        {
            self.load(topic, id).await?;
            tracing::warn!(
                "reloaded {}, because the last record read from it is gone. If the topic was restored or truncated, schemas may be lost",
                self.settings.topic
            );
        }
        topic.has_reconnected = false;
        let replica = self.replica.read().await;
        gauge!(SUBJECTS).set(replica.state.subjects().len() as f64);
        gauge!(VERSIONS).set(replica.state.version_count as f64);
        Ok(true)
    }

    /// After a restore or an unclean election, the topic can have other records at offsets that were already read.
    async fn has_same_history(&self, topic: &mut Topic) -> Result<bool> {
        let last = self.replica.read().await.last_record;
        let Some((offset, timestamp)) = last.filter(|_| topic.has_reconnected) else {
            return Ok(true);
        };
        let Some(data) = topic.fetch(offset).await? else {
            return Ok(false);
        };
        // A new leader's high watermark can lag. If its log is really shorter, the next fetch is out of range.
        let (mut batches, mut is_same) = (Batches::of(&data), data.last_stable_offset <= offset);
        while !is_same && let Some(size) = batches.next_size() {
            let read = batches.read(size, EXPANDED_BATCH_BYTES, |_, record| {
                is_same |= (record.offset, record.timestamp) == (offset, timestamp);
            });
            read.map_err(|error| topic.error(error))?;
        }
        Ok(is_same)
    }

    /// Reads the whole topic. Requests see the old replica until the new one is complete.
    async fn load(&self, topic: &mut Topic, id: Uuid) -> Result<()> {
        let (started, position) = (Instant::now(), topic.start_offset().await?);
        let loading = RwLock::new(Replica {
            topic_id: Some(id),
            position,
            ..Replica::default()
        });
        if !read_to_end(topic, &loading).await? {
            return Err(topic.error("it was truncated or replaced during loading"));
        }
        let (mut loaded, mut replica) = (loading.into_inner(), self.replica.write().await);
        let (name, count) = (&self.settings.topic, loaded.state.version_count);
        if replica.topic_id.is_some_and(|old| old != id) {
            tracing::warn!(
                "the topic {name} was re-created; the schema registry forgets the old topic's schemas"
            );
        }
        tracing::info!(
            "loaded {count} schema versions from {name} in {} ms",
            started.elapsed().as_millis()
        );
        Arc::make_mut(&mut loaded.state).max_id = loaded.state.max_id.max(replica.state.max_id);
        *replica = loaded;
        Ok(())
    }
}

/// Returns false if the topic does not continue where the replica ends.
async fn read_to_end(topic: &mut Topic, replica: &RwLock<Replica>) -> Result<bool> {
    let (id, mut position) = {
        let replica = replica.read().await;
        (replica.topic_id, replica.position)
    };
    loop {
        let Some(data) = topic.fetch(position).await? else {
            return Ok(false);
        };
        if position < data.last_stable_offset {
            // The fetch named the topic, so the records could be those of its successor.
            if topic.locate().await? != id {
                return Ok(false);
            }
            let mut replica = replica.write().await;
            let applied = replica.apply(&data);
            position = replica.position;
            applied.map_err(|cause| topic.error(format!("offset {position}: {cause}")))?;
        }
        if position >= data.last_stable_offset {
            return Ok(true);
        }
    }
}

impl Replica {
    fn apply(&mut self, data: &PartitionData) -> std::result::Result<(), String> {
        let (mut batches, from) = (Batches::of(data), self.position);
        while let Some(size) = batches.next_size() {
            let mut is_intact = true;
            let next = batches.read(size, EXPANDED_BATCH_BYTES, |header, record| {
                let offset = record.offset;
                if offset < from {
                    return;
                }
                self.last_epoch = header.partition_leader_epoch;
                self.last_record = Some((offset, record.timestamp));
match Arc::make_mut(&mut self.state)
                    .apply(offset, record.key.unwrap_or_default(), record.value)
                {
                    Ok(Some(write)) if is_intact && self.attempts.contains_key(&write) => {
                        self.outcome = self.attempts.remove(&write)
                    }
                    Ok(_) => {}
                    Err(cause) => {
                        is_intact = false;
                        counter!(SKIPPED_RECORDS).increment(1);
self.skipped_records += 1;
let (count, cause) = (self.skipped_records, format!("{cause:.300}"));
if count <= LOGGED_SKIPS || count.is_power_of_two() {
tracing::warn!("the schema registry skips the record at offset {offset} ({count} skipped so far): {cause:?}");
}
                    }
                }
            });
            self.position = self.position.max(next.map_err(|error| error.to_string())?);
        }
        match self.position > from {
            true => Ok(()),
            false => Err("the broker returned no records".into()),
        }
    }
}
