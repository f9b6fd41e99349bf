//! A connection to a Kafka broker, shared by the command line, Connect workers and the load harness.
//!
//! [`Connection::open`] connects, then runs the TLS and SASL handshakes that [`Security`] asks for.
//! [`Connection::call`] negotiates the API version, sends one request and checks every length in the
//! response before decoding it. To use another API, add its response schema to
//! `broker/wire/src/guard/schema/responses.rs` or `admin_responses.rs`.
//!
//! A connection re-authenticates before the broker's SASL session expires.
//!
//! A [`Router`] pools connections, looks up brokers and coordinators, and fails over between brokers.
//!
//! Futures that do not depend on the request's type are boxed. Otherwise every crate that sends a request would compile
//! them again.
//!
//! The crate does not retry otherwise. Callers that do should wait for [`Backoff::next_delay`].

mod batches;
mod connection;
mod error;
mod frame;
#[doc(hidden)]
pub mod http;
mod partitioner;
mod pool;
pub mod rest_client;
#[doc(hidden)]
pub mod rights;
mod router;
mod sasl;
#[doc(hidden)]
pub mod scram_users;
mod security;
mod settings;
mod stream;
#[cfg(test)]
mod tests;

pub use batches::{Batches, committed_fetch};
pub use connection::{Config, Connection, log_in_on};
pub use error::{ConfigError, Error, ErrorKind, RouteError};
pub use ottla_base::Backoff;
#[doc(hidden)]
pub use ottla_wire::origin;
pub use partitioner::murmur2_partition;
pub use router::{Failover, Router, metadata_request};
#[doc(hidden)]
pub use security::Dialer;
pub use security::Security;
pub use settings::librdkafka_settings;
#[doc(hidden)]
pub use settings::tls_value;
pub use stream::Stream;
