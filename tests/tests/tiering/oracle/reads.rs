//! Fetch, ListOffsets, OffsetForLeaderEpoch and DeleteRecords.

use std::ops::Range;

use kafka_protocol::messages::OffsetForLeaderEpochRequest;
use kafka_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use ottla_tests::batch::{now_ms, read_all};
use ottla_tests::client::{CALL_WAIT, FetchAsk, code, text};
use ottla_tests::history::Recorder;
use ottla_tests::random::Random;
use ottla_tests::workload::{Producer, READ_COMMITTED, Session, Tcp, Versions};

use super::{Process, SEGMENT_BATCHES, SEGMENT_BYTES, Server, VALUE_BYTES};
use crate::tiering::Log;
use crate::tiering::log::*;

/// A transactional producer that keeps its [`Log`] up to date.
struct Writer(Producer<Tcp>);

impl Writer {
    async fn new(log: &Log, id: &str) -> Writer {
        let transport = Tcp::new(log.places.brokers(), CALL_WAIT, &Recorder::default());
        let session = Session::new(transport, 0, 0);
        let mut producer = Producer::new(session, Versions::V2, &log.topic, id);
        assert_eq!(producer.init().await, 0, "InitProducerId");
        Writer(producer)
    }

    async fn write(&mut self, log: &mut Log, timestamps: &[i64]) -> Range<i64> {
        let first = log.end;
        let batch = self
            .0
            .batch(0, log.next_records(timestamps.iter().copied()));
        assert_eq!(self.0.send(0, batch.encode()).await, (0, first));
        first..log.end
    }

    async fn end(&mut self, log: &mut Log, commit: bool) {
        assert_eq!(self.0.end(commit).await, 0, "EndTxn");
        log.end += 1;
        log.wait_for_offset(LATEST, log.end).await;
    }
}

/// The offset and leader epoch of a ListOffsets response.
async fn position(log: &Log, timestamp: i64) -> (i64, i32) {
    let response = log.list(timestamp, READ_UNCOMMITTED).await;
    (response.offset, response.leader_epoch)
}

async fn current_epoch(log: &Log) -> i32 {
    position(log, LATEST).await.1
}

async fn epoch_end(log: &Log, epoch: i32) -> (i32, i64) {
    let partition = OffsetForLeaderPartition::default().with_leader_epoch(epoch);
    let topic = OffsetForLeaderTopic::default()
        .with_topic(text(&log.topic).into())
        .with_partitions(vec![partition]);
    let request = OffsetForLeaderEpochRequest::default()
        .with_replica_id((-1).into())
        .with_topics(vec![topic]);
    let response = log.leader().await.call(4, &request).await.unwrap();
    let end = &response.topics[0].partitions[0];
    assert_eq!(end.error_code, 0, "OffsetForLeaderEpoch");
    (end.leader_epoch, end.end_offset)
}

async fn assert_committed(log: &Log, from: i64, stable: i64, aborted: &[Range<i64>]) {
    let is_visible = |offset| {
        (from..stable).contains(&offset) && !aborted.iter().any(|range| range.contains(&offset))
    };
    println!("read_committed from {from}");
    let expected = log.records.iter().filter(|(offset, _)| is_visible(*offset));
    assert_same(&log.read(from, READ_COMMITTED).await, expected);
}

