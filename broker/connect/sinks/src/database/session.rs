//! A connection to the database, and what its errors mean for the task.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::SinkExt;
use ottla_connect_sdk::clients::egress_policy::{Guard, trace};
use tokio::task::AbortHandle;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, SimpleQueryMessage, SimpleQueryRow};

use super::config::Config;
use super::fault::Fault;
use super::sql::Dialect;
use super::url::Host;

/// Redshift reports most errors as XX000, so only their messages tell them apart.
const REDSHIFT_CONFLICTS: [&str; 3] = ["1023", "deadlock detected", "concurrent transaction"];
/// S3 has denied a COPY.
const REDSHIFT_DENIALS: [&str; 2] = [",status 403,", ",error accessdenied"];

#[derive(Debug)]
pub enum Failure {
    /// Another attempt may succeed.
    Transient(String),
    /// A lock was not granted in time.
    Locked(String),
    /// It took too long or too much memory, so fewer rows may succeed.
    TooLarge(String),
    /// A row is rejected.
    Row(Box<Fault>),
    Fatal(String),
    /// As `Fatal`, because of the credentials or their privileges.
    Denied(String),
}

impl Failure {
    /// For a statement that has no rows of records.
    pub fn without_rows(self) -> Failure {
        match self {
            Failure::TooLarge(why) => Failure::Transient(why),
            other => other,
        }
    }
}

impl From<tokio_postgres::Error> for Failure {
    fn from(error: tokio_postgres::Error) -> Failure {
        let denied = |why: &str| Failure::Denied(format!("the database denied access: {why}"));
        let Some(reported) = error.as_db_error() else {
            // The client tells its kinds of errors only in words.
            return match error.to_string().as_str() {
                "authentication error" | "invalid configuration" => denied(&trace(&error)),
                "error encoding message to server" => Failure::Fatal(trace(&error)),
                _ => Failure::Transient(trace(&error)),
            };
        };
        let (code, message) = (reported.code().code(), reported.message());
        let described = format!("{message} (SQLSTATE {code})");
        let of_redshift = |phrases: &[&str]| {
            let message = message.to_ascii_lowercase();
            code == "XX000" && phrases.iter().any(|phrase| message.contains(phrase))
        };
        let rejected = format!("the database rejected a statement: {described}");
        match (code.get(..2).unwrap_or_default(), code) {
            (_, "55P03") => Failure::Locked(described),
            (_, "57014" | "53200" | "25P04") => Failure::TooLarge(described),
            // PgBouncer has this one code for its errors.
            (_, "08P01") if message.contains("authentication failed") => denied(&described),
            // 42701: another task has added the column first.
            ("08" | "40" | "53" | "57" | "58", _) | (_, "25006" | "25P03" | "55006" | "42701") => {
                Failure::Transient(described)
            }
            ("28", _) | (_, "42501") => denied(&described),
            _ => match Fault::of(reported) {
                Some(fault) => Failure::Row(fault),
                None if of_redshift(&REDSHIFT_CONFLICTS) => Failure::Transient(described),
                None if of_redshift(&REDSHIFT_DENIALS) => Failure::Denied(rejected),
                None => Failure::Fatal(rejected),
            },
        }
    }
}

pub struct Session {
    pub config: Arc<Config>,
    client: Client,
    driver: AbortHandle,
}

async fn within<T>(
    limit: Option<Duration>,
    key: &str,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let Some(limit) = limit else {
        return work.await;
    };
    let late = |_| Failure::TooLarge(format!("no response within {key} ({} s)", limit.as_secs()));
    tokio::time::timeout(limit, work).await.map_err(late)?
}

/// The host's addresses, if the egress policy allows all of them. The connection uses these, and resolves nothing.
async fn resolve(host: &Host, guard: &Guard) -> Result<Vec<SocketAddr>, Failure> {
    let found = tokio::net::lookup_host((host.name.as_str(), host.port)).await;
    let found =
        found.map_err(|error| Failure::Transient(format!("cannot resolve the host: {error}")))?;
    let addresses: Vec<_> = found.collect();
    // The configuration has checked the name.
    let guard = Guard {
        allowed_hosts: Vec::new(),
        ..guard.clone()
    };
    for address in &addresses {
        let checked = guard.check(&format!("http://{address}"));
        checked.map_err(|refused| Failure::Fatal(format!("{host}: {refused}")))?;
    }
    Ok(addresses)
}

