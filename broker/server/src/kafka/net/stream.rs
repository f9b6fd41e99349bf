//! The two halves of a connection, with or without TLS. The halves of a plaintext connection share no lock.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll};

use futures_util::FutureExt;
use ottla_security::tls::TlsStream;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

/// Locked only for the length of one poll. Unlike the halves of `tokio::io::split`, it gives access to the socket.
#[derive(Clone)]
pub(super) struct SharedTls(Arc<Mutex<TlsStream<TcpStream>>>);

impl SharedTls {
    fn lock(&self) -> MutexGuard<'_, TlsStream<TcpStream>> {
        self.0.lock().expect("never poisoned")
    }
}

pub(super) enum ReadHalf {
    Plain(OwnedReadHalf),
    Tls(SharedTls),
}

/// Must be flushed after a response.
pub(super) enum WriteHalf {
    Plain(OwnedWriteHalf),
    Tls(SharedTls),
}

pub(super) struct Stream {
    pub read: ReadHalf,
    pub write: WriteHalf,
}

impl Stream {
    pub fn plain(socket: TcpStream) -> Stream {
        let (read, write) = socket.into_split();
        Stream {
            read: ReadHalf::Plain(read),
            write: WriteHalf::Plain(write),
        }
    }

    pub fn tls(stream: TlsStream<TcpStream>) -> Stream {
        let shared = SharedTls(Arc::new(Mutex::new(stream)));
        Stream {
            read: ReadHalf::Tls(shared.clone()),
            write: WriteHalf::Tls(shared),
        }
    }
}

impl ReadHalf {
    /// Whether the other side has closed the connection, even if unread data remains.
    pub fn is_closed(&self) -> bool {
        let ready = match self {
            ReadHalf::Plain(read) => read.ready(Interest::READABLE).now_or_never(),
            ReadHalf::Tls(tls) => tls
                .lock()
                .get_ref()
                .ready(Interest::READABLE)
                .now_or_never(),
        };
        matches!(ready, Some(Ok(ready)) if ready.is_read_closed())
    }
}

impl AsyncRead for ReadHalf {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            ReadHalf::Plain(read) => Pin::new(read).poll_read(cx, buf),
            ReadHalf::Tls(tls) => Pin::new(&mut *tls.lock()).poll_read(cx, buf),
        }
    }
}

impl AsyncWrite for WriteHalf {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            WriteHalf::Plain(write) => Pin::new(write).poll_write(cx, buf),
            WriteHalf::Tls(tls) => Pin::new(&mut *tls.lock()).poll_write(cx, buf),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            WriteHalf::Plain(write) => Pin::new(write).poll_write_vectored(cx, bufs),
            WriteHalf::Tls(tls) => Pin::new(&mut *tls.lock()).poll_write_vectored(cx, bufs),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            WriteHalf::Plain(_) => Poll::Ready(Ok(())),
            WriteHalf::Tls(tls) => Pin::new(&mut *tls.lock()).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            WriteHalf::Plain(write) => Pin::new(write).poll_shutdown(cx),
            WriteHalf::Tls(tls) => Pin::new(&mut *tls.lock()).poll_shutdown(cx),
        }
    }
}
