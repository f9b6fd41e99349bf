//! One partition's coordinator: commands, held requests and timeouts.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;

use super::record::{decode_key, decode_value, encode_key, encode_value};
use super::scan::Scan;
use super::table::{Table, pinned_bytes};
use super::transition::{self, Context};
use super::{
    Command, Config, Decision, Event, Markers, Reply, State, Transaction, TransactionError, Update,
    Usage,
};
use crate::{Memory, Now, Record, ReplayError, Token};

/// The first expiry scan comes this soon at the latest, so that frequent leader changes cannot postpone it.
const FIRST_EXPIRY_MS: i64 = 60_000;

/// Requests that wait for the markers of one transactional id.
struct Held {
    until_ms: i64,
    requests: Vec<(Token, Update)>,
}

pub struct Shard {
    pub(super) config: Config,
    load: u64,
    is_v2: bool,
    /// See [`Shard::retire_producers_below`].
    pub(super) first_producer_id: i64,
    pinned_bytes_max: usize,
    pub(super) table: Table,
    pub(super) scans: VecDeque<Scan>,
    held: BTreeMap<Arc<str>, Held>,
    held_until: BTreeSet<(i64, Arc<str>)>,
    /// `None` until the shard is loaded.
    next_expiry_ms: Option<i64>,
}

fn markers(id: &Arc<str>, t: &Transaction) -> Option<Markers> {
    t.state.is_prepared().then(|| Markers {
        transactional_id: id.clone(),
        producer: t.producer,
        commit: t.state == State::PrepareCommit,
        bumps_epoch: t.bumps_epoch,
        partitions: t.partitions.clone(),
        metadata_offset: t.metadata_offset,
    })
}

fn check_id(id: &str) -> Result<(), TransactionError> {
    match (1..=i16::MAX as usize).contains(&id.len()) {
        true => Ok(()),
        false => Err(TransactionError::InvalidId),
    }
}

impl Shard {
    /// `load` distinguishes this shard from earlier ones of the same partition; see [`Command::Complete`].
    pub fn new(config: Config, load: u64) -> Shard {
        Shard {
            config,
            load,
            is_v2: false,
            first_producer_id: i64::MIN,
            pinned_bytes_max: usize::MAX,
            table: Table::default(),
            scans: VecDeque::new(),
            held: BTreeMap::new(),
            held_until: BTreeSet::new(),
            next_expiry_ms: None,
        }
    }

    /// Whether the coordinator's own aborts follow the protocol v2.
    pub fn set_v2(&mut self, is_v2: bool) {
        self.is_v2 = is_v2;
    }

    pub fn replay(
        &mut self,
        now: Now,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), ReplayError> {
        if let Some(id) = decode_key(key)? {
            let transaction = value.map(decode_value).transpose()?;
            self.table.put(now, id.into(), transaction);
        }
        Ok(())
    }

    /// The whole log is replayed. Returns the markers that may not have been written.
    pub fn loaded(&mut self, now: Now) -> Vec<Markers> {
        let first_ms = self
            .config
            .expiration_check_interval_ms
            .min(FIRST_EXPIRY_MS);
        self.next_expiry_ms = Some(now.steady_ms + first_ms);
        let ids = self.table.ids_from("");
        ids.filter_map(|id| markers(id, self.table.get(id)?))
            .map(|markers| self.without_stale_commit(markers))
            .collect()
    }

    pub fn handle(&mut self, now: Now, token: Token, command: Command) -> Decision {
        let mut decision = Decision::default();
        match command {
            Command::Update(update) => self.update(now, token, update, &mut decision),
            Command::Describe(id) => {
                let found = self.table.get(&id).ok_or(TransactionError::NotFound);
                let response = check_id(&id).and(found).cloned().map(Reply::Described);
                decision.replies.push((token, response));
            }
            Command::List(filter) => self.start_listing(token, filter),
            Command::Barrier => decision.replies.push((token, Ok(Reply::Done))),
            Command::Complete {
                transactional_id,
                load,
            } => {
                if load == self.load {
                    self.complete(now, transactional_id, &mut decision);
                }
                decision.replies.push((token, Ok(Reply::Done)));
            }
        }
        decision
    }

    pub(super) fn context(&self, now: Now) -> Context {
        Context {
            wall_ms: now.wall_ms,
            max_timeout_ms: self.config.max_timeout_ms,
            is_v2: self.is_v2,
            first_producer_id: self.first_producer_id,
        }
    }

    fn update(&mut self, now: Now, token: Token, update: Update, decision: &mut Decision) {
        let id = update.transactional_id.clone();
        if let Err(error) = check_id(&id) {
            return decision.replies.push((token, Err(error)));
        }
        let current = self.table.get(&id);
        let (next, mut response) = transition::decide(current, &update, &self.context(now));
        if let Some(next) = next {
            match self.admit(&id, current, &next) {
                Ok(()) => self.write(now, id.clone(), Some(next), decision),
                Err(error) => response = Err(error),
            }
        }
        if response != Err(TransactionError::Concurrent) || !self.may_hold(now, &id) {
            return decision.replies.push((token, response));
        }
        let held = self.held.entry(id.clone()).or_insert(Held {
            until_ms: now.steady_ms + self.config.hold_ms,
            requests: Vec::new(),
        });
        held.requests.push((token, update));
        self.held_until.insert((held.until_ms, id));
    }

    /// Requests do not wait for overdue markers. A partition is then unavailable, and held verifications would fill
    /// the connections between brokers and delay all other transactions.
    fn may_hold(&self, now: Now, id: &str) -> bool {
        let waiting = self.held.get(id).map_or(0, |held| held.requests.len());
        let is_recent =
            |t: &Transaction| now.wall_ms.saturating_sub(t.update_ms) < self.config.hold_ms;
        waiting < self.config.held_requests_max && self.table.get(id).is_some_and(is_recent)
    }

