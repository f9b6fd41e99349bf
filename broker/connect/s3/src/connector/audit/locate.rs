//! Finds where a partition's chain continues, or why it cannot. Writes nothing.
//!
//! The link in the offset's metadata is used if the bucket agrees with it. Otherwise (a first start, altered offsets,
//! another folder) the end of the chain in the bucket decides.

use std::fmt::Display;

use ottla_connect::audit::{
    Link, MANIFESTS, Manifest, Scheme, hex, manifest_name, parse_manifest_name, parse_sha256,
};
use ottla_connect::error::ConnectError;
use ottla_connect::sink::SinkError;
use ottla_connect_sdk::base::system::now_ms;
use sha2::{Digest, Sha256};

use super::archive::{Archive, File, Lookup};
use super::recent::{Known, Recent};
use super::{Audit, Opening};

pub const NEW_CHAIN: &str = "start a new chain under another topics.dir (or aws.s3.prefix)";

/// The end of a chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct End {
    /// Of the next manifest.
    pub link: Link,
    /// Below the opening's offset if there is a gap that the connector accepts, and above it after a recovery.
    pub next_offset: i64,
    pub written_ms: i64,
}

pub struct Locator<'a> {
    pub audit: &'a Audit,
    pub archive: &'a Archive,
    pub recent: &'a Recent,
    pub opening: &'a Opening,
}

