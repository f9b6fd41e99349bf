//! What the S3 sink keeps in the metadata of a committed offset.
//!
//! With planned segments it is `ottla2:` and base64 (URL alphabet, no padding) of:
//!
//! | field | form |
//! | --- | --- |
//! | origin | 8 bytes each for the cluster and the topic |
//! | offset | varint: the committed offset that the plan belongs to |
//! | archive | varint: [`ChainEnd::archive`] |
//! | link | varint: number of the next manifest; from 1 on, 32 bytes of the previous one's SHA-256 |
//! | number of segments | varint |
//! | each: length, records, clock | varints: last offset less first, [`PlannedSegment::records`], milliseconds |
//! | upload, layout | 8 bytes each |
//!
//! `ottla3:KEYS,` precedes it if the plan has the configuration that made it. `KEYS` is the sink's own text.
//!
//! Without segments it is a form that the first release accepts, so that an idle connector can be rolled back: an
//! `ottla1:` plan with the link alone if there is a manifest chain, otherwise the text of the [`Origin`]. That plan
//! has the archive in its `sources` field, which has no effect without a cut.

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use sha2::{Digest, Sha256};

use crate::audit::Link;
use crate::rotate::plan::{self, MAX_METADATA_BYTES, Reader, varint};
use crate::rotate::{Commit, Plan, PlanError};

const PREFIX: &str = "ottla2:";
/// So many segments fit [`MAX_METADATA_BYTES`] with the longest varints.
pub const PLANNED_MAX: usize = 48;
const KEYS_PREFIX: &str = "ottla3:";
/// Keys of this length leave room for 15 segments.
pub const KEYS_BYTES_MAX: usize = 3000;
/// With the longest varints.
const HEADER_BYTES: usize = 79;
const SEGMENT_BYTES: usize = 46;

/// How many segments fit beside the keys.
pub(super) fn planned_max(keys: Option<&str>) -> usize {
    let text = PREFIX.len() + keys.map_or(0, |keys| KEYS_PREFIX.len() + keys.len() + 1);
    let bytes = MAX_METADATA_BYTES.saturating_sub(text) / 4 * 3;
    (bytes.saturating_sub(HEADER_BYTES) / SEGMENT_BYTES).min(PLANNED_MAX)
}

pub(super) fn with_keys(keys: &str, plan: &str) -> String {
    format!("{KEYS_PREFIX}{keys},{plan}")
}

/// The keys of a commit's plan, and the rest of its metadata.
pub fn split_keys(metadata: &str) -> (Option<&str>, &str) {
    let parts = metadata.strip_prefix(KEYS_PREFIX);
    match parts.and_then(|text| text.split_once(',')) {
        Some((keys, plan)) if plan.starts_with(PREFIX) => (Some(keys), plan),
        _ => (None, metadata),
    }
}

/// The cluster and topic that offsets refer to, as hashes of their ids. 0 means that the brokers reported none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Origin {
    cluster: u64,
    topic: u64,
}

impl Origin {
    pub fn of(cluster_id: Option<&str>, topic_id: Option<&str>) -> Origin {
        let hash = |id: Option<&str>| id.map_or(0, |id| short(Sha256::new_with_prefix(id)));
        Origin {
            cluster: hash(cluster_id),
            topic: hash(topic_id),
        }
    }

    /// The inverse of its `Display`.
    pub fn parse(text: &str) -> Option<Origin> {
        let (cluster, topic) = text.strip_prefix("cluster=")?.split_once(",topic=")?;
        Some(Origin {
            cluster: u64::from_str_radix(cluster, 16).ok()?,
            topic: u64::from_str_radix(topic, 16).ok()?,
        })
    }

    /// Whether this is another topic of the same cluster. A topic of another cluster may be a mirror.
    pub fn is_recreation_of(&self, earlier: &Origin) -> bool {
        let differ = |a: u64, b: u64| a != 0 && b != 0 && a != b;
        differ(self.topic, earlier.topic) && !differ(self.cluster, earlier.cluster)
    }

    /// Keeps the stored ids while the brokers report no topic id.
    pub(super) fn or(self, stored: Origin) -> Origin {
        if self.topic == 0 && stored.topic != 0 {
            return stored;
        }
        self
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cluster={:016x},topic={:016x}", self.cluster, self.topic)
    }
}

/// The first 64 bits of the hash.
pub(super) fn short(hash: Sha256) -> u64 {
    let bytes = hash.finalize()[..8].try_into();
    u64::from_be_bytes(bytes.expect("a hash has 32 bytes"))
}

/// An offset range whose objects may be uploaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlannedSegment {
    pub first: i64,
    pub last: i64,
    /// Records that the brokers had in the range, including those that are in no object.
    pub records: u64,
    /// The time in paths that follow the wall clock.
    pub clock_ms: i64,
    /// A random id that its objects carry, by which any task recognises them.
    pub upload: u64,
    /// A hash of the bucket, the objects' names, and the offsets and timestamps in each object.
    pub layout: u64,
}

