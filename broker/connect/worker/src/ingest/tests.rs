//! The parsers and limits, without sockets. tests/tests/ingest has the tests with real clients.

use std::io::Write;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, HeaderName, Request};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use futures_util::{StreamExt, stream};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::{Value, json};

use super::body;
use super::memory::Budget;
use super::protocol::Protocol;
use super::records::{Format, Record};
use super::refusal::{Reason, Refusal};
use super::sigv4::Signature;
use super::writer::{Position, Written};

const DELIVERY: (&str, &str) = ("x-amz-firehose-request-id", "id");
const PUT_RECORD: (&str, &str) = ("x-amz-target", "Kinesis_20131202.PutRecord");
const PUT_RECORDS: (&str, &str) = ("x-amz-target", "Kinesis_20131202.PutRecords");
const PUT_BATCH: (&str, &str) = ("x-amz-target", "Firehose_20150804.PutRecordBatch");
const CBOR_ONE: (&str, &str) = ("x-amz-target", "Kinesis_20131202.PutRecord cbor");
const CBOR_RECORDS: (&str, &str) = ("x-amz-target", "Kinesis_20131202.PutRecords cbor");
/// Maps and arrays without a length, as the SDKs for Java write them; data in chunks; a null and an unknown field.
const CBOR: &[u8] = b"\xbf\x67Records\x9f\xbf\x64Data\x5f\x41\xff\x42\x00z\xff\x6cPartitionKey\x62\xc3\xa9\xff\
    \xa3\x64Data\x40\x61?\xc1\x81\xa1\x01\x02\x6cPartitionKey\x61k\xff\x69StreamARN\xf6\x6aStreamName\x61t\xff";
const LINES: (&str, &str) = ("content-type", "application/x-ndjson");

