//! Verifies AWS [Signature Version 4] in an `Authorization` header.
//!
//! [Signature Version 4]: https://docs.aws.amazon.com/IAM/latest/UserGuide/reference_sigv-create-signed-request.html

use axum::http::request::Parts;
use hmac::{Hmac, KeyInit, Mac};
use ottla_connect::time::{Zone, iso_timestamp, parse_iso};
use ottla_security::sasl::secrets_equal;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use sha2::{Digest, Sha256};

use super::body::header_text;
use super::refusal::{Reason, Refusal};

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
const SKEW_MAX_MS: i64 = 15 * 60_000;
/// Without these, a signature could be used for another host, time or operation.
const REQUIRED_HEADERS: [&str; 3] = ["host", "x-amz-date", "x-amz-target"];
/// HTTP/2's name for `Host`. The SDK for JavaScript signs the host under this name.
const AUTHORITY: &str = ":authority";
const ENCODED_IN_PATH: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'/')
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~');

/// A signature of which everything is checked that does not depend on the body.
pub struct Signature {
    /// The canonical request, up to the hash of the body.
    canonical: Sha256,
    /// The string to sign, up to the hash of the canonical request.
    prefix: String,
    signing_key: Vec<u8>,
    given: String,
}

fn hmac(key: &[u8], text: &str) -> Vec<u8> {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes keys of any length");
    mac.update(text.as_bytes());
    mac.finalize().into_bytes().to_vec()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Milliseconds since 1970 of `20260131T235959Z`.
fn parse_date(date: &str) -> Option<i64> {
    if date.len() != 16 || !date.is_ascii() || !date.ends_with('Z') {
        return None;
    }
    let (year, month, day_and_hour) = (&date[..4], &date[4..6], &date[6..11]);
    let (minute, second) = (&date[11..13], &date[13..]);
    let iso = format!("{year}-{month}-{day_and_hour}:{minute}:{second}");
    parse_iso(&iso, Zone::UTC)
}

impl Signature {
    /// `key` is the ID and secret of the only access key that is accepted. Any region is.
    pub fn read(
        request: &Parts,
        service: &str,
        key: &Option<(String, String)>,
        now_ms: i64,
    ) -> Result<Signature, Refusal> {
        let bad = |message: &str| Reason::BadSignature.because(message);
        let fields = header_text(&request.headers, "authorization");
        let fields = fields.and_then(|value| value.strip_prefix(ALGORITHM));
        let field = |name: &str| {
            let mut fields = fields?.split(',');
            fields.find_map(|field| field.trim().strip_prefix(name))
        };
        let credential = field("Credential=").and_then(|value| value.split_once('/'));
        let (Some((id, scope)), Some(signed), Some(given)) =
            (credential, field("SignedHeaders="), field("Signature="))
        else {
            let message = "the request has no AWS Signature Version 4 in its Authorization header";
            return Err(Reason::Unauthenticated.because(message));
        };
        let is_known =
            |(known, _): &&(String, String)| secrets_equal(known.as_bytes(), id.as_bytes());
        let Some((_, secret)) = key.as_ref().filter(is_known) else {
            let message = "the access key ID is not the connector's http.auth.aws.access.key.id";
            return Err(Reason::Unauthenticated.because(message));
        };
        let date = header_text(&request.headers, "x-amz-date").unwrap_or_default();
        let signed_ms = parse_date(date).ok_or_else(|| bad("X-Amz-Date is missing or invalid"))?;
        if (signed_ms - now_ms).abs() > SKEW_MAX_MS {
            // SDKs recognise these words, and correct their clocks from the answer's Date header.
            let what = if signed_ms < now_ms {
                "expired"
            } else {
                "not yet current"
            };
            return Err(bad(&format!(
                "Signature {what}: {date} is more than 15 minutes from the worker's time, {}",
                iso_timestamp(now_ms)
            )));
        }
        let steps: Vec<&str> = scope.split('/').collect();
        if !matches!(steps[..], [day, _, named, "aws4_request"] if day == &date[..8] && named == service)
        {
            return Err(bad(&format!(
                "the credential's scope must be {}/REGION/{service}/aws4_request",
                &date[..8]
            )));
        }
        let is_signed = |name: &str| {
            let mut all = signed.split(';');
            all.any(|signed| signed == name || (signed, name) == (AUTHORITY, "host"))
        };
        if let Some(name) = REQUIRED_HEADERS.iter().find(|name| !is_signed(name)) {
            return Err(bad(&format!("the header {name} must be signed")));
        }
        // Otherwise a long list could have one long header hashed again and again.
        if !signed.split(';').is_sorted_by(|a, b| a < b) {
            return Err(bad("SignedHeaders must be sorted, without duplicates"));
        }
        let root = format!("AWS4{secret}").into_bytes();
        Ok(Signature {
            canonical: canonical(request, signed),
            prefix: format!("{ALGORITHM}\n{date}\n{scope}\n"),
            signing_key: steps.iter().fold(root, |key, step| hmac(&key, step)),
            given: given.to_owned(),
        })
    }

    pub fn verify(&self, body: &[u8]) -> Result<(), Refusal> {
        let canonical = self
            .canonical
            .clone()
            .chain_update(hex(&Sha256::digest(body)));
        let to_sign = format!("{}{}", self.prefix, hex(&canonical.finalize()));
        let expected = hex(&hmac(&self.signing_key, &to_sign));
        if secrets_equal(expected.as_bytes(), self.given.as_bytes()) {
            return Ok(());
        }
        Err(Reason::BadSignature.because(
            "the signature does not match: check the secret access key, and that no proxy changes the Host header or \
             the path",
        ))
    }
}

fn canonical(request: &Parts, signed: &str) -> Sha256 {
    // Every service but S3 encodes the path a second time.
    let path = utf8_percent_encode(request.uri.path(), ENCODED_IN_PATH);
    let query = request.uri.query().unwrap_or_default().split('&');
    let query = query.filter(|pair| !pair.is_empty());
    let mut query: Vec<_> = query
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")))
        .collect();
    query.sort_unstable();
    let query: Vec<_> = query
        .iter()
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    let mut hash = Sha256::new();
    hash.update(format!("{}\n{path}\n{}\n", request.method, query.join("&")));
    for name in signed.split(';') {
        let header = if name == AUTHORITY { "host" } else { name };
        if header == "host"
            && !request.headers.contains_key(header)
            && let Some(authority) = request.uri.authority()
        {
            hash.update(format!("{name}:{authority}\n"));
            continue;
        }
        let values = request.headers.get_all(header).into_iter().map(|value| {
            let value = String::from_utf8_lossy(value.as_bytes());
            value.split_ascii_whitespace().collect::<Vec<_>>().join(" ")
        });
        hash.update(format!("{name}:{}\n", values.collect::<Vec<_>>().join(",")));
    }
    hash.chain_update(format!("\n{signed}\n"))
}

#[cfg(test)]
mod tests {
    use axum::http::Request;

    use super::*;

    /// The target, the headers and the body of a request that botocore has signed with the key `id` and `secret`.
    const REQUEST: &str = "/ingest/a%20b?z=1&a=2\n\
        host: 127.0.0.1:8084\n\
        x-amz-date: 20260131T235959Z\n\
        x-amz-meta: a   b\n\
        x-amz-target: Kinesis_20131202.PutRecord\n\
        authorization: AWS4-HMAC-SHA256 Credential=id/20260131/eu-west-1/kinesis/aws4_request, \
        SignedHeaders=host;x-amz-date;x-amz-meta;x-amz-target, \
        Signature=dc3e9e2fd0bd800cd182a81cb405e4571c4382f1fa4e057342e210135a371626\n\n\
        {\"StreamName\":\"t\"}";
    const SIGNED_MS: i64 = 1_769_903_999_000;

    fn check(request: &str, secret: &str, now_ms: i64) -> Result<(), Refusal> {
        let (head, body) = request.split_once("\n\n").unwrap();
        let mut lines = head.lines();
        let mut builder = Request::post(lines.next().unwrap());
        for line in lines {
            let (name, value) = line.split_once(": ").unwrap();
            builder = builder.header(name, value);
        }
        let (parts, ()) = builder.body(()).unwrap().into_parts();
        let key = Some(("id".to_owned(), secret.to_owned()));
        Signature::read(&parts, "kinesis", &key, now_ms)?.verify(body.as_bytes())
    }

    #[test]
    fn an_sdks_signature_is_valid_for_fifteen_minutes_in_both_directions() {
        let http2 = format!("http://127.0.0.1:8084{REQUEST}").replace("host: 127.0.0.1:8084\n", "");
        for skew_ms in [0, 900_000, -900_000] {
            assert_eq!(check(REQUEST, "secret", SIGNED_MS + skew_ms), Ok(()));
            assert_eq!(check(&http2, "secret", SIGNED_MS + skew_ms), Ok(()));
        }
        for (skew_ms, words) in [
            (900_001, "Signature expired"),
            (-900_001, "Signature not yet current"),
        ] {
            let refusal = check(REQUEST, "secret", SIGNED_MS + skew_ms).unwrap_err();
            assert!(refusal.message.starts_with(words), "{refusal:?}");
        }
    }

    #[test]
    fn a_signature_covers_the_whole_request() {
        for (signed, sent, cause) in [
            ("\"t\"", "\"u\"", "does not match"),
            ("PutRecord", "PutRecords", "does not match"),
            ("a%20b", "other", "does not match"),
            ("z=1", "z=2", "does not match"),
            (":8084", ":8085", "does not match"),
            ("235959Z", "235958Z", "does not match"),
            ("/kinesis/", "/firehose/", "scope must be"),
            ("/20260131/", "/20260130/", "scope must be"),
            (";x-amz-target,", ",", "x-amz-target must be signed"),
            ("=host;", "=", "host must be signed"),
            ("=host;", "=host;host;", "without duplicates"),
            ("=id/", "=other/", "access key ID is not"),
            ("authorization:", "other:", "has no AWS Signature"),
        ] {
            let refusal = check(&REQUEST.replace(signed, sent), "secret", SIGNED_MS).unwrap_err();
            assert!(refusal.message.contains(cause), "{sent}: {refusal:?}");
        }
        let refusal = check(REQUEST, "other", SIGNED_MS).unwrap_err();
        assert_eq!(refusal.reason, Reason::BadSignature);
    }
}
