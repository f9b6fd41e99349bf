//! Encodings of rows on disk and of messages between peers.

pub mod aborted_rows;
pub mod codec;
#[cfg(test)]
mod mirror_tests;
mod moved_fields;
pub mod producer_rows;
pub mod recovery;
pub mod restored;
pub mod rows;
pub mod staged;
pub mod tombstones;
mod transaction_fields;
pub mod verify;
pub mod wire;
