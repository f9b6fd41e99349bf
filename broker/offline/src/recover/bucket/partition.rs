//! Decides what one partition is restored to, and says why.

use std::sync::Arc;

use futures_util::TryStreamExt;
use ottla_log::BatchFacts;
use ottla_node::tiering::backup::{BackupError, BackupId, Entry, Parts, Tiered};
use ottla_proto::ids::PartitionId;
use ottla_raft::{EpochStart, RemoteLog, Transactions};
use ottla_tier::{Home, Index, LostHistory, RemoteError, Stamp};
use uuid::Uuid;

use super::objects::{Found, Known, Search};
use super::{BucketError, batches};

/// The newest of these entries that `read` accepts. `skipped` receives the errors of newer ones.
pub async fn first_readable<'a, T>(
    entries: &[(BackupId, &'a Entry)],
    skipped: &mut Vec<String>,
    read: impl AsyncFn(&Entry) -> Result<T, BackupError>,
) -> Result<Option<(BackupId, &'a Entry, T)>, BucketError> {
    for &(id, entry) in entries {
        match read(entry).await {
            Ok(value) => return Ok(Some((id, entry, value))),
            Err(BackupError::Remote(error @ RemoteError::Unavailable(_))) => {
                return Err(error.into());
            }
            Err(error) => skipped.push(error.to_string()),
        }
    }
    skipped.dedup();
    Ok(None)
}

pub struct Restored {
    /// For the plan. Its epoch is the highest that is known.
    pub entry: Entry,
    pub tiered: Option<Tiered>,
    /// The backup that it comes from.
    pub backup: Option<BackupId>,
    /// Why newer backups, or all, cannot be used.
    pub skipped: Vec<String>,
    /// The clusters whose objects it refers to.
    pub clusters: Vec<Arc<str>>,
    pub notes: Vec<String>,
}

/// What the parts of an entry say.
#[derive(Default)]
struct Contents {
    tiered: Option<(Tiered, Index)>,
    /// After the last batch.
    end_offset: Option<i64>,
    open: Transactions,
}

pub struct Restorer<'a> {
    pub parts: Parts<'a>,
    pub search: Search<'a>,
    /// The new cluster, which gets the pages of the new indexes. `None` in a dry run.
    pub target: Option<Arc<str>>,
}

