//! `ottla migrate check` and `ottla migrate verify`. Without a link, the tests copy the records as MirrorMaker would.

mod kafka;
mod link;
mod options;
mod verify;

use std::net::SocketAddr;
use std::process::Command;

use ottla_tests::batch::{Batch, Codec, Record};
use ottla_tests::broker::binary;
use ottla_tests::client::{Connection, Topic, checked};
use ottla_tests::places::{Places, settled};
use serde_json::Value;

/// No record expires during a test.
const FOREVER: (&str, &str) = ("retention.ms", "-1");

#[derive(Debug)]
struct Run {
    code: i32,
    stdout: String,
    stderr: String,
}

fn migrate(arguments: &[&str]) -> Run {
    ottla(&[&["migrate"], arguments].concat())
}

fn ottla(arguments: &[&str]) -> Run {
    let mut command = Command::new(binary());
    command.args(arguments);
    let output = tokio::task::block_in_place(|| command.output()).expect("ottla runs");
    Run {
        code: output.status.code().expect("no signal ends it"),
        stdout: String::from_utf8_lossy(&output.stdout).into(),
        stderr: String::from_utf8_lossy(&output.stderr).into(),
    }
}

fn verify(source: SocketAddr, target: SocketAddr, options: &[&str]) -> Run {
    let (source, target) = (source.to_string(), target.to_string());
    migrate(
        &[
            &["verify", "--source", &source, "--target", &target],
            options,
        ]
        .concat(),
    )
}

impl Run {
    fn json(&self) -> Value {
        serde_json::from_str(&self.stdout).unwrap_or_else(|_| panic!("{self:#?}"))
    }

    /// One sorted line for each finding of a severity: its kind, and those of `keys` that it has.
    fn findings(&self, severity: &str, keys: &[&str]) -> Vec<String> {
        let line = |finding: &Value| {
            let values = ["kind"]
                .iter()
                .chain(keys)
                .filter_map(|key| finding.get(key));
            let values: Vec<String> = values.map(Value::to_string).collect();
            values.join(" ").replace('"', "")
        };
        let json = self.json();
        let all = json["findings"].as_array().expect("a list").iter();
        let mut lines: Vec<String> = all
            .filter(|f| f["severity"] == severity)
            .map(line)
            .collect();
        lines.sort();
        lines
    }
}

async fn create(places: &Places, name: &str, partitions: i32, configs: &[(&str, &str)]) {
    let topic = Topic {
        name,
        partitions,
        configs,
    };
    places
        .any()
        .await
        .unwrap()
        .create_topic(topic)
        .await
        .unwrap();
}

/// Writes one record for each letter, in one batch. Its key is the letter in lower case, and its timestamp the letter's code.
async fn write(places: &Places, topic: &str, partition: i32, letters: &str, codec: Codec) {
    let record = |letter: u8| Record {
        key: Some(vec![letter.to_ascii_lowercase()].into()),
        value: Some(vec![letter].into()),
        timestamp_ms: letter.into(),
    };
    let batch = Batch::plain(letters.bytes().map(record).collect()).with_codec(codec);
    let produce = async || {
        let mut leader = places.leader(topic, partition).await?;
        let produced = leader.produce(topic, partition, batch.encode()).await?;
        checked("Produce", produced.error_code, ())
    };
    settled("produce", produce).await;
}

/// Creates a topic of one partition with these records.
async fn fill(places: &Places, topic: &str, configs: &[(&str, &str)], letters: &str) {
    create(places, topic, 1, configs).await;
    write(places, topic, 0, letters, Codec::None).await;
}

async fn commit(places: &Places, group: &str, topic: &str, offset: i64) {
    let commit = async || {
        // On Kafka, only this lookup creates the offsets topic.
        let address = places.any().await?.coordinator(group).await?;
        let mut coordinator = Connection::open(address).await?;
        coordinator.commit(group, topic, 0, offset).await
    };
    settled("commit", commit).await;
}
