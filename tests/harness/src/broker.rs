//! A broker process: started, killed, restarted, stopped.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::client::Connection;
use crate::last_lines;
pub use crate::process::status_bytes;
use crate::security::{ADMIN, Login, Security, set_default_login};

/// A broker that does not answer by then has failed to start.
const START_WAIT: Duration = Duration::from_secs(90);
/// A broker that has not ended by then after SIGTERM does not stop.
const STOP_WAIT: Duration = Duration::from_secs(90);
/// Between two looks at something that only another process changes.
const LOOK_AGAIN: Duration = Duration::from_millis(5);

/// A test's settings that differ from the broker's defaults: short waits, small internal topics.
const SETTINGS: &[(&str, &str)] = &[
    ("auto.create.topics.enable", "false"),
    ("group.initial.rebalance.delay.ms", "0"),
    ("offsets.topic.num.partitions", "4"),
    ("offsets.topic.replication.factor", "1"),
    ("ottla.metrics.listener", ""),
];

/// The binary under test: `OTTLA_BIN`, else `ottla` in the folder this test was built into.
pub fn binary() -> PathBuf {
    if let Some(path) = std::env::var_os("OTTLA_BIN") {
        return PathBuf::from(path);
    }
    // target/release/build/<package>/<hash>/out/<test> -> target/release/ottla
    let here = std::env::current_exe().expect("a running test has a path");
    let release = here
        .ancestors()
        .nth(5)
        .expect("cargo puts tests into target/<profile>/build");
    let path = release.join("ottla");
    assert!(
        path.exists(),
        "no broker to test: {} does not exist. Build it (cargo build --release --workspace) or set OTTLA_BIN",
        path.display()
    );
    path
}

/// `to` must not exist. Preallocated files stay sparse.
pub fn copy_directory(from: &Path, to: &Path) {
    let mut copy = Command::new("cp");
    let status = copy
        .args(["-aT", "--sparse=always"])
        .args([from, to])
        .status();
    assert!(status.expect("cp runs").success(), "copying {from:?}");
}

/// The address in `OTTLA_REFERENCE`: tests that neither restart nor configure their broker then ask
/// that one, which is how their expectations are checked against Apache Kafka.
fn reference() -> Option<SocketAddr> {
    let address = std::env::var("OTTLA_REFERENCE").ok()?;
    Some(address.parse().unwrap_or_else(|_| {
        panic!("OTTLA_REFERENCE={address}: not an address like 127.0.0.1:9092")
    }))
}

/// Whether [`Broker::start`] gives a broker that is not ours.
pub fn is_reference() -> bool {
    reference().is_some()
}

/// A broker on a port of its own, with a data folder that goes away with it.
pub struct Broker {
    pub address: SocketAddr,
    /// Another program than the one under test.
    binary: Option<PathBuf>,
    file: Option<PathBuf>,
    folder: tempfile::TempDir,
    overrides: Vec<String>,
    environment: Vec<(String, String)>,
    /// Where the data lies, if not in the folder.
    data: Option<PathBuf>,
    /// The network namespace that it runs in, if not the test's.
    namespace: Option<String>,
    /// How [`Connection::open`] connects to this broker.
    login: Arc<Login>,
    security: Option<Box<Security>>,
    child: Option<Child>,
}

impl Broker {
    pub async fn start() -> Broker {
        match reference() {
            None => Broker::start_with(&[]).await,
            Some(address) => {
                let mut broker = Broker::prepare(&[]);
                broker.address = address;
                broker
            }
        }
    }

    pub async fn start_with(overrides: &[(&str, &str)]) -> Broker {
        let mut broker = Broker::prepare(overrides);
        broker.restart().await;
        broker
    }

    /// Starts a broker as [`Broker::secure`] configures it. `overrides` take precedence.
    pub async fn start_secured(overrides: &[(&str, &str)]) -> (Broker, Security) {
        let (mut broker, security) = (Broker::prepare(&[]), Security::generate());
        broker.secure(&security);
        broker.set_all(overrides.iter().copied());
        broker.restart().await;
        (broker, security)
    }

    /// From the next start, uses SASL_SSL and ACLs. [`Connection::open`] then logs in as the super user.
    pub fn secure(&mut self, security: &Security) {
        for setting in &mut self.overrides {
            *setting = setting.replace("PLAINTEXT://", "SASL_SSL://");
        }
        self.set_all(security.broker_settings(self.address.ip()));
        self.set_login(security.user(ADMIN));
        self.security = Some(Box::new(security.clone()));
    }

    /// How [`Connection::open`], and so every readiness check, connects from the next start.
    pub fn set_login(&mut self, login: Login) {
        self.login = Arc::new(login);
    }

