//! Clients that write and delete records.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use kafka_protocol::messages::{DeleteRecordsRequest, InitProducerIdRequest};
use ottla_tests::batch::Batch;
use ottla_tests::client::{PRODUCE, code, produce_request, text};
use ottla_tests::workload::{Producer, Session, Target, Versions};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::groups;
use super::ledger::{Ending, Serial, Writer, record};
use super::scenario::Bug;
use super::site::{RETENTION_MS, Site};
use crate::simulation::clients::{PARTITIONS, Simulated, TOPIC};
use crate::simulation::recoveries::{EARLIEST, Failed, LATEST, Place, any, list_offset};

const INIT_PRODUCER_ID: i16 = 4;
const DELETE_RECORDS: i16 = 2;
const BACKLOG_BATCHES: i32 = 12;
/// With retention, one batch of the backlog expires in this time.
const EXPIRY_STEP_MS: i64 = 500;
/// After this long the clients slow down, so that a long wait costs little.
const BUSY: Duration = Duration::from_secs(8);

/// A client of the primary of an era.
pub struct Client {
    pub site: Arc<Site>,
    pub session: Session<Simulated>,
    era: usize,
    began: Instant,
    stopped: watch::Receiver<bool>,
}

/// Its clients end at once when it is dropped.
pub struct Traffic {
    site: Arc<Site>,
    writers: (watch::Sender<bool>, JoinSet<()>),
    consumers: (watch::Sender<bool>, JoinSet<()>),
}

impl Traffic {
    /// One more producer writes with `mirrored_id`, from sequence 0.
    pub fn start(site: &Arc<Site>, era: usize, mirrored_id: Option<i64>) -> Traffic {
        let [mut writers, mut consumers] =
            [(); 2].map(|()| (watch::Sender::new(false), JoinSet::new()));
        let client = |name| Client::new(site, era, name, writers.0.subscribe());
        for (name, versions) in [(110, Versions::CLASSIC), (111, Versions::V2)] {
            writers.1.spawn(client(name).keep_transacting(versions));
        }
        writers.1.spawn(client(112).keep_writing(None));
        if mirrored_id.is_some() {
            site.cover("a producer with a mirrored id");
            writers.1.spawn(client(113).keep_writing(mirrored_id));
        }
        if site.scenario.deletes_records {
            writers.1.spawn(client(114).keep_deleting());
        }
        let consumer = Client::new(site, era, 130, consumers.0.subscribe());
        consumers.1.spawn(groups::keep_committing(consumer));
        Traffic {
            site: site.clone(),
            writers,
            consumers,
        }
    }

    pub async fn stop_consumers(&mut self) -> Result<(), Failed> {
        stop(&self.site, "a consumer", &mut self.consumers).await
    }

    /// Lets the writers end their transactions.
    pub async fn stop_all(&mut self) -> Result<(), Failed> {
        stop(&self.site, "a writer", &mut self.writers).await?;
        self.stop_consumers().await
    }

    pub async fn stop(mut self) -> Result<(), Failed> {
        self.stop_all().await
    }
}

async fn stop(
    site: &Site,
    what: &str,
    (stop, clients): &mut (watch::Sender<bool>, JoinSet<()>),
) -> Result<(), Failed> {
    stop.send_replace(true);
    let ended = std::mem::take(clients).join_all();
    site.within("Stall", what, ended).await.map(drop)
}

impl Client {
    fn new(site: &Arc<Site>, era: usize, name: u32, stopped: watch::Receiver<bool>) -> Client {
        Client {
            site: site.clone(),
            session: site.session(name),
            era,
            began: Instant::now(),
            stopped,
        }
    }

    /// Pauses for up to this long. Returns whether the client goes on.
    pub async fn rest(&mut self, longest_ms: u64) -> bool {
        let factor = if self.began.elapsed() < BUSY { 1 } else { 5 };
        let pause = Duration::from_millis(factor * (50 + self.session.random.below(longest_ms)));
        let stopped = self.stopped.wait_for(|is_stopped| *is_stopped);
        timeout(pause, stopped).await.is_err()
    }

    fn any_place(&mut self) -> Place {
        let mut places = self.site.places();
        places.push(first(0));
        any(&mut self.session.random, &places)
    }

    fn acknowledged(&self, place: Place, offset: i64, serials: &[Serial]) {
        self.site
            .note(format_args!("{place} has {serials:?} at {offset}"));
        let stored = (offset..).zip(serials).map(|(at, s)| (place, at, *s));
        self.site.ledger().era(self.era).acknowledged.extend(stored);
    }

