//! Uploads an object's files, and decides whether a file that exists already is the same one.

use std::collections::{HashSet, VecDeque};

use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::PutPayload;
use ottla_connect::audit::{ObjectEntry, hex};
use ottla_connect::partition::before_file;
use ottla_connect::rotate::segments::{Closed, Object, Origin, Planner};
use ottla_connect::sink::{SinkError, TopicPartition};
use sha2::{Digest, Sha256};

use super::fatal;
use super::foreign::has_same_records;
use super::place::Contents;
use super::recovery::Series;
use crate::connector::audit::Audit;
use crate::connector::buffer::Share;
use crate::connector::store::{
    Attempts, Bucket, Created, FIRST_OFFSET, LAST_OFFSET, NewObject, PARTITION, Stored, TOPIC,
};

/// Object metadata: the segment's upload id, and the cluster and topic of its records.
const UPLOAD: &str = "ottla-upload";
pub const ORIGIN: &str = "ottla-origin";
/// Object metadata: the newest Kafka timestamp of its records.
const TIMESTAMP: &str = "ottla-timestamp";
/// Object metadata: the last offset of its segment.
const SEGMENT_END: &str = "ottla-segment-last-offset";
/// Names that are looked up at a time.
const PROBES_MAX: usize = 16;
/// The store rounds times to seconds, and clocks differ.
const CLOCK_SKEW_MS: i64 = 2000;
const UNREADABLE: &str = "it is corrupt, or has an unsupported codec or type";
/// Another program's file is compared if it has at most twice the size of the records, and this much more.
const FOREIGN_EXTRA_BYTES: u64 = 1 << 20;

/// What the objects of a segment have in common.
pub(super) struct Transfer {
    bucket: Bucket,
    source: TopicPartition,
    origin: Origin,
    upload: String,
    planner: Planner,
    series: Option<Series>,
    is_truncated: bool,
    /// The segment's offsets.
    first: i64,
    last: i64,
}

pub(super) struct Uploaded {
    /// With auditing. They describe the stored files, even if another task uploaded them.
    pub entries: Vec<ObjectEntry>,
    /// The object's name, if the usual one was taken before a recovery.
    pub renamed: Option<String>,
}

fn series_of(found: &Stored) -> Option<Series> {
    Series::of_upload(u64::from_str_radix(found.marks.get(UPLOAD)?, 16).ok()?)
}

fn is_from(found: &Stored, origin: Origin, partition: i32) -> bool {
    found.marks.get(ORIGIN) == Some(&origin.to_string())
        && found.marks.get(PARTITION) == Some(&partition.to_string())
}

/// The last offset of the file's segment, if this series of this partition wrote it.
pub(super) fn segment_end(
    found: &Stored,
    series: Series,
    origin: Origin,
    partition: i32,
) -> Option<i64> {
    let is_own = series_of(found) == Some(series) && is_from(found, origin, partition);
    found
        .marks
        .get(SEGMENT_END)
        .filter(|_| is_own)?
        .parse()
        .ok()
}

impl Transfer {
    pub fn new(
        bucket: &Bucket,
        source: &TopicPartition,
        origin: Origin,
        segment: &Closed<Contents>,
        is_truncated: bool,
    ) -> Transfer {
        Transfer {
            bucket: bucket.clone(),
            source: source.clone(),
            origin,
            upload: format!("{:016x}", segment.plan.upload),
            planner: segment.planner,
            series: Series::of_upload(segment.plan.upload),
            is_truncated,
            first: segment.plan.first,
            last: segment.plan.last,
        }
    }

    /// Fails if one of the names is taken by other records. Returns those that another program's files have.
    pub fn probe(
        self,
        objects: &VecDeque<Object<Contents>>,
    ) -> impl Future<Output = Result<HashSet<String>, SinkError>> + use<> {
        let mut files = Vec::new();
        for object in objects {
            let range = (object.first, object.last);
            files.extend(object.names.iter().map(|name| (name.clone(), range)));
        }
        async move {
            let probes = stream::iter(files).map(|(name, range)| self.probe_one(name, range));
            let found: Vec<Option<String>> =
                probes.buffer_unordered(PROBES_MAX).try_collect().await?;
            Ok(found.into_iter().flatten().collect())
        }
    }

