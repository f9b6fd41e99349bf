//! Delivers the security events of a separate worker to the topic in `ottla.rest.audit.topic`, at least once.

use std::error::Error;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

use ottla_base::supervisor;
use ottla_client::Backoff;
use ottla_connect::config::tables::rest::AUDIT_TOPIC;
use ottla_connect_sdk::base::error::WorkerError;
use ottla_connect_sdk::clients::brokers::{AdminError, Brokers, NewTopic};
use ottla_connect_sdk::clients::client::{KafkaConfig, Producer};
use ottla_connect_sdk::clients::kafka::{Role, client_config, worker_keys};
use ottla_proto::limits::{AUDIT_FLUSH_WAIT_MS, AUDIT_WINDOW_MS};
use ottla_security::http::{AuditQueues, Hooks};
use rdkafka::error::KafkaError;
use rdkafka::producer::FutureRecord;
use tokio::runtime::Handle;

use super::listener::Listening;

/// Events are gathered for this long, so that they cost few requests.
const LINGER: Duration = Duration::from_millis(200);
const RETRY_MAX: Duration = Duration::from_secs(30);
/// 90 days and 256 MiB, the defaults of the brokers' audit topic.
const RETENTION_MS: &str = "7776000000";
const RETENTION_BYTES: &str = "268435456";

/// A running delivery.
pub struct AuditTopic {
    stop: Sender<()>,
    flushed: Receiver<()>,
}

impl AuditTopic {
    /// `None` if the worker names no topic.
    pub fn start(
        listening: &mut Listening,
        queues: Box<dyn AuditQueues>,
    ) -> Result<Option<AuditTopic>, WorkerError> {
        let worker = listening.worker.clone();
        let topic = worker.props().get(AUDIT_TOPIC).map(|name| name.trim());
        let Some(topic) = topic.filter(|name| !name.is_empty()) else {
            return Ok(None);
        };
        if topic == ottla_proto::metadata::AUDIT_TOPIC {
            let message =
                format!("{AUDIT_TOPIC}: only brokers write to {topic}; name another topic");
            return Err(WorkerError::Other(message));
        }
        let config = |role: Role| -> Result<KafkaConfig, WorkerError> {
            let keys = worker_keys(role, worker.props());
            Ok(client_config(role, &keys)?)
        };
        let mut producer_config = config(Role::Producer)?;
        producer_config
            .set("acks", "all")
            .set("max.in.flight.requests.per.connection", "1")
            .set("allow.auto.create.topics", "false")
            .set("linger.ms", "5")
            .set("delivery.timeout.ms", "30000");
        let mut hooks = Hooks::default();
        (hooks.observer, hooks.changes) = (Some(queues.observer()), queues.changes());
        listening.attach(&hooks);
        let delivery = Delivery {
            queues,
            topic: topic.to_owned(),
            worker: listening.id.clone(),
            admin_config: config(Role::Admin)?,
            producer_config,
            producer: None,
            partitions: 1,
            runtime: worker.runtime().clone(),
        };
        let ((stop, stopped), (done, flushed)) = (mpsc::channel(), mpsc::channel());
        let thread = std::thread::Builder::new().name("security-audit".into());
        let spawned = thread.spawn(supervisor::thread(move || delivery.run(&stopped, &done)));
        spawned.map_err(|e| WorkerError::Other(format!("failed to start a thread: {e}")))?;
        Ok(Some(AuditTopic { stop, flushed }))
    }

    /// Delivers everything that has been recorded, or gives up after a few seconds.
    pub fn stop(self) {
        drop(self.stop);
        let wait = Duration::from_millis(AUDIT_FLUSH_WAIT_MS);
        if self.flushed.recv_timeout(wait).is_err() {
            tracing::warn!("timed out writing security audit events during shutdown");
        }
    }
}

struct Delivery {
    queues: Box<dyn AuditQueues>,
    topic: String,
    worker: String,
    admin_config: KafkaConfig,
    producer_config: KafkaConfig,
    /// `None` before the first event and after a failure.
    producer: Option<Producer>,
    /// A topic that the worker did not create may have fewer partitions than there are queues.
    partitions: usize,
    runtime: Handle,
}

impl Delivery {
    fn run(mut self, stopped: &Receiver<()>, done: &Sender<()>) {
        let mut backoff = Backoff::new(LINGER, RETRY_MAX);
        let (mut pause, mut window) = (LINGER, Instant::now());
        while stopped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
            if window.elapsed() >= Duration::from_millis(AUDIT_WINDOW_MS) {
                self.queues.close_window();
                window = Instant::now();
            }
            if self.deliver_all() {
                backoff.reset();
            }
            pause = backoff.next_delay();
        }
        self.queues.close_window();
        self.deliver_all();
        drop(self);
        let _ = done.send(());
    }

    /// False if a partition failed.
    fn deliver_all(&mut self) -> bool {
        let mut is_delivered = true;
        for partition in 0..self.queues.partitions() {
            if let Err(error) = self.deliver(partition) {
                let topic = self.topic.as_str();
                tracing::warn!(topic, partition, %error, "failed to write security audit events");
                is_delivered = false;
            }
        }
        is_delivered
    }

    /// Sends batches until the queue is empty or one fails.
    fn deliver(&mut self, partition: usize) -> Result<(), Box<dyn Error>> {
        loop {
            let records = self.queues.front(partition, &self.worker);
            if records.is_empty() {
                return Ok(());
            }
            let producer = match self.producer.take().filter(|p| !p.is_outdated()) {
                Some(producer) => producer,
                None => {
                    self.partitions = self.ensure_topic()? as usize;
                    self.producer_config.producer()?
                }
            };
            let mut deliveries = Vec::new();
            for json in &records {
                let record = FutureRecord::<[u8], [u8]>::to(&self.topic)
                    .partition((partition % self.partitions) as i32)
                    .payload(json.as_bytes());
                deliveries.push(producer.send_result(record).map_err(|(error, _)| error)?);
            }
            for delivery in deliveries {
                let outcome = self.runtime.block_on(delivery);
                let outcome = outcome.map_err(|_| KafkaError::Canceled)?;
                outcome.map_err(|(error, _)| error)?;
            }
            self.queues.remove_front(partition, records.len());
            self.producer = Some(producer);
        }
    }

    /// Returns the number of partitions.
    fn ensure_topic(&self) -> Result<i32, Box<dyn Error>> {
        let new = NewTopic {
            name: &self.topic,
            partitions: self.queues.partitions() as i32,
            replication_factor: -1,
            configs: &[
                ("cleanup.policy", "delete"),
                ("retention.ms", RETENTION_MS),
                ("retention.bytes", RETENTION_BYTES),
                ("segment.bytes", RETENTION_BYTES),
            ],
        };
        let admin = Brokers::admin(&self.admin_config, self.runtime.clone())?;
        let ensured = admin.ensure_topic(&new, self.admin_config.request_timeout());
        let cause = match self.runtime.block_on(ensured) {
            Ok(Some(partitions)) => return Ok(partitions),
            Ok(None) => "not authorized to describe the topic".to_owned(),
            Err(AdminError::Denied(why)) => why,
            Err(error) => return Err(error.into()),
        };
        // The producer may have another login, which sees the topic.
        let mut brokers = Brokers::admin(&self.producer_config, self.runtime.clone())?;
        let described = brokers.describe([new.name].into_iter())?;
        match described.partition_counts.get(new.name) {
            Some(&partitions) => Ok(partitions.max(1)),
            None => Err(cause.into()),
        }
    }
}
