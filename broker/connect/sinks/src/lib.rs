//! The sinks for databases, OpenSearch, webhooks, SNS and Lambda.
//!
//! This crate is internal to Ottla: its items may change in any release.

mod aws_access;
mod confluent_http;
mod database;
#[cfg(test)]
mod histories;
mod lambda;
mod opensearch;
mod sns;
mod webhook;

pub use confluent_http::ConfluentHttpConnector;
pub use database::DatabaseConnector;
pub use lambda::{ConfluentLambdaConnector, LambdaConnector};
pub use opensearch::OpenSearchConnector;
pub use sns::SnsConnector;
pub use webhook::WebhookConnector;
