//! Limits the connections of one listener that have not logged in: their number, their memory and their CPU time.
//! A client that floods the listener competes mostly with itself.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::future::poll_fn;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Poll;
use std::time::Duration;

use ottla_proto::limits::{LOGIN_GRACE_MS, LOGIN_MEMORY_BYTES, PENDING_LOGINS_LIMIT};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::Instant;

pub(super) struct PendingLogins {
    capacity: usize,
    state: Mutex<State>,
    /// One permit for each login that may use a core at the moment.
    cores: Semaphore,
    /// Bytes of large frames.
    pub memory: Semaphore,
}

#[derive(Default)]
struct State {
    next_id: u64,
    total: usize,
    by_address: HashMap<IpAddr, Address>,
}

#[derive(Default)]
struct Address {
    /// Oldest first. Dropping a sender evicts its connection.
    logins: BTreeMap<u64, (Instant, oneshot::Sender<()>)>,
    /// Only one login per address waits for a core, so addresses take turns.
    turn: Arc<tokio::sync::Mutex<()>>,
}

/// The place of one pending login.
pub(super) struct Ticket {
    logins: Arc<PendingLogins>,
    address: IpAddr,
    id: u64,
    turn: Arc<tokio::sync::Mutex<()>>,
    evicted: oneshot::Receiver<()>,
}

impl State {
    fn remove(&mut self, address: IpAddr, id: u64) {
        let Some(entry) = self.by_address.get_mut(&address) else {
            return;
        };
        self.total -= usize::from(entry.logins.remove(&id).is_some());
        if entry.logins.is_empty() {
            self.by_address.remove(&address);
        }
    }

    /// The oldest login of the busiest address, unless it is recent and the newcomer's address is about as busy:
    /// when many clients reconnect at once, they must not evict each other before any has finished.
    fn victim(&self, newcomer: IpAddr) -> Option<(IpAddr, u64)> {
        let oldest = self.by_address.iter().filter_map(|(address, entry)| {
            let (id, (began, _)) = entry.logins.first_key_value()?;
            Some((entry.logins.len(), Reverse(*id), *began, *address))
        });
        let (count, Reverse(id), began, address) = oldest.max()?;
        let own = self.by_address.get(&newcomer).map_or(0, |a| a.logins.len());
        let is_old = began.elapsed() >= Duration::from_millis(LOGIN_GRACE_MS);
        (is_old || own + 1 < count).then_some((address, id))
    }
}

impl PendingLogins {
    pub fn new(capacity: usize) -> Arc<PendingLogins> {
        let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get());
        Arc::new(PendingLogins {
            capacity,
            state: Mutex::default(),
            cores: Semaphore::new(cores.div_ceil(2)),
            memory: Semaphore::new(LOGIN_MEMORY_BYTES),
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("never poisoned")
    }

    /// `None` if the listener is full and no other login has to give way.
    pub fn admit(self: &Arc<Self>, address: IpAddr) -> Option<Ticket> {
        let mut state = self.state();
        if state.total >= self.capacity {
            PENDING_LOGINS_LIMIT.reached(format_args!(
                "{} connections of one listener have not logged in yet; the latest is from {address}",
                self.capacity
            ));
            let (address, id) = state.victim(address)?;
            state.remove(address, id);
        }
        state.total += 1;
        state.next_id += 1;
        let id = state.next_id;
        let (evict, evicted) = oneshot::channel();
        let entry = state.by_address.entry(address).or_default();
        entry.logins.insert(id, (Instant::now(), evict));
        Some(Ticket {
            logins: self.clone(),
            address,
            id,
            turn: entry.turn.clone(),
            evicted,
        })
    }
}

impl Ticket {
    /// Runs a login; `None` if it is evicted. The login holds a core only while it is polled, never while it waits for
    /// its client.
    pub async fn run<T>(mut self, login: impl Future<Output = T>) -> Option<T> {
        let in_turns = async {
            let mut login = pin!(login);
            loop {
                let turn = (self.turn.lock().await, self.logins.cores.acquire().await);
                if let Poll::Ready(done) = poll_fn(|cx| Poll::Ready(login.as_mut().poll(cx))).await
                {
                    return done;
                }
                drop(turn);
                // The poll above has registered the waker.
                let mut woken = false;
                poll_fn(|_| match std::mem::replace(&mut woken, true) {
                    true => Poll::Ready(()),
                    false => Poll::Pending,
                })
                .await;
            }
        };
        tokio::select! {
            biased;
            _ = &mut self.evicted => None,
            done = in_turns => Some(done),
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.logins.state().remove(self.address, self.id);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn address(n: u8) -> IpAddr {
        [10, 0, 0, n].into()
    }

    fn is_evicted(ticket: Ticket) -> bool {
        ticket
            .run(async {})
            .now_or_never()
            .expect("nothing waits")
            .is_none()
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_gives_way_to_other_addresses() {
        let logins = PendingLogins::new(3);
        let flood = [1, 1, 1].map(|n| logins.admit(address(n)).unwrap());
        assert!(logins.admit(address(1)).is_none());
        let other = logins.admit(address(2)).unwrap();
        assert_eq!(flood.map(is_evicted), [true, false, false]);
        assert!(!is_evicted(other));
        assert_eq!(logins.state().total, 0);
        assert!(logins.state().by_address.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn equal_addresses_evict_only_stalled_logins() {
        let logins = PendingLogins::new(2);
        let first = [1, 2].map(|n| logins.admit(address(n)).unwrap());
        assert!(logins.admit(address(3)).is_none());
        tokio::time::advance(Duration::from_millis(LOGIN_GRACE_MS)).await;
        assert!(logins.admit(address(3)).is_some());
        assert_eq!(first.map(is_evicted), [true, false]);
    }

    #[tokio::test]
    async fn addresses_take_turns_and_waiting_logins_hold_no_core() {
        let logins = PendingLogins::new(100);
        let stalled = logins.admit(address(1)).unwrap();
        let stalled = tokio::spawn(stalled.run(std::future::pending::<()>()));
        tokio::task::yield_now().await;
        let cores = logins.cores.available_permits() as u32;
        let busy = logins.cores.acquire_many(cores).await.unwrap();
        let order = Arc::new(Mutex::new(Vec::new()));
        let tasks = [1, 1, 1, 1, 2].map(|n| {
            let (ticket, order) = (logins.admit(address(n)).unwrap(), order.clone());
            tokio::spawn(ticket.run(async move { order.lock().unwrap().push(n) }))
        });
        tokio::task::yield_now().await;
        drop(busy);
        futures_util::future::join_all(tasks).await;
        assert_eq!(*order.lock().unwrap(), [1, 2, 1, 1, 1]);
        stalled.abort();
    }
}
