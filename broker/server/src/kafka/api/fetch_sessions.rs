//! Incremental fetch sessions (KIP-227).
//!
//! A session remembers the partitions of a consumer, so that requests and responses carry only changes. A fetch takes
//! the partitions out of the cache and returns them with its response, so it holds no lock while it works on them.
//! A client for which the cache has no room gets session id 0 and keeps sending full requests. For any principal but
//! the one that created it, a session does not exist.

mod cache;
mod set;
#[cfg(test)]
mod tests;

use std::mem;
use std::sync::{Mutex, MutexGuard};

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::FetchRequest;
use metrics::{counter, gauge};
use ottla_proto::config::ServerConfig;
use ottla_proto::limits::FETCH_SESSION_MEMORY_LIMIT;
use ottla_proto::memory::MemoryShares;
use ottla_security::Principal;
use ottla_wire::fetch;
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::time::Instant;

use cache::{Cache, Full, Session, State};
use set::Size;
pub(super) use set::{FetchSet, Position, TopicKey, Wanted};

const NO_SESSION: i32 = 0;
/// The epochs of full requests: one that asks for a session, and one that does not.
const INITIAL_EPOCH: i32 = 0;
const FINAL_EPOCH: i32 = -1;
const TOPIC_IDS_SINCE: i16 = 13;

const EVICTIONS: &str = "kafka_server_fetchsessioncache_incrementalfetchsessionevictions_total";
const REFUSED: &str = "ottla_fetch_sessions_refused_total";

pub struct FetchSessions(Mutex<Cache>);

/// A fetch in progress, with or without a session.
pub(super) struct Fetching {
    pub set: FetchSet,
    pub lease: Lease,
}

/// What becomes of the partitions of a fetch after its response.
pub(super) enum Lease {
    Sessionless,
    /// They become a session, if there is room.
    New {
        owner: Principal,
        uses_topic_ids: bool,
    },
    /// They return to their session.
    Incremental {
        id: i32,
        revoked: oneshot::Receiver<()>,
    },
}

impl Lease {
    /// Returns when the session has been closed or evicted.
    pub async fn revoked(&mut self) {
        match self {
            Lease::Incremental { revoked, .. } => _ = revoked.await,
            _ => std::future::pending().await,
        }
    }
}

impl Fetching {
    /// Records the response for a partition, and returns whether it must be sent.
    pub fn record(&mut self, at: Position, partition: &fetch::Partition) -> bool {
        let rotate = matches!(self.lease, Lease::Incremental { .. });
        self.set.record(at, partition, rotate)
    }
}

impl FetchSessions {
    pub fn new(config: &ServerConfig, memory: &MemoryShares) -> FetchSessions {
        let cache = Cache::new(
            config.fetch.session_slots as usize,
            memory.fetch_session_bytes,
            rand::random(),
        );
        counter!(EVICTIONS).increment(0);
        counter!(REFUSED).increment(0);
        publish(&cache);
        FetchSessions(Mutex::new(cache))
    }

