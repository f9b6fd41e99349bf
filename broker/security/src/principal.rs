//! The authenticated identity of a connection.

use std::fmt;
use std::sync::Arc;

const USER_PREFIX: &str = "User:";
const ANONYMOUS: &str = "ANONYMOUS";

/// A principal of type `User`, the only type that Kafka's built-in logins produce.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Principal(Arc<str>);

impl Principal {
    pub fn user(name: &str) -> Principal {
        Principal(format!("{USER_PREFIX}{name}").into())
    }

    /// The principal of a connection without a login or client certificate.
    pub fn anonymous() -> Principal {
        Principal::user(ANONYMOUS)
    }

    /// The name without the type, as quotas and SCRAM credentials use it.
    pub fn name(&self) -> &str {
        &self.0[USER_PREFIX.len()..]
    }

    /// `User:name`, as ACLs and `super.users` use it.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
