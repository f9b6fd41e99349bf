//! The sinks for databases, OpenSearch, webhooks and SNS.
//!
//! This crate is internal to Ottla: its items may change in any release.

mod confluent_http;
mod database;
#[cfg(test)]
mod histories;
mod opensearch;
mod sns;
mod webhook;

pub use confluent_http::ConfluentHttpConnector;
pub use database::DatabaseConnector;
pub use opensearch::OpenSearchConnector;
pub use sns::SnsConnector;
pub use webhook::WebhookConnector;
