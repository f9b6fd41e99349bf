//! Second attempts for records whose first write met a version conflict.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use ottla_connect::data::RawRecord;
use ottla_connect::error::ConnectError;
use ottla_connect_sdk::clients::egress_policy::path_part;
use ottla_connect_sdk::clients::http::Pauses;
use ottla_connect_sdk::sinks::in_flight::Permit;
use reqwest::Method;
use serde_json::{Value, json};

use super::bulk::{Batch, Bulk, Conflict, Item, Skipped};
use super::document::Version;
use super::placement::address;
use super::turns::Turn;

/// How a conflict is resolved.
#[derive(Clone, Debug)]
pub enum Remedy {
    /// The id is a key. The document is replaced and keeps this version.
    Replace(i64),
    /// The id is an offset. The record is written under the id with this fingerprint, unless the stored document is
    /// the record's own.
    Qualify(String, Compare),
}

/// How the stored document is recognized as the record's own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compare {
    /// It is known not to be.
    Never,
    /// It is equal.
    Equal,
    /// An earlier task has probably written it. It may have more fields, as an ingest pipeline adds them, and is taken
    /// for the record's own if it cannot be read.
    Contains,
    /// As `Contains`, but it is also taken for the record's own if the index may have altered it.
    UnlessAltered,
}

#[derive(Default)]
pub struct Rewritten {
    pub bad: Vec<Skipped>,
    pub duplicates: u64,
    /// Records whose offset was another record's id.
    pub reused: Vec<Arc<RawRecord>>,
}

/// Numbers are compared by value: release 0.1 rounded them, and the server may print them differently.
fn same(sent: &Value, stored: &Value, more_fields: bool) -> bool {
    match (sent, stored) {
        (Value::Object(sent), Value::Object(stored)) => {
            let sized = sent.len() == stored.len() || more_fields && !sent.is_empty();
            let has = |(key, value): (&String, &Value)| {
                stored
                    .get(key)
                    .is_some_and(|found| same(value, found, more_fields))
            };
            sized && sent.iter().all(has)
        }
        (Value::Array(sent), Value::Array(stored)) => {
            let mut pairs = sent.iter().zip(stored);
            sent.len() == stored.len() && pairs.all(|(a, b)| same(a, b, more_fields))
        }
        (Value::Number(a), Value::Number(b)) if a.is_f64() || b.is_f64() => {
            a.as_f64() == b.as_f64()
        }
        _ => sent == stored,
    }
}

/// The sources of the stored documents, in order. Null where the server does not give one.
async fn sources(bulk: &Bulk, conflicts: &[&Conflict]) -> Result<Vec<Value>, ConnectError> {
    let doc = |conflict: &&Conflict| {
        let index = conflict
            .stored_index
            .as_ref()
            .unwrap_or(&conflict.target.index);
        address(index, &conflict.item, conflict.stored_routing.as_deref())
    };
    let docs = conflicts.iter().map(doc).collect();
    let mut pauses = Pauses::new(bulk.retries.clone());
    let docs = bulk.get_all("/_mget", docs, &mut pauses).await?;
    let source = |mut doc: Value| doc.get_mut("_source").map(Value::take).unwrap_or_default();
    Ok(docs.into_iter().map(source).collect())
}

/// False only if the server says that the index has no ingest pipeline, and stores the whole `_source`.
async fn may_alter_documents(bulk: &Bulk, index: &str) -> Result<bool, ConnectError> {
    let path = format!(
        "/{}?filter_path=*.settings.index.*_pipeline,*.mappings._source",
        path_part(index)
    );
    let mut pauses = Pauses::new(bulk.retries.clone());
    let answer = bulk
        .read(Method::GET, &path, Bytes::new(), &mut pauses)
        .await?;
    let found = serde_json::from_slice::<Value>(&answer.body);
    Ok(!answer.is_success() || found.is_ok_and(|found| found != json!({})))
}

