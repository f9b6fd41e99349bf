//! Bounds of logins, ACLs, quotas and the security audit log.

use super::Limit;

/// The largest frame that a connection may send before it has logged in.
pub const LOGIN_FRAME_BYTES: usize = 256 << 10;

pub(super) static REACHABLE: &[&Limit] = &[];
