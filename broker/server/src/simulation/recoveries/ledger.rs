//! What clients wrote and deleted, and which records each object holds. The only formats that it knows are an object's
//! directory and Kafka's record batch.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use ottla_tests::batch::{self, ReadBatch, Record};
use tokio::sync::Notify;

use super::cluster::{NEW, Place, TIERED};
use super::scenario::Bug;
use crate::simulation::bucket::Observer;
use crate::simulation::journal::Journal;

/// A record's number in the whole history, which is also its value.
pub type Serial = usize;
/// A record at an offset. One that was sent again can have two.
pub type Stored = (i64, Serial);

/// That of the records of an abandoned restore, which no era's log holds.
pub const NO_ERA: usize = usize::MAX;

pub fn serial_of(record: &Record) -> Serial {
    let text = record
        .value
        .as_deref()
        .and_then(|value| str::from_utf8(value).ok());
    text.and_then(|text| text.parse().ok())
        .expect("a value that a writer has sent")
}

/// Without markers.
pub fn records_of(batches: &[ReadBatch]) -> impl Iterator<Item = Stored> {
    let records = batches
        .iter()
        .filter(|b| !b.is_control)
        .flat_map(|b| &b.records);
    records.map(|(offset, record)| (*offset, serial_of(record)))
}

/// Whatever in an object is a batch with a valid checksum.
fn find_batches(object: &Bytes) -> Vec<ReadBatch> {
    let (mut batches, mut at) = (Vec::new(), 0);
    while at < object.len() {
        let size = batch::sizes(&object[at..]).first().copied().unwrap_or(0);
        let found = batch::read_all(object.slice(at..at + size)).unwrap_or_default();
        at += if found.is_empty() { 1 } else { size };
        batches.extend(found);
    }
    batches
}

#[derive(Clone, Copy)]
pub struct Written {
    pub era: usize,
    pub place: Place,
}

pub struct Transaction {
    pub era: usize,
    pub producer_id: i64,
    pub began_ms: i64,
    /// With their offsets, once they are acknowledged.
    pub records: BTreeMap<Place, Vec<(Option<i64>, Serial)>>,
    /// Only after all its records were acknowledged.
    pub is_commit_sent: bool,
}

struct Object {
    cluster: usize,
    batches: Vec<ReadBatch>,
    is_after_snapshots: bool,
}

#[derive(Default)]
pub struct Era {
    /// How many restores precede it.
    cluster: usize,
    /// Where each log ended after the recovery.
    ends: BTreeMap<Place, i64>,
    /// How many backups the first broker has written since then. The first may have begun earlier.
    backups: BTreeMap<Place, usize>,
    /// Where the bucket has no trace of the recovery, so later eras continue the log that preceded it.
    forgotten: BTreeSet<Place>,
    /// The offsets of the markers and empty batches that it has served. The previous era can have records there.
    pub markers: BTreeSet<(Place, i64)>,
    /// The highest offsets of DeleteRecords requests.
    pub deleted: BTreeMap<Place, i64>,
    /// What it must serve, unless that is deleted on purpose.
    pub required: BTreeSet<Stored>,
    /// The transactions that it must serve as committed, by their position in the ledger.
    pub committed: BTreeSet<(usize, Place)>,
    /// What the share group has received.
    pub shared: BTreeSet<Serial>,
}

pub struct Ledger {
    pub eras: Vec<Era>,
    pub written: Vec<Written>,
    pub transactions: Vec<Transaction>,
    /// When retention reaches each offset of the first partition's backlog, in ms.
    pub expiries: Vec<(i64, i64)>,
    /// The clusters that have adopted their ancestors.
    pub adopters: BTreeSet<usize>,
    /// Notified when an object arrives that ends inside a transaction.
    pub open_uploads: Arc<Notify>,
    /// For [`Bug::RepairsNoPage`].
    pub has_lost_pages: bool,
    objects: BTreeMap<String, Object>,
    /// How many objects hold each record that was ever uploaded.
    copies: BTreeMap<Stored, usize>,
    /// By `TOPIC_ID/PARTITION`.
    places: BTreeMap<String, Place>,
    /// The era that deleted an object, its key, and the records of which it was the last copy.
    deletions: Vec<(usize, String, Vec<Stored>)>,
    since_snapshots: BTreeSet<&'static str>,
    journal: Arc<Journal>,
    bug: Bug,
}

