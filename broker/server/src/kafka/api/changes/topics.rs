//! Changes of topics, their records and their replicas.

use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;
use ottla_proto::config::AlterOp;
use ottla_proto::metadata::{Image, UNPIN_TAG};
use ottla_security::acl::CLUSTER_NAME;

use super::cluster::setting;
use super::{Audited, CLUSTER, Change, TOPIC, first_error, list, set_codes};
use crate::kafka::api::configs;
use crate::kafka::api::errors::NONE;

impl Audited for CreateTopicsRequest {
    fn changes(&self, _: &Image) -> Vec<Change> {
        let topics = self.topics.iter().filter(|_| !self.validate_only);
        let changes = topics.map(|topic| {
            let counts = [
                format!("partitions {}", topic.num_partitions),
                format!("replication factor {}", topic.replication_factor),
            ];
            let configs = topic.configs.iter();
            let configs =
                configs.map(|c| setting(configs::TOPIC, AlterOp::Set as i8, &c.name, &c.value));
            Change::new(TOPIC, &topic.name, list(counts.into_iter().chain(configs)))
        });
        changes.collect()
    }

    fn outcomes(changes: &mut Vec<Change>, response: &CreateTopicsResponse) {
        set_codes(
            changes,
            NONE,
            response
                .topics
                .iter()
                .map(|t| (t.name.0.clone(), t.error_code)),
        );
    }
}

impl Audited for DeleteTopicsRequest {
    fn changes(&self, image: &Image) -> Vec<Change> {
        let by_name = |name: &TopicName| Change::new(TOPIC, name, String::new());
        let by_either = self.topics.iter().map(|asked| match &asked.name {
            Some(name) => by_name(name),
            None => {
                let id = StrBytes::from(asked.topic_id.to_string());
                let name = image
                    .topic_by_id(asked.topic_id)
                    .map(|topic| topic.name.to_string().into());
                Change::new(
                    TOPIC,
                    name.as_ref().unwrap_or(&id),
                    format!("topic id {}", asked.topic_id),
                )
                .keyed(id)
            }
        });
        self.topic_names
            .iter()
            .map(by_name)
            .chain(by_either)
            .collect()
    }

    fn outcomes(changes: &mut Vec<Change>, response: &DeleteTopicsResponse) {
        let results = response.responses.iter().map(|result| {
            let key = result
                .name
                .clone()
                .map_or_else(|| result.topic_id.to_string().into(), |name| name.0);
            (key, result.error_code)
        });
        set_codes(changes, NONE, results);
    }
}

impl Audited for CreatePartitionsRequest {
    fn changes(&self, _: &Image) -> Vec<Change> {
        let topics = self.topics.iter().filter(|_| !self.validate_only);
        topics
            .map(|topic| Change::new(TOPIC, &topic.name, format!("partitions {}", topic.count)))
            .collect()
    }

    fn outcomes(changes: &mut Vec<Change>, response: &CreatePartitionsResponse) {
        set_codes(
            changes,
            NONE,
            response
                .results
                .iter()
                .map(|t| (t.name.0.clone(), t.error_code)),
        );
    }
}

impl Audited for DeleteRecordsRequest {
    fn changes(&self, _: &Image) -> Vec<Change> {
        let changes = self.topics.iter().map(|topic| {
            let partitions = topic.partitions.iter();
            let detail = partitions
                .map(|p| format!("partition {} before offset {}", p.partition_index, p.offset));
            Change::new(TOPIC, &topic.name, list(detail))
        });
        changes.collect()
    }

    fn outcomes(changes: &mut Vec<Change>, response: &DeleteRecordsResponse) {
        let topics = response.topics.iter();
        let results = topics.map(|t| {
            (
                t.name.0.clone(),
                first_error(t.partitions.iter().map(|p| p.error_code)),
            )
        });
        set_codes(changes, NONE, results);
    }
}

impl Audited for AlterPartitionReassignmentsRequest {
    fn changes(&self, _: &Image) -> Vec<Change> {
        let unpins = self.unknown_tagged_fields.contains_key(&UNPIN_TAG);
        let changes = self.topics.iter().map(|topic| {
            let moves = topic.partitions.iter().map(|p| match &p.replicas {
                _ if unpins => format!("unpin partition {}", p.partition_index),
                Some(ids) => format!(
                    "move partition {} to [{}]",
                    p.partition_index,
                    list(ids.iter().map(|id| id.0))
                ),
                None => format!("cancel the move of partition {}", p.partition_index),
            });
            Change::new(TOPIC, &topic.name, list(moves))
        });
        changes.collect()
    }

    fn outcomes(changes: &mut Vec<Change>, response: &AlterPartitionReassignmentsResponse) {
        let topics = response.responses.iter();
        let results = topics.map(|t| {
            (
                t.name.0.clone(),
                first_error(t.partitions.iter().map(|p| p.error_code)),
            )
        });
        set_codes(changes, response.error_code, results);
    }
}

impl Audited for ElectLeadersRequest {
    fn changes(&self, _: &Image) -> Vec<Change> {
        let election = if self.election_type == 0 {
            "preferred"
        } else {
            "unclean"
        };
        let Some(topics) = &self.topic_partitions else {
            let detail = format!("{election} election of all partitions");
            return vec![Change::new(CLUSTER, &CLUSTER_NAME.into(), detail)];
        };
        let changes = topics.iter().map(|topic| {
            Change::new(
                TOPIC,
                &topic.topic,
                format!(
                    "{election} election of partitions {}",
                    list(&topic.partitions)
                ),
            )
        });
        changes.collect()
    }

    fn outcomes(changes: &mut Vec<Change>, response: &ElectLeadersResponse) {
        let topics = response.replica_election_results.iter();
        let results = topics.map(|t| {
            (
                t.topic.0.clone(),
                first_error(t.partition_result.iter().map(|p| p.error_code)),
            )
        });
        set_codes(changes, response.error_code, results);
    }
}

impl Audited for WriteTxnMarkersRequest {
    fn changes(&self, _: &Image) -> Vec<Change> {
        let changes = self.markers.iter().flat_map(|marker| {
            let (end, id) = (
                if marker.transaction_result {
                    "commit"
                } else {
                    "abort"
                },
                marker.producer_id.0,
            );
            marker.topics.iter().map(move |topic| {
                let partitions = list(&topic.partition_indexes);
                Change::new(
                    TOPIC,
                    &topic.name,
                    format!("{end} the transaction of producer {id} in partitions {partitions}"),
                )
            })
        });
        changes.collect()
    }

    /// The response has the topics in the order of the request.
    fn outcomes(changes: &mut Vec<Change>, response: &WriteTxnMarkersResponse) {
        let topics = response.markers.iter().flat_map(|marker| &marker.topics);
        for (change, topic) in changes.iter_mut().zip(topics) {
            change.code = Some(first_error(topic.partitions.iter().map(|p| p.error_code)));
        }
    }
}
