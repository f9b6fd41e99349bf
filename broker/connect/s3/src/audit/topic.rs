//! Reads the checkpoint topic.

use std::collections::HashSet;
use std::path::Path;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use ottla_connect::audit::Checkpoint;
use ottla_connect::config::Props;
use ottla_connect::config::files::parse_properties;
use rdkafka::client::ClientContext;
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::metadata::Metadata;
use rdkafka::{Message, Offset, TopicPartitionList};

use super::{named, read_text};
use crate::clients::client::{Client, KafkaConfig};
use crate::clients::kafka::{Role, client_config, client_keys};

const ATTEMPT_WAIT: Duration = Duration::from_secs(2);
/// The brokers are considered unreachable after this long without progress.
const SILENCE_MAX: Duration = Duration::from_secs(20);

/// The checkpoints of all archives.
#[derive(Default)]
pub struct Topic {
    pub name: String,
    /// With their partition and offset.
    pub checkpoints: Vec<((i32, i64), Checkpoint)>,
    /// Records that are not checkpoints.
    pub unreadable: u64,
}

/// Keeps the client's explanation of its last connection error, which failed calls do not include.
#[derive(Default)]
pub struct LastError(Mutex<Option<(KafkaError, String)>>);

impl ClientContext for LastError {
    fn error(&self, error: KafkaError, reason: &str) {
        if error.rdkafka_error_code() != Some(RDKafkaErrorCode::AllBrokersDown) {
            *self.0.lock().expect("no panic while it is held") = Some((error, reason.to_owned()));
        }
    }
}

impl ConsumerContext for LastError {}

/// Uses only the connection and security settings of the file.
pub fn client(servers: &str, file: Option<&Path>) -> Result<KafkaConfig, String> {
    let mut config = match file {
        None => KafkaConfig::default(),
        Some(file) => {
            let props = parse_properties(&file.to_string_lossy(), &read_text(file)?);
            let keys = client_keys(
                Role::Consumer,
                &props.map_err(|e| e.to_string())?,
                &Props::new(),
            );
            let config = keys.and_then(|keys| client_config(Role::Consumer, &keys));
            config.map_err(|e| named(file, &e))?
        }
    };
    config.set("bootstrap.servers", servers);
    Ok(without_group(config))
}

/// The client requires a group id even to read assigned partitions. It never joins the group.
pub fn without_group(mut config: KafkaConfig) -> KafkaConfig {
    config
        .set("group.id", "ottla-audit-verify")
        .set("enable.auto.commit", "false")
        .set("enable.partition.eof", "true");
    config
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

pub fn metadata(consumer: &BaseConsumer<LastError>, name: &str) -> Result<Metadata, String> {
    let began = Instant::now();
    loop {
        let error = match consumer.fetch_metadata(Some(name), ATTEMPT_WAIT) {
            Ok(metadata) => return Ok(metadata),
            Err(error) => error,
        };
        // Polling delivers the connection errors to the context, and ends with a pause.
        while began.elapsed() < SILENCE_MAX && consumer.poll(Duration::from_millis(100)).is_some() {
        }
        let last = consumer.context().0.lock();
        let last = last.expect("no panic while it is held").clone();
        let (error, reason) = last.unwrap_or_else(|| (error.clone(), error.to_string()));
        let is_rejected = matches!(
            error.rdkafka_error_code(),
            Some(RDKafkaErrorCode::Authentication | RDKafkaErrorCode::SSL)
        );
        if is_rejected || began.elapsed() >= SILENCE_MAX {
            return Err(reason);
        }
    }
}
