use kafka_protocol::messages::FetchResponse;
use kafka_protocol::messages::fetch_response::{FetchableTopicResponse, PartitionData};
use kafka_protocol::protocol::StrBytes;
use proptest::prelude::*;
use uuid::Uuid;

use super::super::Api;
use super::super::responses::{
    come_back_as, id, int16, int32, int64, list, outcome, payload, str_bytes,
};
use super::*;

#[derive(Debug)]
struct Outcome {
    error_code: i16,
    topics: Vec<(StrBytes, Uuid, Vec<fetch::Partition>)>,
}

fn partition() -> impl Strategy<Value = fetch::Partition> {
    let read = (int64(), int64(), list(payload()));
    (int32(), outcome(read)).prop_map(|(index, outcome)| match outcome {
        Ok((high_watermark, log_start_offset, records)) => fetch::Partition {
            index,
            high_watermark,
            last_stable_offset: high_watermark,
            log_start_offset,
            records,
            ..Default::default()
        },
        Err(refusal) => fetch::Partition {
            index,
            error_code: refusal.code,
            ..Default::default()
        },
    })
}

#[test]
fn a_storage_error_sends_old_clients_to_another_leader() {
    assert_eq!(
        [4, 5, 6].map(|version| known_error(version, 56)),
        [6, 6, 56]
    );
    assert_eq!(known_error(4, 1), 1);
}

/// An error of the request as a whole is possible from v7 on.
fn any_outcome(version: i16) -> impl Strategy<Value = Outcome> {
    let topic = (str_bytes(), id(), list(partition()));
    (int16(), list(topic)).prop_map(move |(error_code, topics)| Outcome {
        error_code: if version >= 7 { error_code } else { 0 },
        topics,
    })
}

fn encoded(context: &RequestContext, outcome: &Outcome) -> Reply {
    let topics = outcome
        .topics
        .iter()
        .map(|(name, id, partitions)| fetch::Topic {
            name,
            id: *id,
            partitions: partitions.clone(),
        });
    let response = fetch::FetchResponse {
        error_code: outcome.error_code,
        topics: topics.collect(),
        ..Default::default()
    };
    reply(context, response, None)
}

fn seen(version: i16, outcome: Outcome) -> FetchResponse {
    let partition = |p: fetch::Partition| {
        PartitionData::default()
            .with_partition_index(p.index)
            .with_error_code(p.error_code)
            .with_high_watermark(p.high_watermark)
            .with_last_stable_offset(p.last_stable_offset)
            .with_log_start_offset(if version >= 5 { p.log_start_offset } else { -1 })
            .with_aborted_transactions(None)
            .with_records(Some(p.records.concat().into()))
    };
    let topics = outcome.topics.into_iter().map(|(name, id, partitions)| {
        let topic = match version {
            13.. => FetchableTopicResponse::default().with_topic_id(id),
            _ => FetchableTopicResponse::default().with_topic(name.into()),
        };
        topic.with_partitions(partitions.into_iter().map(partition).collect())
    });
    FetchResponse::default()
        .with_error_code(outcome.error_code)
        .with_responses(topics.collect())
}

pub(in crate::kafka::api) fn come_back(api: &'static Api, version: i16) -> Result<u32, String> {
    come_back_as(
        api,
        version,
        any_outcome(version).boxed(),
        |context, outcome| {
            let reply = encoded(context, &outcome);
            Ok((reply, seen(version, outcome)))
        },
    )
}
