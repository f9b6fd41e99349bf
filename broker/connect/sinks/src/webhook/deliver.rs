//! Posts records until each has an end: taken, or refused for good.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use ottla_connect::data::{RawRecord, SinkRecord};
use ottla_connect::error::{ConnectError, ErrorKind};
use ottla_connect::sink::BadRecord;
use ottla_connect_sdk::base::system::now_ms;
use ottla_connect_sdk::clients::http::{Answer, Cluster, Pauses, RequestError, Retries};
use ottla_connect_sdk::sinks::blame::BatchSize;
use ottla_connect_sdk::sinks::in_flight::{Destination, Identity, Outcome, Permit};
use reqwest::Method;
use reqwest::header::{HeaderMap, HeaderName, HeaderValue, LOCATION};

use super::body::{Batching, Event, Form, OVERRIDABLE};
use super::signature::Key;
use super::splunk;

/// Timeouts after which a request is split. Until then it keeps its ID, by which the endpoint can detect a duplicate.
const SPLIT_AFTER: u32 = 3;

pub struct Delivery {
    pub endpoint: Cluster,
    /// Those of each request.
    pub headers: HeaderMap,
    pub form: Form,
    pub batching: Option<Batching>,
    pub size: Mutex<BatchSize>,
    pub key: Option<Key>,
    pub retries: Retries,
    pub connector: String,
}

/// How a request ended.
enum End {
    Taken,
    /// The endpoint does not take what is in it.
    Refused(String),
    /// The endpoint took the events before this one, rejected it, and did not read the rest.
    RefusedAt(usize, String),
    /// Some of its records are now another task's.
    Revoked,
    /// It keeps timing out, and has several records.
    TooSlow,
}

/// What a status says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Taken,
    Again,
    Refused,
    /// As [`End::RefusedAt`].
    RefusedAt(usize),
    /// It is not about the records, and no repetition helps.
    Never,
}

pub fn verdict(status: u16) -> Verdict {
    match status {
        200..300 => Verdict::Taken,
        // A conflict is with another try of the same id, which is still being worked on.
        408 | 409 | 421 | 423 | 424 | 425 | 429 | 500.. => Verdict::Again,
        // Only these can depend on the body. All requests have the same URL, method and content type.
        400 | 413 | 422 => Verdict::Refused,
        _ => Verdict::Never,
    }
}

/// Firehose counts only 200 with the request's id as a delivery, and gives up a request only on 413.
fn firehose_verdict(answer: &Answer, id: &str) -> (Verdict, String) {
    let body = serde_json::from_slice::<serde_json::Value>(&answer.body);
    let found = match verdict(answer.status) {
        Verdict::Taken if answer.status == 200 && body.is_ok_and(|b| b["requestId"] == id) => {
            Verdict::Taken
        }
        Verdict::Taken => {
            let why =
                "a Firehose endpoint must respond with status 200 and the request's requestId";
            return (Verdict::Again, format!("{}; {why}", answer.reason()));
        }
        Verdict::Refused if answer.status != 413 => Verdict::Again,
        other => other,
    };
    (found, answer.reason())
}

fn fatal(message: impl ToString) -> ConnectError {
    ConnectError::new(ErrorKind::Connect, message.to_string())
}

fn bad_record(event: &Event, why: &str) -> BadRecord {
    BadRecord {
        record: event.record.clone(),
        error: ConnectError::data(format!("{} was not delivered: {why}", event.place)),
    }
}

impl Destination for Delivery {
    type Message = Event;

    const NAME: &'static str = "http.url";

    fn message(&self, record: &SinkRecord, identity: &Identity) -> Result<Event, ConnectError> {
        let fingerprint = (!identity.is_legacy).then_some(identity.fingerprint.as_str());
        self.form.event(record, fingerprint)
    }

    fn record(event: &Event) -> &RawRecord {
        &event.record
    }

    fn bytes(event: &Event) -> usize {
        event.text.len()
    }

    /// Posts them in their order, however long it takes.
    async fn deliver(
        &self,
        events: Vec<Event>,
        mut permit: Permit,
    ) -> Result<Outcome, ConnectError> {
        let mut outcome = Outcome::default();
        let mut pauses = Pauses::new(self.retries.clone());
        let mut left = VecDeque::from([&events[..]]);
        while let Some(part) = left.pop_front() {
            let (part, rest) = part.split_at(part.len().min(self.size().get()));
            if !rest.is_empty() {
                left.push_front(rest);
            }
            let own: Vec<_> = part.iter().filter(|e| permit.covers(&e.record)).collect();
            if own.is_empty() {
                continue;
            }
            let end = self.post(&own, &mut permit, &mut pauses).await?;
            if !matches!(end, End::TooSlow) {
                pauses.reset();
            }
            match end {
                End::Taken => {
                    outcome.accepted = true;
                    self.size().succeeded(own.len());
                }
                End::TooSlow => {
                    self.size().shrink(own.len());
                    left.push_front(part);
                }
                End::Revoked => left.push_front(part),
                // One of them may be at fault, and the others not.
                End::Refused(_) if own.len() > 1 => {
                    let (first, second) = part.split_at(part.len() / 2);
                    left.push_front(second);
                    left.push_front(first);
                }
                End::Refused(why) => outcome.refused.push(bad_record(own[0], &why)),
                End::RefusedAt(index, why) => {
                    outcome.accepted |= index > 0;
                    outcome.refused.push(bad_record(own[index], &why));
                    let before = part.iter().take_while(|e| !std::ptr::eq(*e, own[index]));
                    left.push_front(&part[before.count() + 1..]);
                }
            }
        }
        Ok(outcome)
    }
}

