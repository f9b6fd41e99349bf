//! The transaction state machine as a shard of the coordinator runtime, with its log lines and metrics.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use metrics::{Counter, counter, gauge};
use ottla_base::supervisor;
use ottla_coordinator::transactions::{self, Command, Config, Event, Markers, Response, Usage};
use ottla_coordinator::{Memory, Now, Record, ReplayError, Token};
use ottla_proto::limits::{
    TRANSACTION_HELD_REQUESTS, TRANSACTION_HOLD_MS, TRANSACTION_IDS_PER_TICK,
    TRANSACTION_RECORD_BYTES,
};
use ottla_proto::metadata::{Image, TRANSACTION_VERSION};
use tokio::sync::watch;

use super::completion::Completion;
use super::{TRANSACTION_STATE_TOPIC, Transactions};
use crate::coordinator::runtime::bounds::{self, Bounds};
use crate::coordinator::runtime::{Decision, Shard};
use crate::metadata::Metadata;

#[derive(Clone)]
pub struct Settings {
    pub owner: Weak<Transactions>,
    pub metadata: Arc<Metadata>,
}

pub struct TransactionShard {
    partition: String,
    index: i32,
    coordinator_epoch: i32,
    load: u64,
    settings: Settings,
    machine: transactions::Shard,
    /// The offset of the metadata whose recoveries were last applied. `None`: that is due now.
    recoveries_at: Option<i64>,
    /// Dropped with the shard, which ends its completions.
    alive: watch::Sender<()>,
    committed: Counter,
    aborted: Counter,
}

impl TransactionShard {
    fn start_completions(&self, all: Vec<Markers>) {
        for markers in all {
            let Some(owner) = self.settings.owner.upgrade() else {
                return;
            };
            let completion = Completion {
                owner,
                markers,
                index: self.index,
                coordinator_epoch: self.coordinator_epoch,
                load: self.load,
                shard: self.alive.subscribe(),
            };
            tokio::spawn(supervisor::task("transaction-completion", completion.run()));
        }
    }

    fn retire_producers(&mut self, image: &Image) {
        if let Some(recovery) = image.last_recovery(TRANSACTION_STATE_TOPIC, self.index) {
            self.machine
                .retire_producers_below(recovery.next_producer_id);
        }
    }

    fn report_abort(&self, markers: &Markers) {
        let (id, producer_id) = (&markers.transactional_id, markers.producer.id);
        self.settings.metadata.report_correction(format!(
            "transactional id {id:?}: aborted the transaction of producer {producer_id}"
        ));
    }

    /// Aborts the transactions that recoveries have affected, once for each image.
    fn follow_recoveries(&mut self, now: Now, image: &Image) -> Vec<Record> {
        let offset = image.applied_offset();
        if self.recoveries_at.replace(offset) == Some(offset) || !image.has_recoveries() {
            return Vec::new();
        }
        self.retire_producers(image);
        let decision = self.machine.abort_recovered(now, |topic, index| {
            Some(image.last_recovery(topic, index)?.time_ms)
        });
        decision
            .markers
            .iter()
            .for_each(|markers| self.report_abort(markers));
        self.start_completions(decision.markers);
        decision.records
    }

    fn decide(
        &mut self,
        now: Now,
        step: impl FnOnce(&mut transactions::Shard) -> transactions::Decision,
    ) -> Decision<Response> {
        let image = self.settings.metadata.current();
        self.machine.set_v2(image.feature(TRANSACTION_VERSION) >= 2);
        let aborts = self.follow_recoveries(now, &image);
        let mut decision = step(&mut self.machine);
        decision.records.splice(..0, aborts);
        self.start_completions(decision.markers);
        for event in decision.events {
            match event {
                Event::Completed { commit: true } => self.committed.increment(1),
                Event::Completed { commit: false } => self.aborted.increment(1),
                Event::TimedOut {
                    transactional_id,
                    timeout_ms,
                } => {
                    counter!("ottla_transaction_timeouts_total").increment(1);
                    tracing::info!(
                        partition = self.partition,
                        transactional_id = &*transactional_id,
                        timeout_ms,
                        "aborting a transaction that has timed out"
                    );
                }
            }
        }
        Decision {
            records: decision.records,
            replies: decision.replies,
        }
    }
}

impl Shard for TransactionShard {
    type Config = Settings;
    type Command = Command;
    type Response = Response;
    type Usage = Usage;
    type ReplayError = ReplayError;