impl Session {
    /// Connects to the first host that answers.
    pub async fn connect(config: &Arc<Config>, guard: &Guard) -> Result<Session, Failure> {
        let mut errors = Vec::new();
        for host in &config.endpoint.hosts {
            let connecting = Session::connect_to(host, config, guard);
            let connecting = within(config.endpoint.login_timeout, "loginTimeout", connecting);
            match config.retries.requests.attempt(0, connecting).await {
                Err(Failure::Transient(why) | Failure::TooLarge(why)) => {
                    errors.push(format!("{host}: {why}"))
                }
                // No row has been sent, so a setting is at fault.
                Err(Failure::Row(fault)) => {
                    let Fault { code, message, .. } = *fault;
                    return Err(Failure::Fatal(format!(
                        "the database rejected the connection: {message} (SQLSTATE {code})"
                    )));
                }
                connected => return connected,
            }
        }
        Err(Failure::Transient(errors.join("; ")))
    }

    async fn connect_to(
        host: &Host,
        config: &Arc<Config>,
        guard: &Guard,
    ) -> Result<Session, Failure> {
        let mut login = config.endpoint.login.clone();
        for address in resolve(host, guard).await? {
            login
                .host(&host.name)
                .hostaddr(address.ip())
                .port(host.port);
        }
        let shared = config.clone();
        let tls = tokio::task::spawn_blocking(move || shared.endpoint.tls.connector()).await;
        let tls = tls
            .map_err(|error| error.to_string())
            .flatten()
            .map_err(Failure::Fatal)?;
        let (client, mut connection) = login.connect(tls).await?;
        // Notices are dropped, because they can quote rows. The client gets every error.
        let driver = tokio::spawn(async move {
            while let Some(Ok(_)) = std::future::poll_fn(|cx| connection.poll_message(cx)).await {}
        });
        Ok(Session {
            config: config.clone(),
            client,
            driver: driver.abort_handle(),
        })
    }

    pub fn is_closed(&self) -> bool {
        self.client.is_closed()
    }

    async fn run<T>(
        &self,
        bytes: usize,
        request: impl Future<Output = Result<T, tokio_postgres::Error>>,
    ) -> Result<T, Failure> {
        let limit = self.config.endpoint.statement_timeout;
        let request = within(limit, "socketTimeout", async { Ok(request.await?) });
        self.config.retries.requests.attempt(bytes, request).await
    }

    /// Runs one or more statements, and returns the rows of all.
    pub async fn query(&self, statements: &str) -> Result<Vec<SimpleQueryRow>, Failure> {
        let messages = self
            .run(statements.len(), self.client.simple_query(statements))
            .await?;
        let rows = messages.into_iter().filter_map(|message| match message {
            SimpleQueryMessage::Row(row) => Some(row),
            _ => None,
        });
        Ok(rows.collect())
    }

    pub async fn execute(&self, statements: &str) -> Result<(), Failure> {
        self.run(statements.len(), self.client.batch_execute(statements))
            .await
    }

    /// Settings last for the transaction only, so that a pooler may share the connection.
    pub async fn begin(&self) -> Result<(), Failure> {
        let mut statements = match self.config.dialect {
            Dialect::Postgres => "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL idle_in_transaction_session_timeout = '60s'",
            Dialect::Redshift => "BEGIN",
        }
        .to_owned();
        if let Some(path) = &self.config.endpoint.search_path {
            let path = self.config.dialect.literal(path);
            statements += &format!("; SELECT set_config('search_path', {path}, true)");
        }
        self.execute(&statements)
            .await
            .map_err(Failure::without_rows)
    }

