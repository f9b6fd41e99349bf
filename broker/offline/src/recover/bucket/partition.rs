//! Decides what one partition is restored to, and says why.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::TryStreamExt;
use ottla_log::BatchFacts;
use ottla_node::tiering::ancestors;
use ottla_node::tiering::backup::{
    BackupError, BackupId, Catalog, Entry, Extent, Parts, Tiered, Writer, is_schema_batch,
    schemas_note,
};
use ottla_proto::limits::{BACKUP_PART_BYTES, LEADER_EPOCHS_PER_GROUP};
use ottla_proto::metadata::records::Recovery;
use ottla_proto::metadata::{Image, OTTLA_VERSION, RESTORE_LEVEL, Topic};
use ottla_raft::{AbortedTransaction, EpochStart, Transactions};
use ottla_tier::rebuild::{Attempts, Known, Rebuild, Target};
use ottla_tier::{Home, Index, Reader, RemoteError, Stamp};
use tokio::sync::Mutex;
use uuid::Uuid;

use super::progress::{History, Progress};
use super::source::Source;
use super::{BucketError, batches};
use crate::recover::survivor::clock_seconds;

/// Only a backup or a later object shows where a recovery has ended the log.
const UNFINISHED_RECOVERY: &str =
    "was being recovered during the backup, so it can have records that this recovery left out";

/// The epoch base of a restored partition whose highest known leader epoch is `highest`, if enough epochs are left. Clients
/// may have seen the epochs of a later move, or of an earlier restore from the same source.
pub fn epoch_base_after(highest: i64, now_ms: i64) -> Option<i32> {
    let base = i32::try_from(highest)
        .ok()?
        .checked_add(LEADER_EPOCHS_PER_GROUP)?;
    Some(base.max(clock_seconds(now_ms))).filter(has_epochs_left)
}

fn has_epochs_left(base: &i32) -> bool {
    *base <= i32::MAX - 3 * LEADER_EPOCHS_PER_GROUP
}

/// The newest of these entries that `read` accepts. `skipped` receives the errors of newer ones.
pub async fn first_readable<'a, T>(
    entries: &[(BackupId, &'a Entry)],
    skipped: &mut Vec<String>,
    read: impl AsyncFn(&Entry) -> Result<T, BackupError>,
) -> Result<Option<(BackupId, &'a Entry, T)>, BucketError> {
    for &(id, entry) in entries {
        match read(entry).await {
            Ok(value) => return Ok(Some((id, entry, value))),
            Err(BackupError::Remote(error)) if !error.is_lost() => {
                return Err(error.into());
            }
            Err(error) => skipped.push(error.to_string()),
        }
    }
    skipped.dedup();
    Ok(None)
}

pub struct Restored {
    /// For the plan. Its epoch is the new epoch base.
    pub entry: Entry,
    /// The time of the backup that it comes from.
    pub backup_ms: Option<i64>,
    /// Why newer backups, or all, cannot be used.
    skipped: Vec<String>,
    /// The other clusters whose objects it refers to.
    pub clusters: Vec<String>,
    /// In its objects.
    pub aborted: Vec<AbortedTransaction>,
    /// Where its objects continue after a recovery that the metadata lacks.
    pub later_recovery: Option<EpochStart>,
    pub notes: Vec<String>,
}

/// What the parts of an entry say.
#[derive(Default)]
struct Contents {
    tiered: Option<Tiered>,
    /// After the last batch.
    end_offset: Option<i64>,
    open: Transactions,
    has_schemas: bool,
}

/// Where a plan is written.
pub struct Output<'a> {
    /// The new cluster's directory.
    pub cluster: Arc<str>,
    /// Takes each index as soon as it is complete, so that they do not add up in memory.
    pub writer: Mutex<Writer<'a>>,
    pub progress: Progress<'a>,
    pub next_nonce: AtomicU64,
}

pub struct Restorer<'a> {
    pub parts: Parts<'a>,
    pub reader: Arc<Reader>,
    pub source: &'a Source,
    /// The source's, with the later changes to its topics.
    pub image: &'a Image,
    /// The topics with objects of the source or its ancestors.
    pub uploaded: BTreeSet<Uuid>,
    /// The source's backups once it has replaced one. They are read again when one of these is replaced too.
    pub later: Mutex<Option<Arc<Catalog>>>,
    pub accepts_loss: bool,
    pub now_ms: i64,
    /// `None` in a dry run.
    pub output: Option<Output<'a>>,
}

