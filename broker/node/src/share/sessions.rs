//! Share sessions: the partitions that one member fetches from this broker.
//!
//! A session ends with its final request or with the connection that opened it, which releases the member's locks.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};

use ottla_coordinator::Partition;
use ottla_proto::limits::SHARE_SESSIONS;
use tokio::sync::Notify;

use super::ShareGroups;
use super::memory::{Charge, PARTITION_BYTES, SESSION_BYTES, SESSION_PARTITION_BYTES};
use super::partition::{Hold, SharePartition};
use crate::partitions::topics::Replica;

/// The session epochs of the first and the last request.
pub const INITIAL_EPOCH: i32 = 0;
pub const FINAL_EPOCH: i32 = -1;

/// A group id and a member id.
pub(super) type Key = (Arc<str>, Arc<str>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionError {
    NotFound,
    WrongEpoch,
    LimitReached,
}

/// The sessions that a connection has opened. It is dropped after the connection's last request has been handled.
#[derive(Default)]
pub struct Opened(Mutex<Vec<Arc<Session>>>);

impl fmt::Debug for Opened {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Opened").finish_non_exhaustive()
    }
}

pub struct Session {
    pub group_id: Arc<str>,
    pub member_id: Arc<str>,
    /// Notified when one of its partitions may have records to acquire, apart from new ones in the log.
    pub wake: Arc<Notify>,
    groups: Arc<ShareGroups>,
    /// `None` once it has ended.
    state: Mutex<Option<State>>,
}

struct State {
    next_epoch: i32,
    /// Not the epoch, which acknowledgements raise too.
    fetches: usize,
    partitions: BTreeMap<Partition, Option<Hold>>,
    charge: Charge,
}

impl ShareGroups {
    /// Replaces the member's previous session. Its locks remain, so the member can still acknowledge them.
    pub fn open_session(
        self: &Arc<Self>,
        connection: &Opened,
        group_id: &str,
        member_id: &str,
    ) -> Result<Arc<Session>, SessionError> {
        let key: Key = (group_id.into(), member_id.into());
        let max = self.metadata.config().groups.share.max_sessions as usize;
        let bytes = SESSION_BYTES + group_id.len();
        let mut sessions = self.sessions.lock().expect("never poisoned");
        if !sessions.contains_key(&key) {
            if sessions.len() >= max {
                SHARE_SESSIONS.reached(format_args!("this broker has {max} share sessions"));
                return Err(SessionError::LimitReached);
            } else if !self.budget.has_room(bytes, "sessions") {
                return Err(SessionError::LimitReached);
            }
        }
        let session = Arc::new(Session {
            group_id: key.0.clone(),
            member_id: key.1.clone(),
            wake: Arc::default(),
            groups: self.clone(),
            state: Mutex::new(Some(State {
                next_epoch: 1,
                fetches: 0,
                partitions: BTreeMap::new(),
                charge: Charge::new(&self.budget, bytes),
            })),
        });
        let replaced = sessions.insert(key, Arc::downgrade(&session));
        self.metrics.sessions.set(sessions.len() as f64);
        drop(sessions);
        if let Some(replaced) = replaced.and_then(|old| old.upgrade()) {
            replaced.close();
        }
        let mut opened = connection.0.lock().expect("never poisoned");
        opened.retain(|session| session.state().is_some());
        opened.push(session.clone());
        Ok(session)
    }

    /// The session of a request that is not its first.
    pub fn resume_session(
        &self,
        group_id: &str,
        member_id: &str,
        epoch: i32,
    ) -> Result<Arc<Session>, SessionError> {
        if epoch == INITIAL_EPOCH {
            return Err(SessionError::WrongEpoch);
        }
        let key: Key = (group_id.into(), member_id.into());
        let found = self
            .sessions
            .lock()
            .expect("never poisoned")
            .get(&key)
            .cloned();
        let session = found
            .and_then(|session| session.upgrade())
            .ok_or(SessionError::NotFound)?;
        match session.state().as_mut().ok_or(SessionError::NotFound)? {
            _ if epoch == FINAL_EPOCH => {}
            state if state.next_epoch == epoch => {
                state.next_epoch = epoch.checked_add(1).unwrap_or(1)
            }
            _ => return Err(SessionError::WrongEpoch),
        }
        Ok(session)
    }
}

impl Session {
    fn state(&self) -> MutexGuard<'_, Option<State>> {
        self.state.lock().expect("never poisoned")
    }

    /// Returns the session's partitions, each of which comes first in turn. If they do not fit into memory, the session ends.
    pub fn update(
        &self,
        added: &[Partition],
        forgotten: impl Iterator<Item = Partition>,
    ) -> Result<Vec<Partition>, SessionError> {
        let mut guard = self.state();
        let state = guard.as_mut().ok_or(SessionError::NotFound)?;
        let new = added
            .iter()
            .filter(|partition| !state.partitions.contains_key(partition))
            .count();
        if new > 0
            && !self.groups.budget.has_room(
                new * (SESSION_PARTITION_BYTES + PARTITION_BYTES),
                "partitions",
            )
        {
            drop(guard);
            self.close();
            return Err(SessionError::LimitReached);
        }
        for partition in added {
            state.partitions.entry(*partition).or_default();
        }
        for partition in forgotten {
            state.partitions.remove(&partition);
        }
        let partition_bytes = state.partitions.len() * SESSION_PARTITION_BYTES;
        state
            .charge
            .set(SESSION_BYTES + self.group_id.len() + partition_bytes);
        let mut partitions: Vec<_> = state.partitions.keys().copied().collect();
        let first = state.fetches.checked_rem(partitions.len());
        partitions.rotate_left(first.unwrap_or(0));
        state.fetches = state.fetches.wrapping_add(1);
        Ok(partitions)
    }

    /// The group's state in a partition that this broker leads. `None` if the partition has left the session.
    pub fn hold(
        &self,
        partition: Partition,
        replica: &Replica,
        leader_epoch: i32,
    ) -> Option<Arc<SharePartition>> {
        let mut state = self.state();
        let slot = state.as_mut()?.partitions.get_mut(&partition)?;
        slot.take_if(|hold| !hold.partition.serves(replica, leader_epoch));
        let hold = || {
            self.groups.hold(
                (self.group_id.clone(), partition),
                replica,
                leader_epoch,
                self.wake.clone(),
            )
        };
        Some(slot.get_or_insert_with(hold).partition.clone())
    }

    /// Ends the session. Unless another has replaced it, the member's locks are released.
    pub fn close(&self) {
        let Some(_holds) = self.state().take() else {
            return;
        };
        self.wake.notify_one();
        let key = (self.group_id.clone(), self.member_id.clone());
        let mut sessions = self.groups.sessions.lock().expect("never poisoned");
        if !sessions
            .get(&key)
            .is_some_and(|current| std::ptr::eq(current.as_ptr(), self))
        {
            return;
        }
        sessions.remove(&key);
        self.groups.metrics.sessions.set(sessions.len() as f64);
        drop(sessions);
        self.groups.release(&self.group_id, &self.member_id);
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.close();
    }
}
