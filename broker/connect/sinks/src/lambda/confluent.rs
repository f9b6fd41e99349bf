//! The Lambda sink with the keys and the event of Confluent's connector.

use ottla_connect::config::classes::{Vendor, simple_name};
use ottla_connect::config::{Check, Definition, Kind, Props, Settings};
use ottla_connect::error::ConnectError;
use ottla_connect::sink::SinkTask;
use ottla_connect_sdk::clients::aws::java::{ASSUME_ROLE_PROVIDER, provider_class};
use ottla_connect_sdk::clients::egress_policy::Guard;
use ottla_connect_sdk::clients::subscription::Subscription;
use ottla_connect_sdk::sinks::Descriptor;
use ottla_connect_sdk::sinks::context::{self, NULL, Surroundings, key, text};

use super::event::Envelope;
use super::results::{Results, TOPIC as RESULT_TOPIC};
use super::{invoker, keys, sink};
use crate::aws_access;

const ERROR_TOPIC: &str = "reporter.error.topic.name";
const DEAD_LETTER_TOPIC: &str = "errors.deadletterqueue.topic.name";
const OWN_CLIENTS: &str =
    "results and failed records go to the connector's own cluster, with its own login";

const OWN: &[Definition] = &[
    key("aws.lambda.invocation.type", Kind::String, text("sync"), "With async, Lambda queues each event, and the sink sees neither results nor function errors.")
        .one_of(&["sync", "async"]),
    key("aws.lambda.batch.size", Kind::Int, text("20"), "Maximum number of records in an event.")
        .check(Check::AtLeast(1)),
    key("record.converter.class", Kind::String, text("JsonKeyValueConverter"), "Format of the event.")
        .check(Check::By(record_converter)),
    key("behavior.on.error", Kind::String, text("fail"), "log and ignore set errors.tolerance=all; log also keeps the failed records in the error topic.")
        .one_of(&["fail", "log", "ignore"]),
    key("aws.credentials.provider.class", Kind::String, NULL, "A provider of the AWS SDK, or AwsAssumeRoleCredentialsProvider.")
        .check(Check::By(provider_class)),
    key("aws.credentials.provider.sts.role.arn", Kind::String, NULL, "The same as aws.sts.role.arn."),
    key("aws.credentials.provider.sts.role.session.name", Kind::String, NULL, "The same as aws.sts.role.session.name."),
    key("aws.credentials.provider.sts.role.external.id", Kind::String, NULL, "The same as aws.sts.role.external.id."),
    key("aws.lambda.user.agent", Kind::String, NULL, "User agent of requests.")
        .without_effect("the user agent is fixed"),
    key("aws.lambda.topic2function.map", Kind::String, NULL, "A function for each topic.")
        .refused("create a connector for each function"),
    key(RESULT_TOPIC, Kind::String, NULL, "Topic for the function's results; none if empty. With reporter.bootstrap.servers, the default is ${connector}-success.")
        .formerly("aws.lambda.response.topic"),
    key("reporter.result.topic.partitions", Kind::Int, text("1"), "Partitions of the result topic, if it is created.")
        .check(Check::AtLeast(1)),
    key("reporter.result.topic.replication.factor", Kind::Short, text("-1"), "Replication factor of the result topic, if it is created; -1 for the brokers' default."),
    key("reporter.result.topic.value.format", Kind::String, text("string"), "json wraps the text of a result in a JSON string.")
        .one_of(&["string", "json"]),
    key(ERROR_TOPIC, Kind::String, text("${connector}-error"), "The dead letter topic with behavior.on.error=log; none if empty.")
        .formerly("aws.lambda.error.topic"),
    key("reporter.error.topic.replication.factor", Kind::Short, text("-1"), "Replication factor of the error topic, if it is created; -1 for the brokers' default."),
];

/// Describes the Lambda sink with Confluent's keys.
pub struct ConfluentLambdaConnector;

