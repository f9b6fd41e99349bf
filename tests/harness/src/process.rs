//! Server processes: their panics, and their memory and CPU time from proc(5).

use std::process::{Child, Command, Stdio};

use tempfile::NamedTempFile;

/// Fails the test if a server has logged a panic. Does nothing in a test that is already failing.
pub fn assert_no_panic(log: &str) {
    // Rust's own format comes from the earlier releases that upgrade tests run, which cannot be fixed.
    let is_panic = |line: &&str| line.contains("panicked at") && !line.starts_with("thread '");
    let panics: Vec<_> = log.lines().filter(is_panic).collect();
    assert!(
        panics.is_empty() || std::thread::panicking(),
        "a server panicked:\n{}",
        panics.join("\n")
    );
}

/// A server that is killed when this is dropped. The test then fails if the server has panicked.
pub struct ServerProcess {
    pub child: Child,
    log: NamedTempFile,
}

impl ServerProcess {
    pub fn spawn(command: &mut Command) -> ServerProcess {
        let log = NamedTempFile::new().expect("a temporary file");
        let file = || log.as_file().try_clone().expect("the log opens twice");
        let child = command
            .stdin(Stdio::null())
            .stdout(file())
            .stderr(file())
            .spawn();
        let child = child.expect("the server starts");
        ServerProcess { child, log }
    }
}

impl Drop for ServerProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        let log = std::fs::read(self.log.path()).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        if std::thread::panicking() {
            eprintln!("--- a server's log\n{}", crate::last_lines(&log, 40));
        }
        assert_no_panic(&log);
    }
}

/// A field of the process's status: `VmRSS:` is its current memory, and `VmHWM:` the peak.
pub fn status_bytes(pid: u32, field: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("the process runs");
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix(field))
        .expect("Linux tells memory use");
    let kilobytes: u64 = line
        .trim()
        .trim_end_matches(" kB")
        .parse()
        .expect("a number of kB");
    kilobytes * 1024
}

/// User and system time. `None` once the process has been reaped.
pub fn cpu_seconds(pid: u32) -> Option<f64> {
    const TICKS_PER_SECOND: f64 = 100.0;
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let (_, after_name) = stat.rsplit_once(") ").expect("a name in parentheses");
    let ticks = after_name.split(' ').skip(11).take(2);
    let ticks: f64 = ticks.map(|t| t.parse::<f64>().expect("a number")).sum();
    Some(ticks / TICKS_PER_SECOND)
}
