//! One bulk request until every item of it has an end.
//!
//! What may pass (429, 5xx, a time-out, a node that is gone) is tried again without changing what the documents
//! become: they carry their ids and versions. Of a request with 200 every item is looked at.

use std::collections::HashSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_connect::data::RawRecord;
use ottla_connect::error::{ConnectError, ErrorKind};
use ottla_connect::sink::BadRecord;
use ottla_connect_sdk::clients::http::{Cluster, Pauses, RequestError, Retries, typed};
use ottla_connect_sdk::sinks::in_flight::Permit;
use reqwest::Method;
use serde_json::json;

use super::indices::{Indices, Prepared, Target, is_throttled, passes};
use super::response::{self, ItemResult, Verdict};
use super::typed::Mappings;

const TYPE: &str = "application/x-ndjson";

#[derive(Clone)]
pub struct Item {
    pub record: Arc<RawRecord>,
    /// Its lines in the batch, and where among them the document begins.
    pub lines: Range<usize>,
    pub document_at: usize,
    pub target: usize,
    pub id: Option<String>,
    /// The hash of index and id, if the id is a key.
    pub key: Option<u64>,
    /// Its place among the task's records.
    pub order: u64,
}

#[derive(Default)]
pub struct Batch {
    pub lines: Vec<u8>,
    pub items: Vec<Item>,
    pub targets: Vec<Arc<Target>>,
}

/// A write that the server has refused because of the stored document's version.
#[derive(Clone)]
pub struct Conflict {
    pub item: Item,
    pub target: Arc<Target>,
    /// With its line feed. Empty for a delete.
    pub document: Bytes,
    pub stored_version: Option<i64>,
    /// The index that has the stored document: behind an alias or a data stream it is not the target.
    pub stored_index: Option<String>,
    /// Whether an earlier attempt of the same batch may have written it.
    pub retried: bool,
}

#[derive(Default)]
pub struct Outcome {
    pub bad: Vec<BadRecord>,
    pub conflicts: Vec<Conflict>,
    pub written: u64,
}

pub struct Bulk {
    pub cluster: Arc<Cluster>,
    pub indices: Arc<Indices>,
    pub mappings: Mappings,
    pub retries: Retries,
    pub connector: String,
    /// Whether documents are updated without versions, so that the order of writes decides.
    pub upsert: bool,
}

/// A try of some items.
enum Tried {
    Answered(Vec<ItemResult>),
    /// All of them, later.
    Later(RequestError),
    /// The server has too much to do for all of it at once.
    TooMuch(RequestError),
    /// Too many bytes, or one of them is nothing that the server can read: in smaller requests.
    Smaller(String),
}

pub fn fatal(message: String) -> ConnectError {
    ConnectError::new(ErrorKind::Connect, message)
}

impl Bulk {
    /// Writes the batch, however long it takes.
    pub async fn write(&self, batch: Batch, mut permit: Permit) -> Result<Outcome, ConnectError> {
        let mut outcome = Outcome::default();
        let mut pauses = Pauses::new(self.retries.clone());
        let mut left: Vec<usize> = (0..batch.items.len()).collect();
        // Smaller requests after one that was refused as a whole: all from then on, or until others get through.
        let mut bound = left.len();
        let mut most = bound;
        let mut retried = false;
        while !left.is_empty() {
            let refused = self.prepare(&batch, &left, &mut pauses).await?;
            left.retain(
                |i| match refused.iter().find(|(t, _)| *t == batch.items[*i].target) {
                    Some((_, why)) => {
                        outcome.bad.push(bad(&batch.items[*i], why.clone()));
                        false
                    }
                    None => true,
                },
            );
            let rewritten = self.follow_mappings(&batch, &left, &mut pauses).await?;
            let batch = rewritten.as_ref().unwrap_or(&batch);
            permit.wait().await;
            left.retain(|i| permit.covers(&batch.items[*i].record));
            let now: Vec<usize> = left.iter().copied().take(most.max(1)).collect();
            if now.is_empty() {
                break;
            }
            match self.try_items(batch, &now).await? {
                Tried::Answered(results) => {
                    let (again, why) = self.look(batch, &now, results, retried, &mut outcome)?;
                    let later: Vec<usize> = left[now.len()..].to_vec();
                    let failed = again.len();
                    left = again;
                    left.extend(later);
                    if failed > 0 {
                        retried = true;
                        self.pause(&mut pauses, why).await?;
                    } else {
                        pauses.reset();
                        most = (2 * most).min(bound);
                    }
                }
                Tried::Later(why) => {
                    retried = true;
                    self.pause(&mut pauses, why).await?;
                }
                // It may be more than the server ever takes at once.
                Tried::TooMuch(why) => {
                    most = now.len().div_ceil(2);
                    self.pause(&mut pauses, why).await?;
                }
                Tried::Smaller(why) if now.len() == 1 => {
                    let item = &batch.items[now[0]];
                    self.probe(&batch.targets[item.target].index, &mut pauses)
                        .await?;
                    outcome.bad.push(bad(item, why));
                    left.remove(0);
                }
                Tried::Smaller(_) => {
                    bound = now.len().div_ceil(2);
                    most = bound;
                }
            }
        }
        Ok(outcome)
    }

