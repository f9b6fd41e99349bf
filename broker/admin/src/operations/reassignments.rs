//! Moves replicas between brokers in two steps: a plan, and its application.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, BrokerId, ListPartitionReassignmentsRequest,
};
use ottla_client::Backoff;
use ottla_proto::metadata::PIN_TAG;
use serde::Serialize;

use super::configs::{self, Resource};
use super::partitions::{self, Outcome, Placement};
use super::{BROKER_TIMEOUT_MS, brokers, pins};
use crate::groups::Selection;
use crate::metadata::{Metadata, topic_name};
use crate::offsets::TopicPartition;
use crate::{Cluster, Error, Result, Warnings, check, retry, topics};

pub enum Target {
    /// The first is the preferred leader.
    Replicas(Vec<i32>),
    ReplicationFactor(usize),
}

#[derive(Debug, Serialize)]
pub struct Move {
    pub topic: String,
    pub partition: i32,
    pub current_replicas: Vec<i32>,
    pub new_replicas: Vec<i32>,
}

impl Move {
    /// Whether it only pins the partition where it is.
    pub fn is_in_place(&self) -> bool {
        self.new_replicas == self.current_replicas
    }

    /// The balancer may move such a partition on as soon as it has its new number of replicas.
    fn changes_factor(&self) -> bool {
        self.current_replicas.len() != self.new_replicas.len()
    }
}

#[derive(Debug, Default, Serialize)]
pub struct Listing {
    pub moves: Vec<Ongoing>,
    /// Why moves wait.
    pub warnings: Warnings,
}

#[derive(Debug, Serialize)]
pub struct Ongoing {
    pub topic: String,
    pub partition: i32,
    /// Includes those that are being added and removed.
    pub replicas: Vec<i32>,
    pub adding: Vec<i32>,
    pub removing: Vec<i32>,
}

/// The reassignments in progress, in order.
pub async fn list(cluster: &Cluster) -> Result<Listing> {
    let request = ListPartitionReassignmentsRequest::default()
        .with_topics(None)
        .with_timeout_ms(BROKER_TIMEOUT_MS);
    let response = retry(|| async {
        let response = cluster.call_controller(0..=0, &request).await?;
        let message = response.error_message.clone();
        check("list the reassignments", response.error_code, message)?;
        Ok(response)
    })
    .await?;
    let mut listing = Listing::default();
    for line in response.error_message.unwrap_or_default().lines() {
        listing.warnings.add(line.to_owned());
    }
    let ids = |ids: &[BrokerId]| Vec::from_iter(ids.iter().map(|id| id.0));
    for topic in &response.topics {
        listing
            .moves
            .extend(topic.partitions.iter().map(|p| Ongoing {
                topic: topic.name.to_string(),
                partition: p.partition_index,
                replicas: ids(&p.replicas),
                adding: ids(&p.adding_replicas),
                removing: ids(&p.removing_replicas),
            }));
    }
    listing
        .moves
        .sort_by_key(|m| (m.topic.clone(), m.partition));
    Ok(listing)
}

impl Listing {
    fn partitions(&self) -> BTreeSet<TopicPartition> {
        let moves = self.moves.iter();
        moves.map(|m| (m.topic.clone(), m.partition)).collect()
    }
}

