//! Reads a partition at both isolation levels, and checks it by itself. Writers may be running.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kafka_protocol::messages::MetadataRequest;
use ottla_tests::batch::{ReadBatch, read_all, sizes};
use ottla_tests::client::FetchAsk;
use ottla_tests::workload::{READ_COMMITTED, Session, delivered};

use super::ledger::{Serial, serial_of};
use super::scenario::Bug;
use super::site::Site;
use crate::simulation::clients::{METADATA, Simulated};
use crate::simulation::recoveries::{EARLIEST, Failed, Place, list_offset};

const READ_UNCOMMITTED: i8 = 0;

#[derive(Default)]
pub struct Log {
    pub start: i64,
    /// The high watermark.
    pub end: i64,
    pub stable: i64,
    /// By base offset.
    pub batches: BTreeMap<i64, (Bytes, ReadBatch)>,
    /// The offsets that a `read_committed` consumer delivers.
    pub visible: BTreeSet<i64>,
}

pub type Logs = BTreeMap<Place, Log>;

/// What the batches before some offset say about transactions.
#[derive(Default)]
struct Transactions {
    /// By producer id: the offsets of its records.
    open: BTreeMap<i64, Vec<i64>>,
    /// The offsets of plain and committed records.
    visible: BTreeSet<i64>,
}

impl Log {
    pub fn records(&self) -> impl Iterator<Item = (i64, Serial)> {
        let batches = self.batches.values().filter(|(_, b)| !b.is_control);
        let records = batches.flat_map(|(_, batch)| &batch.records);
        let records = records.filter(|(offset, _)| *offset >= self.start);
        records.map(|(offset, record)| (*offset, serial_of(record)))
    }

    fn transactions(&self, end: i64) -> Transactions {
        let mut found = Transactions::default();
        for (_, (_, batch)) in self.batches.range(..end) {
            let (id, offsets) = (batch.producer_id, batch.base_offset..=batch.last_offset);
            match batch.marker() {
                Some(commits) => {
                    let ended = found.open.remove(&id).filter(|_| commits);
                    found.visible.extend(ended.unwrap_or_default());
                }
                None if batch.is_transactional => found.open.entry(id).or_default().extend(offsets),
                None => found.visible.extend(offsets),
            }
        }
        found
    }

    /// The first offset of each transaction that is open at this offset, by producer id.
    pub fn open_at(&self, offset: i64) -> BTreeMap<i64, i64> {
        let open = self.transactions(offset).open.into_iter();
        open.map(|(id, offsets)| (id, offsets[0])).collect()
    }
}

/// From the log's start to the end that the first response names.
async fn read_at(
    site: &Site,
    session: &mut Session<Simulated>,
    place: Place,
    isolation: i8,
) -> Log {
    'restart: loop {
        let mut next = list_offset(session, place, EARLIEST).await;
        let mut known: Option<Log> = None;
        loop {
            let ask = FetchAsk::of(place.topic, place.index, next);
            let (code, mut data) = session.fetch(ask, isolation).await;
            if code != 0 {
                // As when the start has overtaken the reader.
                site.note(format_args!("a fetch of {place} at {next}: error {code}"));
                session.pause(50, 100).await;
                continue 'restart;
            }
            if (site.bug(), site.index) == (Bug::HidesAborts, 1) {
                data.aborted_transactions = None;
            }
            let log = known.get_or_insert_with(|| Log {
                start: next,
                end: data.high_watermark,
                stable: data.last_stable_offset,
                ..Log::default()
            });
            log.start = log.start.max(data.log_start_offset);
            let mut records = data.records.clone().unwrap_or_default();
            let batches = read_all(records.clone()).expect("valid batches");
            for (size, batch) in sizes(&records).into_iter().zip(batches) {
                let bytes = records.split_to(size);
                log.batches.insert(batch.base_offset, (bytes, batch));
            }
            let (visible, after) = delivered(&data, next).expect("valid batches");
            log.visible.extend(visible.iter().map(|(at, _)| at));
            let is_committed = isolation == READ_COMMITTED;
            if after >= if is_committed { log.stable } else { log.end } {
                return known.expect("it was just set");
            }
            if std::mem::replace(&mut next, after) == after {
                session.pause(50, 100).await;
            }
        }
    }
}

