//! Real clients for `failover`. All partitions share one idempotent producer with default retry settings.

use std::sync::Arc;
use std::time::Duration;

use rdkafka::producer::{FutureProducer, FutureRecord};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use crate::client::access::IDEMPOTENCE;
use crate::client::cluster::{RETRY_INTERVAL, Topic};
use crate::compare::kafka::{cache_dir, class_path};
use crate::compare::process::Process;
use crate::error::{LoadError, Result};
use crate::scenario::{Client, librdkafka};

const PROGRAM: &str = include_str!("../../../compare/FailoverProducer.java");

impl Client {
    /// One handle per partition; none for the harness's own client.
    pub(super) async fn start(self, topic: &Topic) -> Result<Vec<Handle>> {
        match self {
            Client::Own => Ok(Vec::new()),
            Client::Librdkafka => {
                let mut config = librdkafka::config(&topic.access, &topic.brokers.join(","));
                let created = config.set(IDEMPOTENCE, "true").create();
                let producer: FutureProducer =
                    created.map_err(librdkafka::refused("starting a producer"))?;
                Ok(topic
                    .leaders
                    .iter()
                    .map(|_| Handle::Librdkafka(producer.clone()))
                    .collect())
            }
            Client::Java => start_java(topic).await,
        }
    }
}

/// The producer ends when its last handle is dropped.
pub(super) enum Handle {
    Librdkafka(FutureProducer),
    Java {
        relay: BufReader<TcpStream>,
        _process: Arc<Process>,
    },
}

impl Handle {
    /// Returns when the record is acknowledged or the client gives up.
    pub(super) async fn send(&mut self, topic: &str, partition: u32, value: &[u8]) -> Result<()> {
        let failed =
            |why: &str| LoadError::Incomplete(format!("producing to partition {partition}: {why}"));
        match self {
            Handle::Librdkafka(producer) => {
                let record = FutureRecord::<(), [u8]>::to(topic)
                    .partition(partition as i32)
                    .payload(value);
                let sent = producer.send(record, Duration::ZERO).await;
                sent.map(drop)
                    .map_err(|(error, _)| failed(&error.to_string()))
            }
            Handle::Java { relay, .. } => {
                let lost = |cause| LoadError::system("cannot reach the Java producer", cause);
                let header = [partition, value.len() as u32].map(u32::to_be_bytes);
                let request = [header.as_flattened(), value].concat();
                relay.write_all(&request).await.map_err(lost)?;
                let mut response = String::new();
                relay.read_line(&mut response).await.map_err(lost)?;
                match response.as_str() {
                    "\n" => Ok(()),
                    "" => Err(failed("the Java producer has exited")),
                    error => Err(failed(error.trim_end())),
                }
            }
        }
    }
}

async fn start_java(topic: &Topic) -> Result<Vec<Handle>> {
    let protocol = topic.access.librdkafka.get("security.protocol");
    if protocol.is_some_and(|protocol| !protocol.eq_ignore_ascii_case("plaintext")) {
        return Err(LoadError::Usage(
            "--client java needs a plaintext listener".into(),
        ));
    }
    let class_path = class_path().await?;
    let folder = cache_dir()?.join(format!("failover-{}", std::process::id()));
    let failed = |cause| LoadError::system("cannot start the Java producer", cause);
    let (program, log) = (folder.join("FailoverProducer.java"), folder.join("log"));
    std::fs::create_dir_all(&folder).map_err(failed)?;
    std::fs::write(&program, PROGRAM).map_err(failed)?;
    let listener = TcpListener::bind("127.0.0.1:0").await.map_err(failed)?;
    let command = [
        "java",
        "-Dorg.slf4j.simpleLogger.defaultLogLevel=error",
        "-cp",
        &class_path,
        &program.to_string_lossy(),
        &topic.brokers.join(","),
        &topic.name,
        &listener.local_addr().map_err(failed)?.port().to_string(),
        &topic.partitions().to_string(),
    ];
    let mut process = Process::spawn(&command.map(String::from), Some(&log), &[])?;
    let mut relays = Vec::new();
    // The program exits if it gets no metadata within `max.block.ms`.
    while relays.len() < topic.leaders.len() {
        if let Ok(accepted) = tokio::time::timeout(RETRY_INTERVAL, listener.accept()).await {
            relays.push(BufReader::new(accepted.map_err(failed)?.0));
        } else if process.exit_status()?.is_some() {
            let what = format!("the Java producer has exited: see {}", log.display());
            return Err(LoadError::Incomplete(what));
        }
    }
    std::fs::remove_dir_all(&folder).map_err(failed)?;
    let process = Arc::new(process);
    let handle = |relay| Handle::Java {
        relay,
        _process: process.clone(),
    };
    Ok(relays.into_iter().map(handle).collect())
}
