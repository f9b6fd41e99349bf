//! Whoever reads along while a stream is sent: consumers at the tail, consumers that begin in the past, and
//! a sink that is followed from outside.

use std::sync::Arc;

use tokio::task::JoinSet;

use super::Interrupt;
use super::clients::Consumer;
use super::load::LoadPlan;
use super::reader::{self, Ends, Read, ReadPlan};
use super::sink::Sink;
use crate::client::cluster::{EARLIEST, LATEST, Topic, list_offsets};
use crate::error::{LoadError, Result};
use crate::flow::{Flow, Window};
use crate::ledger::Ledger;
use crate::monitor::join_all;
use crate::verify::{Check, Expected, Findings};

/// Runs that wrote to the topic, and what.
#[derive(Clone, Default)]
pub struct Written {
    pub runs: Vec<u64>,
    pub expected: Expected,
    /// The topic's end before the first of them.
    pub from: Option<Vec<i64>>,
}

impl Written {
    pub fn add(&mut self, run_id: u64, ledgers: Vec<Ledger>) {
        self.runs.push(run_id);
        self.expected.add(run_id, ledgers);
    }

    /// Reads from these offsets on and compares. Whether that was all, or somebody lost patience.
    pub async fn read_back(
        &self,
        topic: &Topic,
        from: &[i64],
        progress: bool,
        interrupt: &Interrupt,
    ) -> Result<(Findings, bool)> {
        let read = reader::read_to_end(topic, from, &self.runs, progress, interrupt);
        let (read, whole) = read.await?;
        let expected = whole.then_some(&self.expected);
        Ok((reader::findings(read.into_iter(), expected), whole))
    }
}

/// What comes of reading a topic, whoever does it.
#[derive(Default)]
pub struct Found {
    pub findings: Findings,
    /// Somebody has read all that was written.
    pub whole: bool,
    /// What first kept somebody from it.
    pub failure: Option<LoadError>,
}

impl Found {
    /// An error does not end what others do.
    pub fn keep<T>(&mut self, outcome: Result<T>) -> Option<T> {
        match outcome {
            Ok(done) => Some(done),
            Err(error) => {
                self.failure.get_or_insert(error);
                None
            }
        }
    }
}

pub struct Audience {
    tail: Readers,
    past: Readers,
    sink: Readers,
    /// Of each that there is.
    pub flows: Vec<Arc<Flow>>,
}

/// Tasks that read up to the same ends.
#[derive(Default)]
struct Readers {
    wanted: bool,
    ends: Arc<Ends>,
    tasks: JoinSet<Result<Read>>,
    done: Vec<Read>,
    /// What somebody should have read is missing in `done`.
    failed: bool,
    /// The Java client's consumers count and time records, but do not verify them.
    only_counts: bool,
}

impl Audience {
    /// Starts those at the tail and the sink at `first_offsets`, and those of the past with the window.
    pub async fn gather(
        plan: &LoadPlan,
        mut consumers: Vec<Consumer>,
        topic: &Topic,
        first_offsets: &[i64],
        run_id: u64,
        before: &Written,
        window: &Arc<Window>,
    ) -> Result<Audience> {
        let mut audience = Audience {
            tail: Readers::default(),
            past: Readers::default(),
            sink: Readers::default(),
            flows: Vec::new(),
        };
        let late_consumers = consumers.split_off(plan.tail_readers);
        if plan.tail_readers > 0 {
            let flow = audience.add(Flow::new("read_", "read", window));
            let mut read = ReadPlan::new(Check::Records, &[run_id], audience.tail.ends.clone());
            (read.flow, read.timed) = (Some(flow), true);
            audience.tail.start(consumers, topic, first_offsets, read);
        }
        if plan.past_readers > 0 {
            let flow = audience.add(Flow::new("past_", "read from the past", window));
            // What earlier runs have left is not theirs.
            let from = match &before.from {
                Some(from) => from.clone(),
                None => list_offsets(topic, EARLIEST).await?,
            };
            audience.past.ends.set(first_offsets.to_vec());
            let ends = audience.past.ends.clone();
            let mut read = ReadPlan::new(Check::Batches, &before.runs, ends);
            (read.flow, read.begin) = (Some(flow), window.from);
            audience.past.start(late_consumers, topic, &from, read);
        }
        if let Some(group) = &plan.sink_group {
            let sink = Sink {
                bootstrap: plan.target.bootstrap.clone(),
                group: group.clone(),
                topic: topic.clone(),
                record_bytes: plan.mean_record_bytes(),
                flow: audience.add(Flow::new("sink_", "delivered", window)),
                ends: audience.sink.ends.clone(),
            };
            let first_offsets = first_offsets.to_vec();
            audience.sink.wanted = true;
            let follow = async move { sink.follow(first_offsets).await.map(|()| Read::new()) };
            audience.sink.tasks.spawn(follow);
        }
        Ok(audience)
    }

