//! Ends the process when a task or thread that it depends on has died, and logs and counts every panic.
//!
//! Supervise what nothing would start again. Do not supervise the work for one connection, request or connector: a panic
//! there must not let one client stop the process. Dropping or aborting a supervised task is no failure.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::FutureExt;

/// The name under which brokers and workers export [`panics`].
pub const PANICS_METRIC: &str = "ottla_panics_total";

static PANICS: AtomicU64 = AtomicU64::new(0);

/// Ends the process if `work` panics.
pub fn task<F: Future>(name: &'static str, work: F) -> impl Future<Output = F::Output> {
    let caught = AssertUnwindSafe(work).catch_unwind();
    caught.map(move |outcome| outcome.unwrap_or_else(|_| died(name, "panicked")))
}

/// Ends the process if `work` panics or returns.
pub fn forever(name: &'static str, work: impl Future<Output = ()>) -> impl Future<Output = ()> {
    task(name, work).map(move |()| died(name, "ended unexpectedly"))
}

/// The body of a named thread. Ends the process if `work` panics.
pub fn thread(work: impl FnOnce()) -> impl FnOnce() {
    || catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| died(&thread_name(), "panicked"))
}

fn thread_name() -> String {
    std::thread::current().name().unwrap_or("unnamed").into()
}

fn died(name: &str, how: &str) -> ! {
    report(&format!(
        "stopping: task {name} {how}. This is a bug; the next start recovers as after a crash"
    ));
    exit_immediately()
}

/// Exits with status 1. It runs no exit handlers, because RocksDB's would wait for threads that may be blocked.
#[allow(unsafe_code, reason = "the standard library has no such exit")]
pub fn exit_immediately() -> ! {
    // SAFETY: this is the signature of POSIX's `_exit`, which has no preconditions.
    unsafe extern "C" {
        safe fn _exit(status: std::ffi::c_int) -> !;
    }
    _exit(1)
}

/// From now on, every panic in the process is counted and goes to the log, in the log's format.
pub fn log_panics() {
    std::panic::set_hook(Box::new(|panic| {
        PANICS.fetch_add(1, Ordering::Relaxed);
        let place = panic.location().map_or(String::new(), ToString::to_string);
        let cause = panic.payload_as_str().unwrap_or("no message");
        let mut line = format!("thread {} panicked at {place}: {cause}", thread_name());
        let backtrace = Backtrace::capture();
        if backtrace.status() == BacktraceStatus::Captured {
            line += &format!("\n{backtrace}");
        }
        report(&line);
    }));
}

/// The number of panics since [`log_panics`].
pub fn panics() -> u64 {
    PANICS.load(Ordering::Relaxed)
}

/// No log level hides these lines.
fn report(line: &str) {
    match tracing::enabled!(tracing::Level::ERROR) {
        true => tracing::error!("{line}"),
        false => drop(writeln!(io::stderr(), "{line}")),
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::process::Command;

    use super::*;

    /// Runs `body` in a child process, as the test with this name. Returns the child's exit code and log.
    fn in_child(test: &str, body: fn()) -> (Option<i32>, String) {
        const IS_CHILD: &str = "OTTLA_SUPERVISED_CHILD";
        if std::env::var_os(IS_CHILD).is_some() {
            log_panics();
            body();
            std::process::exit(0);
        }
        let output = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", &format!("supervisor::tests::{test}")])
            .env(IS_CHILD, "1")
            .output()
            .unwrap();
        let log = String::from_utf8(output.stderr).unwrap();
        (output.status.code(), log)
    }

    #[test]
    fn a_task_that_panics_ends_the_process() {
        let (code, log) = in_child("a_task_that_panics_ends_the_process", || {
            task("reconciler", async { panic!("no image") }).now_or_never();
        });
        assert_eq!(code, Some(1), "{log}");
        for part in ["panicked at ", ": no image", "task reconciler panicked"] {
            assert!(log.contains(part), "{log}");
        }
    }

    #[test]
    fn a_thread_that_panics_ends_the_process() {
        let (code, log) = in_child("a_thread_that_panics_ends_the_process", || {
            let writer = std::thread::Builder::new().name("log-writer".into());
            let _ = writer.spawn(thread(|| panic!("no queue"))).unwrap().join();
        });
        assert_eq!(code, Some(1), "{log}");
        assert!(log.contains("task log-writer panicked"), "{log}");
    }

    #[test]
    fn an_endless_task_that_returns_ends_the_process() {
        let (code, log) = in_child("an_endless_task_that_returns_ends_the_process", || {
            forever("heartbeats", async {}).now_or_never();
        });
        assert_eq!(code, Some(1), "{log}");
        assert!(log.contains("task heartbeats ended unexpectedly"), "{log}");
    }

    #[test]
    fn other_panics_are_logged_and_counted() {
        let (code, log) = in_child("other_panics_are_logged_and_counted", || {
            assert!(std::thread::spawn(|| panic!("a request")).join().is_err());
            let catching = async { catch_unwind(|| panic!("a partition")).is_err() };
            assert_eq!(task("cleaner", catching).now_or_never(), Some(true));
            assert_eq!(forever("dropped", pending()).now_or_never(), None);
            assert_eq!(panics(), 2);
        });
        assert_eq!(code, Some(0), "{log}");
        assert_eq!(log.matches("panicked at ").count(), 2, "{log}");
    }
}
