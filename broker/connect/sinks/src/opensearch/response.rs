//! The items of a bulk response, and what each one means for its record.

use ottla_connect_sdk::clients::http::{Answer, RequestError};
use serde::Deserialize;

/// Only what is looked at comes back.
pub const PATH: &str = "/_bulk?filter_path=items.*.status,items.*.error.type,items.*.error.reason,\
                        items.*.error.index,items.*.error.header,items.*.error.caused_by.reason";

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

/// Parts of its reason that mean [`Verdict::MappingConflict`].
const MAPPING_CONFLICTS: &[&str] = &[
    "cannot be changed from type",
    "cannot change object mapping from",
    "conflicts with existing mapper",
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
struct ItemResult {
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
    #[serde(default)]
    caused_by: serde_json::Value,
}

/// What one item's status means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Written,
    /// A document with this id and the same or a higher version exists.
    Conflict,
    Again,
    /// The index is read-only or closed.
    Blocked,
    /// The index lacks something that its owner can provide, such as a higher field limit.
    IndexFault,
    /// A new field has two mappings. If one came from a concurrent request, a retry is parsed with the one that won, and
    /// can succeed. If dynamic mapping has inferred both from this document, it is bad.
    MappingConflict,
    Bad,
    /// It is not known to be about the document, and no repetition helps.
    Never,
}

/// What became of an item, or of a request that prepares its index.
#[derive(Clone)]
pub struct Reply {
    pub verdict: Verdict,
    pub error: RequestError,
    /// Of the document that it conflicts with.
    pub stored_version: Option<i64>,
    pub stored_index: Option<String>,
}

impl Reply {
    pub fn new(verdict: Verdict, error: RequestError) -> Reply {
        Reply {
            verdict,
            error,
            stored_version: None,
            stored_index: None,
        }
    }
}

/// Whether a refusal (400, 403) is the server's trouble, which somebody sees to: a block, or the cluster has as many
/// shards as it may, which is a `validation_exception`.
pub fn passes(kind: &str) -> bool {
    [
        "cluster_block_exception",
        "index_closed_exception",
        "index_create_block_exception",
        "validation_exception",
    ]
    .contains(&kind)
}

/// Amazon OpenSearch Service throttles with 403 as well as with 429.
pub fn is_throttled(answer: &Answer) -> bool {
    answer.status == 403 && String::from_utf8_lossy(&answer.body).contains("Request throttled")
}

pub fn is_transient(answer: &Answer) -> bool {
    matches!(answer.status, 408 | 409 | 429 | 500..) || is_throttled(answer)
}

/// The verdict for an error that is about the state of one index. A full disk blocks with 429, and is transient.
/// Only the start of a reason counts, because the rest can quote a document.
pub fn index_state(status: u16, kind: &str, reason: &str) -> Option<Verdict> {
    match (status, kind) {
        (400 | 403, "index_closed_exception") => Some(Verdict::Blocked),
        (403, "cluster_block_exception") if reason.starts_with("index [") => Some(Verdict::Blocked),
        (400, _) if reason.starts_with("Limit of total fields") => Some(Verdict::IndexFault),
        _ => None,
    }
}

impl ItemError {
    fn is_mapping_conflict(&self) -> bool {
        let reason = self.reason.as_deref().unwrap_or_default();
        self.kind == "illegal_argument_exception"
            && MAPPING_CONFLICTS.iter().any(|part| reason.contains(part))
    }

    fn is_about_document(&self) -> bool {
        let reason = self.reason.as_deref().unwrap_or_default().to_lowercase();
        DOCUMENT_ERRORS.contains(&self.kind.as_str())
            || self.header.get("processor_type").is_some()
            || self.kind == "illegal_argument_exception"
                && DOCUMENT_REASONS.iter().any(|part| reason.contains(part))
    }
}

impl ItemResult {
    fn verdict(&self) -> Verdict {
        let error = self.error.as_deref();
        let kind = error.map_or("", |e| e.kind.as_str());
        let reasons = error
            .into_iter()
            .flat_map(|e| [e.reason.as_deref(), e.caused_by["reason"].as_str()]);
        if let Some(verdict) = reasons
            .flatten()
            .find_map(|reason| index_state(self.status, kind, reason))
        {
            return verdict;
        }
        match self.status {
            200..300 => Verdict::Written,
            409 if kind == "version_conflict_engine_exception" => Verdict::Conflict,
            404 if kind == "index_not_found_exception" => Verdict::Again,
            // A document to delete is not there; the delete is done.
            404 if kind.is_empty() => Verdict::Written,
            400 | 403 if passes(kind) => Verdict::Again,
            408 | 409 | 429 | 500.. => Verdict::Again,
            400 if error.is_some_and(ItemError::is_mapping_conflict) => Verdict::MappingConflict,
            400 if error.is_some_and(ItemError::is_about_document) => Verdict::Bad,
            413 => Verdict::Bad,
            _ => Verdict::Never,
        }
    }

    fn reason(&self) -> String {
        let text = self.error.as_ref().map_or(String::new(), |e| {
            let cause = e.caused_by["reason"]
                .as_str()
                .filter(|_| self.verdict() == Verdict::IndexFault);
            format!(
                "{}: {}",
                e.kind,
                cause.or(e.reason.as_deref()).unwrap_or_default()
            )
        });
        format!("status {} {text}", self.status)
    }

    /// The version that a conflict names. The reason begins with the id, which may contain any text.
    fn stored_version(&self) -> Option<i64> {
        let reason = self.error.as_ref()?.reason.as_ref()?;
        let (_, rest) = reason.rsplit_once("current version [")?;
        rest.split_once(']')?.0.parse().ok()
    }

    fn into_reply(self) -> Reply {
        match self.verdict() {
            Verdict::Written => Reply::new(Verdict::Written, RequestError::default()),
            verdict => Reply {
                verdict,
                error: RequestError::response(self.status, self.reason()),
                stored_version: self.stored_version(),
                stored_index: self.error.and_then(|error| error.index),
            },
        }
    }
}

pub fn read(answer: &Answer, items: usize) -> Result<Vec<Reply>, String> {
    match serde_json::from_slice::<BulkAnswer>(&answer.body) {
        Ok(parsed) if parsed.items.len() == items => Ok(parsed
            .items
            .into_iter()
            .map(|i| i.create.into_reply())
            .collect()),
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
            (404, "index_not_found_exception", "", Verdict::Again),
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
                Verdict::IndexFault,
            ),
            (
                400,
                illegal,
                "mapper [n] cannot be changed from type [long] to [text]",
                Verdict::MappingConflict,
            ),
            (
                400,
                illegal,
                "Mapper for [f] conflicts with existing mapper:\n\tCannot update parameter [format]",
                Verdict::MappingConflict,
            ),
            (
                400,
                illegal,
                "cannot change object mapping from nested to non-nested",
                Verdict::MappingConflict,
            ),
            (
                400,
                illegal,
                "can't merge a non object mapping [f] with an object mapping",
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
            (400, "index_closed_exception", "", Verdict::Blocked),
            (
                403,
                "cluster_block_exception",
                "index [a] blocked by",
                Verdict::Blocked,
            ),
            (
                429,
                "cluster_block_exception",
                "index [a] blocked by",
                Verdict::Again,
            ),
            (
                400,
                "mapper_parsing_exception",
                "value: 'Limit of total fields'",
                Verdict::Bad,
            ),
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
