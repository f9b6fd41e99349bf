//! Finds the open transactions at which a read of committed records ends.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;

use kafka_protocol::messages::{ListTransactionsRequest, ProducerId};

use super::selection::Selection;
use crate::Cluster;
use crate::metadata::Metadata;
use crate::offsets::{self, Position, TopicPartition};
use crate::operations::transactions::producers;

/// A transaction, and the partitions in which it is the oldest open one.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct OpenTransaction {
    /// Unknown without Describe on the id.
    pub transactional_id: Option<String>,
    pub producer_id: Option<i64>,
    /// Each partition with its last stable offset.
    pub stops: Vec<(i32, i64)>,
    /// How many offsets follow those.
    pub hidden: i64,
}

impl fmt::Display for OpenTransaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.transactional_id, self.producer_id) {
            (Some(id), _) => write!(f, "the open transaction {id:?}")?,
            (None, Some(producer)) => write!(f, "an open transaction of producer {producer}")?,
            (None, None) => write!(f, "an open transaction")?,
        }
        write!(f, " hides up to {} records", self.hidden)?;
        if let Some(((partition, offset), others)) = self.stops.split_first() {
            write!(f, " from offset {offset} of partition {partition}")?;
            if !others.is_empty() {
                write!(f, " and in {} more", others.len())?;
            }
        }
        Ok(())
    }
}

/// Leaves out the partitions that are unavailable, which a reader reports.
pub async fn open_transactions(cluster: &Cluster, selection: &Selection) -> Vec<OpenTransaction> {
    let name = selection.topic.as_str();
    let Ok(metadata) = cluster.metadata_of(&[name]).await else {
        return Vec::new();
    };
    let all = metadata
        .topics
        .get(name)
        .into_iter()
        .flat_map(|topic| &topic.partitions);
    let keys = all
        .map(|each| each.partition)
        .filter(|number| selection.partitions.is_empty() || selection.partitions.contains(number));
    let keys = Vec::from_iter(keys.map(|number| (name.to_owned(), number)));
    // In this order, a record written between the two requests does not look like an open transaction.
    let ends = offsets::list(cluster, &metadata, &keys, Position::End).await;
    let stable = offsets::list(cluster, &metadata, &keys, Position::LastStable).await;
    let mut blocked = BTreeMap::new();
    for key in &keys {
        if let (Ok(stable), Ok(end)) = (&stable[key], &ends[key])
            && stable < end
        {
            blocked.insert(key.1, *stable..*end);
        }
    }
    if blocked.is_empty() {
        return Vec::new();
    }
    let keys = Vec::from_iter(blocked.keys().map(|number| (name.to_owned(), *number)));
    let producers = oldest_producers(cluster, &keys).await;
    let ids = transactional_ids(cluster, &metadata, producers.values().copied().collect()).await;
    let mut found = BTreeMap::new();
    for (partition, offsets) in blocked {
        let producer_id = producers.get(&partition).copied();
        let open = found.entry(producer_id).or_insert_with(|| OpenTransaction {
            transactional_id: producer_id.and_then(|id| ids.get(&id).cloned()),
            producer_id,
            stops: Vec::new(),
            hidden: 0,
        });
        open.stops.push((partition, offsets.start));
        open.hidden = open
            .hidden
            .saturating_add(offsets.end.saturating_sub(offsets.start));
    }
    found.into_values().collect()
}

/// The producer of each partition's oldest open transaction.
async fn oldest_producers(cluster: &Cluster, partitions: &[TopicPartition]) -> BTreeMap<i32, i64> {
    let mut all = producers(cluster, partitions).await.unwrap_or_default();
    all.retain(|producer| producer.transaction_start_offset.is_some());
    // The last entry for a partition stays in the map.
    all.sort_by_key(|producer| Reverse(producer.transaction_start_offset));
    let pairs = all.iter().map(|each| (each.partition, each.producer_id));
    pairs.collect()
}

async fn transactional_ids(
    cluster: &Cluster,
    metadata: &Metadata,
    producers: Vec<i64>,
) -> BTreeMap<i64, String> {
    if producers.is_empty() {
        return BTreeMap::new();
    }
    let request = ListTransactionsRequest::default()
        .with_producer_id_filters(producers.into_iter().map(ProducerId).collect());
    let responses = cluster.call_each(&metadata.brokers, 0..=0, &request).await;
    let states = responses
        .into_iter()
        .flatten()
        .flat_map(|response| response.transaction_states);
    states
        .map(|state| (state.producer_id.0, state.transactional_id.0.to_string()))
        .collect()
}
