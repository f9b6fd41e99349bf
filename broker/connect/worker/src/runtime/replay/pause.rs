//! Keeps a connector's own tasks from writing while its dead letters are written.

use std::time::{Duration, Instant};

use ottla_client::Backoff;
use ottla_connect::cluster::configs::Target;
use ottla_connect_sdk::base::error::WorkerError;

use super::Replay;
use crate::runtime::herder::Herder;
use crate::runtime::task::{State, catching};

/// For the tasks to pause or resume, and for a rebalance of the workers to end.
const WAIT_MAX: Duration = Duration::from_secs(60);

fn backoff() -> Backoff {
    Backoff::new(Duration::from_millis(20), Duration::from_secs(1))
}

fn target(herder: &dyn Herder, name: &str) -> Result<Target, WorkerError> {
    let found = herder.configured(name).map(|(_, target)| target);
    found.ok_or_else(|| WorkerError::NotFound(name.to_owned()))
}

fn set_target(herder: &dyn Herder, name: &str, target: Target) -> Result<(), WorkerError> {
    let (began, mut backoff) = (Instant::now(), backoff());
    loop {
        match herder.set_target(name, target) {
            Err(WorkerError::Rebalancing(_)) if began.elapsed() < WAIT_MAX => {
                std::thread::sleep(backoff.next_delay());
            }
            outcome => return outcome,
        }
    }
}

/// Waits until no task is in this state.
fn leave(herder: &dyn Herder, name: &str, state: State) -> Result<(), WorkerError> {
    let (began, mut backoff) = (Instant::now(), backoff());
    loop {
        let tasks = herder.info(name)?.tasks;
        let Some(task) = tasks.iter().find(|task| task.state == state.name()) else {
            return Ok(());
        };
        if began.elapsed() >= WAIT_MAX {
            return Err(WorkerError::Other(format!(
                "Task {name}-{} is still {} after {WAIT_MAX:?}: check its worker, and replay again",
                task.id, task.state
            )));
        }
        std::thread::sleep(backoff.next_delay());
    }
}

/// Fails if someone has resumed the connector.
pub fn check(herder: &dyn Herder, name: &str) -> Result<(), WorkerError> {
    match target(herder, name)? {
        Target::Running => Err(WorkerError::Other(format!(
            "Connector {name} was resumed during the replay, which needs it paused: replay again"
        ))),
        Target::Paused | Target::Stopped => Ok(()),
    }
}

/// Does the work while no task of the connector reads records, then resumes the connector if it was running.
pub fn during(
    herder: &dyn Herder,
    name: &str,
    replay: &Replay,
    work: impl FnOnce() -> Result<(), WorkerError>,
) -> Result<(), WorkerError> {
    let was_running = target(herder, name)? == Target::Running;
    replay.wait_for(Some(format!("Pausing connector {name}")));
    let outcome = catching(|| {
        if was_running {
            // A state from an earlier pause must not pass for this one's.
            leave(herder, name, State::Paused)?;
            tracing::info!("pausing connector {name} to replay its dead letters");
            set_target(herder, name, Target::Paused)?;
        }
        leave(herder, name, State::Running)?;
        work()
    });
    let outcome = outcome.unwrap_or_else(|panic| Err(panic.into()));
    if was_running && target(herder, name) == Ok(Target::Paused) {
        set_target(herder, name, Target::Running).map_err(|error| {
            WorkerError::Other(format!(
                "The replay has paused connector {name} and could not resume it: {error}. Resume it, and replay again"
            ))
        })?;
    }
    outcome
}
