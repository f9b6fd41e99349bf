//! Errors, secrets, log levels, the spool directory and the system clock.

pub mod error;
pub mod loggers;
pub mod secrets;
pub mod spool;
pub mod system;
