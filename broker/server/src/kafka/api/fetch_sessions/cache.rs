//! The session cache and its eviction rules, which are Kafka's. A session may evict:
//!
//! 1. sessions that have not been used for the eviction time, least recently used first;
//! 2. sessions that have been in use for longer than that time, smallest first, if together they have fewer partitions.
//!
//! Kafka also prefers the sessions of followers. Ottla's followers do not use Fetch.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_proto::limits::FETCH_SESSION_EVICTION_MS;
use ottla_security::Principal;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::set::{FetchSet, Size};

const EVICTION_TIME: Duration = Duration::from_millis(FETCH_SESSION_EVICTION_MS);

/// The memory of a session without its partitions.
pub(super) const SESSION_BYTES: usize = 512;

pub(super) struct Session {
    pub owner: Principal,
    /// The epoch of the next request.
    pub epoch: i32,
    pub uses_topic_ids: bool,
    pub created: Instant,
    pub last_used: Instant,
    pub size: Size,
    pub state: State,
}

pub(super) enum State {
    Idle(FetchSet),
    /// A fetch has the partitions. Dropping the sender ends its wait, so that it releases their memory.
    Leased {
        _revoke: oneshot::Sender<()>,
    },
}

/// The limit that leaves no room for a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Full {
    Slots,
    Memory,
}

pub(super) struct Cache {
    slots: usize,
    pub max_bytes: usize,
    sessions: BTreeMap<i32, Session>,
    by_last_use: BTreeSet<(Instant, i32)>,
    /// The sessions to which rule 2 applies, by their number of partitions.
    established: BTreeSet<(usize, i32)>,
    total: Size,
    ids: StdRng,
}

impl Cache {
    pub fn new(slots: usize, max_bytes: usize, seed: u64) -> Cache {
        Cache {
            slots,
            max_bytes,
            sessions: BTreeMap::new(),
            by_last_use: BTreeSet::new(),
            established: BTreeSet::new(),
            total: Size::default(),
            ids: StdRng::seed_from_u64(seed),
        }
    }

    pub fn count(&self) -> usize {
        self.sessions.len()
    }

    pub fn total(&self) -> Size {
        self.total
    }

    pub fn get(&self, id: i32, owner: &Principal) -> Option<&Session> {
        self.sessions.get(&id).filter(|found| found.owner == *owner)
    }

    pub fn state_mut(&mut self, id: i32) -> Option<&mut State> {
        Some(&mut self.sessions.get_mut(&id)?.state)
    }

    /// Ids are random, so that one from before a restart does not name another client's session.
    pub fn unused_id(&mut self) -> i32 {
        loop {
            let id = self.ids.random_range(1..=i32::MAX);
            if !self.sessions.contains_key(&id) {
                return id;
            }
        }
    }

    /// The id must be unused, and there must be room.
    pub fn insert(&mut self, id: i32, session: Session) {
        self.by_last_use.insert((session.last_used, id));
        if session.last_used - session.created > EVICTION_TIME {
            self.established.insert((session.size.partitions, id));
        }
        self.total.partitions += session.size.partitions;
        self.total.bytes += SESSION_BYTES + session.size.bytes;
        self.sessions.insert(id, session);
    }

    pub fn remove(&mut self, id: i32) -> Option<Session> {
        let session = self.sessions.remove(&id)?;
        self.by_last_use.remove(&(session.last_used, id));
        self.established.remove(&(session.size.partitions, id));
        self.total.partitions -= session.size.partitions;
        self.total.bytes -= SESSION_BYTES + session.size.bytes;
        Some(session)
    }

    /// Evicts sessions until one of `size` fits, and returns how many. Evicts none if that is not possible.
    pub fn make_room(&mut self, size: Size, now: Instant) -> Result<usize, Full> {
        let victims = self.victims(size, now)?;
        for id in &victims {
            self.remove(*id);
        }
        Ok(victims.len())
    }

    fn victims(&self, size: Size, now: Instant) -> Result<Vec<i32>, Full> {
        let is_stale = |id: &i32| now - self.sessions[id].last_used > EVICTION_TIME;
        let stale = self.by_last_use.iter().map(|(_, id)| *id);
        let active = self.established.iter().filter(|(_, id)| !is_stale(id));
        let smaller = active.scan(0, |evicted, (partitions, id)| {
            *evicted += *partitions;
            (*evicted < size.partitions).then_some(*id)
        });
        let mut candidates = stale.take_while(is_stale).chain(smaller);
        let mut victims = Vec::new();
        let mut bytes = self.total.bytes + SESSION_BYTES + size.bytes;
        loop {
            let full = if self.count() - victims.len() >= self.slots {
                Full::Slots
            } else if bytes > self.max_bytes {
                Full::Memory
            } else {
                return Ok(victims);
            };
            let id = candidates.next().ok_or(full)?;
            bytes -= SESSION_BYTES + self.sessions[&id].size.bytes;
            victims.push(id);
        }
    }
}