    /// Only a fence may end a client.
    fn refused(&self, place: Place, code: i16) {
        if code == code::POLICY_VIOLATION && self.site.ledger().era(self.era).may_refuse {
            return self.site.cover("a refused producer");
        }
        let name = self.session.name;
        self.site.fail(
            "Stall",
            format_args!("client {name} got error {code} from {place}"),
        );
    }

    fn new_serials(&mut self, writer: Writer, count: u64) -> Vec<Serial> {
        let mut ledger = self.site.ledger();
        Vec::from_iter((0..count).map(|_| ledger.new_serial(self.era, writer)))
    }

    /// `producer` is its id and the sequence. Returns the offset after the batch.
    async fn append(
        &mut self,
        place: Place,
        serials: &[Serial],
        producer: Option<(i64, i32)>,
        age_ms: i64,
    ) -> Result<i64, Failed> {
        let timestamp_ms = self.site.world.journal.wall_ms() - age_ms;
        let mut batch = Batch::plain(serials.iter().map(|s| record(*s, timestamp_ms)).collect());
        if let Some((id, sequence)) = producer {
            batch = batch.by(id, 0, sequence);
        }
        let request = produce_request(place.topic, place.index, -1, batch.encode());
        let (code, response) = self.session.call(&place.leader(), PRODUCE, &request).await;
        if code != 0 {
            self.refused(place, code);
            return Err(Failed);
        }
        let offset = response.responses[0].partition_responses[0].base_offset;
        self.acknowledged(place, offset, serials);
        Ok(offset + serials.len() as i64)
    }

    async fn new_producer_id(&mut self) -> i64 {
        let request = InitProducerIdRequest::default()
            .with_transactional_id(None)
            .with_producer_id((-1).into())
            .with_producer_epoch(-1);
        loop {
            let session = &mut self.session;
            if let (0, response) = session.call(&Target::Any, INIT_PRODUCER_ID, &request).await {
                let id = response.producer_id.0;
                self.site.ledger().era(self.era).producer_ids.push(id);
                return id;
            }
            session.pause(100, 200).await;
        }
    }

    /// Plain and idempotent batches.
    async fn keep_writing(mut self, mirrored_id: Option<i64>) {
        let id = match mirrored_id {
            Some(id) => id,
            None => self.new_producer_id().await,
        };
        let mut sequences = BTreeMap::<Place, i32>::new();
        let bug = mirrored_id.map(|_| self.site.bug());
        loop {
            let (place, count) = (self.any_place(), 1 + self.session.random.below(3));
            let is_plain = mirrored_id.is_none() && self.session.random.one_in(3);
            let (writer, producer) = match is_plain {
                true => (Writer::Plain, None),
                false => {
                    let next = sequences.entry(place).or_default();
                    *next += count as i32;
                    (Writer::Idempotent, Some((id, *next - count as i32)))
                }
            };
            let mut serials = self.new_serials(writer, count);
            if bug == Some(Bug::Resends) && count > 1 {
                let earlier = |(_, w): &(usize, Writer)| *w == Writer::Idempotent;
                let first = self.site.ledger().written.iter().position(earlier);
                serials[1] = first.expect("this batch has one");
            }
            if bug == Some(Bug::KeepsProducers) {
                let others = self.new_serials(writer, count);
                let _ = self.append(place, &others, producer, 0).await;
            }
            let appended = self.append(place, &serials, producer, 0).await;
            if appended.is_err() || !self.rest(400).await {
                return;
            }
        }
    }

    async fn keep_transacting(mut self, versions: Versions) {
        let (session, name) = (self.session.clone(), self.session.name);
        let mut producer = Producer::new(session, versions, TOPIC, &format!("writer-{name}"));
        producer.timeout_ms = 2000;
        let mut is_initialised = false;
        loop {
            if !is_initialised && producer.init().await == 0 {
                let mut ledger = self.site.ledger();
                ledger.era(self.era).producer_ids.push(producer.id);
                is_initialised = true;
            }
            if is_initialised && let Err(code) = self.transact(&mut producer).await {
                self.site
                    .note(format_args!("producer {} got error {code}", producer.id));
                if code == code::POLICY_VIOLATION {
                    // One aborts its transaction, and the other leaves it to the coordinator.
                    if producer.is_v2() {
                        producer.end(false).await;
                    }
                    return self.refused(first(0), code);
                }
                is_initialised = false;
            }
            if !self.rest(600).await {
                return;
            }
        }
    }

