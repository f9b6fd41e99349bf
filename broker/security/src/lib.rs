//! TLS, logins, ACL matching and rate quotas, shared by the broker, the Connect worker and the command line.
//!
//! This crate knows neither Kafka's wire format nor the cluster metadata. All cryptography is OpenSSL's.

pub mod acl;
pub mod http;
pub mod jaas;
mod principal;
pub mod quota;
pub mod sasl;
pub mod tls;

pub use principal::Principal;

/// Looks up one configuration key by its Kafka name. The caller resolves prefixes such as `listener.name.NAME.`.
pub type Lookup<'a> = &'a dyn Fn(&str) -> Option<String>;

/// A security setting that cannot be used. The message names the key and the cause, and never contains a secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SettingsError(pub String);
