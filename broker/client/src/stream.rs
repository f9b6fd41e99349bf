//! The byte stream to a broker: TCP, optionally with TLS.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use ottla_security::tls::Connector;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, lookup_host};

use crate::error::ErrorKind;

/// The two halves of a connection, which can be used concurrently. Flush after writing.
pub struct Stream {
    pub read: Box<dyn AsyncRead + Send + Sync + Unpin>,
    pub write: Box<dyn AsyncWrite + Send + Sync + Unpin>,
}

impl Stream {
    pub(crate) fn connect<'a>(
        address: &'a str,
        tls: Option<&'a Connector>,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Stream, ErrorKind>> {
        Box::pin(async move {
            let tcp = connect_tcp(address, timeout).await;
            let tcp = tcp.map_err(ErrorKind::Connect)?;
            let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
            let stream = within(timeout, Stream::over(tcp, host, tls)).await;
            stream.map_err(ErrorKind::Lost)?
        })
    }

    pub(crate) async fn over(
        tcp: TcpStream,
        host: &str,
        tls: Option<&Connector>,
    ) -> Result<Stream, ErrorKind> {
        let Some(tls) = tls else {
            // Unlike `tokio::io::split`, these halves share no lock.
            let (read, write) = tcp.into_split();
            return Ok(Stream {
                read: Box::new(read),
                write: Box::new(write),
            });
        };
        let stream = tls.connect(host, tcp).await;
        let stream = stream.map_err(|error| ErrorKind::Tls(error.to_string()))?;
        let (read, write) = tokio::io::split(stream);
        Ok(Stream {
            read: Box::new(read),
            write: Box::new(write),
        })
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.read).poll_read(cx, buf)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.write).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.write).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.write.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.write).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.write).poll_shutdown(cx)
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
