//! The size, count and wait fields of Fetch and ShareFetch at -1, 0, 1 and their maximum. The expected values are those
//! of Kafka 4.4.

use std::time::{Duration, Instant};

use kafka_protocol::messages::FetchRequest;
use ottla_tests::batch::{Batch, sizes};
use ottla_tests::client::{FETCH, FetchAsk, fetch_request};
use ottla_tests::within;

use super::member::{ACCEPT, Member, acquired};
use super::{EARLIEST, Queue, broker};

use Field::*;
use Timing::{AtOnce, Waits};

const MAX: i32 = i32::MAX;
const UNKNOWN_SERVER_ERROR: i16 = -1;
const SHORT_WAIT_MS: i32 = 50;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Field {
    MaxWait,
    MinBytes,
    MaxBytes,
    PartitionMaxBytes,
    MaxRecords,
    BatchSize,
    /// 1 is `record_limit`.
    AcquireMode,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Timing {
    /// Tested with the longest wait, so that waiting fails the test by its timeout.
    AtOnce,
    Waits,
}

/// The fields that a row sets; what it gets from three batches of two records, and when; and the timing without records.
type Row<Got> = (&'static [(Field, i32)], Got, Timing, Timing);

/// For each of two partitions, the batches or the error code.
#[rustfmt::skip]
const FETCHES: &[Row<[i16; 2]>] = &[
    (&[(MaxWait, -1)], [3, 3], AtOnce, AtOnce),
    (&[(MaxWait, 0)], [3, 3], AtOnce, AtOnce),
    (&[(MaxWait, 1)], [3, 3], AtOnce, AtOnce),
    (&[], [3, 3], AtOnce, Waits),
    (&[(MinBytes, -1)], [3, 3], AtOnce, AtOnce),
    (&[(MinBytes, 0)], [3, 3], AtOnce, AtOnce),
    (&[(MinBytes, MAX)], [3, 3], Waits, Waits),
    (&[(MaxBytes, -1)], [UNKNOWN_SERVER_ERROR, 1], AtOnce, AtOnce),
    (&[(MaxBytes, 0)], [1, 0], AtOnce, AtOnce),
    (&[(MaxBytes, 1)], [1, 0], AtOnce, Waits),
    (&[(MaxBytes, MAX)], [3, 3], AtOnce, Waits),
    (&[(PartitionMaxBytes, -1)], [UNKNOWN_SERVER_ERROR; 2], AtOnce, Waits),
    (&[(PartitionMaxBytes, 0)], [1, 0], AtOnce, Waits),
    (&[(PartitionMaxBytes, 1)], [1, 0], AtOnce, Waits),
    (&[(PartitionMaxBytes, MAX)], [3, 3], AtOnce, Waits),
    (&[(MinBytes, MAX), (MaxBytes, 1)], [1, 0], AtOnce, Waits),
    (&[(MinBytes, 50), (PartitionMaxBytes, 0)], [1, 0], AtOnce, Waits),
    (&[(MinBytes, MAX), (PartitionMaxBytes, 1)], [1, 0], Waits, Waits),
];

/// The lengths of the acquired ranges, or the error code.
#[rustfmt::skip]
const SHARE_FETCHES: &[Row<&[i16]>] = &[
    (&[(MaxWait, -1)], &[6], AtOnce, AtOnce),
    (&[(MaxWait, 0)], &[6], AtOnce, AtOnce),
    (&[(MaxWait, 1)], &[6], AtOnce, AtOnce),
    (&[], &[6], AtOnce, Waits),
    (&[(MinBytes, -1)], &[6], AtOnce, AtOnce),
    (&[(MinBytes, 0)], &[6], AtOnce, AtOnce),
    (&[(MinBytes, MAX)], &[6], Waits, Waits),
    (&[(MaxBytes, -1)], &[UNKNOWN_SERVER_ERROR], AtOnce, AtOnce),
    (&[(MaxBytes, 0)], &[], AtOnce, AtOnce),
    (&[(MaxBytes, 1)], &[2], AtOnce, Waits),
    (&[(MaxBytes, MAX)], &[6], AtOnce, Waits),
    (&[(MinBytes, MAX), (MaxBytes, 1)], &[2], AtOnce, Waits),
    (&[(MaxRecords, -1)], &[], AtOnce, Waits),
    (&[(MaxRecords, 0)], &[], AtOnce, AtOnce),
    (&[(MaxRecords, 1)], &[2], AtOnce, Waits),
    (&[(MaxRecords, MAX)], &[6], AtOnce, Waits),
    (&[(BatchSize, -1)], &[2, 2, 2], AtOnce, Waits),
    (&[(BatchSize, 0)], &[2, 2, 2], AtOnce, Waits),
    (&[(BatchSize, 1)], &[2, 2, 2], AtOnce, Waits),
    (&[(BatchSize, MAX)], &[6], AtOnce, Waits),
    (&[(AcquireMode, 1), (MaxRecords, -1)], &[], AtOnce, Waits),
    (&[(AcquireMode, 1), (MaxRecords, 0)], &[], AtOnce, AtOnce),
    (&[(AcquireMode, 1), (MaxRecords, 1)], &[1], AtOnce, Waits),
    (&[(AcquireMode, 1), (MaxRecords, MAX)], &[6], AtOnce, Waits),
    (&[(AcquireMode, 1), (BatchSize, -1)], &[6], AtOnce, Waits),
    (&[(AcquireMode, 1), (BatchSize, 0)], &[6], AtOnce, Waits),
    (&[(AcquireMode, 1), (BatchSize, 1)], &[6], AtOnce, Waits),
    (&[(AcquireMode, 1), (BatchSize, MAX)], &[6], AtOnce, Waits),
];

/// One request of a row.
struct Case(&'static [(Field, i32)], Timing);

impl Case {
    fn get(&self, field: Field) -> i32 {
        let default = match field {
            MaxWait if self.1 == Waits => SHORT_WAIT_MS,
            MaxWait => MAX,
            MinBytes => 1,
            MaxBytes | PartitionMaxBytes => 1 << 20,
            MaxRecords | BatchSize => 100,
            AcquireMode => 0,
        };
        let set = self.0.iter().find(|(name, _)| *name == field);
        set.map_or(default, |(_, value)| *value)
    }

    async fn run<T>(&self, request: impl Future<Output = T>) -> T {
        let (what, started) = (format!("{:?} {:?}", self.0, self.1), Instant::now());
        let response = within(60, &what, request).await;
        // Kafka's timer rounds to milliseconds.
        let wait = Duration::from_millis(SHORT_WAIT_MS as u64 - 2);
        assert!(self.1 == AtOnce || started.elapsed() >= wait, "{what}");
        response
    }

    async fn fetch(&self, member: &mut Member, offset: i64) -> [i16; 2] {
        let ask = |partition| FetchAsk {
            partition_max_bytes: self.get(PartitionMaxBytes),
            max_bytes: self.get(MaxBytes),
            min_bytes: self.get(MinBytes),
            max_wait_ms: self.get(MaxWait),
            ..FetchAsk::of(&member.queue.name, partition, offset)
        };
        let request = fetch_request(&[ask(0), ask(1)]);
        let response = member.connection.call::<FetchRequest>(FETCH, &request);
        let response = self.run(response).await.expect("a response");
        let mut got = [0; 2];
        for data in response.responses.iter().flat_map(|t| &t.partitions) {
            got[data.partition_index as usize] = match data.error_code {
                0 => sizes(data.records.as_deref().unwrap_or_default()).len() as i16,
                code => code,
            };
        }
        got
    }

    /// Accepts the records. Empty ranges, which Kafka adds if the batch size is not positive, are left out.
    async fn share_fetch(&self, member: &mut Member) -> Vec<i16> {
        let request = member
            .request(self.get(MaxRecords), &[])
            .with_batch_size(self.get(BatchSize))
            .with_max_bytes(self.get(MaxBytes))
            .with_min_bytes(self.get(MinBytes))
            .with_max_wait_ms(self.get(MaxWait));
        let response = member.call_v2(&request, self.get(AcquireMode) == 1, false);
        let mut response = self.run(response).await;
        assert_eq!(response.error_code, 0, "{:?}", self.0);
        let mut got = Vec::new();
        for data in response
            .responses
            .iter_mut()
            .flat_map(|t| &mut t.partitions)
        {
            data.acquired_records
                .retain(|range| range.first_offset <= range.last_offset);
            got.extend(Some(data.error_code).filter(|code| *code != 0));
        }
        for (first, last, _) in acquired(&response) {
            assert_eq!(member.acknowledge(&[(first, last, ACCEPT)]).await, 0);
            got.push((last - first + 1) as i16);
        }
        got
    }
}

#[tokio::test]
async fn each_field_at_its_extremes() {
    let broker = broker().await;
    let queue = Queue::with_partitions(broker.address, 2, &[EARLIEST]).await;
    for _ in 0..3 {
        queue.append_to(0, &Batch::filled(2, 10)).await;
        queue.append_to(1, &Batch::filled(2, 10)).await;
    }
    let mut member = queue.join().await;
    for &(fields, expected, timing, timing_at_end) in FETCHES {
        let got = Case(fields, timing).fetch(&mut member, 0).await;
        assert_eq!(got, expected, "Fetch {fields:?}");
        let got = Case(fields, timing_at_end).fetch(&mut member, 6).await;
        assert_eq!(got, [0, 0], "Fetch {fields:?} at the end");
    }

    assert_eq!(member.receive(10).await, [(0, 5, 1)]);
    assert_eq!(member.acknowledge(&[(0, 5, ACCEPT)]).await, 0);
    for &(fields, expected, timing, timing_at_end) in SHARE_FETCHES {
        let error = &expected[..usize::from(expected == [UNKNOWN_SERVER_ERROR])];
        let got = Case(fields, timing_at_end).share_fetch(&mut member).await;
        assert_eq!(got, error, "ShareFetch {fields:?} at the end");
        queue.fill(&[2, 2, 2]).await;
        let got = Case(fields, timing).share_fetch(&mut member).await;
        assert_eq!(got, expected, "ShareFetch {fields:?}");
        let mut left = 6 - got.iter().filter(|length| **length > 0).sum::<i16>();
        while left > 0 {
            let rest = Case(&[], AtOnce).share_fetch(&mut member).await;
            left -= rest.iter().sum::<i16>();
        }
    }
}
