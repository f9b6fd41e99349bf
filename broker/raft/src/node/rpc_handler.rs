//! The answering end of a connection from another node.
//!
//! Appends of one session go to its group in their order; sessions do not wait for each other. Calls
//! are answered as they finish. What is read but not answered is bounded in bytes and in number.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt;
use openraft::raft::AppendEntriesRequest;
use ottla_log::Store;
use ottla_proto::ids::{GroupId, NodeId};
use ottla_proto::limits::{
    DISK_UNRESPONSIVE_MS, PEER_CALLS, PEER_FRAME_BYTES, PEER_SESSIONS, PEER_SESSIONS_LIMIT,
    PEER_SILENCE_MS,
};
use ottla_proto::peer::{
    Append, AppendReply, Call, CallReply, Frame, TransferLeader, VoteRequest, append_reply, call,
    call_reply,
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Instant, timeout};

use crate::disk::report::Report;
use crate::format::wire;
use crate::group::Group;
use crate::group::directory::Directory;
use crate::log::lock;
use crate::model::types::{self, AppendResult, LogId, TypeConfig};
use crate::node::{heartbeat, snapshot_receive};
use crate::transport::peers::Peers;
use crate::transport::shortage::Shortage;
use crate::transport::{Channel, Connection};

enum Answer {
    Append(AppendReply),
    Call(CallReply),
    Pong(u64),
}

type Answers = mpsc::UnboundedSender<Answer>;
/// An append's sequence, the append, the entry of it that this replica lacks, and its place.
type Request = (
    u64,
    AppendEntriesRequest<TypeConfig>,
    Option<u64>,
    OwnedSemaphorePermit,
);

/// What answers on this node.
pub(crate) struct Here {
    pub directory: Arc<Directory>,
    pub store: Arc<dyn Store>,
    pub peers: Arc<Peers>,
}

/// Serves a connection until it ends.
pub(crate) async fn serve(here: Here, node: NodeId, channel: Channel, connection: Connection) {
    let disk = here.peers.disk.clone();
    if channel == Channel::Snapshot {
        if disk.is_offline() {
            return;
        }
        return snapshot_receive::receive(here.directory, node, connection).await;
    }
    let Connection {
        sender,
        mut receiver,
    } = connection;
    let (answers, waiting) = mpsc::unbounded_channel();
    let writer = tokio::spawn(write(here.store, waiting, sender));
    let mut server = Server {
        directory: here.directory,
        node,
        sessions: BTreeMap::new(),
        bytes: Arc::new(Semaphore::new(here.peers.in_flight_bytes)),
        peers: here.peers,
        calls: Arc::new(Semaphore::new(PEER_CALLS)),
        answers,
    };
    while let Some(frame) = receiver.recv().await {
        if writer.is_finished() {
            break;
        }
        // The leader gives up a link that is silent for longer.
        let silence = Duration::from_millis(PEER_SILENCE_MS);
        if channel == Channel::Replication && timeout(silence, disk.room()).await.is_err() {
            break;
        }
        server.frame(frame).await;
    }
    // Sessions end with their queues; what they had begun goes on in the group.
    writer.abort();
}

/// Sends what has been answered, as much at a time as there is, and how short of disk space this node is.
async fn write(
    store: Arc<dyn Store>,
    mut waiting: mpsc::UnboundedReceiver<Answer>,
    sender: mpsc::Sender<Frame>,
) {
    while let Some(first) = waiting.recv().await {
        // One sync completes the appends of several groups.
        tokio::task::yield_now().await;
        let mut frame = Frame::default();
        let mut next = Some(first);
        let mut count = 0;
        let shortage = Shortage::of(&*store) as u32;
        while let Some(answer) = next {
            match answer {
                Answer::Append(reply) => {
                    frame.append_replies.push(AppendReply { shortage, ..reply });
                }
                Answer::Call(reply) => frame.call_replies.push(reply),
                Answer::Pong(id) => frame.pong = id,
            }
            count += 1;
            next = match count < PEER_FRAME_BYTES / 256 {
                true => waiting.try_recv().ok(),
                false => None,
            };
        }
        if sender.send(frame).await.is_err() {
            return;
        }
    }
}

