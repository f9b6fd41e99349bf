//! What the end-to-end and fault tests are made of: a broker process that can be killed, a small
//! client that speaks the Kafka protocol and nothing else, a history of what clients saw, and a
//! checker that reads the history afterwards. See README.md.

pub mod batch;
pub mod broker;
pub mod checker;
pub mod client;
pub mod clock;
pub mod cluster;
pub mod damage;
pub mod disk;
pub mod error_table;
pub mod frames;
pub mod history;
pub mod http;
pub mod keyed;
pub mod lies;
pub mod load;
pub mod network;
pub mod places;
pub mod process;
pub mod producer;
pub mod prometheus;
pub mod proxy;
pub mod random;
pub mod reader;
pub mod security;
pub mod workload;

// Cargo.toml says why it is a dependency.
use apache_avro as _;

use std::future::Future;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

/// The end of a log.
pub fn last_lines(log: &str, count: usize) -> String {
    let lines: Vec<&str> = log.lines().collect();
    lines[lines.len().saturating_sub(count)..].join("\n")
}

/// A path relative to `tests/`. It is found at run time, because checkouts may share a target directory.
pub fn source_path(relative: &str) -> PathBuf {
    let package = std::env::var("CARGO_MANIFEST_DIR").expect("run by cargo");
    let tests = Path::new(&package)
        .ancestors()
        .map(|path| path.join("tests"))
        .find(|path| path.join("servers.py").exists());
    tests.expect("a package of the workspace").join(relative)
}

/// Where something is that tests/servers.py installs once. Blocks until it is there.
pub fn installed(name: &str) -> PathBuf {
    let output = Command::new("python3")
        .arg(source_path("servers.py"))
        .arg(name)
        .stdin(Stdio::null())
        .output()
        .expect("python3 runs");
    let said = String::from_utf8_lossy(&output.stdout);
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{name}: {said}{error}");
    PathBuf::from(said.lines().last().expect("the folder"))
}

/// Runs a test with a bound on its whole time, so that a hang is a failure with a name.
pub async fn within<T>(seconds: u64, what: &str, test: impl Future<Output = T>) -> T {
    match tokio::time::timeout(Duration::from_secs(seconds), test).await {
        Ok(value) => value,
        Err(_) => panic!("{what}: not done after {seconds} s"),
    }
}