/// `TOPIC_ID/PARTITION`, if this is a key of a partition.
fn home(key: &str) -> Option<&str> {
    Some(key.split_once("/topics/")?.1.rsplit_once('/')?.0)
}

impl Ledger {
    pub fn new(journal: Arc<Journal>, bug: Bug) -> Ledger {
        Ledger {
            eras: vec![Era::default()],
            written: Vec::new(),
            transactions: Vec::new(),
            expiries: Vec::new(),
            adopters: BTreeSet::new(),
            open_uploads: Arc::default(),
            has_lost_pages: false,
            objects: BTreeMap::new(),
            copies: BTreeMap::new(),
            places: BTreeMap::new(),
            deletions: Vec::new(),
            since_snapshots: BTreeSet::new(),
            journal,
            bug,
        }
    }

    pub fn new_record(&mut self, era: usize, place: Place, timestamp_ms: i64) -> Record {
        self.written.push(Written { era, place });
        Record::of((self.written.len() - 1).to_string(), timestamp_ms)
    }

    pub fn place(&self, (_, serial): Stored) -> Place {
        self.written[serial].place
    }

    pub fn has_uploads(&self) -> bool {
        !self.copies.is_empty()
    }

    pub fn is_in_bucket(&self, record: Stored) -> bool {
        self.copies.get(&record).is_some_and(|copies| *copies > 0)
    }

    /// Whether the record is or was in that era's log.
    pub fn holds(&self, era: usize, (offset, serial): Stored) -> bool {
        let Written { era: first, place } = self.written[serial];
        let keeps = |at: usize| {
            let later = &self.eras[at];
            (at < era && later.forgotten.contains(&place))
                || (later.ends.get(&place).is_none_or(|end| offset < *end)
                    && !later.markers.contains(&(place, offset)))
        };
        first <= era && (first + 1..=era).all(keeps)
    }

    /// The records before this offset may be gone on purpose. An original deletes for its descendants too.
    pub fn deleted_before(&self, era: usize, place: Place) -> i64 {
        let Era { ends, deleted, .. } = &self.eras[era];
        let inherited = match era.checked_sub(1) {
            Some(former) => self
                .deleted_before(former, place)
                .min(*ends.get(&place).unwrap_or(&i64::MAX)),
            None => {
                let now_ms = self.journal.wall_ms();
                let last = self
                    .expiries
                    .iter()
                    .rfind(|(ms, _)| *ms <= now_ms && place == TIERED[0]);
                last.map_or(0, |(_, offset)| *offset)
            }
        };
        inherited.max(*deleted.get(&place).unwrap_or(&0))
    }

    /// Whether any era up to this one has held the record and deleted it on purpose.
    pub fn is_deleted(&self, era: usize, record: Stored) -> bool {
        (0..=era).any(|era| {
            record.0 < self.deleted_before(era, self.place(record)) && self.holds(era, record)
        })
    }

    /// The end of the deleted offsets from `start` on, if no broker can tell them from a loss.
    pub fn deleted_gap(&self, era: usize, place: Place, start: i64) -> Option<i64> {
        self.eras[era].ends.get(&place)?;
        let mut batches = self.objects_of(place).flat_map(|object| &object.batches);
        let has_start =
            batches.any(|batch| (batch.base_offset..=batch.last_offset).contains(&start));
        let is_emptied = (0..self.eras[era].cluster).any(|ancestor| {
            self.objects_of(place)
                .all(|object| object.cluster != ancestor)
        });
        Some(self.deleted_before(era, place))
            .filter(|end| (has_start || is_emptied) && start < *end)
    }

    fn objects_of(&self, place: Place) -> impl Iterator<Item = &Object> {
        self.objects.iter().filter_map(move |(key, object)| {
            (*self.places.get(home(key)?)? == place).then_some(object)
        })
    }