/// Changes nothing. Partitions that already have the target are left out, unless named replicas are to pin them.
pub async fn plan(
    cluster: &Cluster,
    selections: &[Selection],
    target: &Target,
) -> Result<Vec<Move>> {
    let moving = list(cluster).await?.partitions();
    let (metadata, placements) = partitions::select(cluster, selections).await?;
    if let Some((topic, number)) = placements
        .iter()
        .map(Placement::key)
        .find(|key| moving.contains(key))
    {
        return Err(Error::conflict(format!(
            "{topic}:{number} is being moved. Wait for that, or end it with `ottla partition cancel`"
        )));
    }
    // Partitions with the same replicas stay together, so that Ottla moves their Raft group as a unit.
    let mut lists: BTreeMap<&[i32], usize> = BTreeMap::new();
    for placement in &placements {
        *lists.entry(&placement.state.replicas).or_default() += 1;
    }
    let mut new_lists = BTreeMap::new();
    let mut loads = match target {
        Target::Replicas(_) => BTreeMap::new(),
        Target::ReplicationFactor(_) => loads(cluster, &metadata).await?,
    };
    for (current, count) in lists {
        let new = match target {
            Target::Replicas(new) => checked(&metadata, current, new)?,
            Target::ReplicationFactor(factor) => resized(&metadata, &loads, current, *factor)?,
        };
        for id in new.iter().filter(|id| !current.contains(id)) {
            loads.entry(*id).and_modify(|load| *load += count);
        }
        new_lists.insert(current, new);
    }
    let moves = placements.iter().map(|Placement { topic, state }| Move {
        topic: topic.clone(),
        partition: state.partition,
        current_replicas: state.replicas.clone(),
        new_replicas: new_lists[&state.replicas[..]].clone(),
    });
    let needs_pin = |m: &Move| {
        matches!(target, Target::Replicas(_))
            && pins::is_pinned(&metadata, &m.topic, m.partition) == Some(false)
    };
    Ok(moves.filter(|m| !m.is_in_place() || needs_pin(m)).collect())
}

fn checked(metadata: &Metadata, current: &[i32], new: &[i32]) -> Result<Vec<i32>> {
    for (index, id) in new.iter().enumerate() {
        if new[..index].contains(id) {
            return Err(Error::invalid(format!("broker {id} is named twice")));
        }
        if !current.contains(id) {
            brokers::live(metadata, *id)?;
        }
    }
    Ok(new.to_vec())
}

/// The number of replicas on each broker that takes new ones: it runs, and is neither drained nor cordoned.
async fn loads(cluster: &Cluster, metadata: &Metadata) -> Result<BTreeMap<i32, usize>> {
    let mut loads = BTreeMap::new();
    for broker in &metadata.brokers {
        let entries = configs::describe(cluster, &Resource::Broker(broker.id)).await?;
        let is_closed = entries.iter().any(|entry| {
            matches!(
                (entry.name.as_str(), entry.value.as_deref()),
                ("ottla.broker.drain", Some("true")) | ("cordoned.log.dirs", Some("*"))
            )
        });
        if !is_closed {
            loads.insert(broker.id, 0);
        }
    }
    let partitions = metadata.topics.values().flat_map(|topic| &topic.partitions);
    for id in partitions.flat_map(|partition| &partition.replicas) {
        loads.entry(*id).and_modify(|load| *load += 1);
    }
    Ok(loads)
}

/// Prefers, in this order: current replicas, running brokers, unused racks, and the current order or the lowest load.
fn resized(
    metadata: &Metadata,
    loads: &BTreeMap<i32, usize>,
    current: &[i32],
    factor: usize,
) -> Result<Vec<i32>> {
    let rack = |id: i32| metadata.broker(id)?.rack.as_ref();
    let position = |id: &i32| current.iter().position(|other| other == id);
    let mut chosen: Vec<i32> = Vec::new();
    while chosen.len() < factor {
        let candidates = current.iter().chain(loads.keys()).copied();
        let best = candidates
            .filter(|id| !chosen.contains(id))
            .min_by_key(|id| {
                (
                    position(id).is_none(),
                    metadata.broker(*id).is_none(),
                    chosen
                        .iter()
                        .filter(|other| rack(**other) == rack(*id))
                        .count(),
                    position(id).or_else(|| loads.get(id).copied()),
                )
            });
        let best = best.ok_or_else(|| {
            Error::invalid(format!(
                "{factor} replicas need {factor} brokers, and only {} can hold them",
                chosen.len()
            ))
        })?;
        chosen.push(best);
    }
    chosen.sort_by_key(|id| position(id).unwrap_or(usize::MAX));
    Ok(chosen)
}

/// Starts the moves.
pub async fn start(cluster: &Cluster, moves: &[Move]) -> Result<Outcome> {
    alter(cluster, "move", None, changes(moves)).await
}

