//! Fetches from one broker of the source, as a `read_uncommitted` consumer, and appends what it gets. The mirror's log
//! end is the only checkpoint: an append names the end that it expects, so a repeated one is refused.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::FetchResponse;
use kafka_protocol::messages::fetch_response::PartitionData;
use ottla_base::Backoff;
use ottla_client::{Connection, ErrorKind};
use ottla_proto::ids::GroupId;
use ottla_proto::limits::{
    BATCH_OVERHEAD_BYTES, GROUP_ENTRY_BATCHES, GROUP_ENTRY_BYTES, LINK_FETCH_BYTES_MAX,
    LINK_FETCH_BYTES_MIN,
};
use ottla_raft::{Command, Outcome};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use uuid::Uuid;

use super::batches::{self, Plan, Refusal};
use super::fetch_session::FetchSession;
use super::{Assignment, BACKOFF, Mirrored, Shared};
use crate::links::lock;
use crate::links::source::{TIMEOUT, check};

/// A shorter gap in a first copy is no interruption, however short `delete.retention.ms` is.
const INTERRUPTION_MS_MIN: i64 = 10_000;

/// The mirror's topic id, and the partition's index.
pub(super) type Key = (Uuid, i32);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Validate,
    Locate,
    Fetch(i64),
    Stopped,
}

pub(super) struct Entry {
    pub mirrored: Arc<Mirrored>,
    pub source_epoch: i32,
    pub step: Step,
    pub end: i64,
    pub retry_at: Instant,
    /// The offset that the source's session has.
    pub sent: Option<i64>,
    backoff: Backoff,
    /// The source's high watermark, if it has reported one in this session.
    source_end: Option<i64>,
    /// During a backlog: a time, and an offset that the source's end had not passed then.
    goal: Option<(i64, i64)>,
    /// The first offset of a transaction that has ended on the source and is open here, and whether an earlier response
    /// has said so. One response proves nothing, because the source reads its offsets at different times.
    unended: Option<(i64, bool)>,
    /// The last comparison with the source has found a divergence.
    is_suspect: bool,
}

pub(super) struct Fetcher {
    shared: Arc<Shared>,
    address: String,
    pub entries: BTreeMap<Key, Entry>,
    ids: BTreeMap<Arc<str>, Uuid>,
    session: FetchSession,
    /// The size of the next fetch. A long poll holds this much of the memory for responses.
    fetch_bytes: usize,
}

impl Fetcher {
    pub fn new(shared: Arc<Shared>, address: String) -> Fetcher {
        Fetcher {
            shared,
            address,
            entries: BTreeMap::new(),
            ids: BTreeMap::new(),
            session: FetchSession::default(),
            fetch_bytes: LINK_FETCH_BYTES_MIN,
        }
    }

    pub async fn run(mut self, mut assignments: watch::Receiver<Assignment>) {
        let (mut connection, mut backoff) = (None, BACKOFF);
        loop {
            if assignments.has_changed().unwrap_or(false) {
                self.assign(&assignments.borrow_and_update());
            }
            let waiting = self.entries.values().filter(|e| e.step != Step::Stopped);
            let due = waiting.map(|entry| entry.retry_at).min();
            let due = due.unwrap_or_else(|| Instant::now() + TIMEOUT);
            if due > Instant::now() {
                if let Ok(Ok(())) = timeout_at(due, assignments.changed()).await {
                    assignments.mark_changed();
                }
                continue;
            }
            match self.round(&mut connection).await {
                Ok(()) => backoff.reset(),
                Err(why) => {
                    connection = None;
                    self.session.restart();
                    for key in Vec::from_iter(self.entries.keys().copied()) {
                        self.retry(key, &why);
                    }
                    sleep(backoff.next_delay()).await;
                }
            }
        }
    }