    fn add(&mut self, flow: Arc<Flow>) -> Arc<Flow> {
        self.flows.push(flow.clone());
        flow
    }

    /// Returns once those of the past have caught up, or somebody has failed.
    pub async fn leave_early(&mut self) -> Result<()> {
        tokio::select! {
            ended = self.tail.join(), if self.tail.wanted => ended,
            ended = self.past.join(), if self.past.wanted => ended,
            ended = self.sink.join(), if self.sink.wanted => ended,
            else => std::future::pending().await,
        }
    }

    /// Whether those of the past have caught up, if there are any.
    pub fn caught_up(&self) -> Option<bool> {
        let past = &self.past;
        past.wanted.then(|| past.tasks.is_empty() && !past.failed)
    }

    /// Lets all read what was written, and compares. Without a topic that can be asked for its end they stop
    /// where they are.
    pub async fn finish(
        &mut self,
        topic: Option<&Topic>,
        before: &Written,
        expected: &Expected,
        interrupt: &Interrupt,
        found: &mut Found,
    ) {
        if self.past.wanted {
            let whole = self.caught_up() == Some(true) && !before.runs.is_empty();
            self.past.ends.stop();
            found.keep(self.past.read_on(interrupt).await);
            let past = self.past.findings(whole.then_some(&before.expected));
            found.findings.add(&past);
        }
        if !self.tail.wanted && !self.sink.wanted {
            return;
        }
        let ends = match topic {
            Some(topic) => interrupt.bound(list_offsets(topic, LATEST)).await,
            None => None,
        };
        let ends = ends.and_then(|ends| found.keep(ends));
        for readers in [&self.tail, &self.sink] {
            match &ends {
                Some(ends) => readers.ends.set(ends.clone()),
                None => readers.ends.stop(),
            }
        }
        if self.tail.wanted {
            let has_read_all = found.keep(self.tail.read_on(interrupt).await) == Some(true);
            found.whole = has_read_all && !self.tail.only_counts;
            let tail = self.tail.findings(found.whole.then_some(expected));
            found.findings.add(&tail);
        }
        found.keep(self.sink.read_on(interrupt).await);
    }
}

impl Readers {
    /// The first looks at every record, the others at each batch: what they get is the same.
    fn start(&mut self, consumers: Vec<Consumer>, topic: &Topic, from: &[i64], mut read: ReadPlan) {
        self.wanted = true;
        for consumer in consumers {
            self.only_counts = matches!(consumer, Consumer::Java(..));
            consumer.spawn(&mut self.tasks, topic, from, &read);
            read.check = Check::Batches;
        }
    }

    async fn join(&mut self) -> Result<()> {
        let joined = join_all(&mut self.tasks, |read| self.done.push(read)).await;
        self.failed |= joined.is_err();
        joined
    }

    /// Whether the ends were reached by all, and what they have read is what is there.
    async fn read_on(&mut self, interrupt: &Interrupt) -> Result<bool> {
        let (tasks, ends) = (&mut self.tasks, &*self.ends);
        let all = reader::finish(tasks, ends, interrupt, |read| self.done.push(read)).await?;
        Ok(all && !self.failed && !ends.is_stopped() && !ends.has_lost_leader())
    }

    fn findings(&mut self, expected: Option<&Expected>) -> Findings {
        let read = std::mem::take(&mut self.done);
        reader::findings(read.into_iter().flatten(), expected)
    }
}
