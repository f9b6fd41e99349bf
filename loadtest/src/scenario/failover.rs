//! `failover`: a producer for each partition, one record in flight, goes on across the end of a broker.
//! Measured is the longest time between two acknowledgements of one partition.
//!
//! Producers behave as Kafka's do: idempotent, the same bytes again after a retriable error or a lost
//! connection, to whoever Metadata then says leads.

mod clients;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use kafka_protocol::ResponseError;
use tokio::task::JoinSet;
use tokio::time::timeout;

use self::clients::Handle;
use super::audience::Written;
use super::reader::{READ_MAX, led};
use super::{BYTES_PER_MB, Client, Interrupt, Target};
use crate::batch::{Pool, ProducerFields, SharedPool, now_ms};
use crate::client::access::Stream;
use crate::client::cluster::{
    EARLIEST, LEADERS_TIMEOUT, RETRY_INTERVAL, Topic, find_leaders, follow_offsets,
    init_producer_id,
};
use crate::client::connection::{open_stream, read_frame};
use crate::client::frame::{ProduceFrame, read_produce_answer};
use crate::error::{LoadError, Result};
use crate::flow::{Flow, Tally, Window};
use crate::ledger::Ledger;
use crate::monitor::{Measurement, Monitor, joined};
use crate::report::{Report, median};
use crate::stamp::{Identity, lone_value, stamp_value};
use crate::verify::Findings;

const ANSWER_BYTES_MAX: usize = 1 << 20;

#[derive(Clone)]
pub struct FailoverPlan {
    pub target: Target,
    pub topic: String,
    pub partitions: u32,
    pub replication_factor: i16,
    pub record_bytes: usize,
    /// Between an acknowledgement and the partition's next record.
    pub pause: Duration,
    /// An answer that takes longer is not waited for any more.
    pub patience: Duration,
    /// Before the fault, and from the fault to the end.
    pub before: Duration,
    pub after: Duration,
    /// How long after the end a partition that is still silent is waited for; then the run fails.
    pub overtime: Duration,
    pub client: Client,
}

#[derive(Debug, Default)]
pub struct FailoverResult {
    /// One for each partition: the longest time without an acknowledgement, from before the fault on. Empty if it did
    /// not come so far.
    pub silences_ms: Vec<f64>,
    /// The same in the undisturbed time before.
    pub usual_ms: f64,
    pub acknowledged: u64,
    /// Sends that had to be repeated, by Kafka's error code; -1 is a lost connection or no answer.
    pub repeated: BTreeMap<i16, u64>,
    pub measured: Measurement,
    /// `None`: not all was read back.
    pub findings: Option<Findings>,
    /// What ended a partition's producer, or kept the records from being read back.
    pub failure: Option<LoadError>,
}

impl FailoverResult {
    pub fn longest_ms(&self) -> f64 {
        self.silences_ms.iter().copied().fold(0.0, f64::max)
    }
}

/// What all partitions' producers share.
struct Run {
    plan: FailoverPlan,
    topic: Topic,
    pool: SharedPool,
    /// The value that real clients send, without its identity.
    value: Vec<u8>,
    flow: Arc<Flow>,
    fault_at: Instant,
    end_at: Instant,
    /// By a signal, before that.
    ended: AtomicBool,
}

impl Run {
    fn is_over(&self) -> bool {
        Instant::now() >= self.end_at || self.is_interrupted()
    }

    fn is_interrupted(&self) -> bool {
        self.ended.load(Ordering::Relaxed)
    }
}

/// One partition's producer and its account.
struct Writer {
    run: Arc<Run>,
    partition: u32,
    /// Where it sends: none while nobody is known to lead.
    leader: Option<String>,
    stream: Option<Stream>,
    buffer: BytesMut,
    producer: (i64, i16),
    ledger: Ledger,
    tally: Tally,
    acknowledged_at: Instant,
    usual: Duration,
    silence: Duration,
    repeated: BTreeMap<i16, u64>,
    /// Against which sending again does not help.
    failure: Option<LoadError>,
}