impl Locator<'_> {
    pub async fn locate(&self) -> Result<End, ConnectError> {
        // All chains of the topic count: a partition that has none must not begin one for another source.
        for known in self.recent.of_topic(&self.opening.partition.topic) {
            self.check_checkpoint(known)?;
        }
        if let Some(end) = self.committed_end().await? {
            return Ok(end);
        }
        match self.stored_end().await? {
            Some(end) => self.check_offset(end),
            None => Ok(self.end(Link::default(), self.opening.offset, None)),
        }
    }

    /// The committed link, unless it belongs to another folder or the bucket has moved past it.
    async fn committed_end(&self) -> Result<Option<End>, ConnectError> {
        let Opening { link, planned, .. } = self.opening;
        let (mut modified_ms, mut next_offset) = (None, self.opening.offset);
        if let Some(last) = link.sequence.checked_sub(1) {
            let is_here = self.is_committed_here();
            match self.archive.get(&self.name(last)).await? {
                Lookup::Found(file) if Some(sha256(&file)) == link.previous => {
                    let manifest = self.parse(last, &file)?;
                    self.check_manifest(&manifest)?;
                    next_offset = manifest.last_offset.saturating_add(1);
                    let rewinds = is_here && self.opening.offset < next_offset;
                    if next_offset != self.opening.offset && !rewinds {
                        return Ok(None);
                    }
                    modified_ms = Some(file.modified_ms);
                }
                Lookup::Found(_) if is_here => {
                    return Err(self.refuse(format!(
                        "manifest {} is not the one that this connector wrote. Restore it, or {NEW_CHAIN}",
                        self.name(last)
                    )));
                }
                // The manifest has expired or was deleted. A new chain would hide the deletion.
                Lookup::Missing | Lookup::Denied if is_here || self.known_at(link).is_some() => {
                    if let Some(known) = self.known_at(link) {
                        next_offset = next_offset.max(known.head.next_offset);
                    }
                }
                // Metadata of earlier releases has no tag, and their roles did not have to read.
                Lookup::Denied if self.opening.archive_tag == 0 => {}
                _ => return Ok(None),
            }
        } else if planned.is_empty() {
            return Ok(None);
        }
        let mut previous = link.previous.map_or(String::new(), |hash| hex(&hash));
        let mut sequence = link.sequence;
        let mut ranges = planned.iter();
        while let Lookup::Found(file) = self.archive.get(&self.name(sequence)).await? {
            let manifest = self.parse(sequence, &file)?;
            self.check_manifest(&manifest)?;
            let range = (manifest.first_offset, manifest.last_offset);
            if ranges.next() != Some(&range) || manifest.previous != previous {
                return Ok(None);
            }
            previous = hex(&sha256(&file));
            sequence += 1;
        }
        let planned_end = link.sequence.saturating_add(planned.len() as u64);
        let is_behind = self.known().is_some_and(|k| k.head.manifests > planned_end);
        Ok((!is_behind).then(|| self.end(*link, next_offset, modified_ms)))
    }

    /// The last manifest, or a checkpoint's head if that is further because manifests have expired or were deleted.
    async fn stored_end(&self) -> Result<Option<End>, ConnectError> {
        let attested = self.known().map(|Known { head, .. }| {
            let link = Link {
                sequence: head.manifests,
                previous: parse_sha256(&head.sha256),
            };
            self.end(link, head.next_offset, None)
        });
        let last = self.last_sequence().await?;
        let is_further = |last: &u64| attested.is_none_or(|end| *last >= end.link.sequence - 1);
        let Some(last) = last.filter(is_further) else {
            return Ok(attested);
        };
        let Lookup::Found(file) = self.archive.get(&self.name(last)).await? else {
            return Err(self.refuse(format!(
                "manifest {} is listed but cannot be read. Allow s3:GetObject on it, or {NEW_CHAIN}",
                self.name(last)
            )));
        };
        let manifest = self.parse(last, &file)?;
        self.check_manifest(&manifest)?;
        let link = Link {
            sequence: last.saturating_add(1),
            previous: Some(manifest.hash()),
        };
        let next_offset = manifest.last_offset.saturating_add(1);
        Ok(Some(self.end(link, next_offset, Some(file.modified_ms))))
    }

    async fn last_sequence(&self) -> Result<Option<u64>, ConnectError> {
        let partition = &self.opening.partition;
        let folder = format!("{MANIFESTS}/{}/{}", partition.topic, partition.partition);
        let sequence = |name: &str| parse_manifest_name(name).map(|(_, _, sequence)| sequence);
        match self.archive.list(&folder, None, sequence).await? {
            Lookup::Found(sequences) => Ok(sequences.into_iter().max()),
            Lookup::Missing => Ok(None),
            Lookup::Denied => {
                if let Lookup::Found(_) = self.archive.get(&self.name(0)).await? {
                    return Err(self.refuse(format!(
                        "{folder} already has a chain, whose end cannot be found. Allow s3:ListBucket, or \
                         {NEW_CHAIN}"
                    )));
                }
                tracing::warn!(
                    "{}: may not list {folder}, so a new chain is started without checking for an existing one",
                    self.audit.connector
                );
                Ok(None)
            }
        }
    }

    fn check_offset(&self, end: End) -> Result<End, ConnectError> {
        let (offset, next) = (self.opening.offset, end.next_offset);
        let set_offset = format!(
            "Stop the connector and set this partition's offset to {next} (PATCH /connectors/NAME/offsets)"
        );
        if offset > next && !self.audit.accepts_gaps {
            return Err(self.refuse(format!(
                "offsets {next} to {} are not in the chain: the connector's offsets were moved forward, or \
                 auditing was off. {set_offset} if they are not in the bucket yet, set \
                 ottla.audit.accept.gaps=true to record them as skipped, or {NEW_CHAIN}",
                offset - 1
            )));
        }
        // An operator's change drops the metadata, so the brokers have lost records or commits. A task that was paused
        // while its successor wrote gets here too, but cannot commit the plan that it needs to write.
        if offset >= next || self.is_committed_here() {
            return Ok(end);
        }
        let why = format!(
            "the chain already covers the offsets up to {}, but the connector is at offset {offset}: its offsets \
             were set back, or the topic was recreated or has lost records. {set_offset} if the topic is \
             unchanged; otherwise {NEW_CHAIN}",
            next - 1
        );
        Err(self.refuse(why))
    }

    fn check_manifest(&self, manifest: &Manifest) -> Result<(), ConnectError> {
        self.check_writer(
            &manifest.cluster_id,
            &manifest.connector,
            &manifest.algorithm,
        )?;
        if let Some(cluster) = &self.opening.cluster {
            cluster.found.get_or_init(|| manifest.cluster_id.clone());
        }
        Ok(())
    }

    fn check_checkpoint(&self, Known { head, checkpoint }: &Known) -> Result<(), ConnectError> {
        self.check_writer(
            &checkpoint.cluster_id,
            &checkpoint.connector,
            &checkpoint.algorithm,
        )?;
        match &self.opening.topic_id {
            Some(id) if !head.topic_id.is_empty() && *id != head.topic_id => {
                Err(self.refuse(format!(
                    "the topic was deleted and recreated (its id was {} and is {id}), so its offsets now refer \
                     to other records. To continue, {NEW_CHAIN}",
                    head.topic_id
                )))
            }
            _ => Ok(()),
        }
    }

    /// A chain has one cluster and one connector, and its signatures never get weaker.
    fn check_writer(
        &self,
        cluster_id: &str,
        connector: &str,
        algorithm: &str,
    ) -> Result<(), ConnectError> {
        let cluster = self.opening.cluster.as_ref();
        let (own_cluster, origin) = cluster.map_or(("", ""), |c| (&c.own, &c.origin));
        let scheme = Scheme::of(algorithm);
        let why = if cluster_id != own_cluster && cluster_id != origin {
            format!(
                "the chain belongs to cluster {cluster_id}, but this is cluster {own_cluster}. To continue, \
                 {NEW_CHAIN}"
            )
        } else if connector != self.audit.connector {
            format!("the chain belongs to connector {connector}. Use that name, or {NEW_CHAIN}")
        } else if scheme > self.audit.scheme() {
            format!(
                "the chain is signed with {scheme}, and would fail verification if it continued with {}. Set \
                 ottla.audit.key to an {scheme} key, or {NEW_CHAIN}",
                self.audit.scheme()
            )
        } else {
            return Ok(());
        };
        Err(self.refuse(why))
    }

    /// A backdated `written_ms` would excuse a deletion, so it is copied only from a checkpoint with a valid signature.
    fn end(&self, link: Link, next_offset: i64, modified_ms: Option<i64>) -> End {
        let is_authentic = |known: &&Known| {
            let key = self.audit.key.as_deref();
            key.is_none_or(|key| known.checkpoint.check_signature(key).is_ok())
        };
        let attested = self.known_at(&link).filter(is_authentic);
        let written_ms = attested.map(|known| known.head.written_ms).or(modified_ms);
        End {
            link,
            next_offset,
            written_ms: written_ms.unwrap_or_else(now_ms),
        }
    }

    fn is_committed_here(&self) -> bool {
        self.opening.archive_tag == self.audit.archive_tag
    }

    fn known(&self) -> Option<&Known> {
        self.recent.get(&self.opening.partition)
    }

    fn known_at(&self, link: &Link) -> Option<&Known> {
        self.known().filter(|Known { head, .. }| {
            head.manifests == link.sequence && parse_sha256(&head.sha256) == link.previous
        })
    }

    fn name(&self, sequence: u64) -> String {
        let partition = &self.opening.partition;
        manifest_name(&partition.topic, partition.partition, sequence)
    }

    fn parse(&self, sequence: u64, file: &File) -> Result<Manifest, ConnectError> {
        Manifest::from_bytes(&file.bytes).map_err(|error| {
            let name = self.name(sequence);
            self.refuse(format!("{name}: {error}. Restore it, or {NEW_CHAIN}"))
        })
    }

    fn message(&self, why: impl Display) -> String {
        let partition = &self.opening.partition;
        format!(
            "{}-{} cannot continue the audit chain in {}: {why}. Nothing was written",
            partition.topic, partition.partition, self.audit.url
        )
    }

    fn refuse(&self, why: impl Display) -> ConnectError {
        let (SinkError::Fatal(error) | SinkError::Retriable(error)) =
            SinkError::permanent(self.message(why));
        error
    }
}

fn sha256(file: &File) -> [u8; 32] {
    Sha256::digest(&file.bytes).into()
}
