//! Appends manifests to one partition's chain.

use std::sync::{Arc, Mutex, MutexGuard};

use ottla_connect::audit::{Counts, Head, Link, Manifest, ObjectEntry, hex, manifest_name};
use ottla_connect::error::ConnectError;
use ottla_connect::rotate::Segment;
use ottla_connect_sdk::base::system::now_ms;

use super::archive::{Archive, Lookup};
use super::locate::End;
use super::{Audit, Opening, rewinds};

#[derive(Clone)]
pub struct Chain(Arc<Shared>);

struct Shared {
    audit: Audit,
    archive: Archive,
    opening: Opening,
    state: Mutex<Option<Located>>,
}

#[derive(Clone, Copy)]
struct Located {
    /// Of the manifest that starts at the opening's offset.
    first: Link,
    end: End,
}

impl Chain {
    pub(super) fn new(audit: Audit, archive: Archive, opening: Opening) -> Chain {
        Chain(Arc::new(Shared {
            audit,
            archive,
            opening,
            state: Mutex::default(),
        }))
    }

    pub(super) fn opening(&self) -> &Opening {
        &self.0.opening
    }

    fn state(&self) -> MutexGuard<'_, Option<Located>> {
        self.0.state.lock().expect("no panic while it is held")
    }

    /// Starts at `end`. Offsets between it and the opening's are first recorded as skipped.
    pub(super) async fn start(&self, mut end: End) -> Result<(), ConnectError> {
        let Opening {
            partition, offset, ..
        } = self.opening();
        if end.next_offset < *offset {
            let gap = Segment {
                link: end.link,
                first: end.next_offset,
                last: offset - 1,
                counts: Counts {
                    skipped: offset.abs_diff(end.next_offset),
                    ..Counts::default()
                },
                complete: true,
            };
            tracing::warn!(
                "{}-{}: recording offsets {} to {} as skipped because ottla.audit.accept.gaps is set",
                partition.topic,
                partition.partition,
                gap.first,
                gap.last
            );
            end = after(&gap, self.write(&gap, Vec::new()).await?);
        }
        let first = end.link;
        self.state().get_or_insert(Located { first, end });
        Ok(())
    }

    /// The link of the segment that starts at the opening's offset, once it is known. Until then nothing may be
    /// committed or uploaded for the partition.
    pub fn try_located(&self) -> Option<Link> {
        self.state().map(|located| located.first)
    }

    /// Set if the next manifest takes the chain back.
    pub fn rewind_warning(&self) -> Option<String> {
        let Opening {
            partition, offset, ..
        } = self.opening();
        let last = (*self.state())?.end.next_offset - 1;
        (*offset <= last).then(|| {
            format!(
                "the brokers have lost records or commits of {}-{}, so its audit chain covers offsets {offset} to \
                 {last} a second time",
                partition.topic, partition.partition
            )
        })
    }

    /// Writes the manifest of a segment whose objects are all stored, and returns its SHA-256.
    pub async fn put_manifest(
        &self,
        segment: Segment,
        objects: Vec<ObjectEntry>,
    ) -> Result<[u8; 32], ConnectError> {
        let hash = self.write(&segment, objects).await?;
        let mut state = self.state();
        let located = state.as_mut().expect("uploads wait for the chain's end");
        located.end = after(&segment, hash);
        Ok(hash)
    }

    async fn write(
        &self,
        segment: &Segment,
        objects: Vec<ObjectEntry>,
    ) -> Result<[u8; 32], ConnectError> {
        let Shared {
            audit,
            archive,
            opening,
            ..
        } = &*self.0;
        let partition = &opening.partition;
        let range = (segment.first, segment.last);
        let mut manifest = Manifest::new(
            segment.link,
            (
                opening.cluster.as_ref().map_or("", |c| c.of_manifests()),
                &audit.connector,
            ),
            (&partition.topic, partition.partition),
            range,
            segment.counts,
            objects,
        );
        let name = manifest_name(&partition.topic, partition.partition, manifest.sequence);
        let next_offset = self.state().map(|located| located.end.next_offset);
        if Some(segment.first) < next_offset {
            manifest.mark_rewind();
            let (entry, content) = (rewinds::entry_name(&name), rewinds::CONTENT.to_vec());
            archive
                .put(&entry, content, partition.clone(), (-1, -1))
                .await?;
        }
        let manifest = match &audit.key {
            Some(key) => manifest.signed(key.as_ref()),
            None => manifest,
        };
        let put = archive.put(&name, manifest.to_bytes(), partition.clone(), range);
        let Err(error) = put.await else {
            return Ok(manifest.hash());
        };
        match archive.get(&name).await {
            Ok(Lookup::Found(file)) => match Manifest::from_bytes(&file.bytes) {
                Ok(stored) if is_equivalent(&stored, &manifest) => Ok(stored.hash()),
                _ => Err(error),
            },
            _ => Err(error),
        }
    }

    /// `None` until the chain is located.
    pub(super) fn head(&self) -> Option<Head> {
        let end = (*self.state())?.end;
        let opening = self.opening();
        Some(Head {
            topic: opening.partition.topic.to_string(),
            topic_id: opening.topic_id.clone().unwrap_or_default(),
            partition: opening.partition.partition,
            manifests: end.link.sequence,
            sha256: end.link.previous.map_or(String::new(), |hash| hex(&hash)),
            next_offset: end.next_offset,
            written_ms: end.written_ms,
        })
    }
}

fn after(segment: &Segment, hash: [u8; 32]) -> End {
    End {
        link: Link {
            sequence: segment.link.sequence + 1,
            previous: Some(hash),
        },
        next_offset: segment.last + 1,
        written_ms: now_ms(),
    }
}

/// Whether an earlier task wrote `stored` for the same segment. The key may have been rotated since, and the reasons
/// for leaving records out may have changed.
fn is_equivalent(stored: &Manifest, own: &Manifest) -> bool {
    let comparable = Manifest {
        counts: stored.counts,
        algorithm: stored.algorithm.clone(),
        key_id: stored.key_id.clone(),
        signature: stored.signature.clone(),
        ..own.clone()
    };
    comparable == *stored
}