    async fn probe_one(
        &self,
        name: String,
        range: (i64, i64),
    ) -> Result<Option<String>, SinkError> {
        let found = self.bucket.head(&name).await;
        match found
            .map_err(|error| SinkError::Fatal(self.bucket.concealment.error(&name, error)))?
        {
            Some(found) if found.is_foreign() => Ok(Some(name)),
            Some(found) if !self.has_records(&found, range) && !self.precedes_recovery(&found) => {
                Err(self.taken(&name, &found, range))
            }
            _ => Ok(None),
        }
    }

    pub async fn upload(
        self,
        object: Object<Contents>,
        mut share: Share,
        attempts: &Attempts,
        audit: Option<Audit>,
    ) -> Result<Uploaded, SinkError> {
        let (contents, range) = (object.contents, (object.first, object.last));
        let newest_ms = contents.newest_ms;
        let bodies = move || contents.described.bodies(contents.buffer);
        let bodies = tokio::task::spawn_blocking(bodies).await;
        let bodies = bodies.map_err(fatal)?.map_err(fatal)?;
        // They stay in memory until they are uploaded, however long that takes.
        let held: usize = bodies.iter().map(|b| b.payload.content_length()).sum();
        share.set(held);
        let marks = [
            (UPLOAD, self.upload.clone()),
            (ORIGIN, self.origin.to_string()),
            (TIMESTAMP, newest_ms.to_string()),
            (SEGMENT_END, self.last.to_string()),
        ];
        let (mut names, mut entries, mut renamed) = (object.names, Vec::new(), None);
        // The values come last, so that a reader who finds them finds their keys and headers.
        let mut left = 0..names.len();
        while let Some(index) = left.next_back() {
            let (name, body) = (&names[index], &bodies[index]);
            let bytes = body.payload.content_length() as u64;
            let file = NewObject {
                key: name.clone(),
                source: self.source.clone(),
                body: body.payload.clone(),
                first: range.0,
                last: range.1,
                content_type: body.content_type,
            };
            let created = self.bucket.create(file, object.records, &marks, attempts);
            let (sha256, bytes) = match created.await.map_err(SinkError::Fatal)? {
                Created::New { sha256 } => (sha256, bytes),
                Created::Exists { found, .. } if found.is_foreign() => {
                    let most = found
                        .bytes
                        .min(2 * bytes.max(object.bytes) + FOREIGN_EXTRA_BYTES);
                    share.set(held + (bytes + most) as usize);
                    self.adopt(name, body.payload.clone(), most, range).await?
                }
                Created::Exists { sha256, found } => {
                    let identical = found.sha256 == sha256 && found.bytes == bytes;
                    let same = identical || self.is_of_this_plan(&found, newest_ms);
                    let same = same && self.has_records(&found, range);
                    let same_time = found.marks.get(TIMESTAMP) == Some(&newest_ms.to_string());
                    if !(same && same_time) && renamed.is_none() && self.precedes_recovery(&found) {
                        // Every task that has this plan arrives at the same names.
                        let prefix = format!("recovered-{}+", self.upload);
                        names = names
                            .iter()
                            .map(|name| before_file(name, &prefix))
                            .collect();
                        (left, renamed) = (0..names.len(), names.first().cloned());
                        entries.clear();
                        continue;
                    }
                    if !same {
                        return Err(self.taken(name, &found, range));
                    }
                    (found.sha256, found.bytes)
                }
            };
            if let Some(audit) = &audit {
                entries.push(ObjectEntry {
                    key: audit.name(name).map_err(SinkError::Fatal)?.to_owned(),
                    sha256,
                    bytes,
                    records: if index == 0 { object.records } else { 0 },
                    first_offset: range.0,
                    last_offset: range.1,
                });
            }
        }
        Ok(Uploaded { entries, renamed })
    }

