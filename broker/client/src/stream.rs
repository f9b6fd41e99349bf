//! The byte stream to a broker: TCP, optionally with TLS.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, lookup_host};
use tokio_native_tls::TlsConnector;

use crate::error::ErrorKind;

/// The two halves of a connection, which can be used concurrently.
pub struct Stream {
    pub read: Box<dyn AsyncRead + Send + Sync + Unpin>,
    pub write: Box<dyn AsyncWrite + Send + Sync + Unpin>,
}

impl Stream {
    pub(crate) async fn connect(
        address: &str,
        tls: Option<&TlsConnector>,
        timeout: Duration,
    ) -> Result<Stream, ErrorKind> {
        let tcp = connect_tcp(address, timeout).await;
        let tcp = tcp.map_err(ErrorKind::Connect)?;
        let Some(tls) = tls else {
            // Unlike `tokio::io::split`, these halves share no lock.
            let (read, write) = tcp.into_split();
            return Ok(Stream {
                read: Box::new(read),
                write: Box::new(write),
            });
        };
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let handshake = within(timeout, tls.connect(host.trim_matches(['[', ']']), tcp)).await;
        let stream = handshake.map_err(ErrorKind::Lost)?;
        let stream = stream.map_err(|error| ErrorKind::Tls(error.to_string()))?;
        let (read, write) = tokio::io::split(stream);
        Ok(Stream {
            read: Box::new(read),
            write: Box::new(write),
        })
    }
}

/// A name may resolve to several brokers. Each gets the full timeout, so one that is down hides no other.
async fn connect_tcp(address: &str, timeout: Duration) -> io::Result<TcpStream> {
    let mut last = io::Error::new(io::ErrorKind::NotFound, "the name resolves to no address");
    for resolved in within(timeout, lookup_host(address)).await?? {
        match within(timeout, TcpStream::connect(resolved)).await {
            Ok(Ok(stream)) => return stream.set_nodelay(true).map(|()| stream),
            Ok(Err(error)) | Err(error) => last = error,
        }
    }
    Err(last)
}

pub(crate) async fn within<T>(timeout: Duration, work: impl Future<Output = T>) -> io::Result<T> {
    let timed_out = |_| {
        io::Error::new(
            io::ErrorKind::TimedOut,
            format!("timed out after {timeout:?}"),
        )
    };
    tokio::time::timeout(timeout, work).await.map_err(timed_out)
}
