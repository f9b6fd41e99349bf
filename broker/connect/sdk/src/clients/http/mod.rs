//! Asking servers by HTTP: one client for all that does.
//!
//! | file | what |
//! | --- | --- |
//! | `blocking.rs` | requests from threads that block |
//! | `error.rs` | why a request has failed, with and without the response's body |
//! | `nodes.rs` | a service with one or more nodes: the next one takes over for one that does not answer |
//! | `requests.rs` | requests that take too long, for the status |
//! | `retry.rs` | pauses between tries |
//! | `tls.rs` | certificates and keys, and the keys of a file that name them |
//! | `sigv4.rs` | AWS signatures |
//!
//! Which hosts may be asked is in [`crate::clients::egress_policy`].

mod blocking;
mod error;
mod nodes;
mod requests;
mod retry;
mod sigv4;
pub mod tls;

use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderValue};

pub use blocking::wait;
pub use error::RequestError;
pub(super) use nodes::decoded;
pub use nodes::{Cluster, Connection, basic};
pub use ottla_client::http::{Answer, exchange};
pub use requests::Requests;
pub use retry::{Pauses, Retries};
pub use sigv4::Signer;

/// The headers of a request with a body of this type.
pub fn typed(content_type: &'static str) -> HeaderMap {
    HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static(content_type))])
}
