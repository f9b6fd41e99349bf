//! Reads the checkpoint topic.

use std::collections::HashSet;
use std::time::Instant;

use ottla_connect::audit::Checkpoint;
use ottla_connect_sdk::clients::client::{Client, KafkaConfig};
use ottla_connect_sdk::clients::command_line::{ATTEMPT_WAIT, LastError, SILENCE_MAX, metadata};
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::{Message, Offset, TopicPartitionList};

/// The checkpoints of all archives.
#[derive(Default)]
pub struct Topic {
    pub name: String,
    /// With their partition and offset.
    pub checkpoints: Vec<((i32, i64), Checkpoint)>,
    /// Records that are not checkpoints.
    pub unreadable: u64,
}

/// Reads to the end of the topic. A partial read is an error, because it could miss the newest checkpoints.
pub fn read(client: KafkaConfig, name: &str) -> Result<Topic, String> {
    read_all(&client, name).map_err(|why| format!("checkpoint topic {name}: {why}"))
}

fn read_all(client: &KafkaConfig, name: &str) -> Result<Topic, String> {
    let consumer = client.create(LastError::default());
    let consumer: Client<BaseConsumer<LastError>> = consumer.map_err(|e| e.to_string())?;
    let mut assignment = TopicPartitionList::new();
    let mut unfinished = HashSet::new();
    for topic in metadata(&consumer, name)?.topics() {
        if let Some(error) = topic.error() {
            return Err(RDKafkaErrorCode::from(error).to_string());
        }
        for partition in topic.partitions() {
            unfinished.insert(partition.id());
            let added = assignment.add_partition_offset(name, partition.id(), Offset::Beginning);
            added.map_err(|e| e.to_string())?;
        }
    }
    consumer.assign(&assignment).map_err(|e| e.to_string())?;
    let mut topic = Topic {
        name: name.to_owned(),
        ..Topic::default()
    };
    let mut progress = Instant::now();
    let mut problem = "the brokers do not respond".to_owned();
    while !unfinished.is_empty() {
        match consumer.poll(ATTEMPT_WAIT) {
            Some(Ok(record)) => {
                progress = Instant::now();
                match Checkpoint::from_bytes(record.payload().unwrap_or_default()) {
                    Ok(checkpoint) => {
                        let position = (record.partition(), record.offset());
                        topic.checkpoints.push((position, checkpoint));
                    }
                    Err(_) => topic.unreadable += 1,
                }
            }
            Some(Err(KafkaError::PartitionEOF(partition))) => {
                unfinished.remove(&partition);
            }
            Some(Err(error)) => problem = error.to_string(),
            None => {}
        }
        if progress.elapsed() > SILENCE_MAX {
            return Err(problem);
        }
    }
    Ok(topic)
}
