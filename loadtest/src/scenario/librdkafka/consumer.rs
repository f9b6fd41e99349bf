//! A librdkafka consumer of all partitions.

use std::thread;
use std::time::{Duration, Instant};

use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::message::Message;
use rdkafka::{Offset, TopicPartitionList};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{POLL_TIMEOUT, config, refused};
use crate::client::access::FETCH_QUEUE_BACKOFF;
use crate::client::cluster::{LEADERS_TIMEOUT, Topic};
use crate::client::group::find_coordinator;
use crate::error::{LoadError, Result};
use crate::flow::Flow;
use crate::monitor::joined;
use crate::scenario::reader::{Read, ReadPlan};
use crate::verify::PartitionVerifier;

/// librdkafka cannot assign partitions without a group. The consumer neither joins it nor commits.
const GROUP: &str = "loadtest";
/// The pause in fetching when the prefetch queue is full. The default is 1 s, and the queue's 64 MB last about 0.1 s.
const FETCH_QUEUE_BACKOFF_MS: &str = "10";
const COORDINATOR_WAIT: Duration = Duration::from_secs(5);
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// Creates consumers and connects them to every leader, so that neither is measured.
pub async fn connect_consumers(
    bootstrap: &str,
    topic: &Topic,
    count: usize,
) -> Result<Vec<BaseConsumer>> {
    // The first search for a coordinator makes the brokers create `__consumer_offsets`. Reading works without one.
    let _ = timeout(
        COORDINATOR_WAIT,
        find_coordinator(&topic.access, bootstrap, GROUP),
    )
    .await;
    let mut config = config(&topic.access, bootstrap);
    config.set("group.id", GROUP);
    config.set("enable.auto.commit", "false");
    if config.get(FETCH_QUEUE_BACKOFF).is_none() {
        config.set(FETCH_QUEUE_BACKOFF, FETCH_QUEUE_BACKOFF_MS);
    }
    let topic = topic.clone();
    let connect = move |_| {
        let consumer: BaseConsumer = config.create().map_err(refused("starting a consumer"))?;
        for led in topic.by_leader().values() {
            let offsets = consumer.fetch_watermarks(&topic.name, led[0] as i32, LEADERS_TIMEOUT);
            offsets.map_err(refused("connecting a consumer"))?;
        }
        Ok(consumer)
    };
    joined(tokio::task::spawn_blocking(move || (0..count).map(connect).collect()).await)
}

/// The counterpart of `reader::spawn`.
pub fn spawn_reader(
    tasks: &mut JoinSet<Result<Read>>,
    consumer: BaseConsumer,
    topic: &Topic,
    from: &[i64],
    plan: &ReadPlan,
) {
    let positions = from.iter().zip(0..).map(|(first, partition)| {
        PartitionVerifier::new(partition, *first, plan.check, plan.runs.clone())
    });
    let (positions, plan, topic) = (positions.collect(), plan.clone(), topic.name.clone());
    let (sender, result) = oneshot::channel();
    // The result is sent before the consumer is closed, which takes 0.1 s or more.
    tokio::task::spawn_blocking(move || {
        sender.send(read(&consumer, &topic, positions, &plan)).ok()
    });
    let panicked = |_| {
        Err(LoadError::Incomplete(
            "a librdkafka consumer panicked".into(),
        ))
    };
    tasks.spawn(async move { result.await.unwrap_or_else(panicked) });
}

fn read(
    consumer: &BaseConsumer,
    topic: &str,
    mut positions: Read,
    plan: &ReadPlan,
) -> Result<Read> {
    let mut assignment = TopicPartitionList::new();
    for position in &positions {
        let (partition, offset) = (position.partition() as i32, position.next_offset());
        assignment
            .add_partition_offset(topic, partition, Offset::Offset(offset))
            .map_err(refused("assigning"))?;
    }
    // Fetching starts with the assignment.
    thread::sleep(plan.begin.saturating_duration_since(Instant::now()));
    consumer.assign(&assignment).map_err(refused("assigning"))?;
    let mut tally = plan.flow.as_ref().map(Flow::tally);
    let mut last = Instant::now();
    loop {
        let done = |ends: &[i64]| {
            positions
                .iter()
                .zip(ends)
                .all(|(p, end)| p.next_offset() >= *end)
        };
        if plan.ends.is_stopped() || plan.ends.get().is_some_and(done) {
            return Ok(positions);
        }
        let message = match consumer.poll(POLL_TIMEOUT) {
            Some(message) => message.map_err(refused("reading"))?,
            None if plan.ends.get().is_some() && last.elapsed() > SILENCE_MAX => {
                let what = format!("{topic}: nothing comes before the end offset");
                return Err(LoadError::Timeout(what));
            }
            None => continue,
        };
        last = Instant::now();
        let value = message.payload().unwrap_or_default();
        let seen = positions[message.partition() as usize].record(message.offset(), value);
        if let Some(tally) = &mut tally {
            let start = tally.flow.window.start;
            let due_us = seen.due_us.filter(|_| plan.timed);
            let due = due_us.map(|us| start + Duration::from_micros(us));
            tally.add(last, seen.records, seen.bytes);
            if let Some(due) = due {
                tally.late(last, due, seen.records);
            }
        }
    }
}
