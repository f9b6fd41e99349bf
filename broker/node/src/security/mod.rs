//! Applies the cluster's ACLs, credentials and quotas to connections, and records security events.

pub mod audit;
pub mod authorizer;
pub mod credentials;
pub mod freshness;
pub mod listeners;
pub mod quotas;
