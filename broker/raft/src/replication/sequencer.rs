//! The sequencer: one task per group that turns waiting requests into log entries.
//!
//! Group commit without a timer: while an entry is on its way to the disk, requests queue; what has
//! queued becomes the next entry, with those who were just answered and send again (`replication/commit_delay.rs`). Under load
//! a second entry starts as soon as [`OVERLAP_BYTES`] are waiting, so that building overlaps with syncing.
//!
//! A failure does not end the leader epoch: openraft refuses entries while its lease has lapsed, and accepts later ones in
//! the same term. [`AppendOrder`] keeps those out of the log that depend on a refused one.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, MaybeDone, maybe_done};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::ClientWriteError;
use openraft::impls::ProgressResponder;
use ottla_base::stages;
use ottla_proto::limits::{GROUP_ENTRIES_IN_FLIGHT, GROUP_ENTRY_BATCHES, GROUP_ENTRY_BYTES};
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot, watch};
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, timeout};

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

/// How long the sequencer waits for Raft to accept an entry, before it goes on without starting the next one.
const ACCEPT_WAIT: Duration = Duration::from_millis(50);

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

/// Appends that are made with the same value enter the log in their order, and none enters it without all earlier ones.
/// The value is stale once the leader epoch has ended or an append of the group has failed in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppendOrder {
    pub epoch: i32,
    /// The group's count of failures on this replica.
    pub failures: u64,
}

pub(crate) struct Request {
    /// If it is stale, the request is refused.
    pub order: AppendOrder,
    pub commands: Vec<Command>,
    pub bytes: usize,
    pub reply: oneshot::Sender<Written>,
    /// Given back when the outcome is known: what bounds record bytes in flight.
    pub permit: Option<OwnedSemaphorePermit>,
    pub queued: Instant,
}

/// Requests of one entry, in its order, with how many commands each brought.
type Replies = Vec<(
    usize,
    oneshot::Sender<Written>,
    Option<OwnedSemaphorePermit>,
)>;
type Written = Result<Vec<Outcome>, AppendError>;

/// An entry that was handed to Raft.
struct Proposal {
    epoch: i32,
    began: Instant,
    /// Its bytes from producers.
    produced: usize,
    replies: Replies,
    written: MaybeDone<BoxFuture<'static, Written>>,
}

impl Proposal {
    /// Whether the entry is known to be in the leader's log, so that another may follow it.
    async fn is_accepted(&mut self, raft: &Raft) -> bool {
        // Raft handles its messages in order, and reports a refusal at once.
        let (sender, handled) = oneshot::channel();
        let barrier = async {
            let sent = raft.external_request(|_| _ = sender.send(())).await;
            sent.is_ok() && handled.await.is_ok()
        };
        let is_handled = timeout(ACCEPT_WAIT, barrier).await == Ok(true);
        unconstrained(&mut self.written).now_or_never();
        is_handled && !matches!(self.written, MaybeDone::Done(Err(_)))
    }
}

/// Removes the oldest entry once its outcome is known.
async fn next_written(in_flight: &mut VecDeque<Proposal>) -> Option<(Proposal, Written)> {
    (&mut in_flight.front_mut()?.written).await;
    let mut oldest = in_flight.pop_front()?;
    let written = Pin::new(&mut oldest.written).take_output()?;
    Some((oldest, written))
}

/// Makes the orders of `epoch` stale. Call it before the requests are answered, so that their callers get a valid order
/// afterwards. A late request for another epoch does not disturb the current one.
fn count_failure(failures: &AtomicU64, raft: &Raft, epoch: i32) {
    let term = raft.server_metrics().borrow_watched().vote.leader_id().term;
    if term == epoch as u64 {
        failures.fetch_add(1, Ordering::AcqRel);
    }
}

/// What a sequencer shares with its group and its node.
pub(crate) struct Sequencer {
    pub raft: Raft,
    pub clock: Clock,
    pub producer_expiration_ms: Arc<AtomicI64>,
    pub lost: watch::Receiver<u64>,
    pub failures: Arc<AtomicU64>,
    pub throttle: Option<Arc<Throttle>>,
    pub disk: Arc<DiskHealth>,
}

