//! The same stream by a real client: librdkafka makes the batches, keeps its queues and asks for records as
//! applications have it do. Every record stands for itself and is followed alone.

mod consumer;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use rdkafka::ClientContext;
use rdkafka::config::{ClientConfig, FromClientConfigAndContext};
use rdkafka::error::KafkaError;
use rdkafka::message::{DeliveryResult, Message};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer, ProducerContext, PurgeConfig};

pub use self::consumer::{connect_consumers, spawn_reader};
use super::clients::{Client, ProducerSettings, schedule};
use super::fleet::Producers;
use super::load::{LoadPlan, Rate};
use super::producer::{Outcome, gather_unsent};
use super::shape::Schedule;
use crate::batch::Content;
use crate::client::CLIENT_ID;
use crate::client::access::Access;
use crate::client::cluster::Topic;
use crate::error::{LoadError, Result};
use crate::flow::{Flow, Tally};
use crate::ledger::Ledger;
use crate::stamp::{Identity, Stamp, lone_value, stamp_value};

/// Distinct records where all are alike.
const RECORDS: usize = 1024;
const FLUSH_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_TIMEOUT: Duration = Duration::from_millis(100);
/// The wait when the send queue is full. The default queue holds 100,000 records, so it does not run empty meanwhile.
const QUEUE_FULL_WAIT: Duration = Duration::from_millis(10);
/// A producer's `poll` serves deliveries until its timeout and busy-waits for the last millisecond of it. With the
/// 100 ms of `ThreadedProducer`, 50 producers would waste half a core.
const DELIVERY_POLL_MAX: Duration = Duration::from_secs(2);

pub(super) fn config(access: &Access, bootstrap: &str) -> ClientConfig {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", bootstrap);
    config.set("client.id", CLIENT_ID);
    for (name, value) in &access.librdkafka {
        config.set(*name, value);
    }
    config
}

/// Whether librdkafka's broker threads can busy-wait. An idempotent producer keeps one large batch per partition in
/// flight. While further batches are ready, the thread sleeps only if it has a request that it cannot send yet.
pub fn may_spin(plan: &LoadPlan, topic: &Topic) -> bool {
    let settings = ProducerSettings::new(plan);
    let is_saturated = plan.rate == Rate::Max && !settings.waits_for_each;
    let leads_few = |led: &Vec<u32>| led.len() <= settings.in_flight;
    plan.client == Client::Librdkafka
        && is_saturated
        && settings.is_idempotent
        && topic.by_leader().values().any(leads_few)
}

/// What all producers of a run send, over and over.
struct Supply {
    /// Key and value of each, the value but for its identity.
    records: Vec<(Option<String>, Vec<u8>)>,
    /// Where the keys belong; without keys a record goes anywhere.
    partitions: Vec<u32>,
}

impl Supply {
    fn new(plan: &LoadPlan, run_id: u64, partitions: u32) -> Supply {
        let alike = || vec![(0, Content::plain(plan.record_bytes)); RECORDS];
        let mix = plan.mix.as_ref();
        let drawn = mix.map_or_else(alike, |mix| mix.draw(run_id, partitions));
        let partitions = match mix {
            Some(_) => drawn.iter().map(|(partition, _)| *partition).collect(),
            None => Vec::new(),
        };
        let records = drawn.into_iter().zip(0..).map(|((_, content), slot)| {
            let value = lone_value(run_id, slot, content.value_bytes);
            (content.key, value)
        });
        Supply {
            records: records.collect(),
            partitions,
        }
    }

    /// The partitions of a producer's rounds, and the record that the first of them begins with.
    fn round(&self, producer: usize, partitions: u32) -> (Vec<u32>, usize) {
        let (mut round, first) = match self.partitions.len() {
            0 => ((0..partitions).collect(), producer),
            // Far from where the others begin.
            drawn => (self.partitions.clone(), producer * 997 % drawn),
        };
        let shift = first % round.len();
        round.rotate_left(shift);
        (round, first)
    }

    fn record(&self, number: u64) -> &(Option<String>, Vec<u8>) {
        &self.records[(number % self.records.len() as u64) as usize]
    }
}

pub(super) fn refused(doing: &str) -> impl Fn(KafkaError) -> LoadError + '_ {
    move |cause| LoadError::Usage(format!("librdkafka, {doing}: {cause}"))
}

/// One producer and what became of its records.
pub struct Sender {
    supply: Arc<Supply>,
    /// The record of the supply that it begins with.
    first: usize,
    /// Of an open loop.
    schedule: Option<Schedule>,
    account: Mutex<Account>,
    delivered: Condvar,
    closed: AtomicBool,
    /// Nobody waits for deliveries any more.
    given_up: AtomicBool,
}

struct Account {
    ledger: Ledger,
    in_flight: u64,
    errors: BTreeMap<i16, u64>,
    tally: Tally,
    /// When the next record of an open loop is due, since the run's start.
    next_due: Option<Duration>,
    /// When the last delivery was heard of.
    ended: Option<Instant>,
}