/// As [`start`], and also pins the partitions that only gain or lose replicas.
pub async fn start_pinned(cluster: &Cluster, moves: &[Move]) -> Result<Outcome> {
    let mut outcome = alter(cluster, "move", Some(PIN_TAG), changes(moves)).await?;
    let in_place = moves.iter().filter(|m| m.is_in_place());
    let in_place = Vec::from_iter(in_place.map(|m| (m.topic.clone(), m.partition)));
    if outcome.errors.is_empty() && !in_place.is_empty() {
        pins::wait_until_visible(cluster, &in_place, true).await;
        // A controller of an earlier release accepts the request and ignores the pin.
        let (copied, metadata) = (list(cluster).await?.moves, cluster.metadata().await?);
        let is_ignored = |key: &(String, i32)| {
            in_place.contains(key)
                && pins::is_pinned(&metadata, &key.0, key.1) == Some(false)
                && !copied
                    .iter()
                    .any(|m| (&m.topic, m.partition) == (&key.0, key.1))
        };
        for (topic, partition) in outcome.changed.extract_if(.., |key| is_ignored(key)) {
            outcome.errors.push(Error::invalid(format!(
                "{topic}-{partition} was not pinned: the controller runs an earlier release. Upgrade all nodes"
            )));
        }
    }
    Ok(outcome)
}

/// A topic, a partition, and its new replicas or `None` to cancel.
type Change<'a> = (&'a str, i32, Option<&'a [i32]>);

fn changes(moves: &[Move]) -> Vec<Change<'_>> {
    let changes = moves.iter();
    let changes = changes.map(|m| (&m.topic[..], m.partition, Some(&m.new_replicas[..])));
    changes.collect()
}

/// The reassignments in progress among the selected partitions.
pub async fn plan_cancel(cluster: &Cluster, selections: &[Selection]) -> Result<Vec<Ongoing>> {
    let (_, placements) = partitions::select(cluster, selections).await?;
    let selected = BTreeSet::from_iter(placements.iter().map(Placement::key));
    let mut moves = list(cluster).await?.moves;
    moves.retain(|m| selected.contains(&(m.topic.clone(), m.partition)));
    Ok(moves)
}

/// Leaves the partitions on their original replicas.
pub async fn cancel(cluster: &Cluster, moves: &[Ongoing]) -> Result<Outcome> {
    let changes = moves.iter().map(|m| (&m.topic[..], m.partition, None));
    alter(cluster, "cancel the move of", None, changes.collect()).await
}

pub(super) async fn alter(
    cluster: &Cluster,
    verb: &str,
    tag: Option<i32>,
    changes: Vec<Change<'_>>,
) -> Result<Outcome> {
    let mut request =
        AlterPartitionReassignmentsRequest::default().with_timeout_ms(BROKER_TIMEOUT_MS);
    let tag = tag.map(|tag| (tag, Bytes::new()));
    request.unknown_tagged_fields.extend(tag);
    for topic in changes.chunk_by(|a, b| a.0 == b.0) {
        let partitions = topic.iter().map(|(_, number, replicas)| {
            ReassignablePartition::default()
                .with_partition_index(*number)
                .with_replicas(replicas.map(|ids| ids.iter().copied().map(BrokerId).collect()))
        });
        request.topics.push(
            ReassignableTopic::default()
                .with_name(topic_name(topic[0].0))
                .with_partitions(partitions.collect()),
        );
    }
    let responses = topics::submit(|| async {
        let response = cluster.call_controller(0..=0, &request).await?;
        let action = format!("{verb} partitions");
        check(&action, response.error_code, response.error_message)?;
        Ok(response.responses)
    });
    let mut outcome = Outcome::default();
    for topic in responses.await? {
        for result in topic.partitions {
            let (name, number) = (topic.name.to_string(), result.partition_index);
            let action = format!("{verb} {name}:{number}");
            let altered = check(&action, result.error_code, result.error_message);
            outcome.add((name, number), altered);
        }
    }
    Ok(outcome)
}

