//! One producer, with a connection to who leads its partitions; with several, once leaders have changed. Hot path: per
//! request one clock reading, one small list, one frame built in place, one vectored write, and for its answer one lock
//! that nobody else wants.

mod answers;
mod leaders;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::io::AsyncWrite;

use self::leaders::{Link, first_of};
use super::pacer::Gate;
use super::shape::Schedule;
use crate::batch::{Batch, ProducerFields, SharedPool, now_ms};
use crate::client::access::Stream;
use crate::client::cluster::Topic;
use crate::client::frame::ProduceFrame;
use crate::error::{LoadError, Result};
use crate::flow::{Tally, Window};
use crate::ledger::Ledger;
use crate::stamp::Identity;

/// Batches that go together when a connection is behind its schedule.
const GATHERED_MAX: usize = 64;
const REQUEST_TIMEOUT_MS: i32 = 30_000;

/// What all producing connections of a run share.
pub struct Run {
    pub topic: Topic,
    pub pool: SharedPool,
    pub acks: i16,
    pub batches_per_request: usize,
    /// A request leaves so long after its first record was due.
    pub linger: Duration,
    pub window: Arc<Window>,
    /// Records that may still be sent.
    pub records_left: AtomicU64,
    /// Requests sent within the window, and how many of them waited for an earlier acknowledgement.
    pub sent: AtomicU64,
    pub waited: AtomicU64,
}

impl Run {
    /// Takes a request's records from what may still be sent.
    fn take_records(&self, wanted: u64) -> bool {
        let take = |left: u64| match left {
            0 => None,
            u64::MAX => Some(u64::MAX),
            left => Some(left.saturating_sub(wanted)),
        };
        let taken = self
            .records_left
            .try_update(Ordering::Relaxed, Ordering::Relaxed, take);
        taken.is_ok()
    }
}

/// Who sends to some partitions, and what was sent.
pub struct Producer {
    pub run: Arc<Run>,
    pub gate: Arc<Gate>,
    /// Of the broker that leads them all in the beginning.
    address: String,
    /// Of an open loop.
    schedule: Option<Schedule>,
    /// The batches of the pool that belong to the partitions of a round, where it matters.
    slots: Vec<u64>,
    state: Mutex<State>,
}

/// What a producer is made for.
pub struct Share {
    pub address: String,
    pub ledger: Ledger,
    pub slots: Vec<u64>,
    pub schedule: Option<Schedule>,
    /// Id and epoch of an idempotent producer.
    pub idempotent: Option<(i64, i16)>,
}

struct State {
    ledger: Ledger,
    /// Which link goes to a partition's leader; the first, if the partition is not here.
    links: HashMap<u32, usize>,
    /// Partitions that have refused a batch since it was last asked who leads them.
    refused: BTreeSet<u32>,
    idempotent: Option<(i64, i16)>,
    /// The next record's sequence in each partition, for idempotent producers.
    record_sequences: HashMap<u32, u32>,
    /// What is to be sent now.
    due: Vec<Due>,
    in_flight: VecDeque<InFlight>,
    tally: Tally,
    errors: BTreeMap<i16, u64>,
    /// When the next request of an open loop is due, since the run's start.
    next_due: Option<Duration>,
    writer_done: bool,
    /// When the last answer had come, or the connection was lost.
    ended: Option<Instant>,
}

/// A batch's number in the ledger, and when it was sent or should have been.
type Due = (u64, Instant);

/// A request on its way.
struct InFlight {
    link: usize,
    correlation_id: i32,
    sends: Vec<Due>,
    answered: usize,
}

impl State {
    fn link_of(&self, partition: u32) -> usize {
        self.links.get(&partition).copied().unwrap_or(0)
    }

    /// What an idempotent producer writes into its next batch for this partition.
    fn next_fields(&mut self, partition: u32, records: u32) -> ProducerFields {
        let Some((id, epoch)) = self.idempotent else {
            return ProducerFields::NONE;
        };
        let next = self.record_sequences.entry(partition).or_insert(0);
        let base_sequence = *next as i32;
        // Record sequences wrap from i32::MAX to 0.
        *next = (*next + records) & 0x7fff_ffff;
        ProducerFields {
            id,
            epoch,
            base_sequence,
        }
    }
}

/// What is left of a producer when it has ended.
pub struct Outcome {
    pub ledger: Ledger,
    /// Refused batches by Kafka error code.
    pub errors: BTreeMap<i16, u64>,
    /// When what was due in the window and never sent should have been, and how many records each time.
    pub unsent: Vec<(Instant, u64)>,
    /// Until when it could have been sent.
    pub ended: Instant,
}

