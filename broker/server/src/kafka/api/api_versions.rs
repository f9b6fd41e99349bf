//! ApiVersions v0 to v5 (KIP-35, KIP-511, KIP-584, KIP-1242): what is served, from the API table. The response
//! header is always version 0, so that any client can read it; an unsupported version is answered in
//! a v0 body.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::api_versions_response::{
    ApiVersion, FinalizedFeatureKey, SupportedFeatureKey,
};
use kafka_protocol::messages::{ApiVersionsRequest, ApiVersionsResponse};
use kafka_protocol::protocol::StrBytes;
use ottla_proto::metadata::{Image, SUPPORTED_FEATURES};
use ottla_wire::newer::Destination;

use super::{APIS, Malformed, Pending, Reply, RequestContext};
use crate::kafka::services::Services;

pub(super) async fn handle(
    services: &Services,
    context: &RequestContext,
    request: ApiVersionsRequest,
) -> ApiVersionsResponse {
    answer(services, context, request, Destination::default())
}

pub(super) fn answer(
    services: &Services,
    context: &RequestContext,
    request: ApiVersionsRequest,
    destination: Destination,
) -> ApiVersionsResponse {
    let named = named(&request.client_software_name) && named(&request.client_software_version);
    if !named && context.version >= 3 {
        return refused(ResponseError::InvalidRequest);
    }
    let image = services.metadata.current();
    // A node that has not yet learnt its cluster's id cannot tell.
    let is_own_cluster = |id: &str| image.cluster_id().is_none_or(|own| own == id);
    match (destination.cluster_id, destination.node_id) {
        (Some(_), None) | (None, Some(_)) => refused(ResponseError::InvalidRequest),
        (Some(cluster), Some(node))
            if !is_own_cluster(&cluster) || node != services.metadata.node_id() =>
        {
            refused(ResponseError::RebootstrapRequired)
        }
        _ => response(context.version, &image),
    }
}

fn refused(error: ResponseError) -> ApiVersionsResponse {
    ApiVersionsResponse::default().with_error_code(error.code())
}

fn response(version: i16, image: &Image) -> ApiVersionsResponse {
    let response = ApiVersionsResponse::default().with_api_keys(api_keys());
    if version < 3 {
        return response;
    }
    let supported = SUPPORTED_FEATURES.iter().map(|f| {
        SupportedFeatureKey::default()
            .with_name(StrBytes::from_static_str(f.name))
            // Versions before 4 have no way to tell a minimum of 0 (KIP-1022).
            .with_min_version(if version < 4 {
                f.min_level.max(1)
            } else {
                f.min_level
            })
            .with_max_version(f.max_level)
    });
    let finalized = image.features().map(|(name, level)| {
        FinalizedFeatureKey::default()
            .with_name(StrBytes::from_string(name.to_string()))
            .with_min_version_level(level)
            .with_max_version_level(level)
    });
    response
        .with_supported_features(supported.filter(|f| f.max_version > 0).collect())
        .with_finalized_features(finalized.collect())
        .with_finalized_features_epoch(image.applied_offset())
}

fn api_keys() -> Vec<ApiVersion> {
    let key = |api: &super::Api| {
        ApiVersion::default()
            .with_api_key(api.key)
            .with_min_version(api.advertised.0)
            .with_max_version(api.advertised.1)
    };
    APIS.iter().map(key).collect()
}

/// KIP-511's pattern for a client's software name and version.
fn named(text: &str) -> bool {
    let inner = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '.';
    let edge = |c: Option<char>| c.is_some_and(|c| c.is_ascii_alphanumeric());
    edge(text.chars().next()) && edge(text.chars().last()) && text.chars().all(inner)
}

/// A version of ApiVersions that is not served: error 35, with the versions that are.
pub(super) fn unsupported(context: RequestContext) -> Result<Pending, Malformed> {
    let response = refused(ResponseError::UnsupportedVersion).with_api_keys(api_keys());
    let reply = Reply::encode_as(&context, &response, 0)?;
    Ok(Pending::holding(context.api, async move { Ok(reply) }))
}

#[cfg(test)]
pub(super) mod tests {
    use std::sync::Arc;

    use ottla_proto::metadata::{MetadataRecord, records, restore};
    use proptest::prelude::*;

    use super::super::responses::{error, list, text};
    use super::*;

    fn image() -> impl Strategy<Value = Arc<Image>> {
        let feature = (text(), 0..=i16::MAX).prop_map(|(name, level)| {
            MetadataRecord::Feature(records::Feature {
                name,
                level: level.into(),
            })
        });
        (0i64.., list(feature)).prop_map(|(offset, records)| restore(offset, &records).unwrap())
    }

    pub(in crate::kafka::api) fn responses(version: i16) -> BoxedStrategy<ApiVersionsResponse> {
        prop_oneof![
            image().prop_map(move |image| response(version, &image)),
            error().prop_map(refused),
        ]
        .boxed()
    }

    pub(in crate::kafka::api) fn as_of(
        _: i16,
        response: ApiVersionsResponse,
    ) -> ApiVersionsResponse {
        response
    }
}