pub(crate) async fn run(sequencer: Sequencer, mut requests: mpsc::UnboundedReceiver<Request>) {
    let Sequencer {
        raft,
        clock,
        producer_expiration_ms,
        lost,
        failures,
        throttle,
        disk,
    } = sequencer;
    let mut waiting = VecDeque::new();
    let mut waiting_bytes = 0;
    let mut in_flight = VecDeque::new();
    let mut gathering = Gathering::default();
    let mut open = true;
    let mut awaits_disk = false;
    while open || !in_flight.is_empty() || !waiting.is_empty() {
        let (was_waiting, mut has_turn) = (std::mem::take(&mut awaits_disk), false);
        tokio::select! {
            biased;
            () = disk.room(), if was_waiting => has_turn = true,
            Some((proposal, written)) = next_written(&mut in_flight) => {
                let Proposal { epoch, began, produced, replies, .. } = proposal;
                let (now, answered) = (Instant::now(), replies.len());
                // Nothing can follow in a group that has stopped.
                if matches!(written, Err(AppendError::NotLeader | AppendError::Unknown)) {
                    count_failure(&failures, &raft, epoch);
                }
                if let Some(throttle) = &throttle && produced > 0 && written.is_ok() {
                    throttle.committed(produced, now - began);
                }
                stages::COMMIT.record(now - began);
                answer(replies, written);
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
                count_failure(&failures, &raft, request.order.epoch);
                let _ = request.reply.send(Err(AppendError::NotLeader));
            }
        }
        let is_full = waiting_bytes >= OVERLAP_BYTES;
        if !gathering.is_over(Instant::now(), waiting.len(), is_full) {
            continue;
        }
        // The followers can commit without this node, so commits alone do not limit what it has yet to write.
        if !has_turn && disk.is_backlogged() {
            awaits_disk = !waiting.is_empty();
            continue;
        }
        while let Some(next) = waiting.front() {
            let (order, queued) = (next.order, next.queued);
            let is_stale = order.failures != failures.load(Ordering::Acquire);
            let may_overlap =
                waiting_bytes >= OVERLAP_BYTES && in_flight.len() < GROUP_ENTRIES_IN_FLIGHT;
            if let Some(last) = in_flight.back_mut().filter(|_| !is_stale)
                && !(may_overlap && last.is_accepted(&raft).await)
            {
                break;
            }
            let (commands, replies) = take_entry(order, &mut waiting, &mut waiting_bytes);
            if is_stale {
                answer(replies, Err(AppendError::NotLeader));
                continue;
            }
            stages::QUEUE.record(queued.elapsed());
            let produced: usize = commands.iter().map(produced_bytes).sum();
            let expiration_ms = producer_expiration_ms.load(Ordering::Relaxed);
            let payload = Payload(Arc::new(GroupEntry::new(clock(), expiration_ms, commands)));
            let written = propose(&raft, payload, order.epoch, lost.clone()).await;
            in_flight.push_back(Proposal {
                epoch: order.epoch,
                began: Instant::now(),
                produced,
                replies,
                written: maybe_done(written.boxed()),
            });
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

/// Whole requests from the front, up to the size of an entry, at least one, all of one order.
fn take_entry(
    order: AppendOrder,
    waiting: &mut VecDeque<Request>,
    waiting_bytes: &mut usize,
) -> (Vec<Command>, Replies) {
    let mut commands = Vec::new();
    let mut replies = Vec::new();
    let mut bytes = 0;
    while let Some(next) = waiting.front() {
        let full = bytes + next.bytes > GROUP_ENTRY_BYTES
            || commands.len() + next.commands.len() > GROUP_ENTRY_BATCHES;
        if (full && !commands.is_empty()) || next.order != order {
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
    (commands, replies)
}

/// Hands the entry to Raft now, in order, for the leader epoch alone; the returned future waits for its
/// outcome, or until this replica has been without a majority for so long that nobody knows.
async fn propose(
    raft: &Raft,
    payload: Payload,
    epoch: i32,
    mut lost: watch::Receiver<u64>,
) -> impl Future<Output = Written> + Send + 'static {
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
            Ok(Ok(written)) => {
                let term = written.log_id.leader_id.term;
                assert_eq!(term, epoch as u64, "an entry has its caller's leader epoch");
                Ok(written.data)
            }
            Ok(Err(ClientWriteError::ForwardToLeader(_))) => Err(AppendError::NotLeader),
            Ok(Err(_)) => Err(AppendError::Unknown),
            Err(_) => Err(AppendError::Stopped),
        }
    }
}

fn answer(replies: Replies, result: Written) {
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