/// A target that ends with ` cbor` also selects that encoding.
fn protocol((name, value): (&'static str, &str)) -> Protocol {
    let (value, encoding) = value.split_once(' ').unwrap_or((value, "json"));
    let content_type = format!("application/x-amz-{encoding}-1.1");
    let headers = [("content-type", content_type.as_str()), (name, value)];
    let headers =
        headers.map(|(name, value)| (HeaderName::from_static(name), value.parse().unwrap()));
    Protocol::of(&HeaderMap::from_iter(headers))
}

fn format(is_cloudwatch: bool, key_field: Option<&str>) -> Format {
    Format {
        is_cloudwatch,
        key_field: key_field.map(str::to_owned),
        record_bytes: 1 << 20,
    }
}

/// All records of a request, within 32 MiB of memory.
fn records(
    header: (&'static str, &str),
    format: &Format,
    body: &[u8],
) -> Result<Vec<Record>, Refusal> {
    let mut lease = Budget::new(32 << 20).lease();
    lease.grow(body.len())?;
    let entries = protocol(header)
        .parse(Bytes::copy_from_slice(body), "t", &mut lease)?
        .entries;
    let (mut window, mut all) = (format.check(&entries, &mut lease)?, Vec::new());
    loop {
        all.append(&mut window.records);
        lease.shrink(window.leased);
        if window.end == entries.len() {
            return Ok(all);
        }
        window = format.window(&entries, window.end, &mut lease)?;
    }
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

fn payload(group: &str, events: usize) -> Vec<u8> {
    let event =
        json!({"id": "1", "timestamp": 5, "message": "a \"b\"", "extractedFields": {"a": "b"}});
    let payload = json!({"messageType": "DATA_MESSAGE", "logGroup": group, "logStream": "s", "logEvents": vec![event; events]});
    payload.to_string().into_bytes()
}

fn delivery(data: &[Vec<u8>]) -> Vec<u8> {
    let records: Vec<_> = data
        .iter()
        .map(|data| json!({"data": STANDARD.encode(data)}))
        .collect();
    json!({"requestId": "id", "records": records})
        .to_string()
        .into_bytes()
}

#[test]
fn lines_lose_only_their_byte_order_marks_and_line_ends() {
    let body = "\u{feff}{\"a\": 1.10}\r\n\r\n \n\u{feff}{}\n{\"b\":\"\u{2028}\"}";
    let all = records(LINES, &format(false, None), body.as_bytes()).unwrap();
    let values = Vec::from_iter(all.into_iter().map(|record| record.value));
    assert_eq!(values, ["{\"a\": 1.10}", "{}", "{\"b\":\"\u{2028}\"}"]);
}

#[test]
fn one_bad_line_refuses_the_request_and_is_named() {
    let compressed = gzip(b"{}");
    for (body, why) in [
        (
            &b"{}\n\n{\"a\":}"[..],
            "line 3: invalid JSON: expected value at column 6.",
        ),
        (b"{}\n[{}]", "line 2: not a JSON object"),
        (b"{}{}", "line 1: invalid JSON: trailing characters"),
        (b"{\n\"a\":1}", "line 1: invalid JSON"),
        (b"{\"a\":\"\xe9\"}", "line 1: invalid UTF-8 at column 7"),
        (b"\xff\xfe{\0}\0", "the body is UTF-16"),
        (&compressed[..], "the body is gzip"),
    ] {
        let refusal = records(LINES, &format(false, None), body).unwrap_err();
        assert_eq!(refusal.reason, Reason::Invalid);
        assert!(refusal.message.starts_with(why), "{why}: {refusal:?}");
    }
}

#[test]
fn the_partition_key_is_the_key_unless_a_field_is() {
    let data = r#"{"card":"c"}"#;
    let item = json!({"Data": STANDARD.encode(data), "PartitionKey": "k"});
    let one = json!({"StreamName": "t", "Data": STANDARD.encode(data), "PartitionKey": "k"});
    let by_arn = json!({"StreamARN": "arn:aws:kinesis:r:1:stream/t", "Records": [item]});
    let firehose = json!({"DeliveryStreamName": "t", "Record": item});
    let put_firehose = ("x-amz-target", "Firehose_20150804.PutRecord");
    for (header, body, field, key) in [
        (PUT_RECORD, &one, None, Some("k")),
        (PUT_RECORD, &one, Some("card"), Some("c")),
        (PUT_RECORDS, &by_arn, None, Some("k")),
        (put_firehose, &firehose, None, None),
    ] {
        let all = records(header, &format(false, field), body.to_string().as_bytes()).unwrap();
        let found = Vec::from_iter(all.into_iter().map(|record| (record.key, record.value)));
        assert_eq!(found, [(key.map(Bytes::from), Bytes::from(data))], "{body}");
    }
}

#[test]
fn a_put_is_refused_whole_for_another_stream_or_one_bad_record() {
    let valid = r#"{"StreamName":"t","Records":[{"Data":"","PartitionKey":"a"},{"Data":"eA==","PartitionKey":"b"}]}"#;
    let read = |from: &str, to: &str| {
        let body = valid.replace(from, to);
        records(PUT_RECORDS, &format(false, None), body.as_bytes())
    };
    let key = |length: usize| format!("\"{}\"", "é".repeat(length));
    assert_eq!(read("\"b\"", &key(256)).unwrap().len(), 2);
    let (empty, long) = (key(0), key(257));
    for (from, to, why) in [
        (r#""t""#, r#""u""#, "and not u"),
        (r#""t""#, r#""t","StreamARN":"stream/u""#, "and not u"),
        ("StreamName", "Stream", "names no stream"),
        ("Records", "records", "has no record"),
        (r#""b""#, empty.as_str(), "records[1]: PartitionKey"),
        (r#""b""#, long.as_str(), "records[1]: PartitionKey"),
        ("eA==", "{}", "records[1]: the data is not base64"),
        ("eA==", "84mawg==", "records[1]: aggregated records"),
    ] {
        let refusal = read(from, to).unwrap_err();
        assert!(refusal.message.contains(why), "{why}: {refusal:?}");
    }
}

/// Firehose drops a batch after status 413, and the SDKs retry only status 503.
#[test]
fn each_protocol_tells_its_callers_whether_to_retry() {
    for (reason, statuses, code) in [
        (Reason::Invalid, [400, 400, 400], "InvalidArgument"),
        (Reason::TooLarge, [413, 400, 400], "InvalidArgument"),
        (Reason::NotFound, [404, 404, 400], "ResourceNotFound"),
        (
            Reason::Unauthenticated,
            [401, 401, 400],
            "UnrecognizedClient",
        ),
        (Reason::BadSignature, [401, 401, 400], "InvalidSignature"),
        (Reason::TooSlow, [408, 408, 503], "ServiceUnavailable"),
        (Reason::Unavailable, [503, 503, 503], "ServiceUnavailable"),
    ] {
        let answers = [LINES, DELIVERY, PUT_BATCH]
            .map(|header| protocol(header).answer(Err(reason.because("why")), 0));
        let found = answers.each_ref().map(|answer| answer.status().as_u16());
        assert_eq!(found, statuses, "{reason:?}");
        let named = answers[2].headers()["x-amzn-errortype"].to_str().unwrap();
        assert_eq!(named, format!("{code}Exception"));
    }
}

#[test]
fn a_key_is_a_fields_text() {
    for (line, field, expected) in [
        (r#"{"card":"a\u00e9"}"#, "card", Ok("aé")),
        (
            r#"{"c\u0061rd": 4111111111111111111111}"#,
            "card",
            Ok("4111111111111111111111"),
        ),
        (
            r#"{"a":1,"ab":2,"b":{"a":{"c":true}}}"#,
            "b.a.c",
            Ok("true"),
        ),
        (r#"{"a":5,"a.b":1.50}"#, "a.b", Ok("1.50")),
        (r#"{"cards":1}"#, "card", Err("it is missing")),
        (r#"{"card":null}"#, "card", Err("it is null")),
        (r#"{"card":[1]}"#, "card", Err("an array")),
    ] {
        match (
            records(LINES, &format(false, Some(field)), line.as_bytes()),
            expected,
        ) {
            (Ok(records), Ok(key)) => assert_eq!(records[0].key.as_deref(), Some(key.as_bytes())),
            (Err(refusal), Err(why)) => assert!(refusal.message.ends_with(why), "{refusal:?}"),
            (found, _) => panic!("{line}: {found:?}"),
        }
    }
}

#[test]
fn logs_can_expand_beyond_the_memory() {
    let data = vec![gzip(&payload(&"g".repeat(500), 1000)); 40];
    let all = records(DELIVERY, &format(true, None), &delivery(&data)).unwrap();
    assert_eq!(all.len(), 40_000);
    assert!(all.iter().map(Record::size).sum::<usize>() > 32 << 20);
    assert!(
        all.iter()
            .enumerate()
            .all(|(i, record)| record.entry == i / 1000)
    );
}

#[test]
fn a_message_cut_inside_a_character_stays_readable() {
    for (sent, expected) in [
        (r"cut \ud83d", "cut \u{fffd}"),
        (r"\uDE00\uD83D\uD83D\uDE00\n", "\u{fffd}\u{fffd}\u{1f600}\n"),
        (r"\\ud83d\u00e9\\", r"\ud83dé\"),
    ] {
        let text = String::from_utf8(payload("g", 1)).unwrap();
        let data = text.replace(r#"a \"b\""#, sent).into_bytes();
        let all = records(DELIVERY, &format(true, None), &delivery(&[data])).unwrap();
        let event: Value = serde_json::from_slice(&all[0].value).unwrap();
        assert_eq!(event["message"], expected);
    }
}

#[test]
fn limits_name_their_cause() {
    let (raw, logs) = (format(false, None), format(true, None));
    let kinesis = |count: usize| {
        let body = json!({"StreamName": "t", "Records": vec![json!({"Data": "", "PartitionKey": "k"}); count]});
        body.to_string().into_bytes()
    };
    assert_eq!(
        records(PUT_RECORDS, &raw, &kinesis(500)).unwrap().len(),
        500
    );
    let bomb = gzip(&[b' '; 1 << 20]).repeat(17);
    let twice = gzip(&gzip(&payload("g", 1)));
    let long_names = gzip(&payload(&"g".repeat(400_000), 100));
    for (header, format, body, why) in [
        (PUT_RECORDS, &raw, kinesis(501), "more than 500 records"),
        (
            DELIVERY,
            &raw,
            delivery(&vec![vec![]; 10_001]),
            "more than 10000 records",
        ),
        (
            LINES,
            &raw,
            b"{}\n".repeat(100_001),
            "more than 100000 records",
        ),
        (
            DELIVERY,
            &raw,
            delivery(&[vec![], vec![0; (1 << 20) + 1]]),
            "records[1]: the record has 1048577 bytes",
        ),
        (
            DELIVERY,
            &logs,
            delivery(&[bomb]),
            "records[0]: the gzip data expands to more than",
        ),
        (
            DELIVERY,
            &logs,
            delivery(&[twice]),
            "not a CloudWatch Logs subscription payload",
        ),
        (
            DELIVERY,
            &logs,
            delivery(&[long_names]),
            "ottla.ingest.memory.bytes",
        ),
    ] {
        let refusal = records(header, format, &body).map(drop).unwrap_err();
        assert!(refusal.message.contains(why), "{why}: {refusal:?}");
    }
}

#[test]
fn cbor_carries_binary_data() {
    let read = |header, body: &[u8]| {
        let found = records(header, &format(false, None), body).map_err(|refusal| refusal.message);
        found.map(|all| Vec::from_iter(all.into_iter().map(|r| (r.key.unwrap(), r.value))))
    };
    let pair = |key: &'static str, value| (Bytes::from(key), Bytes::from_static(value));
    let expected = vec![pair("é", b"\xff\x00z"), pair("k", b"")];
    assert_eq!(read(CBOR_RECORDS, CBOR), Ok(expected));
    let one = b"\xa3\x6aStreamName\x61t\x6cPartitionKey\x61k\x64Data\x41x";
    assert_eq!(read(CBOR_ONE, one), Ok(vec![pair("k", b"x")]));
    let many = [
        &b"\xa1\x67Records\x9f"[..],
        &b"\xa1\x64Data\x40".repeat(501),
    ]
    .concat();
    for (body, why) in [
        (&many[..], "more than 500 records"),
        (
            &[&b"\xa1\x61?"[..], &[0x9f; 100_000]].concat(),
            "nested too deeply",
        ),
        (&[CBOR, b"\x00"].concat(), "trailing bytes"),
        (&CBOR[..CBOR.len() - 1], "end of input"),
        (
            b"\xa1\x67Records\x9b\xff\xff\xff\xff\xff\xff\xff\xff\xa0",
            "no Data",
        ),
        (one, "has no record"),
    ] {
        let message = read(CBOR_RECORDS, body).unwrap_err();
        assert!(message.contains(why), "{why}: {message}");
    }
}

#[test]
fn memory_is_shared_and_returned() {
    let whole = Budget::new(100);
    let share = whole.share(50);
    let (mut first, mut second, mut third) = (share.lease(), share.lease(), whole.lease());
    first.grow(40).unwrap();
    assert_eq!(second.grow(20).unwrap_err().reason, Reason::Unavailable);
    assert_eq!(first.grow(20).unwrap_err().reason, Reason::TooLarge);
    first.leave_share();
    third.grow(50).unwrap();
    assert_eq!(second.grow(20).unwrap_err().reason, Reason::Unavailable);
    drop(third);
    second.grow(50).unwrap();
    assert_eq!((whole.used(), share.used()), (90, 50));
    drop((first, second));
    assert_eq!((whole.used(), share.used()), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_body_must_keep_arriving() {
    let read = async |chunk: usize, seconds: usize| {
        let chunks = stream::repeat(chunk)
            .take(seconds)
            .then(|chunk| async move {
                tokio::time::sleep(Duration::from_secs(1)).await;
                Ok::<_, std::io::Error>(vec![0; chunk])
            });
        let mut stream = Body::from_stream(chunks).into_data_stream();
        let body = body::read(&mut stream, 16 << 20, &mut Budget::new(32 << 20).lease()).await;
        body.map(|body| body.len())
            .map_err(|refusal| refusal.reason)
    };
    assert_eq!(read(100, 15).await, Err(Reason::TooSlow));
    assert_eq!(read(70_000, 100).await, Ok(7_000_000));
    assert_eq!(read(70_000, 200).await, Err(Reason::TooSlow));
    assert_eq!(read(1 << 20, 17).await, Err(Reason::TooLarge));
}

#[tokio::test]
async fn failed_records_are_listed_unless_all_failed() {
    let answer = async |header, entries| {
        let written = Written {
            entries,
            records: 0,
            bytes: 0,
        };
        let response = protocol(header).answer(Ok(written), 0);
        let status = response.status().as_u16();
        let body = axum::body::to_bytes(response.into_body(), 1 << 20)
            .await
            .unwrap();
        (status, serde_json::from_slice::<Value>(&body).unwrap())
    };
    let (good, bad) = (
        Ok(Position {
            partition: 2,
            offset: 7,
        }),
        Err(Reason::Unavailable.because("down")),
    );
    let results = json!([{"RecordId": "2-7"}, {"ErrorCode": "ServiceUnavailableException", "ErrorMessage": "down"}]);
    let expected = json!({"FailedPutCount": 1, "RequestResponses": results, "Encrypted": false});
    assert_eq!(
        answer(PUT_BATCH, vec![good.clone(), bad.clone()]).await,
        (200, expected)
    );
    let large = Err(Reason::TooLarge.because("large"));
    let (_, body) = answer(PUT_RECORDS, vec![good.clone(), bad.clone(), large]).await;
    assert_eq!(body["Records"][1]["ErrorCode"], "InternalFailure");
    assert_eq!(body["Records"][2]["ErrorCode"], "InvalidArgumentException");
    assert_eq!(
        answer(PUT_RECORDS, vec![bad.clone(), bad.clone()]).await.0,
        503
    );
    assert_eq!(
        answer(DELIVERY, vec![good.clone(), bad.clone()]).await.0,
        503
    );
    assert_eq!(answer(LINES, vec![good, bad]).await.0, 503);
}

/// Valid input with a few bytes replaced, and possibly cut short.
fn mutated(valid: Vec<u8>) -> impl Strategy<Value = Vec<u8>> {
    let changes = prop::collection::vec((0..valid.len(), any::<u8>()), 0..3);
    (changes, 0..valid.len() * 4).prop_map(move |(changes, end)| {
        let mut bytes = valid.clone();
        changes.into_iter().for_each(|(at, byte)| bytes[at] = byte);
        bytes.truncate(end);
        bytes
    })
}

fn bodies() -> impl Strategy<Value = Vec<u8>> {
    let item = json!({"Data": STANDARD.encode(payload("g", 1)), "PartitionKey": "k"});
    prop_oneof![
        prop::collection::vec(any::<u8>(), 0..64),
        mutated(b"\xef\xbb\xbf{\"a\":{\"b\":\"\\u00e9\"}}\r\n\n{\"a.b\":1}".to_vec()),
        mutated(
            json!({"StreamName": "t", "Records": [item]})
                .to_string()
                .into_bytes()
        ),
        mutated(CBOR.to_vec()),
        mutated(delivery(&[gzip(&payload("g", 2))])),
        mutated(payload("g", 2)).prop_map(|payload| delivery(&[gzip(&payload)])),
        mutated(gzip(&payload("g", 2))).prop_map(|data| delivery(&[data])),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(26), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn any_body_is_refused_or_gives_valid_records(body in bodies()) {
        for header in [LINES, DELIVERY, PUT_RECORDS, PUT_BATCH, CBOR_ONE, CBOR_RECORDS, PUT_RECORD] {
            for format in [format(false, None), format(true, None), format(false, Some("a.b"))] {
                for record in records(header, &format, &body).unwrap_or_default() {
                    if format.is_cloudwatch || format.key_field.is_some() {
                        prop_assert!(record.key.is_some());
                    }
                    if format.is_cloudwatch || header == LINES {
                        prop_assert!(serde_json::from_slice::<serde::de::IgnoredAny>(&record.value).is_ok());
                    }
                }
            }
        }
    }

    #[test]
    fn no_header_verifies_without_the_secret(
        authorization in mutated(b"AWS4-HMAC-SHA256 Credential=id/19700101/r/kinesis/aws4_request, \
            SignedHeaders=host;x-amz-date;x-amz-target;z, Signature=00".to_vec()),
        date in mutated(b"19700101T000100Z".to_vec()),
    ) {
        let request = Request::post("/ingest/a?b&a=1").header("authorization", authorization).header("x-amz-date", date);
        if let Ok(request) = request.body(()) {
            let key = Some(("id".to_owned(), "secret".to_owned()));
            let signature = Signature::read(&request.into_parts().0, "kinesis", &key, 0);
            prop_assert!(signature.and_then(|signature| signature.verify(b"body")).is_err());
        }
    }
}