impl Restorer<'_> {
    pub async fn restore(
        &self,
        home: Home,
        id: PartitionId,
        entries: &[(BackupId, &Entry)],
    ) -> Result<Restored, BucketError> {
        let mut skipped = Vec::new();
        let found =
            first_readable(entries, &mut skipped, async |entry| self.read(entry).await).await?;
        let newest = entries
            .first()
            .map_or(Entry::new(home, id), |(_, entry)| (*entry).clone());
        let (backup, entry, contents) = match found {
            Some((backup, entry, contents)) => (Some(backup), entry, contents),
            None => (None, &newest, Contents::default()),
        };
        let mut restored = Restored {
            entry: Entry {
                epoch: newest.epoch,
                start_offset: newest.end_offset,
                end_offset: newest.end_offset,
                ..Entry::new(home, id)
            },
            tiered: None,
            backup,
            skipped,
            clusters: Vec::new(),
            notes: Vec::new(),
        };
        if let Some(end_offset) = contents.end_offset {
            let own = &mut restored.entry;
            (own.start_offset, own.end_offset) = (entry.start_offset, end_offset);
            own.batches.clone_from(&entry.batches);
            restored.notes.push("compacted".to_owned());
            restored
                .notes
                .extend(contents.open.iter().map(|(producer, open)| {
                    format!(
                        "aborts the transaction of producer {producer} from offset {}",
                        open.first_offset
                    )
                }));
        } else {
            // Records that a newer backup knows as deleted stay deleted.
            let start_offset = entry.start_offset.max(newest.start_offset);
            self.add_objects(&mut restored, entry, start_offset, contents.tiered)
                .await?;
        }
        restored.explain(&newest, !entries.is_empty());
        Ok(restored)
    }

    /// Verifies all of an entry.
    async fn read(&self, entry: &Entry) -> Result<Contents, BackupError> {
        let mut contents = Contents::default();
        if let Some(extent) = &entry.tiered {
            let corrupt = |error| RemoteError::corrupt(&extent.part, error);
            let tiered = Tiered::decode(&self.parts.read(extent).await?).map_err(corrupt)?;
            let index = Index::of(&tiered.log).map_err(corrupt)?;
            contents.tiered = Some((tiered, index));
        }
        let mut extents = batches::read(self.parts, entry);
        while let Some(batches) = extents.try_next().await? {
            for facts in batches.iter().filter_map(|batch| BatchFacts::of(batch)) {
                contents.open.replay(&facts);
                contents.end_offset = Some(facts.end());
            }
        }
        Ok(contents)
    }

    async fn add_objects(
        &self,
        restored: &mut Restored,
        entry: &Entry,
        start_offset: i64,
        tiered: Option<(Tiered, Index)>,
    ) -> Result<(), RemoteError> {
        let (home, mut version) = (entry.home, 0);
        let mut index = Index::new(home);
        let mut known = Known {
            offsets: start_offset..entry.end_offset.max(start_offset),
            leader_epoch: entry.epoch,
            ..Known::default()
        };
        if let Some((tiered, former)) = tiered {
            (known.epochs, known.objects) = (tiered.epochs, former.objects);
            (version, index.lost) = (tiered.log.version, former.lost);
        }
        let Found {
            pieces,
            version: listed,
            corrupt,
            mut left_out,
        } = self.search.find(home, &known).await?;
        restored
            .notes
            .extend(corrupt.iter().map(ToString::to_string));
        let (Some(first), Some(last)) = (pieces.first(), pieces.last()) else {
            return Ok(());
        };
        let mut log = RemoteLog::default();
        // The lost history begins at this version, which is the lowest that the original's next upload can have.
        log.version = version.max(listed.saturating_add(1));
        // The backup may be older than a recovery of the original.
        left_out.retain(|stamp| !index.is_of_lost_history(stamp));
        index.lost.extend(lost_history(&left_out));
        (log.start_offset, log.end_offset) = (
            first.object.start_offset.max(start_offset),
            last.object.end_offset,
        );
        (restored.entry.start_offset, restored.entry.end_offset) =
            (log.start_offset, log.end_offset);
        restored.notes.insert(0, "tiered".to_owned());
        let mut epochs: Vec<EpochStart> = Vec::new();
        for piece in pieces {
            let object = piece.object;
            for epoch in piece.epochs {
                epochs.extend(
                    epochs
                        .last()
                        .is_none_or(|e| e.epoch < epoch.epoch)
                        .then_some(epoch),
                );
            }
            restored.entry.epoch = restored.entry.epoch.max(object.stamp.leader_epoch.into());
            if !restored.clusters.contains(&object.stamp.cluster) {
                restored.clusters.push(object.stamp.cluster.clone());
            }
            if piece.is_missing {
                let (first, last, key) =
                    (object.start_offset, object.end_offset - 1, object.key(home));
                restored.notes.push(format!(
                    "HOLE: offsets {first} to {last} cannot be read without {key}"
                ));
            }
            if let Some(cluster) = &self.target {
                let stamp = || Stamp {
                    cluster: cluster.clone(),
                    version: log.version - 1,
                    // No recovery has lost it.
                    leader_epoch: i32::MAX,
                    nonce: Uuid::new_v4().as_u64_pair().1,
                };
                index
                    .push(object, log.start_offset, self.parts.bucket, stamp)
                    .await?;
            }
        }
        log.index = index.encode();
        restored.tiered = Some(Tiered { log, epochs });
        Ok(())
    }
}

/// One that has all of these objects, so that an adoption keeps them.
pub fn lost_history(stamps: &[Stamp]) -> Option<LostHistory> {
    let last_epoch = stamps.iter().map(|stamp| stamp.leader_epoch).max()?;
    Some(LostHistory {
        leader_epoch: last_epoch.saturating_add(1),
        version: stamps.iter().map(|stamp| stamp.version).min()?,
    })
}

impl Restored {
    /// Adds the offsets that the newest backup knew and that are not restored.
    fn explain(&mut self, newest: &Entry, has_backup: bool) {
        let (start, end) = (self.entry.start_offset, self.entry.end_offset);
        if start == end {
            self.notes.insert(0, "empty".to_owned());
        }
        let cause = match newest.batches.is_empty() {
            true if newest.is_withheld => "backups without encryption leave out connector configs",
            true => "they are not in the bucket",
            false => "their backup cannot be used",
        };
        for (from, to) in [(newest.start_offset, start), (end, newest.end_offset)] {
            if from < to {
                self.notes.push(format!(
                    "lacks offsets {from} to {}, because {cause}",
                    to - 1
                ));
            }
        }
        self.notes
            .extend((!has_backup).then(|| "is in no backup".to_owned()));
        self.notes.extend(
            self.skipped
                .iter()
                .map(|why| format!("skipped a backup: {why}")),
        );
    }
}