    /// The entry of `listeners` for [`Broker::address`].
    pub fn listener(&self) -> String {
        match self.security {
            Some(_) => format!("SASL_SSL://{}", self.address),
            None => format!("PLAINTEXT://{}", self.address),
        }
    }

    /// A folder and a port, and no process yet.
    pub fn prepare(overrides: &[(&str, &str)]) -> Broker {
        let folder = tempfile::Builder::new()
            .prefix("ottla-test-")
            .tempdir()
            .expect("a temporary folder");
        let settings = SETTINGS.iter().chain(overrides);
        let overrides = settings
            .map(|(key, value)| format!("{key}={value}"))
            .collect();
        Broker {
            address: free_address(),
            binary: None,
            file: None,
            folder,
            overrides,
            environment: Vec::new(),
            data: None,
            namespace: None,
            login: Arc::default(),
            security: None,
            child: None,
        }
    }

    /// Another broker with the same settings and address, and a folder of its own.
    pub fn twin(&self) -> Broker {
        let mut twin = Broker::prepare(&[]);
        twin.address = self.address;
        twin.overrides.clone_from(&self.overrides);
        twin.namespace.clone_from(&self.namespace);
        twin.login.clone_from(&self.login);
        twin.security.clone_from(&self.security);
        twin
    }

    pub fn data(&self) -> PathBuf {
        self.data
            .clone()
            .unwrap_or_else(|| self.folder.path().join("data"))
    }

    /// The program of the next start, such as an earlier release.
    pub fn set_binary(&mut self, binary: PathBuf) {
        self.binary = Some(binary);
    }

    /// A configuration file for the next start. The other settings override it.
    pub fn set_file(&mut self, file: &Path) {
        self.file = Some(file.to_owned());
    }

    /// Keeps the data elsewhere: on a disk made for the test.
    pub fn set_data(&mut self, folder: PathBuf) {
        self.data = Some(folder);
    }

    /// Runs in a network namespace, and ends with this process however that ends.
    pub fn set_namespace(&mut self, name: String) {
        self.namespace = Some(name);
    }

    /// One more setting for the next start; the last of a key counts.
    pub fn set(&mut self, key: &str, value: &str) {
        self.overrides.push(format!("{key}={value}"));
    }

    pub fn set_all<S: AsRef<str>>(&mut self, settings: impl IntoIterator<Item = (S, S)>) {
        for (key, value) in settings {
            self.set(key.as_ref(), value.as_ref());
        }
    }

    /// One more environment variable for the next start.
    pub fn set_environment(&mut self, key: &str, value: &str) {
        self.environment.push((key.to_owned(), value.to_owned()));
    }

    /// Starts the broker again on the same port and data, and waits until it answers.
    pub async fn restart(&mut self) {
        self.spawn();
        self.wait_until_up().await;
    }

