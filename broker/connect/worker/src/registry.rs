//! The connector classes that a worker runs.

use ottla_connect::config::Props;
use ottla_connect::config::classes::{self, PluginKind, Vendor};
use ottla_connect::error::ConnectError;
use ottla_connect_sdk::sinks::Descriptor;

/// Of several classes with one simple name, the first applies.
const SINKS: &[&dyn Descriptor] = &[
    &ottla_connect_s3::connector::S3Connector,
    &ottla_connect_sinks::OpenSearchConnector,
    &ottla_connect_sinks::ConfluentHttpConnector,
    &ottla_connect_sinks::WebhookConnector,
    &ottla_connect_sinks::SnsConnector,
    &ottla_connect_sinks::LambdaConnector,
    &ottla_connect_sinks::ConfluentLambdaConnector,
    &ottla_connect_sinks::DatabaseConnector::Jdbc,
    &ottla_connect_sinks::DatabaseConnector::Redshift,
    &ottla_connect_sinks::DatabaseConnector::Debezium,
];

#[derive(Clone, Copy)]
pub struct SinkClass {
    name: &'static str,
    pub vendor: Vendor,
    pub descriptor: &'static dyn Descriptor,
}

#[derive(Clone, Copy)]
pub enum Class {
    Sink(SinkClass),
    Sql,
    HttpSource,
}

impl Class {
    pub fn all() -> impl Iterator<Item = Class> {
        let sinks = SINKS.iter().flat_map(|&descriptor| {
            let class = move |&(name, vendor)| SinkClass {
                name,
                vendor,
                descriptor,
            };
            descriptor.classes().iter().map(class)
        });
        sinks
            .map(Class::Sink)
            .chain([Class::Sql, Class::HttpSource])
    }

    /// By full name, or by simple name with or without `Connector` at its end.
    pub fn named(name: &str) -> Option<Class> {
        classes::find(name, Class::all().map(|class| (class.name(), class)))
    }

    pub fn name(self) -> &'static str {
        match self {
            Class::Sink(sink) => sink.name,
            Class::Sql => classes::Class::Sql.name(),
            Class::HttpSource => classes::Class::HttpSource.name(),
        }
    }

    /// Connect's tools know only sinks and sources. The SQL connector has a sink's keys and offsets.
    pub fn kind(self) -> PluginKind {
        match self {
            Class::Sink(_) | Class::Sql => PluginKind::Sink,
            Class::HttpSource => PluginKind::Source,
        }
    }
}

/// The class that a misspelt name probably means.
pub fn nearest(name: &str) -> Option<&'static str> {
    ottla_base::nearest(name, Class::all().map(Class::name))
}

/// The class that a connector's configuration names.
pub fn any_class(props: &Props) -> Result<Class, ConnectError> {
    let name = props.get("connector.class").map_or("", String::as_str);
    Class::named(name).ok_or_else(|| unknown_class(name))
}

/// The error for a connector class that is not built in, with what to use instead.
pub fn unknown_class(name: &str) -> ConnectError {
    // A vendor's source is only a few letters from its sink.
    let near = nearest(name).filter(|near| near.contains("Source") || !name.contains("Source"));
    let advice = match near {
        Some(near) => format!("Did you mean {near}? {}", classes::JAVA_PLUGINS),
        None => classes::alternative(name),
    };
    ConnectError::config(format!(
        "Failed to find any class that implements Connector and which name matches {name}. {advice}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_released_spelling_names_the_same_class() {
        for full in classes::Class::all().map(classes::Class::name) {
            let simple = classes::simple_name(full);
            for name in [full, simple, simple.trim_end_matches("Connector")] {
                let (found, released) = (Class::named(name), classes::Class::named(name));
                assert_eq!(found.unwrap().name(), released.unwrap().name());
                if let Some(Class::Sink(sink)) = found {
                    assert_eq!(sink.vendor, classes::connector(name).unwrap().vendor);
                }
            }
        }
    }
}
