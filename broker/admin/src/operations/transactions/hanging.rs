//! Finds and aborts transactions that are open in a partition although no coordinator will end them (KIP-664).

use kafka_protocol::ResponseError;
use kafka_protocol::messages::write_txn_markers_request::{
    WritableTxnMarker, WritableTxnMarkerTopic,
};
use kafka_protocol::messages::{
    DescribeTransactionsRequest, ProducerId, TransactionalId, WriteTxnMarkersRequest,
};

use super::{ONGOING, Producer, STATE_TOPIC, Transaction, list_open, producers};
use crate::metadata::topic_name;
use crate::offsets::TopicPartition;
use crate::{Cluster, Error, ErrorKind, Result, check, retry};

/// Fails unless every leader and every coordinator responds, so that a live transaction is never listed.
pub async fn find_hanging(
    cluster: &Cluster,
    partitions: &[TopicPartition],
) -> Result<Vec<Producer>> {
    let mut suspects = producers(cluster, partitions).await?;
    suspects.retain(|producer| producer.transaction_start_offset.is_some());
    if suspects.is_empty() {
        return Ok(suspects);
    }
    let open = all_open(cluster).await?;
    suspects.retain(|producer| !open.iter().any(|t| will_end(t, producer)));
    // A transaction that ended between the first two steps is not open in the partition any more.
    let later = producers(cluster, partitions).await?;
    suspects.retain(|producer| later.iter().any(|other| is_same(producer, other)));
    Ok(suspects)
}

/// The producer whose transaction begins at this offset. Fails unless that is hanging.
pub async fn plan_abort(
    cluster: &Cluster,
    partition: &TopicPartition,
    start_offset: i64,
) -> Result<Producer> {
    let partitions = std::slice::from_ref(partition);
    let begins_there =
        |producer: &Producer| producer.transaction_start_offset == Some(start_offset);
    let hanging = find_hanging(cluster, partitions).await?;
    if let Some(producer) = hanging.into_iter().find(begins_there) {
        return Ok(producer);
    }
    let producers = producers(cluster, partitions).await?;
    let producer = producers.into_iter().find(begins_there);
    let open = list_open(cluster).await?.transactions;
    let owner = producer.and_then(|producer| open.iter().find(|t| will_end(t, &producer)));
    let (topic, number) = partition;
    Err(match owner {
        Some(owner) => Error::conflict(format!(
            "this transaction is not hanging: it belongs to the transactional id {}, whose state is {}. \
             `ottla transaction terminate` aborts it in all its partitions",
            owner.transactional_id, owner.state
        )),
        None => Error::not_found(format!(
            "no open transaction begins at offset {start_offset} of {topic}:{number}. \
             `ottla transaction producers` shows the open ones"
        )),
    })
}

/// Writes an abort marker, if the transaction is still hanging.
pub async fn abort(cluster: &Cluster, planned: &Producer) -> Result<()> {
    let Producer {
        topic, partition, ..
    } = planned;
    let offset = planned.transaction_start_offset.unwrap_or(-1);
    let producer = plan_abort(cluster, &(topic.clone(), *partition), offset).await?;
    let named = WritableTxnMarkerTopic::default()
        .with_name(topic_name(topic))
        .with_partition_indexes(vec![*partition]);
    let marker = WritableTxnMarker::default()
        .with_producer_id(ProducerId(producer.producer_id))
        .with_producer_epoch(producer.producer_epoch as i16)
        .with_transaction_result(false)
        .with_coordinator_epoch(producer.coordinator_epoch.max(0))
        .with_topics(vec![named]);
    let request = WriteTxnMarkersRequest::default().with_markers(vec![marker]);
    retry(|| async {
        let metadata = cluster.metadata_of(&[topic]).await?;
        let leader = metadata.leader(topic, *partition)?;
        let response = cluster.call(&leader.address, 1..=1, &request).await?;
        let topics = response.markers.iter().flat_map(|marker| &marker.topics);
        let mut results = topics.flat_map(|topic| &topic.partitions);
        results.try_for_each(|result| check("abort the transaction", result.error_code, None))
    })
    .await
}

/// The open transactions of all coordinators, or an error if some may be missing.
async fn all_open(cluster: &Cluster) -> Result<Vec<Transaction>> {
    let incomplete = |kind, reason: &str| {
        let message = format!("cannot tell which transactions are hanging: {reason}");
        Error::new(kind, message)
    };
    // Listings silently omit the ids, and the partitions of the state topic, that the user may not describe.
    let any_id = TransactionalId(format!("{:x}", rand::random::<u64>()).into());
    let request = DescribeTransactionsRequest::default().with_transactional_ids(vec![any_id]);
    let probed = cluster.call_any(0..=0, &request).await?.transaction_states;
    let denied = ResponseError::TransactionalIdAuthorizationFailed.code();
    let metadata = cluster.metadata_of(&[STATE_TOPIC]).await?;
    if probed.iter().any(|state| state.error_code == denied)
        || metadata
            .topic(STATE_TOPIC)
            .is_err_and(|e| e.kind == ErrorKind::Denied)
    {
        let reason = format!("that needs Describe on all transactional ids and on {STATE_TOPIC}");
        return Err(incomplete(ErrorKind::Denied, &reason));
    }
    let listing = list_open(cluster).await?;
    match listing.warnings.first() {
        Some(reason) => Err(incomplete(ErrorKind::Unavailable, reason)),
        None => Ok(listing.transactions),
    }
}

fn will_end(transaction: &Transaction, producer: &Producer) -> bool {
    let partition = (producer.topic.clone(), producer.partition);
    // Once the outcome is decided, a coordinator lists only the partitions that await a marker.
    transaction.producer_id == producer.producer_id
        && (transaction.state != ONGOING || transaction.partitions.contains(&partition))
}

fn is_same(a: &Producer, b: &Producer) -> bool {
    (&a.topic, a.partition, a.transaction_start_offset)
        == (&b.topic, b.partition, b.transaction_start_offset)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_that_its_coordinator_will_end_is_not_hanging() {
        let producer = Producer {
            topic: "t".into(),
            partition: 1,
            producer_id: 7,
            producer_epoch: 0,
            last_sequence: 0,
            last_timestamp: None,
            transaction_start_offset: Some(42),
            coordinator_epoch: 0,
        };
        for (producer_id, state, topic, partition, expected) in [
            (7, "Ongoing", "t", 1, true),
            (7, "Ongoing", "t", 0, false),
            (7, "Ongoing", "other", 1, false),
            (8, "Ongoing", "t", 1, false),
            (7, "PrepareCommit", "t", 0, true),
            (7, "PrepareAbort", "t", 0, true),
            (8, "PrepareCommit", "t", 1, false),
        ] {
            let transaction = Transaction {
                transactional_id: "id".into(),
                state: state.into(),
                coordinator: 1,
                producer_id,
                // Ending a transaction can raise the epoch before the markers are written.
                producer_epoch: 1,
                timeout_ms: 60_000,
                start_time: Some(0),
                partitions: vec![(topic.into(), partition)],
            };
            assert_eq!(
                will_end(&transaction, &producer),
                expected,
                "{transaction:?}"
            );
        }
    }
}