/// `fault` is called with the address of partition 0's leader. The run ends when it fails, and does not end before it.
pub async fn run(
    plan: &FailoverPlan,
    interrupt: &Interrupt,
    fault: impl AsyncFnOnce(&str) -> Result<()>,
) -> Result<FailoverResult> {
    let (target, factor) = (&plan.target, plan.replication_factor);
    let ready = async {
        let ready = target.with_topic(&plan.topic, plan.partitions, factor);
        let (mut control, mut topic) = ready.await?;
        // Every leader answers before anything is measured.
        let first_offsets = follow_offsets(&mut topic, EARLIEST).await?;
        let mut producers = Vec::new();
        for _ in &topic.leaders {
            producers.push(init_producer_id(&mut control).await?);
        }
        let handles = plan.client.start(&topic).await?;
        Ok((producers, handles, topic, first_offsets))
    };
    let (producers, mut handles, topic, first_offsets) = interrupt.prepare(ready).await?;
    let run_id = uuid::Uuid::new_v4().as_u64_pair().0;
    let window = Window::new(Duration::ZERO, READ_MAX);
    let (begin, flow) = (window.start, Flow::new("", "acknowledged", &window));
    let run = Arc::new(Run {
        plan: plan.clone(),
        topic: topic.clone(),
        pool: Arc::new(Pool::new(run_id, plan.record_bytes, 1)),
        value: lone_value(run_id, 0, plan.record_bytes),
        flow: flow.clone(),
        fault_at: begin + plan.before,
        end_at: begin + plan.before + plan.after,
        ended: AtomicBool::new(false),
    });
    let mut writers = JoinSet::new();
    for (partition, (leader, producer)) in topic.leaders.iter().zip(producers).enumerate() {
        let writer = Writer::new(run.clone(), partition as u32, leader, producer);
        writers.spawn(writer.write(handles.pop()));
    }
    let (mut result, mut ledgers) = (FailoverResult::default(), Vec::new());
    let mut is_disturbed = false;
    let whole = async {
        tokio::time::sleep_until(run.fault_at.into()).await;
        is_disturbed = true;
        fault(&topic.leaders[0]).await?;
        gather(&mut writers, &mut result, &mut ledgers).await
    };
    let target = Target {
        // Of a process that is to end there is nothing to measure.
        pids: Vec::new(),
        ..plan.target.clone()
    };
    let mut monitor = Monitor::new(&target, &window, vec![flow]).open_ended();
    monitor.watch(whole, interrupt).await?;
    run.ended.store(true, Ordering::Relaxed);
    let cpu = monitor.stop();
    // Those that a signal has ended.
    gather(&mut writers, &mut result, &mut ledgers).await?;
    result.measured = monitor.finish(cpu, interrupt);
    if !is_disturbed {
        result.silences_ms.clear();
    }
    let mut written = Written::default();
    written.add(run_id, ledgers);
    match read_back(plan, &topic, &written, &first_offsets, interrupt).await {
        Ok(findings) => result.findings = findings,
        Err(error) => result.failure = result.failure.or(Some(error)),
    }
    Ok(result)
}

/// `None` if somebody lost patience.
async fn read_back(
    plan: &FailoverPlan,
    topic: &Topic,
    written: &Written,
    from: &[i64],
    interrupt: &Interrupt,
) -> Result<Option<Findings>> {
    let Some(topic) = led(topic, LEADERS_TIMEOUT, interrupt).await? else {
        return Ok(None);
    };
    let read_back = written.read_back(&topic, from, plan.target.progress, interrupt);
    let (found, whole) = read_back.await?;
    Ok(found.known(whole))
}

async fn gather(
    writers: &mut JoinSet<Result<Writer>>,
    result: &mut FailoverResult,
    ledgers: &mut Vec<Ledger>,
) -> Result<()> {
    while let Some(ended) = writers.join_next().await {
        let writer = joined(ended)?;
        let ms = |time: Duration| time.as_secs_f64() * 1000.0;
        result.silences_ms.push(ms(writer.silence));
        result.usual_ms = result.usual_ms.max(ms(writer.usual));
        result.acknowledged += writer.ledger.acknowledged();
        for (code, count) in writer.repeated {
            *result.repeated.entry(code).or_insert(0) += count;
        }
        result.failure = result.failure.take().or(writer.failure);
        ledgers.push(writer.ledger);
    }
    Ok(())
}

