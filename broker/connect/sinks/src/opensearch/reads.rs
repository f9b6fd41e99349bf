//! Reads that are repeated until the response is not a transient failure.

use bytes::Bytes;
use ottla_connect::error::ConnectError;
use ottla_connect_sdk::clients::http::{Answer, Pauses, RequestError, typed};
use reqwest::Method;
use serde_json::{Value, json};

use super::bulk::Bulk;
use super::response::is_transient;

impl Bulk {
    pub(super) async fn read(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
        pauses: &mut Pauses,
    ) -> Result<Answer, ConnectError> {
        loop {
            let sent = self.cluster.send(
                method.clone(),
                path,
                typed("application/json"),
                body.clone(),
            );
            let why = match self.retries.requests.attempt(body.len(), sent).await {
                Ok(answer) if is_transient(&answer) => RequestError::of(&answer),
                Ok(answer) if answer.status == 401 => {
                    return Err(RequestError::of(&answer).into_failure());
                }
                Ok(answer) => return Ok(answer),
                Err(unanswered) if unanswered.permanent => {
                    return Err(RequestError::from(unanswered).into_failure());
                }
                Err(unanswered) => unanswered.into(),
            };
            self.pause(pauses, why).await?;
        }
    }

    /// The `_mget` result for each of `docs`. They are null if the server refuses the request.
    pub(super) async fn get_all(
        &self,
        path: &str,
        docs: Vec<Value>,
        pauses: &mut Pauses,
    ) -> Result<Vec<Value>, ConnectError> {
        let (mut all, mut most) = (Vec::with_capacity(docs.len()), docs.len());
        while all.len() < docs.len() {
            let asked = &docs[all.len()..docs.len().min(all.len() + most)];
            let body = json!({ "docs": asked }).to_string();
            let answer = self.read(Method::POST, path, body.into(), pauses).await?;
            if answer.status == 413 && most > 1 {
                most /= 2;
                continue;
            }
            let mut parsed: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
            let found = parsed.get_mut("docs").and_then(Value::as_array_mut);
            let mut found = found.map(std::mem::take).unwrap_or_default();
            if let Some(kind) = found.iter().find_map(transient_error) {
                self.pause(pauses, RequestError::new(kind).at("_mget"))
                    .await?;
                continue;
            }
            found.resize(asked.len(), Value::Null);
            all.append(&mut found);
        }
        Ok(all)
    }
}

fn transient_error(doc: &Value) -> Option<&str> {
    let parts = [
        "shard",
        "rejected",
        "circuit_breaking",
        "node_",
        "transport",
        "timeout",
    ];
    let kind = doc["error"]["type"].as_str()?;
    parts.iter().any(|part| kind.contains(part)).then_some(kind)
}
