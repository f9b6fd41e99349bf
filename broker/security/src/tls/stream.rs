//! An established TLS connection.
//!
//! OpenSSL reads and writes one record of at most 16 KiB at a time. [`Buffered`] sits between it and the socket, so
//! that one system call carries many records. An idle connection holds no buffer.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use openssl::ssl::{self, Ssl, SslRef};
use openssl::x509::X509VerifyResult;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio_openssl::SslStream;

use super::{clear_errors, reasons};

/// The most plaintext in one record.
const RECORD_BYTES: usize = 16 << 10;
/// A record's header, nonce and tag under the AEAD ciphers take at most this.
const RECORD_OVERHEAD_BYTES: usize = 32;
/// The most that one system call reads, and the most plaintext that one write accepts.
const BATCH_BYTES: usize = 8 * RECORD_BYTES;
/// Only a peer that provokes alerts and does not read them can exceed this.
const UNSENT_BYTES_MAX: usize = 2 * BATCH_BYTES;

/// A write may leave encrypted bytes unsent if the socket is full, so flush after the last one.
pub struct TlsStream<S> {
    tls: SslStream<Buffered<S>>,
    /// An error that followed data in one read. The next read returns it.
    read_error: Option<io::Error>,
}

impl<S> TlsStream<S> {
    pub fn get_ref(&self) -> &S {
        &self.tls.get_ref().socket
    }

    pub(super) fn ssl(&self) -> &SslRef {
        self.tls.ssl()
    }

