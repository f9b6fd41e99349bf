//! The task that owns one shard.
//!
//! Commands that have queued are handled together and share a batch. Appends are pipelined: the
//! loop goes on while they are being replicated, and [`Replies`] keeps back what depends on them.
//! Whatever goes wrong ends in [`Serving::fail`]: everyone who waits is told to retry, and the shard
//! is loaded again if this broker still leads.
//!
//! The loop waits for reads of evicted rows, one page at most, but goes on while rows are written.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{BoxFuture, OptionFuture};
use futures_util::stream::FuturesOrdered;
use ottla_client::Backoff;
use ottla_coordinator::Token;
use ottla_proto::limits::{
    COORDINATOR_APPENDS_IN_FLIGHT, COORDINATOR_BATCH_BYTES, COORDINATOR_COMMANDS_PER_BATCH,
    COORDINATOR_QUEUE, COORDINATOR_RELOAD_WAIT_MS, GROUP_WATCH_MS,
};
use ottla_raft::{AppendError, AppendOrder, Outcome};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::{Instant, sleep, sleep_until};

use super::batches::{Append, Batches};
use super::bounds::{Bounds, Part};
use super::cached::{Cached, Eviction, RowError};
use super::clocks::Clocks;
use super::load::load;
use super::replies::Replies;
use super::rows::RowTable;
use super::{CoordinatorError, Decision, Shard};
use crate::partitions::topics::Replica;

const RELOAD_WAIT_MAX: Duration = Duration::from_secs(4);

pub type Answer<S> = Result<<S as Shard>::Response, CoordinatorError>;

pub struct Request<S: Shard> {
    pub command: S::Command,
    pub reply: oneshot::Sender<Answer<S>>,
}

impl<S: Shard> Request<S> {
    fn refuse(self, error: CoordinatorError) {
        // The client may be gone.
        let _ = self.reply.send(Err(error));
    }
}

/// How a phase of the task ended.
enum End {
    /// Nobody can send commands any longer.
    Stopped,
    /// Load again, if this broker leads.
    Again,
    /// The same after a pause.
    Later,
}

pub struct Task<S: Shard> {
    pub name: String,
    pub replica: Replica,
    pub config: S::Config,
    pub clocks: Clocks,
    pub loads: Arc<Semaphore>,
    pub bounds: Arc<Bounds<S::Usage>>,
    pub table: Arc<RowTable>,
    pub requests: mpsc::Receiver<Request<S>>,
}

impl<S: Shard> Task<S> {
    /// Loads and serves for as long as this broker leads the partition. Commands that are left are
    /// dropped, which tells their senders.
    pub async fn run(mut self) {
        let first = Duration::from_millis(COORDINATOR_RELOAD_WAIT_MS);
        let mut backoff = Backoff::new(first, RELOAD_WAIT_MAX);
        while let Ok(epoch) = self.replica.lead(-1) {
            let end = match self.load(epoch).await {
                Ok((shard, deferred)) => {
                    backoff.reset();
                    Serving::new(&self, epoch, shard)
                        .run(&mut self.requests, deferred)
                        .await
                }
                Err(end) => end,
            };
            let end = match end {
                End::Later => self.pause(backoff.next_delay()).await,
                end => end,
            };
            if matches!(end, End::Stopped) {
                break;
            }
        }
    }

