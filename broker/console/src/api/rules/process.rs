//! Runs users' SQL in a child process with a memory limit. A short statement can need gigabytes, even to compile,
//! and a thread can be neither limited nor stopped.
//!
//! The child's standard input is a socket. It carries the job, and then one JSON line per result in return.

use std::io::{self, BufReader, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::Duration;

use axum::http::StatusCode;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;

use super::{Draft, backtest};
use crate::api::search;
use crate::error::ApiError;
use crate::session::Access;

/// The hidden flag of `ottla console` that calls [`run_sql_job`].
pub const SQL_JOB_FLAG: &str = "sql-job";
/// How long a job waits for another of its kind to end.
const SLOT_WAIT: Duration = Duration::from_secs(10);
/// Lines are buffered up to this size, so that a slow client does not hold a slot.
const OUTPUT_BYTES_MAX: u64 = 32 << 20;

struct Limits {
    name: &'static str,
    runs: usize,
    slots: Semaphore,
    memory_mib: u64,
    seconds: u64,
    advice: &'static str,
}

static CHECKS: Limits = Limits {
    name: "SQL check",
    runs: 2,
    slots: Semaphore::const_new(2),
    memory_mib: 256,
    seconds: 30,
    advice: "Use shorter constants or fewer regular expressions",
};
static BACKTESTS: Limits = Limits {
    name: "backtest",
    runs: 2,
    slots: Semaphore::const_new(2),
    memory_mib: 768,
    seconds: 600,
    advice: "Choose a shorter range, or use `ottla sql backtest`",
};
static SEARCHES: Limits = Limits {
    name: "SQL filter",
    runs: 4,
    slots: Semaphore::const_new(4),
    memory_mib: 384,
    seconds: 600,
    advice: "Narrow the search, or use `ottla topic consume --where`",
};

impl Limits {
    fn exceeded(&self, limit: u64, unit: &str) -> ApiError {
        let Limits { name, advice, .. } = self;
        ApiError::invalid(format!(
            "the {name} needs more than {limit} {unit}. {advice}"
        ))
    }
}

#[derive(Serialize, Deserialize)]
pub enum Job {
    Check(Draft),
    Backtest(Box<backtest::Request>, Box<Access>),
    Search(search::Request, Box<Access>),
}

/// An error is an HTTP status and a message.
type Message<T> = Result<T, (u16, String)>;
type Line = Result<Box<RawValue>, ApiError>;

impl Job {
    fn limits(&self) -> &'static Limits {
        match self {
            Job::Check(_) => &CHECKS,
            Job::Backtest(..) => &BACKTESTS,
            Job::Search(..) => &SEARCHES,
        }
    }

    /// Dropping the receiver kills the process.
    pub async fn start(self) -> Result<mpsc::UnboundedReceiver<Line>, ApiError> {
        let limits = self.limits();
        let (name, runs) = (limits.name, limits.runs);
        let slot = timeout(SLOT_WAIT, limits.slots.acquire())
            .await
            .map_err(|_| {
                ApiError::unavailable(format!(
                    "{runs} {name}s are running. Try again when one has ended"
                ))
            })?;
        let (lines, receiver) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            let _slot = slot;
            let outcome = tokio::select! {
                outcome = timeout(Duration::from_secs(limits.seconds), self.relay(&lines)) => outcome,
                () = lines.closed() => return,
            };
            let _ = lines.send(Err(match outcome {
                Ok(Ok(())) => return,
                Ok(Err(error)) if error.kind() == io::ErrorKind::OutOfMemory => {
                    limits.exceeded(limits.memory_mib, "MiB of memory")
                }
                Ok(Err(error)) => {
                    ApiError::unavailable(format!("the {name}'s process failed: {error}"))
                }
                Err(_) => limits.exceeded(limits.seconds, "seconds"),
            }));
        });
        Ok(receiver)
    }

    async fn relay(&self, lines: &mpsc::UnboundedSender<Line>) -> io::Result<()> {
        let (socket, theirs) = UnixStream::pair()?;
        let mut process = Process::spawn(theirs)?;
        socket.set_nonblocking(true)?;
        let mut socket = tokio::net::UnixStream::from_std(socket)?;
        let job = serde_json::to_vec(self)?;
        socket.write_all(&job).await?;
        socket.shutdown().await?;
        let mut output = tokio::io::BufReader::new(socket)
            .take(OUTPUT_BYTES_MAX)
            .lines();
        while let Some(line) = output.next_line().await? {
            if output.get_mut().limit() == 0 {
                return Err(io::Error::other("its output is too large"));
            }
            let message: Message<Box<RawValue>> = serde_json::from_str(&line)?;
            let _ = lines.send(message.map_err(|(status, text)| {
                ApiError::new(status.try_into().unwrap_or(StatusCode::BAD_GATEWAY), text)
            }));
        }
        // The socket closes only when the process exits, so this does not block.
        match process.0.wait()? {
            status if status.success() => Ok(()),
            // A failed allocation aborts.
            status if status.signal() == Some(Signal::SIGABRT as i32) => {
                Err(io::ErrorKind::OutOfMemory.into())
            }
            status => Err(io::Error::other(status.to_string())),
        }
    }
}

struct Process(Child);

impl Process {
    fn spawn(socket: UnixStream) -> io::Result<Process> {
        // This link still works after an upgrade has replaced the file.
        let link = Some(PathBuf::from("/proc/self/exe")).filter(|link| link.exists());
        Command::new(link.map_or_else(std::env::current_exe, Ok)?)
            .args(["console", &format!("--{SQL_JOB_FLAG}")])
            .stdin(OwnedFd::from(socket))
            .spawn()
            .map(Process)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The child's end of the socket.
pub struct Output(UnixStream);

impl Output {
    pub fn send<T: Serialize>(&self, line: Result<T, ApiError>) -> io::Result<()> {
        let message: Message<T> = line.map_err(|error| (error.status.as_u16(), error.message));
        (&self.0).write_all((serde_json::to_string(&message)? + "\n").as_bytes())
    }
}

/// The main function of the child.
pub fn run_sql_job() -> io::Result<()> {
    let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let job: Job = serde_json::from_reader(BufReader::new(&socket))?;
    for (resource, limit) in [
        (Resource::RLIMIT_DATA, job.limits().memory_mib << 20),
        // Ends the job if the console was killed.
        (Resource::RLIMIT_CPU, 2 * job.limits().seconds),
        // A core dump would contain the user's password.
        (Resource::RLIMIT_CORE, 0),
    ] {
        let limit = limit.min(getrlimit(resource)?.0);
        if let Err(error) = setrlimit(resource, limit, limit) {
            tracing::warn!(%error, "cannot set {resource:?} for a SQL job");
        }
    }
    let output = Output(socket);
    match job {
        Job::Check(draft) => output.send(Ok(super::compile(draft))),
        Job::Backtest(request, access) => backtest::run(*request, *access, output),
        Job::Search(request, access) => search::run(request, *access, output),
    }
}