    #[cfg(test)]
    pub(super) fn buffer_bytes(&self) -> usize {
        let buffered = self.tls.get_ref();
        buffered.incoming.bytes.capacity() + buffered.outgoing.bytes.capacity()
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> TlsStream<S> {
    pub(super) async fn handshake(ssl: Ssl, socket: S) -> io::Result<TlsStream<S>> {
        let buffered = Buffered {
            socket,
            incoming: Queue::default(),
            outgoing: Queue::default(),
            in_handshake: true,
            is_closing: false,
        };
        let mut tls = SslStream::new(ssl, buffered)?;
        let result = Pin::new(&mut tls).do_handshake().await;
        // The last handshake message, or the alert that tells the other side what failed.
        let sent = poll_fn(|cx| tls.get_mut().poll_send(cx)).await;
        result.map_err(|error| handshake_error(error, tls.ssl()))?;
        sent?;
        tls.get_mut().in_handshake = false;
        Ok(TlsStream {
            tls,
            read_error: None,
        })
    }

    /// Never waits, because [`Buffered`] takes every write.
    fn encrypt(&mut self, cx: &mut Context<'_>, mut plain: &[u8]) -> io::Result<()> {
        while !plain.is_empty() {
            match Pin::new(&mut self.tls).poll_write(cx, plain) {
                Poll::Ready(Ok(written @ 1..)) => plain = &plain[written..],
                Poll::Ready(Err(error)) => return Err(readable(error)),
                _ => return Err(io::ErrorKind::WriteZero.into()),
            }
        }
        Ok(())
    }

    /// Encrypts the first `total` bytes into full records. Only pieces that share a record are copied.
    fn encrypt_slices(
        &mut self,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
        total: usize,
    ) -> io::Result<()> {
        let mut shared = Vec::new();
        let mut left = total;
        for slice in slices {
            let mut slice = &slice[..slice.len().min(left)];
            left -= slice.len();
            if !shared.is_empty() {
                let (head, tail) = slice.split_at(slice.len().min(RECORD_BYTES - shared.len()));
                shared.extend_from_slice(head);
                slice = tail;
                if shared.len() == RECORD_BYTES {
                    self.encrypt(cx, &shared)?;
                    shared.clear();
                }
            }
            if left == 0 {
                self.encrypt(cx, slice)?;
                break;
            }
            let (records, tail) = slice.split_at(slice.len() - slice.len() % RECORD_BYTES);
            self.encrypt(cx, records)?;
            if shared.capacity() == 0 {
                shared.reserve_exact(RECORD_BYTES.min(tail.len() + left));
            }
            shared.extend_from_slice(tail);
        }
        self.encrypt(cx, &shared)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for TlsStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(error) = self.read_error.take() {
            return Poll::Ready(Err(error));
        }
        clear_errors();
        ready!(Pin::new(&mut self.tls).poll_read(cx, buf)).map_err(readable)?;
        // OpenSSL returns one record per call. Also decrypt the others that have arrived.
        while buf.remaining() > 0 && !self.tls.get_ref().incoming.rest().is_empty() {
            let before = buf.remaining();
            if let Poll::Ready(Err(error)) = Pin::new(&mut self.tls).poll_read(cx, buf) {
                self.read_error = Some(readable(error));
            }
            if buf.remaining() == before {
                break;
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for TlsStream<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.tls.get_mut().poll_send(cx))?;
        let total: usize = slices.iter().map(|slice| slice.len()).sum();
        let total = total.min(BATCH_BYTES);
        let encrypted = total + total.div_ceil(RECORD_BYTES) * RECORD_OVERHEAD_BYTES;
        self.tls.get_mut().outgoing.bytes.reserve_exact(encrypted);
        self.encrypt_slices(cx, slices, total)?;
        match self.tls.get_mut().poll_send(cx) {
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            _ => Poll::Ready(Ok(total)),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let buffered = self.tls.get_mut();
        ready!(buffered.poll_send(cx))?;
        Pin::new(&mut buffered.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // A second SSL_shutdown would wait for the peer's close_notify.
        if self.tls.get_ref().is_closing {
            return Pin::new(self.tls.get_mut()).poll_shutdown(cx);
        }
        Pin::new(&mut self.tls).poll_shutdown(cx)
    }
}

/// Bytes that are consumed from the front. The memory is freed when none is left.
#[derive(Default)]
struct Queue {
    bytes: Vec<u8>,
    consumed: usize,
}

impl Queue {
    fn rest(&self) -> &[u8] {
        &self.bytes[self.consumed..]
    }

    fn consume(&mut self, count: usize) {
        self.consumed += count;
        if self.consumed == self.bytes.len() {
            *self = Queue::default();
        }
    }
}

/// The socket as OpenSSL sees it. After the handshake, a read never writes to the socket and a write never reads
/// from it, so the two halves of a split stream do not replace each other's waker.
struct Buffered<S> {
    socket: S,
    incoming: Queue,
    outgoing: Queue,
    in_handshake: bool,
    is_closing: bool,
}

impl<S: AsyncWrite + Unpin> Buffered<S> {
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.outgoing.rest().is_empty() {
            match ready!(Pin::new(&mut self.socket).poll_write(cx, self.outgoing.rest()))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                sent => self.outgoing.consume(sent),
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Buffered<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.in_handshake {
            ready!(this.poll_send(cx))?;
        }
        if this.incoming.rest().is_empty() {
            let mut bytes = Vec::with_capacity(BATCH_BYTES);
            ready!(pin!(this.socket.read_buf(&mut bytes)).poll(cx))?;
            this.incoming = Queue { bytes, consumed: 0 };
        }
        let rest = this.incoming.rest();
        let count = rest.len().min(buf.remaining());
        buf.put_slice(&rest[..count]);
        this.incoming.consume(count);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Buffered<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.outgoing.bytes.len() > UNSENT_BYTES_MAX {
            return Poll::Ready(Err(io::Error::other("the peer does not read TLS alerts")));
        }
        self.outgoing.bytes.extend_from_slice(buf);
        Poll::Ready(Ok(buf.len()))
    }

    /// [`TlsStream`] decides when to send.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.is_closing = true;
        ready!(self.poll_send(cx))?;
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}

fn handshake_error(error: ssl::Error, ssl: &SslRef) -> io::Error {
    let verdict = ssl.verify_result();
    if verdict != X509VerifyResult::OK {
        let side = if ssl.is_server() { "client" } else { "server" };
        let cause = format!("the {side}'s certificate is rejected: {verdict}");
        return io::Error::new(io::ErrorKind::PermissionDenied, cause);
    }
    error
        .into_io_error()
        .unwrap_or_else(|error| tls_error(&error))
}

/// Replaces OpenSSL's error text, which is a list of codes and source locations.
fn readable(error: io::Error) -> io::Error {
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(inner) => tls_error(inner),
        None => error,
    }
}

fn tls_error(error: &ssl::Error) -> io::Error {
    let Some(cause) = error.ssl_error().map(reasons) else {
        return io::Error::new(
            io::ErrorKind::UnexpectedEof,
            "closed during the TLS handshake",
        );
    };
    let has = |reason: &str| cause.contains(reason);
    if has("did not return a certificate") {
        io::Error::new(
            io::ErrorKind::PermissionDenied,
            "the client sent no certificate",
        )
    } else if has("wrong version number") || has("packet length too long") || has("http request") {
        io::Error::new(
            io::ErrorKind::InvalidData,
            "the other side does not use TLS",
        )
    } else {
        io::Error::new(io::ErrorKind::InvalidData, cause)
    }
}
