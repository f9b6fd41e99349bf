//! The items of a bulk response, and what each one means for its record.

use ottla_connect_sdk::clients::http::{Answer, RequestError};
use serde::Deserialize;

use super::indices::passes;

/// Only what is looked at comes back.
pub const PATH: &str = "/_bulk?filter_path=items.*.status,items.*.error.type,items.*.error.reason,\
                        items.*.error.index,items.*.error.header";

/// Error types that depend on the document, its id or the index name that follows from its record.
const DOCUMENT_ERRORS: &[&str] = &[
    "document_parsing_exception",
    "invalid_index_name_exception",
    "json_parse_exception",
    "mapper_exception",
    "mapper_parsing_exception",
    "not_x_content_exception",
    "parse_exception",
    "parsing_exception",
    "script_exception",
    "strict_dynamic_mapping_exception",
    "x_content_parse_exception",
];

/// An `illegal_argument_exception` can be about anything. It is about the document if its reason has one of these.
const DOCUMENT_REASONS: &[&str] = &[
    "can't merge a non",
    "cannot be changed from type",
    "cannot change docvalues type",
    "cannot change field",
    "cannot parse",
    "data stream timestamp field",
    "docvaluesfield",
    "failed to parse",
    "field name",
    "immense term",
    "inconsistency of field",
    "limit of ",
    "mapper [",
    "mapper for [",
    "object field starting or ending",
    "startoffset must be",
];

#[derive(Deserialize)]
struct BulkAnswer {
    items: Vec<AnswerItem>,
}

/// `{"index": {...}}`, whatever the operation.
#[derive(Deserialize)]
struct AnswerItem {
    #[serde(alias = "index", alias = "delete", alias = "update")]
    create: ItemResult,
}

#[derive(Deserialize)]
pub struct ItemResult {
    status: u16,
    error: Option<Box<ItemError>>,
}

#[derive(Deserialize)]
struct ItemError {
    #[serde(rename = "type", default)]
    kind: String,
    reason: Option<String>,
    index: Option<String>,
    /// Names the processor if an ingest pipeline has failed on the document.
    #[serde(default)]
    header: serde_json::Value,
}

/// What one item's status means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Written,
    /// A document with this id and the same or a higher version exists.
    Conflict,
    Again,
    /// The index has gone; it is made again.
    Gone,
    Bad,
    /// It is not known to be about the document, and no repetition helps.
    Never,
}

impl ItemError {
    fn is_about_document(&self) -> bool {
        let reason = self.reason.as_deref().unwrap_or_default().to_lowercase();
        DOCUMENT_ERRORS.contains(&self.kind.as_str())
            || self.header.get("processor_type").is_some()
            || self.kind == "illegal_argument_exception"
                && DOCUMENT_REASONS.iter().any(|part| reason.contains(part))
    }
}

impl ItemResult {
    pub fn verdict(&self) -> Verdict {
        let error = self.error.as_deref();
        let kind = error.map_or("", |e| e.kind.as_str());
        match self.status {
            200..300 => Verdict::Written,
            409 if kind == "version_conflict_engine_exception" => Verdict::Conflict,
            404 if kind == "index_not_found_exception" => Verdict::Gone,
            // A document to delete is not there; the delete is done.
            404 if kind.is_empty() => Verdict::Written,
            400 | 403 if passes(kind) => Verdict::Again,
            408 | 409 | 429 | 500.. => Verdict::Again,
            400 if error.is_some_and(ItemError::is_about_document) => Verdict::Bad,
            413 => Verdict::Bad,
            _ => Verdict::Never,
        }
    }

    pub fn reason(&self) -> String {
        let text = self.error.as_ref().map_or(String::new(), |e| {
            format!("{}: {}", e.kind, e.reason.as_deref().unwrap_or_default())
        });
        format!("status {} {text}", self.status)
    }

    pub fn error(&self) -> RequestError {
        RequestError::response(self.status, self.reason())
    }

    /// The version that a conflict names. The reason begins with the id, which may contain any text.
    pub fn stored_version(&self) -> Option<i64> {
        let reason = self.error.as_ref()?.reason.as_ref()?;
        let (_, rest) = reason.rsplit_once("current version [")?;
        rest.split_once(']')?.0.parse().ok()
    }

    pub fn into_index(self) -> Option<String> {
        self.error?.index
    }
}

pub fn read(answer: &Answer, items: usize) -> Result<Vec<ItemResult>, String> {
    match serde_json::from_slice::<BulkAnswer>(&answer.body) {
        Ok(parsed) if parsed.items.len() == items => {
            Ok(parsed.items.into_iter().map(|i| i.create).collect())
        }
        Ok(parsed) => Err(format!(
            "the response has {} items, but the request had {items}",
            parsed.items.len()
        )),
        Err(error) => Err(format!("failed to parse the response: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn item(status: u16, kind: &str, reason: &str) -> ItemResult {
        let error = (!kind.is_empty()).then(|| json!({"type": kind, "reason": reason}));
        serde_json::from_value(json!({"status": status, "error": error})).expect("an item")
    }

    #[test]
    fn only_known_document_errors_are_the_records_fault() {
        let illegal = "illegal_argument_exception";
        for (status, kind, reason, expected) in [
            (201, "", "", Verdict::Written),
            (404, "", "", Verdict::Written),
            (404, "index_not_found_exception", "", Verdict::Gone),
            (
                409,
                "version_conflict_engine_exception",
                "",
                Verdict::Conflict,
            ),
            (400, "mapper_parsing_exception", "", Verdict::Bad),
            (
                400,
                illegal,
                "Limit of total fields [1000] has been exceeded",
                Verdict::Bad,
            ),
            (
                400,
                illegal,
                "mapper [n] cannot be changed from type [long] to [text]",
                Verdict::Bad,
            ),
            (
                400,
                illegal,
                "Document ID is not supported in create/index operation request",
                Verdict::Never,
            ),
            (
                400,
                illegal,
                "no write index is defined for alias [a]",
                Verdict::Never,
            ),
            (
                400,
                illegal,
                "pipeline with id [p] does not exist",
                Verdict::Never,
            ),
            (
                400,
                illegal,
                "only write ops with an op_type of create are allowed in data streams",
                Verdict::Never,
            ),
            (400, "routing_missing_exception", "", Verdict::Never),
            (400, "index_closed_exception", "", Verdict::Again),
            (400, "validation_exception", "", Verdict::Again),
            (403, "cluster_block_exception", "", Verdict::Again),
            (429, "rejected_execution_exception", "", Verdict::Again),
            (503, "unavailable_shards_exception", "", Verdict::Again),
            (401, "security_exception", "", Verdict::Never),
            (403, "security_exception", "", Verdict::Never),
        ] {
            assert_eq!(
                item(status, kind, reason).verdict(),
                expected,
                "{kind} {reason}"
            );
        }
    }

    #[test]
    fn an_id_cannot_pose_as_the_stored_version() {
        let reason = "[current version [1]]: version conflict, current version [9] is higher or equal to \
                      the one provided [3]";
        assert_eq!(item(409, "x", reason).stored_version(), Some(9));
        assert_eq!(item(409, "x", "current version [").stored_version(), None);
    }
}