    fn assign(&mut self, assignment: &Assignment) {
        let mut before = std::mem::take(&mut self.entries);
        self.ids.clear();
        for (mirrored, source_epoch) in assignment {
            let key = (mirrored.topic_id, mirrored.index);
            let is_same =
                |e: &Entry| Arc::ptr_eq(&e.mirrored, mirrored) && e.source_epoch == *source_epoch;
            let kept = before
                .get(&key)
                .is_some_and(is_same)
                .then(|| before.remove(&key));
            let entry = kept.flatten().unwrap_or_else(|| Entry {
                mirrored: mirrored.clone(),
                source_epoch: *source_epoch,
                step: Step::Validate,
                end: 0,
                retry_at: Instant::now(),
                sent: None,
                backoff: BACKOFF,
                source_end: None,
                goal: None,
                unended: None,
                is_suspect: false,
            });
            self.session.is_named |= mirrored.is_named;
            self.ids.insert(mirrored.topic.clone(), mirrored.topic_id);
            self.entries.insert(key, entry);
        }
        before
            .values_mut()
            .for_each(|entry| self.session.forget(entry));
    }

    pub(super) fn entry(&mut self, key: Key) -> &mut Entry {
        self.entries.get_mut(&key).expect("it is assigned")
    }

    pub(super) fn key_of(&self, topic: &str, index: i32) -> Option<Key> {
        Some((*self.ids.get(topic)?, index)).filter(|key| self.entries.contains_key(key))
    }

    /// Takes a partition out of the session.
    fn leave(&mut self, key: Key, step: Step) -> &mut Entry {
        let entry = self.entries.get_mut(&key).expect("it is assigned");
        self.session.forget(entry);
        if entry.step != Step::Stopped {
            entry.step = step;
        }
        (entry.source_end, entry.goal, entry.unended) = (None, None, None);
        entry
    }

    pub(super) fn retry(&mut self, key: Key, cause: &str) {
        let now_ms = self.shared.links.now_ms();
        self.shared.wake.notify_one();
        let entry = self.leave(key, Step::Validate);
        entry.retry_at = Instant::now() + entry.backoff.next_delay();
        entry.mirrored.fail(now_ms, cause);
    }

    /// These requests name the topic, so they cannot tell a truncated log from a re-created topic. The second finding
    /// counts: by then the source's metadata has been read again.
    pub(super) fn suspect_divergence(&mut self, key: Key, offset: i64) {
        if !std::mem::replace(&mut self.entry(key).is_suspect, true) {
            self.retry(
                key,
                &format!("the source lacks the mirror's records from offset {offset} on"),
            );
            self.entry(key).retry_at = Instant::now() + Duration::from_secs(6);
            return;
        }
        let mirrored = self.leave(key, Step::Stopped).mirrored.clone();
        tracing::error!(
            link = self.shared.link, topic = %mirrored.topic, partition = mirrored.index, offset,
            "the source no longer has the mirror's records from this offset on; the mirror stops"
        );
        lock(&mirrored.progress).diverged_offset = Some(offset);
    }

    fn recopy(&mut self, key: Key) {
        let mirrored = self.leave(key, Step::Stopped).mirrored.clone();
        tracing::warn!(
            link = self.shared.link, topic = %mirrored.topic, partition = mirrored.index,
            "the source may have removed tombstones or markers that were not copied; copying the partition again"
        );
        lock(&mirrored.progress).needs_recopy = true;
        self.shared.wake.notify_one();
    }

