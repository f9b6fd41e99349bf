//! The loop of a task that is not a sink.

use std::sync::Mutex;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use ottla_connect::error::ConnectError;
use ottla_connect_sdk::base::job::Job;

use super::rebalance::lock;
use super::supervisor::is_stopped;
use super::{Builder, Control, State, Status};

/// Runs the job until it is told to stop, or fails.
pub fn run(
    build: &Builder<dyn Job>,
    paused: &mut bool,
    commands: &Receiver<Control>,
    status: &Mutex<Status>,
) -> Result<(), ConnectError> {
    let mut job = build()?;
    let mut counts = lock(status).counts;
    loop {
        let stopped = is_stopped(commands, Duration::ZERO, paused);
        let outcome = match stopped {
            true => job.stop(&mut counts),
            false => job.round(*paused, &mut counts),
        };
        let mut status = lock(status);
        status.counts = counts;
        if stopped || outcome.is_err() {
            return outcome;
        }
        status.trace = job.waiting().map(ConnectError::trace);
        status.state = match *paused {
            true => State::Paused,
            false => State::Running,
        };
    }
}
