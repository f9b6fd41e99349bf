//! The blocking Kafka client of the admin commands, and the options that configure it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use kafka_protocol::ResponseError;
use kafka_protocol::protocol::{Request, StrBytes};
use ottla_client::{Config, Connection, ErrorKind, Security};
use ottla_proto::config::properties::{self, MAX_FILE_BYTES, PropertiesError};
use ottla_proto::limits::{ADMIN_ANSWER_BYTES, ADMIN_CALL_WAIT_MS};
use tokio::runtime::{self, Runtime};

use crate::server::providers;

const TIMEOUT: Duration = Duration::from_millis(ADMIN_CALL_WAIT_MS);

#[derive(Args)]
pub struct ClientOptions {
    /// Brokers to connect to; one reachable broker is enough.
    #[arg(
        long,
        value_name = "HOST:PORT,...",
        value_delimiter = ',',
        default_value = "127.0.0.1:9092"
    )]
    bootstrap_server: Vec<String>,
    /// Client properties for TLS and SASL, as for Kafka's tools: security.protocol, ssl.*, sasl.*.
    #[arg(long, value_name = "FILE")]
    command_config: Option<PathBuf>,
}

#[derive(Debug, thiserror::Error)]
pub enum AdminError {
    #[error("--command-config {}: {reason}", path.display())]
    Config { path: PathBuf, reason: String },
    #[error("cannot start the I/O runtime: {0}")]
    Runtime(io::Error),
    #[error("no broker answers: {0}. Name one with --bootstrap-server HOST:PORT")]
    Unreachable(String),
    #[error(transparent)]
    Client(#[from] ottla_client::Error),
    /// The broker returned an error code.
    #[error("{message}")]
    Refused {
        error: ResponseError,
        message: String,
    },
}

impl AdminError {
    /// Whether a restarting broker could be the cause.
    pub fn is_retriable(&self) -> bool {
        match self {
            AdminError::Unreachable(_) => true,
            AdminError::Client(error) => matches!(error.kind, ErrorKind::Lost(_)),
            AdminError::Refused { error, .. } => error.is_retriable(),
            _ => false,
        }
    }
}

/// Turns the error code and message of a response into an error that says which action failed.
pub fn accepted(action: &str, code: i16, message: Option<StrBytes>) -> Result<(), AdminError> {
    let Some(error) = ResponseError::try_from_code(code) else {
        return Ok(());
    };
    let message = message.filter(|message| !message.is_empty());
    let reason = message.map_or_else(|| error.to_string(), |message| message.to_string());
    let message = format!("cannot {action}: {reason}");
    Err(AdminError::Refused { error, message })
}

/// Opens a connection for each request, so a long-running command survives broker restarts.
pub struct AdminClient {
    bootstrap: Vec<String>,
    config: Config,
    runtime: Runtime,
}

impl AdminClient {
    pub fn new(options: &ClientOptions) -> Result<AdminClient, AdminError> {
        let security = match &options.command_config {
            None => Security::default(),
            Some(path) => {
                ClientFile::read(path)
                    .map_err(|reason| AdminError::Config {
                        path: path.clone(),
                        reason,
                    })?
                    .security
            }
        };
        let runtime = runtime::Builder::new_current_thread().enable_all().build();
        Ok(AdminClient {
            bootstrap: options.bootstrap_server.clone(),
            config: Config {
                client_id: "ottla".into(),
                security,
                max_response_bytes: ADMIN_ANSWER_BYTES,
            },
            runtime: runtime.map_err(AdminError::Runtime)?,
        })
    }

    /// Sends a request to the first reachable bootstrap server.
    pub fn call<R: Request>(
        &self,
        versions: RangeInclusive<i16>,
        request: &R,
    ) -> Result<R::Response, AdminError> {
        self.call_any(&self.bootstrap, versions, request)
    }

    /// Sends a request to the first reachable one of `addresses`.
    pub fn call_any<R: Request>(
        &self,
        addresses: &[String],
        versions: RangeInclusive<i16>,
        request: &R,
    ) -> Result<R::Response, AdminError> {
        self.runtime.block_on(async {
            let mut connection = self.connect(addresses).await?;
            Ok(connection.call(versions, request, TIMEOUT).await?)
        })
    }

    async fn connect(&self, addresses: &[String]) -> Result<Connection, AdminError> {
        let mut failures = Vec::new();
        for address in addresses {
            match Connection::open(address, &self.config, TIMEOUT).await {
                Ok(connection) => return Ok(connection),
                Err(error) => match error.kind {
                    ErrorKind::Connect(_) | ErrorKind::Tls(_) | ErrorKind::Lost(_) => {
                        failures.push(error.to_string())
                    }
                    // Another broker would reject the same credentials.
                    _ => return Err(error.into()),
                },
            }
        }
        Err(AdminError::Unreachable(failures.join(", ")))
    }
}

/// The content of a Kafka client properties file.
#[derive(Default)]
pub struct ClientFile {
    pub security: Security,
    pub bootstrap_servers: Option<String>,
}

impl ClientFile {
    /// The error never contains a password.
    pub fn read(path: &Path) -> Result<ClientFile, String> {
        let mut bytes = Vec::new();
        File::open(path)
            .and_then(|file| file.take(MAX_FILE_BYTES as u64 + 1).read_to_end(&mut bytes))
            .map_err(|error| format!("cannot read the file: {error}"))?;
        let too_large = || format!("the file is larger than {MAX_FILE_BYTES} bytes");
        if bytes.len() > MAX_FILE_BYTES {
            return Err(too_large());
        }
        let text = properties::decode(&bytes).map_err(|error| error.to_string())?;
        let entries = properties::parse(&text).map_err(|error| match error {
            PropertiesError::TooLarge(_) => too_large(),
            PropertiesError::BadUnicode(line) => format!("line {line}: {error}"),
        })?;
        let entries = entries.into_iter().map(|entry| (entry.key, entry.value));
        let entries = resolve_placeholders(entries.collect())?;
        let security = Security::from_properties(|key| entries.get(key).map(String::as_str));
        Ok(ClientFile {
            security: security.map_err(|error| error.to_string())?,
            bootstrap_servers: entries.get("bootstrap.servers").cloned(),
        })
    }
}

/// Resolves the placeholders of `config.providers`, but only in the keys that the client reads.
fn resolve_placeholders(
    mut entries: BTreeMap<String, String>,
) -> Result<BTreeMap<String, String>, String> {
    let unresolved = entries.clone();
    for (key, value) in &mut entries {
        let is_read = ["bootstrap.", "security.", "sasl.", "ssl."]
            .iter()
            .any(|prefix| key.starts_with(prefix));
        if is_read && value.contains("${") && unresolved.contains_key("config.providers") {
            *value = providers::resolve(&unresolved, key, value)?;
        }
    }
    Ok(entries)
}
