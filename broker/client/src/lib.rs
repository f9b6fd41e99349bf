//! A connection to a Kafka broker, shared by the command line, Connect workers and the load harness.
//!
//! [`Connection::open`] connects, then runs the TLS and SASL handshakes that [`Security`] asks for.
//! [`Connection::call`] negotiates the API version, sends one request and checks every length in the
//! response before decoding it. To use another API, add its response schema to
//! `broker/wire/src/guard/schema/responses.rs` or `admin_responses.rs`.
//!
//! A connection re-authenticates before the broker's SASL session expires.
//!
//! The crate does not retry. Callers that do should wait for [`Backoff::next_delay`].

mod batches;
mod connection;
mod error;
mod frame;
#[doc(hidden)]
pub mod http;
mod partitioner;
pub mod rest_client;
mod sasl;
mod security;
mod settings;
mod stream;
#[cfg(test)]
mod tests;

pub use batches::{Batches, committed_fetch};
pub use connection::{Config, Connection, log_in_on};
pub use error::{ConfigError, Error, ErrorKind};
pub use ottla_base::Backoff;
pub use partitioner::murmur2_partition;
pub use security::Security;
pub use settings::librdkafka_settings;
pub use stream::Stream;