    /// The SHA-256 and size of another program's file, if it has the records of `own`. Otherwise the task fails, and
    /// looks again when it is restarted.
    async fn adopt(
        &self,
        name: &str,
        own: PutPayload,
        bytes_max: u64,
        (first, last): (i64, i64),
    ) -> Result<(String, u64), SinkError> {
        let concealment = self.bucket.concealment;
        let found = self.bucket.download(name, bytes_max).await;
        let found = found.map_err(|error| SinkError::Fatal(concealment.error(name, error)))?;
        let compare = move || {
            let found = found.ok_or("it is much larger")?;
            match has_same_records(own.into(), found.clone()) {
                Ok(true) => Ok((hex(&Sha256::digest(&found)), found.len() as u64)),
                Ok(false) => Err("it has other records, or other types (see ottla.column.types)"),
                // The cause can quote a record.
                Err(_) => Err(UNREADABLE),
            }
        };
        // The Parquet library panics on some corrupt files.
        let compared = tokio::task::spawn_blocking(compare).await;
        compared.unwrap_or(Err(UNREADABLE)).map_err(|why| {
            fatal(format!(
                "another program wrote object {}, which does not match offsets {first} to {last} of {}-{}: {why}. If \
                 that was the previous connector of this topic, stop this one, move the previous one's objects of \
                 this partition from offset {} on out of the directory, and resume. Otherwise set another directory \
                 (topics.dir, aws.s3.prefix)",
                concealment.text(name, name),
                self.source.topic,
                self.source.partition,
                self.first
            ))
        })
    }

    /// Whether this partition wrote the file under a plan whose records or commit the brokers have lost.
    fn precedes_recovery(&self, found: &Stored) -> bool {
        let series = series_of(found);
        found.marks.get(UPLOAD) != Some(&self.upload)
            && is_from(found, self.origin, self.source.partition)
            && (self.is_truncated || (series.is_some() && series == self.series))
    }

    /// Whether the file has these offsets of this topic-partition.
    fn has_records(&self, found: &Stored, (first, last): (i64, i64)) -> bool {
        let is = |name, value: String| found.marks.get(name).map(|mark| *mark == value);
        is(FIRST_OFFSET, first.to_string()) == Some(true)
            && is(LAST_OFFSET, last.to_string()) == Some(true)
            // Older objects do not name their topic-partition.
            && is(TOPIC, self.source.topic.to_string()) != Some(false)
            && is(PARTITION, self.source.partition.to_string()) != Some(false)
            && !self.is_of_previous_topic(found)
    }

    fn is_of_previous_topic(&self, found: &Stored) -> bool {
        let origin = found.marks.get(ORIGIN).and_then(|text| Origin::parse(text));
        origin.is_some_and(|origin| self.origin.is_recreation_of(&origin))
    }

    /// Its bytes may then differ: the configuration or the release has changed since.
    fn is_of_this_plan(&self, found: &Stored, newest_ms: i64) -> bool {
        match self.planner {
            // There is no id. A file that is older than the records is of a topic that was deleted.
            Planner::FirstRelease => newest_ms <= found.modified_ms + CLOCK_SKEW_MS,
            _ => found.marks.get(UPLOAD) == Some(&self.upload),
        }
    }

    fn taken(&self, name: &str, found: &Stored, (first, last): (i64, i64)) -> SinkError {
        let why = match self.is_of_previous_topic(found) {
            true => "the topic was deleted and recreated",
            false => {
                "the offsets were reset, the topic or cluster was replaced, or another connector writes here"
            }
        };
        let name = self.bucket.concealment.text(name, name);
        SinkError::permanent(format!(
            "object {name} exists and does not match offsets {first} to {last} of {}-{}: {why}. Stop the \
             connector, give it another directory (topics.dir, aws.s3.prefix), set or reset its offsets to where \
             that directory should start (PATCH or DELETE /connectors/NAME/offsets), and resume it",
            self.source.topic, self.source.partition
        ))
    }
}
