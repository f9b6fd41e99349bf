//! Damaged batches that no other replica can make good, where an operator accepts a loss: batches without
//! records take their places ([`lost_batch`](ottla_log::lost_batch)), so that readers, coordinators and
//! compaction get past them. What is around them stays.

use std::ops::Range;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use ottla_log::{Op, StateKey, StoreError, batch_span};
use ottla_proto::ids::PartitionId;
use ottla_proto::limits::MEND_READ_BYTES;

use crate::log::GroupLog;
use crate::log::loss_recovery::{aborted, say_lost};
use crate::partition::Partition;

impl GroupLog {
    /// Goes through all batches of a group of this one replica. Blocks on the disk, and reads everything.
    pub(crate) fn give_up_damaged(&self) -> Result<(), StoreError> {
        if !self.is_alone.load(Ordering::Acquire) {
            return Ok(());
        }
        for partition in self.partitions() {
            let (mut next, end) = (partition.bounds().log_start_offset, partition.tail_end());
            while next < end {
                let found = match self.store.batches(partition.id, next, end, MEND_READ_BYTES) {
                    Ok(found) => found,
                    Err(StoreError::Damaged { .. } | StoreError::Io(_)) => {
                        let behind = self.readable_after(partition.id, next, end);
                        self.give_up(&partition, next..behind)?;
                        next = behind;
                        continue;
                    }
                    Err(error) => return Err(error),
                };
                match found.last().and_then(|batch| batch_span(batch)) {
                    Some((_, last)) => next = last + 1,
                    None => break,
                }
            }
        }
        Ok(())
    }

    /// The first offset behind `damaged` at which reading works again. Whatever offset of a damaged batch is asked
    /// for, it fails: so it is looked for in growing steps, and then by halving.
    fn readable_after(&self, id: PartitionId, damaged: i64, end: i64) -> i64 {
        let works = |offset: i64| {
            let found = self.store.batches(id, offset, end, 1);
            offset >= end || found.is_ok()
        };
        let (mut bad, mut step) = (damaged, 1);
        let mut good = (damaged + 1).min(end);
        while !works(good) {
            bad = good;
            step *= 2;
            good = good.saturating_add(step).min(end);
        }
        while bad + 1 < good {
            let middle = bad + (good - bad) / 2;
            match works(middle) {
                true => good = middle,
                false => bad = middle,
            }
        }
        good
    }

    pub(crate) fn give_up(
        &self,
        partition: &Partition,
        lost: Range<i64>,
    ) -> Result<(), StoreError> {
        let id = partition.id;
        say_lost(self.id, id, &lost);
        let state = partition.with_state(|state| state.without_cached_producers());
        let mut ops = vec![Op::DeleteBatches {
            partition: id,
            from: lost.start,
            to: lost.end,
            bytes: 0,
        }];
        ops.extend(aborted::replacements(
            &*self.store,
            id,
            &state,
            lost.clone(),
        )?);
        let key = StateKey::cleaner(self.id, id);
        if self.store.state(key)?.is_some() {
            // How much is left of it is to be measured again.
            let value = Bytes::new();
            ops.push(Op::PutState { key, value });
        }
        self.store.write(ops)?;
        if let Err(error) = self.store.batches(id, lost.start, lost.end, 1) {
            tracing::error!(partition = %id, offset = lost.start, %error, "still unreadable after skipping corrupt batches: an SST file is corrupt. Stop the broker and \
                run `ottla doctor`");
        }
        Ok(())
    }
}