fn answer_to(session: u64, sequence: u64, result: append_reply::Result) -> AppendReply {
    AppendReply {
        session,
        sequence,
        result: Some(result),
        shortage: 0,
    }
}

struct Server {
    directory: Arc<Directory>,
    node: NodeId,
    sessions: BTreeMap<u64, mpsc::UnboundedSender<Request>>,
    bytes: Arc<Semaphore>,
    peers: Arc<Peers>,
    calls: Arc<Semaphore>,
    answers: Answers,
}

impl Server {
    /// The group here that a message is for. Nobody speaks for another node's replica.
    fn group(&self, id: u32, from: u64, to: u64) -> Result<Arc<Group>, String> {
        let disk = &self.peers.disk;
        if disk.is_offline() || disk.stall() >= Duration::from_millis(DISK_UNRESPONSIVE_MS) {
            return Err("this node's disk has failed or stalls".to_owned());
        }
        self.directory.asked(self.node, GroupId(id), from, to)
    }

    async fn frame(&mut self, frame: Frame) {
        if frame.ping != 0 {
            let _ = self.answers.send(Answer::Pong(frame.ping));
        }
        if let Some(report) = Report::from_ping(frame.ping) {
            self.peers.note_disk(self.node, report);
        }
        for call in frame.calls {
            self.call(call).await;
        }
        for append in frame.appends {
            self.append(append).await;
        }
        for session in frame.ended_sessions {
            self.sessions.remove(&session);
        }
    }

    async fn append(&mut self, append: Append) {
        let (session, sequence, single) = (append.session, append.sequence, append.single);
        let failed = |why: String| answer_to(session, sequence, append_reply::Result::Failed(why));
        // An append of a session that failed before: its failure has been told.
        if sequence > 0 && !self.sessions.contains_key(&session) {
            return;
        }
        let group = match self.group(append.group, append.from, append.to) {
            Ok(group) => group,
            Err(why) => {
                self.sessions.remove(&session);
                return drop(self.answers.send(Answer::Append(failed(why))));
            }
        };
        let previous_time_ms = append.previous_time_ms;
        let acknowledged = append.acknowledged.as_ref().map(wire::log_id);
        let mut request = match wire::append(append) {
            Ok(request) => request,
            Err(error) => {
                self.sessions.remove(&session);
                tracing::warn!(%error, node = self.node, group = %group.id, "rejected Raft entries from a peer");
                return drop(self.answers.send(Answer::Append(failed(error.to_string()))));
            }
        };
        if let Err(why) = group.log.check_append(&request, previous_time_ms) {
            self.sessions.remove(&session);
            let why = self.directory.stop_diverged(&group, self.node, &why);
            return drop(self.answers.send(Answer::Append(failed(why))));
        }
        if let Some(acknowledged) = acknowledged {
            check_reversion(&group, &request, acknowledged);
        }
        for report in self.peers.deletions.reports(&request.entries) {
            let _ = self.answers.send(Answer::Append(report));
        }
        let lacks = lacking(&group, &request);
        if let Some(index) = lacks {
            if follows_on(&group, &request) {
                self.sessions.remove(&session);
                let reply = answer_to(session, sequence, append_reply::Result::Lacks(index));
                return drop(self.answers.send(Answer::Append(reply)));
            }
            // What comes before may be on its way, or the leader looks for the end of this replica's log. Without the
            // entries raft tells which.
            request.entries.clear();
        }
        // What is sent is taken: the leader knows why (`group/disk_pressure.rs`). But it is to know early.
        if !single {
            let _ = group.log.store().admit(wire::append_bytes(&request));
        }
        let bytes = wire::append_bytes(&request).min(self.peers.in_flight_bytes) as u32;
        let permit = self.bytes.clone().acquire_many_owned(bytes).await;
        let permit = permit.expect("the semaphore is never closed");
        if single {
            let answers = self.answers.clone();
            let append = single_append(group, session, (request, lacks), permit, answers);
            tokio::spawn(append);
            return;
        }
        if sequence == 0 {
            if self.sessions.len() >= PEER_SESSIONS {
                PEER_SESSIONS_LIMIT.reached(format_args!(
                    "Raft group {} is not replicated because node {} already has {PEER_SESSIONS} replication sessions",
                    group.id, self.node
                ));
                let why = "too many sessions on one connection".to_owned();
                return drop(self.answers.send(Answer::Append(failed(why))));
            }
            let (queue, requests) = mpsc::unbounded_channel();
            self.sessions.insert(session, queue);
            let run = run_session(group, session, requests, self.answers.clone());
            tokio::spawn(types::seeded(session, run));
        }
        if let Some(queue) = self.sessions.get(&session) {
            // A session that has ended by itself has said why.
            let _ = queue.send((sequence, request, lacks, permit));
        }
    }

