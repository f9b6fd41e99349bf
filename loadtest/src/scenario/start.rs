//! `start`: from the start of a broker's process to its first ApiVersions answer.

use std::collections::VecDeque;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{LazyLock, Mutex};
use std::time::{Duration, Instant};

use serde_json::json;

use super::Interrupt;
use crate::client::access::Access;
use crate::client::connection::Connection;
use crate::compare::process::Process;
use crate::error::{LoadError, Result};
use crate::report::{Report, grouped, median};

/// Below those that Linux gives to outgoing connections: a broker finds its port free when it starts, and starts again.
const PORTS: Range<u16> = 20_000..32_000;
const RETRY_INTERVAL_MS: u64 = 1;
/// One attempt to connect and ask.
const ATTEMPT_TIMEOUT_MS: u64 = 2_000;

pub struct StartPlan {
    pub bootstrap: String,
    /// Program and arguments.
    pub command: Vec<String>,
    pub runs: usize,
    pub timeout: Duration,
}

pub struct StartResult {
    pub interrupted: bool,
    /// One value per run; the first may be on an empty data folder, the others are not.
    pub first_answer_ms: Vec<f64>,
}

pub async fn run(plan: &StartPlan, interrupt: &Interrupt) -> Result<StartResult> {
    let access = Access::default();
    if answers(&access, &plan.bootstrap).await {
        return Err(LoadError::Usage(format!(
            "something answers on {} already: stop it first, or give the --bootstrap of the broker \
             that the command starts",
            plan.bootstrap
        )));
    }
    let mut result = StartResult {
        interrupted: false,
        first_answer_ms: Vec::new(),
    };
    for _ in 0..plan.runs {
        let start = Instant::now();
        let mut process = Process::spawn(&plan.command, None, &[])?;
        let waited = tokio::select! {
            waited = first_answer(&access, &plan.bootstrap, &mut process, start + plan.timeout) => waited,
            () = async { interrupt.clone().wait().await } => break,
        };
        waited?;
        result
            .first_answer_ms
            .push(start.elapsed().as_secs_f64() * 1000.0);
        process.terminate().await?;
    }
    result.interrupted = interrupt.is_set();
    Ok(result)
}

/// Waits until the broker answers ApiVersions; an error if its process ends first.
pub async fn first_answer(
    access: &Access,
    address: &str,
    process: &mut Process,
    deadline: Instant,
) -> Result<()> {
    while !answers(access, address).await {
        process.check_alive()?;
        if Instant::now() > deadline {
            return Err(LoadError::Timeout(format!(
                "{address} does not answer: see what the command prints, and whether it listens there"
            )));
        }
        tokio::time::sleep(Duration::from_millis(RETRY_INTERVAL_MS)).await;
    }
    Ok(())
}

async fn answers(access: &Access, address: &str) -> bool {
    let ask = async {
        let mut connection = Connection::open(access, address).await?;
        connection.api_versions().await
    };
    let bound = Duration::from_millis(ATTEMPT_TIMEOUT_MS);
    matches!(tokio::time::timeout(bound, ask).await, Ok(Ok(served)) if !served.is_empty())
}

/// An address on loopback that nothing listens on now, another one each time.
///
/// Holding the UDP port of the same number keeps other runs and tests from choosing it while its broker is down.
pub fn free_address() -> Result<SocketAddr> {
    // Older reservations belong to clusters that have been stopped.
    const RESERVED_MAX: usize = 64;
    static RESERVED: Mutex<VecDeque<UdpSocket>> = Mutex::new(VecDeque::new());
    static NEXT: LazyLock<AtomicUsize> =
        LazyLock::new(|| AtomicUsize::new(uuid::Uuid::new_v4().as_fields().0 as usize));
    let steps = PORTS.map(|_| NEXT.fetch_add(1, Ordering::Relaxed) % PORTS.len());
    let (address, reservation) = steps
        .map(|step| SocketAddr::from(([127, 0, 0, 1], PORTS.start + step as u16)))
        .filter_map(|address| Some((address, UdpSocket::bind(address).ok()?)))
        .find(|(address, _)| TcpListener::bind(address).is_ok())
        .ok_or_else(|| LoadError::Usage(format!("no port of {PORTS:?} is free on 127.0.0.1")))?;
    let mut reserved = RESERVED.lock().expect("no holder panics");
    reserved.push_front(reservation);
    reserved.truncate(RESERVED_MAX);
    Ok(address)
}

pub fn report(plan: &StartPlan, result: &StartResult) -> Report {
    let mut report = Report::new("start");
    report.interrupted = result.interrupted;
    report.text("command", "command", plan.command.join(" "));
    let shown: Vec<String> = result
        .first_answer_ms
        .iter()
        .map(|ms| grouped(*ms, 1))
        .collect();
    report.value(
        "first_answer_ms",
        "first answer after, ms",
        shown.join("  "),
        json!(result.first_answer_ms),
    );
    let middle = median(&result.first_answer_ms);
    report.number("median_ms", "median", middle, 1, "ms");
    report.note("the first run is on the data folder as it was given, the others find it as the run before left it");
    report
}
