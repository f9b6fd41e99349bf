//! Connectors against a real broker, a real S3 server and a real OpenSearch, as processes that are killed.
//!
//! `OTTLA_CONNECT_KILLS` kills (default 8) at moments drawn from `OTTLA_SEED`.

mod anew;
mod audit;
mod aws;
mod backfill;
mod bad_records;
mod chain_life;
mod changes;
mod checkpoints;
mod credentials;
mod distributed;
mod failures;
mod files;
mod fresh;
mod handover;
mod histories;
mod identity;
mod kafka_connect;
mod large;
mod layouts;
mod merged;
mod once;
mod opensearch;
mod parquet;
mod positions;
mod published;
mod receiver;
mod released;
mod replay;
mod rest;
mod role;
mod s3_access;
mod search;
mod search_once;
mod search_secure;
mod search_trouble;
mod seaweed;
mod secrets;
pub mod secure;
mod server;
mod sinks;
mod speed;
mod transactions;
mod values;
mod webhook;
pub mod worker;
