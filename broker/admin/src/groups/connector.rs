//! The offset metadata on which the ids of a connector's deliveries depend.

use std::collections::BTreeMap;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::OffsetFetchRequest;
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use ottla_base::connector_offsets::{MARK_PREFIX, kept_metadata};

use super::group_id;
use crate::offsets::TopicPartition;
use crate::{Cluster, Error, Result, check, retry};

/// What each partition keeps when its offset is moved. Empty unless the group is a connector's.
#[derive(Default)]
pub struct Marks(BTreeMap<TopicPartition, String>);

impl Marks {
    pub async fn read(cluster: &Cluster, group: &str) -> Result<Marks> {
        let all_topics = OffsetFetchRequestGroup::default().with_topics(None);
        let request = OffsetFetchRequest::default()
            .with_groups(vec![all_topics.with_group_id(group_id(group))]);
        let action = format!("read the offsets of group {group}");
        let read = retry(|| async {
            let mut marks = BTreeMap::new();
            for found in cluster
                .call_coordinator(group, 8..=8, &request)
                .await?
                .groups
            {
                check(&action, found.error_code, None)?;
                for topic in &found.topics {
                    for partition in &topic.partitions {
                        check(&action, partition.error_code, None)?;
                        let kept = kept_metadata(partition.metadata.as_deref().unwrap_or_default());
                        if !kept.is_empty() {
                            let key = (topic.name.to_string(), partition.partition_index);
                            marks.insert(key, kept.to_owned());
                        }
                    }
                }
            }
            Ok(Marks(marks))
        });
        match read.await {
            // A new group, or a share group.
            Err(error) if error.code() == Some(ResponseError::GroupIdNotFound) => {
                Ok(Marks::default())
            }
            read => read,
        }
    }

    /// The metadata to commit with a new offset. A sink would take an offset without any for one of release 0.1.
    pub fn metadata(&self, partition: &TopicPartition, has_offset: bool) -> &str {
        match self.0.get(partition) {
            Some(kept) => kept,
            None if has_offset || self.0.is_empty() => "",
            None => MARK_PREFIX,
        }
    }
}

/// Fails if deleting the group would lose what a connector has noted about its deliveries.
pub async fn check_not_of_connector(cluster: &Cluster, group: &str) -> Result<()> {
    let Marks(marks) = Marks::read(cluster, group).await?;
    if marks.values().all(|kept| kept == MARK_PREFIX) {
        return Ok(());
    }
    let name = group.strip_prefix("connect-").unwrap_or("NAME");
    Err(Error::conflict(format!(
        "group {group} belongs to a connector, which needs it to recognize the records that it delivers again. \
         To start over, run `ottla connector offsets reset {name}`. If the connector is gone for good, run \
         `ottla group delete --force {group}`"
    )))
}
