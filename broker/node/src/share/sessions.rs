//! Share sessions: the partitions that one member fetches from this broker.
//!
//! A session ends with its final request or with the connection that opened it, which releases the member's locks.
//!
//! A session whose partitions do not fit into memory keeps some of them. It ends after a while, so that the client sends
//! all again, and the next session keeps others.

use std::fmt;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard};

use ottla_coordinator::Partition;
use ottla_proto::limits::{SHARE_PARTIAL_SESSION_MS, SHARE_SESSIONS};
use tokio::sync::Notify;

use super::ShareGroups;
use super::memory::{Charge, SESSION_BYTES, SESSION_PARTITION_BYTES, Use};
use super::turns::{Pass, Turn, Turns, Visit};

/// A session of this size is never refused for memory. `group.share.max.share.sessions` bounds their number.
const SMALL_SESSION_ID_BYTES: usize = 512;
const SMALL_SESSION_PARTITIONS: usize = 8;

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
    pub(super) groups: Arc<ShareGroups>,
    /// `None` once it has ended.
    state: Mutex<Option<State>>,
}

struct State {
    next_epoch: i32,
    /// Not the epoch, which acknowledgements raise too.
    fetches: usize,
    turns: Turns,
    /// Set if it lacks some of the client's partitions. From then on it acquires no records.
    ends_ms: Option<i64>,
    charge: Charge,
}

impl State {
    fn is_ending(&self, now_ms: i64) -> bool {
        self.ends_ms.is_some_and(|ends_ms| ends_ms <= now_ms)
    }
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
            } else if group_id.len() > SMALL_SESSION_ID_BYTES
                && bytes > self.budget.free_for_sessions()
            {
                self.budget.report_limit("sessions with long group ids");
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
                turns: Turns::default(),
                ends_ms: None,
                charge: Charge::new(&self.budget, Use::Sessions, bytes),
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

    /// Returns the session's partitions, each of which comes first in turn.
    pub fn update(
        &self,
        added: &[Partition],
        forgotten: impl Iterator<Item = Partition>,
    ) -> Result<Vec<Partition>, SessionError> {
        let (groups, now_ms) = (&self.groups, self.groups.now_ms());
        let mut guard = self.state();
        let state = guard.as_mut().ok_or(SessionError::NotFound)?;
        if state.is_ending(now_ms) && !groups.has_locks(&self.group_id, &self.member_id) {
            drop(guard);
            self.close();
            return Err(SessionError::NotFound);
        }
        let new = added.iter().filter(|new| !state.turns.contains(new));
        let mut new: Vec<Partition> = new.copied().collect();
        let fitting = (groups.budget.free_for_sessions() / SESSION_PARTITION_BYTES)
            .max(SMALL_SESSION_PARTITIONS.saturating_sub(state.turns.partitions().len()));
        if new.len() > fitting {
            groups.budget.report_limit("partitions in sessions");
            state
                .ends_ms
                .get_or_insert(now_ms + SHARE_PARTIAL_SESSION_MS);
            // Multiples of the golden ratio spread evenly, whichever sessions draw them.
            let count = groups.partial_sessions.fetch_add(1, Relaxed);
            let first = (u64::from(count.wrapping_mul(0x9e37_79b9)) * new.len() as u64) >> 32;
            new.rotate_left(first as usize);
            new.truncate(fitting);
        }
        for partition in new {
            state.turns.add(partition);
        }
        for partition in forgotten {
            state.turns.remove(&partition);
        }
        let mut partitions: Vec<_> = state.turns.partitions().collect();
        let partition_bytes = partitions.len() * SESSION_PARTITION_BYTES;
        state
            .charge
            .set(SESSION_BYTES + self.group_id.len() + partition_bytes);
        let first = state.fetches.checked_rem(partitions.len());
        partitions.rotate_left(first.unwrap_or(0));
        state.fetches = state.fetches.wrapping_add(1);
        Ok(partitions)
    }

    /// The group's state in a partition, if this session may use it now. After the last partition, call
    /// [`Session::end_pass`].
    pub fn visit(&self, visit: &Visit<'_>) -> Turn {
        let now_ms = self.groups.now_ms();
        match self.state().as_mut() {
            None => Turn::Never,
            Some(state) if state.is_ending(now_ms) => Turn::Later,
            Some(state) => state.turns.visit(self, visit, now_ms),
        }
    }

    /// Returns whether partitions wait for memory.
    pub fn end_pass(&self) -> bool {
        let pass = self.state().as_mut().map(|state| state.turns.end_pass());
        match pass {
            Some(Pass::LacksMemory) => self.groups.report_shortage(),
            Some(Pass::Repeat) => self.wake.notify_one(),
            Some(Pass::Complete) | None => {}
        }
        pass == Some(Pass::LacksMemory)
    }

    /// Where a partition ended when it began to wait for memory, if it did.
    pub fn waiting_from(&self, partition: Partition) -> Option<i64> {
        self.state().as_ref()?.turns.waiting_from(&partition)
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