/// Hears of deliveries, on the client's own thread.
struct Deliveries(Arc<Sender>);

impl ClientContext for Deliveries {}

impl ProducerContext for Deliveries {
    type DeliveryOpaque = usize;

    fn delivery(&self, delivery: &DeliveryResult<'_>, send: usize) {
        let now = Instant::now();
        let mut account = self.0.account();
        account.in_flight -= 1;
        let (message, code) = match delivery {
            Ok(message) => (message, 0),
            Err((error, message)) => (message, answer_of(error)),
        };
        let value = message.payload().unwrap_or_default();
        let due_us = Stamp::read(value).map(|stamp| stamp.identity.due_us);
        if let Some(us) = due_us.filter(|_| code <= 0) {
            let due = account.tally.flow.window.start + Duration::from_micros(us);
            account.tally.late(now, due, 1);
        }
        if code == 0 {
            account.tally.add(now, 1, value.len() as u64);
        } else {
            account.tally.flow.errors.fetch_add(1, Ordering::Relaxed);
            *account.errors.entry(code).or_insert(0) += 1;
            account.ledger.unacknowledged.add(send as u64);
        }
        let is_drained = account.in_flight == 0;
        drop(account);
        // Each notification is a system call.
        if is_drained {
            self.0.delivered.notify_one();
        }
    }
}

/// The broker's error code, or -1 if it did not answer in time: the client's own codes are negative.
fn answer_of(error: &KafkaError) -> i16 {
    let code = error.rdkafka_error_code().map_or(-1, |code| code as i32);
    i16::try_from(code).unwrap_or(-1).max(-1)
}

impl Sender {
    fn account(&self) -> MutexGuard<'_, Account> {
        self.account.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn close(&self) {
        self.closed.store(true, Ordering::Relaxed);
        self.delivered.notify_all();
    }

    /// What is not delivered by now counts as refused.
    pub fn give_up(&self) {
        self.given_up.store(true, Ordering::Relaxed);
    }

    pub fn outcome(&self) -> Outcome {
        let mut account = self.account();
        account.tally.flush();
        let window = &account.tally.flow.window;
        let end = window.until() - window.start;
        let next = self.schedule.iter().zip(account.next_due);
        let dues = next.flat_map(|(schedule, next)| schedule.until(next, end));
        Outcome {
            unsent: gather_unsent(dues.map(|due| (window.start + due, 1))),
            ledger: account.ledger.clone(),
            errors: account.errors.clone(),
            ended: account.ended.unwrap_or_else(Instant::now),
        }
    }

    fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Relaxed)
    }

    fn is_given_up(&self) -> bool {
        self.given_up.load(Ordering::Relaxed)
    }

    /// Creates the producer, and serves its deliveries on a second thread while it sends.
    fn run(self: &Arc<Sender>, plan: &LoadPlan) -> Result<()> {
        let settings = ProducerSettings::new(plan);
        let mut config = config(&plan.target.access, &plan.target.bootstrap);
        for (key, value) in &settings.properties {
            if config.get(key).is_none() {
                config.set(*key, value);
            }
        }
        let producer = BaseProducer::from_config_and_context(&config, Deliveries(self.clone()));
        let producer = producer.map_err(refused("starting a producer"))?;
        let window = self.account().tally.flow.window.clone();
        // A run that ends with its last record also waits for the last poll.
        let poll_max = plan.records_max.map_or(DELIVERY_POLL_MAX, |_| POLL_TIMEOUT);
        thread::scope(|scope| {
            let sending = scope.spawn(|| {
                let sent = self.send(&producer, &plan.topic, &settings);
                self.account().ended = Some(Instant::now());
                sent
            });
            while !sending.is_finished() {
                let left = window.until().saturating_duration_since(Instant::now());
                producer.poll(left.clamp(POLL_TIMEOUT, poll_max));
            }
            sending
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    /// Sends until it is closed or all its records are sent, then waits for their deliveries.
    fn send(
        &self,
        producer: &BaseProducer<Deliveries>,
        topic: &str,
        settings: &ProducerSettings,
    ) -> Result<()> {
        let records = settings.records;
        // What was not delivered is told so.
        let purge = || producer.purge(PurgeConfig::default().queue().inflight());
        let mut value = Vec::new();
        let start = self.account().tally.flow.window.start;
        for send in 0..records {
            let next = self.account().next_due;
            if let Some(early) = next.and_then(|due| due.checked_sub(start.elapsed())) {
                thread::sleep(early.max(settings.sleep_min));
            }
            // A writer that waits for each acknowledgement waits here, too.
            let alone = settings.waits_for_each;
            let account = self.delivered.wait_while(self.account(), |account| {
                alone && account.in_flight > 0 && !self.is_closed()
            });
            let mut account = account.unwrap_or_else(PoisonError::into_inner);
            if self.is_closed() {
                break;
            }
            let due = next.unwrap_or_else(|| start.elapsed());
            let identity = Identity {
                connection: account.ledger.connection,
                partition: account.ledger.partition_of(send),
                sequence: account.ledger.sequence_of(send),
                due_us: due.as_micros() as u64,
            };
            account.ledger.sent += 1;
            account.in_flight += 1;
            let schedule = self.schedule.as_ref().filter(|_| send + 1 < records);
            account.next_due = next.zip(schedule).map(|(due, after)| after.after(due));
            drop(account);
            let (key, ready) = self.supply.record(self.first as u64 + send);
            value.clear();
            value.extend_from_slice(ready);
            stamp_value(&mut value, identity);
            let mut record = BaseRecord::with_opaque_to(topic, send as usize)
                .partition(identity.partition as i32)
                .payload(&value);
            record.key = key.as_ref();
            while let Err((error, back)) = producer.send(record) {
                let full = Some(rdkafka::types::RDKafkaErrorCode::QueueFull);
                if error.rdkafka_error_code() != full {
                    return Err(refused("sending")(error));
                }
                record = back;
                if self.is_given_up() {
                    purge();
                }
                thread::sleep(QUEUE_FULL_WAIT);
            }
        }
        let end = Instant::now() + FLUSH_TIMEOUT;
        while producer.flush(POLL_TIMEOUT).is_err() {
            if Instant::now() > end || self.is_given_up() {
                purge();
                return producer.flush(FLUSH_TIMEOUT).map_err(refused("flushing"));
            }
        }
        Ok(())
    }
}

/// Starts as many producers as the plan has connections.
pub fn start(plan: &LoadPlan, topic: &Topic, run_id: u64, flow: &Arc<Flow>) -> Producers {
    let mut producers = Producers::default();
    let supply = Arc::new(Supply::new(plan, run_id, topic.partitions()));
    for number in 0..plan.connections {
        let (partitions, first) = supply.round(number, topic.partitions());
        let schedule = schedule(plan, number);
        let account = Account {
            ledger: Ledger::new(number as u32, partitions),
            in_flight: 0,
            errors: BTreeMap::new(),
            tally: flow.tally(),
            next_due: schedule.as_ref().map(|schedule| schedule.first),
            ended: None,
        };
        let sender = Arc::new(Sender {
            supply: supply.clone(),
            first,
            schedule,
            account: Mutex::new(account),
            delivered: Condvar::new(),
            closed: AtomicBool::new(false),
            given_up: AtomicBool::new(false),
        });
        producers.librdkafka.push(sender.clone());
        let plan = plan.clone();
        producers.tasks.spawn(async move {
            let ended = tokio::task::spawn_blocking(move || sender.run(&plan)).await;
            ended.unwrap_or_else(|panic| Err(LoadError::Usage(panic.to_string())))
        });
    }
    producers
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{Cli, Scenario};
    use crate::flow::Window;
    use crate::scenario::Interrupt;

    #[test]
    fn only_idempotent_producers_with_few_partitions_per_broker_may_spin() {
        for (options, partitions, expected) in [
            ("", 16, true),
            ("", 18, false),
            ("--client=own", 16, false),
            ("--command-property=enable.idempotence=false", 16, false),
        ] {
            let line = format!("x produce --client=librdkafka {options}");
            let cli = Cli::parse_with_defaults(line.split_whitespace()).unwrap();
            let plan = crate::scenario::stream(&cli.scenario).unwrap().unwrap();
            let topic = Topic {
                access: Access::default(),
                name: plan.topic.clone(),
                brokers: Vec::new(),
                leaders: (0..partitions).map(|p| (p % 3).to_string()).collect(),
                replicas: 3,
            };
            assert_eq!(may_spin(&plan, &topic), expected, "{line}, {partitions}");
        }
    }

    #[tokio::test]
    async fn what_is_given_up_is_late_and_not_acknowledged() {
        // Nobody listens there.
        let line =
            "x produce --client librdkafka --bootstrap 127.0.0.1:1 --connections 1 --records 50";
        let cli = Cli::parse_with_defaults(line.split(' ')).unwrap();
        let Scenario::Produce(args) = cli.scenario else {
            unreachable!("produce was asked for");
        };
        let plan = args.plan("produce").unwrap();
        let topic = Topic {
            access: Access::default(),
            name: plan.topic.clone(),
            brokers: Vec::new(),
            leaders: vec![plan.target.bootstrap.clone()],
            replicas: 1,
        };
        let window = Window::new(Duration::ZERO, Duration::from_secs(3_600));
        let flow = Flow::new("", "", &window);
        let mut producers = start(&plan, &topic, 1, &flow);
        while producers.librdkafka[0].account().ledger.sent < 50 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let (signals, interrupt) = Interrupt::by_hand();
        signals.send_modify(|signals| signals.extend([Instant::now(); 2]));
        let (outcomes, ended) = producers.finish(&interrupt).await;
        ended.unwrap();
        assert_eq!(outcomes[0].ledger.unacknowledged.len(), 50);
        assert_eq!(flow.latencies.summary().count, 50);
    }
}
