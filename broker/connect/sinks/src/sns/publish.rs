//! Publishes messages in rounds of concurrent requests, until each is accepted or rejected.
//!
//! SNS can fail one entry of a batch and accept the next. For a FIFO topic, a round therefore has only the oldest
//! pending message of each group: a retry cannot arrive after a later message of its group.

use std::collections::HashSet;
use std::time::Duration;

use futures_util::future::join_all;
use ottla_connect::data::{RawRecord, SinkRecord};
use ottla_connect::error::{ConnectError, ErrorKind};
use ottla_connect::sink::{BadRecord, SinkError};
use ottla_connect_sdk::base::denial::Denial;
use ottla_connect_sdk::clients::http::{Cluster, Pauses, RequestError, Retries, typed};
use ottla_connect_sdk::sinks::in_flight::{Destination, Identity, Outcome, Permit};
use reqwest::Method;

use super::message::{Mapping, Message};
use super::response::{Verdict, verdicts};
use super::topic::Topic;

/// Rounds in a row that are retried with expired credentials. Each one asks their source again.
const EXPIRED_RETRIES: u32 = 3;

pub struct Publisher {
    pub endpoint: Cluster,
    pub topic: Topic,
    pub mapping: Mapping,
    pub batch_max: usize,
    pub requests_max: usize,
    /// `errors.tolerance=all`
    pub skips_bad_records: bool,
    pub retries: Retries,
    pub connector: String,
}

struct Pending {
    message: Message,
    /// A batch with it was rejected as a whole.
    is_suspect: bool,
    is_done: bool,
}

impl Destination for Publisher {
    type Message = Message;

    const NAME: &'static str = "SNS";

    fn message(&self, record: &SinkRecord, identity: &Identity) -> Result<Message, ConnectError> {
        self.mapping.message(record, &identity.fingerprint)
    }

    fn record(message: &Message) -> &RawRecord {
        &message.record
    }

    fn bytes(message: &Message) -> usize {
        message.bytes
    }

    /// The record is published after a restart, so the rest of its group must wait for it.
    fn stops_at_bad_record(&self) -> bool {
        self.topic.is_fifo && !self.skips_bad_records
    }

    async fn deliver(
        &self,
        messages: Vec<Message>,
        mut permit: Permit,
    ) -> Result<Outcome, ConnectError> {
        let pending = messages.into_iter().map(|message| Pending {
            message,
            is_suspect: false,
            is_done: false,
        });
        let mut pending: Vec<_> = pending.collect();
        let mut outcome = Outcome::default();
        let mut pauses = Pauses::new(self.retries.clone());
        let mut expired_rounds = 0;
        while !pending.is_empty() {
            permit.wait().await;
            pending.retain(|p| permit.covers(&p.message.record));
            let round = self.next_round(&pending);
            let requests = round.iter().map(|batch| self.request(batch, &pending));
            let verdicts = join_all(requests).await.into_iter().flatten();
            let (mut retry, mut is_expired) = (None, false);
            for (index, verdict) in round.into_iter().flatten().zip(verdicts) {
                let entry = &mut pending[index];
                match verdict {
                    Verdict::Published => (entry.is_done, outcome.accepted) = (true, true),
                    Verdict::Rejected(why) => {
                        entry.is_done = true;
                        outcome.refused.push(self.rejection(&entry.message, &why)?);
                    }
                    Verdict::SendAlone => entry.is_suspect = true,
                    Verdict::Retry(why) => retry = Some(why),
                    Verdict::Expired(why) if expired_rounds < EXPIRED_RETRIES => {
                        (retry, is_expired) = (Some(why), true);
                    }
                    Verdict::Expired(why) | Verdict::Denied(why) => {
                        return Err(Denial::Destination.mark(self.failure(&why)));
                    }
                    Verdict::Fatal(why) => return Err(self.failure(&why)),
                }
            }
            expired_rounds = if is_expired { expired_rounds + 1 } else { 0 };
            if pending.iter().any(|p| p.is_done) {
                pending.retain(|p| !p.is_done);
                pauses.reset();
            }
            if let Some(why) = retry {
                let why = RequestError::new(why);
                let waited = pauses.wait(&self.connector, why, Duration::ZERO).await;
                waited.map_err(|exhausted| self.failure(&exhausted.to_string()))?;
            }
        }
        Ok(outcome)
    }
}

impl Publisher {
    /// The requests to send together, each as indexes into `pending`.
    fn next_round(&self, pending: &[Pending]) -> Vec<Vec<usize>> {
        let mut round: Vec<Vec<usize>> = Vec::new();
        let mut groups = HashSet::new();
        let mut batch_bytes = 0;
        for (index, entry) in pending.iter().enumerate() {
            if self.topic.is_fifo && !groups.insert(&entry.message.group) {
                continue;
            }
            batch_bytes += entry.message.bytes;
            let fits = round.last().is_some_and(|batch| {
                batch.len() < self.batch_max
                    && batch_bytes <= self.mapping.bytes_max
                    && !entry.is_suspect
                    && !pending[batch[0]].is_suspect
            });
            if !fits {
                if round.len() == self.requests_max {
                    break;
                }
                round.push(Vec::new());
                batch_bytes = entry.message.bytes;
            }
            round.last_mut().expect("there is a batch").push(index);
        }
        round
    }

    async fn request(&self, batch: &[usize], pending: &[Pending]) -> Vec<Verdict> {
        let body = self.form(batch, pending).into();
        let headers = typed("application/x-www-form-urlencoded; charset=utf-8");
        let sent = self.endpoint.send(Method::POST, "", headers, body);
        match self.retries.requests.attempt(0, sent).await {
            Ok(answer) => verdicts(&answer, batch.len()),
            Err(error) if error.is_denial => vec![Verdict::Denied(error.to_string()); batch.len()],
            Err(error) if error.permanent => vec![Verdict::Fatal(error.to_string()); batch.len()],
            Err(error) => vec![Verdict::Retry(error.to_string()); batch.len()],
        }
    }

    fn form(&self, batch: &[usize], pending: &[Pending]) -> String {
        let is_batch = batch.len() > 1;
        let mut form = form_urlencoded::Serializer::new(String::new());
        form.append_pair("Action", if is_batch { "PublishBatch" } else { "Publish" })
            .append_pair("Version", "2010-03-31")
            .append_pair("TopicArn", &self.topic.arn);
        for (id, index) in batch.iter().enumerate() {
            let mut prefix = String::new();
            if is_batch {
                prefix = format!("PublishBatchRequestEntries.member.{}.", id + 1);
                form.append_pair(&format!("{prefix}Id"), &id.to_string());
            }
            pending[*index].message.parameters(|name, value| {
                form.append_pair(&format!("{prefix}{name}"), value);
            });
        }
        form.finish()
    }

    /// An error if the task must stop before it publishes anything else.
    fn rejection(&self, message: &Message, why: &str) -> Result<BadRecord, ConnectError> {
        let text = format!("SNS rejected {}: {why}", message.place);
        if self.stops_at_bad_record() {
            let text = format!("{text}; errors.tolerance=all would skip the record");
            let (SinkError::Fatal(error) | SinkError::Retriable(error)) =
                SinkError::permanent(text);
            return Err(error);
        }
        Ok(BadRecord {
            record: message.record.clone(),
            error: ConnectError::data(text),
        })
    }

    fn failure(&self, why: &str) -> ConnectError {
        let message = format!("publishing to {}: {why}", self.topic.arn);
        ConnectError::new(ErrorKind::Connect, message)
    }
}