impl Writer {
    fn new(run: Arc<Run>, partition: u32, leader: &str, producer: (i64, i16)) -> Writer {
        Writer {
            tally: run.flow.tally(),
            run,
            partition,
            leader: Some(leader.to_string()),
            stream: None,
            buffer: BytesMut::new(),
            producer,
            ledger: Ledger::new(partition, vec![partition]),
            acknowledged_at: Instant::now(),
            usual: Duration::ZERO,
            silence: Duration::ZERO,
            repeated: BTreeMap::new(),
            failure: None,
        }
    }

    /// Sends until the time is up, or it fails for good. What is not acknowledged then may be in the log or not.
    async fn write(mut self, mut real: Option<Handle>) -> Result<Writer> {
        while !self.run.is_over() && self.failure.is_none() {
            let (send, began) = (self.ledger.sent, Instant::now());
            self.ledger.sent += 1;
            let is_acknowledged = match &mut real {
                Some(handle) => self.deliver_through(handle, send).await,
                None => self.deliver(send).await,
            };
            if is_acknowledged {
                let bytes = self.run.plan.record_bytes as u64;
                let now = Instant::now();
                self.tally.add(now, 1, bytes);
                self.tally.late(now, began, 1);
            } else {
                self.ledger.unacknowledged.add(send);
            }
            self.note(Instant::now());
            tokio::time::sleep(self.run.plan.pause).await;
        }
        Ok(self)
    }

    /// Sends the same until it is acknowledged; `false` if that does not come. A silence that was cut off at the
    /// end of the run would pass for a recovery.
    async fn deliver(&mut self, send: u64) -> bool {
        loop {
            match self.attempt(send).await {
                Ok(true) => return true,
                Ok(false) if self.run.is_interrupted() => return false,
                Ok(false) if Instant::now() < self.run.end_at + self.run.plan.overtime => {}
                Ok(false) => {
                    self.failure = Some(self.not_recovered());
                    return false;
                }
                Err(error) => {
                    self.failure = Some(error);
                    return false;
                }
            }
        }
    }

