//! The long poll. A fetch is woken by the partitions that it watches and by metadata changes. It polls only
//! while it waits for room in the cache of remote records.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::OptionFuture;
use kafka_protocol::error::ResponseError;
use ottla_node::partitions::topics::Replica;
use ottla_proto::limits::REMOTE_CHUNK_BYTES;
use ottla_raft::{Partition, Waiter};
use ottla_tier::{Index, Reader};
use tokio::time::Instant;

use super::Fetch;
use super::committed::Extent;
use super::read::{Answer, size};
use crate::kafka::api::fetch_role::{Role, Roles, offset_error};
use crate::kafka::api::fetch_sessions::{Position, Wanted};

const REMOTE_WAIT: &str = "remote.fetch.max.wait.ms";

/// What an earlier read of the same fetch found in each partition.
pub(super) type Measured = BTreeMap<Position, Extent>;

impl Fetch<'_> {
    /// Set if `answers` hold all that there is to read, that is less than `min_bytes`, and time is left.
    /// As in Kafka, errors and remote records do not wait.
    pub(super) fn too_few(&self, answers: &[Answer], min_bytes: usize) -> Option<Measured> {
        let bytes: usize = answers.iter().map(|a| size(&a.partition.records)).sum();
        if bytes >= min_bytes || Instant::now() >= self.deadline || self.remote_reader().is_some() {
            return None;
        }
        let mut measured = Measured::new();
        for Answer {
            at,
            wanted,
            partition,
        } in answers
        {
            (partition.error_code == 0).then_some(())?;
            if let Some(end) = self.readable_end(wanted.offset, partition) {
                let extent = Extent::of(&partition.records).ok();
                measured.insert(*at, extent.filter(|extent| extent.end_offset >= end)?);
            }
        }
        (!measured.is_empty()).then_some(measured)
    }

    /// Returns when `min_bytes` can be read, a partition has an error, or the deadline has passed. False if that is
    /// at once. As in Kafka, a fetch that would return nothing waits for remote records until their own deadline,
    /// or until their load fails.
    pub(super) async fn wait_for_bytes(&self, min_bytes: usize, began: Instant) -> bool {
        let is_done = || min_bytes == 0 || self.has_bytes(min_bytes);
        let has_waited = self.wait_until(is_done, self.deadline).await;
        let has_enough = min_bytes > 0 && Instant::now() < self.deadline;
        if has_enough && !has_waited {
            return false;
        }
        let Some(reader) = self.remote_reader() else {
            return has_waited;
        };
        let config = self.services.metadata.config();
        let wait_ms = config
            .values()
            .get(REMOTE_WAIT)
            .and_then(|ms| ms.parse().ok());
        let deadline = began + Duration::from_millis(wait_ms.unwrap_or(0));
        let is_done = || self.has_bytes(1) || self.has_failed_load();
        let has_waited = self.wait_until(is_done, deadline).await || has_waited;
        if has_waited {
            // The other chunks that it has requested would otherwise occupy the cache until its next fetch.
            let is_loading = |(index, offset): &(Index, i64)| reader.is_loading(index, *offset);
            let is_done =
                || self.has_bytes_in(1, false) || !self.awaited_chunks().iter().any(is_loading);
            self.wait_until(is_done, deadline).await;
        }
        has_waited
    }

    /// The remote offsets that are next in turn, and whose chunks fit one response.
    fn awaited_chunks(&self) -> Vec<(Index, i64)> {
        let mut roles = self.roles();
        let mut remote = Vec::from_iter(self.set.partitions().filter_map(|(at, index, wanted)| {
            let replica = self.replica(at.topic, index).ok()?;
            replica.partition.is_remote(wanted.offset).then_some(())?;
            let role = roles.of(replica, index, wanted.leader_epoch).ok()?;
            let error = offset_error(
                role,
                replica,
                wanted.offset,
                replica.partition.visible_bounds(),
            );
            (error.is_none() && !matches!(role, Role::Pointer(_))).then_some((wanted, replica))
        }));
        remote.sort_unstable_by_key(|(wanted, _)| wanted.turn);
        let readable = remote.into_iter().filter_map(|(wanted, replica)| {
            let (reader, index) = replica.remote().ok()?;
            reader.is_ready(&index, wanted.offset).ok()?;
            Some((index, wanted.offset))
        });
        let bytes = self.max_bytes.min(self.services.fetch_room.fetch_bytes());
        readable
            .take((bytes / REMOTE_CHUNK_BYTES as usize).max(1))
            .collect()
    }

    /// Whether the response would have an error of the bucket.
    fn has_failed_load(&self) -> bool {
        let mut roles = self.roles();
        self.set.partitions().any(|(at, index, wanted)| {
            self.replica(at.topic, index).is_ok_and(|replica| {
                let bounds = replica.partition.visible_bounds();
                let role = roles.of(replica, index, wanted.leader_epoch);
                role.is_ok_and(|role| offset_error(role, replica, wanted.offset, bounds).is_none())
                    && replica.is_readable(wanted.offset).is_err()
            })
        })
    }

    /// Set if the fetch asks for records that only the bucket has.
    fn remote_reader(&self) -> Option<&Arc<Reader>> {
        self.services.topics.remote_reader.get().filter(|_| {
            self.set.partitions().any(|(at, index, wanted)| {
                let replica = self.replica(at.topic, index);
                replica.is_ok_and(|replica| replica.partition.is_remote(wanted.offset))
            })
        })
    }

    async fn wait_until(&self, is_done: impl Fn() -> bool, deadline: Instant) -> bool {
        if self.set.is_empty() || is_done() {
            return false;
        }
        let (watching, remote_reader) = (Watching::new(self), self.remote_reader());
        // A change of leader reaches the metadata, but wakes no partition.
        let mut images = self.services.metadata.watch();
        let mut stopping = self.services.stopping.clone();
        let mut _waiting = Vec::new();
        // Check again before the first wait: data may have arrived before the watch began.
        loop {
            let remote = remote_reader.map(|reader| reader.progress());
            if is_done() {
                break;
            }
            if let Some(reader) = remote_reader {
                let chunks = self.awaited_chunks().into_iter();
                _waiting = chunks
                    .filter_map(|(index, offset)| reader.wait_for(&index, offset))
                    .collect();
            }
            tokio::select! {
                Some(()) = OptionFuture::from(remote) => {}
                _ = watching.waiter.changed() => {}
                Ok(()) = images.changed() => {}
                _ = tokio::time::sleep_until(deadline) => break,
                _ = stopping.wait_for(|s| *s) => break,
            }
        }
        true
    }

    fn has_bytes(&self, min_bytes: usize) -> bool {
        self.has_bytes_in(min_bytes, true)
    }

    fn has_bytes_in(&self, min_bytes: usize, both_tiers: bool) -> bool {
        let mut roles = self.roles();
        let mut bytes = 0;
        self.set.partitions().any(|(at, index, wanted)| {
            let replica = self.replica(at.topic, index).ok();
            if !both_tiers && replica.is_some_and(|r| r.partition.is_remote(wanted.offset)) {
                return false;
            }
            let available = replica.and_then(|r| {
                self.available(&mut roles, r, (at, index, wanted), min_bytes, bytes == 0)
            });
            bytes += available.unwrap_or(min_bytes);
            bytes >= min_bytes
        })
    }

    /// Bytes that can be read now, counted up to `enough`. `None` if the client must get a response at once.
    /// The first batch of the first partition that has one counts whatever its size.
    fn available(
        &self,
        roles: &mut Roles,
        replica: &Replica,
        (at, index, wanted): (Position, i32, &Wanted),
        enough: usize,
        is_first: bool,
    ) -> Option<usize> {
        let role = roles.of(replica, index, wanted.leader_epoch).ok()?;
        if let Role::Pointer(_) = role {
            return None;
        }
        let (partition, offset) = (&replica.partition, wanted.offset);
        let bounds = partition.visible_bounds();
        match offset_error(role, replica, offset, bounds) {
            // The follower may catch up, or finish a repair, while the fetch waits.
            Some(ResponseError::NotLeaderOrFollower) => return Some(0),
            Some(_) => return None,
            None if offset >= bounds.high_watermark => return Some(0),
            None => {}
        }
        // An error waits for the fetch's own deadline, or the client would retry without a pause.
        if partition.is_remote(offset) && !replica.is_readable(offset).unwrap_or(false) {
            return Some(0);
        }
        let (known, next) = match self.measured.get(&at) {
            Some(extent) => (extent.bytes, extent.end_offset),
            None => (0, offset),
        };
        let stable = self.read_committed.then(|| replica.last_stable_offset());
        let cached = match stable.unwrap_or(bounds.high_watermark) {
            end if next >= end => return Some(known),
            end if end < bounds.high_watermark => cached_before(partition, next, end, enough),
            _ => partition.cached_bytes(next, enough),
        };
        let (bytes, mut limit) = (known + cached.unwrap_or(enough), wanted.max_bytes());
        if is_first && bytes > limit {
            limit = limit.max(partition.cached_bytes(offset, 1).unwrap_or(enough));
        }
        Some(bytes.min(limit))
    }
}

/// The cached bytes from `offset` to `end`. `None` if they are more than `enough`, or not cached.
fn cached_before(partition: &Partition, offset: i64, end: i64, enough: usize) -> Option<usize> {
    let extent = Extent::of(&partition.read_cached(offset, end, enough)?).ok()?;
    (extent.end_offset >= end).then_some(extent.bytes)
}

/// A long poll's registration at its partitions, taken back however the poll ends.
struct Watching<'a> {
    waiter: Arc<Waiter>,
    replicas: Vec<&'a Replica>,
}

impl<'a> Watching<'a> {
    fn new(fetch: &Fetch<'a>) -> Watching<'a> {
        let partitions = fetch.set.partitions();
        let replicas = partitions.filter_map(|(at, index, _)| fetch.replica(at.topic, index).ok());
        let (waiter, replicas) = (Arc::default(), Vec::from_iter(replicas));
        replicas.iter().for_each(|r| r.partition.watch(&waiter));
        Watching { waiter, replicas }
    }
}

impl Drop for Watching<'_> {
    fn drop(&mut self) {
        self.replicas
            .iter()
            .for_each(|r| r.partition.unwatch(&self.waiter));
    }
}