    /// Limits only the growth of ongoing transactions: a transaction can always end.
    fn admit(
        &self,
        id: &str,
        current: Option<&Transaction>,
        next: &Transaction,
    ) -> Result<(), TransactionError> {
        let (before, after) = (pinned_bytes(id, current), pinned_bytes(id, Some(next)));
        let record_bytes_max = self.config.record_bytes_max;
        if next.state != State::Ongoing || after <= before {
            Ok(())
        // A state takes more memory than its record, so small ones need not be encoded.
        } else if after > record_bytes_max && encode_value(next).len() > record_bytes_max {
            Err(TransactionError::RecordTooLarge)
        } else if self.table.memory().pinned_bytes + after - before > self.pinned_bytes_max {
            Err(TransactionError::NoMemory)
        } else {
            Ok(())
        }
    }

    /// Stores and applies a state. `None` deletes the id.
    pub(super) fn write(
        &mut self,
        now: Now,
        id: Arc<str>,
        next: Option<Transaction>,
        decision: &mut Decision,
    ) {
        decision.records.push(Record {
            key: encode_key(&id),
            value: next.as_ref().map(encode_value),
        });
        let markers = next.as_ref().and_then(|next| markers(&id, next));
        decision.markers.extend(markers);
        self.table.put(now, id, next);
    }

    fn complete(&mut self, now: Now, id: Arc<str>, decision: &mut Decision) {
        let Some(prepared) = self.table.get(&id).filter(|t| t.state.is_prepared()) else {
            return;
        };
        let next = transition::complete(prepared, now.wall_ms);
        let commit = next.state == State::CompleteCommit;
        decision.events.push(Event::Completed { commit });
        self.write(now, id.clone(), Some(next), decision);
        // The next transaction's first record shares a batch with this one.
        for (token, update) in self.take_held(id) {
            self.update(now, token, update, decision);
        }
    }

    fn take_held(&mut self, id: Arc<str>) -> Vec<(Token, Update)> {
        let Some(held) = self.held.remove(&id) else {
            return Vec::new();
        };
        self.held_until.remove(&(held.until_ms, id));
        held.requests
    }

    /// Handles what is due. If that is too much for one step, [`Shard::next_deadline_ms`] stays in the past.
    pub fn tick(&mut self, now: Now) -> Decision {
        let mut decision = Decision::default();
        self.scan(now, &mut decision);
        let due = |first: Option<&(i64, Arc<str>)>| {
            let (deadline_ms, id) = first?;
            (*deadline_ms <= now.steady_ms).then(|| id.clone())
        };
        while let Some(id) = due(self.held_until.first()) {
            let refuse = |(token, _)| (token, Err(TransactionError::Concurrent));
            let held = self.take_held(id);
            decision.replies.extend(held.into_iter().map(refuse));
        }
        for _ in 0..self.config.ids_per_tick {
            let Some(id) = due(self.table.first_deadline()) else {
                break;
            };
            let ongoing = self.table.get(&id).expect("it has a deadline");
            let aborted = transition::fence(ongoing, &self.context(now));
            decision.events.push(Event::TimedOut {
                transactional_id: id.clone(),
                timeout_ms: aborted.timeout_ms,
            });
            self.write(now, id, Some(aborted), &mut decision);
        }
        if self.next_expiry_ms.is_some_and(|at| at <= now.steady_ms) {
            let interval_ms = self.config.expiration_check_interval_ms;
            self.next_expiry_ms = Some(now.steady_ms.saturating_add(interval_ms));
            self.start_expiry();
        }
        decision
    }

    pub fn next_deadline_ms(&self) -> Option<i64> {
        let deadlines = [
            (!self.scans.is_empty()).then_some(0),
            self.held_until.first().map(|(at, _)| *at),
            self.table.first_deadline().map(|(at, _)| *at),
            self.next_expiry_ms,
        ];
        deadlines.into_iter().flatten().min()
    }

    pub fn usage(&self) -> Usage {
        self.table.usage()
    }

    pub fn memory(&self) -> Memory {
        self.table.memory()
    }

    /// Lets open transactions grow by `more_bytes`.
    pub fn may_pin(&mut self, more_bytes: usize) {
        self.pinned_bytes_max = self.memory().pinned_bytes.saturating_add(more_bytes);
    }

    /// The key of the row to [restore](Shard::restore) before a record with this key is replayed.
    pub fn missing_for_record(&self, key: &[u8]) -> Option<Bytes> {
        self.table.missing(&decode_key(key).ok()??)
    }

    /// The key of the row to [restore](Shard::restore) before this command is handled.
    pub fn missing_for_command(&self, command: &Command) -> Option<Bytes> {
        match command {
            Command::Update(update) => self.table.missing(&update.transactional_id),
            Command::Describe(id) => self.table.missing(id),
            Command::List(_) | Command::Barrier | Command::Complete { .. } => None,
        }
    }

    /// `None` means that there is no such row.
    pub fn restore(&mut self, key: &[u8], row: Option<&[u8]>) -> Result<(), ReplayError> {
        self.table.restore(key, row).map(drop)
    }

    /// Drops the restored rows.
    pub fn release(&mut self) {
        self.table.release();
    }

    /// The rows to put or delete in order to free about `bytes`. The ids stay in memory until [`Shard::evicted`].
    pub fn evict(&mut self, bytes: usize) -> Vec<Record> {
        self.table.evict(bytes)
    }

    /// The rows of the last [`Shard::evict`] can be read from now on.
    pub fn evicted(&mut self) {
        self.table.evicted();
    }
}