impl Descriptor for ConfluentLambdaConnector {
    fn classes(&self) -> &'static [(&'static str, Vendor)] {
        &[(
            "io.confluent.connect.aws.lambda.AwsLambdaSinkConnector",
            Vendor::Confluent,
        )]
    }

    fn keys(&self, _: Vendor) -> Vec<&'static [Definition]> {
        tables()
    }

    fn effective(&self, props: &Props) -> Result<Props, ConnectError> {
        let settings = context::settings(&tables(), props)?;
        let mut props = props.clone();
        set_role(&settings, &mut props)?;
        set_reports(&settings, &mut props)?;
        Ok(props)
    }

    fn check(&self, _: Vendor, props: &Props, guard: &Guard) -> Result<(), ConnectError> {
        let settings = context::settings(&tables(), props)?;
        invoker(props, &settings, guard, |_| Envelope::Confluent).map(drop)
    }

    fn build(
        &self,
        _: Vendor,
        props: &Props,
        around: Surroundings,
    ) -> Result<Box<dyn SinkTask>, ConnectError> {
        let settings = context::settings(&tables(), props)?;
        let mut invoker = invoker(props, &settings, &around.guard, |_| Envelope::Confluent)?;
        invoker.results = Results::start(&settings, &around)?;
        Ok(sink(invoker, &settings, around))
    }

    fn ignored_prefix(&self) -> Option<(&'static str, &'static str)> {
        Some(("reporter.", OWN_CLIENTS))
    }

    fn overridden(&self, _: Vendor, props: &Props) -> Option<(&'static str, String)> {
        const SCHEMAS: &str = "value.converter.schemas.enable";
        let is_json = simple_name(props.get("value.converter")?.trim()) == "JsonConverter";
        let warning = "the function gets an object without a schema as JSON. Confluent's connector can send it as \
                       text such as {a=1}; a function that parses such text must be changed";
        let is_schemaless = props.get(SCHEMAS)?.trim().eq_ignore_ascii_case("false");
        (is_json && is_schemaless).then(|| (SCHEMAS, warning.to_owned()))
    }
}

fn tables() -> Vec<&'static [Definition]> {
    vec![keys::COMMON, OWN, aws_access::KEYS]
}

fn record_converter(class: &str) -> Result<(), String> {
    match simple_name(class) {
        "JsonKeyValueConverter" => Ok(()),
        _ => Err("only JsonKeyValueConverter is supported".into()),
    }
}

/// Sets `key` as the key `source` implies, unless the connector contradicts that.
fn imply(props: &mut Props, source: &str, key: &str, value: &str) -> Result<(), ConnectError> {
    match props.insert(key.to_owned(), value.to_owned()) {
        Some(given) if !given.trim().is_empty() && !given.trim().eq_ignore_ascii_case(value) => {
            Err(ConnectError::config(format!(
                "{key} contradicts {source}; remove one of them"
            )))
        }
        _ => Ok(()),
    }
}

fn set_role(settings: &Settings, props: &mut Props) -> Result<(), ConnectError> {
    for part in ["arn", "session.name", "external.id"] {
        let source = format!("aws.credentials.provider.sts.role.{part}");
        if let Some(value) = settings.text(&source).filter(|value| !value.is_empty()) {
            imply(props, &source, &format!("aws.sts.role.{part}"), value)?;
        }
    }
    let class = settings
        .text("aws.credentials.provider.class")
        .map(simple_name);
    let lacks_role = props
        .get("aws.sts.role.arn")
        .is_none_or(|arn| arn.trim().is_empty());
    match class == Some(ASSUME_ROLE_PROVIDER) && lacks_role {
        true => Err(ConnectError::config(format!(
            "{ASSUME_ROLE_PROVIDER} needs aws.credentials.provider.sts.role.arn"
        ))),
        false => Ok(()),
    }
}

