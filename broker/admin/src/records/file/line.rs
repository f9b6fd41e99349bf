//! A record as one JSON object.

use serde::Serialize;
use serde_json::value::RawValue;

use crate::records::{Decoded, Encoding, Payload};

/// Decoded data is embedded as JSON, with its numbers unchanged. Other data is a string.
#[derive(Serialize)]
#[serde(untagged)]
enum Content {
    Text(String),
    Json(Box<RawValue>),
}

#[derive(Serialize)]
struct Origin {
    encoding: Encoding,
    #[serde(skip_serializing_if = "Option::is_none")]
    schema_id: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

/// Plain text has no origin to report.
fn split(payload: Option<Payload>) -> (Option<Content>, Option<Origin>) {
    let Some(Payload {
        encoding,
        text,
        schema_id,
        error,
        ..
    }) = payload
    else {
        return (None, None);
    };
    let content = match encoding {
        Encoding::Text | Encoding::Base64 => Content::Text(text),
        _ => serde_json::from_str(&text).map_or(Content::Text(text), Content::Json),
    };
    let is_plain = encoding == Encoding::Text && error.is_none();
    (
        Some(content),
        (!is_plain).then_some(Origin {
            encoding,
            schema_id,
            error,
        }),
    )
}

#[derive(Serialize)]
struct Pair {
    key: Option<Content>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_format: Option<Origin>,
    value: Option<Content>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_format: Option<Origin>,
}

impl Pair {
    fn new((key, key_format): (Option<Content>, Option<Origin>), value: Option<Payload>) -> Pair {
        let (value, value_format) = split(value);
        Pair {
            key,
            key_format,
            value,
            value_format,
        }
    }
}

#[derive(Serialize)]
pub struct JsonLine {
    topic: String,
    partition: i32,
    offset: i64,
    timestamp: Option<i64>,
    #[serde(flatten)]
    data: Pair,
    headers: Vec<Pair>,
}

impl JsonLine {
    pub fn of(record: &Decoded) -> JsonLine {
        let view = record.view(usize::MAX);
        let headers = view.headers.into_iter();
        let headers =
            headers.map(|header| Pair::new((Some(Content::Text(header.key)), None), header.value));
        JsonLine {
            topic: view.topic,
            partition: view.partition,
            offset: view.offset,
            timestamp: view.timestamp,
            data: Pair::new(split(view.key), view.value),
            headers: headers.collect(),
        }
    }

    pub(super) fn headers(&self) -> String {
        match self.headers.is_empty() {
            true => String::new(),
            false => serde_json::to_string(&self.headers).expect("it has no maps"),
        }
    }
}
