//! What Lambda's response says about an invocation.

use std::collections::HashSet;

use ottla_connect_sdk::clients::aws::{is_denial, is_transient};
use ottla_connect_sdk::clients::http::Answer;
use serde::Deserialize;
use serde_json::Value;

use super::event::Item;

const TEXT_CHARS_MAX: usize = 300;
/// Types of function errors that occur before the handler sees an event.
const STARTUP_ERRORS: &[&str] = &[
    "Runtime.HandlerNotFound",
    "Runtime.ImportModuleError",
    "Runtime.InvalidEntrypoint",
    "Runtime.MalformedHandlerName",
    "Runtime.UserCodeSyntaxError",
];

#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    Succeeded,
    /// The function failed, possibly because of a record.
    Failed(Failure),
    /// The event exceeds the endpoint's size limit, or that of asynchronous invocations.
    TooLarge(String),
    /// No record is at fault, and the cause may pass.
    Retry(String),
    /// No invocation can succeed until something else changes.
    Fatal(String),
    /// As `Fatal`, because of the credentials or their permissions.
    Denied(String),
}

#[derive(Debug, PartialEq, Eq)]
pub struct Failure {
    pub kind: String,
    /// It can quote records.
    pub detail: String,
    /// The records in `batchItemFailures`. Empty if the whole event has failed, or an identifier is malformed.
    pub items: HashSet<Item>,
}

impl Failure {
    /// Whether the function has reached one of Lambda's limits, which fewer records may avoid.
    pub fn is_overload(&self) -> bool {
        let limits = [
            "Sandbox.Timedout",
            "Runtime.OutOfMemory",
            "Function.ResponseSizeTooLarge",
        ];
        // Older runtimes report a timeout without a type.
        limits.contains(&self.kind.as_str()) || self.detail.contains("Task timed out after")
    }
}

/// The fields of interest in any response body. The rest of a function's result is not kept in memory.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Body {
    error_type: Value,
    error_message: Value,
    message: Value,
    /// Some of Lambda's errors have this spelling.
    #[serde(rename = "Message")]
    capitalized_message: Value,
    batch_item_failures: Value,
}

pub fn verdict(answer: &Answer, is_async: bool) -> Verdict {
    // serde would fill the fields from an array by position.
    let is_object = answer.body.trim_ascii_start().starts_with(b"{");
    let body = is_object.then(|| serde_json::from_slice::<Body>(&answer.body).ok());
    let body = body.flatten().unwrap_or_default();
    // Lambda has queued an asynchronous invocation.
    if answer.status == 202 && is_async {
        return Verdict::Succeeded;
    }
    if answer.status != 200 {
        return of_rejection(answer, &body);
    }
    if answer.headers.contains_key("x-amz-function-error") {
        let kind = line(body.error_type.as_str().unwrap_or("an unhandled error"));
        let detail = line(body.error_message.as_str().unwrap_or_default());
        return match STARTUP_ERRORS.contains(&kind.as_str()) {
            true => Verdict::Retry(format!("the function does not start: {kind}: {detail}")),
            false => Verdict::Failed(Failure {
                kind,
                detail,
                items: HashSet::new(),
            }),
        };
    }
    match body.batch_item_failures.as_array() {
        Some(items) if !items.is_empty() => Verdict::Failed(Failure {
            kind: "batchItemFailures".into(),
            detail: line(&items[0].to_string()),
            items: items
                .iter()
                .map(item)
                .collect::<Option<_>>()
                .unwrap_or_default(),
        }),
        _ => Verdict::Succeeded,
    }
}

fn item(failure: &Value) -> Option<Item> {
    let identifier = &failure["itemIdentifier"];
    let (topic, partition) = identifier["partition"].as_str()?.rsplit_once('-')?;
    Some(Item {
        topic: topic.to_owned(),
        partition: partition.parse().ok()?,
        offset: identifier["offset"].as_i64()?,
    })
}

fn of_rejection(answer: &Answer, body: &Body) -> Verdict {
    let status = answer.status;
    let code = answer.headers.get("x-amzn-errortype");
    let code = code.and_then(|code| code.to_str().ok()?.split(':').next());
    let code = line(code.unwrap_or_default());
    // The error for a wrong signature goes on to quote the request, with its session token.
    let message = body.message.as_str().or(body.capitalized_message.as_str());
    let message = message.and_then(|text| text.split("The Canonical String").next());
    let message = line(message.unwrap_or_default());
    let mut reason = format!("HTTP {status}");
    for part in [&code, &message]
        .into_iter()
        .filter(|part| !part.is_empty())
    {
        reason = format!("{reason}: {part}");
    }
    // A function that is being created or updated responds with 409.
    if is_transient(status, &code) || status == 409 {
        return Verdict::Retry(reason);
    }
    let fatal = match is_denial(status, &code) {
        true => Verdict::Denied,
        false => Verdict::Fatal,
    };
    let hint = match (status, code.as_str()) {
        (413, _) => return Verdict::TooLarge(reason),
        (_, "ResourceNotFoundException") => {
            "create the function, or correct aws.lambda.function.name or aws.lambda.region"
        }
        (_, "AccessDeniedException") => {
            "the credentials need lambda:InvokeFunction on the function"
        }
        (_, "ExpiredTokenException") => "renew the AWS credentials",
        (_, "InvalidSignatureException") => "check the secret key and the worker's clock",
        (_, "UnrecognizedClientException") => "check the AWS credentials",
        (_, "") => "this is not a Lambda error; check aws.lambda.endpoint",
        _ => return fatal(reason),
    };
    fatal(format!("{reason} ({hint})"))
}

