//! One connection to one broker, with one request in flight.

use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use kafka_protocol::messages::ApiVersionsRequest;
use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::protocol::{Request, StrBytes};
use ottla_security::{sasl, tls};
use ottla_wire::guard;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::Instant;

use crate::error::{Error, ErrorKind};
use crate::frame;
use crate::security::Security;
use crate::stream::{Stream, within};

/// Every broker accepts this version, so it needs no negotiation itself.
const API_VERSIONS_VERSION: i16 = 0;
/// A connection re-authenticates after this share of its session's lifetime.
const SESSION_SHARE: f64 = 0.8;
/// Brokers refuse to re-authenticate a connection more often.
const SESSION_MIN: Duration = Duration::from_secs(1);
const PEER_CLIENT_ID: &str = "ottla-peer";
const LOGIN_RESPONSE_BYTES_MAX: usize = 64 << 10;

/// Settings shared by a client's connections.
#[derive(Clone)]
pub struct Config {
    pub client_id: String,
    pub security: Security,
    /// Larger responses are rejected. This also limits the number of array elements in a response.
    pub max_response_bytes: usize,
}

/// Drop the connection after a call fails or is cancelled: the response may still arrive.
pub struct Connection {
    pub(crate) address: String,
    stream: Stream,
    client_id: StrBytes,
    max_response_bytes: usize,
    correlation_id: i32,
    /// Fetched by the first call.
    broker_versions: Option<Vec<ApiVersion>>,
    /// When to re-authenticate, and as whom.
    renewal: Option<(Instant, sasl::Client)>,
}

/// Runs the TLS and SASL handshakes on a connected socket and sends nothing else, so that another protocol can follow.
/// `host` is the name that the certificate must have. The caller sets the timeout.
pub async fn log_in_on(
    socket: TcpStream,
    host: &str,
    tls: Option<&tls::Connector>,
    sasl: Option<&sasl::Client>,
) -> Result<Stream, Error> {
    let config = Config {
        client_id: PEER_CLIENT_ID.to_owned(),
        security: Security::default(),
        max_response_bytes: LOGIN_RESPONSE_BYTES_MAX,
    };
    let logged_in = async {
        let mut connection =
            Connection::over(Stream::over(socket, host, tls).await?, host, &config);
        if let Some(client) = sasl {
            connection.log_in(client, Duration::MAX).await?;
        }
        Ok(connection.stream)
    };
    logged_in.await.map_err(|kind| Error {
        address: host.to_owned(),
        kind,
    })
}

impl Connection {
    /// Connects to `HOST:PORT` and authenticates. The timeout applies to each step.
    pub async fn open(
        address: &str,
        config: &Config,
        timeout: Duration,
    ) -> Result<Connection, Error> {
        let opened = async {
            let stream = match &config.security.dialer {
                Some(dial) => within(timeout, dial(address))
                    .await
                    .flatten()
                    .map_err(ErrorKind::Connect)?,
                None => Stream::connect(address, config.security.tls.as_ref(), timeout).await?,
            };
            let mut connection = Connection::over(stream, address, config);
            if let Some(client) = &config.security.sasl {
                connection.log_in(client, timeout).await?;
            }
            Ok(connection)
        };
        opened.await.map_err(|kind| Error {
            address: address.to_owned(),
            kind,
        })
    }

    /// Sends a request in the highest of `versions` that both the broker and the response guard support.
    pub async fn call<R: Request>(
        &mut self,
        versions: RangeInclusive<i16>,
        request: &R,
        timeout: Duration,
    ) -> Result<R::Response, Error> {
        let response = async {
            if let Some((_, client)) = self.renewal.take_if(|(due, _)| *due <= Instant::now()) {
                self.log_in(&client, timeout).await?;
            }
            let version = self.negotiate(R::KEY, versions, timeout).await?;
            self.exchange(version, request, timeout).await
        };
        response.await.map_err(|kind| Error {
            address: self.address.clone(),
            kind,
        })
    }

    /// The authenticated stream, for callers that write their own frames.
    pub fn into_stream(self) -> Stream {
        self.stream
    }

    fn over(stream: Stream, address: &str, config: &Config) -> Connection {
        Connection {
            address: address.to_owned(),
            stream,
            client_id: StrBytes::from_string(config.client_id.clone()),
            max_response_bytes: config.max_response_bytes,
            correlation_id: 0,
            broker_versions: None,
            renewal: None,
        }
    }

    fn log_in<'a>(
        &'a mut self,
        client: &'a sasl::Client,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<(), ErrorKind>> {
        Box::pin(async move {
            let lifetime = crate::sasl::authenticate(client, self, timeout).await?;
            let valid = lifetime.map(|lifetime| lifetime.mul_f64(SESSION_SHARE).max(SESSION_MIN));
            let due = valid.and_then(|valid| Instant::now().checked_add(valid));
            self.renewal = due.map(|due| (due, client.clone()));
            Ok(())
        })
    }

    fn negotiate(
        &mut self,
        key: i16,
        versions: RangeInclusive<i16>,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<i16, ErrorKind>> {
        Box::pin(async move {
            let schema = guard::find_response(key);
            let schema = schema.ok_or_else(|| {
                ErrorKind::Encode(format!("API key {key} has no response schema"))
            })?;
            if self.broker_versions.is_none() {
                let request = ApiVersionsRequest::default();
                let response = self
                    .exchange(API_VERSIONS_VERSION, &request, timeout)
                    .await?;
                if response.error_code != 0 {
                    let code = response.error_code;
                    return Err(ErrorKind::Malformed(format!(
                        "ApiVersions failed with error code {code}"
                    )));
                }
                self.broker_versions = Some(response.api_keys);
            }
            let broker = self
                .broker_versions
                .iter()
                .flatten()
                .find(|api| api.api_key == key);
            let supported = |version: &i16| {
                schema.versions().contains(version)
                    && broker
                        .is_some_and(|api| (api.min_version..=api.max_version).contains(version))
            };
            let highest = versions.clone().rfind(supported);
            highest.ok_or(ErrorKind::UnsupportedVersion {
                api: schema.name(),
                versions,
            })
        })
    }

    /// Sends a request in exactly this version.
    pub(crate) async fn exchange<R: Request>(
        &mut self,
        version: i16,
        request: &R,
        timeout: Duration,
    ) -> Result<R::Response, ErrorKind> {
        self.correlation_id = self.correlation_id.wrapping_add(1);
        let (id, max_bytes) = (self.correlation_id, self.max_response_bytes);
        let request = frame::encode(request, version, id, self.client_id.clone())?;
        let response = self.round_trip(request, timeout).await?;
        frame::decode::<R>(response, version, id, max_bytes)
    }

    fn round_trip(
        &mut self,
        request: BytesMut,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Bytes, ErrorKind>> {
        let max_bytes = self.max_response_bytes;
        let Stream { read, write } = &mut self.stream;
        let response = within(timeout, async move {
            write.write_all(&request).await.map_err(ErrorKind::Lost)?;
            write.flush().await.map_err(ErrorKind::Lost)?;
            frame::read(read, max_bytes).await
        });
        Box::pin(async { response.await.map_err(ErrorKind::Lost)? })
    }
}
