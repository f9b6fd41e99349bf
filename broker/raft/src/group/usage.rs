//! How much data a replica holds.

use ottla_proto::ids::PartitionId;

use crate::group::Group;
use crate::partition::Partition;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Usage {
    /// Includes what an unfinished snapshot has delivered to this process.
    pub stored_bytes: u64,
    /// All bytes ever appended to the partitions that still exist.
    pub appended_bytes: u64,
}

impl Usage {
    fn with(self, partition: &Partition) -> Usage {
        Usage {
            stored_bytes: self.stored_bytes + partition.size_bytes(),
            appended_bytes: self.appended_bytes
                + partition.with_state(|state| state.position_bytes),
        }
    }
}

impl Group {
    /// Of all partitions. Does not read the disk.
    pub fn usage(&self) -> Usage {
        let staged = Usage {
            stored_bytes: self.log.staged_bytes(),
            appended_bytes: 0,
        };
        let partitions = self.log.partitions();
        partitions
            .iter()
            .fold(staged, |sum, partition| sum.with(partition))
    }

    /// Zero for a partition that this replica does not have.
    pub fn partition_usage(&self, id: PartitionId) -> Usage {
        match self.log.has_partition(id) {
            true => Usage::default().with(&self.partition(id)),
            false => Usage::default(),
        }
    }
}
