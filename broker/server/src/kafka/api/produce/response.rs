//! The parts of a Produce response.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::ProduceResponse;
use kafka_protocol::messages::produce_response::{
    BatchIndexAndErrorMessage, LeaderIdAndEpoch, NodeEndpoint, PartitionProduceResponse,
};
use kafka_protocol::protocol::StrBytes;
use ottla_wire::batch::RecordFault;
use uuid::Uuid;

use crate::kafka::api::errors::{NONE, Refusal};
use crate::kafka::api::fetch_leader::LeaderHint;

/// The first version whose responses name the new leader (KIP-951).
const FIRST_WITH_LEADER_HINTS: i16 = 10;

/// Names the leader of each partition that was refused with NOT_LEADER_OR_FOLLOWER, where `hint` finds one for the
/// topic's name and id and the partition's index.
pub(super) fn add_leader_hints(
    version: i16,
    response: &mut ProduceResponse,
    hint: impl Fn(&str, Uuid, i32) -> Option<LeaderHint>,
) {
    for topic in &mut response.responses {
        for partition in &mut topic.partition_responses {
            if partition.error_code == ResponseError::NotLeaderOrFollower.code()
                && version >= FIRST_WITH_LEADER_HINTS
                && let Some(hint) = hint(&topic.name, topic.topic_id, partition.index)
            {
                partition.current_leader = LeaderIdAndEpoch::default()
                    .with_leader_id(hint.leader_id.into())
                    .with_leader_epoch(hint.leader_epoch);
                let endpoints = &mut response.node_endpoints;
                if endpoints
                    .iter()
                    .all(|known| known.node_id != hint.leader_id)
                {
                    let endpoint = NodeEndpoint::default()
                        .with_node_id(hint.leader_id.into())
                        .with_host(StrBytes::from_string(hint.host))
                        .with_port(hint.port)
                        .with_rack(hint.rack.map(StrBytes::from_string));
                    endpoints.push(endpoint);
                }
            }
        }
    }
}

pub(super) fn appended(
    index: i32,
    base_offset: i64,
    log_append_time_ms: i64,
    log_start_offset: i64,
) -> PartitionProduceResponse {
    PartitionProduceResponse::default()
        .with_index(index)
        .with_error_code(NONE)
        .with_base_offset(base_offset)
        .with_log_append_time_ms(log_append_time_ms)
        .with_log_start_offset(log_start_offset)
}

pub(super) fn record_error((index, fault): (i32, RecordFault)) -> BatchIndexAndErrorMessage {
    BatchIndexAndErrorMessage::default()
        .with_batch_index(index)
        .with_batch_index_error_message(Some(StrBytes::from_static_str(fault.message())))
}

pub(super) fn refused(index: i32, refusal: &Refusal) -> PartitionProduceResponse {
    PartitionProduceResponse::default()
        .with_index(index)
        .with_error_code(refusal.code)
        .with_base_offset(-1)
        .with_log_append_time_ms(-1)
        .with_log_start_offset(-1)
        .with_error_message(refusal.clone().text())
}

#[cfg(test)]
pub(in crate::kafka::api) mod tests {
    use kafka_protocol::messages::produce_response::TopicProduceResponse;
    use proptest::option;
    use proptest::prelude::*;

    use super::*;
    use crate::kafka::api::responses::{id, int32, int64, list, outcome, str_bytes, text};

    pub(in crate::kafka::api) fn responses(version: i16) -> BoxedStrategy<ProduceResponse> {
        let offsets = outcome((int64(), int64(), int64()));
        let partition = (int32(), offsets).prop_map(|(index, outcome)| match outcome {
            Ok((base, time, start)) => appended(index, base, time, start),
            Err(refusal) => refused(index, &refusal),
        });
        let topic = (str_bytes(), id(), list(partition)).prop_map(|(name, id, partitions)| {
            TopicProduceResponse::default()
                .with_name(name.into())
                .with_topic_id(id)
                .with_partition_responses(partitions)
        });
        let leader = (int32(), int32(), text(), int32(), option::of(text()));
        (list(topic), leader)
            .prop_map(
                move |(topics, (leader_id, leader_epoch, host, port, rack))| {
                    let mut response = ProduceResponse::default().with_responses(topics);
                    let partitions = response.responses.iter_mut();
                    if let Some(first) = partitions.flat_map(|t| &mut t.partition_responses).next()
                    {
                        first.error_code = ResponseError::NotLeaderOrFollower.code();
                    }
                    add_leader_hints(version, &mut response, |_, _, _| {
                        let (host, rack) = (host.clone(), rack.clone());
                        Some(LeaderHint {
                            leader_id,
                            leader_epoch,
                            host,
                            port,
                            rack,
                        })
                    });
                    response
                },
            )
            .boxed()
    }

    pub(in crate::kafka::api) fn as_of(
        version: i16,
        mut response: ProduceResponse,
    ) -> ProduceResponse {
        for topic in &mut response.responses {
            match version {
                13.. => topic.name = Default::default(),
                _ => topic.topic_id = Uuid::nil(),
            }
            for partition in &mut topic.partition_responses {
                if version < 8 {
                    partition.error_message = None;
                }
                if version < 5 {
                    partition.log_start_offset = -1;
                }
            }
        }
        response
    }
}
