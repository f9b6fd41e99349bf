//! Compares a partition's index with the bucket: deletes the objects that it does not refer to, and finds missing ones.
//! "Deletion needs no clock" in decision 55 says why any committed index is a safe basis.

use std::collections::BTreeMap;

use futures_util::{StreamExt, stream};
use ottla_tier::{Index, Object, ObjectName, Pruned, RemoteError};

use super::adopted::Inheritance;
use super::context::Failure;
use super::job::Job;

const PAGES_AT_ONCE: usize = 8;

impl Job {
    pub(super) async fn sweep(&mut self) -> Result<(), Failure> {
        let ((mut log, mut index), context) = (self.state()?, self.context.clone());
        let clusters = context.owned_clusters()?;
        let mut listed = Vec::new();
        for cluster in &clusters {
            listed.extend(context.bucket().list(&self.home.directory(cluster)).await?);
        }
        let mut wanted = self.referenced(index.objects.clone()).await?;
        let image = context.metadata.current();
        let recoveries = image.recoveries(self.home.topic_id, self.home.index);
        let ends = recoveries.iter().map(|recovery| recovery.end_offset);
        let inheritance = Inheritance::new(&index, wanted.values(), &clusters, ends);
        let (mut garbage, mut kept, mut newest) = (Vec::new(), Vec::new(), 0);
        let mut adopted = Vec::new();
        for found in listed {
            let name = ObjectName::parse(self.home, &found.key);
            match (wanted.get(&found.key), name) {
                (Some(object), _) if object.size_bytes == found.size_bytes => {
                    drop(wanted.remove(&found.key))
                }
                (Some(_), _) => {}
                (None, Some(name)) if name.stamp.cluster != context.cluster => adopted.push(name),
                (None, Some(name)) if index.is_of_lost_history(&name.stamp) => kept.push(found.key),
                (None, Some(name)) if name.stamp.version <= log.version => {
                    newest = newest.max(name.stamp.version);
                    garbage.push(found.key);
                }
                (None, _) => kept.push(found.key),
            }
        }
        let unseen = wanted.values().filter(|o| o.end_offset > log.start_offset);
        let intact_end = unseen.map(|o| o.start_offset).min().unwrap_or(i64::MAX);
        let (deleted, lost) = inheritance.split(adopted, log.start_offset, intact_end);
        garbage.extend(deleted.iter().map(|name| name.key(self.home)));
        kept.extend(lost.iter().map(|name| name.key(self.home)));
        let (missing, inherited): (Vec<_>, Vec<_>) = wanted
            .into_values()
            .partition(|o| clusters.contains(&o.stamp.cluster));
        let missing = missing
            .iter()
            .filter(|object| object.end_offset > log.start_offset);
        let missing = missing
            .map(|object| object.start_offset.max(log.start_offset))
            .min();
        let is_uploaded_again =
            missing.is_some_and(|offset| self.forget_from(&mut index, &mut log.end_offset, offset));
        if let Some(offset) = missing.filter(|_| !is_uploaded_again) {
            context.reader.suspect(self.home, offset);
        }
        // After this commit, no object with this version can be added to the index.
        if newest == log.version || is_uploaded_again {
            self.commit(log, &index, 0).await?;
        }
        context.check_open()?;
        context.bucket().delete(&garbage).await?;
        let directory = self.home.directory(&context.cluster);
        context.bucket().delete_partial_uploads(&directory).await?;
        self.notes.needs_sweep = is_uploaded_again;
        self.notes.swept_clusters = clusters;
        self.notes.unadopted = inherited.first().map(|o| o.stamp.cluster.clone());
        self.note_kept(&kept);
        Ok(())
    }

    /// They share their directory with the log's objects, so the operator needs each name.
    fn note_kept(&mut self, keys: &[String]) {
        let kept = keys.first().map(|first| (keys.len(), first.clone()));
        if kept != self.notes.kept {
            for key in keys {
                tracing::info!(topic = %self.topic.topic.name, partition = self.home.index, %key, "keeping an object that is not in the log");
            }
        }
        self.notes.kept = kept;
    }

    /// Deletes entries that a committed index has dropped, without the sweep that is due. That sweep may be unable to
    /// tell that they were inherited.
    pub(super) async fn delete_dropped(&self, expired: Vec<Object>) -> Result<(), Failure> {
        let expanded = Vec::new();
        self.delete_pruned(Pruned { expired, expanded }).await
    }

    /// Deletes the objects that a committed index has dropped.
    pub(super) async fn delete_pruned(&self, pruned: Pruned) -> Result<(), Failure> {
        let clusters = self.context.owned_clusters()?;
        let expired = self.referenced(pruned.expired).await?.into_values();
        let owned = expired
            .chain(pruned.expanded)
            .filter(|object| clusters.contains(&object.stamp.cluster));
        let keys = Vec::from_iter(owned.map(|object| object.key(self.home)));
        self.context.check_open()?;
        Ok(self.context.bucket().delete(&keys).await?)
    }

    /// These entries and all objects below them, by key.
    async fn referenced(
        &self,
        mut level: Vec<Object>,
    ) -> Result<BTreeMap<String, Object>, RemoteError> {
        let mut all = BTreeMap::new();
        let (reader, home) = (&self.context.reader, self.home);
        while !level.is_empty() {
            let pages = Vec::from_iter(level.iter().filter(|object| object.is_page()).cloned());
            all.extend(level.drain(..).map(|object| (object.key(home), object)));
            let read = |page| async move { reader.page(home, &page).await };
            let mut pages = stream::iter(pages).map(read).buffered(PAGES_AT_ONCE);
            while let Some(entries) = pages.next().await {
                level.extend(entries?);
            }
        }
        Ok(all)
    }

    /// Ends the remote log before `offset` if the local disk still has the records after that, which are then uploaded again.
    fn forget_from(&self, index: &mut Index, end_offset: &mut i64, offset: i64) -> bool {
        let bounds = self.replica.partition.bounds();
        let first_offset = self.replica.partition.visible_bounds().log_start_offset;
        let at = index
            .objects
            .partition_point(|object| object.end_offset <= offset);
        let start = index
            .objects
            .get(at)
            .map(|object| object.start_offset.max(first_offset));
        let Some(start) = start.filter(|start| *start >= bounds.log_start_offset) else {
            return false;
        };
        tracing::warn!(topic = %self.topic.topic.name, partition = self.home.index, offset, "an object is missing or corrupt; uploading its records again");
        index.objects.truncate(at);
        index.trimmed_since_ms.take_if(|_| at == 0);
        *end_offset = start;
        true
    }
}