    async fn transact(&mut self, producer: &mut Producer<Simulated>) -> Result<(), i16> {
        let (site, mut added) = (self.site.clone(), Vec::new());
        let check = |code| if code == 0 { Ok(()) } else { Err(code) };
        let at = site.ledger().transactions.len();
        site.ledger().transactions.push(Ending::NotCommitted);
        for _ in 0..2 + self.session.random.below(2) {
            let place = first(self.session.random.below(PARTITIONS as u64) as i32);
            if !added.contains(&place) {
                check(producer.add_partition(place.index).await)?;
                added.push(place);
            }
            let serials = self.new_serials(Writer::Transaction(at), 1);
            let records = vec![record(serials[0], site.world.journal.wall_ms())];
            let batch = producer.batch(place.index, records).encode();
            let (code, offset) = producer.send(place.index, batch).await;
            check(code)?;
            self.acknowledged(place, offset, &serials);
            self.session.pause(0, 300).await;
        }
        if self.session.random.one_in(3) {
            return check(producer.end(false).await);
        }
        site.ledger().transactions[at] = Ending::Unknown;
        check(producer.end(true).await)?;
        site.ledger().transactions[at] = Ending::Committed;
        Ok(())
    }

    /// Usually a few records, and sometimes up to the end of the log.
    async fn keep_deleting(mut self) {
        while self.rest(1500).await {
            let place = self.any_place();
            let session = &mut self.session;
            let start = list_offset(session, place, EARLIEST).await;
            let end = list_offset(session, place, LATEST).await;
            let most = any(&mut session.random, &[4, 4, 8, 80]);
            let offset = end.min(start + 1 + session.random.below(most) as i64);
            self.site
                .note(format_args!("delete {place} before {offset}"));
            self.site.ledger().may_delete(place, offset);
            let partition = DeleteRecordsPartition::default()
                .with_partition_index(place.index)
                .with_offset(offset);
            let topic = DeleteRecordsTopic::default()
                .with_name(text(place.topic).into())
                .with_partitions(vec![partition]);
            let request = DeleteRecordsRequest::default()
                .with_topics(vec![topic])
                .with_timeout_ms(2000);
            let (code, _) = session
                .call(&place.leader(), DELETE_RECORDS, &request)
                .await;
            if code != 0 {
                return self.refused(place, code);
            }
        }
    }
}

/// A partition that the topic has from the start.
fn first(index: i32) -> Place {
    Place {
        topic: TOPIC,
        index,
    }
}

/// The records from before the link, and the only ones that are old enough for retention.
pub async fn write_backlog(site: &Arc<Site>) -> Result<(), Failed> {
    let mut client = Client::new(site, 0, 112, watch::channel(false).1);
    let expires = site.scenario.has_retention;
    for batch in 0..BACKLOG_BATCHES {
        let (place, serials) = (
            first(batch % PARTITIONS),
            client.new_serials(Writer::Plain, 2),
        );
        let age_ms = i64::from(expires) * (RETENTION_MS - i64::from(batch) * EXPIRY_STEP_MS);
        let append = client.append(place, &serials, None, age_ms);
        let end = site.within("Stall", "the backlog", append).await??;
        if expires {
            site.ledger().may_delete(place, end);
        }
    }
    Ok(())
}

/// Writes to the site whenever it should refuse that.
pub async fn keep_probing(site: Arc<Site>) {
    let mut session = site.session(115);
    loop {
        session.pause(100, 900).await;
        let Some(since) = site.read_only_since() else {
            continue;
        };
        let place = first(session.random.below(PARTITIONS as u64) as i32);
        let serial = site.ledger().new_serial(site.index, Writer::Plain);
        let batch = Batch::plain(vec![record(serial, site.world.journal.wall_ms())]);
        let request = produce_request(TOPIC, place.index, -1, batch.encode());
        let response = session.call_once(&place.leader(), PRODUCE, &request).await;
        match response.map(|response| response.responses[0].partition_responses[0].error_code) {
            Some(0) if site.read_only_since() == Some(since) => {
                site.fail("Writable", format_args!("{place} took record {serial}"));
            }
            Some(code::POLICY_VIOLATION) => {}
            _ => session = site.session(115),
        }
    }
}
