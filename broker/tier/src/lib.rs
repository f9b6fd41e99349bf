//! The remote tier: the bucket, the formats of its objects, and cached reads (decision 55).
//!
//! This crate is internal to Ottla: its items may change in any release.

mod bucket;
mod cache;
mod chunk;
mod draft;
mod footer;
mod index;
mod object;
mod objects;
mod reader;
mod search;
mod settings;
#[cfg(test)]
mod tests;

pub use bucket::{Bucket, Listed, RemoteError};
pub use chunk::Chunk;
pub use draft::{Draft, describe};
pub use index::{Index, LostHistory};
pub use object::{Home, Object, ObjectName, Stamp, cluster_directory};
pub use object_store;
pub use reader::Reader;
pub use search::Pruned;
pub use settings::{install_credentials, is_enabled, open};