    async fn call(&mut self, call: Call) {
        let permit = self.calls.clone().acquire_owned().await;
        let permit = permit.expect("the semaphore is never closed");
        let group = self.group(call.group, call.from, call.to);
        let answers = self.answers.clone();
        tokio::spawn(async move {
            let id = call.id;
            let result = match group {
                Ok(group) => answer(&group, call).await,
                Err(why) => call_reply::Result::Failed(why),
            };
            let result = Some(result);
            let _ = answers.send(Answer::Call(CallReply { id, result }));
            drop(permit);
        });
    }
}

/// Notices that this voter has lost an entry that it acknowledged to the current leader.
fn check_reversion(group: &Group, request: &AppendEntriesRequest<TypeConfig>, acknowledged: LogId) {
    let Some(last) = group.log.log_state().1.filter(|last| *last < acknowledged) else {
        return;
    };
    let is_current = request.vote.leader_id().term >= group.role().1;
    if is_current
        && group.members().0.contains(&group.replica)
        && group.log.history.note_forgotten(acknowledged)
    {
        metrics::counter!("ottla_raft_log_reversions_total").increment(1);
        tracing::error!(
            group = %group.id, acknowledged = acknowledged.index, last = last.index,
            "this replica has lost entries that it acknowledged, and is fetching them again. Its volume was \
             restored from an old copy or does not honour fsync; see docs/operate/recover.md"
        );
    }
}

/// The first entry that came without data and is not in this replica's log. For a replica that has nothing at
/// all that is the group's first one: it is to begin with a snapshot, whose membership is of today. In the log
/// it would come by memberships that are over, perhaps one in which it was the only voter, and act on them.
fn lacking(group: &Group, request: &AppendEntriesRequest<TypeConfig>) -> Option<u64> {
    if request.prev_log_id.is_none() && group.log.is_empty() {
        return request.entries.first().map(|entry| entry.log_id.index);
    }
    let mut without = request.entries.iter().filter(|e| wire::is_without_data(e));
    let lacks = without.find(|e| !group.log.has(e.log_id).unwrap_or(false));
    lacks.map(|entry| entry.log_id.index)
}

/// Whether this replica's log has what comes before the entries.
fn follows_on(group: &Group, request: &AppendEntriesRequest<TypeConfig>) -> bool {
    let previous = request.prev_log_id;
    previous.is_none_or(|id| group.log.has(id).unwrap_or(false))
}

async fn single_append(
    group: Arc<Group>,
    session: u64,
    (request, lacks): (AppendEntriesRequest<TypeConfig>, Option<u64>),
    permit: OwnedSemaphorePermit,
    answers: Answers,
) {
    let result = match heartbeat::answer(&group, request).await {
        Ok(result) => {
            *lock(&group.heartbeat_at) = result.is_ok().then(Instant::now);
            result_of(result, lacks)
        }
        Err(why) => append_reply::Result::Failed(why),
    };
    let _ = answers.send(Answer::Append(answer_to(session, 0, result)));
    drop(permit);
}

/// What a leader is told. Entries that were left out because this replica `lacks` one of them are not accepted, though
/// raft has accepted what is left of the append: what comes before them is here.
fn result_of(result: AppendResult, lacks: Option<u64>) -> append_reply::Result {
    match (result, lacks) {
        (Ok(_), Some(index)) => append_reply::Result::Lacks(index),
        (result, _) => wire::put_append_result(result),
    }
}

