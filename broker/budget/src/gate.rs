//! Limits the threads that compute at one time.

use std::collections::VecDeque;
use std::sync::{Condvar, Mutex, MutexGuard};
use std::thread::ThreadId;
use std::time::Duration;

use crate::Refusal;

/// Every computation starts here.
pub(crate) static SHORT: Gate = Gate::new(usize::MAX);
/// One that turns out to be expensive moves here, so that it holds up no cheap ones.
pub(crate) static LONG: Gate = Gate::new(16);

pub(crate) struct Gate {
    state: Mutex<State>,
    changed: Condvar,
    queue_max: usize,
}

struct State {
    slots: usize,
    running: usize,
    queue: VecDeque<ThreadId>,
}

pub(crate) struct Slot(&'static Gate);

impl Gate {
    pub const fn new(queue_max: usize) -> Gate {
        let state = State {
            slots: 1,
            running: 0,
            queue: VecDeque::new(),
        };
        Gate {
            state: Mutex::new(state),
            changed: Condvar::new(),
            queue_max,
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic while it is held")
    }

    pub fn set_slots(&self, slots: usize) {
        self.lock().slots = slots;
    }

    /// Threads enter in the order of their arrival.
    pub fn enter(&'static self, wait: Duration) -> Result<Slot, Refusal> {
        let (id, mut state) = (std::thread::current().id(), self.lock());
        let wait = if state.queue.len() < self.queue_max {
            wait
        } else {
            Duration::ZERO
        };
        state.queue.push_back(id);
        let is_blocked = |state: &mut State| state.running >= state.slots || state.queue[0] != id;
        let waited = self.changed.wait_timeout_while(state, wait, is_blocked);
        let (mut state, waited) = waited.expect("no panic while it is held");
        state.queue.retain(|other| *other != id);
        state.running += usize::from(!waited.timed_out());
        let has_room = state.running < state.slots;
        drop(state);
        if has_room {
            self.changed.notify_all();
        }
        match waited.timed_out() {
            true => Err(Refusal::busy()),
            false => Ok(Slot(self)),
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.0.lock().running -= 1;
        self.0.changed.notify_all();
    }
}
