//! Changes of groups and their offsets. A group's offsets have one change per topic.

use kafka_protocol::messages::*;
use ottla_proto::metadata::Image;

use super::{Audited, Change, GROUP, first_error, list, set_codes};
use crate::kafka::api::errors::NONE;

fn of_offsets(group_id: &GroupId, topic: &TopicName, partitions: String) -> Change {
    let detail = format!("topic {}: {partitions}", topic.as_str());
    Change::new(GROUP, group_id, detail).keyed(topic.0.clone())
}

impl Audited for DeleteGroupsRequest {
    fn changes(&self, _: &Image) -> Vec<Change> {
        self.groups_names
            .iter()
            .map(|id| Change::new(GROUP, id, String::new()))
            .collect()
    }

    fn outcomes(changes: &mut Vec<Change>, response: &DeleteGroupsResponse) {
        set_codes(
            changes,
            NONE,
            response
                .results
                .iter()
                .map(|g| (g.group_id.0.clone(), g.error_code)),
        );
    }
}

impl Audited for OffsetDeleteRequest {
    fn changes(&self, _: &Image) -> Vec<Change> {
        let changes = self.topics.iter().map(|topic| {
            let indexes = list(topic.partitions.iter().map(|p| p.partition_index));
            of_offsets(&self.group_id, &topic.name, format!("partitions {indexes}"))
        });
        changes.collect()
    }

    fn outcomes(changes: &mut Vec<Change>, response: &OffsetDeleteResponse) {
        let topics = response.topics.iter();
        let results = topics.map(|t| {
            (
                t.name.0.clone(),
                first_error(t.partitions.iter().map(|p| p.error_code)),
            )
        });
        set_codes(changes, response.error_code, results);
    }
}

impl Audited for AlterShareGroupOffsetsRequest {
    fn changes(&self, _: &Image) -> Vec<Change> {
        let changes = self.topics.iter().map(|topic| {
            let partitions = topic.partitions.iter();
            let offsets = partitions.map(|p| {
                format!(
                    "partition {} to offset {}",
                    p.partition_index, p.start_offset
                )
            });
            of_offsets(&self.group_id, &topic.topic_name, list(offsets))
        });
        changes.collect()
    }

    fn outcomes(changes: &mut Vec<Change>, response: &AlterShareGroupOffsetsResponse) {
        let topics = response.responses.iter();
        let results = topics.map(|t| {
            (
                t.topic_name.0.clone(),
                first_error(t.partitions.iter().map(|p| p.error_code)),
            )
        });
        set_codes(changes, response.error_code, results);
    }
}

impl Audited for DeleteShareGroupOffsetsRequest {
    fn changes(&self, _: &Image) -> Vec<Change> {
        let names = self.topics.iter().map(|topic| &topic.topic_name);
        names
            .map(|name| of_offsets(&self.group_id, name, "all partitions".to_owned()))
            .collect()
    }

    fn outcomes(changes: &mut Vec<Change>, response: &DeleteShareGroupOffsetsResponse) {
        let results = response
            .responses
            .iter()
            .map(|t| (t.topic_name.0.clone(), t.error_code));
        set_codes(changes, response.error_code, results);
    }
}
