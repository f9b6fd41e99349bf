//! The sequencer: one task per group that turns waiting requests into log entries.
//!
//! Group commit without a timer: while an entry is on its way to the disk, requests queue; what has
//! queued becomes the next entry, with those who were just answered and send again (`replication/commit_delay.rs`). Under load
//! a second entry starts as soon as [`OVERLAP_BYTES`] are waiting, so that building overlaps with syncing.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesOrdered;
use openraft::errors::ClientWriteError;
use openraft::impls::ProgressResponder;
use ottla_base::stages;
use ottla_proto::limits::{GROUP_ENTRIES_IN_FLIGHT, GROUP_ENTRY_BATCHES, GROUP_ENTRY_BYTES};
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot, watch};
use tokio::time::Instant;

use crate::disk::DiskHealth;
use crate::model::command::{Command, GroupEntry, Outcome, Payload};
use crate::model::tuning::Clock;
use crate::model::types;
use crate::replication::Raft;
use crate::replication::commit_delay::Gathering;
use crate::transport::throttle::Throttle;

/// Waiting bytes that justify a sync of their own. With a full entry as the threshold, producers that have about that much
/// in flight move in lockstep, and the disk and the CPU take turns.
const OVERLAP_BYTES: usize = 384 << 10;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AppendError {
    #[error("this replica is not the Raft group's leader")]
    NotLeader,
    /// It may or may not be in the log: the client must try again, and idempotence sorts it out.
    #[error("leadership changed before the outcome was known")]
    Unknown,
    #[error("the Raft group has stopped")]
    Stopped,
    #[error("the limit on idempotent producers is reached")]
    TooManyProducers,
}

pub(crate) struct Request {
    /// The leader epoch that the request is for; under another one it is refused.
    pub epoch: i32,
    pub commands: Vec<Command>,
    pub bytes: usize,
    pub reply: oneshot::Sender<Result<Vec<Outcome>, AppendError>>,
    /// Given back when the outcome is known: what bounds record bytes in flight.
    pub permit: Option<OwnedSemaphorePermit>,
    pub queued: Instant,
}

/// Requests of one entry, in its order, with how many commands each brought.
type Replies = Vec<(
    usize,
    oneshot::Sender<Result<Vec<Outcome>, AppendError>>,
    Option<OwnedSemaphorePermit>,
)>;
type Answered = (Instant, usize, Replies, Result<Vec<Outcome>, AppendError>);
/// Entries, since when they are on their way, their bytes from producers, and what becomes of them.
type InFlight = FuturesOrdered<BoxFuture<'static, Answered>>;

pub(crate) async fn run(
    raft: Raft,
    mut requests: mpsc::UnboundedReceiver<Request>,
    clock: Clock,
    producer_expiration_ms: Arc<AtomicI64>,
    lost: watch::Receiver<u64>,
    throttle: Option<Arc<Throttle>>,
    disk: Arc<DiskHealth>,
) {
    let mut waiting = VecDeque::new();
    let mut waiting_bytes = 0;
    let mut in_flight = InFlight::new();
    let mut gathering = Gathering::default();
    let mut open = true;
    let mut awaits_disk = false;
    while open || !in_flight.is_empty() || !waiting.is_empty() {
        let (was_waiting, mut has_turn) = (std::mem::take(&mut awaits_disk), false);
        tokio::select! {
            biased;
            () = disk.room(), if was_waiting => has_turn = true,
            Some((began, produced, replies, result)) = in_flight.next() => {
                let (now, answered) = (Instant::now(), replies.len());
                if let Some(throttle) = &throttle && produced > 0 && result.is_ok() {
                    throttle.committed(produced, now - began);
                }
                stages::COMMIT.record(now - began);
                answer(replies, result);
                if in_flight.is_empty() {
                    gathering.begin(now, now - began, answered, waiting.len());
                }
            }
            request = requests.recv(), if open => match request {
                None => open = false,
                Some(request) => push(&mut waiting, &mut waiting_bytes, request),
            },
            () = gathering.timeout() => {}
        }
        while let Ok(request) = requests.try_recv() {
            push(&mut waiting, &mut waiting_bytes, request);
        }
        if disk.is_offline() {
            waiting_bytes = 0;
            for request in waiting.drain(..) {
                let _ = request.reply.send(Err(AppendError::NotLeader));
            }
        }
        let may_send = |in_flight: &InFlight, bytes: usize| {
            in_flight.is_empty()
                || (bytes >= OVERLAP_BYTES && in_flight.len() < GROUP_ENTRIES_IN_FLIGHT)
        };
        let is_full = waiting_bytes >= OVERLAP_BYTES;
        if !gathering.is_over(Instant::now(), waiting.len(), is_full) {
            continue;
        }
        // The followers can commit without this node, so commits alone do not limit what it has yet to write.
        if !has_turn && disk.is_backlogged() {
            awaits_disk = !waiting.is_empty();
            continue;
        }
        while !waiting.is_empty() && may_send(&in_flight, waiting_bytes) {
            stages::QUEUE.record(waiting[0].queued.elapsed());
            let (epoch, commands, replies) = take_entry(&mut waiting, &mut waiting_bytes);
            let produced: usize = commands.iter().map(produced_bytes).sum();
            let expiration_ms = producer_expiration_ms.load(Ordering::Relaxed);
            let payload = Payload(Arc::new(GroupEntry::new(clock(), expiration_ms, commands)));
            let outcome = propose(&raft, payload, epoch, lost.clone()).await;
            let began = Instant::now();
            in_flight.push_back(Box::pin(async move {
                (began, produced, replies, outcome.await)
            }));
        }
    }
}

