//! The client's side of an incremental fetch session (KIP-227): a request names only what has changed.

use std::collections::BTreeMap;
use std::sync::Arc;

use kafka_protocol::messages::FetchRequest;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic, ForgottenTopic};
use ottla_proto::limits::{LINK_FETCH_BYTES_MAX, LINK_FETCH_WAIT_MS};

use super::fetcher::{Entry, Key, Step};
use crate::links::source::{by_topic, topic_name};

#[derive(Default)]
pub(super) struct FetchSession {
    /// 0 until the source has granted one.
    id: i32,
    epoch: i32,
    /// The source has no topic ids, or cannot be asked by them.
    pub is_named: bool,
    /// The partitions that the next request removes. One that returns later is answered in full.
    forgotten: BTreeMap<Key, Arc<str>>,
    /// Without a session, the first partitions of a request would starve the others.
    rotation: usize,
}

impl FetchSession {
    pub fn forget(&mut self, entry: &mut Entry) {
        let mirrored = &entry.mirrored;
        if entry.sent.take().is_some() {
            self.forgotten
                .insert((mirrored.topic_id, mirrored.index), mirrored.topic.clone());
        }
    }

    /// The next request names every partition.
    pub fn restart(&mut self) {
        self.epoch = 0;
    }

    pub fn answered(&mut self, id: i32) {
        self.epoch = match id {
            0 => 0,
            _ => self.epoch.checked_add(1).unwrap_or(1),
        };
        self.id = id;
    }

    pub fn request(
        &mut self,
        entries: &mut BTreeMap<Key, Entry>,
        max_bytes: usize,
    ) -> FetchRequest {
        let is_full = self.epoch == 0;
        let mut forgotten = std::mem::take(&mut self.forgotten);
        if is_full {
            forgotten.clear();
        }
        let (mut changed, mut has_deferred) = (Vec::new(), false);
        for (key, entry) in entries {
            let Step::Fetch(offset) = entry.step else {
                continue;
            };
            if !is_full && entry.sent == Some(offset) {
                continue;
            }
            if forgotten.contains_key(key) {
                has_deferred = true;
                continue;
            }
            entry.sent = Some(offset);
            let partition = FetchPartition::default()
                .with_partition(key.1)
                .with_current_leader_epoch(entry.source_epoch)
                .with_fetch_offset(offset)
                .with_partition_max_bytes(LINK_FETCH_BYTES_MAX as i32 / 2);
            changed.push(((key.0, &*entry.mirrored.topic), partition));
        }
        self.rotation = self.rotation.wrapping_add(1);
        if is_full && !changed.is_empty() {
            let first = self.rotation % changed.len();
            changed.rotate_left(first);
        }
        let topics = by_topic(changed)
            .into_iter()
            .map(|((id, name), partitions)| {
                let topic = FetchTopic::default().with_partitions(partitions);
                match self.is_named {
                    true => topic.with_topic(topic_name(name)),
                    false => topic.with_topic_id(id),
                }
            });
        let forgotten = by_topic(forgotten.iter().map(|(key, name)| ((key.0, name), key.1)));
        let forgotten = forgotten.into_iter().map(|((id, name), partitions)| {
            let topic = ForgottenTopic::default().with_partitions(partitions);
            match self.is_named {
                true => topic.with_topic(topic_name(name)),
                false => topic.with_topic_id(id),
            }
        });
        FetchRequest::default()
            .with_max_wait_ms(if has_deferred { 0 } else { LINK_FETCH_WAIT_MS })
            .with_min_bytes(1)
            .with_max_bytes(max_bytes as i32)
            .with_session_id(self.id)
            .with_session_epoch(self.epoch)
            .with_topics(topics.collect())
            .with_forgotten_topics_data(forgotten.collect())
    }
}
