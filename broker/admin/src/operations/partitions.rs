//! Selects partitions, and returns their leadership to the preferred replicas.

use std::collections::BTreeMap;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::ElectLeadersRequest;
use kafka_protocol::messages::elect_leaders_request::TopicPartitions;
use serde::Serialize;

use super::BROKER_TIMEOUT_MS;
use crate::groups::Selection;
use crate::metadata::{Metadata, Partition, topic_name};
use crate::offsets::TopicPartition;
use crate::{Cluster, Error, Result, check, retry, topics};

#[derive(Clone, Debug, Serialize)]
pub struct Placement {
    pub topic: String,
    #[serde(flatten)]
    pub state: Partition,
}

impl Placement {
    pub fn key(&self) -> TopicPartition {
        (self.topic.clone(), self.state.partition)
    }
}

/// The result of a request that succeeds or fails for each partition.
#[derive(Debug, Default, Serialize)]
pub struct Outcome {
    pub changed: Vec<TopicPartition>,
    pub errors: Vec<Error>,
}

impl Outcome {
    pub(super) fn add(&mut self, partition: TopicPartition, result: Result<()>) {
        match result {
            Ok(()) => self.changed.push(partition),
            Err(error) => self.errors.push(error),
        }
    }
}

/// The selected partitions in order, or all partitions if `selections` is empty.
pub async fn select(
    cluster: &Cluster,
    selections: &[Selection],
) -> Result<(Metadata, Vec<Placement>)> {
    let metadata = cluster.metadata().await?;
    let mut selected = BTreeMap::new();
    let mut add = |topic: &String, state: &Partition| {
        selected.insert((topic.clone(), state.partition), state.clone());
    };
    for (name, topic) in metadata.topics.iter().filter(|_| selections.is_empty()) {
        topic.partitions.iter().for_each(|state| add(name, state));
    }
    for Selection { topic, partitions } in selections {
        let all = match metadata.topics.get(topic) {
            Some(found) => found.partitions.clone(),
            // Only a request that names the topic says whether it is missing or denied.
            None => {
                let named = cluster.metadata_of(&[topic]).await?;
                named.topic(topic)?.partitions.clone()
            }
        };
        let numbers = partitions.clone();
        for number in numbers.unwrap_or_else(|| all.iter().map(|p| p.partition).collect()) {
            let Ok(index) = all.binary_search_by_key(&number, |p| p.partition) else {
                return Err(Error::not_found(format!(
                    "topic {topic} has no partition {number}; its partitions are 0 to {}",
                    all.len().saturating_sub(1)
                )));
            };
            add(topic, &all[index]);
        }
    }
    let placements = selected.into_iter();
    let placements = placements.map(|((topic, _), state)| Placement { topic, state });
    Ok((metadata, placements.collect()))
}

/// Transfers each leadership to the partition's first replica, unless that has it already.
pub async fn elect_leaders(cluster: &Cluster, selections: &[Selection]) -> Result<Outcome> {
    let (_, mut placements) = select(cluster, selections).await?;
    placements.retain(|placement| !has_preferred_leader(placement));
    let mut outcome = Outcome::default();
    if placements.is_empty() {
        return Ok(outcome);
    }
    let topics = placements.chunk_by(|a, b| a.topic == b.topic).map(|topic| {
        TopicPartitions::default()
            .with_topic(topic_name(&topic[0].topic))
            .with_partitions(topic.iter().map(|p| p.state.partition).collect())
    });
    let request = ElectLeadersRequest::default()
        .with_topic_partitions(Some(topics.collect()))
        .with_timeout_ms(BROKER_TIMEOUT_MS);
    let results = retry(|| async {
        let response = cluster.call_controller(1..=1, &request).await?;
        check("elect leaders", response.error_code, None)?;
        Ok(response.replica_election_results)
    });
    for topic in results.await? {
        for result in topic.partition_result {
            let (name, number) = (topic.topic.to_string(), result.partition_id);
            if result.error_code != ResponseError::ElectionNotNeeded.code() {
                let action = format!("elect the leader of {name}:{number}");
                let elected = check(&action, result.error_code, result.error_message);
                outcome.add((name, number), elected);
            }
        }
    }
    outcome.changed.sort();
    topics::wait_until(|| async {
        let (_, mut placements) = select(cluster, selections).await?;
        placements.retain(|placement| outcome.changed.binary_search(&placement.key()).is_ok());
        Ok(placements.iter().all(has_preferred_leader))
    })
    .await;
    Ok(outcome)
}

fn has_preferred_leader(placement: &Placement) -> bool {
    placement.state.leader.as_ref() == placement.state.replicas.first()
}