    /// Like `deliver`, but a real client does the retries.
    async fn deliver_through(&mut self, handle: &mut Handle, send: u64) -> bool {
        let run = &*self.run;
        let mut value = run.value.clone();
        stamp_value(&mut value, self.identity(send));
        let given_up = async {
            while !run.is_interrupted() && Instant::now() < run.end_at + run.plan.overtime {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        };
        let sent = tokio::select! {
            sent = handle.send(&run.plan.topic, self.partition, &value) => Some(sent),
            () = given_up => None,
        };
        self.failure = match sent {
            Some(sent) => sent.err(),
            None if run.is_interrupted() => return false,
            None => Some(self.not_recovered()),
        };
        self.failure.is_none()
    }

    fn not_recovered(&self) -> LoadError {
        LoadError::Timeout(format!(
            "partition {} has not recovered, so its silence is longer than shown: see whether enough \
             of its replicas run",
            self.partition
        ))
    }

    fn identity(&self, send: u64) -> Identity {
        Identity {
            connection: self.partition,
            partition: self.partition,
            sequence: send,
            due_us: 0,
        }
    }

    /// An acknowledgement, or the end.
    fn note(&mut self, now: Instant) {
        let gap = now - self.acknowledged_at;
        let longest = match now < self.run.fault_at {
            true => &mut self.usual,
            false => &mut self.silence,
        };
        *longest = gap.max(*longest);
        self.acknowledged_at = now;
    }

    /// Whether it was acknowledged. Who was not looks who leads.
    async fn attempt(&mut self, send: u64) -> Result<bool> {
        let patience = self.run.plan.patience;
        let code = match timeout(patience, self.send(send)).await {
            Ok(Ok(0)) => return Ok(true),
            Ok(Ok(code)) => code,
            Ok(Err(_)) | Err(_) => -1,
        };
        *self.repeated.entry(code).or_insert(0) += 1;
        self.stream = None;
        self.buffer.clear();
        let retriable = |code| ResponseError::try_from_code(code).is_some_and(|e| e.is_retriable());
        if code > 0 && !retriable(code) {
            let partition = self.partition;
            LoadError::check(code, || format!("producing to partition {partition}"))?;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
        if let Ok(Ok(leaders)) = timeout(patience, find_leaders(&self.run.topic)).await {
            self.leader = leaders.into_iter().nth(self.partition as usize).flatten();
        }
        Ok(false)
    }

    /// One request and its answer's code.
    async fn send(&mut self, send: u64) -> Result<i16> {
        let Some(leader) = self.leader.clone() else {
            return Ok(ResponseError::LeaderNotAvailable.code());
        };
        let mut stream = match self.stream.take() {
            Some(stream) => stream,
            None => open_stream(&self.run.plan.target.access, &leader).await?,
        };
        let lost = |cause| LoadError::Lost {
            address: leader.clone(),
            cause,
        };
        self.frame(send)
            .write(&mut stream.write)
            .await
            .map_err(lost)?;
        let answer = read_frame(&mut stream.read, &mut self.buffer, ANSWER_BYTES_MAX).await;
        let answer = answer.map_err(lost)?;
        let mut code = None;
        let read = read_produce_answer(&answer, |ack| code = Some(ack.code));
        let malformed = |what: &str| LoadError::Malformed {
            address: leader.clone(),
            what: what.into(),
        };
        if read.map(|answer| answer.correlation_id) != Ok(send as i32) {
            return Err(malformed(
                "a produce answer that does not match its request",
            ));
        }
        self.stream = Some(stream);
        code.ok_or_else(|| malformed("a produce answer without the partition"))
    }

    fn frame(&self, send: u64) -> ProduceFrame {
        let run = &*self.run;
        let patience_ms = run.plan.patience.as_millis() as i32;
        let mut frame = ProduceFrame::new(&run.plan.topic, -1, patience_ms);
        frame.begin(send as i32, 1);
        let identity = self.identity(send);
        let (id, epoch) = self.producer;
        let base_sequence = send & 0x7fff_ffff;
        let producer = ProducerFields {
            id,
            epoch,
            base_sequence: base_sequence as i32,
        };
        frame.add(run.pool.batch(send), identity, producer, now_ms());
        frame.finish();
        frame
    }
}

pub fn report(plan: &FailoverPlan, result: &FailoverResult) -> Report {
    let mut report = Report::new("failover");
    report.interrupted = result.measured.interrupted;
    report.series = Some(result.measured.series.json());
    let topic = format!("{}, {} partitions", plan.topic, plan.partitions);
    report.text("topic", "topic", topic);
    report.text("client", "client", plan.client.name());
    if !result.silences_ms.is_empty() {
        let longest = result.longest_ms();
        report.number("silence_ms", "longest silence", longest, 1, "ms");
        let (middle, label) = (median(&result.silences_ms), "of the median partition");
        report.number("silence_median_ms", label, middle, 1, "ms");
    }
    report.number(
        "usual_ms",
        "longest before the fault",
        result.usual_ms,
        1,
        "ms",
    );
    report.count("acknowledged", "records acknowledged", result.acknowledged);
    match plan.client {
        Client::Own => report.errors("repeated", "sent again after", &result.repeated),
        real => report.note(format!("{} with its default retry settings", real.name())),
    }
    let bytes = result.acknowledged * plan.record_bytes as u64;
    let mb_per_s = bytes as f64 / BYTES_PER_MB / result.measured.seconds.max(1e-9);
    report.number("mb_per_s", "throughput", mb_per_s, 2, "MB/s");
    match &result.findings {
        Some(findings) => report.findings(findings),
        None => report.unverified("not all was read back"),
    }
    if result.silences_ms.is_empty() {
        report.note("ended before the fault: no silence was measured");
    } else if plan.client == Client::Own && result.repeated.is_empty() {
        report.note(
            "no record had to be sent again: nothing seems to have ended, see what the command did",
        );
    }
    if let Some(error) = &result.failure {
        report.fail(error);
    }
    report
}
