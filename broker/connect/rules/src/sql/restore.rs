//! Reads the changelog of newly assigned partitions.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Display;
use std::time::Duration;

use ottla_connect_sdk::base::job::ROUND;
use ottla_connect_sdk::clients::client::KafkaConfig;
use ottla_connect_sdk::clients::native;
use rdkafka::consumer::Consumer as _;
use rdkafka::{Message, Offset};

use super::consumers::{Polled, Reader};
use super::task::{ASK_WAIT, Fault, Loader, Setup, Stored};

/// One round reads about this much.
const ROUND_BYTES: usize = 4 << 20;
/// What a record counts as, in addition to its value.
const RECORD_OVERHEAD: usize = 256;

struct Reading {
    loader: Loader,
    /// The high watermark when the partition was assigned. All committed state is below it.
    end: i64,
}

pub struct Restorer {
    topic: String,
    reader: Reader,
    is_assigned: bool,
    reading: BTreeMap<i32, Reading>,
}

impl Restorer {
    /// `ends` has the high watermark of each partition to read.
    pub fn new(
        setup: &Setup,
        consumer: &KafkaConfig,
        topic: &str,
        ends: HashMap<i32, i64>,
    ) -> Result<Restorer, Fault> {
        let reading = ends.into_iter().map(|(index, end)| {
            let loader = Loader::new(setup, index);
            (index, Reading { loader, end })
        });
        Ok(Restorer {
            topic: topic.to_owned(),
            reader: Reader::of_table(consumer, topic)?,
            is_assigned: false,
            reading: reading.collect(),
        })
    }

    pub fn is_done(&self) -> bool {
        self.reading.is_empty()
    }

    pub fn bytes(&self) -> usize {
        self.reading
            .values()
            .map(|reading| reading.loader.bytes())
            .sum()
    }

    /// Starts to read once no open transaction hides records below the ends.
    fn assign(&mut self) -> Result<(), Fault> {
        let indexes = self.reading.keys().copied();
        let stable = self
            .reader
            .offsets(&self.topic, indexes.clone(), Offset::End, ASK_WAIT)?;
        self.is_assigned =
            (self.reading.iter()).all(|(index, reading)| stable.get(index) >= Some(&reading.end));
        if !self.is_assigned {
            std::thread::sleep(ROUND);
            return Ok(());
        }
        self.reader
            .assign(indexes.map(|index| (self.topic.as_str(), index, Offset::Beginning)))
    }

    /// Reads for a short time, and moves the finished partitions to `done`.
    pub fn round(&mut self, done: &mut BTreeMap<i32, Stored>) -> Result<(), Fault> {
        if !self.is_assigned {
            return self.assign();
        }
        let topic = self.topic.as_str();
        let (mut wait, mut bytes): (Duration, _) = (ROUND, 0);
        while bytes < ROUND_BYTES {
            match self.reader.poll(std::mem::take(&mut wait))? {
                Polled::Nothing => break,
                Polled::Record(message) => {
                    let index = message.partition();
                    bytes += message.payload_len() + RECORD_OVERHEAD;
                    if let Some(reading) = self.reading.get_mut(&index) {
                        let applied = reading
                            .loader
                            .apply(message.key().unwrap_or_default(), message.payload());
                        applied.map_err(|cause| damaged(topic, index, cause))?;
                    }
                }
                Polled::End(index) => {
                    // A new leader can briefly report a lower high watermark.
                    let bounds =
                        native::fetched_bounds(self.reader.consumer().client(), topic, index);
                    let high = bounds.map_or(-1, |(_, high)| high);
                    if self
                        .reading
                        .get(&index)
                        .is_some_and(|reading| high >= reading.end)
                        && let Some(reading) = self.reading.remove(&index)
                    {
                        let stored = reading.loader.finish();
                        done.insert(index, stored.map_err(|cause| damaged(topic, index, cause))?);
                    }
                }
            }
        }
        Ok(())
    }
}

fn damaged(topic: &str, index: i32, cause: impl Display) -> Fault {
    Fault::permanent(format!(
        "the state in {topic}-{index} cannot be restored: {cause}. Delete that topic and restart the connector to \
         rebuild the state from the input"
    ))
}