    fn cache(&self) -> MutexGuard<'_, Cache> {
        self.0.lock().expect("never poisoned")
    }

    /// Takes the partitions out of `request` and applies them to its session, if it has one.
    pub(super) fn begin(
        &self,
        request: &mut FetchRequest,
        version: i16,
        principal: &Principal,
        now: Instant,
    ) -> Result<Fetching, ResponseError> {
        let (id, uses_topic_ids) = (request.session_id, version >= TOPIC_IDS_SINCE);
        let requested = mem::take(&mut request.topics);
        let forgotten = mem::take(&mut request.forgotten_topics_data);
        if let INITIAL_EPOCH | FINAL_EPOCH = request.session_epoch {
            self.close(id, principal);
            let mut set = FetchSet::default();
            set.update(requested, Vec::new(), uses_topic_ids);
            let lease = match request.session_epoch {
                INITIAL_EPOCH => Lease::New {
                    owner: principal.clone(),
                    uses_topic_ids,
                },
                _ => Lease::Sessionless,
            };
            return Ok(Fetching { set, lease });
        }
        let (mut set, mut revoked) =
            self.lease(id, principal, request.session_epoch, uses_topic_ids, now)?;
        let is_resized = set.update(requested, forgotten, uses_topic_ids);
        if set.is_empty() {
            self.close(id, principal);
            let lease = Lease::Sessionless;
            return Ok(Fetching { set, lease });
        }
        if is_resized && !self.resize(id, &mut revoked, set.shrink(), now) {
            return Err(ResponseError::FetchSessionIdNotFound);
        }
        let lease = Lease::Incremental { id, revoked };
        Ok(Fetching { set, lease })
    }

    /// Ends a fetch, and returns the session id for its response.
    pub(super) fn finish(&self, fetching: Fetching, now: Instant) -> i32 {
        let Fetching { mut set, lease } = fetching;
        match lease {
            Lease::Sessionless => NO_SESSION,
            Lease::New {
                owner,
                uses_topic_ids,
            } => {
                let size = set.shrink();
                let mut cache = self.cache();
                if !make_room(&mut cache, size, now) {
                    return NO_SESSION;
                }
                let id = cache.unused_id();
                let session = Session {
                    owner,
                    epoch: next_epoch(INITIAL_EPOCH),
                    uses_topic_ids,
                    created: now,
                    last_used: now,
                    size,
                    state: State::Idle(set),
                };
                cache.insert(id, session);
                publish(&cache);
                id
            }
            // If the session is gone, the client learns it from its next request, as in Kafka.
            Lease::Incremental { id, mut revoked } => {
                let mut cache = self.cache();
                if holds(&mut revoked) {
                    *cache.state_mut(id).expect("the lease holds") = State::Idle(set);
                }
                id
            }
        }
    }

    /// Ends a fetch whose response is empty. A session continues, but none begins: clients expect the first response of
    /// a session to have all its partitions.
    pub(super) fn finish_throttled(&self, fetching: Fetching, now: Instant) -> i32 {
        match fetching.lease {
            Lease::Incremental { .. } => self.finish(fetching, now),
            _ => NO_SESSION,
        }
    }

    fn close(&self, id: i32, principal: &Principal) {
        if id != NO_SESSION {
            let mut cache = self.cache();
            if cache.get(id, principal).is_some() {
                cache.remove(id);
                publish(&cache);
            }
        }
    }

    /// Checks an incremental request, advances the session's epoch and takes its partitions.
    fn lease(
        &self,
        id: i32,
        principal: &Principal,
        epoch: i32,
        uses_topic_ids: bool,
        now: Instant,
    ) -> Result<(FetchSet, oneshot::Receiver<()>), ResponseError> {
        let mut cache = self.cache();
        let session = cache.get(id, principal);
        let session = session.ok_or(ResponseError::FetchSessionIdNotFound)?;
        // A client that has not received the previous response cannot continue the session.
        if session.epoch != epoch || matches!(session.state, State::Leased { .. }) {
            return Err(ResponseError::InvalidFetchSessionEpoch);
        }
        if session.uses_topic_ids != uses_topic_ids {
            return Err(ResponseError::FetchSessionTopicIdError);
        }
        let mut session = cache.remove(id).expect("found above");
        let (_revoke, revoked) = oneshot::channel();
        let State::Idle(set) = mem::replace(&mut session.state, State::Leased { _revoke }) else {
            unreachable!("checked above");
        };
        (session.epoch, session.last_used) = (next_epoch(epoch), now);
        cache.insert(id, session);
        Ok((set, revoked))
    }

    /// Accounts for the new size of a leased session. Closes it and returns false if there is no room.
    fn resize(
        &self,
        id: i32,
        revoked: &mut oneshot::Receiver<()>,
        size: Size,
        now: Instant,
    ) -> bool {
        let mut cache = self.cache();
        if !holds(revoked) {
            return false;
        }
        let session = cache.remove(id).expect("the lease holds");
        let fits = make_room(&mut cache, size, now);
        if fits {
            cache.insert(id, Session { size, ..session });
        }
        publish(&cache);
        fits
    }
}

/// Whether the session of a lease is still in the cache. The caller must have locked the cache.
fn holds(revoked: &mut oneshot::Receiver<()>) -> bool {
    revoked.try_recv() == Err(TryRecvError::Empty)
}

fn next_epoch(epoch: i32) -> i32 {
    epoch.checked_add(1).unwrap_or(1)
}

fn make_room(cache: &mut Cache, size: Size, now: Instant) -> bool {
    let result = cache.make_room(size, now);
    match result {
        Ok(evicted) => counter!(EVICTIONS).increment(evicted as u64),
        Err(_) => counter!(REFUSED).increment(1),
    }
    if result == Err(Full::Memory) {
        FETCH_SESSION_MEMORY_LIMIT.reached(format_args!(
            "a fetch session of {} partitions does not fit the session cache of {} bytes",
            size.partitions, cache.max_bytes
        ));
    }
    result.is_ok()
}

fn publish(cache: &Cache) {
    let Size { partitions, bytes } = cache.total();
    gauge!("kafka_server_fetchsessioncache_numincrementalfetchsessions").set(cache.count() as f64);
    gauge!("kafka_server_fetchsessioncache_numincrementalfetchpartitionscached")
        .set(partitions as f64);
    gauge!("ottla_fetch_session_bytes").set(bytes as f64);
}
