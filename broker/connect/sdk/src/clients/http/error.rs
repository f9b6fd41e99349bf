//! Why a sink's request has failed.

use std::fmt::Display;

use ottla_client::http::Answer;
use ottla_connect::error::{ConnectError, ErrorKind};

use super::nodes::Unanswered;
use crate::base::denial::Denial;

#[derive(Clone, Debug, Default, thiserror::Error)]
#[error("{text}")]
pub struct RequestError {
    text: String,
    /// As `text`, without the response's body, which can quote records.
    summary: String,
    is_denial: bool,
}

impl RequestError {
    /// For a text that quotes no record.
    pub fn new(text: impl Into<String>) -> RequestError {
        let text: String = text.into();
        RequestError::with_summary(text.clone(), text)
    }

    /// `text` can quote records, and `summary` cannot.
    pub fn with_summary(text: String, summary: String) -> RequestError {
        RequestError {
            text,
            summary,
            is_denial: false,
        }
    }

    /// For a response with this status. `text` can quote its body.
    pub fn response(status: u16, text: String) -> RequestError {
        RequestError {
            text,
            summary: format!("status {status}"),
            is_denial: matches!(status, 401 | 403),
        }
    }

    pub fn of(answer: &Answer) -> RequestError {
        RequestError::response(answer.status, answer.reason())
    }

    /// Names what the request was for.
    pub fn at(self, place: impl Display) -> RequestError {
        self.map(|text| format!("{place}: {text}"))
    }

    /// Changes both the text and the summary.
    pub fn map(self, change: impl Fn(&str) -> String) -> RequestError {
        RequestError {
            text: change(&self.text),
            summary: change(&self.summary),
            is_denial: self.is_denial,
        }
    }

    pub fn shown(&self, shows_records: bool) -> &str {
        match shows_records {
            true => &self.text,
            false => &self.summary,
        }
    }

    /// The failure of a task that does not retry the request.
    pub fn into_failure(self) -> ConnectError {
        let failure = ConnectError::new(ErrorKind::Connect, self.text);
        Denial::Destination.mark_if(self.is_denial, failure)
    }
}

impl From<Unanswered> for RequestError {
    fn from(unanswered: Unanswered) -> RequestError {
        RequestError {
            is_denial: unanswered.is_denial,
            ..RequestError::new(unanswered.to_string())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(status: u16, body: &'static str) -> RequestError {
        RequestError::of(&Answer {
            status,
            headers: Default::default(),
            body: body.into(),
        })
    }

    #[test]
    fn the_status_decides_whether_a_response_is_a_denial() {
        let denial = |error: RequestError| Denial::take(&mut error.into_failure());
        for status in [401, 403] {
            assert_eq!(
                denial(of(status, "").at("index a")),
                Some(Denial::Destination)
            );
        }
        let missing = of(404, "status 403 Forbidden").at("index accessdenied");
        assert_eq!(denial(missing), None);
    }

    #[test]
    fn only_the_body_is_hidden() {
        let error = of(503, "card 4111").at("index status board");
        assert_eq!(
            error.shown(true),
            "index status board: status 503 card 4111"
        );
        assert_eq!(error.shown(false), "index status board: status 503");
        let text = "the host status reports is unknown";
        assert_eq!(RequestError::new(text).shown(false), text);
    }
}
