//! One topic-partition's manifests, in their order, with all bytes of their objects.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use ottla_connect::audit::{
    ChainCheck, Fault, Manifest, ManifestError, ObjectEntry, Proof, Scheme, StoredObject,
    check_object, hex, manifest_name,
};
use ottla_connect::time::iso_timestamp;
use sha2::{Digest, Sha256};
use tokio::task::JoinHandle;

use super::Meter;
use super::check::Policy;
use super::evidence::{Attested, Evidence, Expiry, Partition};
use super::names::Names;
use super::target::{File, Target};

/// Objects that are read at a time.
const OBJECTS_AHEAD: usize = 16;
/// Manifests that are read before they are needed.
const MANIFESTS_AHEAD: usize = 8;

pub struct Walk<'a> {
    pub target: Arc<Target>,
    pub policy: &'a Policy,
    pub evidence: &'a Evidence,
    pub names: Names,
    pub meter: Arc<dyn Meter>,
}

/// What has been found of a chain.
#[derive(Default)]
pub struct ChainReport {
    pub topic: String,
    pub partition: i32,
    pub proof: Proof,
    /// The number of manifests up to the last one that was checked, including expired ones.
    pub length: u64,
    /// Hash of the last manifest that was checked.
    pub head: Option<[u8; 32]>,
    /// The connector and signature scheme of that manifest.
    pub connector: Option<String>,
    pub scheme: Scheme,
    pub broken: Option<Broken>,
    /// Whether there are signatures that were not looked at.
    pub unchecked_signatures: bool,
    /// Set if files at the start are missing, and a checkpoint shows that they were old enough.
    pub expiry: Option<Expiry>,
    /// The number and first offset of each manifest at which the chain goes back.
    pub rewinds: Vec<(u64, i64)>,
    /// Offsets that the chain does not claim to have objects for: those before its start, and skipped ranges.
    left_out: Vec<Range<i64>>,
}

/// The first manifest that does not hold, and why.
#[derive(Debug, PartialEq, Eq)]
pub struct Broken {
    pub sequence: u64,
    pub why: String,
    pub damage: Damage,
}

/// The kinds of damage for which the report has advice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damage {
    /// A manifest or an object does not exist.
    Missing,
    UnknownKey,
    Other,
}

impl Broken {
    fn at(sequence: u64, fault: Fault) -> Broken {
        let damage = match fault {
            Fault::ManifestMissing { .. } | Fault::ObjectMissing { .. } | Fault::CutOff => {
                Damage::Missing
            }
            Fault::UnknownKey(_) => Damage::UnknownKey,
            _ => Damage::Other,
        };
        Broken::new(sequence, damage, fault.to_string())
    }

    fn new(sequence: u64, damage: Damage, why: String) -> Broken {
        Broken {
            sequence,
            why,
            damage,
        }
    }
}

impl ChainReport {
    pub fn leaves_out(&self, offset: i64) -> bool {
        self.left_out.iter().any(|range| range.contains(&offset))
    }
}

type Reading<T> = JoinHandle<Result<T, String>>;

/// An object that is being read.
struct Ahead {
    sequence: u64,
    object: ObjectEntry,
    stored: Reading<Option<StoredObject>>,
}

async fn joined<T>(reading: Reading<T>) -> Result<T, String> {
    reading.await.map_err(|e| e.to_string())?
}

/// The state of one chain's check.
struct Progress<'a> {
    policy: &'a Policy,
    attested: &'a Attested,
    check: ChainCheck<'a>,
    objects: VecDeque<Ahead>,
    /// The number of manifests up to the last one that is missing, or lacks an object, because it has expired.
    expired: u64,
    report: ChainReport,
}

