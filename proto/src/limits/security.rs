//! Bounds of logins, ACLs, quotas and the security audit log.

use ottla_base::limits::HTTP_CONNECTIONS;

use super::Limit;

pub(super) static REACHABLE: &[&Limit] = &[
    &PENDING_LOGINS_LIMIT,
    &LOGIN_SIZE_LIMIT,
    &ACL_FILTER_MATCHES_LIMIT,
    &QUOTA_BUCKETS_LIMIT,
    &AUDIT_QUEUE,
    &HTTP_CONNECTIONS,
];

pub static PENDING_LOGINS_LIMIT: Limit = Limit::new(
    "pending_logins",
    "Look for a client that opens connections and does not log in.",
);
pub static LOGIN_SIZE_LIMIT: Limit = Limit::new(
    "login_size",
    "Check the client's security.protocol, or issue smaller tokens.",
);
pub static ACL_FILTER_MATCHES_LIMIT: Limit = Limit::new(
    "acl_filter_matches",
    "Send fewer overlapping filters in one DeleteAcls request.",
);
pub static QUOTA_BUCKETS_LIMIT: Limit = Limit::new(
    "quota_buckets",
    "Further clients share their quotas. Look for an application that uses a new client id for each connection.",
);
pub static AUDIT_QUEUE: Limit = Limit::new(
    "audit_queue",
    "Check that __security_audit has leaders, and look in it for a client that is refused repeatedly.",
);

/// The largest frame that a connection may send before it has logged in.
pub const LOGIN_FRAME_BYTES: usize = 256 << 10;
/// Memory that the pending logins of one listener share for frames above `READ_BUFFER_BYTES`.
pub const LOGIN_MEMORY_BYTES: usize = 16 << 20;
/// Time for the TLS handshake and the SASL login together.
pub const LOGIN_WAIT_MS: u64 = 10_000;
/// Connections of one listener that have not logged in yet.
pub const PENDING_LOGINS: usize = 2048;
/// At that limit, a pending login older than this gives way to any new connection.
pub const LOGIN_GRACE_MS: u64 = 2000;
/// How often an open connection checks that its user exists and, for a peer, still has CLUSTER_ACTION.
pub const ACCESS_RECHECK_MS: u64 = 2000;
/// The minimum time between two re-authentications of a connection, as in Kafka.
pub const REAUTHENTICATION_INTERVAL_MS: u64 = 1000;

/// ACLs that one request may create or delete, as in Kafka.
pub const ACLS_PER_REQUEST: usize = 10_000;
/// ACLs in one DeleteAcls response, which lists an ACL once for each filter that matches it.
pub const ACL_FILTER_MATCHES: usize = 100_000;

/// Users, client ids and addresses whose quota usage a broker tracks separately.
pub const QUOTA_BUCKETS: usize = 100_000;
/// The longest throttle time, except for Produce. It is below the clients' default request timeout of 30 s.
pub const THROTTLE_MS_MAX: u64 = 20_000;

/// Memory for the waiting events of one partition of the security audit log.
pub const AUDIT_QUEUE_BYTES: usize = 16 << 20;
/// Distinct failed logins and denials that are recorded per client address and aggregation window.
pub const AUDIT_REFUSALS_PER_ADDRESS: usize = 1000;
/// Repeats of an audit event within this time become one record with a count.
pub const AUDIT_WINDOW_MS: u64 = 60_000;
/// Longer text in an audit event is truncated.
pub const AUDIT_TEXT_BYTES: usize = 4096;
/// How long a stopping node tries to deliver its audit events.
pub const AUDIT_FLUSH_WAIT_MS: u64 = 3000;