    /// The loaded shard and the commands that waited for it. Others are refused meanwhile.
    async fn load(&mut self, epoch: i32) -> Result<(Cached<S>, Vec<Request<S>>), End> {
        if self.has_undecided_records() {
            return Err(End::Later);
        }
        let started = Instant::now();
        let mut deferred = Vec::new();
        let shard = S::new(self.name.clone(), epoch, self.config.clone());
        let mut loading = Box::pin(load(
            self.replica.clone(),
            Cached::new(shard, self.table.create(), Part::new(self.bounds.clone())),
            self.clocks.clone(),
            self.loads.clone(),
        ));
        let loaded = loop {
            tokio::select! {
                // An empty partition is loaded at once, and nobody is refused.
                biased;
                loaded = &mut loading => break loaded,
                request = self.requests.recv() => match request {
                    None => return Err(End::Stopped),
                    Some(r) if S::waits_for_load(&r.command) && deferred.len() < COORDINATOR_QUEUE => deferred.push(r),
                    Some(r) => r.refuse(CoordinatorError::LoadInProgress),
                },
            }
        };
        match loaded {
            Ok((shard, loaded)) => {
                if loaded.records > 0 {
                    let (records, unreadable) = (loaded.records, loaded.unreadable);
                    let took_ms = started.elapsed().as_millis() as u64;
                    tracing::info!(
                        partition = self.name,
                        records,
                        unreadable,
                        took_ms,
                        "loaded coordinator state"
                    );
                }
                Ok((shard, deferred))
            }
            Err(error) => {
                tracing::error!(partition = self.name, %error, "failed to load coordinator state; retrying");
                for request in deferred {
                    request.refuse(CoordinatorError::NotAvailable);
                }
                Err(End::Later)
            }
        }
    }

    /// Records whose outcome was unknown can still be committed in the same leader epoch, and a load would miss them.
    /// A sole replica has such records only after a storage failure, and must still serve what is committed.
    fn has_undecided_records(&self) -> bool {
        let Replica {
            group, partition, ..
        } = &self.replica;
        partition.log_end_offset() > partition.bounds().high_watermark
            && group.members().0.len() > 1
    }

    /// Refuses commands for a while.
    async fn pause(&mut self, delay: Duration) -> End {
        let until = Instant::now() + delay;
        loop {
            tokio::select! {
                () = sleep_until(until) => return End::Again,
                request = self.requests.recv() => match request {
                    None => return End::Stopped,
                    Some(request) => request.refuse(CoordinatorError::NotAvailable),
                },
            }
        }
    }
}

/// A loaded shard at work, in one leader epoch.
struct Serving<S: Shard> {
    name: String,
    replica: Replica,
    clocks: Clocks,
    /// The partition's leader epoch.
    epoch: i32,
    /// Of the appends in flight, each of which builds on those before it. It has the group's term in `epoch`.
    order: AppendOrder,
    cached: Cached<S>,
    eviction: Option<Eviction>,
    next_token: Token,
    /// Who gets the reply to a token; also those whose reply is held back.
    senders: HashMap<Token, oneshot::Sender<Answer<S>>>,
    /// Commands that have come. They are handled only once it is seen, after they came, that this broker still leads:
    /// between the two the process may have been paused, and others may have served the group.
    queued: VecDeque<Request<S>>,
    replies: Replies<(Token, S::Response)>,
    /// In the order of the log.
    appends: FuturesOrdered<BoxFuture<'static, Result<Vec<Outcome>, AppendError>>>,
}

impl<S: Shard> Serving<S> {
    fn new(task: &Task<S>, epoch: i32, cached: Cached<S>) -> Self {
        // Under a term that it is not, nothing is appended.
        let term = epoch - task.replica.epoch_base().unwrap_or(0);
        Serving {
            name: task.name.clone(),
            replica: task.replica.clone(),
            clocks: task.clocks.clone(),
            epoch,
            order: task.replica.group.append_order(term),
            cached,
            eviction: None,
            next_token: 0,
            senders: HashMap::new(),
            queued: VecDeque::new(),
            replies: Replies::default(),
            appends: FuturesOrdered::new(),
        }
    }

