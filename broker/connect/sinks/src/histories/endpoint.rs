//! One HTTP server that is both an OpenSearch index and a webhook receiver that discards repeated ids.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard};

use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::serve::ListenerExt;
use tokio::task::JoinHandle;

use crate::opensearch::mock;

#[derive(Default)]
pub struct Received {
    ids: HashSet<String>,
    /// The numbers of the records that the webhook receiver has kept.
    kept: Vec<usize>,
    /// Writes by the number of the task, which is the first segment of the path.
    pub writes: HashMap<usize, usize>,
    /// The next writes fail. They take effect first if their entry is true.
    pub failures: Vec<bool>,
}

#[derive(Clone, Default)]
struct Shared {
    index: mock::Shared,
    received: Arc<Mutex<Received>>,
}

pub struct Endpoint {
    pub url: String,
    shared: Shared,
    server: JoinHandle<()>,
}

/// Each value has its record's number between two hash signs, which every body format keeps.
fn numbers(text: &str) -> impl Iterator<Item = usize> {
    text.split('#')
        .skip(1)
        .step_by(2)
        .map(|n| n.parse().unwrap())
}

async fn answer(
    State(shared): State<Shared>,
    uri: Uri,
    headers: HeaderMap,
    body: String,
) -> (StatusCode, String) {
    let (task, path) = uri.path()[1..].split_once('/').unwrap_or_default();
    match path {
        "_bulk" | "hook" => {}
        "_mget" => return (StatusCode::OK, mock::mget(State(shared.index), body).await),
        _ => return (StatusCode::OK, "{}".into()),
    }
    let failure = {
        let mut received = shared.received.lock().unwrap();
        *received.writes.entry(task.parse().unwrap()).or_default() += 1;
        received.failures.pop()
    };
    if failure == Some(false) {
        return (StatusCode::TOO_MANY_REQUESTS, String::new());
    }
    let response = if path == "hook" {
        let mut received = shared.received.lock().unwrap();
        if received
            .ids
            .insert(headers["webhook-id"].to_str().unwrap().into())
        {
            received.kept.extend(numbers(&body));
        }
        (StatusCode::OK, String::new())
    } else {
        mock::bulk(State(shared.index), body).await
    };
    failure.map_or(response, |_| {
        (StatusCode::INTERNAL_SERVER_ERROR, String::new())
    })
}

impl Endpoint {
    pub async fn start() -> Endpoint {
        let shared = Shared::default();
        let routes = Router::new().fallback(answer).with_state(shared.clone());
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let listener = listener.tap_io(|stream| stream.set_nodelay(true).unwrap());
        let server = tokio::spawn(async { axum::serve(listener, routes).await.unwrap() });
        Endpoint {
            url,
            shared,
            server,
        }
    }

    pub fn received(&self) -> MutexGuard<'_, Received> {
        self.shared.received.lock().unwrap()
    }

    /// The number of the record that each document holds, by document id.
    pub fn documents(&self) -> HashMap<String, usize> {
        let index = self.shared.index.lock().unwrap();
        let number =
            |source: &Option<serde_json::Value>| numbers(&source.as_ref()?.to_string()).next();
        let documents = index.documents.iter();
        documents
            .filter_map(|(id, (_, source))| Some((id.clone(), number(source)?)))
            .collect()
    }

    /// The numbers of all records in the index and at the receiver.
    pub fn records(&self) -> Vec<usize> {
        let kept = self.received().kept.clone();
        self.documents().into_values().chain(kept).collect()
    }
}

impl Drop for Endpoint {
    fn drop(&mut self) {
        self.server.abort();
    }
}
