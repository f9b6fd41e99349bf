//! A Kafka client reduced to what measuring needs: requests are encoded by kafka-protocol (produce
//! frames by hand, see `frame`), answers are read by hand with every length checked (see `read`),
//! because a decoder that trusts a length from the wire could take the harness down with the broker.

pub mod access;
pub mod cluster;
pub mod connection;
pub mod fetch;
pub mod frame;
pub mod group;
pub mod read;
pub mod topics;

/// The one version of each API that the harness speaks: all are served by Kafka 2.4 to 4.x and by Redpanda. None is
/// a flexible one (KIP-482).
pub mod version {
    pub const PRODUCE: i16 = 7;
    pub const FETCH: i16 = 11;
    pub const LIST_OFFSETS: i16 = 4;
    pub const METADATA: i16 = 7;
    pub const API_VERSIONS: i16 = 0;
    pub const CREATE_TOPICS: i16 = 4;
    pub const CREATE_PARTITIONS: i16 = 1;
    pub const DELETE_TOPICS: i16 = 3;
    pub const INIT_PRODUCER_ID: i16 = 1;
    pub const CREATE_ACLS: i16 = 1;
    pub const DESCRIBE_ACLS: i16 = 1;
    /// Since Kafka 2.6.
    pub const ALTER_CLIENT_QUOTAS: i16 = 0;
}

/// The client id of every request: shows in the broker's logs and metrics.
pub const CLIENT_ID: &str = "ottla-loadtest";