pub async fn fetches_and_transactions_span_both_tiers(mut server: Server) {
    // Without local deletion at first, so that only size ends a segment.
    let mut log = server.create("t", &[("local.retention.ms", "-2")]).await;
    let first_epoch = current_epoch(&log).await;
    assert_eq!(position(&log, EARLIEST_LOCAL).await.0, 0);
    assert_eq!(position(&log, LATEST_TIERED).await, (-1, -1));
    let (mut long, mut short) = (
        Writer::new(&log, "long").await,
        Writer::new(&log, "short").await,
    );
    let (three, mut aborted) = ([now_ms(); 3], Vec::new());

    // An aborted transaction spans three objects. The second has none of its records.
    log.append(2).await;
    log.wait_for_offset(EARLIEST_PENDING_UPLOAD, 0).await;
    aborted.push(long.write(&mut log, &three).await);
    short.write(&mut log, &three).await;
    short.end(&mut log, true).await;
    log.append(SEGMENT_BATCHES).await;
    aborted.push(short.write(&mut log, &three).await);
    short.end(&mut log, false).await;
    log.append(SEGMENT_BATCHES).await;
    aborted.push(long.write(&mut log, &three).await);
    long.end(&mut log, false).await;
    long.write(&mut log, &three).await;
    long.end(&mut log, true).await;
    log.alter(&[("local.retention.ms", "1")]).await;
    log.wait_until_tiered().await;

    server.restart().await;
    let (second_start, second_epoch) = position(&log, LATEST).await;
    assert_eq!(second_start, log.end);
    assert!(second_epoch > first_epoch);

    // An open transaction fixes the tier boundary. Its batch is so large that Kafka begins a segment with it.
    // Another transaction has records on both sides, and its abort marker only on the local one.
    aborted.push(long.write(&mut log, &three).await);
    log.append(3).await;
    let large = vec![now_ms(); SEGMENT_BYTES / VALUE_BYTES - 8];
    let boundary = short.write(&mut log, &large).await.start;
    aborted.push(long.write(&mut log, &three).await);
    long.end(&mut log, false).await;
    log.append(1).await;
    log.wait_for_offset(EARLIEST_LOCAL, boundary).await;

    for (timestamp, expected) in [
        (LATEST, (log.end, second_epoch)),
        (EARLIEST, (0, first_epoch)),
        (EARLIEST_LOCAL, (boundary, second_epoch)),
        (LATEST_TIERED, (boundary - 1, second_epoch)),
        (EARLIEST_PENDING_UPLOAD, (boundary, second_epoch)),
    ] {
        assert_eq!(position(&log, timestamp).await, expected, "{timestamp}");
    }
    assert_eq!(log.list(LATEST, READ_COMMITTED).await.offset, boundary);
    assert_eq!(
        epoch_end(&log, first_epoch).await,
        (first_epoch, second_start)
    );
    assert_eq!(epoch_end(&log, second_epoch).await, (second_epoch, log.end));
    assert_eq!(log.append_at([now_ms()]).await, 0, "log start in Produce");

    // A limit of one byte returns exactly the batch that holds the offset.
    let edges = [second_start, boundary, log.end - 1];
    let edges = edges.into_iter().flat_map(|edge| [edge - 1, edge]);
    for offset in (0..boundary).step_by(3).chain(edges) {
        let ask = FetchAsk {
            partition_max_bytes: 1,
            ..log.ask(offset)
        };
        let data = log.fetch(ask, READ_UNCOMMITTED).await;
        let ends = (data.last_stable_offset, data.high_watermark);
        assert_eq!(
            (data.error_code, data.log_start_offset, ends),
            (0, 0, (boundary, log.end)),
            "offset {offset}"
        );
        let batches = read_all(data.records.unwrap()).unwrap();
        assert_eq!(batches.len(), 1, "offset {offset}");
        let batch = &batches[0];
        assert!((batch.base_offset..=batch.last_offset).contains(&offset));
        let epoch = [first_epoch, second_epoch][usize::from(offset >= second_start)];
        assert_eq!(batch.leader_epoch, epoch, "offset {offset}");
    }
    assert_eq!(log.fetch_error(log.end).await, 0);
    for outside in [-1, log.end + 1] {
        assert_eq!(log.fetch_error(outside).await, code::OFFSET_OUT_OF_RANGE);
    }
    log.assert_holds(0).await;

    let inside_aborted = aborted
        .iter()
        .flat_map(|range| [range.start + 1, range.end]);
    let starts: Vec<_> = inside_aborted.chain([0, boundary - 1, boundary]).collect();
    for from in &starts {
        assert_committed(&log, *from, boundary, &aborted).await;
    }
    short.end(&mut log, true).await;
    assert_committed(&log, second_start, log.end, &aborted).await;
    log.wait_until_tiered().await;
    for from in starts {
        assert_committed(&log, from, log.end, &aborted).await;
    }
}