    async fn run(
        mut self,
        requests: &mut mpsc::Receiver<Request<S>>,
        deferred: Vec<Request<S>>,
    ) -> End {
        self.queued.extend(deferred);
        let turn = self.cached.part.turn.clone();
        loop {
            if self.replica.lead(-1) != Ok(self.epoch) {
                return self.fail(CoordinatorError::NotCoordinator).await;
            }
            let mut room = self.make_room();
            if room && !self.queued.is_empty() {
                if let Err(error) = self.handle().await {
                    return self.lose_rows(error).await;
                }
                continue;
            }
            if room && self.due_in() == Some(Duration::ZERO) {
                if let Err(error) = self.tick().await {
                    return self.lose_rows(error).await;
                }
                room = self.make_room();
                // A scan stays due for many ticks. Commands get their turn after each.
                self.enqueue(None, requests);
            }
            let due_in = match self.queued.is_empty() {
                true => self.due_in(),
                false => Some(Duration::ZERO),
            };
            // Nothing announces the end of a lease, so waiting requests make the loop check its leadership.
            let check_in = Duration::from_millis(GROUP_WATCH_MS);
            let check_in = (!self.senders.is_empty() || !room).then_some(check_in);
            let wake_in = due_in.filter(|_| room).into_iter().chain(check_in).min();
            tokio::select! {
                biased;
                Some(written) = OptionFuture::from(self.eviction.as_mut()) => {
                    self.eviction = None;
                    match written {
                        Ok(()) => self.cached.evicted(),
                        Err(error) => return self.lose_rows(error.into()).await,
                    }
                }
                Some(outcome) = self.appends.next() => {
                    let has_stopped = matches!(outcome, Err(AppendError::Stopped));
                    if let Err(error) = self.appended(outcome) {
                        let end = self.fail(error).await;
                        // A stopped group can still lead. An overdue timer would fail again right after the reload.
                        return if has_stopped { End::Later } else { end };
                    }
                }
                request = requests.recv(), if room && self.queued.is_empty() => match request {
                    None => return self.stop().await,
                    first => self.enqueue(first, requests),
                },
                () = turn.notified() => {}
                () = wait(wake_in.unwrap_or_default()), if wake_in.is_some() => {}
            }
        }
    }

    fn enqueue(&mut self, first: Option<Request<S>>, requests: &mut mpsc::Receiver<Request<S>>) {
        let more = std::iter::from_fn(|| requests.try_recv().ok());
        let all = first.into_iter().chain(more);
        self.queued.extend(all.take(COORDINATOR_COMMANDS_PER_BATCH));
    }

    /// Starts an eviction if it is this shard's turn. Returns whether the shard can take more work.
    fn make_room(&mut self) -> bool {
        let room = self.cached.account();
        if room.must_evict {
            self.eviction = Some(self.cached.evict());
        }
        let awaits_memory = room.is_exceeded && self.eviction.is_some();
        !awaits_memory && self.appends.len() < COORDINATOR_APPENDS_IN_FLIGHT
    }

    /// Time until the shard's next deadline.
    fn due_in(&self) -> Option<Duration> {
        let deadline_ms = self.cached.shard.next_deadline_ms()?;
        let wait_ms = deadline_ms.saturating_sub(self.clocks.steady_ms()).max(0);
        Some(Duration::from_millis(wait_ms as u64))
    }

    async fn tick(&mut self) -> Result<(), RowError> {
        let now = self.clocks.now();
        self.cached.restore_for_tick(now).await?;
        let Decision { records, replies } = self.cached.shard.tick(now);
        self.cached.shard.release();
        let mut batches = Batches::new(self.replica.partition.id, now.wall_ms);
        batches.add(records);
        self.commit(batches, replies);
        Ok(())
    }

    /// Handles queued commands, up to what makes a batch or as far as their rows were read.
    async fn handle(&mut self) -> Result<(), RowError> {
        let missing: Vec<_> = (self.queued.iter())
            .map(|request| self.cached.shard.missing_for_command(&request.command))
            .filter(|keys| !keys.is_empty())
            .collect();
        let has_cold = !missing.is_empty();
        if has_cold {
            self.cached.restore_for_commands(missing).await?;
        }
        let now = self.clocks.now();
        let mut batches = Batches::new(self.replica.partition.id, now.wall_ms);
        let mut replies = Vec::new();
        while let Some(request) = self.queued.pop_front() {
            let shard = &self.cached.shard;
            if has_cold && !shard.missing_for_command(&request.command).is_empty() {
                self.queued.push_front(request);
                break;
            }
            let token = self.next_token;
            self.next_token += 1;
            self.senders.insert(token, request.reply);
            self.cached.account();
            let decision = self.cached.shard.handle(now, token, request.command);
            batches.add(decision.records);
            if let Some(write) = self.cached.shard.take_transactional() {
                batches.add_transactional(write);
            }
            replies.extend(decision.replies);
            if batches.bytes >= COORDINATOR_BATCH_BYTES {
                break;
            }
        }
        self.cached.shard.release();
        self.commit(batches, replies);
        Ok(())
    }

