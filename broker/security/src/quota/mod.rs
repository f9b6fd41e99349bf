//! Client quotas: which rate applies to a client (KIP-55), and how far ahead of it the client is.

mod buckets;
mod rates;
#[cfg(test)]
mod tests;

pub use buckets::{Buckets, Policy};
pub use rates::{Kind, Name, Quota, Rates};
