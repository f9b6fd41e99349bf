//! What the Java process is to do, as its constructor reads it. Numbers are big-endian longs.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::BufMut;

use crate::client::CLIENT_ID;
use crate::error::{LoadError, Result};
use crate::scenario::Target;
use crate::scenario::clients::{ProducerSettings, schedule};
use crate::scenario::consume::ConsumePlan;
use crate::scenario::load::{LoadPlan, Rate};
use crate::scenario::shape::Schedule;
use crate::stamp::lone_value;

/// The distinct values that producers send in turn have about this size together.
const VALUES_BYTES: usize = 1 << 20;
const VALUES_MAX: usize = 1024;
/// `consume` warms up on the first `1 / WARM_UP_SHARE` of the topic, if that has at least `WARM_UP_RECORDS_MIN` records.
const WARM_UP_SHARE: u64 = 40;
const WARM_UP_RECORDS_MIN: u64 = 2_500;
/// Properties that would contradict the harness, and the options that set them.
const RESERVED: [(&str, &str); 2] = [("acks", "--acks"), ("bootstrap.servers", "--bootstrap")];

type Properties = Vec<(&'static str, String)>;

#[derive(Default)]
pub(super) struct Job {
    producer_properties: Properties,
    consumer_properties: Properties,
    user_properties: BTreeMap<String, String>,
    topic: String,
    run_id: u64,
    /// One for each producer; `None` in a closed loop.
    pub schedules: Vec<Option<Schedule>>,
    pub records_per_producer: u64,
    sleep_min: Duration,
    waits_for_each: bool,
    pub consumers: usize,
    times_arrivals: bool,
    warm_up_records: u64,
    /// Where the consumers start in partition 0, 1, 2, ...
    pub from: Vec<i64>,
    pub values: Vec<Vec<u8>>,
    /// The clients move as many bytes as they can.
    pub is_bulk: bool,
}

impl Job {
    fn new(target: &Target, topic: &str, from: &[i64]) -> Job {
        let common = vec![
            ("bootstrap.servers", target.bootstrap.clone()),
            ("client.id", CLIENT_ID.into()),
            // Without the JMX reporter, clients start faster and can share an id.
            ("metric.reporters", String::new()),
        ];
        let mut consumer_properties = common.clone();
        consumer_properties.push(("enable.auto.commit", "false".into()));
        Job {
            producer_properties: common,
            consumer_properties,
            user_properties: target.access.properties.clone(),
            topic: topic.into(),
            from: from.to_vec(),
            ..Job::default()
        }
    }

    pub fn stream(plan: &LoadPlan, run_id: u64, from: &[i64]) -> Job {
        let settings = ProducerSettings::new(plan);
        let slots = (VALUES_BYTES / plan.record_bytes).clamp(1, VALUES_MAX) as u32;
        let mut job = Job {
            run_id,
            schedules: (0..plan.connections).map(|n| schedule(plan, n)).collect(),
            records_per_producer: settings.records.min(i64::MAX as u64),
            sleep_min: settings.sleep_min,
            waits_for_each: settings.waits_for_each,
            consumers: plan.tail_readers,
            times_arrivals: true,
            values: (0..slots)
                .map(|slot| lone_value(run_id, slot, plan.record_bytes))
                .collect(),
            is_bulk: plan.rate == Rate::Max && !settings.waits_for_each,
            ..Job::new(&plan.target, &plan.topic, from)
        };
        job.producer_properties.extend(settings.properties);
        job
    }

    pub fn consume(plan: &ConsumePlan, from: &[i64], to: &[i64]) -> Job {
        let records = to.iter().sum::<i64>() - from.iter().sum::<i64>();
        let share = Some(records as u64 / WARM_UP_SHARE);
        let mut job = Job {
            consumers: 1,
            warm_up_records: share
                .filter(|share| *share >= WARM_UP_RECORDS_MIN)
                .unwrap_or(0),
            is_bulk: true,
            ..Job::new(&plan.target, &plan.topic, from)
        };
        let bounds = plan.bounds;
        job.consumer_properties.extend([
            ("fetch.max.bytes", bounds.max_bytes.to_string()),
            (
                "max.partition.fetch.bytes",
                bounds.partition_max_bytes.to_string(),
            ),
        ]);
        job
    }

    pub fn encode(&self) -> Result<Vec<u8>> {
        for (key, option) in RESERVED {
            if self.user_properties.contains_key(key) {
                let what = format!("--client java does not take the property {key}: use {option}");
                return Err(LoadError::Usage(what));
            }
        }
        let mut out = Vec::new();
        for properties in [&self.producer_properties, &self.consumer_properties] {
            put_properties(
                &mut out,
                properties.iter().map(|(key, value)| (*key, value)),
            );
        }
        let of_user = self.user_properties.iter();
        put_properties(&mut out, of_user.map(|(key, value)| (key.as_str(), value)));
        put_bytes(&mut out, self.topic.as_bytes());
        let schedule = self.schedules.iter().flatten().next();
        let interval = schedule.map_or(Duration::ZERO, |s| s.after(s.first) - s.first);
        for number in [
            self.run_id,
            self.schedules.len() as u64,
            self.records_per_producer,
            interval.as_nanos() as u64,
            self.sleep_min.as_nanos() as u64,
            self.waits_for_each.into(),
            self.consumers as u64,
            self.times_arrivals.into(),
            self.warm_up_records,
            self.from.len() as u64,
        ] {
            out.put_u64(number);
        }
        self.from.iter().for_each(|offset| out.put_i64(*offset));
        out.put_u64(self.values.len() as u64);
        self.values
            .iter()
            .for_each(|value| put_bytes(&mut out, value));
        Ok(out)
    }
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    out.put_u64(bytes.len() as u64);
    out.put_slice(bytes);
}

fn put_properties<'a>(
    out: &mut Vec<u8>,
    properties: impl ExactSizeIterator<Item = (&'a str, &'a String)>,
) {
    out.put_u64(properties.len() as u64);
    for (key, value) in properties {
        put_bytes(out, key.as_bytes());
        put_bytes(out, value.as_bytes());
    }
}
