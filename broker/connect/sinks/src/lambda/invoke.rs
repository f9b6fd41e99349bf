//! Invokes the function with one batch at a time, and narrows a failure down to its records.

use std::collections::{HashSet, VecDeque};
use std::time::Duration;

use ottla_connect::data::{RawRecord, SinkRecord};
use ottla_connect::error::{ConnectError, ErrorKind};
use ottla_connect::sink::{BadRecord, SinkError};
use ottla_connect_sdk::base::denial::Denial;
use ottla_connect_sdk::clients::http::{Cluster, Pauses, RequestError, Retries, typed};
use ottla_connect_sdk::sinks::blame::{BatchSize, Decision, Policy, Rejection, Suspect};
use ottla_connect_sdk::sinks::in_flight::{Destination, Identity, Outcome, Permit};
use reqwest::Method;
use reqwest::header::HeaderValue;
use tokio::sync::Mutex;

use super::event::{Envelope, Message};
use super::function::Function;
use super::response::{Failure, Verdict, verdict};
use super::results::Results;

pub struct Invoker {
    pub endpoint: Cluster,
    pub function: Function,
    pub envelope: Envelope,
    pub is_async: bool,
    pub results: Option<Results>,
    /// `errors.tolerance=all`
    pub skips_bad_records: bool,
    pub shows_records: bool,
    pub policy: Policy,
    pub history: Mutex<History>,
    pub retries: Retries,
    pub connector: String,
}

/// What earlier batches have shown about the function.
pub struct History {
    /// Records that have used up their retries since one last succeeded.
    pub streak: usize,
    pub size: BatchSize,
}

impl Destination for Invoker {
    type Message = Message;

    const NAME: &'static str = "Lambda";

    fn message(&self, record: &SinkRecord, _: &Identity) -> Result<Message, ConnectError> {
        self.envelope.message(record)
    }

    fn record(message: &Message) -> &RawRecord {
        &message.record
    }

    fn bytes(message: &Message) -> usize {
        message.bytes()
    }

    fn stops_at_bad_record(&self) -> bool {
        !self.skips_bad_records
    }

    async fn deliver(
        &self,
        messages: Vec<Message>,
        mut permit: Permit,
    ) -> Result<Outcome, ConnectError> {
        let mut history = self.history.lock().await;
        let History { streak, size } = &mut *history;
        // The events still to send, in order.
        let mut parts = VecDeque::from([messages]);
        // This batch's share of the streak. If the streak reaches its limit, these are not skipped after all.
        let mut suspects: Vec<(Message, String)> = Vec::new();
        let mut outcome = Outcome::default();
        let mut pauses = Pauses::new(self.retries.clone());
        let mut retries = 0;
        while let Some(mut part) = parts.pop_front() {
            permit.wait().await;
            part.retain(|message| permit.covers(&message.record));
            if part.is_empty() {
                retries = 0;
                continue;
            }
            if part.len() > size.get() {
                parts.push_front(part.split_off(size.get()));
            }
            if std::mem::take(&mut part[0].follows_success) {
                outcome.refused.extend(suspects.drain(..).map(bad_record));
                *streak = 0;
            }
            let (verdict, retry_after) = self.invoke(&part, size).await?;
            if remove_processed(&mut part, &verdict) {
                outcome.accepted = true;
                outcome.refused.extend(suspects.drain(..).map(bad_record));
                (*streak, retries) = (0, 0);
                pauses.reset();
                if part.len() > 1 {
                    parts.push_front(part);
                    tokio::time::sleep(self.retries.first).await;
                    continue;
                }
            }
            let why = match verdict {
                Verdict::Succeeded => continue,
                Verdict::Failed(_) | Verdict::TooLarge(_) if part.len() > 1 => {
                    parts.push_front(part.split_off(part.len() / 2));
                    parts.push_front(part);
                    continue;
                }
                Verdict::TooLarge(why) => {
                    outcome.refused.push(self.too_large(part.remove(0), &why)?);
                    retries = 0;
                    continue;
                }
                Verdict::Failed(failure) if !self.skips_bad_records => {
                    let error = function_error(&part[0], &failure, self.shows_records);
                    format!("{error} (errors.tolerance=all would skip the record)")
                }
                Verdict::Failed(failure) => {
                    let rejection = Rejection {
                        suspect: Suspect::Either,
                        retries,
                        alike: *streak + usize::from(retries >= self.policy.retries),
                    };
                    let error = function_error(&part[0], &failure, self.shows_records);
                    match self.policy.judge(rejection) {
                        Decision::Skip => {
                            let why = function_error(&part[0], &failure, true);
                            suspects.push((part.remove(0), why));
                            (*streak, retries) = (*streak + 1, 0);
                            pauses.reset();
                            continue;
                        }
                        Decision::Retry => {
                            retries += 1;
                            error
                        }
                        Decision::Stop => {
                            for (message, _) in suspects.drain(..).rev() {
                                parts.push_front(std::mem::replace(&mut part, vec![message]));
                            }
                            self.policy.explain("the function", rejection, &error)
                        }
                    }
                }
                Verdict::Retry(why) => why,
                Verdict::Fatal(why) => return Err(self.failure(&why)),
                Verdict::Denied(why) => return Err(Denial::Destination.mark(self.failure(&why))),
            };
            parts.push_front(part);
            let why = RequestError::new(why);
            let waited = pauses.wait(&self.connector, why, retry_after).await;
            waited.map_err(|exhausted| self.failure(&exhausted.to_string()))?;
        }
        outcome.refused.extend(suspects.into_iter().map(bad_record));
        Ok(outcome)
    }
}