    async fn round(&mut self, connection: &mut Option<Connection>) -> Result<(), String> {
        let shared = self.shared.clone();
        let connection = match connection {
            Some(connection) => connection,
            None => {
                let opened =
                    Connection::open(&self.address, shared.source.router.config(), TIMEOUT).await;
                connection.insert(opened.map_err(|error| error.to_string())?)
            }
        };
        self.validate(connection).await?;
        self.locate(connection).await?;
        if !self
            .entries
            .values()
            .any(|e| matches!(e.step, Step::Fetch(_)))
        {
            return Ok(());
        }
        let rate = shared.source.definition.throttle_bytes_per_s;
        let admitted = *lock(&shared.admitted);
        if rate > 0 {
            sleep_until(admitted).await;
        }
        let room = &shared.links.node.fetch_room;
        let most = if rate > 0 {
            (rate / 4).max(1) as usize
        } else {
            usize::MAX
        };
        let wanted = self.fetch_bytes.min(room.fetch_bytes()).min(most);
        let memory = room.reserve(wanted, Instant::now() + TIMEOUT).await;
        let memory = memory.ok_or("this broker has no memory for fetches")?;
        let asked_ms = shared.links.now_ms();
        let Some(response) = self.fetch(connection, memory.num_permits()).await? else {
            return Ok(());
        };
        let (answered_ms, delay_ms) = (shared.links.now_ms(), response.throttle_time_ms);
        let bytes = self.store(response).await;
        drop(memory);
        // A throttled response omits partitions that have changed.
        if delay_ms <= 0 || bytes > 0 {
            self.note_progress(asked_ms, answered_ms);
        }
        if bytes * 2 >= self.fetch_bytes {
            self.fetch_bytes = (self.fetch_bytes * 2).min(LINK_FETCH_BYTES_MAX);
        } else if bytes * 8 < self.fetch_bytes {
            self.fetch_bytes = (self.fetch_bytes / 2).max(LINK_FETCH_BYTES_MIN);
        }
        if rate > 0 {
            let mut admitted = lock(&shared.admitted);
            *admitted = (*admitted).max(Instant::now())
                + Duration::from_secs_f64(bytes as f64 / rate as f64);
        }
        if delay_ms > 0 {
            sleep(Duration::from_millis(delay_ms as u64).min(TIMEOUT * 4)).await;
        }
        Ok(())
    }

    /// `None` if the request is to be repeated in another form.
    async fn fetch(
        &mut self,
        connection: &mut Connection,
        max_bytes: usize,
    ) -> Result<Option<FetchResponse>, String> {
        let request = self.session.request(&mut self.entries, max_bytes);
        let versions = if self.session.is_named {
            11..=11
        } else {
            13..=13
        };
        let response = match connection.call(versions, &request, TIMEOUT * 2).await {
            Err(error)
                if matches!(error.kind, ErrorKind::UnsupportedVersion { .. })
                    && !self.session.is_named =>
            {
                self.session.is_named = true;
                return Ok(None);
            }
            result => result.map_err(|error| error.to_string())?,
        };
        // The source has evicted the session.
        if response.error_code == ResponseError::FetchSessionIdNotFound.code()
            && request.session_epoch != 0
        {
            self.session.answered(0);
            return Ok(None);
        }
        check(response.error_code, "Read on the topic")?;
        self.session.answered(response.session_id);
        Ok(Some(response))
    }

