//! Verification (KIP-890): before a partition accepts the first batch of a transaction, its leader makes sure that the
//! coordinator will send it a marker.

use kafka_protocol::error::ResponseError;
use ottla_coordinator::partition_for;
use ottla_coordinator::transactions::Producer;
use ottla_proto::ids::NodeId;
use ottla_proto::limits::TRANSACTION_VERIFY_WAIT_MS;
use ottla_proto::metadata::Image;
use ottla_proto::peer::{NamedPartition, VerifyTransaction, control_request};

use super::{DISABLED, TRANSACTION_STATE_TOPIC, Transactions};

impl Transactions {
    /// The coordinator's error code for each partition. `add`: adds the partitions to the transaction (KIP-890 v2).
    /// The partitions must exist in this broker's metadata.
    pub async fn verify(
        &self,
        transactional_id: &str,
        producer_id: i64,
        producer_epoch: i16,
        partitions: &[(String, i32)],
        add: bool,
    ) -> Vec<i16> {
        let failed = |error: ResponseError| vec![error.code(); partitions.len()];
        if !self.is_enabled() {
            return failed(DISABLED);
        }
        let image = self.node.metadata.current();
        let Some(coordinator) = self.coordinator_of(&image, transactional_id) else {
            return failed(ResponseError::CoordinatorNotAvailable);
        };
        let named = |(topic, index): &(String, i32)| NamedPartition {
            topic: topic.clone(),
            index: *index,
        };
        let request = control_request::Kind::VerifyTransaction(VerifyTransaction {
            transactional_id: transactional_id.to_owned(),
            producer_id,
            producer_epoch: producer_epoch.into(),
            partitions: partitions.iter().map(named).collect(),
            add,
            metadata_offset: image.applied_offset(),
        });
        drop(image);
        let (count, wait_ms) = (partitions.len(), TRANSACTION_VERIFY_WAIT_MS);
        let codes = self.call(coordinator, request, count, wait_ms).await;
        codes.unwrap_or_else(|| failed(ResponseError::CoordinatorNotAvailable))
    }

    fn coordinator_of(&self, image: &Image, transactional_id: &str) -> Option<NodeId> {
        let partitions = &image.topic(TRANSACTION_STATE_TOPIC)?.partitions;
        let index = partition_for(transactional_id, partitions.len().max(1) as i32);
        let (leader, _) = self.leader_of(image, partitions.get(index as usize)?)?;
        Some(leader)
    }

    /// The coordinator's side of [`Transactions::verify`].
    pub async fn answer_verification(&self, request: VerifyTransaction) -> Vec<i16> {
        // The caller has seen `ottla.version` 1, and this broker soon will.
        if !self.is_enabled() {
            return vec![ResponseError::CoordinatorNotAvailable.code(); request.partitions.len()];
        }
        let producer = Producer {
            id: request.producer_id,
            epoch: i16::try_from(request.producer_epoch).unwrap_or(-1),
        };
        let partitions = request.partitions.into_iter();
        let partitions = partitions.map(|p| (p.topic, p.index)).collect();
        let (id, offset) = (&request.transactional_id, request.metadata_offset);
        self.add_as_of(id, producer, partitions, !request.add, offset)
            .await
    }
}
