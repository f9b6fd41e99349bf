//! Sink classes: their keys, what is checked of them, and the sinks they make.

use ottla_connect::config::classes::{ConnectorClass, SinkKind, Vendor};
use ottla_connect::config::{Definition, Props};
use ottla_connect::error::ConnectError;
use ottla_connect::sink::SinkTask;
use ottla_connect_s3::connector as s3;
use ottla_connect_sdk::clients::egress_policy::Guard;
use ottla_connect_sdk::sinks::context::{Surroundings, class};
use ottla_connect_sinks::confluent_http;
use ottla_connect_sinks::opensearch;
use ottla_connect_sinks::sns;
use ottla_connect_sinks::webhook;

/// The tables of a class's own keys.
pub fn tables(class: &ConnectorClass) -> Vec<&'static [Definition]> {
    match class.sink {
        SinkKind::S3 => s3::tables(class.vendor),
        SinkKind::OpenSearch => opensearch::tables(class.vendor),
        SinkKind::Webhook if is_confluent_http(class) => confluent_http::tables(),
        SinkKind::Webhook => webhook::tables(),
        SinkKind::Sns => sns::tables(),
    }
}

fn is_confluent_http(class: &ConnectorClass) -> bool {
    (class.sink, class.vendor) == (SinkKind::Webhook, Vendor::Confluent)
}

/// The configuration that a class's tasks run with.
pub fn effective(class: &ConnectorClass, props: &Props) -> Result<Props, ConnectError> {
    if is_confluent_http(class) {
        confluent_http::translate(props)
    } else {
        Ok(props.clone())
    }
}

/// The prefix of keys that the class accepts and ignores, and the reason.
pub fn ignored_prefix(class: &ConnectorClass) -> Option<(&'static str, &'static str)> {
    is_confluent_http(class).then_some((confluent_http::REPORTER, confluent_http::NO_REPORTER))
}

/// A key that is ignored because of another one, with a warning that names the remedy.
pub fn overridden(props: &Props) -> Option<(&'static str, String)> {
    let class = class(props).ok().filter(|c| c.sink == SinkKind::S3)?;
    s3::overridden(class.vendor, props)
}

/// Finds what is wrong with a combination of keys.
pub fn check(class: &ConnectorClass, props: &Props, guard: &Guard) -> Result<(), ConnectError> {
    let props = &effective(class, props)?;
    match class.sink {
        SinkKind::S3 => s3::check(class.vendor, props, guard),
        SinkKind::OpenSearch => opensearch::check(class.vendor, props, guard),
        SinkKind::Webhook => webhook::check(props, guard),
        SinkKind::Sns => sns::check(props, guard),
    }
}

/// The sink of one task.
pub fn build(
    class: &ConnectorClass,
    props: &Props,
    around: Surroundings,
) -> Result<Box<dyn SinkTask>, ConnectError> {
    match class.sink {
        SinkKind::S3 => s3::build(class.vendor, props, around),
        SinkKind::OpenSearch => opensearch::build(class.vendor, props, around),
        SinkKind::Webhook => webhook::build(props, around),
        SinkKind::Sns => sns::build(props, around),
    }
}
