//! Creates and validates converters, including those that need a registry client.
//!
//! A `key` such as `value.converter` names the class, and is the prefix of the converter's own keys.

use ottla_connect::codec;
use ottla_connect::config::validate::Validation;
use ottla_connect::config::{Definition, Effect, Props, with_prefix};
use ottla_connect::converter::registry::{RegistryClass, RegistryConverter, keys as reading};
use ottla_connect::converter::{self, Converter};
use ottla_connect::error::ConnectError;

pub use super::schemas::Context;
use super::schemas::{SchemaClient, keys as connection};

pub const KEY_AND_VALUE: [&str; 2] = ["key.converter", "value.converter"];

fn registry_class(key: &str, props: &Props) -> Option<RegistryClass> {
    RegistryClass::named(props.get(key)?)
}

/// The connector's keys, with the worker's converters where it names no class.
pub fn inherit(worker: &Props, connector: &Props) -> Props {
    let mut props = connector.clone();
    for key in ["key.converter", "value.converter", "header.converter"] {
        if !connector.contains_key(key) {
            props.retain(|name, _| !name.starts_with(key));
            let inherited = worker.iter().filter(|(name, _)| name.starts_with(key));
            props.extend(inherited.map(|(name, value)| (name.clone(), value.clone())));
        }
    }
    props
}

/// Makes a value converter of any class keep the null of a field that has a default.
pub fn keep_nulls(props: &mut Props) {
    for (key, value) in [
        ("replace.null.with.default", "false"),
        ("ignore.default.for.nullables", "true"),
    ] {
        props.insert(format!("value.converter.{key}"), value.to_owned());
    }
}

/// A converter of keys or values. Sends no request.
pub fn build(
    key: &str,
    props: &Props,
    context: &Context,
) -> Result<Box<dyn Converter>, ConnectError> {
    let own = with_prefix(props, &format!("{key}."));
    let Some(class) = registry_class(key, props) else {
        return converter::build(props.get(key).map_or("", String::as_str), &own, false);
    };
    let is_key = key.ends_with("key.converter");
    let client = SchemaClient::new(class, &own, context);
    match client.and_then(|client| RegistryConverter::new(class, &own, is_key, Box::new(client))) {
        Ok(converter) => Ok(Box::new(converter)),
        Err(error) => Err(ConnectError::config(format!("{key}: {error}"))),
    }
}

/// The tables that a registry converter has beyond the common one, each with its prefix.
fn tables(key: &str, props: &Props) -> Vec<(String, &'static [Definition])> {
    let Some(class) = registry_class(key, props) else {
        return Vec::new();
    };
    let mut tables = vec![("", codec::KEYS), ("", reading::CONFLUENT)];
    for prefix in ["", connection::CLIENT_PREFIX] {
        tables.extend([(prefix, connection::CONFLUENT), (prefix, connection::TLS)]);
    }
    if class == RegistryClass::GlueAvro {
        tables.extend([("", reading::GLUE), ("", connection::GLUE)]);
    }
    tables
        .into_iter()
        .map(|(prefix, table)| (format!("{key}.{prefix}"), table))
        .collect()
}

/// The keys of a converter class, if there is one of this name.
pub fn keys(class: &str) -> Option<Vec<&'static Definition>> {
    let mut keys = converter::keys(class)?;
    let key = KEY_AND_VALUE[0];
    let props = Props::from_iter([(key.to_owned(), class.to_owned())]);
    for def in tables(key, &props).into_iter().flat_map(|(_, table)| table) {
        if keys.iter().all(|known| known.name != def.name) {
            keys.push(def);
        }
    }
    Some(keys)
}

fn definitions(props: &Props) -> impl Iterator<Item = (String, &'static Definition)> {
    let tables = KEY_AND_VALUE.into_iter().flat_map(|key| tables(key, props));
    tables.flat_map(|(prefix, table)| {
        table
            .iter()
            .map(move |def| (format!("{prefix}{}", def.name), def))
    })
}

/// The keys that the registry converters of a worker can have.
pub fn known_keys(props: &Props) -> Vec<String> {
    let header = format!(".converter.{}", connection::HEADER_PREFIX);
    let headers = props.keys().filter(|key| key.contains(&header)).cloned();
    definitions(props)
        .map(|(key, _)| key)
        .chain(headers)
        .collect()
}

/// The given keys that have no effect, each with the reason.
pub fn without_effect(props: &Props) -> impl Iterator<Item = (String, &'static str)> {
    definitions(props).filter_map(|(key, def)| match def.effect {
        Effect::WithoutEffect(why) if props.contains_key(&key) => Some((key, why)),
        _ => None,
    })
}

/// Whether the key only says how a converter reaches its registry.
pub fn is_connection_key(name: &str, props: &Props) -> bool {
    let used = KEY_AND_VALUE
        .into_iter()
        .filter(|key| registry_class(key, props).is_some());
    used.filter_map(|key| name.strip_prefix(key)?.strip_prefix('.'))
        .any(|name| {
            let mut keys = [connection::CONFLUENT, connection::TLS, connection::GLUE]
                .into_iter()
                .flatten();
            name.starts_with(connection::CLIENT_PREFIX)
                || name.starts_with(connection::HEADER_PREFIX)
                || keys.any(|def| def.name == name)
        })
}

/// Checks a registry converter without contacting its registry. `props` include what the connector inherits.
pub fn validate(validation: &mut Validation<'_>, key: &str, props: &Props, context: &Context) {
    if registry_class(key, props).is_none() {
        return;
    }
    for (prefix, table) in tables(key, props) {
        validation.given(&prefix, table);
    }
    validation.pass(&format!("{key}.{}", connection::HEADER_PREFIX));
    let is_valid = validation.errors(key).next().is_none();
    if is_valid && let Err(error) = build(key, props, context) {
        validation.error(key, error.message);
    }
}