    fn new(partition: String, coordinator_epoch: i32, settings: Settings) -> Self {
        let server = &settings.metadata.config().transactions;
        let span = |ms: u64| i64::try_from(ms).unwrap_or(i64::MAX);
        let config = Config {
            max_timeout_ms: span(server.max_timeout_ms),
            id_expiration_ms: span(server.id_expiration_ms),
            expiration_check_interval_ms: span(server.id_expiration_check_interval_ms),
            hold_ms: TRANSACTION_HOLD_MS,
            held_requests_max: TRANSACTION_HELD_REQUESTS,
            record_bytes_max: TRANSACTION_RECORD_BYTES,
            ids_per_tick: TRANSACTION_IDS_PER_TICK,
        };
        // The previous shard's calls may still be on their way.
        let owner = settings.owner.upgrade();
        let load = owner.map_or(0, |owner| owner.retries.next_generation());
        let index = partition.rsplit('-').next().and_then(|i| i.parse().ok());
        TransactionShard {
            index: index.expect("a partition's name ends with its index"),
            partition,
            coordinator_epoch,
            load,
            settings,
            machine: transactions::Shard::new(config, load),
            recoveries_at: Some(-1),
            alive: watch::Sender::new(()),
            committed: completed("commit"),
            aborted: completed("abort"),
        }
    }

    fn replay(
        &mut self,
        now: Now,
        _: Option<i64>,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), ReplayError> {
        self.machine.replay(now, key, value)
    }

    /// This shard's own records are never transactional.
    fn end_transaction(&mut self, _: Now, _: i64, _: bool) {}

    fn loaded(&mut self, now: Now) {
        let image = self.settings.metadata.current();
        if image.has_recoveries() {
            self.retire_producers(&image);
            self.recoveries_at = None;
        }
        let markers = self.machine.loaded(now);
        for aborted in markers.iter().filter(|markers| !markers.commit) {
            if self
                .machine
                .retired_producer(&aborted.transactional_id)
                .is_some()
            {
                self.report_abort(aborted);
            }
        }
        self.start_completions(markers);
    }

    fn waits_for_load(command: &Command) -> bool {
        !matches!(command, Command::Update(_) | Command::Describe(_))
    }

    fn handle(&mut self, now: Now, token: Token, command: Command) -> Decision<Response> {
        if let Command::Update(update) = &command
            && let Some(new) = update.new_producer_id
            && let Some(old) = self.machine.retired_producer(&update.transactional_id)
        {
            let id = &update.transactional_id;
            self.settings.metadata.report_correction(format!(
                "transactional id {id:?}: replaced producer id {old} with {new}"
            ));
        }
        self.decide(now, |machine| machine.handle(now, token, command))
    }

    fn tick(&mut self, now: Now) -> Decision<Response> {
        self.decide(now, |machine| machine.tick(now))
    }

    fn next_deadline_ms(&self) -> Option<i64> {
        self.recoveries_at
            .map_or(Some(0), |_| self.machine.next_deadline_ms())
    }

    fn usage(&self) -> Usage {
        self.machine.usage()
    }

    fn memory(&self) -> Memory {
        self.machine.memory()
    }

    fn may_pin(&mut self, more_bytes: usize) {
        self.machine.may_pin(more_bytes);
    }

    fn missing_for_record(&self, key: &[u8]) -> Option<Bytes> {
        self.machine.missing_for_record(key)
    }

    fn missing_for_command(&self, command: &Command) -> Vec<Bytes> {
        Vec::from_iter(self.machine.missing_for_command(command))
    }

    fn missing_page(&mut self, _: Now) -> Option<Bytes> {
        self.machine.missing_page()
    }

    fn restore(&mut self, key: &[u8], row: Option<&[u8]>) -> Result<(), ReplayError> {
        self.machine.restore(key, row)
    }

    fn restore_page(&mut self, _: Now, rows: &[(Bytes, Bytes)]) -> Result<(), ReplayError> {
        self.machine.restore_page(rows)
    }

    fn release(&mut self) {
        self.machine.release();
    }

    fn evict(&mut self, bytes: usize) -> Vec<Record> {
        self.machine.evict(bytes)
    }

    fn evicted(&mut self) {
        self.machine.evicted();
    }
}

impl bounds::Usage for Usage {
    fn plus(self, other: Usage) -> Usage {
        Usage::plus(self, other)
    }

    fn less(self, other: Usage) -> Usage {
        Usage::less(self, other)
    }
}

fn completed(result: &'static str) -> Counter {
    counter!("ottla_transactions_completed_total", "result" => result)
}

/// The memory budget of all shards. Also registers the metrics, so that they exist before the first transaction.
pub fn bounds(memory_bytes: usize) -> Arc<Bounds<Usage>> {
    let counters = [
        completed("commit"),
        completed("abort"),
        counter!("ottla_transaction_timeouts_total"),
        counter!("ottla_transaction_marker_retries_total"),
    ];
    counters.iter().for_each(|counter| counter.increment(0));
    let ids = gauge!("ottla_transactional_ids");
    let ongoing = gauge!("ottla_transactions_open", "state" => "ongoing");
    let prepared = gauge!("ottla_transactions_open", "state" => "prepared");
    let active_bytes = gauge!("ottla_transaction_memory_bytes", "state" => "active");
    let idle_bytes = gauge!("ottla_transaction_memory_bytes", "state" => "idle");
    Bounds::new(memory_bytes, move |used: &Usage, bytes| {
        ids.set(used.ids as f64);
        ongoing.set(used.ongoing as f64);
        prepared.set(used.prepared as f64);
        active_bytes.set(bytes.pinned as f64);
        idle_bytes.set(bytes.idle as f64);
    })
}
