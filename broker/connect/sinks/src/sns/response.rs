//! What SNS's response says about each message of a request.

use ottla_connect_sdk::clients::aws::{element, is_denial, is_transient};
use ottla_connect_sdk::clients::http::Answer;

const REASON_CHARS_MAX: usize = 300;
/// Error codes of a whole request that one of its messages can cause.
const CONTENT_CODES: &[&str] = &[
    "BatchRequestTooLong",
    "InvalidParameter",
    "InvalidParameterValue",
    "ParameterValueInvalid",
    "ValidationError",
    "ValidationException",
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    Published,
    Retry(String),
    /// The message is at fault.
    Rejected(String),
    /// The batch was rejected as a whole, and any of its messages may be at fault.
    SendAlone,
    /// The credentials have expired. Their source may have new ones.
    Expired(String),
    /// No message can be published until something else changes.
    Fatal(String),
    /// As `Fatal`, because of the credentials or their permissions.
    Denied(String),
}

/// One verdict for each message. A single message was sent with Publish, and several with PublishBatch, where an
/// entry's `Id` is its index.
pub fn verdicts(answer: &Answer, messages: usize) -> Vec<Verdict> {
    let body = String::from_utf8_lossy(&answer.body);
    if !answer.is_success() {
        return vec![of_request(answer.status, &body, messages); messages];
    }
    let unconfirmed = "the response does not confirm the message; check sns.endpoint";
    let mut verdicts = vec![Verdict::Retry(unconfirmed.into()); messages];
    if messages == 1 {
        if element(&body, "MessageId").is_some() {
            verdicts[0] = Verdict::Published;
        }
        return verdicts;
    }
    // Failures come last, so an entry that is in both lists is not taken for published.
    for list in ["Successful", "Failed"] {
        for entry in element(&body, list).unwrap_or_default().split("</member>") {
            let index = element(entry, "Id").and_then(|id| id.parse::<usize>().ok());
            if let Some(verdict) = index.and_then(|index| verdicts.get_mut(index)) {
                *verdict = match list {
                    "Successful" => Verdict::Published,
                    _ => of_entry(entry),
                };
            }
        }
    }
    verdicts
}

fn of_request(status: u16, body: &str, messages: usize) -> Verdict {
    let error = Error::read(body);
    let reason = match error.code {
        "" => format!("HTTP {status} without an SNS error; check sns.endpoint"),
        _ => format!("HTTP {status}: {}", error.reason()),
    };
    if let Some(verdict) = error.about_the_connector(status, &reason) {
        return verdict;
    }
    match status == 413 || CONTENT_CODES.contains(&error.code) {
        true if messages > 1 => Verdict::SendAlone,
        true => Verdict::Rejected(reason),
        false => error.fatal(status, reason),
    }
}

fn of_entry(entry: &str) -> Verdict {
    let error = Error::read(entry);
    let reason = error.reason();
    // SNS calls throttling and missing permissions sender faults too.
    let verdict = error.about_the_connector(200, &reason);
    verdict.unwrap_or_else(|| match element(entry, "SenderFault") {
        Some("true") => Verdict::Rejected(reason),
        _ => Verdict::Retry(reason),
    })
}

struct Error<'a> {
    code: &'a str,
    message: &'a str,
}

