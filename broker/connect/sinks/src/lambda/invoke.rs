//! Invokes the function with one batch at a time, and bisects a batch that it fails on.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use ottla_connect::data::{RawRecord, SinkRecord};
use ottla_connect::error::{ConnectError, ErrorKind};
use ottla_connect::sink::{BadRecord, SinkError};
use ottla_connect_sdk::base::denial::Denial;
use ottla_connect_sdk::clients::http::{Cluster, Pauses, RequestError, Retries, typed};
use ottla_connect_sdk::sinks::in_flight::{Destination, Identity, Outcome, Permit};
use reqwest::Method;

use super::event::{Envelope, Message};
use super::function::Function;
use super::response::{Verdict, verdict};

pub struct Invoker {
    pub endpoint: Cluster,
    pub function: Function,
    pub envelope: Envelope,
    /// `errors.tolerance=all`
    pub skips_bad_records: bool,
    pub shows_records: bool,
    pub record_retries: u32,
    /// Records that have used up their retries since the last successful invocation.
    pub streak: AtomicUsize,
    /// Zero for no limit.
    pub streak_max: usize,
    pub retries: Retries,
    pub connector: String,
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
        // The events still to send, in order.
        let mut parts = VecDeque::from([messages]);
        // This batch's share of the streak. If the streak reaches its limit, these are not skipped after all.
        let mut suspects: Vec<(Message, String)> = Vec::new();
        let mut outcome = Outcome::default();
        let mut pauses = Pauses::new(self.retries.clone());
        let mut record_retries = 0;
        while let Some(mut part) = parts.pop_front() {
            permit.wait().await;
            part.retain(|message| permit.covers(&message.record));
            if part.is_empty() {
                record_retries = 0;
                continue;
            }
            let (verdict, retry_after) = self.invoke(&part).await;
            let why = match verdict {
                Verdict::Succeeded => {
                    outcome.accepted = true;
                    outcome.refused.extend(suspects.drain(..).map(bad_record));
                    self.streak.store(0, Ordering::Relaxed);
                    record_retries = 0;
                    pauses.reset();
                    continue;
                }
                Verdict::Failed { .. } | Verdict::TooLarge(_) if part.len() > 1 => {
                    parts.push_front(part.split_off(part.len() / 2));
                    parts.push_front(part);
                    continue;
                }
                Verdict::TooLarge(why) => {
                    outcome.refused.push(self.too_large(part.remove(0), &why)?);
                    record_retries = 0;
                    continue;
                }
                Verdict::Failed { kind, detail } if self.may_skip(record_retries) => {
                    let why = function_error(&part[0], &kind, &detail);
                    suspects.push((part.remove(0), why));
                    self.streak.fetch_add(1, Ordering::Relaxed);
                    record_retries = 0;
                    if self.is_streak_at_limit() {
                        for (message, _) in suspects.drain(..).rev() {
                            parts.push_front(vec![message]);
                        }
                    } else {
                        pauses.reset();
                    }
                    continue;
                }
                Verdict::Failed { kind, detail } => {
                    record_retries += 1;
                    self.retry_reason(&part[0], &kind, &detail)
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

impl Invoker {
    /// Also returns how long Lambda asks to wait before a retry.
    async fn invoke(&self, messages: &[Message]) -> (Verdict, Duration) {
        let (path, event) = (self.function.path(), self.envelope.event(messages));
        let (headers, bytes) = (typed("application/json"), event.len());
        let sent = self
            .endpoint
            .send(Method::POST, &path, headers, event.into());
        match self.retries.requests.attempt(bytes, sent).await {
            Ok(answer) => (verdict(&answer), answer.retry_after()),
            Err(error) if error.is_denial => (Verdict::Denied(error.to_string()), Duration::ZERO),
            Err(error) if error.permanent => (Verdict::Fatal(error.to_string()), Duration::ZERO),
            Err(error) => (Verdict::Retry(error.to_string()), Duration::ZERO),
        }
    }

    fn may_skip(&self, retries: u32) -> bool {
        self.skips_bad_records && retries >= self.record_retries && !self.is_streak_at_limit()
    }

    fn is_streak_at_limit(&self) -> bool {
        self.streak_max > 0 && self.streak.load(Ordering::Relaxed) >= self.streak_max
    }

    /// For the status and the log.
    fn retry_reason(&self, message: &Message, kind: &str, detail: &str) -> String {
        let error = function_error(message, kind, if self.shows_records { detail } else { "" });
        if !self.skips_bad_records {
            format!("{error} (errors.tolerance=all would skip the record)")
        } else if self.is_streak_at_limit() {
            format!(
                "{error} (it failed on {} records in a row, so no more are skipped: fix the function, \
                 or raise ottla.max.consecutive.rejections)",
                self.streak_max
            )
        } else {
            error
        }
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

fn function_error(message: &Message, kind: &str, detail: &str) -> String {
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