impl Walk<'_> {
    /// Checks the chain until its first fault. Manifests behind that are only read for the objects that they name.
    /// `sequences`: the numbers of the manifests that were listed, in their order.
    pub async fn chain(
        &mut self,
        place: Partition,
        sequences: &[u64],
    ) -> Result<ChainReport, String> {
        let (topic, partition) = (place.0.as_str(), place.1);
        let nothing = Attested::default();
        let mut progress = Progress {
            policy: self.policy,
            attested: self.evidence.partitions.get(&place).unwrap_or(&nothing),
            check: ChainCheck::new(topic, partition, self.policy.verifier()),
            objects: VecDeque::new(),
            expired: 0,
            report: ChainReport {
                topic: topic.to_owned(),
                partition,
                ..ChainReport::default()
            },
        };
        if self.policy.allows_unsigned_start {
            progress.check.accept_unsigned();
        }
        let mut files = Files {
            target: self.target.clone(),
            meter: self.meter.clone(),
            place: (topic, partition),
            listed: sequences.iter(),
            ahead: VecDeque::new(),
        };
        let mut broken = None;
        while let Some((sequence, file)) = files.next().await? {
            match broken {
                None => broken = self.manifest(&mut progress, sequence, file).await?,
                Some(_) => self.only_name(&file),
            }
        }
        if broken.is_none() {
            progress.skip_expired(progress.attested.expirable());
        }
        // Those that were written since the list was made.
        while broken.is_none()
            && let Some(file) = joined(files.start(progress.check.expected())).await?
        {
            let sequence = progress.check.expected();
            broken = self.manifest(&mut progress, sequence, file).await?;
        }
        if broken.is_none() {
            broken = progress.finish(0).await?.or_else(|| progress.truncation());
        }
        Ok(progress.into_report(broken))
    }

    async fn manifest(
        &mut self,
        progress: &mut Progress<'_>,
        sequence: u64,
        file: File,
    ) -> Result<Option<Broken>, String> {
        progress.skip_expired(sequence);
        match progress.link(sequence, &file) {
            Ok(entries) => self.read_objects(progress, sequence, entries).await,
            Err(broken) => {
                self.only_name(&file);
                // What was read before comes first.
                let earlier = progress.finish(0).await?;
                Ok(Some(earlier.unwrap_or(broken)))
            }
        }
    }

    /// Begins to read objects, and waits for some of those that were begun before.
    async fn read_objects(
        &mut self,
        progress: &mut Progress<'_>,
        sequence: u64,
        entries: Vec<ObjectEntry>,
    ) -> Result<Option<Broken>, String> {
        let mut broken = None;
        for object in entries {
            let first = self.names.name(&object.key);
            if broken.is_some() {
                continue;
            }
            // After a rewind, records that survived can form the same object again.
            if !first && progress.report.rewinds.is_empty() {
                let twice = Broken::at(sequence, Fault::ObjectTwice { key: object.key });
                broken = Some(progress.finish(0).await?.unwrap_or(twice));
                continue;
            }
            broken = progress.finish(OBJECTS_AHEAD - 1).await?;
            let (target, meter) = (self.target.clone(), self.meter.clone());
            let key = object.key.clone();
            progress.objects.push_back(Ahead {
                sequence,
                object,
                stored: tokio::spawn(async move { target.digest(&key, meter).await }),
            });
        }
        Ok(broken)
    }

    fn only_name(&mut self, file: &File) {
        if let File::Bytes(file) = file
            && let Ok(manifest) = Manifest::from_bytes(file)
        {
            for object in &manifest.objects {
                self.names.name(&object.key);
            }
        }
    }
}