impl<'a> Error<'a> {
    fn read(xml: &'a str) -> Error<'a> {
        let message = element(xml, "Message").unwrap_or_default();
        // The error for a wrong signature goes on to quote the request, with its session token.
        let message = message.split("The Canonical String").next();
        Error {
            code: element(xml, "Code").unwrap_or_default(),
            message: message.unwrap_or_default().trim_end(),
        }
    }

    fn reason(&self) -> String {
        let text = format!("{}: {}", self.code, self.message);
        let text: String = text.chars().take(REASON_CHARS_MAX).collect();
        let entities = [
            ("&lt;", "<"),
            ("&gt;", ">"),
            ("&quot;", "\""),
            ("&apos;", "'"),
            ("&amp;", "&"),
        ];
        let line = text.replace(char::is_control, " ");
        entities
            .iter()
            .fold(line, |line, (entity, c)| line.replace(entity, c))
    }

    /// The verdict on an error that has nothing to do with a message's content.
    fn about_the_connector(&self, status: u16, reason: &str) -> Option<Verdict> {
        if is_transient(status, self.code) {
            return Some(Verdict::Retry(reason.to_owned()));
        }
        let hint = match self.code {
            "ExpiredToken" | "ExpiredTokenException" => {
                let reason = format!("{reason} (renew the AWS credentials)");
                return Some(Verdict::Expired(reason));
            }
            "NotFound" => "create the topic, or correct sns.topic.arn",
            "InvalidParameter" if self.message.contains("TopicArn") => {
                "check sns.topic.arn, and that the endpoint is in its region"
            }
            "AuthorizationError" | "AccessDenied" | "AccessDeniedException" => {
                "the credentials need sns:Publish on the topic"
            }
            "RequestExpired" => "check the worker's clock",
            "SignatureDoesNotMatch" => "check the secret key and the worker's clock",
            "InvalidClientTokenId" | "InvalidSecurity" | "UnrecognizedClientException" => {
                "check the AWS credentials"
            }
            code if code.starts_with("KMS") => {
                "the topic's KMS key must be enabled, and allow kms:GenerateDataKey* and kms:Decrypt"
            }
            _ => return None,
        };
        Some(self.fatal(status, format!("{reason} ({hint})")))
    }

    fn fatal(&self, status: u16, reason: String) -> Verdict {
        match is_denial(status, self.code) {
            true => Verdict::Denied(reason),
            false => Verdict::Fatal(reason),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    const BATCH: &str = "<PublishBatchResponse><PublishBatchResult><Failed>\
        <member><Code>InternalError</Code><SenderFault>false</SenderFault><Id>1</Id></member>\
        <member><Id>2</Id><Code>InvalidParameter</Code><Message>a &lt;Id&gt;\nb</Message><SenderFault>true</SenderFault></member>\
        <member><Id>3</Id><Code>KMSThrottling</Code><SenderFault>true</SenderFault></member>\
        <member><Id>4</Id><Code>KMSDisabled</Code><SenderFault>true</SenderFault></member>\
        </Failed><Successful><member><MessageId>m</MessageId><Id>0</Id></member>\
        <member><Id>77</Id></member></Successful></PublishBatchResult></PublishBatchResponse>";

    fn of(status: u16, body: impl Into<Vec<u8>>, messages: usize) -> Vec<Verdict> {
        let answer = Answer {
            status,
            headers: Default::default(),
            body: body.into().into(),
        };
        verdicts(&answer, messages)
    }

    fn error(status: u16, code: &str, message: &str, messages: usize) -> String {
        let body = format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>");
        format!("{:?}", of(status, body, messages)[0])
    }

    #[test]
    fn each_entry_has_its_own_verdict() {
        let found = of(200, BATCH, 6);
        assert_eq!(found[0], Verdict::Published);
        let rejected = Verdict::Rejected("InvalidParameter: a <Id> b".into());
        assert_eq!(found[2], rejected);
        assert!(matches!(found[4], Verdict::Fatal(_)));
        // The last one is in neither list.
        for index in [1, 3, 5] {
            assert!(matches!(found[index], Verdict::Retry(_)), "{index}");
        }
        assert!(matches!(of(200, "<html/>", 1)[0], Verdict::Retry(_)));
    }

    #[test]
    fn only_errors_about_content_are_a_records_fault() {
        for (status, code, message, messages, expected) in [
            (400, "InvalidParameter", "Subject", 1, "Rejected"),
            (400, "InvalidParameter", "Subject", 2, "SendAlone"),
            (400, "BatchRequestTooLong", "", 2, "SendAlone"),
            (400, "InvalidParameter", "TopicArn", 1, "Fatal"),
            (400, "Throttling", "Rate exceeded", 2, "Retry"),
            (429, "Throttled", "", 1, "Retry"),
            (500, "InternalError", "", 1, "Retry"),
            (403, "ExpiredToken", "", 1, "Expired"),
            (400, "KMSAccessDenied", "", 1, "Denied"),
            (403, "AuthorizationError", "", 1, "Denied"),
            (403, "", "", 1, "Denied"),
            (404, "NotFound", "topic accessdenied", 1, "Fatal"),
            (400, "Unheard", "", 1, "Fatal"),
            (301, "", "", 1, "Fatal"),
        ] {
            let found = error(status, code, message, messages);
            assert!(found.starts_with(expected), "{code}: {found}");
        }
    }

    #[test]
    fn a_quoted_request_is_left_out() {
        let message = "No match.\n\nThe Canonical String was\nx-amz-security-token:SECRET";
        let found = error(403, "SignatureDoesNotMatch", message, 1);
        assert!(found.contains("No match.") && !found.contains("SECRET"));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn any_response_gives_each_message_a_verdict_with_a_short_reason(
            status in prop_oneof![Just(200u16), Just(400), 100..600u16],
            messages in 1..=10usize,
            (at, removed) in (0..BATCH.len(), 0..40usize),
            noise in prop::collection::vec(any::<u8>(), 0..8),
            arbitrary in any::<Vec<u8>>(),
        ) {
            let mut mutated = BATCH.as_bytes().to_vec();
            mutated.splice(at..BATCH.len().min(at + removed), noise);
            for body in [mutated, arbitrary] {
                let found = of(status, body, messages);
                prop_assert_eq!(found.len(), messages);
                for verdict in found {
                    match verdict {
                        Verdict::Published => prop_assert_eq!(status / 100, 2),
                        Verdict::SendAlone => prop_assert!(messages > 1),
                        Verdict::Retry(why) | Verdict::Rejected(why) | Verdict::Expired(why) | Verdict::Fatal(why)
                        | Verdict::Denied(why) => {
                            prop_assert!(why.chars().count() < 500 && !why.contains(char::is_control));
                        }
                    }
                }
            }
        }
    }
}