/// Hands a session's appends to the group in order, and answers each.
async fn run_session(
    group: Arc<Group>,
    session: u64,
    requests: mpsc::UnboundedReceiver<Request>,
    answers: Answers,
) {
    let handed = Arc::new(Mutex::new(VecDeque::new()));
    let hand = handed.clone();
    let input = futures_util::stream::unfold(requests, |mut requests| async {
        let request = requests.recv().await?;
        Some((request, requests))
    });
    let input = input.map(move |(sequence, request, lacks, permit): Request| {
        let mut handed = hand
            .lock()
            .expect("no code panics while it holds the queue");
        handed.push_back((sequence, lacks, permit));
        request
    });
    let mut results = Box::pin(group.raft.stream_append(input));
    while let Some(result) = results.next().await {
        let next = handed
            .lock()
            .expect("no code panics while it holds the queue")
            .pop_front();
        let Some((sequence, lacks, permit)) = next else {
            break;
        };
        let result = match result {
            Ok(result) => result_of(result, lacks),
            Err(fatal) => append_reply::Result::Failed(fatal.to_string()),
        };
        let _ = answers.send(Answer::Append(answer_to(session, sequence, result)));
        drop(permit);
    }
    // Who ended it does not listen any more. Else the replica has stopped, perhaps with appends that it never saw.
    let over = append_reply::Result::Failed("the replica has stopped".to_owned());
    let _ = answers.send(Answer::Append(answer_to(session, 0, over)));
}

async fn answer(group: &Group, call: Call) -> call_reply::Result {
    let answered = match call.kind {
        Some(call::Kind::Vote(request)) => vote(group, &request, false).await,
        Some(call::Kind::PreVote(request)) => vote(group, &request, true).await,
        Some(call::Kind::TransferLeader(request)) => transfer(group, &request).await,
        Some(call::Kind::LogStarts(asked)) => {
            Ok(call_reply::Result::LogStarts(group.log_starts(&asked)))
        }
        Some(call::Kind::Removed(at)) => {
            group.note_removed(wire::log_id(&at));
            Ok(call_reply::Result::Done(String::new()))
        }
        None => Err("this release does not support the request type".to_owned()),
    };
    answered.unwrap_or_else(call_reply::Result::Failed)
}

async fn vote(
    group: &Group,
    request: &VoteRequest,
    pre_vote: bool,
) -> Result<call_reply::Result, String> {
    let is_transfer = request.leadership_transfer;
    let mut request = wire::vote_request(request).map_err(|e| e.to_string())?;
    if is_transfer {
        group.override_lease(&mut request).await;
    } else {
        // A lease that this replica granted before it started belongs to the holder of its vote, who gives it up by campaigning.
        let holder = group.log.vote().map(|vote| vote.leader_id().voted_for);
        if Instant::now() < group.votes_from && holder != Some(request.vote.leader_id().voted_for) {
            return Err(
                "vote rejected: this replica has just started and may still be bound by a leader lease".to_owned(),
            );
        }
        if group.has_promised().await {
            return Err("vote rejected: the current leader's lease has not expired".to_owned());
        }
    }
    // It may have had a log and have acknowledged what the candidate lacks: who leaves a group deletes its rows.
    if group.log.is_empty() {
        return Err(
            "vote rejected: this replica's log is empty and may have held entries that the candidate lacks".to_owned(),
        );
    }
    if !group.log.history.may_elect(request.last_log_id) {
        return Err(
            "vote rejected: the candidate lacks entries that this replica acknowledged".to_owned(),
        );
    }
    let reply = match pre_vote {
        true => group.raft.pre_vote(request).await,
        false => group.raft.vote(request).await,
    };
    let reply = reply.map_err(|e| e.to_string())?;
    if pre_vote && reply.vote_granted && group.slow_election.is_in_progress() {
        return Err("vote rejected: the last election is waiting for slow disks".to_owned());
    }
    Ok(call_reply::Result::Vote(wire::put_vote_reply(&reply)))
}

async fn transfer(group: &Group, request: &TransferLeader) -> Result<call_reply::Result, String> {
    let request = wire::transfer(request).map_err(|e| e.to_string())?;
    let term = request.from_leader().leader_id().term;
    if *request.to_node_id() == group.replica {
        group.log.invited.store(term, Ordering::Release);
    }
    group.freed_term.fetch_max(term, Ordering::AcqRel);
    let answer = group.raft.handle_transfer_leader(request).await;
    let refused = answer.map_err(|e| e.to_string())?.err();
    let why = refused.map(|why| why.to_string()).unwrap_or_default();
    Ok(call_reply::Result::Done(why))
}
