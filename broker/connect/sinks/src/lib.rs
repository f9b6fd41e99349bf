//! The sinks that send requests: OpenSearch, webhooks and SNS.
//!
//! This crate is internal to Ottla: its items may change in any release.

pub mod confluent_http;
#[cfg(test)]
mod histories;
pub mod opensearch;
pub mod sns;
pub mod webhook;
