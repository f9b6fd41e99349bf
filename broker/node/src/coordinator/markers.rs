//! Transaction markers for `__consumer_offsets`. They pass through the shard, which reads its log only when it loads.

use kafka_protocol::error::ResponseError;
use ottla_coordinator::{Cause, Command, EndTransaction, Producer, Response};

use super::Coordinators;
use crate::partitions::transactions::Marker;

impl Coordinators {
    /// Ends a transaction in one partition of `__consumer_offsets`. Returns Kafka's error code.
    pub async fn write_marker(&self, partition_index: i32, marker: Marker) -> i16 {
        let command = Command::WriteMarker(marker.into());
        let error = match self.ask_partition(partition_index, command).await {
            Ok(Response::MarkerWritten) => return 0,
            Ok(Response::Rejected(rejected)) => match rejected.cause {
                Cause::TransactionCoordinatorFenced => ResponseError::TransactionCoordinatorFenced,
                _ => ResponseError::InvalidProducerEpoch,
            },
            Ok(other) => unreachable!("a marker was answered with {other:?}"),
            // As in Kafka: the transaction coordinator looks up the leader and retries.
            Err(_) => ResponseError::NotLeaderOrFollower,
        };
        error.code()
    }
}

impl From<Marker> for EndTransaction {
    fn from(marker: Marker) -> EndTransaction {
        EndTransaction {
            producer: Producer {
                id: marker.producer_id,
                epoch: marker.producer_epoch,
            },
            committed: marker.committed,
            coordinator_epoch: marker.coordinator_epoch,
            bumps_epoch: marker.bumps_epoch,
        }
    }
}

impl From<EndTransaction> for Marker {
    fn from(end: EndTransaction) -> Marker {
        Marker {
            producer_id: end.producer.id,
            producer_epoch: end.producer.epoch,
            committed: end.committed,
            coordinator_epoch: end.coordinator_epoch,
            bumps_epoch: end.bumps_epoch,
        }
    }
}