impl Restorer<'_> {
    /// `entries` are the partition's backups, newest first. A running original can replace them meanwhile. Only a tiered
    /// partition then uses the later ones: offsets that were committed after the plan's time would not be corrected.
    pub async fn restore(
        &self,
        topic: &Topic,
        home: Home,
        entries: &[(BackupId, &Entry)],
    ) -> Result<Restored, BucketError> {
        let mut result = self
            .restore_from(topic, home, &self.source.catalog, entries)
            .await;
        for is_stale in [false, true] {
            if !matches!(result, Err(BucketError::Replaced)) || !entries[0].1.batches.is_empty() {
                break;
            }
            let mut later = self.later.lock().await;
            let catalog = match later.take().filter(|_| !is_stale) {
                Some(catalog) => catalog,
                None => Arc::new(Catalog::read(self.parts.bucket, &self.source.cluster).await?),
            };
            *later = Some(catalog.clone());
            drop(later);
            let entries = catalog.entries().remove(&home).unwrap_or_default();
            result = self.restore_from(topic, home, &catalog, &entries).await;
        }
        result
    }

    /// For a backup whose parts cannot be read. Its manifest is deleted before them.
    async fn check_not_replaced(&self, id: BackupId) -> Result<(), BucketError> {
        match self
            .parts
            .bucket
            .get(&id.key(&self.source.cluster, None), None, 1)
            .await
        {
            Err(RemoteError::Missing(_)) => Err(BucketError::Replaced),
            result => Ok(result.map(drop)?),
        }
    }

    /// The plan has its own copy, because it can be applied after the original has deleted this backup.
    async fn copy_batches(&self, id: BackupId, entry: &Entry) -> Result<Vec<Extent>, BucketError> {
        let mut copies = Vec::new();
        if let Some(output) = &self.output {
            for extent in &entry.batches {
                let bytes = self.parts.read(extent).await;
                if bytes.is_err() {
                    self.check_not_replaced(id).await?;
                }
                copies.push(output.writer.lock().await.push(bytes?).await?);
            }
        }
        Ok(copies)
    }

    async fn restore_from(
        &self,
        topic: &Topic,
        home: Home,
        catalog: &Catalog,
        entries: &[(BackupId, &Entry)],
    ) -> Result<Restored, BucketError> {
        let (partition, name) = (topic.partitions[home.index as usize], || {
            format!("{}-{}", topic.name, home.index)
        });
        let (mut skipped, empty) = (Vec::new(), Entry::new(home, partition.id));
        let found = first_readable(entries, &mut skipped, async |entry| {
            self.read(topic, entry).await
        })
        .await?;
        if !skipped.is_empty() {
            self.check_not_replaced(entries[0].0).await?;
        }
        let newest = entries.first().map_or(&empty, |(_, entry)| *entry);
        let corrupt = catalog.corrupt.first().map(ToString::to_string);
        let (backup, entry, contents) = match (found, skipped.first().cloned().or(corrupt)) {
            (Some((backup, entry, contents)), _) => (Some(backup), entry, contents),
            (None, Some(why)) if !self.accepts_loss => {
                return Err(BucketError::Unusable(name(), why));
            }
            (None, _) => (None, newest, Contents::default()),
        };
        let term = self
            .image
            .group(partition.group)
            .map_or(0, |group| group.leader_epoch);
        let recorded_epoch = partition.epoch_base.saturating_add(term);
        let highest = newest.epoch.max(recorded_epoch.into());
        let epoch_base =
            epoch_base_after(highest, self.now_ms).ok_or_else(|| BucketError::NoEpochs(name()))?;
        let mut restored = Restored {
            entry: Entry {
                epoch: epoch_base.into(),
                start_offset: newest.end_offset,
                end_offset: newest.end_offset,
                ..empty.clone()
            },
            backup_ms: backup.map(|id| catalog.manifests[&id].time_ms),
            skipped,
            clusters: Vec::new(),
            aborted: Vec::new(),
            later_recovery: None,
            notes: Vec::new(),
        };
        if let Some((end_offset, backup)) = contents.end_offset.zip(backup) {
            let (own, notes) = (&mut restored.entry, &mut restored.notes);
            (own.start_offset, own.end_offset) = (entry.start_offset, end_offset);
            own.batches = self.copy_batches(backup, entry).await?;
            notes.push("compacted".to_owned());
            notes.extend(
                contents
                    .open
                    .iter()
                    .map(|(producer, open)| abort_note(producer, open.first_offset)),
            );
            let time_ms = catalog.manifests[&backup].time_ms;
            notes.extend(contents.has_schemas.then(|| schemas_note(time_ms)));
        } else if let Some(known) = self.known(entry, newest, contents.tiered) {
            self.add_objects(&mut restored, &known, recorded_epoch, epoch_base)
                .await?;
        }
        if !has_epochs_left(&(restored.entry.epoch as i32)) {
            return Err(BucketError::NoEpochs(name()));
        }
        restored.explain(newest, !entries.is_empty());
        Ok(restored)
    }

    /// Verifies all of an entry.
    async fn read(&self, topic: &Topic, entry: &Entry) -> Result<Contents, BackupError> {
        let mut contents = Contents::default();
        if let Some(extent) = &entry.tiered {
            let corrupt = |error| RemoteError::corrupt(&extent.part, error);
            let tiered = Tiered::decode(&self.parts.read(extent).await?).map_err(corrupt)?;
            Index::of(&tiered.log).map_err(corrupt)?;
            contents.tiered = Some(tiered);
        }
        let mut extents = batches::read(self.parts, entry);
        while let Some(batches) = extents.try_next().await? {
            if contents.end_offset.is_none() && topic.partitions.len() == 1 {
                contents.has_schemas = batches.iter().any(is_schema_batch);
            }
            for facts in batches.iter().filter_map(|batch| BatchFacts::of(batch)) {
                contents.open.replay(&facts);
                contents.end_offset = Some(facts.end());
            }
        }
        Ok(contents)
    }

    /// `None` if the partition can have no objects.
    fn known(&self, entry: &Entry, newest: &Entry, tiered: Option<Tiered>) -> Option<Known> {
        let (Home { topic_id, index }, image) = (entry.home, self.image);
        let known = match tiered {
            Some(tiered) => {
                Known::default().with_backup(tiered.log, tiered.epochs, entry.end_offset)
            }
            None if !self.uploaded.contains(&topic_id)
                && image.restore_sources(topic_id, index).is_empty() =>
            {
                return None;
            }
            None => Known::default(),
        };
        // Records that a newer backup knows as deleted stay deleted.
        let start_offset = entry.start_offset.max(newest.start_offset);
        let known = known.deleted_before(start_offset.max(image.restore_start(topic_id, index)));
        Some(
            known
                .with_floor(entry.end_offset, entry.epoch as i32)
                .with_recoveries(image.recoveries(topic_id, index)),
        )
    }

    async fn add_objects(
        &self,
        restored: &mut Restored,
        known: &Known,
        recorded_epoch: i32,
        epoch_base: i32,
    ) -> Result<(), BucketError> {
        let (entry, notes) = (&mut restored.entry, &mut restored.notes);
        let history = self.history(entry.home, known, epoch_base).await?;
        let log = &history.tiered.log;
        entry.epoch = history.epoch_base.max(epoch_base).into();
        if log.start_offset < log.end_offset {
            (entry.start_offset, entry.end_offset) = (log.start_offset, log.end_offset);
            notes.push("tiered".to_owned());
            let last = self
                .image
                .recoveries(entry.home.topic_id, entry.home.index)
                .last();
            restored.later_recovery = later_recovery(&history.tiered.epochs, recorded_epoch, last)
                // This plan's abort markers have its epoch base.
                .filter(|start| start.epoch < history.epoch_base);
            let Home { topic_id, index } = entry.home;
            if self.image.awaits_rebuild(topic_id, index) && restored.later_recovery.is_none() {
                notes.push(UNFINISHED_RECOVERY.to_owned());
            }
            if let Some(output) = &self.output {
                let mut writer = output.writer.lock().await;
                entry.tiered = Some(writer.push(history.tiered.encode()).await?);
            }
        }
        notes.extend(
            history
                .aborted
                .iter()
                .map(|row| abort_note(row.producer_id, row.first_offset)),
        );
        notes.extend(history.notes);
        (restored.clusters, restored.aborted) = (history.clusters, history.aborted);
        Ok(())
    }

    async fn history(
        &self,
        home: Home,
        known: &Known,
        epoch_base: i32,
    ) -> Result<History, RemoteError> {
        let Some(output) = &self.output else {
            return self.rebuild(home, known, epoch_base, None).await;
        };
        if let Some(history) = output.progress.load(home).await? {
            return Ok(history);
        }
        let stamp = |leader_epoch| Stamp {
            cluster: output.cluster.clone(),
            version: 0,
            leader_epoch,
            nonce: output.next_nonce.fetch_add(1, Ordering::Relaxed),
        };
        let target = Target {
            cluster: &output.cluster,
            stamp: &stamp,
            object_bytes: BACKUP_PART_BYTES,
            has_level_3: self.image.feature(OTTLA_VERSION) >= RESTORE_LEVEL,
        };
        let mut history = self.rebuild(home, known, epoch_base, Some(target)).await?;
        history.clusters.retain(|name| **name != *output.cluster);
        if let Ok(index) = Index::of(&history.tiered.log) {
            let attempts =
                Attempts::list(self.reader.bucket(), home, &output.cluster, None).await?;
            attempts.delete_abandoned(&index).await?;
        }
        output.progress.save(home, &history).await?;
        Ok(history)
    }

    async fn rebuild(
        &self,
        home: Home,
        known: &Known,
        epoch_base: i32,
        target: Option<Target<'_>>,
    ) -> Result<History, RemoteError> {
        let sources = ancestors::sources(self.image, &self.source.cluster, home);
        let rebuild = Rebuild {
            reader: &self.reader,
            home,
            known,
            sources: &sources,
            target,
            local: None,
        };
        let mut rebuilt = rebuild.recover(epoch_base).await?;
        if !rebuilt.has_objects {
            rebuilt.log = Default::default();
        }
        Ok(History {
            tiered: Tiered {
                log: rebuilt.log,
                epochs: rebuilt.epochs,
            },
            epoch_base: rebuilt.epoch,
            clusters: rebuilt.clusters.iter().map(ToString::to_string).collect(),
            notes: rebuilt.notes,
            aborted: rebuilt.aborted,
        })
    }
}