    /// Appends the batches, and answers the replies in their time.
    fn commit(&mut self, batches: Batches, replies: Vec<(Token, S::Response)>) {
        for Append { commands, bytes } in batches.finish() {
            let group = &self.replica.group;
            if self.appends.is_empty() {
                self.order = group.append_order(self.order.epoch);
            }
            let ticket = group.append_in_order(self.order, commands, bytes, None);
            self.appends.push_back(Box::pin(ticket.outcome()));
            self.replies.appended();
        }
        for reply in replies {
            self.replies.push(reply);
        }
        self.release();
    }

    /// Sends the replies that nothing holds back any longer.
    fn release(&mut self) {
        while let Some((token, response)) = self.replies.pop() {
            let sender = self.senders.remove(&token);
            let sender = sender.expect("each token is answered once");
            // The client may be gone; what it asked for is done all the same.
            let _ = sender.send(Ok(response));
        }
    }

    /// The oldest append is decided.
    fn appended(
        &mut self,
        outcome: Result<Vec<Outcome>, AppendError>,
    ) -> Result<(), CoordinatorError> {
        let is_refused = |outcome: &&Outcome| !matches!(outcome, Outcome::Appended { .. });
        match outcome.as_ref().map(|all| all.iter().find(is_refused)) {
            Ok(None) => {
                self.replies.committed();
                self.release();
                return Ok(());
            }
            Ok(Some(Outcome::UnknownPartition | Outcome::Away)) => {
                tracing::info!(
                    partition = self.name,
                    "the coordinator's partition was deleted or migrated"
                );
                return Err(CoordinatorError::NotCoordinator);
            }
            Ok(Some(outcome)) => {
                tracing::error!(
                    partition = self.name,
                    ?outcome,
                    "the partition refused coordinator records; reloading"
                );
            }
            Err(error) => {
                tracing::warn!(partition = self.name, %error, "failed to append coordinator records; reloading");
            }
        }
        Err(match outcome {
            Err(AppendError::NotLeader) => CoordinatorError::NotCoordinator,
            // They may be in the log: what the next load finds is what counts.
            _ => CoordinatorError::NotAvailable,
        })
    }

    /// The log still has everything that the rows had.
    async fn lose_rows(self, error: RowError) -> End {
        tracing::error!(partition = self.name, %error, "failed to serve coordinator state; reloading");
        self.fail(CoordinatorError::NotAvailable).await;
        End::Later
    }

    /// The state here is not what the log says. Returns once its appends have ended.
    async fn fail(mut self, error: CoordinatorError) -> End {
        for (_, sender) in self.senders.drain() {
            let _ = sender.send(Err(error));
        }
        self.queued
            .drain(..)
            .for_each(|request| request.refuse(error));
        while self.appends.next().await.is_some() {}
        End::Again
    }

    /// Answers what is committed, then whoever still waits.
    async fn stop(mut self) -> End {
        while let Some(outcome) = self.appends.next().await {
            if self.appended(outcome).is_err() {
                break;
            }
        }
        self.fail(CoordinatorError::NotCoordinator).await;
        End::Stopped
    }
}

/// Unlike a sleep, which lasts until the timer's next millisecond, a wait of zero only yields.
async fn wait(duration: Duration) {
    match duration.is_zero() {
        true => tokio::task::yield_now().await,
        false => sleep(duration).await,
    }
}
