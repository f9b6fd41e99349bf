//! Firehose's [delivery to an HTTP endpoint](https://docs.aws.amazon.com/firehose/latest/dev/httpdeliveryrequestresponse.html).

use std::borrow::Cow;

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde::Deserialize;
use serde_json::json;

use super::{AtMost, Parsed, decode, parse_json};
use crate::ingest::memory::Lease;
use crate::ingest::refusal::{Reason, Refusal};

/// Firehose's largest buffer is 64 MiB. This leaves room for base64 on top of that.
pub const BODY_BYTES_MAX: usize = 88 << 20;
const RECORDS_MAX: usize = 10_000;

#[derive(Deserialize)]
struct Request<'a> {
    #[serde(borrow)]
    records: AtMost<Item<'a>, RECORDS_MAX>,
}

#[derive(Deserialize)]
struct Item<'a> {
    #[serde(borrow, default)]
    data: Cow<'a, str>,
}

#[derive(Clone, Debug)]
pub struct Delivery {
    request_id: String,
}

pub fn parse(body: &[u8], lease: &mut Lease) -> Result<Parsed, Refusal> {
    let request: Request = parse_json(body)?;
    let items = request.records.0.iter().enumerate();
    let entries = items.map(|(index, item)| decode(index, None, &item.data, lease));
    Ok(Parsed {
        entries: entries.collect::<Result<_, _>>()?,
        is_dry_run: false,
    })
}

impl Delivery {
    pub fn new(request_id: &str) -> Delivery {
        Delivery {
            request_id: request_id.to_owned(),
        }
    }

    pub fn answer(&self, records: Result<usize, Refusal>, now_ms: i64) -> Response {
        let mut body = json!({"requestId": self.request_id, "timestamp": now_ms});
        let Err(refusal) = records else {
            return Json(body).into_response();
        };
        let status = match refusal.reason {
            // After 413, Firehose drops the batch without a copy in its error bucket.
            Reason::TooLarge => StatusCode::BAD_REQUEST,
            reason => reason.status(),
        };
        body["errorMessage"] = refusal.message.into();
        (status, Json(body)).into_response()
    }
}
