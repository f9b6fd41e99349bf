//! UpdateFeatures v0 to v2 (KIP-584, KIP-778). The updates of a request succeed or fail together.
//!
//! Unlike Kafka, which trusts the last registration of a broker that is down, this raises a level only while every
//! voter and registered broker confirms that it supports it.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::update_features_request::FeatureUpdateKey;
use kafka_protocol::messages::update_features_response::UpdatableFeatureResult;
use kafka_protocol::messages::{UpdateFeaturesRequest, UpdateFeaturesResponse};
use kafka_protocol::protocol::StrBytes;
use ottla_controller::features::{self, FeatureUpdate, UpdateFeatures};

use super::RequestContext;
use super::errors::Refusal;
use crate::kafka::services::Services;

const UPGRADE: i8 = 1;
const SAFE_DOWNGRADE: i8 = 2;
const UNSAFE_DOWNGRADE: i8 = 3;

pub(super) async fn handle(
    services: &Services,
    context: &RequestContext,
    request: UpdateFeaturesRequest,
) -> UpdateFeaturesResponse {
    let outcome = update(services, context.version, &request).await;
    let names = request.feature_updates.into_iter().map(|key| key.feature);
    response(context.version, outcome.map(|()| names.collect()))
}

async fn update(services: &Services, version: i16, request: &UpdateFeaturesRequest) -> Result<(), Refusal> {
    let updates = request.feature_updates.iter().map(|key| parse(version, key));
    let request = UpdateFeatures {
        updates: updates.collect::<Result<_, _>>()?,
        validate_only: request.validate_only,
    };
    let nodes = services.controllers.node_features().await;
    // A controller of an older release rejects the forwarded request, and it is handled here instead. This check names
    // the node to upgrade; NOT_CONTROLLER would only make the client retry until its timeout.
    let checked = features::decide_for(&services.metadata.current(), &request, &nodes);
    checked.reply.map_err(|error| Refusal::from(&error))?;
    let decided = services.controller.update_features_for(&request, &nodes).await;
    let decided = decided.map_err(|error| Refusal::from(&error))?;
    decided.map_err(|error| Refusal::from(&error))?;
    for update in request.updates.iter().filter(|_| !request.validate_only) {
        tracing::info!(feature = update.feature, level = update.level, "finalized a feature level");
    }
    Ok(())
}

fn parse(version: i16, key: &FeatureUpdateKey) -> Result<FeatureUpdate, Refusal> {
    let allow_downgrade = match key.upgrade_type {
        _ if version == 0 => key.allow_downgrade,
        UPGRADE => false,
        SAFE_DOWNGRADE | UNSAFE_DOWNGRADE => true,
        other => {
            let message = format!("Unknown upgrade type {other} for feature {}.", &*key.feature);
            return Err(Refusal::new(ResponseError::InvalidUpdateVersion, message));
        }
    };
    Ok(FeatureUpdate {
        feature: key.feature.to_string(),
        level: key.max_version_level,
        allow_downgrade,
    })
}

fn response(version: i16, outcome: Result<Vec<StrBytes>, Refusal>) -> UpdateFeaturesResponse {
    let response = UpdateFeaturesResponse::default().with_error_message(None);
    let result = |name| UpdatableFeatureResult::default().with_feature(name).with_error_message(None);
    match outcome {
        Ok(names) if version < 2 => response.with_results(names.into_iter().map(result).collect()),
        Ok(_) => response,
        Err(refusal) => response.with_error_code(refusal.code).with_error_message(refusal.text()),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::super::responses::{list, outcome, str_bytes};
    use super::*;

    pub(in crate::kafka::api) fn responses(version: i16) -> BoxedStrategy<UpdateFeaturesResponse> {
        let outcome = outcome(list(str_bytes()));
        outcome.prop_map(move |outcome| response(version, outcome)).boxed()
    }

    pub(in crate::kafka::api) fn as_of(_: i16, response: UpdateFeaturesResponse) -> UpdateFeaturesResponse {
        response
    }
}
