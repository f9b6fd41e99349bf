//! Gaps in an idempotent producer's sequence numbers that this broker caused on one connection.
//!
//! Producers pipeline up to five batches. If one fails with a retriable error, for example a moment before the broker
//! becomes the leader, the next one is out of order. librdkafka reacts to OUT_OF_ORDER_SEQUENCE_NUMBER by bumping its
//! epoch and sending all unacknowledged batches again, which duplicates those that a former leader had stored. So the
//! batches behind a retriable error get a retriable error too, and the producer keeps its epoch.

use std::collections::HashMap;
use std::sync::Mutex;

use kafka_protocol::ResponseError;
use ottla_proto::limits::FIRST_BATCHES;

use super::first_batches::BatchIdentity;

#[derive(Debug, Default)]
pub struct SequenceGaps {
    /// For each producer and partition whose last batch failed with a retriable error: that batch's sequence number.
    failed: Mutex<HashMap<u64, i32>>,
}

impl SequenceGaps {
    /// The error code to send instead of `error_code`. Call it for every batch, in the order of the requests.
    pub fn error_code(&self, identity: BatchIdentity, error_code: i16) -> i16 {
        use ResponseError::*;
        let mut failed = self.failed.lock().expect("never poisoned");
        if error_code == 0 && failed.is_empty() {
            return 0;
        }
        // A producer that retries without the failed batch does not ascend, and gets the real error.
        let is_behind_failure = failed
            .remove(&identity.hash)
            .is_some_and(|sequence| sequence < identity.sequence);
        let error_code = match ResponseError::try_from_code(error_code) {
            Some(OutOfOrderSequenceNumber) if is_behind_failure => NotLeaderOrFollower.code(),
            Some(
                NotLeaderOrFollower
                | UnknownTopicOrPartition
                | UnknownTopicId
                | RequestTimedOut
                | NotEnoughReplicas
                | NotEnoughReplicasAfterAppend
                | ConcurrentTransactions
                | KafkaStorageError,
            ) => error_code,
            _ => return error_code,
        };
        if failed.len() < FIRST_BATCHES {
            failed.insert(identity.hash, identity.sequence);
        }
        error_code
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::ApiKey;
    use ottla_tests::error_table::TRANSIENT;

    use super::*;

    const NOT_LEADER: i16 = 6;
    const TOO_LARGE: i16 = 10;
    const OUT_OF_ORDER: i16 = 45;

    /// The codes sent for batches with these sequence numbers and outcomes.
    fn sent(outcomes: &[(i32, i16)]) -> Vec<i16> {
        let gaps = SequenceGaps::default();
        let identity = |sequence| BatchIdentity {
            hash: 1,
            producer_id: 7,
            sequence,
        };
        let outcomes = outcomes.iter();
        outcomes
            .map(|(sequence, code)| gaps.error_code(identity(*sequence), *code))
            .collect()
    }

    #[test]
    fn batches_behind_a_retriable_error_are_retriable() {
        let outcomes = [
            (46, NOT_LEADER),
            (47, OUT_OF_ORDER),
            (48, OUT_OF_ORDER),
            (46, 0),
            (50, OUT_OF_ORDER),
        ];
        assert_eq!(
            sent(&outcomes),
            [NOT_LEADER, NOT_LEADER, NOT_LEADER, 0, OUT_OF_ORDER]
        );
    }

    #[test]
    fn every_transient_produce_error_counts_as_retriable() {
        let rows = TRANSIENT.iter().filter(|row| row.api == ApiKey::Produce);
        for code in rows.flat_map(|row| row.codes).map(|error| error.code()) {
            assert_eq!(sent(&[(46, code), (47, OUT_OF_ORDER)]), [code, NOT_LEADER]);
        }
    }

    #[test]
    fn a_gap_that_the_producer_does_not_fill_is_reported() {
        let dropped = [
            (46, NOT_LEADER),
            (47, OUT_OF_ORDER),
            (47, OUT_OF_ORDER),
            (48, OUT_OF_ORDER),
        ];
        assert_eq!(
            sent(&dropped),
            [NOT_LEADER, NOT_LEADER, OUT_OF_ORDER, OUT_OF_ORDER]
        );
        assert_eq!(
            sent(&[(46, TOO_LARGE), (47, OUT_OF_ORDER)]),
            [TOO_LARGE, OUT_OF_ORDER]
        );
    }
}
