//! What a broker needs from a group after a recovery.

use ottla_log::{Op, StoreError};

use crate::format::recovery::{self, PendingRecovery};
use crate::group::Group;
use crate::model::producers::ProducerState;
use crate::off_reactor;
use crate::partition::Partition;

impl Group {
    /// The recovery of this replica, until [`Group::clear_pending_recovery`].
    pub async fn pending_recovery(&self) -> Result<Option<PendingRecovery>, StoreError> {
        let (store, key) = (self.log.store.clone(), recovery::key(self.id));
        let row = off_reactor(move || store.state(key)).await?;
        row.map(|row| PendingRecovery::decode(&row)).transpose()
    }

    pub async fn clear_pending_recovery(&self) -> Result<(), StoreError> {
        let (store, key) = (self.log.store.clone(), recovery::key(self.id));
        off_reactor(move || store.write(vec![Op::DeleteState { key }])).await
    }

    /// Reads from a producer's state at the high watermark. `None` if the partition does not know the producer.
    pub async fn with_producer<T>(
        &self,
        partition: &Partition,
        id: i64,
        read: impl Fn(&ProducerState) -> T,
    ) -> Result<Option<T>, StoreError> {
        if let Some(found) = partition.with_state(|state| state.producers.get(id).map(&read)) {
            return Ok(Some(found));
        }
        let (store, rows, partition) = (
            self.log.store.clone(),
            self.log.producer_rows(),
            partition.id,
        );
        let stored = off_reactor(move || rows.get(&*store, partition, id)).await?;
        Ok(stored.as_ref().map(read))
    }
}
