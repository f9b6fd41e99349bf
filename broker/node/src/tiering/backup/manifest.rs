//! The names of a backup's objects, and the manifest that completes it.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use ottla_log::StoreError;
use ottla_proto::ids::{NodeId, PartitionId};
use ottla_raft::{EpochStart, RemoteLog, RowReader, RowWriter};
use ottla_tier::Home;
use uuid::Uuid;

const VERSION: u8 = 1;
const ENTRY_BYTES_MIN: usize = 58;
const EXTENT_BYTES: usize = 17;

/// The entry with this home holds a snapshot of the metadata.
pub const METADATA: Home = Home {
    topic_id: Uuid::nil(),
    index: 0,
};

pub fn directory(cluster: &str) -> String {
    format!("{cluster}/backups")
}

/// Orders the backups of one node by their age.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BackupId {
    pub broker_epoch: i64,
    /// A broker counts from 1.
    pub sequence: u64,
    pub node: NodeId,
}

impl BackupId {
    /// The plan of a restore is the first backup of the new cluster.
    pub fn plan(node: NodeId) -> BackupId {
        BackupId {
            broker_epoch: 0,
            sequence: 0,
            node,
        }
    }

    pub fn is_plan(&self) -> bool {
        self.sequence == 0
    }

    /// The key of a part, or else of the manifest.
    pub fn key(&self, cluster: &str, part: Option<u32>) -> String {
        let (directory, node) = (directory(cluster), self.node);
        let extension = part.map_or("manifest".to_owned(), |part| format!("{part}.part"));
        format!(
            "{directory}/{node}/{}-{}.{extension}",
            self.broker_epoch, self.sequence
        )
    }

    /// The inverse of [`BackupId::key`].
    pub fn parse(key: &str) -> Option<(BackupId, Option<u32>)> {
        let [cluster, _, node, name] = Vec::from_iter(key.split('/'))[..] else {
            return None;
        };
        let (stem, extension) = name.split_once('.')?;
        let (broker_epoch, sequence) = stem.split_once('-')?;
        let id = BackupId {
            broker_epoch: broker_epoch.parse().ok()?,
            sequence: sequence.parse().ok()?,
            node: node.parse().ok()?,
        };
        let part = extension.strip_suffix(".part").and_then(|n| n.parse().ok());
        (id.key(cluster, part) == key).then_some((id, part))
    }
}

/// A range of a part. It is the unit of checksums and of encryption.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Extent {
    pub part: Arc<str>,
    pub position: u32,
    pub length: u32,
    pub crc: u32,
    pub is_encrypted: bool,
}

impl Extent {
    pub fn end(&self) -> u64 {
        u64::from(self.position) + u64::from(self.length)
    }
}

/// The backup of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub home: Home,
    pub partition: PartitionId,
    /// The leader epoch. For the metadata, the next broker epoch, which every recovery raises too.
    pub epoch: i64,
    pub start_offset: i64,
    /// The high watermark.
    pub end_offset: i64,
    /// Secrets were left out: a part of the metadata, or all records of a partition.
    pub is_withheld: bool,
    /// A [`Tiered`].
    pub tiered: Option<Extent>,
    /// Of a compacted partition or the metadata.
    pub batches: Vec<Extent>,
}

impl Entry {
    pub fn new(home: Home, partition: PartitionId) -> Entry {
        Entry {
            home,
            partition,
            epoch: 0,
            start_offset: 0,
            end_offset: 0,
            is_withheld: false,
            tiered: None,
            batches: Vec::new(),
        }
    }

    pub fn extents(&self) -> impl Iterator<Item = &Extent> {
        self.tiered.iter().chain(&self.batches)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    /// The cluster's `ottla.origin`.
    pub origin: String,
    pub time_ms: i64,
    pub entries: Vec<Entry>,
}

impl Manifest {
    pub fn encode(&self) -> Bytes {
        let extents = self.entries.iter().flat_map(Entry::extents);
        let parts = Vec::from_iter(BTreeSet::from_iter(extents.map(|extent| &extent.part)));
        let mut row = RowWriter::new(VERSION, 128 * self.entries.len());
        row.bytes(self.origin.as_bytes()).i64(self.time_ms);
        row.u32(parts.len() as u32);
        for part in &parts {
            row.bytes(part.as_bytes());
        }
        row.u32(self.entries.len() as u32);
        for entry in &self.entries {
            let (high, low) = entry.home.topic_id.as_u64_pair();
            row.u64(high).u64(low).i32(entry.home.index);
            row.u64(entry.partition.0).i64(entry.epoch);
            row.i64(entry.start_offset).i64(entry.end_offset);
            row.u8(entry.is_withheld.into());
            row.u8(entry.tiered.is_some().into());
            row.u32(entry.batches.len() as u32);
            for extent in entry.extents() {
                row.u32(parts.partition_point(|part| **part < extent.part) as u32);
                row.u32(extent.position).u32(extent.length).u32(extent.crc);
                row.u8(extent.is_encrypted.into());
            }
        }
        row.finish()
    }

