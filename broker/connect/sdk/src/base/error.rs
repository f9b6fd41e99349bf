//! Errors of worker operations.

use ottla_connect::config::Problem;
use ottla_connect::error::ConnectError;
use ottla_security::SettingsError;

use super::denial::Denial;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WorkerError {
    #[error("{}", .0.iter().map(|p| p.message.clone()).collect::<Vec<_>>().join("\n"))]
    Config(Vec<Problem>),
    #[error("{0}")]
    Client(String),
    #[error("Connector {0} not found")]
    NotFound(String),
    #[error("Connector {0} already exists")]
    Exists(String),
    #[error("No status found for task {0}-{1}")]
    NoTask(String, u32),
    #[error("Connector {0} must be in the STOPPED state before its offsets can be changed")]
    NotStopped(String),
    #[error("{0}")]
    NoOffset(String),
    /// The group of workers is not ready, or has changed under the request.
    #[error("{0}")]
    Rebalancing(String),
    #[error("{0}")]
    Other(String),
}

impl From<ConnectError> for WorkerError {
    fn from(mut error: ConnectError) -> WorkerError {
        Denial::take(&mut error);
        WorkerError::Other(error.to_string())
    }
}

impl From<SettingsError> for WorkerError {
    fn from(error: SettingsError) -> WorkerError {
        WorkerError::Other(error.0)
    }
}
