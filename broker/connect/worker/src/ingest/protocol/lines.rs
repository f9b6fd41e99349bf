//! JSON lines: one JSON object per line.

use axum::Json;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use ottla_security::http::error;
use serde::de::IgnoredAny;
use serde_json::json;

use super::Parsed;
use crate::ingest::body::has_gzip_magic;
use crate::ingest::memory::Lease;
use crate::ingest::records::{Entry, Place};
use crate::ingest::refusal::{Reason, Refusal};

pub const BODY_BYTES_MAX: usize = 16 << 20;
const LINES_MAX: usize = 100_000;
const BOM: &[u8] = "\u{feff}".as_bytes();

pub fn parse(body: &Bytes, lease: &mut Lease) -> Result<Parsed, Refusal> {
    if has_gzip_magic(body) {
        let message = "the body is gzip: compress it once, and send Content-Encoding: gzip";
        return Err(Reason::Invalid.because(message));
    }
    if body.starts_with(&[0xff, 0xfe]) || body.starts_with(&[0xfe, 0xff]) {
        return Err(Reason::Invalid.because("the body is UTF-16: send UTF-8"));
    }
    let mut entries = Vec::new();
    for (line, number) in body.split(|byte| *byte == b'\n').zip(1..) {
        // Files that were concatenated have a byte order mark in the middle.
        let line = line.strip_prefix(BOM).unwrap_or(line);
        let object = line.trim_ascii();
        if object.is_empty() {
            continue;
        }
        if entries.len() == LINES_MAX {
            let message = format!("the request has more than {LINES_MAX} records");
            return Err(Reason::TooLarge.because(message));
        }
        let place = Place::Line(number);
        check(line.trim_ascii_end()).map_err(|why| Reason::Invalid.because(why).at(place))?;
        entries.push(Entry {
            place,
            key: None,
            data: body.slice_ref(object),
        });
    }
    lease.grow(entries.len() * size_of::<Entry>())?;
    Ok(Parsed {
        entries,
        is_dry_run: false,
    })
}

fn check(line: &[u8]) -> Result<(), String> {
    const HINT: &str = "Send one JSON object per line";
    let text = std::str::from_utf8(line);
    let text =
        text.map_err(|error| format!("invalid UTF-8 at column {}", error.valid_up_to() + 1))?;
    if !text.trim_start().starts_with('{') {
        return Err(format!("not a JSON object. {HINT}"));
    }
    serde_json::from_str::<IgnoredAny>(text)
        .map(drop)
        .map_err(|error| {
            let error = error.to_string().replace(" at line 1 column", " at column");
            format!("invalid JSON: {error}. {HINT}")
        })
}

pub fn answer(records: Result<usize, Refusal>) -> Response {
    match records {
        Ok(records) => Json(json!({"records": records})).into_response(),
        Err(refusal) => error(refusal.reason.status(), &refusal.message),
    }
}