    /// Returns the bytes of the response's records, once they are committed or refused.
    async fn store(&mut self, response: FetchResponse) -> usize {
        let (mut by_group, mut received) = (BTreeMap::<(GroupId, i32), Vec<_>>::new(), 0);
        for topic in response.responses {
            for data in topic.partitions {
                received += data.records.as_ref().map_or(0, |records| records.len());
                let key = match self.session.is_named {
                    true => self.key_of(&topic.topic, data.partition_index),
                    false => Some((topic.topic_id, data.partition_index)),
                };
                let is_asked = |key: &Key| self.entries.get(key).is_some_and(|e| e.sent.is_some());
                if let Some(key) = key.filter(is_asked)
                    && let Some((plan, stable)) = self.plan(key, data)
                {
                    let mirrored = &self.entries[&key].mirrored;
                    let place = (mirrored.replica.group.id, mirrored.term);
                    by_group.entry(place).or_default().push((key, plan, stable));
                }
            }
        }
        let mut proposals = Vec::new();
        for ((_, term), mut plans) in by_group {
            let group = self.entries[&plans[0].0].mirrored.replica.group.clone();
            let bytes = plans.iter().map(|(_, plan, _)| plan.bytes).sum();
            if let (1.., Err(error)) = (bytes, group.admit(bytes)) {
                plans
                    .iter()
                    .for_each(|(key, ..)| self.retry(*key, &error.to_string()));
                continue;
            }
            let commands = plans
                .iter_mut()
                .flat_map(|(_, plan, _)| std::mem::take(&mut plan.commands));
            let (order, mut tickets) = (group.append_order(term), Vec::new());
            for (commands, bytes) in entries_of(commands.collect()) {
                let groups = self.shared.links.node.topics.groups();
                let permit = groups
                    .reserve(bytes + commands.len() * BATCH_OVERHEAD_BYTES)
                    .await;
                tickets.push(group.append_in_order(order, commands, bytes, Some(permit)));
            }
            proposals.push((plans, tickets));
        }
        for (plans, tickets) in proposals {
            let mut cause = None;
            for ticket in tickets {
                let outcomes = ticket.outcome().await.map_err(|error| error.to_string());
                cause = match outcomes.map(|all| all.contains(&Outcome::Away)) {
                    Ok(false) => cause,
                    Ok(true) => Some("the partition is being moved or changed".to_owned()),
                    Err(why) => Some(why),
                };
            }
            for (key, plan, stable) in plans {
                let end = self.entries[&key]
                    .mirrored
                    .replica
                    .partition
                    .bounds()
                    .high_watermark;
                match &cause {
                    None if end == plan.end => self.stored(key, &plan, stable),
                    cause => {
                        self.retry(key, cause.as_deref().unwrap_or("the partition has changed"))
                    }
                }
            }
        }
        received
    }

    /// Also returns the source's last stable offset.
    fn plan(&mut self, key: Key, data: PartitionData) -> Option<(Plan, i64)> {
        if data.error_code == ResponseError::OffsetOutOfRange.code() {
            let entry = self.leave(key, Step::Locate);
            entry.retry_at = Instant::now() + entry.backoff.next_delay();
            return None;
        }
        if let Err(why) = check(data.error_code, "Read on the topic") {
            self.retry(key, &why);
            return None;
        }
        let entry = self.entry(key);
        let mirrored = entry.mirrored.clone();
        let partition = &mirrored.replica.partition;
        entry.source_end = Some(data.high_watermark);
        let own = partition.visible_bounds().log_start_offset..entry.end;
        let source = data.log_start_offset..data.high_watermark;
        match batches::plan(partition.id, own, source, data.records.unwrap_or_default()) {
            Err(Refusal::Overlaps(offset)) => self.suspect_divergence(key, offset),
            Err(Refusal::Invalid(why)) => self.retry(key, &why),
            Ok(plan) if plan.highest_epoch >= mirrored.epoch_base => {
                lock(&mirrored.progress).refused_epoch = plan.highest_epoch;
                self.retry(key, "its leader epoch must be raised first");
            }
            Ok(plan) if plan.is_compacted && self.may_lack_tombstones(&mirrored) => {
                self.recopy(key)
            }
            Ok(plan) => return Some((plan, data.last_stable_offset)),
        }
        None
    }

    /// The source keeps a tombstone for `delete.retention.ms`, so only a mirror that is further behind can miss one.
    fn may_lack_tombstones(&self, mirrored: &Mirrored) -> bool {
        let (links, partition) = (&self.shared.links, &mirrored.replica.partition);
        let topic = links.node.topics.by_id(mirrored.topic_id).ok();
        let Some(topic) = topic.filter(|topic| topic.config.cleanup_compact) else {
            return false;
        };
        let (progress, now_ms) = (lock(&mirrored.progress), links.now_ms());
        let behind_ms = match progress.complete_ms {
            0 => Some(progress.longest_gap_ms.max(now_ms - progress.contact_ms))
                .filter(|ms| *ms > INTERRUPTION_MS_MIN),
            complete_ms => Some(now_ms - complete_ms),
        };
        let bounds = partition.visible_bounds();
        bounds.log_start_offset < bounds.high_watermark
            && behind_ms
                .is_some_and(|ms| ms.max(0) as u64 > topic.config.compaction.delete_retention_ms)
    }

