//! Compiles and starts `LoadClient.java`, and reads its output.

use std::collections::VecDeque;
use std::fs;
use std::io::{BufRead, BufReader, Read};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::thread;

use tokio::sync::watch;

use super::events::State;
use crate::compare::kafka::{KAFKA_VERSION, cache_dir, class_path};
use crate::error::{LoadError, Result};
use crate::monitor::joined;
use crate::procstat::ClientCpu;

const PROGRAM: &str = include_str!("../../../compare/LoadClient.java");
const EXIT_USAGE: i32 = 2;
const ERROR_LINES_MAX: usize = 5;

/// The README explains these.
const JVM_OPTIONS: [&str; 11] = [
    "-XX:+UseSerialGC",
    "-Xms512m",
    "-Xmn256m",
    "-XX:+AlwaysPreTouch",
    "-XX:+UseTransparentHugePages",
    "-XX:MaxTenuringThreshold=1",
    "-XX:-UsePerfData",
    "-Dorg.slf4j.simpleLogger.defaultLogLevel=error",
    // stdout carries the events.
    "-XX:+DisplayVMOutputToStderr",
    "-Xlog:disable",
    "-Xlog:all=warning:stderr",
];
/// Only the fast C1 compiler. C2 would take a core from the brokers for much of a run.
const LATENCY_JIT: &[&str] = &["-XX:TieredStopAtLevel=1"];
/// Throughput needs C2. With less inlining it finishes in about 3 s on two busy cores, not 10.
const BULK_JIT: &[&str] = &[
    "-XX:MaxInlineLevel=3",
    "-XX:FreqInlineSize=50",
    "-XX:InlineSmallCode=500",
];

/// Why the process has ended.
pub(super) struct Exit {
    is_usage: bool,
    cause: String,
}

impl Exit {
    pub fn error(&self) -> LoadError {
        match self.is_usage {
            true => LoadError::Usage(format!("--client java: {}", self.cause)),
            false => LoadError::Incomplete(format!("the Java client failed: {}", self.cause)),
        }
    }
}

/// Starts the program, which exits when the returned pipe is closed. Its events go to `state`.
pub(super) async fn spawn(is_bulk: bool, state: watch::Sender<State>) -> Result<ChildStdin> {
    let jars = class_path().await?;
    let compiled = tokio::task::spawn_blocking(move || {
        compile(&jars).map(|classes| format!("{}:{jars}", classes.display()))
    });
    let class_path = joined(compiled.await)?;
    let mut child = Command::new("java")
        .args(JVM_OPTIONS)
        .args(if is_bulk { BULK_JIT } else { LATENCY_JIT })
        .args(["-cp", &class_path, "LoadClient"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        // Ctrl-C must reach only the harness.
        .process_group(0)
        .spawn()
        .map_err(|cause| LoadError::system("cannot start java (install a JDK)", cause))?;
    let commands = child.stdin.take().expect("stdin is piped");
    thread::spawn(move || {
        let exit = follow(child, &state);
        state.send_modify(|state| state.exit = Some(exit));
    });
    Ok(commands)
}

/// Applies the process's events until it ends.
fn follow(mut child: Child, state: &watch::Sender<State>) -> Exit {
    let _counted = ClientCpu::count(child.id());
    let stderr = child.stderr.take().expect("stderr is piped");
    let errors = thread::spawn(move || last_lines(stderr));
    let mut events = BufReader::new(child.stdout.take().expect("stdout is piped"));
    let (mut length, mut frame, mut is_malformed) = ([0; 4], Vec::new(), false);
    while !is_malformed && events.read_exact(&mut length).is_ok() {
        frame.clear();
        let length = u32::from_be_bytes(length);
        let read = events.by_ref().take(length.into()).read_to_end(&mut frame);
        if read.ok() != Some(length as usize) {
            break;
        }
        state.send_if_modified(|state| {
            let is_awaited = state.apply(&frame);
            is_malformed = is_awaited.is_none();
            is_awaited == Some(true)
        });
    }
    if is_malformed {
        let _ = child.kill();
    }
    let status = child.wait();
    let errors = errors.join().unwrap_or_default();
    Exit {
        is_usage: status
            .as_ref()
            .is_ok_and(|status| status.code() == Some(EXIT_USAGE)),
        cause: match status {
            _ if is_malformed => "it sent a malformed event".into(),
            Ok(status) if errors.is_empty() => status.to_string(),
            Ok(_) => errors,
            Err(error) => error.to_string(),
        },
    }
}

fn last_lines(output: impl Read) -> String {
    let mut lines = VecDeque::new();
    for line in BufReader::new(output)
        .split(b'\n')
        .map_while(|line| line.ok())
    {
        if lines.len() == ERROR_LINES_MAX {
            lines.pop_front();
        }
        lines.push_back(String::from_utf8_lossy(&line).into_owned());
    }
    Vec::from(lines).join("\n")
}

/// The directory of the program's classes. Each version of the source is compiled once.
fn compile(jars: &str) -> Result<PathBuf> {
    let version = format!("{KAFKA_VERSION}-{:08x}", crc32c::crc32c(PROGRAM.as_bytes()));
    let classes = cache_dir()?.join("load-client").join(&version);
    if classes.is_dir() {
        return Ok(classes);
    }
    let partial = classes.with_file_name(format!("partial-{}", uuid::Uuid::new_v4()));
    let failed = |cause| LoadError::system(format!("cannot write {}", partial.display()), cause);
    fs::create_dir_all(&partial).map_err(failed)?;
    let source = partial.join("LoadClient.java");
    let compiled = fs::write(&source, PROGRAM)
        .map_err(failed)
        .and_then(|()| javac(jars, &source))
        .and_then(|()| fs::rename(&partial, &classes).map_err(failed));
    if compiled.is_err() {
        let _ = fs::remove_dir_all(&partial);
    }
    // Another run may have finished first.
    match classes.is_dir() {
        true => Ok(classes),
        false => compiled.map(|()| classes),
    }
}

fn javac(jars: &str, source: &Path) -> Result<()> {
    let output = Command::new("javac")
        .args(["--release", "25", "-proc:none", "-cp", jars])
        .arg(source)
        .output()
        .map_err(|cause| LoadError::system("cannot start javac (install a JDK)", cause))?;
    if output.status.success() {
        return Ok(());
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    Err(LoadError::Incomplete(format!(
        "cannot compile the Java client: {}",
        errors.trim()
    )))
}
