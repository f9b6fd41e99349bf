//! Connector classes: their keys, what is checked of them, and the sinks they make.

use ottla_connect::config::classes::{ConnectorClass, SinkKind, Vendor};
use ottla_connect::config::providers::Resolved;
use ottla_connect::config::tables::CONNECTOR;
use ottla_connect::config::validate::{self, ConfigInfos};
use ottla_connect::config::{self, Definition, Kind, Props};
use ottla_connect::error::ConnectError;
use ottla_connect::sink::SinkTask;

use crate::clients::egress_policy::Guard;
use crate::clients::kafka::{self, Role};
use crate::sinks::context::{NULL, Surroundings, class, key};
use crate::sinks::opensearch;
use crate::sinks::s3;
use crate::sinks::webhook;

/// The tables of a class's own keys.
pub fn tables(class: &ConnectorClass) -> Vec<&'static [Definition]> {
    match class.sink {
        SinkKind::S3 => s3::tables(class.vendor),
        SinkKind::OpenSearch => opensearch::tables(class.vendor),
        SinkKind::Webhook => webhook::tables(),
    }
}

const NO_LICENSE: &str = "there is no license to check";
/// Keys of licenses, which files for Confluent's connectors have. [`LICENSE_TOPIC`] stands before more of them.
const LICENSE: &[Definition] = &[
    key("confluent.license", Kind::Password, NULL, "License.").without_effect(NO_LICENSE),
    key("confluent.topic", Kind::String, NULL, "Topic of licenses.").without_effect(NO_LICENSE),
];
const LICENSE_TOPIC: &str = "confluent.topic.";

/// Keys of a connector that mean nothing here, each with the reason.
pub fn without_effect(given: &Props) -> Vec<(String, &'static str)> {
    let Ok(class) = class(given) else {
        return Vec::new();
    };
    let tables = [CONNECTOR, LICENSE].into_iter().chain(tables(class));
    let idle = config::without_effect(tables.flatten(), given).into_iter();
    let mut idle: Vec<_> = idle.map(|(key, why)| (key.to_owned(), why)).collect();
    for role in [Role::Consumer, Role::Producer, Role::Admin] {
        idle.extend(kafka::without_effect(role.overrides(), given));
    }
    let of_topic = given.keys().filter(|key| key.starts_with(LICENSE_TOPIC));
    idle.extend(of_topic.map(|key| (key.clone(), NO_LICENSE)));
    idle
}

/// What is wrong with a connector's configuration, key by key.
pub fn validate(shown: &Props, resolved: &Resolved, guard: &Guard) -> ConfigInfos {
    let mut v = validate::connector(shown, resolved);
    let name = shown.get("connector.class").map_or("", String::as_str);
    match class(shown) {
        Ok(class) => {
            for table in tables(class) {
                v.table("", table, None);
            }
            if class.vendor == Vendor::Confluent {
                v.given("", LICENSE);
                v.pass(LICENSE_TOPIC);
            }
            if let Err(error) = check(class, resolved.reveal(), guard) {
                // Keys that are wrong by themselves have said so already.
                if !error.message.starts_with("Missing required")
                    && !error.message.starts_with("Invalid value")
                {
                    v.error("connector.class", error.to_string());
                }
            }
        }
        Err(error) => {
            v.error("connector.class", error.to_string());
            v.pass("");
        }
    }
    v.finish(name)
}

fn check(class: &ConnectorClass, props: &Props, guard: &Guard) -> Result<(), ConnectError> {
    match class.sink {
        SinkKind::S3 => s3::check(class.vendor, props, guard),
        SinkKind::OpenSearch => opensearch::check(class.vendor, props, guard),
        SinkKind::Webhook => webhook::check(props, guard),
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
    }
}