fn set_reports(settings: &Settings, props: &mut Props) -> Result<(), ConnectError> {
    let (name, inputs) = (props.get("name").cloned(), Subscription::of(props)?);
    let topic = |key: &str, pattern: &str| {
        let topic = pattern.replace("${connector}", name.as_deref().unwrap_or_default());
        let is_legal = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
        let fault = if !topic.chars().all(is_legal) || topic.len() > 249 {
            "is not a valid topic name"
        } else if !topic.is_empty() && inputs.includes(&topic) {
            "is also an input of the connector"
        } else {
            return Ok(topic);
        };
        Err(ConnectError::config(format!("{key}: {topic} {fault}")))
    };
    let has = |key| {
        props
            .get(key)
            .is_some_and(|value: &String| !value.trim().is_empty())
    };
    let (has_reporter, has_dead_letters) =
        (has("reporter.bootstrap.servers"), has(DEAD_LETTER_TOPIC));
    let names_error_topic = has(ERROR_TOPIC);
    let results = match settings.text(RESULT_TOPIC) {
        _ if settings.required_text("aws.lambda.invocation.type") == "async" => "",
        None if has_reporter => "${connector}-success",
        given => given.unwrap_or_default(),
    };
    props.retain(|key, _| key != "aws.lambda.response.topic");
    props.insert(RESULT_TOPIC.into(), topic(RESULT_TOPIC, results)?);

    let behavior = settings.required_text("behavior.on.error");
    if behavior != "fail" {
        imply(props, "behavior.on.error", "errors.tolerance", "all")?;
    }
    if behavior == "log" && (names_error_topic || !has_dead_letters) {
        let errors = topic(ERROR_TOPIC, settings.required_text(ERROR_TOPIC))?;
        imply(props, ERROR_TOPIC, DEAD_LETTER_TOPIC, &errors)?;
        let replicas = settings
            .long("reporter.error.topic.replication.factor")
            .to_string();
        for (key, default) in [
            ("errors.log.enable", "true"),
            ("errors.deadletterqueue.context.headers.enable", "true"),
            ("errors.deadletterqueue.topic.replication.factor", &replicas),
        ] {
            props.entry(key.into()).or_insert(default.into());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn effective(keys: &str) -> Result<Props, ConnectError> {
        let keys = format!("name=c topics=in aws.lambda.function.name=f {keys}");
        let pairs = keys.split(' ').filter_map(|pair| pair.split_once('='));
        ConfluentLambdaConnector.effective(&pairs.map(|(k, v)| (k.into(), v.into())).collect())
    }

    #[test]
    fn a_key_that_names_a_topic_or_role_is_followed() {
        for (keys, key, expected) in [
            ("", RESULT_TOPIC, Some("")),
            (
                "reporter.bootstrap.servers=b:1",
                RESULT_TOPIC,
                Some("c-success"),
            ),
            (
                "reporter.bootstrap.servers=b:1 reporter.result.topic.name=",
                RESULT_TOPIC,
                Some(""),
            ),
            (
                "reporter.bootstrap.servers=b:1 aws.lambda.invocation.type=async",
                RESULT_TOPIC,
                Some(""),
            ),
            ("aws.lambda.response.topic=out", RESULT_TOPIC, Some("out")),
            ("", "errors.tolerance", None),
            ("behavior.on.error=IGNORE", "errors.tolerance", Some("all")),
            ("behavior.on.error=ignore", DEAD_LETTER_TOPIC, None),
            ("behavior.on.error=log", DEAD_LETTER_TOPIC, Some("c-error")),
            (
                "behavior.on.error=log errors.deadletterqueue.topic.name=d",
                DEAD_LETTER_TOPIC,
                Some("d"),
            ),
            (
                "aws.credentials.provider.sts.role.arn=r",
                "aws.sts.role.arn",
                Some("r"),
            ),
        ] {
            let props = effective(keys).unwrap();
            assert_eq!(props.get(key).map(String::as_str), expected, "{keys}");
        }
    }

    #[test]
    fn a_key_that_cannot_be_followed_is_refused() {
        for (keys, expected) in [
            ("reporter.result.topic.name=in", "also an input"),
            (
                "topics= topics.regex=c.* behavior.on.error=log",
                "c-error is also an input",
            ),
            (
                "name=a/b reporter.bootstrap.servers=b:1",
                "not a valid topic name",
            ),
            ("behavior.on.error=log errors.tolerance=none", "contradicts"),
            (
                "behavior.on.error=log reporter.error.topic.name=e errors.deadletterqueue.topic.name=d",
                "contradicts",
            ),
            (
                "record.converter.class=a.EscapedJsonKeyValueConverter",
                "only JsonKeyValueConverter",
            ),
            (
                "aws.credentials.provider.class=a.AwsAssumeRoleCredentialsProvider",
                "needs aws.credentials",
            ),
            ("aws.lambda.topic2function.map=a;f", "for each function"),
        ] {
            let error = effective(keys).unwrap_err();
            assert!(error.message.contains(expected), "{keys}: {error}");
        }
    }
}
