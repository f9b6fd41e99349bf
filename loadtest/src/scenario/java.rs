//! `--client java`: Apache Kafka's producers and consumers in one child process, `compare/LoadClient.java`. It reports
//! each record's times, and the harness counts them as it does for the other clients.

mod events;
mod job;
mod process;

use std::io::Write;
use std::process::ChildStdin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::time::timeout;

use self::events::State;
use self::job::Job;
use super::consume::ConsumePlan;
use super::load::LoadPlan;
use super::producer::Outcome;
use super::reader::Ends;
use crate::error::{LoadError, Result};
use crate::flow::{Flow, Window};
use crate::monitor::joined;

const START: u8 = 0;
const CLOSE: u8 = 1;
const GIVE_UP: u8 = 2;

/// How soon a consumer without new records notices its end offsets.
const ENDS_INTERVAL: Duration = Duration::from_millis(100);
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// A process whose clients are connected. It exits when this is dropped.
pub struct Java {
    commands: ChildStdin,
    state: watch::Sender<State>,
}

impl Java {
    pub async fn for_stream(plan: &LoadPlan, run_id: u64, from: &[i64]) -> Result<Arc<Java>> {
        Java::launch(Job::stream(plan, run_id, from)).await
    }

    pub async fn for_consume(plan: &ConsumePlan, from: &[i64], to: &[i64]) -> Result<Arc<Java>> {
        Java::launch(Job::consume(plan, from, to)).await
    }

    async fn launch(job: Job) -> Result<Arc<Java>> {
        let encoded = job.encode()?;
        let state = watch::Sender::new(State::new(&job));
        let commands = process::spawn(job.is_bulk, state.clone()).await?;
        let java = Arc::new(Java { commands, state });
        // The job may not fit in the pipe.
        let writer = java.clone();
        let written = tokio::task::spawn_blocking(move || writer.send(&encoded)).await;
        joined(written.map(Ok))?;
        java.wait_until(|state| state.is_ready).await?;
        Ok(java)
    }

    /// A write fails only if the process has exited, which `wait_until` reports with the cause.
    fn send(&self, message: &[u8]) {
        let _ = (&self.commands).write_all(message);
    }

    async fn wait_until(&self, is_done: impl Fn(&State) -> bool) -> Result<()> {
        let mut changes = self.state.subscribe();
        let state = changes.wait_for(|state| is_done(state) || state.exit.is_some());
        let state = state.await.expect("self holds a sender");
        match &state.exit {
            Some(exit) if !is_done(&state) => Err(exit.error()),
            _ => Ok(()),
        }
    }

    /// Starts the producers and consumers, and counts their records in these flows.
    pub fn start(
        &self,
        window: &Window,
        acknowledged: Option<&Arc<Flow>>,
        read: Option<&Arc<Flow>>,
    ) {
        self.state.send_modify(|state| {
            state.acknowledged = acknowledged.map(Flow::tally);
            state.read = read.map(Flow::tally);
        });
        // The pipe's delay shifts all of the process's times alike, so it is in no latency.
        let elapsed_ns = window.start.elapsed().as_nanos() as u64;
        self.send(&[&[START][..], &elapsed_ns.to_be_bytes()].concat());
    }

    /// The producers send nothing more, and wait for their acknowledgements.
    pub fn close_producers(&self) {
        self.send(&[CLOSE]);
    }

    /// Records that are not acknowledged yet count as failed.
    pub fn give_up(&self) {
        self.send(&[GIVE_UP]);
    }

    pub async fn wait_for_producers(&self) -> Result<()> {
        self.wait_until(State::have_producers_finished).await
    }

    /// One for each producer that has finished.
    pub fn outcomes(&self) -> Vec<Outcome> {
        self.state.borrow().outcomes()
    }

    /// Returns when a consumer has reached the end offsets, or reading is stopped.
    pub async fn read_to(&self, consumer: usize, ends: &Ends) -> Result<()> {
        let has_arrived = |state: &State| {
            let mut pairs = ends
                .get()
                .map(|ends| state.positions[consumer].iter().zip(ends));
            let is_at_end = pairs
                .as_mut()
                .is_some_and(|pairs| pairs.all(|(at, end)| at >= end));
            is_at_end || ends.is_stopped()
        };
        let (mut position, mut moved) = (0, Instant::now());
        loop {
            if let Ok(ended) = timeout(ENDS_INTERVAL, self.wait_until(&has_arrived)).await {
                return ended;
            }
            let latest: i64 = self.state.borrow().positions[consumer].iter().sum();
            if latest != position || ends.get().is_none() {
                (position, moved) = (latest, Instant::now());
            } else if moved.elapsed() > SILENCE_MAX {
                let what = "the Java consumer receives nothing before the end offset";
                return Err(LoadError::Timeout(what.into()));
            }
        }
    }
}
