//! The producers of a run: who connects where, with which partitions, which batches and which share of
//! the rate.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::timeout;

use super::Interrupt;
use super::java::Java;
use super::librdkafka::Sender;
use super::load::{LoadPlan, Rate};
use super::pacer::Pacer;
use super::producer::{Outcome, Producer, Run, Share};
use super::shape::Schedule;
use crate::batch::{Batch, Pool, SharedPool, records_that_fit};
use crate::client::access::Stream;
use crate::client::cluster::{Topic, init_producer_id};
use crate::client::connection::{Connection, open_stream};
use crate::error::{LoadError, Result};
use crate::flow::Flow;
use crate::ledger::Ledger;
use crate::monitor::joined;

/// Most bytes of a batch, unless somebody says otherwise.
const BATCH_BYTES: usize = 64 << 10;
/// How long answers are awaited after the last request.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);
/// For a real client to say what it has not delivered.
const GIVE_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// Producers that are connected and have sent nothing.
pub struct Fleet {
    topic: Topic,
    pool: SharedPool,
    shares: Vec<Share>,
    streams: Vec<Stream>,
}

/// Producers at work: the harness's own, or a real client's.
#[derive(Default)]
pub struct Producers {
    pub tasks: JoinSet<Result<()>>,
    own: Vec<Arc<Producer>>,
    pub librdkafka: Vec<Arc<Sender>>,
    java: Option<Arc<Java>>,
}

impl Fleet {
    pub async fn connect(
        plan: &LoadPlan,
        topic: &Topic,
        run_id: u64,
        control: &mut Connection,
    ) -> Result<Fleet> {
        let places = places(plan, topic)?;
        let pool: SharedPool = match &plan.mix {
            Some(mix) => mix.pool(run_id, topic.partitions(), batch_bytes(plan, places.len())),
            None => Pool::new(run_id, plan.record_bytes, batch_records(plan, places.len())),
        }
        .into();
        let mut shares = shares(plan, &pool, places);
        let mut streams = Vec::new();
        for share in &mut shares {
            if plan.idempotent {
                share.idempotent = Some(init_producer_id(control).await?);
            }
            streams.push(open_stream(&topic.access, &share.address).await?);
        }
        Ok(Fleet {
            topic: topic.clone(),
            pool,
            shares,
            streams,
        })
    }

    pub fn start(self, plan: &LoadPlan, flow: &Arc<Flow>) -> Producers {
        let window = flow.window.clone();
        let pacer = Pacer::new(window.start);
        let run = Arc::new(Run {
            topic: self.topic,
            acks: plan.acks,
            batches_per_request: plan.batches_per_request,
            linger: plan.linger,
            window,
            records_left: AtomicU64::new(plan.records_max.unwrap_or(u64::MAX)),
            sent: AtomicU64::new(0),
            waited: AtomicU64::new(0),
            pool: self.pool,
        });
        let mut producers = Producers::default();
        for (share, stream) in self.shares.into_iter().zip(self.streams) {
            let gate = pacer.gate(plan.in_flight, share.schedule.as_ref().map(|s| s.interval));
            let producer = Arc::new(Producer::new(run.clone(), gate, share, flow.tally()));
            producers.own.push(producer.clone());
            producers
                .tasks
                .spawn(async move { producer.produce(stream).await });
        }
        if plan.rate != Rate::Max {
            let gates = producers.own.iter().map(|producer| producer.gate.clone());
            pacer.spawn(gates.collect());
        }
        producers
    }
}

impl Producers {
    pub fn of_java(java: Arc<Java>) -> Producers {
        let mut producers = Producers {
            java: Some(java.clone()),
            ..Producers::default()
        };
        producers
            .tasks
            .spawn(async move { java.wait_for_producers().await });
        producers
    }

    /// Sends nothing more, and lets every connection finish what is in flight; what is not answered in
    /// time is given up. Also returns the first error that a connection ended with.
    pub async fn finish(&mut self, interrupt: &Interrupt) -> (Vec<Outcome>, Result<()>) {
        self.own.iter().for_each(|producer| producer.gate.close());
        self.librdkafka.iter().for_each(|sender| sender.close());
        self.java.iter().for_each(|java| java.close_producers());
        let mut first_error = None;
        let answered = interrupt.bound(join_rest(&mut self.tasks, &mut first_error));
        let _ = timeout(DRAIN_TIMEOUT, answered).await;
        if self.own.is_empty() && !self.tasks.is_empty() {
            self.librdkafka.iter().for_each(|sender| sender.give_up());
            self.java.iter().for_each(|java| java.give_up());
            let _ = timeout(
                GIVE_UP_TIMEOUT,
                join_rest(&mut self.tasks, &mut first_error),
            )
            .await;
        }
        self.tasks.shutdown().await;
        let own = self.own.iter().map(|producer| producer.outcome());
        let others = self.librdkafka.iter().map(|sender| sender.outcome());
        let java = self.java.iter().flat_map(|java| java.outcomes());
        (
            own.chain(others).chain(java).collect(),
            first_error.map_or(Ok(()), Err),
        )
    }

    /// Whether requests hardly ever waited for an answer: then it is the harness that was waited for.
    pub fn seldom_waited(&self) -> bool {
        let run = self.own.first().map(|producer| &producer.run);
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        run.is_some_and(|run| count(&run.sent) > 100 && count(&run.waited) * 20 < count(&run.sent))
    }
}