/// Due times and how many records each. What was due within a millisecond stands together: it may be millions.
pub fn gather_unsent(dues: impl Iterator<Item = (Instant, u64)>) -> Vec<(Instant, u64)> {
    let mut unsent: Vec<(Instant, u64)> = Vec::new();
    for (due, records) in dues {
        match unsent.last_mut() {
            Some((first, sum)) if due - *first < Duration::from_millis(1) => *sum += records,
            _ => unsent.push((due, records)),
        }
    }
    unsent
}

impl Producer {
    pub fn new(run: Arc<Run>, gate: Arc<Gate>, share: Share, tally: Tally) -> Self {
        let state = State {
            ledger: share.ledger,
            links: HashMap::new(),
            refused: BTreeSet::new(),
            idempotent: share.idempotent,
            record_sequences: HashMap::new(),
            due: Vec::new(),
            in_flight: VecDeque::new(),
            tally,
            errors: BTreeMap::new(),
            next_due: share.schedule.as_ref().map(|schedule| schedule.first),
            writer_done: false,
            ended: None,
        };
        Producer {
            run,
            gate,
            address: share.address,
            schedule: share.schedule,
            slots: share.slots,
            state: Mutex::new(state),
        }
    }

    /// The batch of the pool that send `n` takes.
    fn batch(&self, send: u64) -> &Batch {
        let place = (send % self.slots.len().max(1) as u64) as usize;
        self.run.pool.batch(*self.slots.get(place).unwrap_or(&send))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Ends the account: what is still in flight, or was about to be, counts as not acknowledged, and as late as it is
    /// by now.
    pub fn outcome(&self) -> Outcome {
        let mut state = self.state();
        let state = &mut *state;
        let ended = *state.ended.get_or_insert_with(Instant::now);
        let in_flight = state.in_flight.drain(..).flat_map(|request| request.sends);
        for (send, due) in in_flight.chain(std::mem::take(&mut state.due)) {
            // With acks=0 there is nothing that they could be late for.
            if self.run.acks != 0 {
                let records = u64::from(self.batch(send).records);
                state.tally.late(ended, due, records);
            }
            state.ledger.unacknowledged.add(send);
        }
        state.tally.flush();
        Outcome {
            ledger: state.ledger.clone(),
            errors: state.errors.clone(),
            unsent: self.unsent(state),
            ended,
        }
    }

    fn unsent(&self, state: &State) -> Vec<(Instant, u64)> {
        let run = &*self.run;
        let (Some(schedule), Some(next)) = (&self.schedule, state.next_due) else {
            return Vec::new();
        };
        let start = run.window.start;
        let dues = schedule.until(next, run.window.until() - start);
        let dues = dues.flat_map(|due| std::iter::repeat_n(start + due, run.batches_per_request));
        let batches = (state.ledger.sent..).map(|send| u64::from(self.batch(send).records));
        let unsent = dues.zip(batches);
        let unsent = unsent.take_while(|(_, records)| run.take_records(*records));
        gather_unsent(unsent)
    }

    /// Sends until the gate closes or the records are used up, then waits for what is in flight.
    pub async fn produce(&self, stream: Stream) -> Result<()> {
        let ended = self.follow_leaders(stream).await;
        self.state().ended = Some(Instant::now());
        ended
    }

    async fn follow_leaders(&self, stream: Stream) -> Result<()> {
        let address = self.address.clone();
        let mut links = vec![Link { address, stream }];
        while self.exchange(&mut links).await? {
            match self.find_leaders().await? {
                Some(found) => links = found,
                None => break,
            }
        }
        Ok(())
    }

    /// Sends until a batch is refused or all is sent, then waits for what is in flight. Whether there is more to send.
    async fn exchange(&self, links: &mut [Link]) -> Result<bool> {
        self.state().writer_done = false;
        let (mut readers, mut writes) = (Vec::new(), Vec::new());
        for (link, Link { address, stream }) in links.iter_mut().enumerate() {
            let address: &str = address;
            readers.push(Box::pin(self.read_answers(link, address, &mut stream.read)));
            writes.push((address, &mut stream.write));
        }
        let reader = first_of(readers);
        let writer = self.write_requests(&mut writes);
        tokio::pin!(reader, writer);
        let more = tokio::select! {
            ended = &mut reader => return ended.map(|()| false),
            more = &mut writer => more?,
        };
        let drained = {
            let mut state = self.state();
            state.writer_done = true;
            state.in_flight.is_empty()
        };
        if !drained {
            reader.await?;
        }
        Ok(more)
    }

    /// Whether there is more to send: it only ended because a batch was refused.
    async fn write_requests(
        &self,
        links: &mut [(&str, &mut (impl AsyncWrite + Unpin))],
    ) -> Result<bool> {
        let run = &*self.run;
        let mut frame = ProduceFrame::new(&run.topic.name, run.acks, REQUEST_TIMEOUT_MS);
        for request in 0u32.. {
            if let Some(departure) = self.next_departure()
                && !self.gate.wait_until(departure).await
            {
                break;
            }
            let Some(waited) = self.take_permit().await else {
                break;
            };
            let now = Instant::now();
            if !self.gather(now) {
                self.gate.permits.add_permits(1);
                return Ok(self.is_held_up());
            }
            let link = self.build(&mut frame, request as i32);
            if run.window.contains(now) {
                run.sent.fetch_add(1, Ordering::Relaxed);
                run.waited.fetch_add(u64::from(waited), Ordering::Relaxed);
            }
            let (address, stream) = &mut links[link];
            let written = frame.write(stream).await;
            written.map_err(|cause| lost(address, cause))?;
            if run.acks == 0 {
                self.account_unanswered();
                tokio::task::yield_now().await;
            }
        }
        Ok(false)
    }

    /// When the next request of an open loop is to leave; `None` for at once.
    fn next_departure(&self) -> Option<Instant> {
        let state = self.state();
        let next = state.next_due.filter(|_| state.due.is_empty())?;
        Some(self.run.window.start + next + self.run.linger)
    }

    /// Whether there was a wait for a place in flight; `None` once the gate is closed.
    async fn take_permit(&self) -> Option<bool> {
        let (permit, waited) = match self.gate.permits.try_acquire() {
            Ok(permit) => (permit, false),
            Err(_) => (self.gate.permits.acquire().await.ok()?, true),
        };
        permit.forget();
        Some(waited)
    }

    /// Books what is to be sent next, unless there is something left. What became due while the connection waited goes
    /// along, one batch to each partition, as clients do. `false` if no records are left to send, or a batch was
    /// refused since it was last asked who leads.
    fn gather(&self, now: Instant) -> bool {
        let (run, together) = (&*self.run, self.run.batches_per_request);
        let mut state = self.state();
        let state = &mut *state;
        if !state.refused.is_empty() {
            return false;
        }
        if !state.due.is_empty() {
            return true;
        }
        let mut due = state.next_due.map_or(now, |next| run.window.start + next);
        loop {
            let first = state.ledger.sent + state.due.len() as u64;
            let sends = (first..).take(together);
            state.due.extend(sends.map(|send| (send, due)));
            let (Some(schedule), Some(next)) = (&self.schedule, state.next_due) else {
                break;
            };
            let next = schedule.after(next);
            state.next_due = Some(next);
            due = run.window.start + next;
            let count = state.due.len() + together;
            let is_behind = due + run.linger <= now;
            if !is_behind || count > GATHERED_MAX || !state.ledger.next_are_distinct(count) {
                break;
            }
        }
        let batches = state.due.iter().map(|(send, _)| self.batch(*send));
        let records = batches.map(|batch| u64::from(batch.records)).sum();
        if !run.take_records(records) {
            state.due.clear();
            return false;
        }
        state.ledger.sent += state.due.len() as u64;
        true
    }

    /// Whether a batch was refused and there is more to send.
    fn is_held_up(&self) -> bool {
        let state = self.state();
        let is_left = !state.due.is_empty() || self.run.records_left.load(Ordering::Relaxed) > 0;
        is_left && !state.refused.is_empty()
    }

    /// Builds the next request and books it as in flight. It goes to the returned link, where the first batch that is
    /// due belongs; those that belong elsewhere stay due.
    fn build(&self, frame: &mut ProduceFrame, correlation_id: i32) -> usize {
        let mut state = self.state();
        let state = &mut *state;
        let mut sends = std::mem::take(&mut state.due);
        let link_of = |send: u64| state.link_of(state.ledger.partition_of(send));
        let link = sends.first().map_or(0, |(send, _)| link_of(*send));
        let others = sends.extract_if(.., |(send, _)| link_of(*send) != link);
        state.due = others.collect();
        let timestamp_ms = now_ms();
        frame.begin(correlation_id, sends.len());
        for (send, due) in &sends {
            let (batch, partition) = (self.batch(*send), state.ledger.partition_of(*send));
            let since_start = due.saturating_duration_since(self.run.window.start);
            let identity = Identity {
                connection: state.ledger.connection,
                partition,
                sequence: state.ledger.sequence_of(*send),
                due_us: since_start.as_micros() as u64,
            };
            let producer = state.next_fields(partition, batch.records);
            frame.add(batch, identity, producer, timestamp_ms);
        }
        frame.finish();
        state.in_flight.push_back(InFlight {
            link,
            correlation_id,
            sends,
            answered: 0,
        });
        link
    }
}

fn lost(address: &str, cause: io::Error) -> LoadError {
    LoadError::Lost {
        address: address.to_string(),
        cause,
    }
}

#[cfg(test)]
mod tests;