/// Returns whether the function has processed any record. A list that names a record of another event is not trusted.
fn remove_processed(part: &mut Vec<Message>, verdict: &Verdict) -> bool {
    let sent = part.len();
    match verdict {
        Verdict::Succeeded => part.clear(),
        Verdict::Failed(Failure { items, .. }) if !items.is_empty() => {
            let known: HashSet<_> = part.iter().map(|message| &message.item).collect();
            if items.iter().all(|item| known.contains(item)) {
                let mut has_succeeded = false;
                part.retain_mut(|message| {
                    message.follows_success |= has_succeeded;
                    has_succeeded = !items.contains(&message.item);
                    !has_succeeded
                });
            }
        }
        _ => {}
    }
    part.len() < sent
}

impl Invoker {
    /// Also returns how long Lambda asks to wait before a retry. A function may run for minutes, so a missing response
    /// is no problem before the timeout.
    async fn invoke(
        &self,
        messages: &[Message],
        size: &mut BatchSize,
    ) -> Result<(Verdict, Duration), ConnectError> {
        let (path, event) = (self.function.path(), self.envelope.event(messages));
        let mut headers = typed("application/json");
        if self.is_async {
            headers.insert("x-amz-invocation-type", HeaderValue::from_static("Event"));
        }
        let sent = self
            .endpoint
            .send(Method::POST, &path, headers, event.into());
        let answer = match sent.await {
            Ok(answer) => answer,
            Err(error) => {
                if error.timed_out {
                    size.shrink(messages.len());
                }
                let verdict = match error.to_string() {
                    why if error.is_denial => Verdict::Denied(why),
                    why if error.permanent => Verdict::Fatal(why),
                    why => Verdict::Retry(why),
                };
                return Ok((verdict, Duration::ZERO));
            }
        };
        let verdict = verdict(&answer, self.is_async);
        match &verdict {
            Verdict::TooLarge(_) => size.shrink(messages.len()),
            Verdict::Failed(failure) if failure.is_overload() => size.shrink(messages.len()),
            Verdict::Succeeded => size.succeeded(messages.len()),
            _ => {}
        }
        if let (Verdict::Succeeded, Some(results)) = (&verdict, &self.results) {
            let written = results.write(messages, &answer.body);
            self.retries
                .requests
                .attempt(answer.body.len(), written)
                .await?;
        }
        Ok((verdict, answer.retry_after()))
    }

    /// An error if the task must stop before it sends a later record.
    fn too_large(&self, message: Message, why: &str) -> Result<BadRecord, ConnectError> {
        let text = format!("the event for {} is too large: {why}", message.place);
        if self.skips_bad_records {
            return Ok(bad_record((message, text)));
        }
        let text = format!("{text}; errors.tolerance=all would skip the record");
        let (SinkError::Fatal(error) | SinkError::Retriable(error)) = SinkError::permanent(text);
        Err(error)
    }

    fn failure(&self, why: &str) -> ConnectError {
        let message = format!("invoking {}: {why}", self.function.name);
        ConnectError::new(ErrorKind::Connect, message)
    }
}

fn function_error(message: &Message, failure: &Failure, shows_records: bool) -> String {
    let kind = &failure.kind;
    let detail = if shows_records {
        failure.detail.as_str()
    } else {
        ""
    };
    let separator = if detail.is_empty() { "" } else { ": " };
    format!(
        "the function failed on {} with {kind}{separator}{detail}",
        message.place
    )
}

fn bad_record((message, why): (Message, String)) -> BadRecord {
    BadRecord {
        record: message.record,
        error: ConnectError::data(why),
    }
}
