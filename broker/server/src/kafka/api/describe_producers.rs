//! DescribeProducers v0 (KIP-664): the producers that a partition's leader remembers.

use std::collections::BTreeSet;
use std::sync::Arc;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_producers_response::{
    PartitionResponse, ProducerState, TopicResponse,
};
use kafka_protocol::messages::{DescribeProducersRequest, DescribeProducersResponse, ProducerId};
use ottla_proto::limits::DESCRIBED_PRODUCERS_LIMIT;
use ottla_node::partitions::topics::{ServedTopic, Unavailable};

use super::RequestContext;
use super::errors::{NONE, Refusal};
use super::reply::Space;
use crate::kafka::services::Services;

/// The size of one producer in a response.
const DESCRIBED_BYTES: usize = 37;

pub(super) async fn handle(
    services: &Services,
    context: &RequestContext,
    request: DescribeProducersRequest,
) -> DescribeProducersResponse {
    context.wait_for_place(services).await;
    let mut space = Space::new(&services.fetch_room, context.version);
    let expiration_ms = services
        .metadata
        .config()
        .transactions
        .producer_id_expiration_ms as i64;
    let silent_since_ms = services.topics.now_ms().saturating_sub(expiration_ms);
    let mut answered = BTreeSet::new();
    let max_producers = services.fetch_room.answer_bytes() / DESCRIBED_BYTES;
    let mut topics = Vec::new();
    for topic in request.topics {
        let served = services.topics.by_name(&topic.name);
        let mut partitions = Vec::new();
        for index in topic.partition_indexes {
            // Each partition once: a partition can have many producers.
            if answered.insert((topic.name.clone(), index)) {
                let found = producers(&served, index, silent_since_ms, max_producers).await;
                let answer = partition(index, found);
                partitions.push(space.fit(answer, |refusal| partition(index, Err(refusal))));
            }
        }
        let response = TopicResponse::default().with_name(topic.name);
        topics.push(response.with_partitions(partitions));
    }
    DescribeProducersResponse::default().with_topics(topics)
}

async fn producers(
    topic: &Result<Arc<ServedTopic>, Unavailable>,
    index: i32,
    silent_since_ms: i64,
    max_producers: usize,
) -> Result<Vec<ProducerState>, Refusal> {
    let replica = topic.as_ref().map_err(|error| *error)?.replica(index)?;
    replica.lead(-1)?;
    let (mut active, mut next) = (Vec::new(), Some(i64::MIN));
    while let Some(from) = next {
        let page = replica.group.producers(&replica.partition, from).await?;
        next = page.next;
        replica.partition.with_state(|state| {
            for (id, producer) in &page.producers {
                let open = state.transactions.get(*id).map(|open| open.first_offset);
                if open.is_some() || producer.last_time_ms > silent_since_ms {
                    active.push(described(*id, producer, open));
                }
            }
        });
        if active.len() > max_producers {
            let message = format!(
                "the partition has more than {max_producers} producers, too many for one response"
            );
            DESCRIBED_PRODUCERS_LIMIT
                .reached(format_args!("DescribeProducers is refused: {message}"));
            return Err(Refusal::new(ResponseError::PolicyViolation, message));
        }
    }
    Ok(active)
}

/// `open` is the first offset of the producer's open transaction.
fn described(id: i64, producer: &ottla_raft::ProducerState, open: Option<i64>) -> ProducerState {
    ProducerState::default()
        .with_producer_id(ProducerId(id))
        .with_producer_epoch(producer.epoch.into())
        .with_last_sequence(producer.last_sequence().unwrap_or(-1))
        .with_last_timestamp(producer.last_timestamp_ms)
        .with_coordinator_epoch(producer.last_marker.map_or(-1, |m| m.coordinator_epoch))
        .with_current_txn_start_offset(open.unwrap_or(-1))
}

pub(super) fn partition(
    index: i32,
    producers: Result<Vec<ProducerState>, Refusal>,
) -> PartitionResponse {
    let response = PartitionResponse::default().with_partition_index(index);
    match producers {
        Ok(producers) => response
            .with_error_code(NONE)
            .with_active_producers(producers),
        Err(refusal) => response
            .with_error_code(refusal.code)
            .with_error_message(refusal.text()),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use ottla_raft::RememberedBatch;
    use proptest::option;
    use proptest::prelude::*;

    use super::super::responses::{int16, int32, int64, list, outcome, str_bytes};
    use super::*;

    pub(in crate::kafka::api) fn responses(_: i16) -> BoxedStrategy<DescribeProducersResponse> {
        let batch = option::of(int32()).prop_map(|last_sequence| {
            let batch = last_sequence.map(|last_sequence| RememberedBatch {
                base_sequence: 0,
                last_sequence,
                base_offset: 0,
                offsets: 1,
            });
            batch.into_iter().collect()
        });
        let producer = (int64(), int16(), int64(), batch);
        let producer = producer.prop_map(|(id, epoch, last_timestamp_ms, batches)| {
            let producer = ottla_raft::ProducerState {
                epoch,
                last_time_ms: 0,
                last_timestamp_ms,
                batches,
                last_marker: None,
            };
            described(id, &producer, None)
        });
        let one = (int32(), outcome(list(producer)));
        let one = one.prop_map(|(index, producers)| partition(index, producers));
        let topic = (str_bytes(), list(one)).prop_map(|(name, partitions)| {
            TopicResponse::default()
                .with_name(name.into())
                .with_partitions(partitions)
        });
        list(topic)
            .prop_map(|topics| DescribeProducersResponse::default().with_topics(topics))
            .boxed()
    }

    pub(in crate::kafka::api) fn as_of(
        _: i16,
        response: DescribeProducersResponse,
    ) -> DescribeProducersResponse {
        response
    }

    #[test]
    fn tells_where_a_producer_stands() {
        let batch = RememberedBatch {
            base_sequence: 5,
            last_sequence: 9,
            base_offset: 100,
            offsets: 5,
        };
        let batches = [batch].into();
        let producer = ottla_raft::ProducerState {
            epoch: 2,
            last_time_ms: 50,
            last_timestamp_ms: 40,
            batches,
            last_marker: Some(ottla_raft::LastMarker {
                offset: 99,
                coordinator_epoch: 3,
                bumped_epoch: false,
            }),
        };
        let described = described(7, &producer, Some(100));
        assert_eq!((described.producer_id.0, described.producer_epoch), (7, 2));
        assert_eq!((described.last_sequence, described.last_timestamp), (9, 40));
        assert_eq!(
            (
                described.coordinator_epoch,
                described.current_txn_start_offset
            ),
            (3, 100)
        );
    }
}
