//! TLS 1.2 and 1.3, configured by Kafka's `ssl.*` keys.
//!
//! [`Acceptor`] and [`Connector`] run handshakes. Both reload their files when these change, and keep the previous
//! certificates if the new ones cannot be used. [`Stores`] converts the same settings for libraries that take PEM.

mod alpn;
mod context;
mod crl;
mod der;
mod export;
mod handshake;
mod jks;
mod jvm;
mod mapping;
mod name;
mod pem;
mod pkcs12;
mod protocols;
mod rejected;
mod reload;
mod settings;
mod store;
mod stream;
#[cfg(test)]
mod tests;
mod trial;

pub use export::{PemIdentity, Stores, configure_http};
pub use handshake::{Acceptor, Connector};
pub use protocols::Protocols;
#[doc(hidden)]
pub use rejected::RejectedCertificate;
pub use settings::{CRL_LOCATION, KEY_LOCATION, STORE_KEYS, verifies_hostname};
pub use stream::TlsStream;
pub use trial::Uses;

use openssl::error::ErrorStack;

/// Empties this thread's queue of OpenSSL errors. Call it after any use of OpenSSL that can leave some: the next TLS read
/// on this thread that has to wait would report them as its own, and so end an unrelated connection.
#[doc(hidden)]
pub fn clear_errors() {
    drop(ErrorStack::get());
}

/// OpenSSL's reasons for a failure, without its source locations.
fn reasons(stack: &ErrorStack) -> String {
    let mut reasons: Vec<_> = stack.errors().iter().filter_map(|e| e.reason()).collect();
    reasons.dedup();
    match reasons.is_empty() {
        true => "unknown OpenSSL error".to_owned(),
        false => reasons.join(", "),
    }
}
