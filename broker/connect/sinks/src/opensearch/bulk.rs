//! One bulk request until every item of it has an end.
//!
//! What may pass (429, 5xx, a time-out, a node that is gone) is tried again without changing what the documents
//! become: they carry their ids and versions. Of a request with 200 every item is looked at.

use std::collections::HashSet;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use ottla_connect::data::RawRecord;
use ottla_connect::error::{ConnectError, ErrorKind};
use ottla_connect::sink::BadRecord;
use ottla_connect_sdk::clients::http::{Cluster, Pauses, RequestError, Retries, typed};
use ottla_connect_sdk::sinks::blame::{BatchSize, Decision, Suspect};
use ottla_connect_sdk::sinks::in_flight::Permit;
use reqwest::Method;
use serde_json::json;

use super::document::{Documents, Version};
use super::indices::{Indices, Target};
use super::layout::Rollover;
use super::placement::{Access, Place};
use super::rejections::{Evidence, Rejections, is_too_wide};
use super::response::{self, Reply, Verdict, is_throttled, passes};
use super::turns::{Turn, Turns};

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
    pub version: Option<Version>,
    pub routing: Option<String>,
    /// Whether an earlier task may have written it.
    pub may_exist: bool,
}

impl Item {
    pub fn is_delete(&self) -> bool {
        self.document_at == self.lines.end
    }
}

#[derive(Default)]
pub struct Batch {
    pub lines: Vec<u8>,
    pub items: Vec<Item>,
    pub targets: Vec<Arc<Target>>,
    /// A sign that the task has a backlog.
    pub is_full: bool,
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
    pub stored_routing: Option<String>,
    /// Whether an earlier attempt of the same batch may have written it.
    pub retried: bool,
}

pub struct Skipped {
    pub bad: BadRecord,
    /// Otherwise its index no longer takes writes, and it must become a dead letter.
    pub is_malformed: bool,
}

#[derive(Default)]
pub struct Outcome {
    pub bad: Vec<Skipped>,
    pub conflicts: Vec<Conflict>,
    pub written: u64,
    /// Records that were looked for in older indexes, and turned out to be new.
    pub new: Vec<Arc<RawRecord>>,
}

pub struct Bulk {
    pub cluster: Cluster,
    pub documents: Documents,
    pub indices: Indices,
    pub rejections: Rejections,
    pub turns: Turns,
    pub size: Mutex<BatchSize>,
    pub retries: Retries,
    pub connector: String,
    pub is_replay: bool,
}

/// The state of a batch between its requests.
struct Progress {
    outcome: Outcome,
    /// The items without an end, in order, and how often each has had [`Decision::Retry`].
    left: Vec<(usize, u32)>,
    retried: bool,
    /// If the last request had mapping conflicts to retry: the most retries that one of them has had.
    mapping_conflict: Option<u32>,
}

/// A try of some items.
enum Tried {
    Answered(Vec<Reply>),
    /// All of them, later.
    Later(RequestError),
    /// As `Later`, and in smaller requests.
    TimedOut(RequestError),
    /// The server has too much to do for all of it at once.
    TooMuch(RequestError),
    /// Too many bytes, or one of them is nothing that the server can read: in smaller requests.
    Smaller(RequestError),
}

pub fn fatal(message: String) -> ConnectError {
    ConnectError::new(ErrorKind::Connect, message)
}

impl Bulk {
    /// Writes the batch, however long it takes.
    pub async fn write(
        &self,
        batch: Batch,
        mut permit: Permit,
        mut turn: Turn,
    ) -> Result<Outcome, ConnectError> {
        let mut pauses = Pauses::new(self.retries.clone());
        let mut progress = Progress {
            outcome: Outcome::default(),
            left: (0..batch.items.len()).map(|i| (i, 0)).collect(),
            retried: false,
            mapping_conflict: None,
        };
        // Smaller requests after one that was refused as a whole: all from then on, or until others get through.
        let mut bound = batch.items.len();
        let mut most = bound;
        while !progress.left.is_empty() {
            permit.wait().await;
            progress
                .left
                .retain(|(i, _)| permit.covers(&batch.items[*i].record));
            let count = most.min(self.size().get());
            let items: Vec<&Item> = progress
                .left
                .iter()
                .take(count)
                .map(|(i, _)| &batch.items[*i])
                .collect();
            let places = self
                .place(&batch, &items, progress.retried, &mut turn, &mut pauses)
                .await?;
            permit.wait().await;
            if !items.iter().all(|item| permit.covers(&item.record)) {
                continue;
            }
            let mut replies = match self.try_items(&batch, &items, &places).await? {
                Tried::Answered(replies) => replies,
                Tried::Later(why) | Tried::TimedOut(why) => {
                    progress.retried = true;
                    self.pause(&mut pauses, why).await?;
                    self.indices.expire();
                    continue;
                }
                // It may be more than the server ever takes at once.
                Tried::TooMuch(why) => {
                    most = items.len().div_ceil(2);
                    self.pause(&mut pauses, why).await?;
                    continue;
                }
                Tried::Smaller(why) if items.len() == 1 => {
                    self.probe(&batch.targets[items[0].target].index, &mut pauses)
                        .await?;
                    vec![Reply::new(Verdict::Bad, why)]
                }
                Tried::Smaller(_) => {
                    bound = items.len().div_ceil(2);
                    most = bound;
                    continue;
                }
            };
            self.confirm(&batch, &places, &mut replies, &mut pauses)
                .await?;
            if let Some(why) = self.look(&batch, &places, replies, &mut progress)? {
                progress.retried = true;
                self.pause(&mut pauses, why).await?;
                self.indices.expire();
            } else {
                pauses.reset();
                most = (2 * most).min(bound);
            }
            // This does not count towards `max.retries`, so that a bad document cannot fail the task.
            if let Some(retries) = progress.mapping_conflict.take() {
                tokio::time::sleep(self.retries.first.saturating_mul(1 << retries)).await;
            }
        }
        Ok(progress.outcome)
    }