/// The first leader epoch after a recovery that the original completed after the backup of its metadata. Elections do not
/// raise an epoch so far. A move does, and then at worst makes consumers repeat the records since that backup.
fn later_recovery(
    epochs: &[EpochStart],
    recorded_epoch: i32,
    last: Option<&Recovery>,
) -> Option<EpochStart> {
    let lowest = match last {
        Some(last) if last.reported_ms.is_none() => last.leader_epoch,
        _ => recorded_epoch
            .max(last.map_or(0, |last| last.leader_epoch))
            .saturating_add(LEADER_EPOCHS_PER_GROUP / 2),
    };
    epochs.iter().find(|start| start.epoch >= lowest).copied()
}

fn abort_note(producer_id: i64, first_offset: i64) -> String {
    format!("aborts the transaction of producer {producer_id} from offset {first_offset}")
}

impl Restored {
    /// Where the original's records end. Abort markers take the offsets of lost records.
    fn original_end(&self) -> i64 {
        let markers = self.aborted.iter().map(|row| row.marker_offset);
        markers.fold(self.entry.end_offset, i64::min)
    }

    /// Adds the offsets that the newest backup knew and that are not restored.
    fn explain(&mut self, newest: &Entry, has_backup: bool) {
        let (start, end) = (self.entry.start_offset, self.original_end());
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_jump_of_the_leader_epoch_shows_a_recovery_that_the_metadata_lacks() {
        let epochs =
            [(1, 0), (4, 50), (65_539, 73), (65_540, 80)].map(|(epoch, start_offset)| EpochStart {
                epoch,
                start_offset,
            });
        let recovery = |reported_ms| Recovery {
            leader_epoch: 65_539,
            reported_ms,
            ..Recovery::default()
        };
        for (recorded_epoch, last, expected) in [
            (1, None, Some(73)),
            (65_539, Some(recovery(None)), Some(73)),
            (1, Some(recovery(Some(1))), None),
            (65_539, None, None),
        ] {
            let found = later_recovery(&epochs, recorded_epoch, last.as_ref());
            assert_eq!(found.map(|start| start.start_offset), expected);
        }
    }
}