    pub fn decode(bytes: &[u8]) -> Result<Manifest, StoreError> {
        let row = &mut RowReader::new("the manifest", VERSION, bytes)?;
        let (origin, time_ms) = (get_text(row)?.to_owned(), row.i64()?);
        let parts = (0..row.count(4)?).map(|_| get_text(row).map(Arc::from));
        let parts: Vec<_> = parts.collect::<Result<_, _>>()?;
        let entries = (0..row.count(ENTRY_BYTES_MIN)?).map(|_| get_entry(row, &parts));
        let entries = entries.collect::<Result<_, _>>()?;
        row.end()?;
        Ok(Manifest {
            origin,
            time_ms,
            entries,
        })
    }
}

fn get_text<'a>(row: &mut RowReader<'a>) -> Result<&'a str, StoreError> {
    let text = str::from_utf8(row.bytes()?).ok();
    let text = text.filter(|text| text.bytes().all(|byte| byte.is_ascii_graphic()));
    text.ok_or_else(|| row.damaged("a name is not printable"))
}

fn get_entry(row: &mut RowReader, parts: &[Arc<str>]) -> Result<Entry, StoreError> {
    let home = Home {
        topic_id: Uuid::from_u64_pair(row.u64()?, row.u64()?),
        index: row.i32()?,
    };
    let mut entry = Entry::new(home, PartitionId(row.u64()?));
    (entry.epoch, entry.start_offset, entry.end_offset) = (row.i64()?, row.i64()?, row.i64()?);
    entry.is_withheld = row.u8()? != 0;
    if !(0..=entry.end_offset).contains(&entry.start_offset) {
        return Err(row.damaged("a partition's offsets are out of order"));
    }
    let (is_tiered, batches) = (row.u8()? != 0, row.count(EXTENT_BYTES)?);
    let mut get_extent = || {
        let part = parts.get(row.u32()? as usize).cloned();
        Ok::<_, StoreError>(Extent {
            part: part.ok_or_else(|| row.damaged("an extent has no part"))?,
            position: row.u32()?,
            length: row.u32()?,
            crc: row.u32()?,
            is_encrypted: row.u8()? != 0,
        })
    };
    entry.tiered = is_tiered.then(&mut get_extent).transpose()?;
    entry.batches = (0..batches)
        .map(|_| get_extent())
        .collect::<Result<_, _>>()?;
    Ok(entry)
}

/// What a tiered partition's state says about its objects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tiered {
    pub log: RemoteLog,
    pub epochs: Vec<EpochStart>,
}

impl Tiered {
    pub fn encode(&self) -> Bytes {
        let log = &self.log;
        let mut row = RowWriter::new(VERSION, 32 + log.index.len() + 12 * self.epochs.len());
        row.u64(log.version)
            .i64(log.start_offset)
            .i64(log.end_offset);
        row.bytes(&log.index).u32(self.epochs.len() as u32);
        for epoch in &self.epochs {
            row.i32(epoch.epoch).i64(epoch.start_offset);
        }
        row.finish()
    }

    pub fn decode(bytes: &[u8]) -> Result<Tiered, StoreError> {
        let mut row = RowReader::new("a remote log", VERSION, bytes)?;
        let (mut log, mut epochs) = (RemoteLog::default(), Vec::new());
        (log.version, log.start_offset, log.end_offset) = (row.u64()?, row.i64()?, row.i64()?);
        log.index = Bytes::copy_from_slice(row.bytes()?);
        for _ in 0..row.count(12)? {
            epochs.push(EpochStart {
                epoch: row.i32()?,
                start_offset: row.i64()?,
            });
        }
        row.end()?;
        Ok(Tiered { log, epochs })
    }
}
