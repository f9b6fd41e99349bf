//! openraft's network traits over links to peers.

mod heartbeat;

use std::collections::VecDeque;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use futures_util::{FutureExt, Stream, StreamExt};
use openraft::errors::{
    NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable,
};
use openraft::network::{RPCOption, RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendError, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::{SnapshotOf, VoteOf};
use openraft::{EmptyNode, Instant as _};
use ottla_base::{Backoff, stages};
use ottla_log::StoreError;
use ottla_proto::ids::METADATA_GROUP;
use ottla_proto::limits::{
    HEAL_RETRY_MS, HEARTBEAT_MS, PEER_COMMIT_WAIT_MS, PEER_DIAL_MS, PEER_SESSION_APPENDS,
};
use ottla_proto::peer::{self, AppendReply, Call, call, call_reply};
use tokio::sync::{OwnedSemaphorePermit, mpsc};

use crate::format::wire;
use crate::log::GroupLog;
use crate::log::storage::SnapshotData;
use crate::model::types::{AppendResult, Instant, TypeConfig};
use crate::replication::catch_up::GroupThrottle;
use crate::replication::disk_state::Room;
use crate::replication::lease::Lease;
use crate::replication::snapshot_send::{self, TransferError};
use crate::transport::link::Link;
use crate::transport::peers::{Peer, Peers};
use crate::transport::{Channel, node_of};

type Append = AppendEntriesRequest<TypeConfig>;
type AppendItem = Result<AppendResult, RPCError<TypeConfig>>;

/// Makes the clients of one group on this replica.
pub(crate) struct Network {
    pub log: Arc<GroupLog>,
    pub lease: Arc<Lease>,
    pub room: Arc<Room>,
    pub replica: u64,
    pub peers: Arc<Peers>,
    pub throttle: Arc<GroupThrottle>,
}

impl Network {
    fn client(&self, target: u64, channel: Channel) -> Client {
        Client {
            log: self.log.clone(),
            lease: self.lease.clone(),
            room: self.room.clone(),
            from: self.replica,
            to: target,
            peer: self.peers.get(node_of(target)),
            throttle: self.throttle.clone(),
            channel,
            unanswered: None,
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Client;

    async fn new_client(&mut self, target: u64, _node: &EmptyNode) -> Client {
        self.client(target, Channel::Replication)
    }

    async fn new_heartbeat_client(&mut self, target: u64, _node: &EmptyNode) -> Client {
        // Rejections from an earlier term must not delay this leader's first entries.
        self.room.clear_rejections(target);
        self.client(target, Channel::Control)
    }

    async fn new_snapshot_client(&mut self, target: u64, _node: &EmptyNode) -> Client {
        self.client(target, Channel::Snapshot)
    }
}

/// One replica of the group, as another one reaches it.
pub(crate) struct Client {
    pub log: Arc<GroupLog>,
    lease: Arc<Lease>,
    room: Arc<Room>,
    pub from: u64,
    pub to: u64,
    pub peer: Arc<Peer>,
    pub throttle: Arc<GroupThrottle>,
    channel: Channel,
    unanswered: Option<heartbeat::Heartbeat>,
}

fn unreachable(why: impl ToString) -> Unreachable<TypeConfig> {
    Unreachable::from_string(why)
}

/// Why a replica gets no entries that could.
const SPARED: &str = "replication is paused: the replica is not running, or its disk is full";

/// How often the pause between failed snapshot transfers doubles. openraft does not reset it when the follower returns,
/// so it must stay below a second.
const SNAPSHOT_BACKOFF_DOUBLINGS: u32 = 2;

impl Client {
    fn timed_out(&self, action: RPCTypes, timeout: Duration) -> Timeout<TypeConfig> {
        Timeout {
            action,
            id: self.from,
            target: self.to,
            timeout,
        }
    }

    /// Asks and waits for the answer, for as long as openraft gives it.
    async fn call(
        &self,
        kind: call::Kind,
        action: RPCTypes,
        option: &RPCOption,
    ) -> Result<call_reply::Result, RPCError<TypeConfig>> {
        let call = Call {
            id: 0,
            group: self.log.id.0,
            from: self.from,
            to: self.to,
            kind: Some(kind),
        };
        let asked = async {
            let link = self.peer.link(Channel::Control).await;
            link.call(call).await.map_err(unreachable)
        };
        let reply = tokio::time::timeout(option.soft_ttl(), asked).await;
        let reply = reply.map_err(|_| self.timed_out(action, option.soft_ttl()))??;
        match reply.result {
            Some(call_reply::Result::Failed(why)) => Err(unreachable(why).into()),
            Some(result) => Ok(result),
            None => Err(unreachable("the response has no result").into()),
        }
    }

    async fn ask_vote(
        &self,
        kind: call::Kind,
        option: &RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        if !self.log.history.may_elect(self.log.log_state().1) {
            return Err(unreachable("this replica lacks entries that it acknowledged").into());
        }
        match self.call(kind, RPCTypes::Vote, option).await? {
            call_reply::Result::Vote(reply) => {
                wire::vote_reply(&reply).map_err(|e| unreachable(e).into())
            }
            _ => Err(unreachable("unexpected response to a vote request").into()),
        }
    }

    async fn session<S>(&self, input: S) -> Result<Session<S>, RPCError<TypeConfig>> {
        let link = self.peer.link(self.channel).await;
        let (id, replies) = link.open_session().map_err(unreachable)?;
        Ok(Session {
            log: self.log.clone(),
            lease: self.lease.clone(),
            room: self.room.clone(),
            open: Some(OpenSession { link, id }),
            from: self.from,
            to: self.to,
            peer: self.peer.clone(),
            single: self.channel == Channel::Control,
            input: Some(input),
            held: None,
            waiting: None,
            sent: VecDeque::new(),
            next: 0,
            replies,
        })
    }
}

/// Tells the other side when the session ends, whyever.
struct OpenSession {
    link: Arc<Link>,
    id: u64,
}

impl Drop for OpenSession {
    fn drop(&mut self) {
        self.link.end_session(self.id);
    }
}

/// Appends on their way to one follower, and their answers in order.
struct Session<S> {
    log: Arc<GroupLog>,
    lease: Arc<Lease>,
    room: Arc<Room>,
    open: Option<OpenSession>,
    from: u64,
    to: u64,
    peer: Arc<Peer>,
    single: bool,
    input: Option<S>,
    /// Only says what is committed: the next append will say it, too, and its answer answers both. It goes by itself at
    /// the time.
    held: Option<(Append, tokio::time::Instant)>,
    /// Taken from the input, and waits for permits.
    waiting: Option<(Append, usize)>,
    sent: VecDeque<Sent>,
    next: u64,
    replies: mpsc::UnboundedReceiver<AppendReply>,
}

/// An append that is not answered yet.
struct Sent {
    sequence: u64,
    term: u64,
    at: Instant,
    has_entries: bool,
    _room: OwnedSemaphorePermit,
}

enum Step {
    Reply(Option<AppendReply>),
    Input(Option<Append>),
    Permit(OwnedSemaphorePermit),
    /// What is held has waited long enough.
    Release,
}

impl<S: Stream<Item = Append> + Send + Unpin> Session<S> {
    /// The next answer; sends what the input gives meanwhile. `None` after the last.
    async fn next(&mut self) -> Option<AppendItem> {
        loop {
            let has_more = self.input.is_some() || self.held.is_some() || self.waiting.is_some();
            if (!has_more && self.sent.is_empty()) || self.open.is_none() {
                return None;
            }
            let room = self.sent.len() < PEER_SESSION_APPENDS;
            // The input may be reading the log. If it is not polled again, it blocks openraft's next purge.
            let has_spare_room = self.sent.len() + 1 < PEER_SESSION_APPENDS;
            let bytes = self.waiting.as_ref().map(|(_, bytes)| *bytes as u32);
            let permits = self.peer.permits.clone();
            let step = tokio::select! {
                biased;
                reply = self.replies.recv() => Step::Reply(reply),
                permit = permits.acquire_many_owned(bytes.unwrap_or(0)), if bytes.is_some() => {
                    Step::Permit(permit.expect("the semaphore is never closed"))
                }
                request = next_of(&mut self.input), if bytes.is_none() && room && self.input.is_some() => {
                    Step::Input(request)
                }
                () = until(&self.held), if bytes.is_none() && has_spare_room => Step::Release,
            };
            match step {
                Step::Reply(reply) => {
                    if let Some(item) = self.reply(reply) {
                        return Some(item);
                    }
                }
                Step::Input(None) => {
                    self.input = None;
                    self.release();
                }
                Step::Input(Some(_)) if !self.single && self.room.spares(self.to) => {
                    self.open = None;
                    return Some(Err(unreachable(SPARED).into()));
                }
                Step::Input(Some(request)) if self.is_superseded(&request) => {
                    (self.input, self.held) = (None, None);
                    self.take(request);
                }
                Step::Input(Some(request)) if self.may_wait(&request) => {
                    let wait = Duration::from_millis(PEER_COMMIT_WAIT_MS);
                    let until = self.held.as_ref().map(|(_, until)| *until);
                    let until = until.unwrap_or_else(|| tokio::time::Instant::now() + wait);
                    self.held = Some((request, until));
                }
                Step::Input(Some(request)) => {
                    self.held = None;
                    self.take(request);
                }
                Step::Permit(permit) => self.send(permit),
                Step::Release => self.release(),
            }
        }
    }

    /// Whether openraft is streaming from a position that it has since purged. It does so after it has reset the
    /// progress of a follower whose log got shorter. Such a stream yields empty appends for ever, and the follower accepts
    /// them once it has a snapshot. openraft starts the next stream only when this session ends.
    fn is_superseded(&self, request: &Append) -> bool {
        request.entries.is_empty() && request.prev_log_id < self.log.log_state().0
    }

    /// Whether an append may be left out if another one follows. All nodes wait for word of metadata, and openraft waits for
    /// the answer to a session's first append.
    fn may_wait(&self, request: &Append) -> bool {
        request.entries.is_empty() && self.next > 0 && !self.single && self.log.id != METADATA_GROUP
    }

    fn release(&mut self) {
        if let Some((request, _)) = self.held.take() {
            self.take(request);
        }
    }

    fn take(&mut self, request: Append) {
        // What carries nothing waits for nobody's data: it is what keeps a leader its leadership.
        let bytes = match request.entries.is_empty() {
            true => 0,
            false => wire::append_bytes(&request).min(self.peer.in_flight_bytes),
        };
        self.waiting = Some((request, bytes));
    }

    fn send(&mut self, permit: OwnedSemaphorePermit) {
        let (Some((request, bytes)), Some(open)) = (self.waiting.take(), &self.open) else {
            return;
        };
        let term = request.vote.leader_id().term;
        // Later appends of a session continue the first.
        let is_first = self.next == 0 && !self.single;
        let previous = request.prev_log_id.filter(|_| is_first);
        let acknowledged = (self.next == 0).then(|| self.log.history.acknowledged(self.to, term));
        let append = peer::Append {
            previous_time_ms: previous.and_then(|id| self.log.entry_time_ms(id)),
            acknowledged: wire::put_last(acknowledged.flatten().as_ref()),
            group: self.log.id.0,
            from: self.from,
            to: self.to,
            session: open.id,
            sequence: self.next,
            single: self.single,
            ..wire::put_append(&request)
        };
        self.sent.push_back(Sent {
            sequence: self.next,
            term,
            at: Instant::now(),
            has_entries: !request.entries.is_empty(),
            _room: permit,
        });
        self.next += 1;
        open.link.append(append, bytes);
    }

    fn reply(&mut self, reply: Option<AppendReply>) -> Option<AppendItem> {
        let Some(reply) = reply else {
            self.open = None;
            let error = NetworkError::from_string("the connection was closed");
            return Some(Err(error.into()));
        };
        self.peer.note_shortage(reply.shortage);
        if let Some(peer::append_reply::Result::Lacks(index)) = &reply.result {
            self.log.note_unreadable(*index);
        }
        let result = match wire::append_result(reply.result) {
            Ok(result) => result,
            // The session is over, and this may have overtaken answers that are still to come.
            Err(why) => {
                if self.single {
                    self.room.note_rejected_heartbeat(self.to);
                }
                self.open = None;
                return Some(Err(unreachable(why).into()));
            }
        };
        if self.single {
            self.room.clear_rejections(self.to);
        }
        // A repeated answer has had its effect.
        let is_next = |sent: &&Sent| sent.sequence == reply.sequence;
        self.sent.front().filter(is_next)?;
        let sent = self.sent.pop_front()?;
        if sent.has_entries {
            stages::REPLICATE.record(sent.at.elapsed());
        }
        if !matches!(result, Err(AppendError::HigherVote(_))) {
            self.lease.heard(self.to, sent.term, sent.at);
        }
        match result {
            Ok(Some(entry)) => self
                .log
                .history
                .note_acknowledged(self.to, sent.term, entry),
            Ok(None) => {}
            Err(_) => self.open = None,
        }
        Some(Ok(result))
    }
}

/// Until what is held has to go; for ever, if nothing is.
async fn until(held: &Option<(Append, tokio::time::Instant)>) {
    match held {
        Some((_, until)) => tokio::time::sleep_until(*until).await,
        None => std::future::pending().await,
    }
}

async fn next_of<S: Stream<Item = Append> + Unpin>(input: &mut Option<S>) -> Option<Append> {
    input.as_mut()?.next().await
}

impl RaftNetworkV2<TypeConfig> for Client {
    type SnapshotData = SnapshotData;

    async fn append_entries(&mut self, rpc: Append, option: RPCOption) -> AppendItem {
        let input = futures_util::stream::iter([rpc]);
        match self.stream_append(input, option).await?.next().await {
            Some(result) => result,
            None => Err(unreachable("the session ended without a response").into()),
        }
    }

    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, AppendItem>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = Append> + Send + Unpin + 'static,
    {
        Box::pin(async move {
            if self.channel == Channel::Control {
                // openraft sends no further heartbeat until this one has ended.
                let answer = self.heartbeat(input.next().await, &option);
                let answer = tokio::time::timeout(option.hard_ttl(), answer).await;
                let answer = answer
                    .map_err(|_| self.timed_out(RPCTypes::AppendEntries, option.hard_ttl()))??;
                return Ok(futures_util::stream::iter(answer).boxed());
            }
            // To openraft a follower that is spared is one that can't be reached. Waiting for it would keep the log
            // from being purged. Heartbeats go on, and bring word of its disk.
            let room = self.room.open_to(self.to);
            let pause = Duration::from_millis(HEARTBEAT_MS);
            let open = tokio::time::timeout(pause, room).await;
            open.map_err(|_| unreachable(SPARED))?;
            // openraft does not purge the log while it waits here.
            let wait = Duration::from_millis(PEER_DIAL_MS);
            let (throttle, to) = (self.throttle.clone(), self.to);
            let input = input.then(move |append: Append| {
                let throttle = throttle.clone();
                async move {
                    throttle.pass_entries(to, &append.entries).await;
                    append
                }
            });
            let input = Box::pin(input);
            let opened = tokio::time::timeout(wait, self.session(input)).await;
            let session = opened.map_err(|_| unreachable("timed out connecting"))??;
            let answers = futures_util::stream::unfold(session, |mut session| async move {
                let item = session.next().await?;
                Some((item, session))
            });
            Ok(Box::pin(answers) as BoxStream<'s, AppendItem>)
        })
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let kind = call::Kind::Vote(wire::put_vote_request(&rpc));
        self.ask_vote(kind, &option).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let kind = call::Kind::PreVote(wire::put_vote_request(&rpc));
        self.ask_vote(kind, &option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<TypeConfig>,
        _snapshot: SnapshotOf<TypeConfig, Self::SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let send = async {
            if self.peer.link(Channel::Control).now_or_never().is_none() {
                self.peer.link(Channel::Control).await;
                // openraft retries with the current position of the log.
                let why = "the peer was unreachable and has returned".to_owned();
                return Err(TransferError::Refused(why));
            }
            if self.room.spares(self.to) {
                self.room.open_to(self.to).await;
                // Of today, by the next try.
                return Err(TransferError::Refused(SPARED.to_owned()));
            }
            let sent = snapshot_send::send(self, vote).await;
            if let Err(TransferError::Store(
                error @ (StoreError::Healing(_) | StoreError::Damaged { .. }),
            )) = &sent
            {
                tracing::warn!(%error, group = %self.log.id, to = self.to, "cannot send a snapshot until an intact replica has repaired this one");
                tokio::time::sleep(Duration::from_millis(HEAL_RETRY_MS)).await;
            }
            sent
        };
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            sent = send => match sent {
                Ok(vote) => {
                    metrics::counter!("ottla_raft_snapshots_sent_total").increment(1);
                    Ok(SnapshotResponse::new(vote))
                }
                Err(error) => {
                    tracing::info!(%error, group = %self.log.id, to = self.to, "failed to send a snapshot");
                    Err(unreachable(error).into())
                }
            },
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let kind = call::Kind::TransferLeader(wire::put_transfer(&request));
        // What it refuses is told by its vote staying away.
        self.call(kind, RPCTypes::TransferLeader, &option).await?;
        Ok(Ok(()))
    }

    fn backoff(&self) -> Option<openraft::network::Backoff> {
        let pause = Duration::from_millis(HEARTBEAT_MS);
        let doublings = match self.channel {
            Channel::Snapshot => SNAPSHOT_BACKOFF_DOUBLINGS,
            _ => 0,
        };
        let mut backoff = Backoff::new(pause, pause * (1 << doublings));
        let pauses = std::iter::repeat_with(move || backoff.next_exact_delay());
        Some(openraft::network::Backoff::new(pauses))
    }
}

#[cfg(test)]
mod tests;