/// As the leader itself advertises it.
async fn leader_epoch(session: &mut Session<Simulated>, place: Place) -> i32 {
    let request = MetadataRequest::default().with_topics(None);
    loop {
        let response = session.call_once(&place.leader(), METADATA, &request).await;
        let topics = response.iter().flat_map(|response| &response.topics);
        let topics = topics.filter(|t| t.name.as_ref().is_some_and(|n| n.as_str() == place.topic));
        let mut partitions = topics.flat_map(|topic| &topic.partitions);
        if let Some(known) =
            partitions.find(|p| p.partition_index == place.index && p.leader_id.0 > 0)
        {
            return known.leader_epoch;
        }
        session.pause(50, 100).await;
        // It finds the leader again.
        list_offset(session, place, EARLIEST).await;
    }
}

async fn read(site: &Site, place: Place) -> Result<Log, Failed> {
    let mut session = site.session(120);
    let both = async {
        // In this order, the batches have the marker of every transaction that was stable.
        let committed = read_at(site, &mut session, place, READ_COMMITTED).await;
        let all = read_at(site, &mut session, place, READ_UNCOMMITTED).await;
        let log = Log {
            start: all.start,
            batches: all.batches,
            ..committed
        };
        (log, leader_epoch(&mut session, place).await)
    };
    let (log, mut epoch) = site
        .within("Stall", format!("reading {place}"), both)
        .await?;
    let (start, stable, end) = (log.start, log.stable, log.end);
    site.note(format_args!(
        "read {place}: {start}..{end}, stable before {stable}, epoch {epoch}"
    ));
    if (site.bug(), site.index) == (Bug::ResetsEpochs, 1) {
        epoch = 0;
    }
    judge_isolation(site, place, &log)?;
    judge_epochs(site, place, &log, epoch)?;
    Ok(log)
}

pub async fn read_places(site: &Site, places: &[Place]) -> Result<Logs, Failed> {
    let mut logs = Logs::new();
    for &place in places {
        logs.insert(place, read(site, place).await?);
    }
    Ok(logs)
}

fn judge_isolation(site: &Site, place: Place, log: &Log) -> Result<(), Failed> {
    let fail = |text: String| Err(site.fail("Isolation", format_args!("{place} {text}")));
    // The first records of the oldest open transaction may be deleted.
    if log.stable <= log.start {
        return Ok(());
    }
    let open = log.open_at(log.end);
    if log.stable != open.values().copied().min().unwrap_or(log.end) {
        let (stable, end) = (log.stable, log.end);
        return fail(format!(
            "is stable before {stable} of {end}, with {open:?} open"
        ));
    }
    let expected = log.transactions(i64::MAX).visible;
    let mut wrong = expected.symmetric_difference(&log.visible);
    match wrong.find(|offset| (log.start..log.stable).contains(offset)) {
        Some(offset) if expected.contains(offset) => fail(format!("hides offset {offset}")),
        Some(offset) => fail(format!("shows the aborted offset {offset}")),
        None => Ok(()),
    }
}

fn judge_epochs(site: &Site, place: Place, log: &Log, advertised: i32) -> Result<(), Failed> {
    let (ledger, mut before) = (site.ledger(), 0);
    for (offset, (_, batch)) in &log.batches {
        let first = batch.records.first().filter(|_| !batch.is_control);
        let era = first.map(|(_, record)| ledger.written[serial_of(record)].0);
        let is_mirrored = era.is_some_and(|era| era % 2 != site.index);
        let epoch = batch.leader_epoch;
        if epoch < before || epoch + i32::from(is_mirrored) > advertised {
            let text = format_args!(
                "{place} has epoch {epoch} at offset {offset}, after {before}, and advertises {advertised}"
            );
            return Err(site.fail("LowEpoch", text));
        }
        before = epoch;
    }
    Ok(())
}
