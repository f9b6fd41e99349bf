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
}

pub type Shared = Arc<Mutex<Index>>;

pub async fn bulk(State(index): State<Shared>, body: String) -> (StatusCode, String) {
    let mut index = index.lock().unwrap();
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