/// Waits for all, and keeps the first error.
async fn join_rest(tasks: &mut JoinSet<Result<()>>, first_error: &mut Option<LoadError>) {
    while let Some(ended) = tasks.join_next().await {
        *first_error = first_error.take().or(joined(ended).err());
    }
}

/// Where each connection goes, and the partitions it writes to. Every producer has one connection to every
/// broker that leads partitions, as a client has; a producer that waits for each answer has one alone, so
/// that it never has two requests on their way. Each begins its round at another partition.
fn places(plan: &LoadPlan, topic: &Topic) -> Result<Vec<(String, Vec<u32>)>> {
    let leaders = topic.by_leader();
    let mut places = Vec::new();
    for producer in 0..plan.connections {
        for (broker, (address, partitions)) in leaders.iter().enumerate() {
            if plan.in_flight == 1 && producer % leaders.len() != broker {
                continue;
            }
            if plan.batches_per_request > partitions.len() {
                return Err(LoadError::Usage(format!(
                    "--batches-per-request {} needs as many partitions on each broker, {address} \
                     leads {}",
                    plan.batches_per_request,
                    partitions.len()
                )));
            }
            let mut partitions = partitions.clone();
            let shift = producer * partitions.len() / plan.connections + producer;
            let shift = shift % partitions.len();
            partitions.rotate_left(shift);
            places.push((address.to_string(), partitions));
        }
    }
    Ok(places)
}

/// Records that come together while a connection lingers; `None` without a rate.
fn together(plan: &LoadPlan, connections: usize) -> Option<f64> {
    let per_second = match plan.rate {
        Rate::Max => return None,
        Rate::BytesPerSecond(rate) => rate / plan.mean_record_bytes(),
        Rate::RecordsPerSecond(rate) => rate,
    };
    Some(per_second / connections as f64 * plan.linger.as_secs_f64())
}

/// As many as fit or, with a rate, come together.
fn batch_records(plan: &LoadPlan, connections: usize) -> u32 {
    let most = records_that_fit(plan.record_bytes, plan.batch_bytes.unwrap_or(BATCH_BYTES));
    together(plan, connections).map_or(most, |records| (records.round() as u32).clamp(1, most))
}

/// The same where records differ.
fn batch_bytes(plan: &LoadPlan, connections: usize) -> usize {
    let most = plan.batch_bytes.unwrap_or(BATCH_BYTES);
    let bytes = |records: f64| (records * plan.mean_record_bytes()) as usize;
    together(plan, connections).map_or(most, |records| bytes(records).clamp(1, most))
}

/// One connection's round of sends.
struct Lane {
    address: String,
    partitions: Vec<u32>,
    /// The pool's batches for them, one by one, if it matters which.
    slots: Vec<u64>,
    /// Bytes or records in a round, whatever the rate counts.
    amount: f64,
}

impl Lane {
    /// `None` if no batch of the pool belongs to these partitions.
    fn new(plan: &LoadPlan, pool: &Pool, address: String, partitions: Vec<u32>) -> Option<Lane> {
        let amount = |batch: &Batch| match plan.rate {
            Rate::RecordsPerSecond(_) => f64::from(batch.records),
            _ => batch.payload_bytes as f64,
        };
        if plan.mix.is_none() {
            return Some(Lane {
                address,
                amount: partitions.len() as f64 * amount(pool.batch(0)),
                partitions,
                slots: Vec::new(),
            });
        }
        let own: BTreeSet<u32> = partitions.iter().copied().collect();
        let belongs = |slot: &u64| {
            pool.batch(*slot)
                .partition
                .is_some_and(|p| own.contains(&p))
        };
        let mut slots: Vec<u64> = (0..pool.len() as u64).filter(belongs).collect();
        // Connections begin at different batches, as they do at different partitions.
        let begin = partitions[0] as usize * slots.len() / own.len().max(1);
        let begin = begin % slots.len().max(1);
        slots.rotate_left(begin);
        let batches = || slots.iter().map(|slot| pool.batch(*slot));
        (!slots.is_empty()).then(|| Lane {
            address,
            partitions: batches().filter_map(|batch| batch.partition).collect(),
            amount: batches().map(amount).sum(),
            slots: slots.clone(),
        })
    }

    /// This connection's share of the rate.
    fn schedule(&self, plan: &LoadPlan, total: f64, place: f64) -> Option<Schedule> {
        let rate = match plan.rate {
            Rate::Max => return None,
            Rate::BytesPerSecond(rate) | Rate::RecordsPerSecond(rate) => rate * self.amount / total,
        };
        let in_request =
            self.amount / self.partitions.len() as f64 * plan.batches_per_request as f64;
        let interval = Duration::from_secs_f64(in_request / rate);
        Some(Schedule {
            first: interval.mul_f64(place),
            interval,
            shape: plan.shape.clone(),
        })
    }
}

fn shares(plan: &LoadPlan, pool: &Pool, places: Vec<(String, Vec<u32>)>) -> Vec<Share> {
    let lanes = places.into_iter();
    let lanes =
        lanes.filter_map(|(address, partitions)| Lane::new(plan, pool, address, partitions));
    let lanes: Vec<Lane> = lanes.collect();
    let total: f64 = lanes.iter().map(|lane| lane.amount).sum();
    let count = lanes.len() as f64;
    let shares = lanes.into_iter().zip(0u32..).map(|(lane, number)| Share {
        schedule: lane.schedule(plan, total, f64::from(number) / count),
        address: lane.address,
        ledger: Ledger::new(number, lane.partitions),
        slots: lane.slots,
        idempotent: None,
    });
    shares.collect()
}