/// The start of the text, on one line.
fn line(text: &str) -> String {
    let start: String = text.trim().chars().take(TEXT_CHARS_MAX).collect();
    start.replace(char::is_control, " ")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use reqwest::header::HeaderMap;

    use super::*;

    const FUNCTION_ERROR: &str = "x-amz-function-error";
    const ERROR_TYPE: &str = "x-amzn-errortype";

    fn of(status: u16, header: (&'static str, &str), body: impl Into<Vec<u8>>) -> Verdict {
        let mut headers = HeaderMap::new();
        headers.insert(header.0, header.1.parse().unwrap());
        let body = body.into().into();
        verdict(
            &Answer {
                status,
                headers,
                body,
            },
            false,
        )
    }

    #[test]
    fn only_the_header_or_reported_items_make_a_result_a_failure() {
        let version = ("x-amz-executed-version", "$LATEST");
        let error = r#"{"errorType":"KeyError","errorMessage":"a\nb"}"#;
        for body in [
            "",
            "null",
            "[1,2,3,[4]]",
            r#"{"batchItemFailures":[]}"#,
            error,
        ] {
            assert_eq!(of(200, version, body), Verdict::Succeeded, "{body}");
        }
        let failed = |kind: &str, detail: &str| {
            Verdict::Failed(Failure {
                kind: kind.into(),
                detail: detail.into(),
                items: HashSet::new(),
            })
        };
        let items = r#"{"message":1,"Message":2,"batchItemFailures":[7]}"#;
        assert_eq!(of(200, version, items), failed("batchItemFailures", "7"));
        let unhandled = (FUNCTION_ERROR, "Unhandled");
        assert_eq!(of(200, unhandled, error), failed("KeyError", "a b"));
        assert_eq!(of(200, unhandled, ""), failed("an unhandled error", ""));
    }

    #[test]
    fn a_signature_error_does_not_quote_the_request() {
        let body =
            r#"{"message":"No match.\n\nThe Canonical String was x-amz-security-token:secret"}"#;
        let found = of(
            403,
            (ERROR_TYPE, "InvalidSignatureException:http://a/"),
            body,
        );
        let expected = "HTTP 403: InvalidSignatureException: No match. (check the secret key and the worker's clock)";
        assert_eq!(found, Verdict::Denied(expected.into()));
    }

    #[test]
    fn a_functions_name_does_not_make_a_failure_a_denial() {
        let body = r#"{"message":"Function not found: accessdenied"}"#;
        let found = of(404, (ERROR_TYPE, "ResourceNotFoundException"), body);
        assert!(matches!(found, Verdict::Fatal(_)), "{found:?}");
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn an_identifier_names_its_record_and_a_malformed_one_fails_the_event(
            topic in "[a-z0-9._-]{1,9}",
            partition in 0..i32::MAX,
            offset in 0..i64::MAX,
            malformed in proptest::option::of("[^-]{0,9}"),
        ) {
            let names = std::iter::once(format!("{topic}-{partition}")).chain(malformed.clone());
            let items = names.map(|name| serde_json::json!({"itemIdentifier": {"partition": name, "offset": offset}}));
            let body = serde_json::json!({"batchItemFailures": Vec::from_iter(items)});
            let Verdict::Failed(failure) = of(200, ("a", "b"), body.to_string()) else {
                panic!("not a failure");
            };
            let expected = malformed.is_none().then_some(Item { topic, partition, offset });
            prop_assert_eq!(Vec::from_iter(failure.items), Vec::from_iter(expected));
        }

        #[test]
        fn an_error_is_never_a_success_and_has_a_short_reason(
            status in prop_oneof![Just(200u16), 100..600u16],
            code in "[ -~]{0,400}",
            field in "message|Message|errorType|errorMessage",
            text in ".{0,2000}",
            arbitrary in any::<Vec<u8>>(),
        ) {
            let header = if status == 200 { FUNCTION_ERROR } else { ERROR_TYPE };
            for body in [serde_json::json!({field: text}).to_string().into_bytes(), arbitrary] {
                let reason = match of(status, (header, &code), body) {
                    Verdict::Succeeded => panic!("a success"),
                    Verdict::Failed(Failure { kind, detail, .. }) => kind + &detail,
                    Verdict::TooLarge(why) | Verdict::Retry(why) | Verdict::Fatal(why) | Verdict::Denied(why) => why,
                };
                prop_assert!(reason.chars().count() < 800 && !reason.contains(char::is_control));
            }
        }
    }
}