    fn stored(&mut self, key: Key, plan: &Plan, source_stable: i64) {
        let shared = self.shared.clone();
        let entry = self.entry(key);
        let mirrored = &entry.mirrored;
        if plan.skips && (entry.end > 0 || lock(&mirrored.progress).complete_ms > 0) {
            tracing::warn!(
                link = shared.link, topic = %mirrored.topic, partition = mirrored.index, offset = entry.end,
                "the source has deleted records from this offset on before they were copied"
            );
            lock(&mirrored.progress).missed_ms = Some(shared.links.now_ms());
        }
        if plan.end > entry.end {
            (entry.end, entry.step) = (plan.end, Step::Fetch(plan.end));
        }
        let records = i32::try_from(plan.records).unwrap_or(i32::MAX);
        mirrored.counts.add_in(plan.bytes, records);
        shared.links.node.topics.counts.add_in(plan.bytes, records);
        shared
            .local
            .copied_bytes
            .fetch_add(plan.bytes as u64, Ordering::Relaxed);
        let stable = mirrored.replica.last_stable_offset();
        let is_unended = stable < plan.end && stable < source_stable;
        let known = entry.unended.filter(|(first, _)| *first == stable);
        entry.unended = is_unended.then(|| known.unwrap_or((stable, false)));
        entry.is_suspect = false;
        entry.backoff.reset();
    }

    /// A partition that a session's response omits has not changed on the source. A response can take long to arrive, so
    /// it only vouches for the time of its request.
    fn note_progress(&mut self, asked_ms: i64, answered_ms: i64) {
        let mut lacks_marker = Vec::new();
        for (key, entry) in &mut self.entries {
            let Some(source_end) = entry.source_end else {
                continue;
            };
            let mut progress = lock(&entry.mirrored.progress);
            if progress.complete_ms == 0 && entry.end > 0 {
                progress.longest_gap_ms = progress
                    .longest_gap_ms
                    .max(answered_ms - progress.contact_ms);
            }
            (progress.source_end, progress.contact_ms, progress.error) =
                (Some(source_end), answered_ms, None);
            if entry.end < source_end {
                let reached = entry.goal.take_if(|(_, end)| *end <= entry.end);
                if let Some((time_ms, _)) = reached.filter(|_| progress.complete_ms > 0) {
                    progress.complete_ms = time_ms;
                }
                entry.goal.get_or_insert((asked_ms, source_end));
                entry.unended = None;
                continue;
            }
            (progress.complete_ms, entry.goal) = (asked_ms, None);
            if let Some((_, is_repeated)) = &mut entry.unended
                && std::mem::replace(is_repeated, true)
            {
                lacks_marker.push(*key);
            }
        }
        let topics = self.shared.links.node.topics.clone();
        lacks_marker.retain(|key| {
            topics
                .by_id(key.0)
                .is_ok_and(|topic| topic.config.cleanup_compact)
        });
        lacks_marker.into_iter().for_each(|key| self.recopy(key));
    }
}

/// Splits commands into log entries, each with its bytes.
fn entries_of(commands: Vec<Command>) -> Vec<(Vec<Command>, usize)> {
    let mut entries: Vec<(Vec<Command>, usize)> = Vec::new();
    for command in commands {
        let size = command.size_bytes();
        match entries.last_mut() {
            Some((last, bytes))
                if *bytes + size <= GROUP_ENTRY_BYTES && last.len() < GROUP_ENTRY_BATCHES =>
            {
                last.push(command);
                *bytes += size;
            }
            _ => entries.push((vec![command], size)),
        }
    }
    entries
}
