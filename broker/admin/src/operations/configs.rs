//! The dynamic configuration of brokers and groups.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;

use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{DescribeConfigsRequest, IncrementalAlterConfigsRequest};
use kafka_protocol::protocol::Request;
use serde::Serialize;

use super::{brokers, text};
use crate::{Cluster, Error, ErrorKind, Result, Warnings, check, names, retry, topics};

const SET: i8 = 0;
const DELETE: i8 = 1;

#[derive(Clone, Debug)]
pub enum Resource {
    Broker(i32),
    /// What applies to every broker that does not set the key dynamically.
    BrokerDefaults,
    Group(String),
}

#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct Entry {
    pub name: String,
    pub value: Option<String>,
    /// `group`, `broker`, `cluster`, `file` or `default`.
    pub source: &'static str,
    pub read_only: bool,
    /// The broker does not reveal the value.
    pub sensitive: bool,
}

impl Entry {
    pub fn is_default(&self) -> bool {
        self.source == "default"
    }
}

impl Resource {
    /// The resource type and name in requests, and the source of the keys that are set on it.
    fn parts(&self) -> (i8, String, &'static str) {
        match self {
            Resource::Broker(id) => (4, id.to_string(), "broker"),
            Resource::BrokerDefaults => (4, String::new(), "cluster"),
            Resource::Group(name) => (32, name.clone(), "group"),
        }
    }

    /// Only a broker itself knows its configuration.
    async fn call<R: Request>(
        &self,
        cluster: &Cluster,
        versions: RangeInclusive<i16>,
        request: &R,
    ) -> Result<R::Response> {
        let Resource::Broker(id) = self else {
            return cluster.call_any(versions, request).await;
        };
        let metadata = cluster.metadata_of(&[]).await?;
        let broker = brokers::live(&metadata, *id)?;
        cluster.call(&broker.address, versions, request).await
    }
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match self {
            Resource::Broker(id) => write!(f, "broker {id}"),
            Resource::BrokerDefaults => f.write_str("all brokers"),
            Resource::Group(name) => write!(f, "group {name}"),
        }
    }
}

/// Ordered by name.
pub async fn describe(cluster: &Cluster, resource: &Resource) -> Result<Vec<Entry>> {
    let (kind, name, _) = resource.parts();
    names::check_length(&name)?;
    let described = DescribeConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(text(&name))
        .with_configuration_keys(None);
    let request = DescribeConfigsRequest::default().with_resources(vec![described]);
    let action = format!("read the configuration of {resource}");
    let mut entries = Vec::new();
    for result in resource.call(cluster, 1..=4, &request).await?.results {
        check(&action, result.error_code, result.error_message)?;
        entries.extend(result.configs.into_iter().map(|config| Entry {
            name: config.name.to_string(),
            value: config.value.map(|value| value.to_string()),
            source: match config.config_source {
                2 => "broker",
                3 => "cluster",
                4 => "file",
                8 => "group",
                _ => "default",
            },
            read_only: config.read_only,
            sensitive: config.is_sensitive,
        }));
    }
    entries.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(entries)
}

/// Changes nothing if a value is invalid. The warnings name the keys of `unset` that were not set.
pub async fn alter(
    cluster: &Cluster,
    resource: &Resource,
    set: &BTreeMap<String, String>,
    unset: &[String],
) -> Result<Warnings> {
    let (kind, name, source) = resource.parts();
    let operation = |operation: i8, key: &str, value: Option<&String>| {
        AlterableConfig::default()
            .with_config_operation(operation)
            .with_name(text(key))
            .with_value(value.map(|value| text(value)))
    };
    let mut operations = Vec::from_iter(set.iter().map(|(k, v)| operation(SET, k, Some(v))));
    operations.extend(unset.iter().map(|key| operation(DELETE, key, None)));
    let altered = AlterConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(text(&name))
        .with_configs(operations);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![altered]);
    let before = match describe(cluster, resource).await {
        Err(Error {
            kind: ErrorKind::Denied,
            ..
        }) => None,
        described => Some(described?),
    };
    retry(|| async {
        for result in resource.call(cluster, 0..=1, &request).await?.responses {
            let action = format!("configure {resource}");
            check(&action, result.error_code, result.error_message)?;
        }
        Ok(())
    })
    .await?;
    let mut warnings = Warnings::default();
    let Some(before) = before else {
        return Ok(warnings);
    };
    let value_of = |entries: &[Entry], key: &str| {
        let entry = entries.iter().find(|e| e.name == key && e.source == source);
        entry.map(|entry| entry.value.clone())
    };
    for key in unset.iter().filter(|key| value_of(&before, key).is_none()) {
        warnings.add(format!("{key} was not set for {resource}"));
    }
    // Brokers normalize values, so any difference also shows that the change has arrived.
    topics::wait_until(|| async {
        let after = describe(cluster, resource).await?;
        let is_set = set.iter().all(|(key, value)| {
            value_of(&after, key).is_some_and(|shown| shown.is_none_or(|shown| shown == *value))
        });
        let is_unset = unset.iter().all(|key| value_of(&after, key).is_none());
        Ok((is_set && is_unset) || after != before)
    })
    .await;
    Ok(warnings)
}
