//! The process of a third-party server: private to one test, or shared by all tests of a nextest run.

use std::fs::File;
use std::io::{Read, Write};
use std::net::SocketAddr;
use std::os::unix::process::{CommandExt, parent_id};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use ottla_tests::broker::free_address;
use ottla_tests::last_lines;

/// Runs a command in the background until the process `$1` exits, then kills it and removes the directory `$2`.
const SUPERVISOR: &str = r#"{
    "${@:3}" &
    tail --pid="$1" -f /dev/null
    kill -9 $(jobs -pr)
    wait
    rm -rf "$2"
} &"#;

/// A server that listens on `N` loopback ports.
pub struct Server<const N: usize> {
    pub directory: PathBuf,
    pub addresses: [SocketAddr; N],
    /// Only a private server has these two.
    _temporary: Option<tempfile::TempDir>,
    child: Option<Child>,
}

impl<const N: usize> Server<N> {
    /// Starts a server that ends with this value. It may not accept connections yet.
    pub fn private(command: impl FnOnce(&Self) -> Command) -> Self {
        let temporary = tempfile::tempdir().expect("a temporary directory");
        let mut server = Server {
            directory: temporary.path().to_owned(),
            addresses: [(); N].map(|()| free_address()),
            _temporary: Some(temporary),
            child: None,
        };
        server.spawn(command(&server));
        server
    }

    /// The server called `name` of this nextest run. The first caller starts it, and it ends with nextest.
    /// It may not accept connections yet. Under `cargo test` each caller gets a private server.
    pub fn shared(name: &str, command: impl FnOnce(&Self) -> Command) -> Self {
        let Ok(run) = std::env::var("NEXTEST_RUN_ID") else {
            return Server::private(command);
        };
        let directory = std::env::temp_dir().join(format!("ottla-{name}-{run}"));
        std::fs::create_dir_all(&directory).expect("the server's directory");
        let mut file = append(directory.join("addresses"));
        file.lock().expect("the address file can be locked");
        let mut recorded = String::new();
        file.read_to_string(&mut recorded).expect("addresses");
        let mut lines = recorded.lines();
        let addresses = [(); N].map(|()| match lines.next() {
            Some(line) => line.parse().expect("an address"),
            None => free_address(),
        });
        let server = Server {
            directory,
            addresses,
            _temporary: None,
            child: None,
        };
        if recorded.is_empty() {
            server.supervise(&command(&server));
            for address in addresses {
                writeln!(file, "{address}").expect("the address file is written");
            }
        }
        server
    }

    fn supervise(&self, command: &Command) {
        // tests/timed stands between nextest and a test that it measures.
        let nextest = std::env::var("OTTLA_NEXTEST_PID").unwrap_or(parent_id().to_string());
        let mut shell = Command::new("bash");
        shell
            .args(["-c", SUPERVISOR, "supervisor", &nextest])
            .arg(&self.directory)
            .arg(command.get_program())
            .args(command.get_args())
            // nextest signals the process group of a test that it cancels.
            .process_group(0);
        let status = self.logged(&mut shell).status().expect("bash runs");
        assert!(status.success(), "{}", self.log());
    }

    pub fn spawn(&mut self, mut command: Command) {
        let child = self.logged(&mut command).spawn();
        self.child = Some(child.unwrap_or_else(|error| panic!("{command:?}: {error}")));
    }

    fn logged<'a>(&self, command: &'a mut Command) -> &'a mut Command {
        let log = || append(self.directory.join("log"));
        command.stdin(Stdio::null()).stdout(log()).stderr(log())
    }

    /// The same server, without control of its process.
    pub fn view(&self) -> Self {
        Server {
            directory: self.directory.clone(),
            addresses: self.addresses,
            _temporary: None,
            child: None,
        }
    }

    pub fn signal(&self, signal: Signal) {
        let child = self.child.as_ref().expect("a running private server");
        kill(Pid::from_raw(child.id() as i32), signal).expect("our own child takes signals");
    }

    pub fn kill9(&mut self) {
        let mut child = self.child.take().expect("a running private server");
        child.kill().expect("our own child can be killed");
        child.wait().expect("our own child can be waited for");
    }

    pub fn log(&self) -> String {
        std::fs::read_to_string(self.directory.join("log")).unwrap_or_default()
    }
}

impl<const N: usize> Drop for Server<N> {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
        if std::thread::panicking() {
            let (directory, log) = (self.directory.display(), last_lines(&self.log(), 30));
            eprintln!("--- the log of the server in {directory}\n{log}");
        }
    }
}

fn append(path: PathBuf) -> File {
    let mut options = File::options();
    let opened = options.read(true).create(true).append(true).open(&path);
    opened.unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}