impl Progress<'_> {
    /// Moves on to this manifest if all that are missing before it may have expired. Lifecycle rules delete in no
    /// particular order, so there can be several such holes.
    fn skip_expired(&mut self, sequence: u64) {
        if self.check.expected() < sequence && sequence <= self.attested.expirable() {
            self.check.skip_to(sequence);
            self.expired = sequence;
        }
    }

    /// Checks the next manifest, and returns the objects that it lists.
    fn link(&mut self, sequence: u64, file: &File) -> Result<Vec<ObjectEntry>, Broken> {
        let broken = |fault: Fault| Broken::at(sequence, fault);
        let File::Bytes(file) = file else {
            return Err(broken(ManifestError::TooLarge.into()));
        };
        let expected = self.check.expected();
        if sequence != expected {
            let found = sequence;
            return Err(broken(Fault::ManifestMissing { expected, found }));
        }
        let report = &mut self.report;
        let found = hex(&Sha256::digest(file));
        let kept = self
            .policy
            .heads
            .of(&report.topic, report.partition, sequence);
        if let Some(kept) = kept.filter(|kept| *kept != found) {
            let kept = kept.to_owned();
            return Err(broken(Fault::OtherHead { kept, found }));
        }
        let manifest = self.check.link(file).map_err(broken)?;
        if let Some((time_ms, attested)) = self.attested.contradicts(sequence, &found) {
            let why = format!(
                "it has been replaced: its SHA-256 is {found}, but the checkpoint of {} has {attested}",
                iso_timestamp(time_ms)
            );
            return Err(Broken::new(sequence, Damage::Other, why));
        }
        let scheme = Scheme::of(&manifest.algorithm);
        if self.policy.verifier().is_none() {
            report.unchecked_signatures |= !manifest.signature.is_empty();
        } else if scheme < report.scheme {
            let why = format!(
                "its signature was downgraded: it is signed with {scheme}, but the previous manifest with {}",
                report.scheme
            );
            return Err(Broken::new(sequence, Damage::Other, why));
        }
        report.scheme = scheme;
        if manifest.is_rewind() {
            report.rewinds.push((sequence, manifest.first_offset));
        }
        report.connector = Some(manifest.connector.clone());
        let offsets = manifest.first_offset..manifest.last_offset.saturating_add(1);
        if manifest.counts.sum() == Some(manifest.counts.skipped) {
            report.left_out.push(offsets);
        }
        Ok(manifest.objects.clone())
    }

    /// Waits for objects, the first begun first, until no more than `left` are being read. Gives the first one that is
    /// not as it was written.
    async fn finish(&mut self, left: usize) -> Result<Option<Broken>, String> {
        while self.objects.len() > left
            && let Some(ahead) = self.objects.pop_front()
        {
            let stored = joined(ahead.stored).await?;
            if stored.is_none() && ahead.sequence < self.attested.expirable() {
                self.expired = self.expired.max(ahead.sequence + 1);
                continue;
            }
            if let Err(fault) = check_object(&ahead.object, stored.as_ref()) {
                return Ok(Some(Broken::at(ahead.sequence, fault)));
            }
            if let Some(stored) = &stored {
                self.check.object(stored);
            }
        }
        Ok(None)
    }

    /// Whether a saved head or a checkpoint lies beyond the last manifest.
    fn truncation(&self) -> Option<Broken> {
        let (report, next) = (&self.report, self.check.expected());
        if let Some(saved) = self
            .policy
            .heads
            .from(&report.topic, report.partition, next)
        {
            return Some(Broken::at(saved, Fault::CutOff));
        }
        let (time_ms, next_offset) = self.attested.reaches(next)?;
        let (proof, last) = (self.check.proof(), next_offset - 1);
        let lost = match (next, proof.manifests) {
            (0, _) => format!(
                "partition {} is missing, up to offset {last}",
                report.partition
            ),
            (_, 0) => format!("the offsets up to {last} are missing"),
            _ => format!(
                "offsets {} to {last} are missing",
                proof.last_offset.saturating_add(1)
            ),
        };
        let time = iso_timestamp(time_ms);
        let why = format!("it is missing although the checkpoint of {time} covers it: {lost}");
        Some(Broken::new(next, Damage::Missing, why))
    }

    fn into_report(self, broken: Option<Broken>) -> ChainReport {
        let mut report = ChainReport {
            proof: self.check.proof().clone(),
            length: self.check.expected(),
            head: self.check.head(),
            expiry: self
                .attested
                .expiry(self.expired)
                .filter(|_| self.expired > 0),
            broken,
            ..self.report
        };
        let start = match (report.proof.manifests, &report.broken) {
            (0, Some(_)) => 0,
            (0, None) => self
                .attested
                .newest
                .map_or(0, |(_, next_offset)| next_offset),
            _ => report.proof.first_offset,
        };
        report.left_out.push(0..start);
        report
    }
}

/// The manifests that were listed, read ahead.
struct Files<'a> {
    target: Arc<Target>,
    meter: Arc<dyn Meter>,
    place: (&'a str, i32),
    listed: std::slice::Iter<'a, u64>,
    ahead: VecDeque<(u64, Reading<Option<File>>)>,
}

impl Files<'_> {
    /// The next one, with its number. One that has gone since the list was made is left out, as if it had not been
    /// listed.
    async fn next(&mut self) -> Result<Option<(u64, File)>, String> {
        loop {
            while self.ahead.len() < MANIFESTS_AHEAD
                && let Some(sequence) = self.listed.next()
            {
                let reading = self.start(*sequence);
                self.ahead.push_back((*sequence, reading));
            }
            let Some((sequence, reading)) = self.ahead.pop_front() else {
                return Ok(None);
            };
            if let Some(file) = joined(reading).await? {
                return Ok(Some((sequence, file)));
            }
        }
    }

    fn start(&self, sequence: u64) -> Reading<Option<File>> {
        let name = manifest_name(self.place.0, self.place.1, sequence);
        let (target, meter) = (self.target.clone(), self.meter.clone());
        tokio::spawn(async move { target.manifest(&name, meter.as_ref()).await })
    }
}
