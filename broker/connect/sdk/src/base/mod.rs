//! Errors, secrets, log levels, the spool directory and the system clock.

pub mod error;
pub mod http;
pub mod job;
pub mod loggers;
pub mod masking;
pub mod secrets;
pub mod spool;
pub mod system;
pub mod terminal;
