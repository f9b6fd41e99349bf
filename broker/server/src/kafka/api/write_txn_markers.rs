//! WriteTxnMarkers (KIP-98, KIP-1228), which `kafka-transactions abort` sends (KIP-664). Ottla's coordinators use the
//! peer protocol instead.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::write_txn_markers_request::{
    WritableTxnMarker, WritableTxnMarkerTopic,
};
use kafka_protocol::messages::write_txn_markers_response::{
    WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
};
use kafka_protocol::messages::{WriteTxnMarkersRequest, WriteTxnMarkersResponse};
use ottla_proto::metadata::AUDIT_TOPIC;
use ottla_node::partitions::transactions::Marker;
use ottla_node::transactions::Target;

use super::RequestContext;
use crate::kafka::services::Services;

pub(super) async fn handle(
    services: &Services,
    _: &RequestContext,
    request: WriteTxnMarkersRequest,
) -> WriteTxnMarkersResponse {
    write(services, request, &[]).await
}

/// `transaction_versions` has one entry per marker from v2 on.
pub(super) async fn write(
    services: &Services,
    request: WriteTxnMarkersRequest,
    transaction_versions: &[i8],
) -> WriteTxnMarkersResponse {
    let mut results = Vec::with_capacity(request.markers.len());
    for (i, asked) in request.markers.into_iter().enumerate() {
        let marker = Marker {
            producer_id: asked.producer_id.0,
            producer_epoch: asked.producer_epoch,
            committed: asked.transaction_result,
            coordinator_epoch: asked.coordinator_epoch,
            bumps_epoch: transaction_versions.get(i).is_some_and(|v| *v >= 2),
        };
        let (transactions, targets) = (&services.transactions, targets(services, &asked.topics));
        let codes = if !transactions.is_enabled() {
            vec![ResponseError::UnsupportedVersion.code(); targets.len()]
        } else if marker.producer_id < 0 || marker.producer_epoch < 0 {
            vec![ResponseError::InvalidRequest.code(); targets.len()]
        } else {
            write_once(services, marker, &targets).await
        };
        results.push(result(asked, codes));
    }
    WriteTxnMarkersResponse::default().with_markers(results)
}

/// A partition that is named several times gets one marker. Markers take no memory or disk quota, so the number of
/// partitions must bound them.
async fn write_once(services: &Services, marker: Marker, targets: &[Target]) -> Vec<i16> {
    let mut distinct = targets.to_vec();
    distinct.sort_unstable();
    distinct.dedup();
    let codes = services.transactions.write_markers(marker, &distinct).await;
    let code = |target| codes[distinct.partition_point(|other| other < target)];
    targets.iter().map(code).collect()
}

fn targets(services: &Services, topics: &[WritableTxnMarkerTopic]) -> Vec<Target> {
    let of_topic = |topic: &WritableTxnMarkerTopic| {
        // No topic has the nil id. The audit log has no transactions, and takes no markers.
        let served = services.topics.by_name(&topic.name).ok();
        let served = served.filter(|_| topic.name.as_str() != AUDIT_TOPIC);
        let topic_id = served.map(|served| served.topic.id).unwrap_or_default();
        let target = |index: &i32| Target {
            topic_id,
            index: *index,
            leader_epoch: -1,
        };
        Vec::from_iter(topic.partition_indexes.iter().map(target))
    };
    topics.iter().flat_map(of_topic).collect()
}

pub(super) fn result(
    asked: WritableTxnMarker,
    codes: impl IntoIterator<Item = i16>,
) -> WritableTxnMarkerResult {
    let mut codes = codes.into_iter();
    let partition = |(index, code)| {
        WritableTxnMarkerPartitionResult::default()
            .with_partition_index(index)
            .with_error_code(code)
    };
    let topics = asked.topics.into_iter().map(|topic| {
        let partitions = topic.partition_indexes.into_iter().zip(&mut codes);
        WritableTxnMarkerTopicResult::default()
            .with_name(topic.name)
            .with_partitions(partitions.map(partition).collect())
    });
    WritableTxnMarkerResult::default()
        .with_producer_id(asked.producer_id)
        .with_topics(topics.collect())
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::super::responses::{int16, int32, int64, list, str_bytes};
    use super::*;

    pub(in crate::kafka::api) fn responses(_: i16) -> BoxedStrategy<WriteTxnMarkersResponse> {
        let topic = (str_bytes(), list(int32())).prop_map(|(name, indexes)| {
            WritableTxnMarkerTopic::default()
                .with_name(name.into())
                .with_partition_indexes(indexes)
        });
        let one = (int64(), list(topic), int16()).prop_map(|(id, topics, code)| {
            let asked = WritableTxnMarker::default().with_producer_id(id.into());
            result(asked.with_topics(topics), std::iter::repeat(code))
        });
        list(one)
            .prop_map(|all| WriteTxnMarkersResponse::default().with_markers(all))
            .boxed()
    }

    pub(in crate::kafka::api) fn as_of(
        _: i16,
        response: WriteTxnMarkersResponse,
    ) -> WriteTxnMarkersResponse {
        response
    }
}