    /// Starts the process and returns at once.
    pub fn spawn(&mut self) {
        assert!(self.child.is_none(), "the broker runs");
        set_default_login(self.address, &self.login);
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.log_path())
            .expect("the log file opens");
        let mut command = self.configured(&["server"]);
        let errors = log.try_clone().expect("the log file opens twice");
        let spawned = command
            .stdin(Stdio::null())
            .stdout(log)
            .stderr(errors)
            .spawn();
        self.child = Some(spawned.unwrap_or_else(|e| panic!("{}: {e}", binary().display())));
    }

    /// A subcommand of the program, with the settings of this broker's next start.
    pub fn configured(&self, subcommand: &[&str]) -> Command {
        let mut command = self.command();
        command
            .args(subcommand)
            .args(&self.file)
            .env_remove("KAFKA_OPTS")
            .envs(self.environment.iter().map(|(k, v)| (k, v)))
            .current_dir(self.folder.path());
        let own = [
            format!("listeners={}", self.listener()),
            format!("log.dirs={}", self.data().display()),
        ];
        for setting in own.iter().chain(&self.overrides) {
            command.args(["--override", setting]);
        }
        command
    }

    /// The process will be the broker itself, wherever it runs.
    fn command(&self) -> Command {
        let binary = self.binary.clone().unwrap_or_else(binary);
        let Some(namespace) = &self.namespace else {
            return Command::new(binary);
        };
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--net=/run/netns/{namespace}"))
            .args(["setpriv", "--pdeathsig", "KILL"])
            .arg(binary);
        command
    }

    /// Waits until the broker answers ApiVersions.
    pub async fn wait_until_up(&mut self) {
        let began = Instant::now();
        while let Err(error) = self.ask().await {
            if let Some(status) = self.exited() {
                panic!(
                    "the broker ended with {status} at its start:\n{}",
                    self.log_tail()
                );
            }
            if began.elapsed() > START_WAIT {
                panic!(
                    "no answer {START_WAIT:?} after the start ({error}):\n{}",
                    self.log_tail()
                );
            }
            tokio::time::sleep(LOOK_AGAIN).await;
        }
    }

    /// Waits until the broker answers, or has ended by itself.
    pub async fn up_or_ended(&mut self) -> Result<(), ExitStatus> {
        let began = Instant::now();
        while self.ask().await.is_err() {
            if let Some(status) = self.exited() {
                self.child = None;
                return Err(status);
            }
            assert!(
                began.elapsed() < START_WAIT,
                "neither up nor ended after {START_WAIT:?}:\n{}",
                self.log_tail()
            );
            tokio::time::sleep(LOOK_AGAIN).await;
        }
        Ok(())
    }

    async fn ask(&self) -> Result<(), crate::client::ClientError> {
        let mut connection = Connection::open(self.address).await?;
        connection.api_versions().await.map(drop)
    }

    fn exited(&mut self) -> Option<ExitStatus> {
        self.child
            .as_mut()
            .and_then(|child| child.try_wait().expect("our own child can be waited for"))
    }

    pub fn pid(&self) -> u32 {
        self.child.as_ref().expect("the broker runs").id()
    }

    /// SIGKILL: nothing that was not on its way to the disk gets there.
    pub fn kill9(&mut self) {
        let mut child = self.child.take().expect("the broker runs");
        child.kill().expect("our own child can be killed");
        let status = child.wait().expect("our own child can be waited for");
        let signal = std::os::unix::process::ExitStatusExt::signal(&status);
        assert_eq!(
            signal,
            Some(9),
            "the broker had ended by itself with {status}:\n{}",
            self.log_tail()
        );
    }

    /// Waits until the process has ended by itself.
    pub async fn ended(&mut self) -> ExitStatus {
        let began = Instant::now();
        loop {
            if let Some(status) = self.exited() {
                self.child = None;
                return status;
            }
            assert!(
                began.elapsed() < STOP_WAIT,
                "still there after {STOP_WAIT:?}:\n{}",
                self.log_tail()
            );
            tokio::time::sleep(LOOK_AGAIN).await;
        }
    }

    /// SIGTERM; the broker must end by itself, in bounded time, with exit status 0.
    pub async fn terminate(&mut self) {
        self.signal_terminate();
        self.wait_until_ended().await;
    }

    /// SIGTERM, and nothing else.
    pub fn signal_terminate(&self) {
        self.signal(Signal::SIGTERM);
    }

    fn signal(&self, signal: Signal) {
        let pid = Pid::from_raw(self.pid() as i32);
        kill(pid, signal).expect("our own child takes signals");
    }

    /// Waits for the end after SIGTERM: by itself, in bounded time, with exit status 0.
    pub async fn wait_until_ended(&mut self) {
        let began = Instant::now();
        let status = loop {
            if let Some(status) = self.exited() {
                break status;
            }
            assert!(
                began.elapsed() < STOP_WAIT,
                "SIGTERM, and still there after {STOP_WAIT:?}:\n{}",
                self.log_tail()
            );
            tokio::time::sleep(LOOK_AGAIN).await;
        };
        self.child = None;
        assert!(
            status.success(),
            "SIGTERM ended the broker with {status}:\n{}",
            self.log_tail()
        );
    }

    /// Asserts that the broker closed its connections at shutdown instead of timing out on them.
    pub fn assert_drained(&self) {
        let warning = "shutdown timed out while sending responses";
        assert!(!self.log().contains(warning), "{}", self.log_tail());
    }

    /// SIGSTOP: the process holds still, its connections stay open.
    pub fn pause(&self) {
        self.signal(Signal::SIGSTOP);
    }

    /// SIGCONT: it goes on, and does not know that time has passed.
    pub fn resume(&self) {
        self.signal(Signal::SIGCONT);
    }

    /// Copies the data directory as a volume snapshot would. A running process is paused meanwhile.
    pub fn snapshot(&self, to: &Path) {
        if self.child.is_some() {
            self.pause();
            // The signal arrives asynchronously, and a thread finishes its system call first.
            let tasks = format!("/proc/{}/task", self.pid());
            let is_stopped = |task: std::fs::DirEntry| {
                let status = std::fs::read_to_string(task.path().join("status"));
                status.map_or(true, |status| status.contains("State:\tT"))
            };
            while !std::fs::read_dir(&tasks)
                .expect("the process")
                .flatten()
                .all(is_stopped)
            {
                std::thread::sleep(LOOK_AGAIN);
            }
        }
        copy_directory(&self.data(), to);
        if self.child.is_some() {
            self.resume();
        }
    }

    /// Replaces the data directory with a copy of another one. The process has ended.
    pub fn restore(&self, from: &Path) {
        assert!(self.child.is_none(), "the broker runs");
        let _ = std::fs::remove_dir_all(self.data());
        copy_directory(from, &self.data());
    }

    /// Starts the process, which must fail; what it logged meanwhile.
    pub async fn refusal(&mut self) -> String {
        let known = std::fs::metadata(self.log_path()).map_or(0, |log| log.len() as usize);
        self.spawn();
        let status = self.ended().await;
        assert_eq!(status.code(), Some(1), "{}", self.log_tail());
        self.log()[known..].to_owned()
    }

    /// Runs `ottla recover` on the data directory, which must succeed; what it printed.
    pub fn recover(&self, command: &str, options: &[&str]) -> String {
        let output = Command::new(binary())
            .args(["recover", command])
            .arg(self.data())
            .args(options)
            .output()
            .expect("the program runs");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).expect("text")
    }

    /// Another disk: the data is gone. The process has ended.
    pub fn wipe(&self) {
        assert!(self.child.is_none(), "the broker runs");
        std::fs::remove_dir_all(self.data()).expect("a broker's data can be removed");
    }

    pub fn is_running(&mut self) -> bool {
        self.child.is_some() && self.exited().is_none()
    }

    /// Memory that the process holds now.
    pub fn resident_bytes(&self) -> u64 {
        self.status_bytes("VmRSS:")
    }

    /// The most it has held since [`Broker::reset_peak`].
    pub fn peak_resident_bytes(&self) -> u64 {
        self.status_bytes("VmHWM:")
    }

    /// Forgets the highest memory use so far (proc(5), clear_refs 5).
    pub fn reset_peak(&self) {
        std::fs::write(format!("/proc/{}/clear_refs", self.pid()), "5")
            .expect("our own child's peak can be reset");
    }

    /// What the process has given to block devices since it started (proc(5), io).
    pub fn written_bytes(&self) -> u64 {
        self.io_bytes("write_bytes: ")
    }

    /// What the process has read from files since it started, cached or not.
    pub fn read_bytes(&self) -> u64 {
        self.io_bytes("rchar: ")
    }

    fn io_bytes(&self, prefix: &str) -> u64 {
        let io = std::fs::read_to_string(format!("/proc/{}/io", self.pid()))
            .expect("the broker runs, and is ours");
        let field = |line: &str| line.strip_prefix(prefix)?.parse().ok();
        io.lines()
            .find_map(field)
            .expect("Linux counts the process's I/O")
    }

    fn status_bytes(&self, field: &str) -> u64 {
        status_bytes(self.pid(), field)
    }

    fn log_path(&self) -> PathBuf {
        self.folder.path().join("broker.log")
    }

    pub fn log(&self) -> String {
        std::fs::read_to_string(self.log_path())
            .unwrap_or_else(|error| format!("the log cannot be read: {error}"))
    }

    pub fn log_tail(&self) -> String {
        last_lines(&self.log(), 40)
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
        if std::thread::panicking() {
            eprintln!("--- the broker's log\n{}\n---", self.log_tail());
            self.folder.disable_cleanup(true);
            eprintln!("its folder is kept: {}", self.folder.path().display());
        }
        crate::process::assert_no_panic(&self.log());
    }
}