    /// Runs a statement whose parameters are arrays of text.
    pub async fn execute_with(
        &self,
        statement: &str,
        arrays: &[Vec<Option<&str>>],
    ) -> Result<(), Failure> {
        let parameters: Vec<_> = arrays
            .iter()
            .map(|array| (array as &(dyn ToSql + Sync), Type::TEXT_ARRAY))
            .collect();
        let bytes = arrays
            .iter()
            .flatten()
            .flatten()
            .map(|text| text.len())
            .sum();
        let executed = self.client.execute_typed(statement, &parameters);
        self.run(bytes, executed).await.map(drop)
    }

    /// Runs `COPY ... FROM STDIN`.
    pub async fn copy(&self, statement: &str, chunks: &[&[u8]]) -> Result<(), Failure> {
        let copied = async {
            let mut sink = pin!(self.client.copy_in::<_, Bytes>(statement).await?);
            for chunk in chunks {
                sink.feed(Bytes::copy_from_slice(chunk)).await?;
            }
            sink.finish().await
        };
        let bytes = chunks.iter().map(|chunk| chunk.len()).sum();
        self.run(bytes, copied).await.map(drop)
    }
}

/// Closes the socket at once, which rolls back an open transaction.
impl Drop for Session {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

/// The columns of a row of a query that has at least `N`. NULL is empty.
pub fn columns<const N: usize>(row: &SimpleQueryRow) -> [&str; N] {
    std::array::from_fn(|index| row.try_get(index).ok().flatten().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;

    use super::*;
    use crate::database::fault::Cause;

    /// The failure of a login to a server that responds with this error.
    async fn login(code: &str, message: &str) -> Failure {
        let (client, mut server) = tokio::io::duplex(1024);
        let fields = format!("SFATAL\0C{code}\0M{message}\0\0");
        server.write_u8(b'E').await.unwrap();
        server.write_u32(4 + fields.len() as u32).await.unwrap();
        server.write_all(fields.as_bytes()).await.unwrap();
        let mut config = tokio_postgres::Config::new();
        config.user("ann");
        match config.connect_raw(client, tokio_postgres::NoTls).await {
            Ok(_) => panic!("the login has succeeded"),
            Err(error) => error.into(),
        }
    }

    #[tokio::test]
    async fn an_error_points_to_the_record_or_the_table() {
        // A message is followed by further fields, each with its type.
        for (code, fields, expected) in [
            (
                "XX000",
                "Invalid input\0Dcode: 8001 context: JSON_PARSE() error: End-of-input",
                Cause::Record,
            ),
            ("23514", "check\0RExecConstraints", Cause::Record),
            ("23514", "no partition\0RExecFindPartition", Cause::Table),
            (
                "23514",
                "no partition\0RExecFindPartition\0D(at) = (null).",
                Cause::Record,
            ),
            ("23502", "null\0cregion", Cause::Null("region".into())),
            ("23503", "no parent", Cause::Reference),
            (
                "42P01",
                "no table\0WPL/pgSQL function audit()",
                Cause::Table,
            ),
            (
                "22012",
                "by zero\0WPL/pgSQL function audit()",
                Cause::Unclear,
            ),
            ("22P02", "no number\0WCOPY t, line 1: PL/", Cause::Record),
        ] {
            let failure = login(code, fields).await;
            assert!(
                matches!(&failure, Failure::Row(fault) if fault.cause == expected),
                "{failure:?}"
            );
        }
    }

    #[tokio::test]
    async fn the_sqlstate_decides_whether_a_failure_is_a_denial() {
        let refused = login("28P01", "password authentication failed").await;
        assert!(matches!(refused, Failure::Denied(_)), "{refused:?}");
        let pooled = login("08P01", "SASL authentication failed").await;
        assert!(matches!(pooled, Failure::Denied(_)), "{pooled:?}");
        let busy = login("08P01", "no more connections allowed").await;
        assert!(matches!(busy, Failure::Transient(_)), "{busy:?}");
        let missing = login("3D000", "database \"accessdenied\" does not exist").await;
        assert!(matches!(missing, Failure::Fatal(_)), "{missing:?}");
    }
}
