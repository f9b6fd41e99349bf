//! Reads and writes of an established connection.

use std::io::IoSlice;
use std::pin::Pin;
use std::sync::LazyLock;
use std::task::{Context, Poll, Waker};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};

use super::*;

/// Counts the calls that move bytes, which would be system calls on a socket.
struct Counted {
    inner: DuplexStream,
    reads: usize,
    writes: usize,
    written: usize,
}

impl AsyncRead for Counted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner)
            .poll_read(cx, buf)
            .map_ok(|()| self.reads += 1)
    }
}

impl AsyncWrite for Counted {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner)
            .poll_write(cx, buf)
            .map_ok(|written| {
                self.writes += 1;
                self.written += written;
                written
            })
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}

/// Two ends of a connection whose socket holds `capacity` bytes.
async fn connected(capacity: usize) -> (TlsStream<Counted>, TlsStream<Counted>) {
    static SIDES: LazyLock<(Acceptor, Connector)> = LazyLock::new(|| {
        let authority = Identity::root("ca");
        let server = keys().presenting(&authority.issue("broker", &[]));
        (
            server.acceptor().unwrap(),
            keys().trusting(&authority).connector(),
        )
    });
    let counted = |inner| Counted {
        inner,
        reads: 0,
        writes: 0,
        written: 0,
    };
    let (server, client) = duplex(capacity);
    let (server, client) = tokio::join!(
        SIDES.0.accept(counted(server)),
        SIDES.1.connect("broker", counted(client))
    );
    (server.unwrap().0, client.unwrap())
}

async fn write_slices(stream: &mut (impl AsyncWrite + Unpin), pieces: &[Vec<u8>]) {
    let mut slices: Vec<_> = pieces.iter().map(|piece| IoSlice::new(piece)).collect();
    let mut rest = &mut slices[..];
    IoSlice::advance_slices(&mut rest, 0);
    while !rest.is_empty() {
        let written = stream.write_vectored(rest).await.unwrap();
        IoSlice::advance_slices(&mut rest, written);
    }
    stream.flush().await.unwrap();
}

#[tokio::test]
async fn a_megabyte_takes_full_records_and_few_system_calls() {
    const TLS13_OVERHEAD: usize = 22;
    let (mut server, mut client) = connected(2 << 20).await;
    let pieces: Vec<_> = [61, 3, 40_000, 25_472]
        .repeat(16)
        .into_iter()
        .map(|size| vec![7; size])
        .collect();
    let Counted {
        writes, written, ..
    } = *server.get_ref();
    let reads = client.get_ref().reads;
    write_slices(&mut server, &pieces).await;
    assert_eq!(server.get_ref().writes - writes, 8);
    assert_eq!(
        server.get_ref().written - written,
        (1 << 20) + 64 * TLS13_OVERHEAD
    );
    client.read_exact(&mut vec![0; 1 << 20]).await.unwrap();
    assert_eq!(client.get_ref().reads - reads, 9);

    let mut byte = [0];
    let mut cx = Context::from_waker(Waker::noop());
    assert!(
        Pin::new(&mut client)
            .poll_read(&mut cx, &mut ReadBuf::new(&mut byte))
            .is_pending()
    );
    assert_eq!((server.buffer_bytes(), client.buffer_bytes()), (0, 0));
}

#[tokio::test]
async fn a_close_without_close_notify_is_the_end_of_the_stream() {
    let (mut server, mut client) = connected(1 << 16).await;
    client.write_all(b"last").await.unwrap();
    drop(client);
    let mut received = Vec::new();
    server.read_to_end(&mut received).await.unwrap();
    assert_eq!(received, b"last");
}

proptest! {
    #![proptest_config(seeded(48))]

    #[test]
    fn bytes_arrive_unchanged_in_both_directions(
        sizes in vec(prop_oneof![0..100usize, 16_380..16_390usize, 0..150_000usize], 0..8),
        capacity in prop_oneof![100..1_000usize, 1_000..300_000usize],
    ) {
        let pattern = (0..=250).collect::<Vec<u8>>().repeat(600);
        let pieces: Vec<_> = sizes.iter().map(|size| pattern[size % 251..][..*size].to_vec()).collect();
        let exchange = async |stream| {
            let (mut reader, mut writer) = tokio::io::split(stream);
            let mut received = Vec::new();
            let write = async {
                write_slices(&mut writer, &pieces).await;
                writer.shutdown().await.unwrap();
            };
            tokio::join!(write, reader.read_to_end(&mut received)).1.unwrap();
            received
        };
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let (first, second) = runtime.block_on(async {
            let (server, client) = connected(capacity).await;
            tokio::join!(exchange(server), exchange(client))
        });
        prop_assert!(first == pieces.concat() && second == first);
    }
}

#[tokio::test]
async fn an_error_that_another_library_left_on_the_thread_ends_no_connection() {
    let (mut server, mut client) = connected(1 << 16).await;
    let unrelated = openssl::x509::X509::from_pem(b"none").unwrap_err();
    unrelated.put();
    let mut byte = [0];
    let mut cx = Context::from_waker(Waker::noop());
    let read = Pin::new(&mut server).poll_read(&mut cx, &mut ReadBuf::new(&mut byte));
    assert!(read.is_pending(), "{read:?}");
    client.write_all(b"a").await.unwrap();
    assert_eq!(server.read_u8().await.unwrap(), b'a');
}