pub async fn rewrite(
    bulk: Arc<Bulk>,
    all: Vec<(Conflict, Remedy)>,
    permit: Permit,
    turn: Turn,
) -> Result<Rewritten, ConnectError> {
    let documents = &bulk.documents;
    let compared =
        |remedy: &Remedy| matches!(remedy, Remedy::Qualify(_, how) if *how != Compare::Never);
    let asked = all.iter().filter(|(_, remedy)| compared(remedy));
    let asked: Vec<_> = asked.map(|(conflict, _)| conflict).collect();
    let mut stored = sources(&bulk, &asked).await?.into_iter();
    let (mut done, mut batch, mut unreadable) = (Rewritten::default(), Batch::default(), 0);
    let mut altering = HashMap::new();
    for (conflict, remedy) in all {
        let mut item = conflict.item;
        if let Remedy::Qualify(_, how) = remedy
            && how != Compare::Never
        {
            let stored = stored.next().unwrap_or_default();
            let sent = serde_json::from_slice::<Value>(&conflict.document).ok();
            let own = match sent.filter(|_| !stored.is_null()) {
                Some(sent) => same(&sent, &stored, how != Compare::Equal),
                None => {
                    unreadable += 1;
                    how != Compare::Equal
                }
            };
            let index = conflict
                .stored_index
                .as_deref()
                .unwrap_or(&conflict.target.index);
            if !own && how == Compare::UnlessAltered && !altering.contains_key(index) {
                // The target's pipeline may have sent the document to another index.
                let target = &*conflict.target.index;
                let alters = may_alter_documents(&bulk, index).await?
                    || target != index && may_alter_documents(&bulk, target).await?;
                altering.insert(index.to_owned(), alters);
            }
            if own || how == Compare::UnlessAltered && altering[index] {
                done.duplicates += 1;
                continue;
            }
        }
        let version = match remedy {
            Remedy::Replace(version) => Some(Version::AtLeast(version)),
            Remedy::Qualify(fingerprint, _) => {
                item.id = item.id.map(|id| format!("{id}+{fingerprint}"));
                done.reused.push(item.record.clone());
                documents.data_stream.is_none().then_some(Version::Above(0))
            }
        };
        let (start, delete) = (batch.lines.len(), conflict.document.is_empty());
        let (index, id) = (&conflict.target.index, item.id.as_deref());
        documents.action_line(
            index,
            id,
            item.routing.as_deref(),
            version,
            delete,
            &mut batch.lines,
        );
        let document_at = batch.lines.len();
        batch.lines.extend_from_slice(&conflict.document);
        let known = batch
            .targets
            .iter()
            .position(|t| Arc::ptr_eq(t, &conflict.target));
        let target = known.unwrap_or_else(|| {
            batch.targets.push(conflict.target);
            batch.targets.len() - 1
        });
        batch.items.push(Item {
            lines: start..batch.lines.len(),
            document_at,
            target,
            version,
            ..item
        });
    }
    if unreadable > 0 {
        tracing::warn!(
            "{}: could not compare {unreadable} existing documents with their records. Allow the connector to \
             read the index (_mget), and keep _source enabled",
            bulk.connector
        );
    }
    let outcome = bulk.write(batch, permit, turn).await?;
    done.duplicates += outcome.conflicts.len() as u64;
    done.bad = outcome.bad;
    Ok(done)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_resumed_task_allows_for_added_fields() {
        for (sent, stored, equal, contained) in [
            (
                json!({"a": 1, "b": [2.0]}),
                json!({"b": [2], "a": 1}),
                true,
                true,
            ),
            (
                json!({"a": {"b": 1}}),
                json!({"a": {"b": 1, "c": 2}, "at": 3}),
                false,
                true,
            ),
            (
                json!({"a": 9007199254740993_i64}),
                json!({"a": 9007199254740992_i64}),
                false,
                false,
            ),
            (json!({"a": 1, "b": 2}), json!({"a": 1}), false, false),
            (json!({}), json!({"a": 1}), false, false),
        ] {
            assert_eq!(same(&sent, &stored, false), equal, "{sent} {stored}");
            assert_eq!(same(&sent, &stored, true), contained, "{sent} {stored}");
        }
    }
}
