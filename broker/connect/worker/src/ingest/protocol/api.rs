//! Kinesis PutRecord and PutRecords, and Firehose PutRecord and PutRecordBatch, in JSON or CBOR.

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde_json::{Value, json};

use super::request::Data;
use super::{Parsed, cbor, decode, entry, invalid_request, parse_json};
use crate::ingest::memory::Lease;
use crate::ingest::refusal::{Reason, Refusal};
use crate::ingest::writer::{Position, Written};

/// Kinesis takes 10 MiB in a request, before base64.
pub const BODY_BYTES_MAX: usize = 16 << 20;
const KEY_CHARS_MAX: usize = 256;
/// The start of a record that the Kinesis Producer Library has aggregated.
const KPL_MAGIC: [u8; 4] = [0xf3, 0x89, 0x9a, 0xc2];
const JSON: &str = "application/x-amz-json-1.1";
const CBOR: &str = "application/x-amz-cbor-1.1";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    One,
    Batch,
}

#[derive(Clone, Debug)]
pub struct Call {
    is_firehose: bool,
    /// `None`: not supported.
    operation: Option<Operation>,
    is_cbor: bool,
}

impl Call {
    pub fn new(target: &str, content_type: &str) -> Call {
        Call {
            is_firehose: target.starts_with("Firehose_"),
            operation: match target {
                "Kinesis_20131202.PutRecord" | "Firehose_20150804.PutRecord" => {
                    Some(Operation::One)
                }
                "Kinesis_20131202.PutRecords" | "Firehose_20150804.PutRecordBatch" => {
                    Some(Operation::Batch)
                }
                _ => None,
            },
            is_cbor: content_type.contains("cbor"),
        }
    }