/// Excludes the batches of a partition move, which would otherwise raise their own rate.
fn produced_bytes(command: &Command) -> usize {
    match command {
        Command::Append { meta, .. } if meta.copied.is_none() => command.size_bytes(),
        _ => 0,
    }
}

fn push(waiting: &mut VecDeque<Request>, waiting_bytes: &mut usize, request: Request) {
    *waiting_bytes += request.bytes;
    waiting.push_back(request);
}

/// Whole requests from the front, up to the size of an entry, at least one, all for one leader epoch.
fn take_entry(
    waiting: &mut VecDeque<Request>,
    waiting_bytes: &mut usize,
) -> (i32, Vec<Command>, Replies) {
    let epoch = waiting.front().map_or(0, |request| request.epoch);
    let mut commands = Vec::new();
    let mut replies = Vec::new();
    let mut bytes = 0;
    while let Some(next) = waiting.front() {
        let full = bytes + next.bytes > GROUP_ENTRY_BYTES
            || commands.len() + next.commands.len() > GROUP_ENTRY_BATCHES;
        if (full && !commands.is_empty()) || next.epoch != epoch {
            break;
        }
        let Some(request) = waiting.pop_front() else {
            break;
        };
        bytes += request.bytes;
        replies.push((request.commands.len(), request.reply, request.permit));
        commands.extend(request.commands);
    }
    *waiting_bytes -= bytes;
    (epoch, commands, replies)
}

/// Hands the entry to Raft now, in order, for the leader epoch alone; the returned future waits for its
/// outcome, or until this replica has been without a majority for so long that nobody knows.
async fn propose(
    raft: &Raft,
    payload: Payload,
    epoch: i32,
    mut lost: watch::Receiver<u64>,
) -> impl Future<Output = Result<Vec<Outcome>, AppendError>> + Send + 'static {
    let (responder, outcome) = ProgressResponder::complete_only();
    let leader = types::leader(epoch);
    let sent = raft
        .write(payload)
        .with_leader(leader)
        .responder(responder)
        .await;
    lost.mark_unchanged();
    async move {
        sent.map_err(|_| AppendError::Stopped)?;
        let result = tokio::select! {
            biased;
            result = outcome => result,
            Ok(()) = lost.changed() => return Err(AppendError::Unknown),
        };
        match result {
            Ok(Ok(written)) => Ok(written.data),
            Ok(Err(ClientWriteError::ForwardToLeader(_))) => Err(AppendError::NotLeader),
            Ok(Err(_)) => Err(AppendError::Unknown),
            Err(_) => Err(AppendError::Stopped),
        }
    }
}

fn answer(replies: Replies, result: Result<Vec<Outcome>, AppendError>) {
    let mut outcomes = result.map(Vec::into_iter);
    for (count, reply, permit) in replies {
        let part = match &mut outcomes {
            Ok(outcomes) => Ok(outcomes.by_ref().take(count).collect()),
            Err(error) => Err(error.clone()),
        };
        // The caller may have gone; its records are written all the same.
        let _ = reply.send(part);
        drop(permit);
    }
}
