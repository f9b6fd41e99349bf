//! AlterClientQuotas (KIP-546): sets and removes the quotas of users, client ids and addresses.
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ottla_proto::metadata::{Image, MetadataRecord, OTTLA_VERSION, QuotaEntity, QuotaName};
use thiserror::Error;

use crate::{Controller, ControllerError, Decision, MetadataLog};

#[cfg(test)]
mod tests;

pub const USER: &str = "user";
pub const CLIENT_ID: &str = "client-id";
pub const IP: &str = "ip";

/// Each key, with its largest value if it must be an integer.
const CLIENT_KEYS: &[(&str, Option<i64>)] = &[
    ("producer_byte_rate", Some(i64::MAX)),
    ("consumer_byte_rate", Some(i64::MAX)),
    ("request_percentage", None),
    ("controller_mutation_rate", None),
];
const IP_KEYS: &[(&str, Option<i64>)] = &[("connection_creation_rate", Some(i32::MAX as i64))];

/// An entity as a request names it: a name for each type, `None` for the default.
pub type Entity = BTreeMap<String, Option<String>>;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct AlterQuotas {
    pub alterations: Vec<Alteration>,
    pub validate_only: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Alteration {
    pub entity: Entity,
    /// Keys with their new values. `None` removes a quota.
    pub changes: Vec<(String, Option<f64>)>,
}

/// Each entity once, in the order of the request. An entity with an error is unchanged.
pub type Reply = Vec<(Entity, Result<(), QuotaError>)>;

#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum QuotaError {
    /// INVALID_REQUEST
    #[error("{0}")]
    Invalid(String),
    /// UNSUPPORTED_VERSION
    #[error("Client quotas require {OTTLA_VERSION} 1. Raise it with kafka-features.")]
    Level,
}

impl<L: MetadataLog> Controller<L> {
    pub async fn alter_client_quotas(
        &self,
        request: &AlterQuotas,
    ) -> Result<Reply, ControllerError> {
        self.run(|image, _| decide(image, request)).await
    }
}

pub fn decide(image: &Image, request: &AlterQuotas) -> Decision<Reply> {
    let mut mentions = BTreeMap::<&Entity, usize>::new();
    for alteration in &request.alterations {
        *mentions.entry(&alteration.entity).or_default() += 1;
    }
    let mut decision = Decision::reply(Reply::new());
    for alteration in &request.alterations {
        let records = match mentions.remove(&alteration.entity) {
            None => continue,
            Some(1) => alter(image, alteration),
            Some(_) => invalid("The request names this entity more than once."),
        };
        let result = records.map(|records| decision.records.extend(records));
        decision.reply.push((alteration.entity.clone(), result));
    }
    if request.validate_only {
        decision.records.clear();
    }
    decision
}

pub(crate) fn alter(
    image: &Image,
    alteration: &Alteration,
) -> Result<Vec<MetadataRecord>, QuotaError> {
    let entity = parse(&alteration.entity)?;
    let current = image.client_quotas().get(&entity);
    let (mut keys, mut records) = (BTreeSet::new(), Vec::new());
    for (key, value) in &alteration.changes {
        if !keys.insert(key) {
            return invalid(format!("The request names {key} more than once."));
        }
        if let Some(value) = value {
            check(&entity, key, *value)?;
        }
        if current.and_then(|values| values.get(key)) != value.as_ref() {
            records.push(entity.record(key, *value));
        }
    }
    match records.is_empty() || image.feature(OTTLA_VERSION) >= 1 {
        true => Ok(records),
        false => Err(QuotaError::Level),
    }
}

fn parse(named: &Entity) -> Result<QuotaEntity, QuotaError> {
    let mut entity = QuotaEntity::default();
    for (entity_type, name) in named {
        let part = match entity_type.as_str() {
            USER => &mut entity.user,
            CLIENT_ID => &mut entity.client_id,
            IP => &mut entity.ip,
            _ => {
                return invalid(format!(
                    "Unknown entity type '{entity_type}': use {USER}, {CLIENT_ID} or {IP}."
                ));
            }
        };
        // Version 0 of DescribeClientQuotas must be able to return the name.
        let is_valid = |name: &String| (1..=i16::MAX as usize).contains(&name.len());
        if !name.as_ref().is_none_or(is_valid) {
            return invalid(format!("The {entity_type} is empty or too long."));
        }
        *part = Some(name.clone().map_or(QuotaName::Default, QuotaName::Named));
    }
    match &entity.ip {
        None if named.is_empty() => invalid("The entity is empty."),
        Some(_) if named.len() > 1 => {
            invalid("An ip entity cannot be combined with a user or a client-id.")
        }
        Some(QuotaName::Named(name)) if name.parse::<IpAddr>().is_err() => invalid(format!(
            "'{name}' is not an IP address. Host names are not supported."
        )),
        _ => Ok(entity),
    }
}

fn check(entity: &QuotaEntity, key: &str, value: f64) -> Result<(), QuotaError> {
    let keys = entity.ip.as_ref().map_or(CLIENT_KEYS, |_| IP_KEYS);
    let Some((_, max_integer)) = keys.iter().find(|(known, _)| *known == key) else {
        let known = Vec::from_iter(keys.iter().map(|(known, _)| *known)).join(", ");
        return invalid(format!("Unknown quota '{key}': this entity takes {known}."));
    };
    match max_integer {
        _ if !value.is_finite() || value <= 0.0 => {
            invalid(format!("{key} must be a number greater than 0."))
        }
        Some(max) if value > *max as f64 => invalid(format!("{key} must be at most {max}.")),
        Some(_) if value < 1.0 || value.fract() > 1e-6 => {
            invalid(format!("{key} must be an integer."))
        }
        _ => Ok(()),
    }
}

fn invalid<T>(message: impl Into<String>) -> Result<T, QuotaError> {
    Err(QuotaError::Invalid(message.into()))
}