    /// The service's name in a signature.
    pub fn service(&self) -> &'static str {
        if self.is_firehose {
            "firehose"
        } else {
            "kinesis"
        }
    }

    pub fn is_cbor(&self) -> bool {
        self.is_cbor
    }

    pub fn operation(&self) -> Result<Operation, Refusal> {
        self.operation.ok_or_else(|| {
            Reason::UnknownOperation
                .because("only Kinesis PutRecord and PutRecords, and Firehose PutRecord and PutRecordBatch, are supported")
        })
    }

    pub fn parse(&self, body: &[u8], topic: &str, lease: &mut Lease) -> Result<Parsed, Refusal> {
        let (request, own) = match self.is_cbor {
            true => cbor::parse(body).map_err(invalid_request)?,
            false => (parse_json(body)?, None),
        };
        let of_arn = request
            .stream_arn
            .as_ref()
            .and_then(|arn| arn.rsplit('/').next());
        let names = [
            request.stream_name.as_deref(),
            request.delivery_stream_name.as_deref(),
            of_arn,
        ];
        if names.iter().all(Option::is_none) {
            return Err(Reason::Invalid.because("the request names no stream"));
        }
        if let Some(name) = names.iter().flatten().find(|name| **name != topic) {
            return Err(Reason::NotFound.because(format_args!(
                "this connector's stream is {topic}, the name of its topic, and not {name}"
            )));
        }
        let items = match self.operation()? {
            Operation::Batch => request.records.map(|records| records.0).unwrap_or_default(),
            Operation::One if self.is_firehose => request.record.into_iter().collect(),
            Operation::One if self.is_cbor => own.into_iter().collect(),
            Operation::One => vec![parse_json(body)?],
        };
        if items.is_empty() {
            return Err(Reason::Invalid.because("the request has no record"));
        }
        let mut entries = Vec::with_capacity(items.len());
        for (index, item) in items.iter().enumerate() {
            let key = item.partition_key.as_deref().filter(|_| !self.is_firehose);
            let entry = match &item.data {
                Data::Base64(text) => decode(index, key, text, lease)?,
                Data::Binary(data) => entry(index, key, data.len(), lease, || {
                    Ok(Bytes::copy_from_slice(data))
                })?,
            };
            let invalid = |message: &str| Err(Reason::Invalid.because(message).at(entry.place));
            if key.is_some_and(|key| !(1..=KEY_CHARS_MAX).contains(&key.chars().count())) {
                return invalid("PartitionKey must have 1 to 256 characters");
            }
            if entry.data.starts_with(&KPL_MAGIC) {
                return invalid(
                    "aggregated records are not supported: turn off aggregation in the producer (AggregationEnabled=false)",
                );
            }
            entries.push(entry);
        }
        Ok(Parsed {
            entries,
            is_dry_run: request.dry_run == Some(true),
        })
    }

    pub fn answer(&self, written: Result<Written, Refusal>) -> Response {
        let entries = match written {
            Ok(written) => written.entries,
            Err(refusal) => return self.error(&refusal),
        };
        let failures: Vec<&Refusal> = entries
            .iter()
            .filter_map(|entry| entry.as_ref().err())
            .collect();
        // SDKs retry a failed request by themselves, but leave failed records to their caller.
        if let Some(first) = failures.first().filter(|_| failures.len() == entries.len()) {
            let retriable = failures.iter().find(|f| f.reason == Reason::Unavailable);
            return self.error(retriable.unwrap_or(first));
        }
        let results: Vec<Value> = entries.iter().map(|entry| self.result(entry)).collect();
        let mut body = match (self.operation, self.is_firehose) {
            (Some(Operation::Batch), true) => {
                json!({"FailedPutCount": failures.len(), "RequestResponses": results})
            }
            (Some(Operation::Batch), false) => {
                json!({"FailedRecordCount": failures.len(), "Records": results})
            }
            _ => results.into_iter().next().unwrap_or_default(),
        };
        match self.is_firehose {
            true => body["Encrypted"] = false.into(),
            false => body["EncryptionType"] = "NONE".into(),
        }
        self.respond(&body)
    }

    fn respond(&self, body: &Value) -> Response {
        let (content_type, body) = match self.is_cbor {
            true => (CBOR, cbor::encode(body)),
            false => (JSON, body.to_string().into_bytes()),
        };
        let headers = [
            ("content-type", content_type.to_owned()),
            (
                "x-amzn-requestid",
                format!("{:032x}", rand::random::<u128>()),
            ),
        ];
        (headers, body).into_response()
    }

    fn result(&self, entry: &Result<Position, Refusal>) -> Value {
        match entry {
            Ok(Position { partition, offset }) if self.is_firehose => {
                json!({"RecordId": format!("{partition}-{offset}")})
            }
            Ok(Position { partition, offset }) => {
                json!({"ShardId": format!("shardId-{partition:012}"), "SequenceNumber": offset.to_string()})
            }
            Err(refusal) => {
                let code = match refusal.reason {
                    Reason::Unavailable if !self.is_firehose => "InternalFailure",
                    reason => self.code(reason).1,
                };
                json!({"ErrorCode": code, "ErrorMessage": refusal.message})
            }
        }
    }

    /// SDKs retry status 503, and none of the codes that have status 400.
    fn code(&self, reason: Reason) -> (StatusCode, &'static str) {
        let (bad, later) = (StatusCode::BAD_REQUEST, StatusCode::SERVICE_UNAVAILABLE);
        match reason {
            Reason::Invalid | Reason::TooLarge => (bad, "InvalidArgumentException"),
            Reason::Unsupported => (bad, "SerializationException"),
            Reason::UnknownOperation => (bad, "UnknownOperationException"),
            Reason::DryRun => (bad, "DryRunOperationException"),
            Reason::NotFound => (bad, "ResourceNotFoundException"),
            Reason::Unauthenticated => (bad, "UnrecognizedClientException"),
            Reason::BadSignature => (bad, "InvalidSignatureException"),
            Reason::Forbidden | Reason::Throttled(_) => (bad, "AccessDeniedException"),
            Reason::TooSlow | Reason::Unavailable if self.is_firehose => {
                (later, "ServiceUnavailableException")
            }
            Reason::TooSlow | Reason::Unavailable => (later, "ServiceUnavailable"),
        }
    }

    fn error(&self, refusal: &Refusal) -> Response {
        let (status, code) = self.code(refusal.reason);
        let response = self.respond(&json!({"__type": code, "message": refusal.message}));
        (status, [("x-amzn-errortype", code)], response).into_response()
    }
}