impl Delivery {
    fn size(&self) -> MutexGuard<'_, BatchSize> {
        self.size.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn post(
        &self,
        events: &[&Event],
        permit: &mut Permit,
        pauses: &mut Pauses,
    ) -> Result<End, ConnectError> {
        let mut post = self.form.post(events, self.batching.as_ref(), now_ms());
        let body = Bytes::from(post.body);
        let mut headers = self.headers.clone();
        for name in OVERRIDABLE
            .into_iter()
            .filter(|name| headers.contains_key(*name))
        {
            post.headers.remove(name);
        }
        headers.extend(post.headers);
        let mut timeouts = 0;
        loop {
            permit.wait().await;
            if !events.iter().all(|event| permit.covers(&event.record)) {
                return Ok(End::Revoked);
            }
            let headers = self.signed(headers.clone(), &post.id, &body);
            let sent = self.endpoint.send(Method::POST, "", headers, body.clone());
            let sent = self.retries.requests.attempt(body.len(), sent).await;
            timeouts += u32::from(match &sent {
                Ok(answer) => matches!(answer.status, 408 | 504),
                Err(unanswered) => unanswered.timed_out,
            });
            let (why, asked) = match sent {
                Ok(answer) => {
                    let (found, why) = match self.form {
                        Form::Firehose => firehose_verdict(&answer, &post.id),
                        Form::Splunk(_) => splunk::verdict(&answer, events.len()),
                        _ if answer.is_success() => return Ok(End::Taken),
                        _ => (verdict(answer.status), answer.reason()),
                    };
                    match found {
                        Verdict::Taken => return Ok(End::Taken),
                        Verdict::Refused => return Ok(End::Refused(why)),
                        Verdict::RefusedAt(index) => return Ok(End::RefusedAt(index, why)),
                        Verdict::Never => return Err(never(&answer, &why)),
                        Verdict::Again => (
                            RequestError::response(answer.status, why),
                            answer.retry_after(),
                        ),
                    }
                }
                Err(unanswered) if unanswered.permanent => {
                    return Err(RequestError::from(unanswered).into_failure());
                }
                Err(unanswered) => (unanswered.into(), std::time::Duration::ZERO),
            };
            let waited = pauses.wait(&self.connector, why, asked).await;
            waited.map_err(|exhausted| fatal(format!("http.url: {exhausted}")))?;
            if timeouts >= SPLIT_AFTER && events.len() > 1 {
                return Ok(End::TooSlow);
            }
        }
    }

    /// With the time and the signature of this try.
    fn signed(&self, mut headers: HeaderMap, id: &str, body: &[u8]) -> HeaderMap {
        let seconds = now_ms() / 1000;
        let timestamp = HeaderName::from_static("webhook-timestamp");
        headers.insert(timestamp, HeaderValue::from(seconds));
        if let Some(key) = &self.key {
            let signature = HeaderValue::from_str(&key.sign(id, seconds, body));
            let name = HeaderName::from_static("webhook-signature");
            headers.insert(name, signature.expect("base64 is ASCII"));
        }
        headers
    }
}

fn never(answer: &Answer, why: &str) -> ConnectError {
    let message = match answer.headers.get(LOCATION) {
        Some(to) if answer.status < 400 => format!(
            "http.url: status {}, to {}: redirects are not followed; set http.url to the redirect target",
            answer.status,
            String::from_utf8_lossy(to.as_bytes())
        ),
        _ => format!("http.url: {why}"),
    };
    RequestError::response(answer.status, message).into_failure()
}

#[cfg(test)]
mod tests {
    use ottla_connect_sdk::base::denial::Denial;

    use super::*;

    #[test]
    fn firehose_needs_status_200_with_the_request_id() {
        for (status, body, expected) in [
            (200, r#"{"requestId":"id","timestamp":1}"#, Verdict::Taken),
            (200, r#"{"requestId":"other"}"#, Verdict::Again),
            (200, "", Verdict::Again),
            (202, r#"{"requestId":"id"}"#, Verdict::Again),
            (400, r#"{"requestId":"id"}"#, Verdict::Again),
            (413, "", Verdict::Refused),
            (403, "", Verdict::Never),
        ] {
            let answer = Answer {
                status,
                headers: HeaderMap::new(),
                body: body.into(),
            };
            assert_eq!(
                firehose_verdict(&answer, "id").0,
                expected,
                "{status} {body}"
            );
        }
    }

    #[test]
    fn what_a_status_says() {
        for (statuses, expected) in [
            (&[200, 202, 204][..], Verdict::Taken),
            (&[408, 409, 425, 429, 500, 503, 599], Verdict::Again),
            (&[400, 413, 422], Verdict::Refused),
            (
                &[301, 307, 401, 402, 403, 404, 406, 410, 415, 426, 431],
                Verdict::Never,
            ),
        ] {
            for status in statuses {
                assert_eq!(verdict(*status), expected, "{status}");
            }
        }
    }

    #[test]
    fn a_body_does_not_make_a_failure_a_denial() {
        for (status, expected) in [(403, Some(Denial::Destination)), (404, None)] {
            let answer = Answer {
                status,
                headers: HeaderMap::new(),
                body: "no hook accessdenied".into(),
            };
            let mut error = never(&answer, &answer.reason());
            assert_eq!(Denial::take(&mut error), expected);
            assert_eq!(
                error.to_string(),
                format!("http.url: status {status} no hook accessdenied")
            );
        }
    }
}
