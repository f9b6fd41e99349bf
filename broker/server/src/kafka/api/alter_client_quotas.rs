//! AlterClientQuotas v0 and v1 (KIP-546).

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::alter_client_quotas_request as request;
use kafka_protocol::messages::alter_client_quotas_response::{EntityData, EntryData};
use kafka_protocol::messages::{AlterClientQuotasRequest, AlterClientQuotasResponse};
use kafka_protocol::protocol::StrBytes;
use ottla_controller::client_quotas::{AlterQuotas, Alteration, Entity, QuotaError};

use super::RequestContext;
use super::errors::{NONE, Refusal};
use crate::kafka::services::Services;

pub(super) async fn handle(
    services: &Services,
    _: &RequestContext,
    request: AlterClientQuotasRequest,
) -> AlterClientQuotasResponse {
    let request = AlterQuotas {
        alterations: request.entries.iter().map(alteration).collect(),
        validate_only: request.validate_only,
    };
    let entries = match services.controller.alter_client_quotas(&request).await {
        Ok(reply) => Vec::from_iter(
            reply
                .into_iter()
                .map(|(entity, result)| entry(entity, result.err().map(Refusal::from))),
        ),
        Err(error) => {
            let refused = |asked: Alteration| entry(asked.entity, Some(Refusal::from(&error)));
            request.alterations.into_iter().map(refused).collect()
        }
    };
    AlterClientQuotasResponse::default().with_entries(entries)
}

fn alteration(entry: &request::EntryData) -> Alteration {
    let part = |part: &request::EntityData| {
        let name = part.entity_name.as_deref().map(str::to_owned);
        (part.entity_type.to_string(), name)
    };
    let change = |op: &request::OpData| (op.key.to_string(), (!op.remove).then_some(op.value));
    Alteration {
        entity: entry.entity.iter().map(part).collect(),
        changes: entry.ops.iter().map(change).collect(),
    }
}

fn entry(entity: Entity, refusal: Option<Refusal>) -> EntryData {
    let part = |(entity_type, name): (String, Option<String>)| {
        EntityData::default()
            .with_entity_type(StrBytes::from_string(entity_type))
            .with_entity_name(name.map(StrBytes::from_string))
    };
    EntryData::default()
        .with_entity(entity.into_iter().map(part).collect())
        .with_error_code(refusal.as_ref().map_or(NONE, |refusal| refusal.code))
        .with_error_message(refusal.and_then(Refusal::text))
}

impl From<QuotaError> for Refusal {
    fn from(error: QuotaError) -> Refusal {
        let code = match error {
            QuotaError::Invalid(_) => ResponseError::InvalidRequest,
            QuotaError::Level => ResponseError::UnsupportedVersion,
        };
        Refusal::new(code, error.to_string())
    }
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::option;
    use proptest::prelude::*;

    use super::super::responses::{list, refusal, text};
    use super::*;

    pub(in crate::kafka::api) fn responses(_: i16) -> BoxedStrategy<AlterClientQuotasResponse> {
        let entity = list((text(), option::of(text())));
        let entries = (entity, option::of(refusal()))
            .prop_map(|(entity, refusal)| entry(Entity::from_iter(entity), refusal));
        list(entries)
            .prop_map(|entries| AlterClientQuotasResponse::default().with_entries(entries))
            .boxed()
    }

    pub(in crate::kafka::api) fn as_of(
        _: i16,
        response: AlterClientQuotasResponse,
    ) -> AlterClientQuotasResponse {
        response
    }
}