/// An address that nobody listens on, below the ports that outgoing connections take: the broker is
/// restarted on it, and must find it free again.
///
/// This process reserves the port by holding the UDP port of the same number, so that tests in other
/// processes do not pick it before its server starts or while its server is down.
pub fn free_address() -> SocketAddr {
    static RESERVED: Mutex<VecDeque<UdpSocket>> = Mutex::new(VecDeque::new());
    // Long runs release their oldest reservations, which belong to servers that are gone.
    const RESERVED_MAX: usize = 256;
    static NEXT: AtomicU16 = AtomicU16::new(0);
    const FIRST: u16 = 11_000;
    const COUNT: u16 = 8_000;
    let start = (std::process::id() % u32::from(COUNT)) as u16;
    for _ in 0..COUNT {
        let step = NEXT.fetch_add(1, Ordering::Relaxed);
        let port = FIRST + start.wrapping_add(step.wrapping_mul(7)) % COUNT;
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        match UdpSocket::bind(address).and_then(|held| TcpListener::bind(address).map(|_| held)) {
            Ok(reservation) => {
                let mut reserved = RESERVED.lock().expect("no holder panics");
                reserved.push_front(reservation);
                reserved.truncate(RESERVED_MAX);
                return address;
            }
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
            Err(error) => panic!("{address}: {error}"),
        }
    }
    panic!("no free port from {FIRST} to {}", FIRST + COUNT);
}

/// Raises this process's limit of open files as far as it may go, and says how far that is.
pub fn raise_open_files() -> u64 {
    use nix::sys::resource::{Resource, getrlimit, setrlimit};
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).expect("limits can be read");
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard).expect("a soft limit may rise to the hard one");
    hard
}
