//! What an operator changes on a running cluster, apart from topics, groups, users and ACLs.

pub mod balance;
pub mod brokers;
pub mod configs;
pub mod features;
pub mod group_offsets;
pub mod partitions;
pub mod pins;
pub mod quotas;
pub mod reassignments;
pub mod transactions;
pub mod truncation;

/// Shorter than the client's timeout, so that the broker's error arrives.
const BROKER_TIMEOUT_MS: i32 = 25_000;

fn text(text: &str) -> kafka_protocol::protocol::StrBytes {
    text.to_owned().into()
}
