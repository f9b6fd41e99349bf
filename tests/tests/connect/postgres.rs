//! PostgreSQL, started by `tests/postgres.py`. Tests read and write it with `psql`.

use std::io::Write;
use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use ottla_tests::source_path;
use uuid::Uuid;

use super::server::Server;

pub const USER: &str = "ottla";
pub const PASSWORD: &str = "ottla-test-secret";
const START_WAIT: Duration = Duration::from_secs(90);
const POLL: Duration = Duration::from_millis(50);

fn command(server: &Server<1>, arguments: &[String]) -> Command {
    let mut command = Command::new(source_path("postgres.py"));
    command
        .arg(server.directory.join("postgres"))
        .arg(server.addresses[0].port().to_string())
        .args(arguments);
    command
}

/// A new, empty database and its server.
pub struct Postgres {
    server: Server<1>,
    arguments: Vec<String>,
    pub database: String,
}

impl Postgres {
    /// On the server that tests share.
    pub fn start() -> Postgres {
        let server = Server::shared("postgres", |server| command(server, &[]));
        Postgres::on(server, Vec::new())
    }

    /// On a server that the test may kill, with further arguments of `tests/postgres.py`.
    pub fn start_private(arguments: &[&str]) -> Postgres {
        let arguments: Vec<_> = arguments.iter().map(|a| (*a).to_owned()).collect();
        let server = Server::private(|server| command(server, &arguments));
        Postgres::on(server, arguments)
    }

    fn on(server: Server<1>, arguments: Vec<String>) -> Postgres {
        let mut postgres = Postgres {
            server,
            arguments,
            database: "postgres".into(),
        };
        postgres.wait_for("SELECT 1", "1");
        let database = format!("test_{}", Uuid::new_v4().simple());
        postgres.sql(&format!("CREATE DATABASE {database}"));
        postgres.database = database;
        postgres
    }

    pub fn address(&self) -> SocketAddr {
        self.server.addresses[0]
    }

    pub fn jdbc_url(&self) -> String {
        format!("jdbc:postgresql://{}/{}", self.address(), self.database)
    }

    /// `psql`, connected as the superuser. It prints one row a line, with `|` between the values.
    pub fn psql(&self) -> Command {
        let (address, database) = (self.address(), &self.database);
        let mut command = Command::new("psql");
        command
            .args(["--no-psqlrc", "--quiet", "--no-align", "--tuples-only"])
            .args(["--set=ON_ERROR_STOP=1", "--pset=null=NULL"])
            .env("PGCLIENTENCODING", "UTF8")
            .arg(format!(
                "postgresql://{USER}:{PASSWORD}@{address}/{database}"
            ));
        command
    }

    /// The rows of the statements, or the error.
    pub fn try_sql(&self, statements: &str) -> Result<String, String> {
        let mut psql = self.psql();
        psql.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = psql.stderr(Stdio::piped()).spawn().expect("psql runs");
        let mut input = child.stdin.take().expect("a pipe");
        // A psql that cannot connect reads nothing.
        let _ = input.write_all(statements.as_bytes());
        drop(input);
        let output = child.wait_with_output().expect("psql ends");
        let text = |bytes| String::from_utf8_lossy(bytes).trim_matches('\n').to_owned();
        match output.status.success() {
            true => Ok(text(&output.stdout)),
            false => Err(text(&output.stderr)),
        }
    }

    pub fn sql(&self, statements: &str) -> String {
        self.try_sql(statements)
            .unwrap_or_else(|error| panic!("{statements}: {error}"))
    }

    /// Repeats a query until it returns these rows.
    pub fn wait_for(&self, query: &str, rows: &str) {
        let began = Instant::now();
        loop {
            let found = self.try_sql(query);
            if found.as_deref() == Ok(rows) {
                return;
            }
            assert!(
                began.elapsed() < START_WAIT,
                "{query}: expected {rows:?}, found {found:?}"
            );
            std::thread::sleep(POLL);
        }
    }

    /// Kills the main process. The others exit when they notice it.
    pub fn kill9(&mut self) {
        self.server.kill9();
    }

    pub fn restart(&mut self) {
        let began = Instant::now();
        // A start fails while a process of the killed server is left.
        let failures = |log: String| log.matches("pre-existing shared memory block").count();
        let mut failed = failures(self.server.log());
        self.server.spawn(command(&self.server, &self.arguments));
        while self.try_sql("SELECT 1").is_err() {
            assert!(began.elapsed() < START_WAIT, "PostgreSQL does not start");
            std::thread::sleep(POLL);
            if failures(self.server.log()) > failed {
                failed += 1;
                self.server.kill9();
                self.server.spawn(command(&self.server, &self.arguments));
            }
        }
    }

    /// Takes a base backup, which stands for a standby that receives nothing more.
    pub fn copy_to_standby(&self) {
        let home = self.server.directory.join("postgres");
        let (mut backup, mut chown) = (Command::new("pg_basebackup"), Command::new("chown"));
        backup
            .args(["--checkpoint=fast", "--no-sync", "--pgdata=standby"])
            .arg(format!(
                "--dbname=postgresql://{USER}:{PASSWORD}@{}",
                self.address()
            ));
        chown.args(["--recursive", "--reference=data", "standby"]);
        for mut command in [backup, chown] {
            let status = command.current_dir(&home).status();
            assert!(status.is_ok_and(|status| status.success()), "{command:?}");
        }
    }

    /// Starts the standby at the address of the killed server.
    pub fn promote_standby(&mut self) {
        let home = self.server.directory.join("postgres");
        for (from, to) in [("data", "former"), ("standby", "data")] {
            std::fs::rename(home.join(from), home.join(to)).expect("a data directory");
        }
        self.restart();
    }

    pub fn log(&self) -> String {
        self.server.log()
    }
}
