//! Serves HTTP/2 beside HTTP/1.1, with the same rules for closing a connection.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;

use axum::response::Response;
use hyper::body::Incoming;
use hyper::header::CONNECTION;
use hyper::service::service_fn;
use hyper::{Request, Version};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use ottla_base::limits::HTTP_HEADER_BYTES;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tokio::time::sleep;

use super::listener::Bounds;

/// Concurrent requests on one connection.
const STREAMS_MAX: u32 = 32;
/// The body bytes that a connection can send before a handler reads them.
const WINDOW_BYTES: u32 = 256 << 10;

#[derive(Clone, Copy, Default)]
struct Activity {
    in_flight: u32,
    /// The client has been, or is about to be, sent GOAWAY.
    is_closing: bool,
    /// The requests that have begun since then.
    late: u32,
}

struct InFlight(Arc<watch::Sender<Activity>>);

impl InFlight {
    fn begin(activity: &Arc<watch::Sender<Activity>>) -> InFlight {
        activity.send_modify(|activity| {
            activity.in_flight += 1;
            activity.late += u32::from(activity.is_closing);
        });
        InFlight(activity.clone())
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.send_modify(|activity| activity.in_flight -= 1);
    }
}

/// The connection's first bytes select the version. In HTTP/2, a response with `Connection: close` and an idle timeout
/// both become GOAWAY, which lets the other requests finish.
pub async fn serve<F>(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    respond: impl Fn(Request<Incoming>) -> F + Send,
    bounds: Bounds,
) where
    F: Future<Output = Response> + Send + 'static,
{
    let (activity, mut changes) = watch::channel(Activity::default());
    let activity = Arc::new(activity);
    let shared = activity.clone();
    let service = service_fn(move |request: Request<Incoming>| {
        let (in_flight, version) = (InFlight::begin(&shared), request.version());
        let response = respond(request);
        async move {
            let (in_flight, mut response) = (in_flight, response.await);
            if version == Version::HTTP_2 && response.headers_mut().remove(CONNECTION).is_some() {
                (in_flight.0).send_modify(|activity| activity.is_closing = true);
            }
            Ok::<_, Infallible>(response)
        }
    });
    let mut http = auto::Builder::new(TokioExecutor::new());
    http.http1()
        .timer(TokioTimer::new())
        .header_read_timeout(bounds.header_wait)
        .max_buf_size(bounds.header_bytes)
        .keep_alive(bounds.lifetime.is_none());
    http.http2()
        .max_concurrent_streams(STREAMS_MAX)
        .max_header_list_size(bounds.header_bytes.min(HTTP_HEADER_BYTES) as u32)
        .initial_connection_window_size(WINDOW_BYTES)
        .initial_stream_window_size(WINDOW_BYTES);
    let mut connection = pin!(http.serve_connection(TokioIo::new(stream), service));
    let mut has_sent_goaway = false;
    loop {
        let now = *changes.borrow_and_update();
        // Only a client that ignores GOAWAY gets this far, for example to guess more secrets.
        if now.late > 2 * STREAMS_MAX {
            return;
        }
        if now.is_closing && !std::mem::replace(&mut has_sent_goaway, true) {
            connection.as_mut().graceful_shutdown();
        }
        let idle_wait = match now.is_closing {
            true => bounds.login_wait,
            false => bounds.header_wait,
        };
        tokio::select! {
            _ = connection.as_mut() => return,
            _ = changes.changed() => {}
            () = sleep(idle_wait), if now.in_flight == 0 => match now.is_closing {
                true => return,
                false => activity.send_modify(|activity| activity.is_closing = true),
            },
        }
    }
}