    fn size(&self) -> MutexGuard<'_, BatchSize> {
        self.size.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub async fn pause(&self, pauses: &mut Pauses, why: RequestError) -> Result<(), ConnectError> {
        let waited = pauses.wait(&self.connector, why, Duration::ZERO).await;
        waited.map_err(|e| fatal(e.to_string()))
    }

    /// Appends the item's document in the notation of its index.
    fn document(
        &self,
        batch: &Batch,
        item: &Item,
        place: &Place,
        out: &mut Vec<u8>,
    ) -> Result<(), ConnectError> {
        let line = &batch.lines[item.document_at..item.lines.end];
        match (&batch.targets[item.target].schema, &place.route.mapping) {
            (Some(schema), Some(mapping)) => {
                super::typed::write(schema, mapping, line, self.documents.upsert, out)?
            }
            _ => out.extend_from_slice(line),
        }
        Ok(())
    }

    async fn try_items(
        &self,
        batch: &Batch,
        items: &[&Item],
        places: &[Place],
    ) -> Result<Tried, ConnectError> {
        let mut body = Vec::with_capacity(items.iter().map(|item| item.lines.len()).sum());
        let mut count = 0;
        for (item, place) in items
            .iter()
            .zip(places)
            .filter(|(_, place)| place.is_sent())
        {
            match place.route.member() {
                Some(index) if place.route.access == Access::Direct => {
                    let (id, routing) = (item.id.as_deref(), place.route.routing(item));
                    self.documents.action_line(
                        &index.name,
                        id,
                        routing,
                        item.version,
                        item.is_delete(),
                        &mut body,
                    );
                }
                _ => body.extend_from_slice(&batch.lines[item.lines.start..item.document_at]),
            }
            self.document(batch, item, place, &mut body)?;
            count += 1;
        }
        if count == 0 {
            return Ok(Tried::Answered(places.iter().map(Place::reply).collect()));
        }
        Ok(match self.try_once(body.into(), count).await? {
            Tried::Answered(replies) => {
                self.size().succeeded(count);
                let mut replies = replies.into_iter();
                let reply = |place: &Place| match place.is_sent() {
                    true => replies.next().expect("the response's items were counted"),
                    false => place.reply(),
                };
                Tried::Answered(places.iter().map(reply).collect())
            }
            timed_out @ Tried::TimedOut(_) => {
                self.size().shrink(count);
                timed_out
            }
            other => other,
        })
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
            Err(unanswered) if unanswered.timed_out => {
                return Ok(Tried::TimedOut(unanswered.into()));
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
            400 | 413 => Ok(Tried::Smaller(RequestError::of(&answer))),
            429 => Ok(Tried::TooMuch(RequestError::of(&answer))),
            403 if is_throttled(&answer) => Ok(Tried::TooMuch(RequestError::of(&answer))),
            408 | 504 => Ok(Tried::TimedOut(RequestError::of(&answer))),
            409 | 500.. => Ok(Tried::Later(RequestError::of(&answer))),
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
                Tried::Later(why) | Tried::TimedOut(why) | Tried::TooMuch(why) => {
                    self.pause(pauses, why).await?
                }
                Tried::Smaller(why) => {
                    return Err(fatal(format!(
                        "the server rejects every bulk request: {why}"
                    )));
                }
            }
        }
    }

    /// The name under which the item's rejections are counted, and what its verdict says about that index.
    fn evidence<'a>(
        &self,
        batch: &'a Batch,
        (i, retries): (usize, u32),
        place: &'a Place,
        reply: &Reply,
    ) -> (&'a str, Evidence) {
        let (item, route) = (&batch.items[i], &place.route);
        let mut index = &batch.targets[item.target].index;
        let document = &batch.lines[item.document_at..item.lines.end];
        let evidence = match reply.verdict {
            // A delete succeeds whatever the mapping is.
            Verdict::Written | Verdict::Conflict if !item.is_delete() => Evidence::Accepted,
            Verdict::Bad | Verdict::MappingConflict => Evidence::of_record(retries),
            Verdict::IndexFault if is_too_wide(document, reply.error.shown(true)) => {
                Evidence::of_record(retries)
            }
            // An index that is no longer current may stay read-only permanently.
            Verdict::Blocked
                if self.rejections.has_dead_letters
                    && (route.is_to_older_index()
                        || self.rejections.is_late(
                            &item.record,
                            index,
                            &self.documents.indexes,
                        )) =>
            {
                index = route.member().map_or(index, |member| &member.name);
                Evidence::Rejected(Suspect::Either, retries)
            }
            Verdict::Blocked | Verdict::IndexFault => {
                Evidence::Rejected(Suspect::Destination, retries)
            }
            _ => Evidence::None,
        };
        (index, evidence)
    }

    /// Notes what became of the first items that were left. Returns the reason to back off, if there is one.
    fn look(
        &self,
        batch: &Batch,
        places: &[Place],
        replies: Vec<Reply>,
        progress: &mut Progress,
    ) -> Result<Option<RequestError>, ConnectError> {
        let later = progress.left.split_off(places.len());
        let tried = std::mem::take(&mut progress.left);
        let evidence = |at: usize| self.evidence(batch, tried[at], &places[at], &replies[at]);
        let evidence = Vec::from_iter((0..places.len()).map(evidence));
        let (rejections, policy) = (self.rejections.count(&evidence), self.rejections.policy);
        let (outcome, upsert, mut why) = (&mut progress.outcome, self.documents.upsert, None);
        // An older change must not come after a newer one: what follows it is written again too.
        let mut reordered = HashSet::new();
        for (at, reply) in replies.into_iter().enumerate() {
            let ((i, retries), place) = (tried[at], &places[at]);
            let (item, rollover) = (&batch.items[i], place.route.layout.rollover);
            let ordered = item.key.filter(|_| upsert || rollover == Rollover::Alias);
            let index = || format!("index {}", evidence[at].0);
            let counted = rejections.get(&at).copied();
            let judged = self
                .rejections
                .judge(reply.verdict, evidence[at].1, counted);
            match (reply.verdict, judged) {
                (_, Some((Decision::Skip, rejection))) => {
                    outcome
                        .bad
                        .push(skipped(item, &reply.error, rejection.suspect));
                    continue;
                }
                (_, Some((Decision::Stop, rejection))) => {
                    let error = reply
                        .error
                        .map(|text| policy.explain(&index(), rejection, text));
                    if self.is_replay {
                        return Err(fatal(error.to_string()));
                    }
                    why = Some(error);
                }
                (Verdict::MappingConflict, _) => {
                    progress.mapping_conflict = progress.mapping_conflict.max(Some(retries));
                }
                (Verdict::Never, _) if place.is_sent() => {
                    return Err(reply.error.at(index()).into_failure());
                }
                (Verdict::Never, _) => return Err(reply.error.into_failure()),
                (Verdict::Written, _) if place.is_repeated => {}
                (Verdict::Written | Verdict::Conflict, _)
                    if ordered.is_some_and(|key| reordered.contains(&key)) => {}
                (Verdict::Written, _) => {
                    outcome.written += 1;
                    if item.may_exist && rollover != Rollover::None {
                        outcome.new.push(item.record.clone());
                    }
                    continue;
                }
                // An update that has collided with another writer is retried.
                (Verdict::Conflict, _) if !upsert => {
                    let mut document = Vec::new();
                    self.document(batch, item, place, &mut document)?;
                    outcome.conflicts.push(Conflict {
                        item: item.clone(),
                        target: batch.targets[item.target].clone(),
                        document: document.into(),
                        stored_version: reply.stored_version,
                        stored_index: reply.stored_index,
                        stored_routing: place.route.routing(item).map(str::to_owned),
                        retried: progress.retried,
                    });
                    continue;
                }
                _ => why = why.or(Some(reply.error)),
            }
            reordered.extend(ordered);
            progress.left.push((
                i,
                retries.saturating_add(matches!(judged, Some((Decision::Retry, _))).into()),
            ));
        }
        progress.left.extend(later);
        Ok(why)
    }
}

fn skipped(item: &Item, why: &RequestError, suspect: Suspect) -> Skipped {
    Skipped {
        bad: BadRecord {
            record: item.record.clone(),
            error: ConnectError::data(format!("the document was rejected: {why}")),
        },
        is_malformed: suspect != Suspect::Either,
    }
}
