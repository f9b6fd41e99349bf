//! Confluent's and Aiven's `TombstoneHandler`: drops or rejects records whose value is null.

use super::Transform;
use super::occurrences::Occurrences;
use crate::config::tables::{REQUIRED, medium, text};
use crate::config::{Definition, Kind, Settings};
use crate::data::SinkRecord;
use crate::error::ConnectError;

const BEHAVIOR: &str = "behavior";
const DOC: &str =
    "Whether a tombstone is dropped silently, dropped with a warning, or a bad record.";

pub(super) const CONFLUENT: &[Definition] =
    &[medium(BEHAVIOR, Kind::String, text("warn"), DOC).one_of(&["ignore", "warn", "fail"])];

pub(super) const AIVEN: &[Definition] =
    &[medium(BEHAVIOR, Kind::String, REQUIRED, DOC).one_of(&["drop_silent", "drop_warn", "fail"])];

pub(super) enum TombstoneHandler {
    Drop,
    Warn(Occurrences),
    Fail,
}

pub(super) fn build(settings: &Settings) -> Result<TombstoneHandler, ConnectError> {
    Ok(match settings.required_text(BEHAVIOR) {
        "fail" => TombstoneHandler::Fail,
        "warn" | "drop_warn" => TombstoneHandler::Warn(Occurrences::default()),
        _ => TombstoneHandler::Drop,
    })
}

impl Transform for TombstoneHandler {
    fn apply(&mut self, record: SinkRecord) -> Result<Option<SinkRecord>, ConnectError> {
        if !record.value.value.is_null() {
            return Ok(Some(record));
        }
        match self {
            TombstoneHandler::Drop => {}
            TombstoneHandler::Warn(log) => log.warn(&record, "TombstoneHandler dropped a record"),
            TombstoneHandler::Fail => {
                let message = "The record is a tombstone, and behavior is fail";
                return Err(ConnectError::data(message));
            }
        }
        Ok(None)
    }
}
