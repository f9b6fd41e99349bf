//! Standalone and distributed workers.

pub mod distributed;
pub mod standalone;
