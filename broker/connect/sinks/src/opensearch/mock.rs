//! Handlers that version documents as OpenSearch does, for tests.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use axum::extract::State;
use axum::http::StatusCode;
use serde_json::{Value, json};

#[derive(Default)]
pub struct Index {
    /// Version and source by id. A deleted document has no source.
    pub documents: HashMap<String, (i64, Option<Value>)>,
    /// The response to each of the next bulk requests.
    pub refusals: Vec<(u16, &'static str)>,
    /// The reason for which documents with a negative `n` are rejected.
    pub rejection: Option<&'static str>,
    /// A request with more lines gets no response.
    pub lines_max: Option<usize>,
    pub requests: usize,
}

pub type Shared = Arc<Mutex<Index>>;

pub async fn bulk(State(index): State<Shared>, body: String) -> (StatusCode, String) {
    let lines_max = index.lock().unwrap().lines_max;
    if lines_max.is_some_and(|most| body.lines().count() > most) {
        std::future::pending::<()>().await;
    }
    let mut index = index.lock().unwrap();
    index.requests += 1;
    if let Some((status, text)) = index.refusals.pop() {
        return (StatusCode::from_u16(status).unwrap(), text.into());
    }
    let mut lines = body
        .lines()
        .map(|l| serde_json::from_str::<Value>(l).unwrap());
    let mut items = Vec::new();
    while let Some(action) = lines.next() {
        let (kind, action) = action.as_object().unwrap().iter().next().unwrap();
        let source = (kind != "delete").then(|| lines.next().unwrap());
        let id = action["_id"].as_str().unwrap();
        let Some(version) = action["version"].as_i64() else {
            items.push(json!({"update": {"status": 404}}));
            continue;
        };
        let number = source.as_ref().and_then(|source| source["n"].as_i64());
        if let Some(reason) = index
            .rejection
            .filter(|_| number.is_some_and(i64::is_negative))
        {
            let error = json!({"type": "illegal_argument_exception", "reason": reason});
            items.push(json!({"index": {"status": 400, "error": error}}));
            continue;
        }
        let replaces = version + i64::from(action["version_type"] == "external_gte");
        items.push(match index.documents.get(id) {
            Some((stored, _)) if *stored >= replaces => {
                let reason =
                    format!("[{id}]: version conflict, current version [{stored}] is higher");
                let error = json!({"type": "version_conflict_engine_exception", "reason": reason});
                json!({"index": {"status": 409, "error": error}})
            }
            _ => {
                index.documents.insert(id.into(), (version, source));
                json!({"index": {"status": 201}})
            }
        });
    }
    (StatusCode::OK, json!({"items": items}).to_string())
}

pub async fn mget(State(index): State<Shared>, body: String) -> String {
    let (index, asked) = (
        index.lock().unwrap(),
        serde_json::from_str::<Value>(&body).unwrap(),
    );
    let docs = asked["docs"].as_array().unwrap().iter();
    let docs = docs.map(|doc| json!({"_source": index.documents[doc["_id"].as_str().unwrap()].1}));
    json!({"docs": docs.collect::<Vec<_>>()}).to_string()
}
