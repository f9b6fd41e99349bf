//! Keeps the values of records out of statuses and logs.
//!
//! Parsers, transforms, rules and receivers all quote values in their errors. Without `errors.log.include.messages`,
//! only the dead letter therefore gets the error's text.

use ottla_connect::error::{ConnectError, ErrorKind};
use ottla_connect::errors::{Decision, ErrorHandler, Failure};

pub const WITHHELD: &str =
    "the cause may quote the record; set errors.log.include.messages=true to show it";

/// The handler's decision, with the record's position in place of the cause.
pub fn conceal(handler: &ErrorHandler, failure: &Failure, decision: Decision) -> Decision {
    let is_silent = matches!(decision, Decision::Skip { log: None, .. });
    if handler.policy.log_records || is_silent || failure.error.kind == ErrorKind::Retriable {
        return decision;
    }
    // The kind decides whether the task is restarted.
    let kind = std::iter::successors(Some(&failure.error), |error| error.cause.as_deref())
        .map(|error| error.kind)
        .find(|kind| matches!(kind, ErrorKind::Data | ErrorKind::Serialization));
    let record = &failure.record;
    let message = format!(
        "{} ({}) failed for {}-{} at offset {}: {WITHHELD}",
        failure.stage.name(),
        failure.class,
        record.topic,
        record.partition,
        record.offset
    );
    let concealed = Failure {
        error: ConnectError::new(kind.unwrap_or(failure.error.kind), message),
        ..failure.clone()
    };
    let log = handler.log_line(&concealed);
    match decision {
        Decision::Retry { .. } => decision,
        Decision::Skip { dead_letter, .. } => Decision::Skip {
            dead_letter,
            log: Some(log),
        },
        Decision::Fail { error, .. } => Decision::Fail {
            error: error.because(concealed.error),
            log,
        },
    }
}
