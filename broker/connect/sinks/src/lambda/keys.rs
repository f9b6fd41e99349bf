//! Keys of the Lambda sink.

use ottla_connect::config::{Check, Definition, Kind};
use ottla_connect_sdk::sinks::context::{NULL, REQUIRED, key, text};

use super::function::{Function, check_region};
use crate::aws_access;

const OTHER_EVENT: &str = "the function gets Amazon MSK's event, not that of Confluent's connector; for that, set connector.class=io.confluent.connect.aws.lambda.AwsLambdaSinkConnector";

/// Those of both classes.
pub const COMMON: &[Definition] = &[
    key("aws.lambda.function.name", Kind::String, REQUIRED, "Name or ARN of the function, optionally followed by a colon and a version or alias.")
        .check(Check::By(function_name)),
    key("aws.lambda.region", Kind::String, NULL, "Region of the function; that of its ARN, or else the worker's, if not set.")
        .check(Check::By(check_region)),
    key("aws.lambda.endpoint", Kind::String, NULL, "Address of Lambda; Amazon's if not set."),
    key("aws.lambda.proxy.url", Kind::String, NULL, "HTTP proxy for Lambda, as http://host:port; the worker's if not set."),
    key("aws.lambda.proxy.user", Kind::String, NULL, "Proxy user name."),
    key("aws.lambda.proxy.password", Kind::Password, NULL, "Proxy password."),
    key("aws.lambda.socket.timeout", Kind::Int, text("930000"), "Milliseconds to wait for a response. Keep it above the function's timeout, or a retry can overlap a running invocation.")
        .check(Check::Between(1000, 3_600_000)),
    key("ottla.lambda.record.retries", Kind::Int, text("3"), "With errors.tolerance=all, the number of retries of a single record that the function fails on, before it is skipped.")
        .check(Check::Between(0, 10_000)),
    key("ottla.max.consecutive.rejections", Kind::Int, text("10"), "When the function has failed on this many records in a row, the task skips no more and keeps retrying; 0 for no limit.")
        .check(Check::Between(0, 10_000)),
    key("max.retries", Kind::Int, text("2147483647"), "Number of retries without a successful invocation before the task fails.")
        .check(Check::AtLeast(0)),
    key("retry.backoff.ms", Kind::Int, text("500"), "Initial retry backoff; it doubles, up to 10 s.")
        .check(Check::Between(1, 86_400_000)),
];

const MSK: &[Definition] = &[
    key(
        "aws.lambda.invocation.type",
        Kind::String,
        text("sync"),
        "How the function is invoked.",
    )
    .only(
        &["sync"],
        "asynchronous invocations keep no order and report no errors",
    ),
    key(
        "aws.lambda.batch.size",
        Kind::Int,
        text("100"),
        "Maximum number of records in an event.",
    )
    .check(Check::Between(1, 10_000)),
    key(
        "ottla.lambda.event.source.arn",
        Kind::String,
        NULL,
        "The event's eventSourceArn; a placeholder in the form of an MSK cluster's ARN if not set.",
    )
    .check(Check::NonEmpty),
    key(
        "behavior.on.error",
        Kind::String,
        NULL,
        "What a function error does.",
    )
    .without_effect("errors.tolerance decides"),
    key(
        "record.converter.class",
        Kind::String,
        NULL,
        "Event format of Confluent's connector.",
    )
    .refused(OTHER_EVENT),
    // Confluent Cloud's class name, LambdaSink, is also this sink's short name.
    key(
        "input.data.format",
        Kind::String,
        NULL,
        "Record format of Confluent Cloud's connector.",
    )
    .refused(OTHER_EVENT),
];

pub fn tables() -> Vec<&'static [Definition]> {
    vec![COMMON, MSK, aws_access::KEYS]
}

fn function_name(value: &str) -> Result<(), String> {
    Function::parse(value).map(|_| ())
}
