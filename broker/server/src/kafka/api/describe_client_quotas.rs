//! DescribeClientQuotas v0 and v1 (KIP-546).

use std::collections::BTreeMap;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::describe_client_quotas_request::ComponentData;
use kafka_protocol::messages::describe_client_quotas_response::{EntityData, EntryData, ValueData};
use kafka_protocol::messages::{DescribeClientQuotasRequest, DescribeClientQuotasResponse};
use kafka_protocol::protocol::StrBytes;
use ottla_controller::client_quotas::{CLIENT_ID, IP, USER};
use ottla_proto::metadata::{QuotaEntity, QuotaName, QuotaValues};

use super::RequestContext;
use super::errors::Refusal;
use crate::kafka::services::Services;

/// Values of `MatchType`.
const EXACT: i8 = 0;
const DEFAULT: i8 = 1;
const ANY: i8 = 2;

/// The entity types that an entity must have, each with its name. `None` matches every name, and the default.
type Filter<'a> = BTreeMap<&'a str, Option<QuotaName>>;

pub(super) async fn handle(
    services: &Services,
    context: &RequestContext,
    request: DescribeClientQuotasRequest,
) -> DescribeClientQuotasResponse {
    context.wait_for_place(services).await;
    // A quota that this broker describes is in force on it.
    let quotas = services.security.quotas.refresh();
    response(filter(&request.components).map(|filter| {
        let all = quotas.iter();
        let found = all.filter(|(entity, _)| matches(entity, &filter, request.strict));
        Vec::from_iter(found.map(|(entity, values)| entry(entity, values)))
    }))
}

fn filter(components: &[ComponentData]) -> Result<Filter<'_>, Refusal> {
    let invalid = |message: &str| Err(Refusal::new(ResponseError::InvalidRequest, message));
    let mut filter = Filter::new();
    for component in components {
        let entity_type = component.entity_type.as_str();
        if entity_type.is_empty() {
            return invalid("The entity type is empty.");
        } else if ![USER, CLIENT_ID, IP].contains(&entity_type) {
            let message =
                format!("Unknown entity type '{entity_type}': use {USER}, {CLIENT_ID} or {IP}.");
            return Err(Refusal::new(ResponseError::UnsupportedVersion, message));
        }
        let name = match (component.match_type, &component._match) {
            (EXACT, Some(name)) => Some(QuotaName::Named(name.to_string())),
            (DEFAULT, None) => Some(QuotaName::Default),
            (ANY, None) => None,
            (EXACT, None) => return invalid("An exact match needs a name."),
            (DEFAULT | ANY, Some(_)) => return invalid("Only an exact match takes a name."),
            (other, _) => return invalid(&format!("Unknown match type {other}.")),
        };
        if filter.insert(entity_type, name).is_some() {
            return invalid(&format!("The filter names {entity_type} more than once."));
        }
    }
    match filter.contains_key(IP) && filter.len() > 1 {
        true => invalid("An ip filter cannot be combined with a user or client-id filter."),
        false => Ok(filter),
    }
}

fn parts(entity: &QuotaEntity) -> [(&'static str, Option<&QuotaName>); 3] {
    [
        (USER, entity.user.as_ref()),
        (CLIENT_ID, entity.client_id.as_ref()),
        (IP, entity.ip.as_ref()),
    ]
}

/// A `strict` filter excludes entities that have further types.
fn matches(entity: &QuotaEntity, filter: &Filter<'_>, strict: bool) -> bool {
    let mut parts = parts(entity).into_iter();
    parts.all(|(entity_type, name)| match filter.get(entity_type) {
        Some(Some(wanted)) => name == Some(wanted),
        Some(None) => name.is_some(),
        None => name.is_none() || !strict,
    })
}

fn entry(entity: &QuotaEntity, values: &QuotaValues) -> EntryData {
    let part = |(entity_type, name): (&'static str, Option<&QuotaName>)| {
        let name = match name? {
            QuotaName::Named(name) => Some(StrBytes::from_string(name.clone())),
            QuotaName::Default => None,
        };
        let part = EntityData::default().with_entity_type(StrBytes::from_static_str(entity_type));
        Some(part.with_entity_name(name))
    };
    let value = |(key, value): (&String, &f64)| {
        let key = StrBytes::from_string(key.clone());
        ValueData::default().with_key(key).with_value(*value)
    };
    EntryData::default()
        .with_entity(parts(entity).into_iter().filter_map(part).collect())
        .with_values(values.iter().map(value).collect())
}

fn response(entries: Result<Vec<EntryData>, Refusal>) -> DescribeClientQuotasResponse {
    let response = DescribeClientQuotasResponse::default();
    match entries {
        Ok(entries) => response
            .with_error_message(None)
            .with_entries(Some(entries)),
        Err(refusal) => response
            .with_error_code(refusal.code)
            .with_error_message(refusal.text())
            .with_entries(None),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::option;
    use proptest::prelude::*;

    use super::super::responses::{int32, list, outcome, text};
    use super::*;

    pub(in crate::kafka::api) fn responses(_: i16) -> BoxedStrategy<DescribeClientQuotasResponse> {
        let values = list((text(), int32().prop_map(f64::from)));
        let entries = (option::of(text()), values).prop_map(|(user, values)| {
            let entity = QuotaEntity {
                user: user.map(QuotaName::Named),
                client_id: Some(QuotaName::Default),
                ip: None,
            };
            entry(&entity, &QuotaValues::from_iter(values))
        });
        outcome(list(entries)).prop_map(response).boxed()
    }

    pub(in crate::kafka::api) fn as_of(
        _: i16,
        response: DescribeClientQuotasResponse,
    ) -> DescribeClientQuotasResponse {
        response
    }
}
