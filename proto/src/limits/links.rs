//! Bounds of cluster links.

/// Each link has connections and memory on every broker.
pub const LINKS_PER_CLUSTER: usize = 32;
/// All client settings of a link, inline certificates included.
pub const LINK_SETTINGS_BYTES: usize = 64 << 10;
pub const LINK_PATTERN_BYTES: usize = 16 << 10;
/// The timeout of each step of a request to the source.
pub const LINK_REQUEST_MS: u64 = 15_000;
/// How often topics, settings, ACLs and quotas are compared with the source.
pub const LINK_SYNC_MS: u64 = 10_000;
/// How often the offsets of groups are.
pub const LINK_GROUP_SYNC_MS: u64 = 5_000;
/// A fetch starts with this size, and doubles while its responses are full.
pub const LINK_FETCH_BYTES_MIN: usize = 256 << 10;
pub const LINK_FETCH_BYTES_MAX: usize = 16 << 20;
pub const LINK_FETCH_WAIT_MS: i32 = 500;
/// The source's ends must not change for this long before a promotion.
pub const LINK_QUIET_MS: u64 = 2_000;
/// A source that fails for this long is a problem.
pub const LINK_BROKEN_MS: i64 = 15_000;
/// So is a mirror that is this far behind.
pub const LINK_LAGGING_MS: i64 = 60_000;
/// How much the epoch base of a mirror exceeds the source's leader epoch. It is raised again when that is used up.
pub const LINK_EPOCH_HEADROOM: i32 = 1 << 12;
/// A higher leader epoch on the source would leave too few for the mirror.
pub const LINK_SOURCE_EPOCH_MAX: i32 = i32::MAX / 8 * 7;