    /// The new era must serve what the bucket has of the last one's log.
    pub fn begin_era(&mut self, cluster: usize) {
        let last = self.eras.len() - 1;
        let mut required = BTreeSet::from_iter(self.copies.keys().copied());
        required.retain(|record| self.holds(last, *record));
        // A broker may delete the newest objects if their upload was not committed, because its disk has the records.
        let is_followed = |record: &Stored| {
            let mut later = required.range(record..).copied();
            later.any(|other| self.place(other) == self.place(*record) && self.is_in_bucket(other))
        };
        let required = BTreeSet::from_iter(required.iter().copied().filter(is_followed));
        if required.iter().any(|record| self.place(*record) == NEW) {
            self.journal
                .cover("a topic created just before the disaster");
        }
        let mut committed = self.eras[last].committed.clone();
        committed.retain(|(at, place)| self.has_commit_marker(&self.transactions[*at], *place));
        self.eras.push(Era {
            cluster,
            required,
            committed,
            ..Era::default()
        });
    }

    fn has_commit_marker(&self, transaction: &Transaction, place: Place) -> bool {
        let cluster = self.eras[transaction.era].cluster;
        let objects = self
            .objects_of(place)
            .filter(|object| object.cluster == cluster);
        objects.flat_map(|object| &object.batches).any(|batch| {
            batch.marker() == Some(true)
                && batch.producer_id == transaction.producer_id
                && batch.records[0].1.timestamp_ms >= transaction.began_ms
                && transaction.records[&place]
                    .iter()
                    .all(|(offset, _)| *offset < Some(batch.base_offset))
        })
    }

    pub fn continues_at(&mut self, era: usize, place: Place, end: i64) {
        self.journal
            .note(format_args!("era {era}: {place} continues at {end}"));
        self.eras[era].ends.insert(place, end);
    }

    /// A restore has warned of this era's recovery. That counts only if neither a backup nor an object can show it.
    pub fn forget_recovery(&mut self, era: usize, place: Place) {
        let Era {
            cluster, backups, ..
        } = &self.eras[era];
        if backups.get(&place) < Some(&2) && self.objects_of(place).all(|o| o.cluster != *cluster) {
            self.journal.cover("a recovery without a trace");
            self.eras[era].forgotten.insert(place);
        }
    }

    fn count_backup(&mut self, cluster: usize) {
        let era = self.era_of(cluster);
        let Era { ends, backups, .. } = &mut self.eras[era];
        for place in ends.keys() {
            *backups.entry(*place).or_default() += 1;
        }
    }

    pub fn note_snapshots(&mut self) {
        self.since_snapshots.clear();
        self.objects
            .values_mut()
            .for_each(|object| object.is_after_snapshots = false);
    }

    pub fn cover_snapshot_age(&self) {
        self.since_snapshots
            .iter()
            .for_each(|case| self.journal.cover(case));
    }

    /// The keys of the objects with records that the last era lacks, and that nobody has deleted on purpose.
    pub fn objects_beyond_log(&self) -> Vec<String> {
        let era = self.eras.len() - 1;
        let objects = self.objects.iter();
        let beyond =
            objects.filter(|(_, o)| records_of(&o.batches).any(|record| self.lacks(era, record)));
        beyond.map(|(key, _)| key.clone()).collect()
    }

    fn lacks(&self, era: usize, record: Stored) -> bool {
        !self.holds(era, record) && !self.is_deleted(era, record)
    }

    /// At the end, when it is known what each era's log has held.
    pub fn judge_deletions(&self) {
        for (era, key, records) in &self.deletions {
            if let Some((offset, serial)) = records.iter().find(|record| self.lacks(*era, **record))
            {
                let text = format!(
                    "era {era} deleted {key}, the last copy of record {serial} at {offset}"
                );
                self.journal.violation("Destroyed", text);
            }
        }
    }

    fn era_of(&self, cluster: usize) -> usize {
        self.eras
            .iter()
            .rposition(|era| era.cluster == cluster)
            .expect("a cluster has an era")
    }

    fn add(&mut self, cluster: usize, key: &str, batches: Vec<ReadBatch>) {
        for record in records_of(&batches) {
            self.places
                .extend(home(key).map(|home| (home.to_owned(), self.written[record.1].place)));
            if !self.copies.contains_key(&record) {
                self.since_snapshots
                    .insert("objects newer than the snapshots");
            }
            *self.copies.entry(record).or_default() += 1;
        }
        if self.era_of(cluster) + 1 < self.eras.len() {
            self.journal.cover("a live original uploads");
        }
        if batches
            .last()
            .is_some_and(|last| last.is_transactional && !last.is_control)
        {
            self.open_uploads.notify_waiters();
        }
        self.objects.insert(
            key.to_owned(),
            Object {
                cluster,
                batches,
                is_after_snapshots: true,
            },
        );
    }

