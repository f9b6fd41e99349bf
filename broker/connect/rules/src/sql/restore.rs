//! Reads the changelog of newly assigned partitions.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Display;
use std::time::Duration;

use ottla_connect_sdk::base::job::ROUND;
use ottla_connect_sdk::clients::native;
use ottla_sql::engine::{Restore, Restored, State};
use rdkafka::consumer::Consumer as _;
use rdkafka::{Message, Offset};

use super::checkpoint::{CHECKPOINT_KEY, Checkpoint, STATE_PREFIX};
use super::consumers::{ASK_WAIT, Polled, Reader};
use super::fault::Fault;
use super::session::Setup;

/// One round reads about this much.
const ROUND_BYTES: usize = 4 << 20;
/// What a record counts as, in addition to its value.
const RECORD_OVERHEAD: usize = 256;

/// A partition's committed state.
pub struct Stored {
    pub state: State,
    /// Whether the state has everything that the statement reads.
    pub is_complete: bool,
    pub checkpoint: Option<Checkpoint>,
}

impl Stored {
    pub fn empty(setup: &Setup, index: i32) -> Stored {
        Stored {
            state: State::new(&setup.config.rule, &setup.upstreams(index)),
            is_complete: true,
            checkpoint: None,
        }
    }
}

struct Reading {
    restore: Restore,
    checkpoint: Option<Checkpoint>,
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
    pub fn new(setup: &Setup, topic: &str, ends: HashMap<i32, i64>) -> Result<Restorer, Fault> {
        let reading = ends.into_iter().map(|(index, end)| {
            let restore = Restore::new(&setup.config.rule, &setup.upstreams(index));
            (
                index,
                Reading {
                    restore,
                    checkpoint: None,
                    end,
                },
            )
        });
        Ok(Restorer {
            topic: topic.to_owned(),
            reader: Reader::of_table(&setup.consumer, topic)?,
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
            .map(|reading| reading.restore.bytes())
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
                        let applied =
                            reading.apply(message.key().unwrap_or_default(), message.payload());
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
                        let finished = reading.restore.finish();
                        let (state, restored) =
                            finished.map_err(|cause| damaged(topic, index, cause))?;
                        let is_complete = matches!(restored, Restored::Complete | Restored::Empty);
                        let checkpoint = reading.checkpoint;
                        done.insert(
                            index,
                            Stored {
                                state,
                                is_complete,
                                checkpoint,
                            },
                        );
                    }
                }
            }
        }
        Ok(())
    }
}

impl Reading {
    fn apply(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), String> {
        match key {
            CHECKPOINT_KEY => {
                let checkpoint = value.map(serde_json::from_slice).transpose();
                self.checkpoint = checkpoint.map_err(|error| error.to_string())?;
                Ok(())
            }
            [STATE_PREFIX, key @ ..] => self
                .restore
                .apply(key, value)
                .map_err(|error| error.to_string()),
            _ => Err("a record has an unknown key".to_owned()),
        }
    }
}

fn damaged(topic: &str, index: i32, cause: impl Display) -> Fault {
    Fault::permanent(format!(
        "the state in {topic}-{index} cannot be restored: {cause}. Delete that topic and restart the connector to \
         rebuild the state from the input"
    ))
}
