//! Archives of what a release stored, in tests/fixtures/RELEASE/.

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use ottla_tests::batch::now_ms;
use ottla_tests::broker::Broker;
use ottla_tests::clock::Clock;
use ottla_tests::damage::copy;
use ottla_tests::places::Places;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::features::raise_to_newest;

/// Oldest first.
const RELEASES: [&str; 3] = ["ca1dd58", "6d19166e", LEVEL_TWO];
/// The first release with `ottla.version` 2.
pub const LEVEL_TWO: &str = "5ebf9211";
const DESCRIPTION: &str = "fixture.json";

pub fn root() -> PathBuf {
    Path::new(&std::env::var("CARGO_MANIFEST_DIR").expect("run by cargo")).join("fixtures")
}

fn tar(arguments: &[&dyn AsRef<OsStr>]) {
    let status = Command::new("tar").args(arguments).status();
    assert!(status.expect("tar runs").success());
}

/// An unpacked archive.
pub struct Fixture {
    pub release: String,
    /// What the release itself reported about the stored data.
    pub expected: Value,
    /// Whether the test raises `ottla.version` to the newest level before it uses the data.
    pub is_raised: bool,
    directory: TempDir,
    written_ms: i64,
    /// Shows the time at which the archive was written, so that offsets and producers do not expire as it ages.
    clock: Clock,
}

impl Fixture {
    /// The archive with this name of every release.
    pub fn all(name: &str) -> Vec<Fixture> {
        Fixture::since(RELEASES[0], name)
    }

    /// The archive with this name of the release `first` and of every later one.
    pub fn since(first: &str, name: &str) -> Vec<Fixture> {
        let first = RELEASES.iter().position(|release| *release == first);
        let releases = RELEASES.into_iter().skip(first.expect("a release"));
        releases
            .map(|release| Fixture::open(&root().join(release), name))
            .collect()
    }

    /// As [`Fixture::since`], and then the archives from [`LEVEL_TWO`] on again, with `is_raised`.
    pub fn at_both_levels(first: &str, name: &str) -> Vec<Fixture> {
        let mut raised = Fixture::since(LEVEL_TWO, name);
        for fixture in &mut raised {
            fixture.is_raised = true;
        }
        let stored = Fixture::since(first, name);
        stored.into_iter().chain(raised).collect()
    }

    fn open(release: &Path, name: &str) -> Fixture {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let archive = release.join(format!("{name}.tar.gz"));
        tar(&[&"-xzf", &archive, &"-C", &directory.path()]);
        let text = fs::read(directory.path().join(DESCRIPTION)).expect("a description");
        let description: Value = serde_json::from_slice(&text).expect("JSON");
        Fixture {
            release: release.file_name().expect("a name").display().to_string(),
            expected: description["expected"].clone(),
            is_raised: false,
            directory,
            written_ms: description["written_ms"].as_i64().expect("a time"),
            clock: Clock::new(),
        }
    }

    /// One of the `others` of [`save_with`].
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Gives a broker that is not running the data directory of a node.
    pub fn restore(&self, node: i32, broker: &mut Broker) {
        println!(
            "node {node} of {}, raised: {}",
            self.release, self.is_raised
        );
        copy(&self.path(&node.to_string()), &broker.data());
        self.clock.set_off_ms(self.written_ms - now_ms());
        for (key, value) in self.clock.environment() {
            broker.set_environment(key, &value);
        }
        // Clients and workers use the real time, which is in the broker's future.
        broker.set("log.message.timestamp.after.max.ms", &i64::MAX.to_string());
    }

    /// Starts a single broker. With `is_raised`, it then gets the newest level and reads its data again.
    pub async fn start(&self, broker: &mut Broker) {
        broker.restart().await;
        if self.is_raised {
            raise_to_newest(&Places::from(broker.address)).await;
            broker.kill9();
            broker.restart().await;
        }
    }
}

/// Archives the data directories of nodes 1, 2 and so on, for the release that `OTTLA_FIXTURE_RELEASE` names.
pub fn save(name: &str, data_directories: &[PathBuf], expected: Value) {
    save_with(name, data_directories, &[], expected);
}

/// As [`save`], with other directories under these names.
pub fn save_with(
    name: &str,
    data_directories: &[PathBuf],
    others: &[(&str, &Path)],
    expected: Value,
) {
    let release = std::env::var("OTTLA_FIXTURE_RELEASE").expect("OTTLA_FIXTURE_RELEASE is set");
    assert!(RELEASES.contains(&&*release), "add {release} to RELEASES");
    let archive = root().join(release).join(format!("{name}.tar.gz"));
    assert!(!archive.exists(), "a release's fixtures are written once");
    fs::create_dir_all(archive.parent().expect("a parent")).expect("a directory");

    let directory = tempfile::tempdir().expect("a temporary directory");
    for (node, data) in (1..).zip(data_directories) {
        copy(data, &directory.path().join(format!("{node}")));
    }
    for (name, other) in others {
        copy(other, &directory.path().join(name));
    }
    let description = json!({"written_ms": now_ms(), "expected": expected});
    fs::write(
        directory.path().join(DESCRIPTION),
        format!("{description:#}"),
    )
    .expect("a file");
    // RocksDB's diagnostic logs describe the machine and are never read back.
    tar(&[
        &"-czf",
        &archive,
        &"--exclude=LOG*",
        &"-C",
        &directory.path(),
        &".",
    ]);
}