    fn remove(&mut self, cluster: usize, key: &str) {
        let Some(object) = self.objects.remove(key) else {
            return;
        };
        let (era, newest, mut last_copies) =
            (self.era_of(cluster), self.eras.len() - 1, Vec::new());
        if object.cluster != cluster && !self.adopters.contains(&cluster) {
            self.journal.violation(
                "Destroyed",
                format!("era {era} deleted {key} without an adoption"),
            );
        }
        for record in records_of(&object.batches) {
            *self.copies.entry(record).or_default() -= 1;
            let (of_snapshots, of_original) = match self.is_in_bucket(record) {
                true => (
                    "objects merged since the snapshots",
                    "a live original merges inherited objects",
                ),
                false => {
                    last_copies.push(record);
                    (
                        "objects expired since the snapshots",
                        "a live original expires inherited objects",
                    )
                }
            };
            if !object.is_after_snapshots {
                self.since_snapshots.insert(of_snapshots);
            }
            if era < newest && self.eras[newest].required.contains(&record) {
                self.journal.cover(of_original);
            }
        }
        self.deletions.push((era, key.to_owned(), last_copies));
    }
}

/// Tells the ledger what one cluster does to the bucket.
pub struct Witness {
    ledger: Arc<Mutex<Ledger>>,
    cluster: usize,
}

impl Witness {
    pub fn new(ledger: &Arc<Mutex<Ledger>>, cluster: usize) -> Witness {
        Witness {
            ledger: ledger.clone(),
            cluster,
        }
    }

    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().expect("no holder panics")
    }
}

impl Observer for Witness {
    fn put(&self, key: &str, body: &Bytes) {
        let (mut ledger, cluster) = (self.ledger(), self.cluster);
        if key.contains("/adopted-by.") {
            ledger.journal.cover("an adoption");
        }
        if key.contains("/backups/1/") && key.ends_with(".manifest") {
            ledger.count_backup(cluster);
        }
        if home(key).is_none() || !key.ends_with(".log") {
            return ledger
                .journal
                .note(format_args!("cluster {cluster} PUT {key}"));
        }
        let batches = find_batches(body);
        let records = Vec::from_iter(records_of(&batches));
        let markers = Vec::from_iter(
            batches
                .iter()
                .filter_map(|b| Some((b.base_offset, b.marker()?))),
        );
        ledger.journal.note(format_args!(
            "cluster {cluster} PUT {key} {records:?} {markers:?}"
        ));
        match ledger.objects.get(key) {
            None => ledger.add(cluster, key, batches),
            Some(former) if records_of(&former.batches).eq(records) => {}
            Some(_) => ledger
                .journal
                .violation("Destroyed", format!("{key} was overwritten")),
        }
    }

    fn deleted(&self, key: &str) {
        let mut ledger = self.ledger();
        ledger
            .journal
            .note(format_args!("cluster {} DELETE {key}", self.cluster));
        ledger.remove(self.cluster, key);
    }

    fn hides(&self, key: &str) -> bool {
        let ledger = self.ledger();
        ledger
            .objects
            .get(key)
            .is_some_and(|object| match ledger.bug {
                Bug::IgnoresNewerObjects => {
                    object.is_after_snapshots && object.cluster < self.cluster
                }
                Bug::RepairsNoPage => ledger.has_lost_pages,
                _ => false,
            })
    }
}

/// Watches a cluster that belongs to no era.
pub struct Bystander(pub Arc<Mutex<Ledger>>);

impl Observer for Bystander {
    fn put(&self, key: &str, _: &Bytes) {
        let ledger = self.0.lock().expect("no holder panics");
        ledger.journal.note(format_args!("drill PUT {key}"));
    }

    fn deleted(&self, key: &str) {
        let ledger = self.0.lock().expect("no holder panics");
        match ledger.objects.contains_key(key) {
            true => ledger
                .journal
                .violation("Destroyed", format!("a drill deleted {key}")),
            false => ledger.journal.note(format_args!("drill DELETE {key}")),
        }
    }

    fn hides(&self, _: &str) -> bool {
        false
    }
}