/// Waits until the moves have ended, and reports how many remain and why they wait. Fails if one was cancelled.
pub async fn wait(
    cluster: &Cluster,
    moves: &[Move],
    mut report: impl FnMut(usize, &[String]),
) -> Result<()> {
    let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
    loop {
        let listing = list(cluster).await?;
        let moving = listing.partitions();
        let resizing = listing.moves.iter();
        let resizing = resizing.filter(|m| m.adding.len() != m.removing.len());
        let resizing = BTreeSet::from_iter(resizing.map(|m| (m.topic.clone(), m.partition)));
        let is_moving = |m: &&Move| match m.changes_factor() {
            true => resizing.contains(&(m.topic.clone(), m.partition)),
            false => moving.contains(&(m.topic.clone(), m.partition)),
        };
        match moves.iter().filter(is_moving).count() {
            0 => break,
            remaining => report(remaining, &listing.warnings),
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
    topics::wait_until(|| async { Ok(unfinished(cluster, moves).await?.is_none()) }).await;
    match unfinished(cluster, moves).await? {
        None => Ok(()),
        Some(Move {
            topic, partition, ..
        }) => Err(Error::conflict(format!(
            "the move of {topic}:{partition} was cancelled. Check `ottla cluster health`"
        ))),
    }
}

async fn unfinished<'a>(cluster: &Cluster, moves: &'a [Move]) -> Result<Option<&'a Move>> {
    let listing = list(cluster).await?;
    let leaving = listing.moves.iter();
    let leaving = BTreeMap::from_iter(leaving.map(|m| ((&m.topic, m.partition), &m.removing)));
    let metadata = cluster.metadata().await?;
    Ok(moves.iter().find(|m| {
        let leaving = leaving.get(&(&m.topic, m.partition));
        let stays = |id: &&i32| leaving.is_none_or(|ids| !ids.contains(id));
        let topic = metadata.topics.get(&m.topic);
        let partition = topic.and_then(|topic| topic.partitions.get(m.partition as usize));
        partition.is_none_or(|partition| match m.changes_factor() {
            true => partition.replicas.iter().filter(stays).count() != m.new_replicas.len(),
            false => partition.replicas != m.new_replicas,
        })
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ErrorKind, testing};

    /// Broker 9 is down.
    fn racks() -> Metadata {
        let mut metadata = testing::metadata(&[1, 2, 3, 4, 5, 6], &[]);
        for (broker, rack) in metadata.brokers.iter_mut().zip("aabbcc".chars()) {
            broker.rack = Some(rack.to_string());
        }
        metadata
    }

    /// Broker 6 is drained.
    fn resize(current: &[i32], factor: usize) -> Result<Vec<i32>> {
        let loads = BTreeMap::from([(1, 5), (2, 0), (3, 7), (4, 3), (5, 9)]);
        resized(&racks(), &loads, current, factor)
    }

    #[test]
    fn replicas_are_added_in_unused_racks_and_then_on_the_emptiest_brokers() {
        for (current, expected) in [
            (vec![1], vec![1, 4]),
            (vec![1], vec![1, 4, 5]),
            (vec![3, 1], vec![3, 1, 5]),
            (vec![3, 1], vec![3, 1, 5, 2]),
            (vec![2, 1], vec![2, 1, 4]),
            (vec![6, 9], vec![6, 9, 2]),
        ] {
            assert_eq!(resize(&current, expected.len()).unwrap(), expected);
        }
        let error = resize(&[1], 6).unwrap_err();
        assert!(error.message.contains("only 5 can hold them"), "{error}");
    }

    #[test]
    fn a_lower_factor_keeps_running_replicas_in_distinct_racks_and_in_their_order() {
        for (current, expected) in [
            (vec![3, 1, 5], vec![3]),
            (vec![1, 2, 3], vec![1, 3]),
            (vec![9, 2, 1], vec![2, 1]),
            (vec![2, 1, 4, 3], vec![2, 1, 4]),
            (vec![9, 2, 1], vec![9, 2, 1]),
        ] {
            assert_eq!(resize(&current, expected.len()).unwrap(), expected);
        }
    }

    #[test]
    fn named_replicas_must_be_distinct_and_new_ones_must_run() {
        let kind = |current: &[i32], new: &[i32]| {
            checked(&racks(), current, new).map_err(|error| error.kind)
        };
        assert_eq!(kind(&[1, 9], &[9, 4]), Ok(vec![9, 4]));
        assert_eq!(kind(&[1, 2], &[1, 9]), Err(ErrorKind::NotFound));
        assert_eq!(kind(&[1, 2, 3], &[1, 4, 1]), Err(ErrorKind::Invalid));
    }
}
