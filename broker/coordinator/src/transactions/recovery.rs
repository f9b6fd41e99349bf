//! Transactions after a recovery of this shard's log, or of a partition that they wrote to (decision 48).

use super::{Decision, Markers, Shard, transition};
use crate::Now;

impl Shard {
    /// This shard's log was recovered before any producer had `producer_id`. Partitions may know later epochs and
    /// transactions of lower ids, so those ids are not used again. Call it before [`Shard::loaded`].
    pub fn retire_producers_below(&mut self, producer_id: i64) {
        self.first_producer_id = producer_id;
    }

    /// The producer id of a transactional id, if it is retired.
    pub fn retired_producer(&self, transactional_id: &str) -> Option<i64> {
        let id = self.table.get(transactional_id)?.producer.id;
        (id < self.first_producer_id).then_some(id)
    }

    /// Aborts the ongoing transactions of retired producers, and those that are older than the recovery of one of their
    /// partitions. `recovered_ms` returns the time of a partition's last recovery.
    pub fn abort_recovered(
        &mut self,
        now: Now,
        recovered_ms: impl Fn(&str, i32) -> Option<i64>,
    ) -> Decision {
        let aborts = self.table.ongoing().filter_map(|id| {
            let t = self.table.get(id)?;
            let has_lost = |(topic, index)| recovered_ms(topic, index) >= Some(t.start_ms);
            (t.producer.id < self.first_producer_id || t.partitions.iter().any(has_lost))
                .then(|| (id.clone(), transition::fence(t, &self.context(now))))
        });
        let mut decision = Decision::default();
        for (id, aborted) in aborts.collect::<Vec<_>>() {
            self.write(now, id, Some(aborted), &mut decision);
        }
        decision
    }

    /// Classic transactions share an epoch, so a commit from a recovered log could reach a later transaction.
    pub(super) fn without_stale_commit(&self, mut markers: Markers) -> Markers {
        markers.commit &= markers.bumps_epoch || markers.producer.id >= self.first_producer_id;
        markers
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Command, Config, Operation, Producer, Update};
    use super::*;

    const NOW: Now = Now {
        steady_ms: 0,
        wall_ms: 50,
    };
    const PRODUCER: Producer = Producer { id: 7, epoch: 0 };

    fn send(shard: &mut Shard, operation: Operation) {
        let update = Update {
            transactional_id: "id".into(),
            operation,
            new_producer_id: Some(PRODUCER.id),
        };
        assert!(
            shard.handle(NOW, 0, Command::Update(update)).replies[0]
                .1
                .is_ok()
        );
    }

    fn ongoing() -> Shard {
        let config = Config {
            max_timeout_ms: 100,
            id_expiration_ms: 100,
            expiration_check_interval_ms: 100,
            hold_ms: 0,
            held_requests_max: 0,
            record_bytes_max: 1000,
            ids_per_tick: 1,
        };
        let mut shard = Shard::new(config, 0);
        send(
            &mut shard,
            Operation::Init {
                timeout_ms: 100,
                expected: None,
            },
        );
        send(
            &mut shard,
            Operation::Add {
                producer: PRODUCER,
                partitions: vec![("t".into(), 0)],
                verify_only: false,
                metadata_offset: 0,
            },
        );
        shard
    }

    #[test]
    fn only_transactions_from_before_a_recovery_are_aborted() {
        for (recovered_ms, aborts) in [(None, 0), (Some(49), 0), (Some(50), 1)] {
            assert_eq!(
                ongoing()
                    .abort_recovered(NOW, |_, _| recovered_ms)
                    .markers
                    .len(),
                aborts
            );
        }
    }

    #[test]
    fn a_recovered_commit_is_repeated_only_if_its_epoch_identifies_the_transaction() {
        for (first_id, bumps_epoch, commits) in
            [(7, false, true), (8, false, false), (8, true, true)]
        {
            let mut shard = ongoing();
            send(
                &mut shard,
                Operation::End {
                    producer: PRODUCER,
                    commit: true,
                    bumps_epoch,
                },
            );
            shard.retire_producers_below(first_id);
            assert_eq!(shard.loaded(NOW)[0].commit, commits);
        }
    }
}