    /// Sees to the indexes of these items. Those that the server refuses, and why.
    async fn prepare(
        &self,
        batch: &Batch,
        items: &[usize],
        pauses: &mut Pauses,
    ) -> Result<Vec<(usize, String)>, ConnectError> {
        let wanted: HashSet<usize> = items.iter().map(|i| batch.items[*i].target).collect();
        let mut refused = Vec::new();
        for target in wanted {
            loop {
                let prepared = self.indices.prepare(&self.cluster, &batch.targets[target]);
                match self.retries.requests.attempt(0, prepared).await {
                    Prepared::Ready => break,
                    Prepared::Refused(why) => {
                        refused.push((target, why.to_string()));
                        break;
                    }
                    Prepared::Later(why) => self.pause(pauses, why).await?,
                    Prepared::Never(why) => return Err(why.into_failure()),
                }
            }
        }
        Ok(refused)
    }

    pub async fn pause(&self, pauses: &mut Pauses, why: RequestError) -> Result<(), ConnectError> {
        let waited = pauses.wait(&self.connector, why, Duration::ZERO).await;
        waited.map_err(|e| fatal(e.to_string()))
    }

    async fn try_items(&self, batch: &Batch, items: &[usize]) -> Result<Tried, ConnectError> {
        let bytes = items.iter().map(|i| batch.items[*i].lines.len()).sum();
        let mut body = Vec::with_capacity(bytes);
        for i in items {
            body.extend_from_slice(&batch.lines[batch.items[*i].lines.clone()]);
        }
        self.try_once(body.into(), items.len()).await
    }

    async fn try_once(&self, body: Bytes, items: usize) -> Result<Tried, ConnectError> {
        let bytes = body.len();
        let sent = self
            .cluster
            .send(Method::POST, response::PATH, typed(TYPE), body);
        let answer = match self.retries.requests.attempt(bytes, sent).await {
            Ok(answer) => answer,
            Err(unanswered) if unanswered.permanent => {
                return Err(RequestError::from(unanswered).into_failure());
            }
            Err(unanswered) => return Ok(Tried::Later(unanswered.into())),
        };
        let temporary = || answer.error().is_some_and(|(kind, _)| passes(&kind));
        match answer.status {
            200 => Ok(match response::read(&answer, items) {
                Ok(results) => Tried::Answered(results),
                Err(why) => Tried::Later(RequestError::new(why)),
            }),
            400 | 403 if temporary() => Ok(Tried::Later(RequestError::of(&answer))),
            400 | 413 => Ok(Tried::Smaller(answer.reason())),
            429 => Ok(Tried::TooMuch(RequestError::of(&answer))),
            403 if is_throttled(&answer) => Ok(Tried::TooMuch(RequestError::of(&answer))),
            408 | 409 | 500.. => Ok(Tried::Later(RequestError::of(&answer))),
            _ => Err(RequestError::of(&answer).at("bulk request").into_failure()),
        }
    }

    /// The server has refused a whole request of one record. That is the record's fault only if the server accepts a
    /// request that changes nothing: an empty update of a document that does not exist.
    async fn probe(&self, index: &str, pauses: &mut Pauses) -> Result<(), ConnectError> {
        let action = json!({"update": {"_index": index, "_id": "ottla-connect-probe"}});
        let body = Bytes::from(format!("{action}\n{{\"doc\":{{}}}}\n"));
        loop {
            match self.try_once(body.clone(), 1).await? {
                Tried::Answered(_) => return Ok(()),
                Tried::Later(why) | Tried::TooMuch(why) => self.pause(pauses, why).await?,
                Tried::Smaller(why) => {
                    return Err(fatal(format!(
                        "the server rejects every bulk request: {why}"
                    )));
                }
            }
        }
    }

    /// Notes what became of each item. Those to be tried again, and why; or why nothing can be written.
    fn look(
        &self,
        batch: &Batch,
        items: &[usize],
        results: Vec<ItemResult>,
        retried: bool,
        outcome: &mut Outcome,
    ) -> Result<(Vec<usize>, RequestError), ConnectError> {
        let mut again = Vec::new();
        let mut why = RequestError::default();
        // An older change must not come after a newer one: what follows it is written again too.
        let mut reordered = HashSet::new();
        for (i, result) in items.iter().zip(results) {
            let item = &batch.items[*i];
            let target = &batch.targets[item.target];
            let ordered = item.key.filter(|_| self.upsert);
            let repeat = ordered.is_some_and(|key| reordered.contains(&key));
            let found = match result.verdict() {
                // An update has collided with another writer.
                Verdict::Conflict if self.upsert => Verdict::Again,
                found => found,
            };
            match found {
                Verdict::Bad => outcome.bad.push(bad(item, result.reason())),
                Verdict::Never => {
                    let error = result.error().at(format!("index {}", target.index));
                    return Err(error.into_failure());
                }
                Verdict::Again | Verdict::Gone => {
                    if found == Verdict::Gone {
                        self.indices.forget(target);
                        self.mappings.forget(target);
                    }
                    why = result.error();
                    reordered.extend(ordered);
                    again.push(*i);
                }
                _ if repeat => again.push(*i),
                Verdict::Conflict => outcome.conflicts.push(Conflict {
                    item: item.clone(),
                    target: target.clone(),
                    document: Bytes::copy_from_slice(
                        &batch.lines[item.document_at..item.lines.end],
                    ),
                    stored_version: result.stored_version(),
                    stored_index: result.into_index(),
                    retried,
                }),
                Verdict::Written => outcome.written += 1,
            }
        }
        Ok((again, why))
    }
}

fn bad(item: &Item, why: String) -> BadRecord {
    BadRecord {
        record: item.record.clone(),
        error: ConnectError::data(format!("the document was rejected: {why}")),
    }
}
