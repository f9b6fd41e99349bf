//! The records of the topic and the state that they add up to. No I/O.

pub mod content;
mod guid;
pub mod record;
mod resolve;
pub mod state;
pub mod subject;

pub type Object = serde_json::Map<String, serde_json::Value>;
