//! Posts records until each has an end: taken, or refused for good.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use ottla_connect::error::{ConnectError, ErrorKind};
use ottla_connect::sink::BadRecord;
use reqwest::Method;
use reqwest::header::{HeaderMap, HeaderName, HeaderValue, LOCATION};

use super::body::{Batching, Event, Form};
use super::signature::Key;
use crate::base::system::now_ms;
use crate::clients::http::{Answer, Cluster, Pauses, Retries};

pub struct Delivery {
    pub endpoint: Cluster,
    /// Those of each request.
    pub headers: HeaderMap,
    pub form: Form,
    pub batching: Option<Batching>,
    pub key: Option<Key>,
    pub retries: Retries,
    pub connector: String,
}

/// How a request ended.
enum End {
    Taken,
    /// The endpoint does not take what is in it.
    Refused(String),
    /// `max.retries` is reached.
    GivenUp(String),
}

/// What a status says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Taken,
    Again,
    Refused,
    /// It is not about the records, and no repetition helps.
    Never,
}

fn verdict(status: u16) -> Verdict {
    match status {
        200..300 => Verdict::Taken,
        // A conflict is with another try of the same id, which is still being worked on.
        408 | 409 | 425 | 429 | 500.. => Verdict::Again,
        ..=399 | 401 | 403 | 404 | 405 | 407 | 410 => Verdict::Never,
        _ => Verdict::Refused,
    }
}

impl Delivery {
    /// Posts them in their order, however long it takes. Those that have failed.
    pub async fn deliver(&self, events: Vec<Event>) -> Result<Vec<BadRecord>, ConnectError> {
        let mut bad = Vec::new();
        let most = match self.batching {
            Some(_) => events.len().max(1),
            None => 1,
        };
        let starts = (0..events.len()).step_by(most);
        let ranges = starts.map(|start| start..events.len().min(start + most));
        let mut left: VecDeque<Range<usize>> = ranges.collect();
        while let Some(range) = left.pop_front() {
            match self.post(&events[range.clone()]).await? {
                End::Taken => {}
                // One of them may be at fault, and the others not.
                End::Refused(_) if range.len() > 1 => {
                    let middle = range.start + range.len() / 2;
                    left.push_front(middle..range.end);
                    left.push_front(range.start..middle);
                }
                End::Refused(why) | End::GivenUp(why) => bad.extend(failed(&events[range], &why)),
            }
        }
        Ok(bad)
    }

    async fn post(&self, events: &[Event]) -> Result<End, ConnectError> {
        let post = self.form.post(events, self.batching.as_ref(), now_ms());
        let body = Bytes::from(post.body);
        let mut headers = self.headers.clone();
        headers.extend(post.headers);
        let mut pauses = Pauses::new(self.retries.clone());
        loop {
            let headers = self.signed(headers.clone(), &post.id, &body);
            let sent = self.endpoint.send(Method::POST, "", headers, body.clone());
            let (why, asked) = match sent.await {
                Ok(answer) => match verdict(answer.status) {
                    Verdict::Taken => return Ok(End::Taken),
                    Verdict::Refused => return Ok(End::Refused(answer.reason())),
                    Verdict::Never => return Err(never(&answer)),
                    Verdict::Again => (answer.reason(), answer.retry_after()),
                },
                Err(unanswered) => (unanswered.to_string(), std::time::Duration::ZERO),
            };
            if let Err(exhausted) = pauses.wait(&self.connector, &why, asked).await {
                return Ok(End::GivenUp(exhausted.to_string()));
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

fn failed(events: &[Event], why: &str) -> impl Iterator<Item = BadRecord> {
    events.iter().map(move |event| BadRecord {
        record: event.record.clone(),
        error: ConnectError::data(format!("{} was not delivered: {why}", event.place)),
    })
}

fn never(answer: &Answer) -> ConnectError {
    let message = match answer.headers.get(LOCATION) {
        Some(to) if answer.status < 400 => format!(
            "http.url: status {}, to {}: redirects are not followed; set http.url to the redirect target",
            answer.status,
            String::from_utf8_lossy(to.as_bytes())
        ),
        _ => format!("http.url: {}", answer.reason()),
    };
    ConnectError::new(ErrorKind::Connect, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_status_says() {
        for (statuses, expected) in [
            (&[200, 202, 204][..], Verdict::Taken),
            (&[408, 409, 425, 429, 500, 503, 599], Verdict::Again),
            (&[400, 413, 415, 422], Verdict::Refused),
            (&[301, 307, 401, 403, 404, 410], Verdict::Never),
        ] {
            for status in statuses {
                assert_eq!(verdict(*status), expected, "{status}");
            }
        }
    }
}
