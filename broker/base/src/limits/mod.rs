//! [`Limit`], and the limits of HTTP listeners. `ottla_proto::limits` re-exports them and has all others.

mod reached;

pub use reached::{LIMIT_REACHED_METRIC, Limit};

pub static HTTP_CONNECTIONS: Limit = Limit::new(
    "http_connections",
    "Look for a client that opens HTTP connections and does not log in.",
);

/// Connections of one HTTP listener. At the limit, those without a login are closed first.
pub const HTTP_CONNECTIONS_MAX: usize = 512;

/// The request line and headers of an HTTP request.
pub const HTTP_HEADER_BYTES: usize = 16 << 10;

/// How long an HTTP connection may take to log in, and how long one to the metrics listener may last.
pub const HTTP_LOGIN_WAIT_MS: u64 = 10_000;

/// How long an HTTP connection may be idle after a login.
pub const HTTP_IDLE_MS: u64 = 30_000;