/// Where the next manifest belongs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChainEnd {
    pub link: Link,
    /// A hash of the bucket and directory that have the chain. 0 means unknown.
    pub archive: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Metadata {
    pub origin: Origin,
    pub chain: ChainEnd,
    /// Contiguous, from the offset that they were committed with.
    pub segments: Vec<PlannedSegment>,
    /// An `ottla1:` plan with objects above the committed offset. It is read, but never encoded.
    pub first_format: Option<Plan>,
}

impl Metadata {
    pub(super) fn encode(&self, offset: i64) -> Commit {
        if self.segments.is_empty() {
            return self.encode_idle(offset);
        }
        let mut out = Vec::new();
        out.extend(self.origin.cluster.to_be_bytes());
        out.extend(self.origin.topic.to_be_bytes());
        varint(offset as u64, &mut out);
        varint(self.chain.archive, &mut out);
        self.encode_link(&mut out);
        varint(self.segments.len() as u64, &mut out);
        for segment in &self.segments {
            varint((segment.last - segment.first) as u64, &mut out);
            varint(segment.records, &mut out);
            varint(segment.clock_ms as u64, &mut out);
            out.extend(segment.upload.to_be_bytes());
            out.extend(segment.layout.to_be_bytes());
        }
        let metadata = format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(out));
        assert!(metadata.len() <= MAX_METADATA_BYTES, "see PLANNED_MAX");
        Commit { offset, metadata }
    }

    fn encode_idle(&self, offset: i64) -> Commit {
        if self.chain.link.sequence == 0 {
            let metadata = self.origin.to_string();
            return Commit { offset, metadata };
        }
        let mut out = vec![plan::HAS_CHAIN];
        varint(self.chain.archive, &mut out);
        // No written and no planned objects.
        out.extend([0, 0]);
        self.encode_link(&mut out);
        let metadata = format!("{}{}", plan::PREFIX, URL_SAFE_NO_PAD.encode(out));
        Commit { offset, metadata }
    }

    fn encode_link(&self, out: &mut Vec<u8>) {
        varint(self.chain.link.sequence, out);
        out.extend(self.chain.link.previous.iter().flatten());
    }

    /// Metadata of other programs means that there is no plan: somebody has reset the offsets.
    pub fn decode(commit: &Commit) -> Result<Metadata, PlanError> {
        if let Some(text) = split_keys(&commit.metadata).1.strip_prefix(PREFIX) {
            let bytes = URL_SAFE_NO_PAD.decode(text).ok();
            let metadata = bytes.and_then(|bytes| read(Reader(&bytes)));
            return metadata.ok_or(PlanError::Damaged);
        }
        let plan = Plan::decode(commit.offset, &commit.metadata)?;
        Ok(Metadata {
            origin: Origin::parse(&commit.metadata).unwrap_or_default(),
            chain: ChainEnd {
                link: plan.chain.unwrap_or_default().link,
                archive: idle_archive(&commit.metadata).unwrap_or(0),
            },
            segments: Vec::new(),
            first_format: (!plan.is_empty()).then_some(plan),
        })
    }
}

/// The first release writes 0 or 1 in its place.
fn idle_archive(metadata: &str) -> Option<u64> {
    let text = metadata.strip_prefix(plan::PREFIX)?;
    let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
    Reader(bytes.get(1..)?).varint().filter(|n| *n > 1)
}

fn read(mut reader: Reader<'_>) -> Option<Metadata> {
    let fixed = |r: &mut Reader<'_>| Some(u64::from_be_bytes(r.take(8)?.try_into().ok()?));
    let origin = Origin {
        cluster: fixed(&mut reader)?,
        topic: fixed(&mut reader)?,
    };
    let mut first = reader.offset(0)?;
    let archive = reader.varint()?;
    let sequence = reader.varint()?;
    let previous = match sequence {
        0 => None,
        _ => Some(reader.take(32)?.try_into().ok()?),
    };
    let count = reader.varint().filter(|n| *n <= PLANNED_MAX as u64)?;
    let mut segments = Vec::new();
    for _ in 0..count {
        let last = reader.offset(first)?;
        segments.push(PlannedSegment {
            first,
            last,
            records: reader.varint()?,
            clock_ms: reader.varint()? as i64,
            upload: fixed(&mut reader)?,
            layout: fixed(&mut reader)?,
        });
        first = last.checked_add(1)?;
    }
    reader.0.is_empty().then_some(Metadata {
        origin,
        chain: ChainEnd {
            link: Link { sequence, previous },
            archive,
        },
        segments,
        first_format: None,
    })
}
