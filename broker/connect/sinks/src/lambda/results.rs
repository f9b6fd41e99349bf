//! Writes a function's results to a topic, before the offsets of their records are committed.

use std::collections::HashMap;
use std::time::Duration;

use futures_util::future::try_join_all;
use ottla_connect::config::Settings;
use ottla_connect::error::{ConnectError, ErrorKind};
use ottla_connect_sdk::base::denial::KafkaCause;
use ottla_connect_sdk::clients::brokers::{Brokers, NewTopic};
use ottla_connect_sdk::clients::client::Producer;
use ottla_connect_sdk::clients::kafka::idempotent;
use ottla_connect_sdk::sinks::context::Surroundings;
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::FutureRecord;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::event::{Item, Message};

pub const TOPIC: &str = "reporter.result.topic.name";
const QUEUE_WAIT: Duration = Duration::from_secs(120);
/// Holds Lambda's largest response, 6 MiB, as a JSON string.
const RESULT_BYTES_MAX: &str = "16777216";

pub struct Results {
    producer: Producer,
    topic: String,
    quotes_values: bool,
}

fn failure(topic: &str, error: &(impl KafkaCause + std::fmt::Display)) -> ConnectError {
    let message = format!("result topic {topic}: {error}");
    error.classify(ConnectError::new(ErrorKind::Connect, message))
}

impl Results {
    /// Creates the topic if it is missing. `None` if the connector has no result topic.
    pub fn start(
        settings: &Settings,
        around: &Surroundings,
    ) -> Result<Option<Results>, ConnectError> {
        let topic = settings.text(TOPIC).filter(|topic| !topic.is_empty());
        let (Some(topic), Some(kafka)) = (topic, &around.kafka) else {
            return Ok(None);
        };
        let new = NewTopic {
            name: topic,
            partitions: settings.long("reporter.result.topic.partitions") as i32,
            replication_factor: settings.long("reporter.result.topic.replication.factor") as i16,
            configs: &[("max.message.bytes", RESULT_BYTES_MAX)],
        };
        let (runtime, wait) = (&around.runtime, kafka.admin.request_timeout());
        Brokers::admin(&kafka.admin, runtime.clone())
            .and_then(|brokers| runtime.block_on(brokers.ensure_topic(&new, wait)))
            .map_err(|error| failure(topic, &error))?;
        let mut config = kafka.producer.clone();
        if config.get("message.max.bytes").is_none() {
            config.set("message.max.bytes", RESULT_BYTES_MAX);
        }
        // The Java client's partitioner.
        idempotent(config.set("partitioner", "murmur2_random"));
        Ok(Some(Results {
            producer: config.producer().map_err(|error| failure(topic, &error))?,
            topic: topic.to_owned(),
            quotes_values: settings.required_text("reporter.result.topic.value.format") == "json",
        }))
    }

    pub async fn write(&self, messages: &[Message], response: &[u8]) -> Result<(), ConnectError> {
        let inputs: HashMap<_, _> = messages.iter().map(|m| (&m.item, m)).collect();
        let response = String::from_utf8_lossy(response);
        let mut sends = Vec::new();
        for (item, value) in split(&response) {
            let input = match messages {
                [only] => Some(only),
                _ => item.and_then(|item| inputs.get(&item).copied()),
            };
            sends.push(self.send(input, value));
        }
        try_join_all(sends).await.map(drop)
    }

    async fn send(&self, input: Option<&Message>, value: &str) -> Result<(), ConnectError> {
        let quoted = self
            .quotes_values
            .then(|| serde_json::json!(value).to_string());
        let mut result =
            FutureRecord::<[u8], str>::to(&self.topic).payload(quoted.as_deref().unwrap_or(value));
        if let Some(Message { record, item, .. }) = input {
            let mut headers = OwnedHeaders::new();
            for (key, value) in [
                ("input_record_topic", item.topic.clone()),
                ("input_record_partition", item.partition.to_string()),
                ("input_record_offset", item.offset.to_string()),
                (
                    "input_record_timestamp",
                    record.timestamp.unwrap_or(-1).to_string(),
                ),
            ] {
                let value = Some(value.as_str());
                headers = headers.insert(Header { key, value });
            }
            (result.key, result.headers) = (record.key.as_deref(), Some(headers));
        }
        let sent = self.producer.send(result, QUEUE_WAIT).await;
        sent.map(drop)
            .map_err(|(error, _)| failure(&self.topic, &error))
    }
}

/// The `payload` of each element of an array, with the record that it names. Any other response is one result.
fn split(response: &str) -> Vec<(Option<Item>, &str)> {
    #[derive(Deserialize)]
    struct Element<'a> {
        #[serde(borrow)]
        payload: &'a RawValue,
    }
    match serde_json::from_str::<Option<Vec<Element<'_>>>>(response) {
        Ok(elements) => {
            let payloads = elements.into_iter().flatten().map(|e| e.payload.get());
            payloads
                .map(|text| (serde_json::from_str(text).ok(), text))
                .collect()
        }
        Err(_) if response.is_empty() => Vec::new(),
        Err(_) => vec![(None, response)],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_result_keeps_its_text() {
        let payload = r#"{"topic":"t","partition":1,"offset":2,"result":0.10000000000000000001}"#;
        let response = format!(r#"[{{"payload":{payload}}}, {{"payload":7}}]"#);
        let item = Item {
            topic: "t".into(),
            partition: 1,
            offset: 2,
        };
        assert_eq!(split(&response), [(Some(item), payload), (None, "7")]);
        for other in [r#"{"statusCode":200}"#, "[1,2]", "not JSON"] {
            assert_eq!(split(other), [(None, other)]);
        }
        for nothing in ["", "null", "[]"] {
            assert!(split(nothing).is_empty());
        }
    }
}