/// Asserts what searches for many timestamps find from `start` on. `epoch` gives an offset's leader epoch.
async fn assert_searches(log: &Log, start: i64, epoch: impl Fn(i64) -> i32) {
    let times = || log.records.iter().map(|(at, r)| (*at, r.timestamp_ms));
    let newest = times().map(|(_, time)| time).max().unwrap();
    let samples = times().step_by(17).flat_map(|(_, time)| [time, time + 1]);
    for wanted in samples.chain([0, newest, newest + 1]) {
        let first = times().find(|(offset, time)| *offset >= start && *time >= wanted);
        let expected = first.map_or((-1, -1, -1), |(at, time)| (at, time, epoch(at)));
        let found = log.list(wanted, READ_UNCOMMITTED).await;
        let found = (found.offset, found.timestamp, found.leader_epoch);
        assert_eq!(found, expected, "timestamp {wanted} from offset {start}");
    }
}

async fn newest(log: &Log) -> (i64, i64, i32) {
    let found = log.list(MAX_TIMESTAMP, READ_UNCOMMITTED).await;
    (found.offset, found.timestamp, found.leader_epoch)
}

pub async fn time_search_and_delete_records_span_both_tiers(mut server: Server) {
    let mut log = server.create("t", &[("local.retention.ms", "-2")]).await;
    let (origin, mut random) = (now_ms() - 3_600_000, Random::new(1));
    // Time advances 10 ms a record, with 500 ms of disorder. One record is ahead of all the remote ones.
    let (spike, spike_ms) = (563, origin + 60_000);
    let mut times = |from: i64| -> Vec<i64> {
        let time = |offset| match offset == spike {
            true => spike_ms,
            false => origin + 10 * offset + random.below(500) as i64,
        };
        (from..from + BATCH_RECORDS).map(time).collect()
    };
    let first_epoch = current_epoch(&log).await;
    for _ in 0..SEGMENT_BATCHES + 6 {
        log.append_at(times(log.end)).await;
    }
    server.restart().await;
    let (second_start, second_epoch) = position(&log, LATEST).await;
    let epoch = |offset| [first_epoch, second_epoch][usize::from(offset >= second_start)];
    for _ in 0..2 * SEGMENT_BATCHES {
        log.append_at(times(log.end)).await;
    }
    log.alter(&[("local.retention.ms", "1")]).await;
    log.wait_until_tiered().await;
    assert_searches(&log, 0, epoch).await;

    // An open transaction keeps the rest local.
    let (boundary, mut open) = (log.end, Writer::new(&log, "open").await);
    open.write(&mut log, &[origin, spike_ms - 1]).await;
    let expected = match server.process {
        Process::Ottla(_) => (spike, spike_ms, second_epoch),
        // Kafka looks for the highest timestamp only in local segments.
        Process::Kafka(_) => (boundary + 1, spike_ms - 1, second_epoch),
    };
    assert_eq!(newest(&log).await, expected);
    log.append_at([spike_ms + 5, spike_ms + 9, spike_ms + 7])
        .await;
    let local_newest = (boundary + 3, spike_ms + 9, second_epoch);
    assert_eq!(newest(&log).await, local_newest);
    assert_searches(&log, 0, epoch).await;
    assert_eq!(log.list(spike_ms, READ_COMMITTED).await.offset, spike);
    assert_eq!(log.list(spike_ms + 1, READ_COMMITTED).await.offset, -1);

    // Inside a batch of the first object, inside the second epoch, and past the record that is ahead.
    for start in [35, second_start + 44, spike + 1] {
        log.delete_records(start).await;
        assert_eq!(position(&log, EARLIEST).await, (start, epoch(start)));
        assert_eq!(log.offset(EARLIEST_LOCAL).await, boundary);
        assert_eq!(log.offset(LATEST_TIERED).await, boundary - 1);
        assert_eq!(log.fetch_error(start - 1).await, code::OFFSET_OUT_OF_RANGE);
        let data = log.fetch(log.ask(start), READ_UNCOMMITTED).await;
        assert_eq!((data.error_code, data.log_start_offset), (0, start));
        assert_eq!(log.append_at([origin]).await, start, "log start in Produce");
        log.assert_holds(start).await;
        // If only a deleted record of a remote segment matches, Kafka skips the later remote segments.
        if start <= spike || matches!(server.process, Process::Ottla(_)) {
            assert_searches(&log, start, epoch).await;
        }
    }
    // A request below the log start offset changes nothing.
    let earlier = log.leader().await.delete_records("t", 0, 1).await;
    assert_eq!(earlier.unwrap(), spike + 1);
}
