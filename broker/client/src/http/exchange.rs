//! One request, and its whole answer.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use reqwest::header::{HeaderMap, RETRY_AFTER};
use reqwest::{Client, Request};

pub struct Answer {
    pub status: u16,
    pub headers: HeaderMap,
    pub body: Bytes,
}

impl Answer {
    pub fn is_success(&self) -> bool {
        (200..300).contains(&self.status)
    }

    /// The error's type and reason, where the answer has them as OpenSearch does.
    pub fn error(&self) -> Option<(String, String)> {
        let parsed: serde_json::Value = serde_json::from_slice(&self.body).ok()?;
        let text = |name: &str| parsed["error"][name].as_str().map(str::to_owned);
        Some((text("type")?, text("reason")?))
    }

    /// For a message: the error's type and reason, or the beginning of whatever came.
    pub fn reason(&self) -> String {
        const SHOWN: usize = 300;
        let text = match self.error() {
            Some((kind, reason)) => format!("{kind}: {reason}"),
            None => String::from_utf8_lossy(&self.body).into_owned(),
        };
        let shown: String = text.chars().take(SHOWN).collect();
        format!("status {} {shown}", self.status)
            .trim_end()
            .to_owned()
    }

    /// How long the server asks to be left alone, if it says so in seconds.
    pub fn retry_after(&self) -> Duration {
        let seconds = self.headers.get(RETRY_AFTER).and_then(|v| v.to_str().ok());
        let seconds = seconds.and_then(|s| s.trim().parse().ok());
        Duration::from_secs(seconds.unwrap_or(0))
    }
}

/// No answer came. It may be that the request was carried out.
#[derive(Debug, thiserror::Error)]
#[error("{reason}")]
pub struct Failed {
    pub reason: String,
    pub timed_out: bool,
    /// The request was not sent, and a retry does not help.
    pub permanent: bool,
}

impl Failed {
    pub fn new(reason: impl Into<String>) -> Failed {
        Failed {
            reason: reason.into(),
            timed_out: false,
            permanent: false,
        }
    }

    /// Without the URL, which whoever asks names, and which may have a password.
    pub fn http(error: reqwest::Error) -> Failed {
        let error = error.without_url();
        Failed {
            timed_out: error.is_timeout() && !error.is_connect(),
            permanent: super::is_refused(&error),
            reason: super::trace(&error),
        }
    }
}

/// Sends the request and reads an answer of at most `bytes_max`.
pub async fn exchange(
    client: &Client,
    request: Request,
    bytes_max: usize,
) -> Result<Answer, Failed> {
    let mut response = client.execute(request).await.map_err(Failed::http)?;
    let mut body = BytesMut::new();
    while let Some(chunk) = response.chunk().await.map_err(Failed::http)? {
        if body.len() + chunk.len() > bytes_max {
            return Err(Failed::new(format!(
                "the response exceeds {bytes_max} bytes"
            )));
        }
        body.extend_from_slice(&chunk);
    }
    Ok(Answer {
        status: response.status().as_u16(),
        headers: std::mem::take(response.headers_mut()),
        body: body.freeze(),
    })
}
