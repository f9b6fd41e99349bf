//! Completes the recovery of one partition. After any interruption, its next leader continues from what is committed.

use std::sync::Arc;
use std::time::Duration;

use ottla_log::BatchFacts;
use ottla_proto::metadata::records::{EpochBase, Recovery};
use ottla_proto::metadata::{Image, OTTLA_VERSION, RESTORE_LEVEL};
use ottla_raft::PartitionState;
use ottla_tier::Home;
use ottla_tier::rebuild::{Attempts, Rebuilt, Source, epoch_above};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use super::contents::Contents;
use super::{Error, Shared, TICK};
use crate::metadata::recoveries::backoff;
use crate::partitions::topics::{Replica, ServedTopic};
use crate::tiering::ancestors;
use crate::tiering::backup::{Cipher, Parts, is_schema_batch, newer_schemas};
use crate::tiering::context::{Context, obstacle};
use crate::tiering::job::state_of;

/// How long a partition that is not known to be tiered waits for the bucket.
const UNTIERED_WAIT: Duration = Duration::from_secs(10);
const SCHEMA_PROBE_BYTES: usize = 64 << 10;
const INTERRUPTED: &str = "the partition has changed meanwhile";

/// A waiting partition that this broker leads.
pub(super) struct Held<'a> {
    pub shared: &'a Shared<'a>,
    pub topic: Arc<ServedTopic>,
    pub replica: Replica,
    pub home: Home,
    pub term: i32,
    pub since: Instant,
}

impl Held<'_> {
    pub async fn run(self) {
        let (mut backoff, mut is_tiered) = (backoff(), self.is_known_as_tiered());
        while let Err(error) = self.attempt(&mut is_tiered).await {
            self.note_obstacle(error.to_string());
            sleep(backoff.next_exact_delay()).await;
        }
    }

    pub fn is_known_as_tiered(&self) -> bool {
        let is_restored = !self
            .image()
            .restore_sources(self.home.topic_id, self.home.index)
            .is_empty();
        let is_enabled = self.topic.tiering.is_enabled && obstacle(&self.topic).is_none();
        is_restored || is_enabled || self.replica.has_remote_records()
    }

    pub fn image(&self) -> Arc<Image> {
        self.shared.broker.metadata.current()
    }

    pub fn note_obstacle(&self, why: String) {
        let mut obstacles = self.shared.obstacles.lock().expect("never poisoned");
        if obstacles.insert(self.home, why.clone()).is_none() {
            tracing::warn!(topic = %self.topic.topic.name, partition = self.home.index, "a recovered partition is not served yet: {why}");
        }
    }

    fn report(&self, note: &str) {
        let line = format!("{}-{}: {note}", self.topic.topic.name, self.home.index);
        self.shared.broker.metadata.report_correction(line);
    }

    /// The partition's epoch base, and the last leader epoch before it is served again.
    pub fn epochs(&self) -> Result<(i32, i32), Error> {
        let (image, Home { topic_id, index }) = (self.image(), self.home);
        let topic = image.topic_by_id(topic_id).ok_or(INTERRUPTED)?;
        let own = self
            .replica
            .partition
            .with_state(PartitionState::epoch_base);
        let base = topic
            .partitions
            .get(index as usize)
            .ok_or(INTERRUPTED)?
            .epoch_base
            .max(own);
        let last = image.recoveries(topic_id, index).last();
        Ok((
            base,
            last.map_or(base, |last| base.max(last.leader_epoch - 1)),
        ))
    }

    async fn attempt(&self, is_tiered: &mut bool) -> Result<(), Error> {
        if !self
            .image()
            .awaits_rebuild(self.home.topic_id, self.home.index)
        {
            return Ok(());
        }
        let is_held =
            |s: &PartitionState| s.is_copying() || (s.moved.is_none() && s.log_end_offset == 0);
        if self.replica.partition.with_state(is_held) {
            let rebuilt = match self.search(is_tiered).await {
                Ok(rebuilt) => rebuilt,
                Err(error) if self.must_wait(*is_tiered || self.has_schemas().await) => {
                    return Err(error);
                }
                Err(error) => {
                    self.report(&format!(
                        "continues without a search of the bucket for newer records: {error}"
                    ));
                    None
                }
            };
            Box::pin(self.release(rebuilt)).await?;
        }
        Box::pin(self.delete_abandoned()).await?;
        self.record().await
    }

    /// Attempts differ only if they have read the directory of another cluster, which may be running.
    async fn delete_abandoned(&self) -> Result<(), Error> {
        let is_needed = |context: &&Context| {
            self.replica.has_remote_records() && self.sources(context)[0].cluster != context.cluster
        };
        let Some(context) = self.shared.broker.context.ok().filter(is_needed) else {
            return Ok(());
        };
        self.check_bucket(context).await?;
        let (home, (_, epoch)) = (self.home, self.epochs()?);
        let is_first = ancestors::planned(&self.image(), home).is_some();
        let epoch = (!is_first).then_some(epoch);
        let attempts = Attempts::list(context.bucket(), home, &context.cluster, epoch).await?;
        let (_, index) = state_of(&self.replica, home)?;
        if self.replica.group.leader_epoch() != Some(self.term)
            || !self.image().awaits_rebuild(home.topic_id, home.index)
        {
            return Err(INTERRUPTED.into());
        }
        Ok(attempts.delete_abandoned(&index).await?)
    }

    /// Tiered records may need the schemas that only the bucket has.
    async fn has_schemas(&self) -> bool {
        let bounds = self.replica.partition.bounds();
        let first = self.replica.read_cold(
            bounds.log_start_offset,
            bounds.high_watermark,
            SCHEMA_PROBE_BYTES,
        );
        self.topic.config.cleanup_compact
            && (&*self.topic.topic.name == "_schemas"
                || Box::pin(first)
                    .await
                    .is_ok_and(|batches| batches.iter().any(is_schema_batch)))
    }

    fn must_wait(&self, is_tiered: bool) -> bool {
        let broker = self.shared.broker;
        match broker.context {
            Ok(_) => is_tiered || self.since.elapsed() < UNTIERED_WAIT,
            Err(_) => is_tiered && ottla_tier::is_enabled(&broker.metadata.config()),
        }
    }

    /// `None` if the partition has no remote log to rebuild.
    async fn search(&self, is_tiered: &mut bool) -> Result<Option<Rebuilt>, Error> {
        let context = self.shared.broker.context?;
        let sources = self.sources(context);
        if !*is_tiered {
            let look = timeout(UNTIERED_WAIT, self.has_objects(context, &sources)).await;
            *is_tiered =
                look.map_err(|_| format!("{} does not respond", context.bucket().name()))??;
        }
        if !*is_tiered {
            return Ok(None);
        }
        let turn = self.shared.turns.acquire().await?;
        let mut rebuilt = Box::pin(self.rebuild(context, &sources)).await?;
        drop(turn);
        if let Some(rebuilt) = &mut rebuilt {
            Box::pin(self.wait_for_retention(context, &sources, rebuilt)).await?;
        }
        Ok(rebuilt)
    }

    fn sources(&self, context: &Context) -> Vec<Source> {
        let image = self.image();
        let mut sources = ancestors::sources(&image, &context.cluster, self.home);
        // Until the partition is first served, this cluster has only what interrupted attempts have left. They have aborted
        // transactions whose end the source may have uploaded since.
        if sources[1..]
            .iter()
            .any(|source| source.end_offset == i64::MAX)
        {
            sources.remove(0);
        }
        sources
    }

    /// Of the sources that may have continued the partition.
    pub async fn contents(
        &self,
        context: &Context,
        sources: &[Source],
    ) -> Result<Vec<Arc<Contents>>, Error> {
        let mut all = Vec::new();
        for source in sources {
            if source.end_offset == i64::MAX {
                all.push(
                    self.shared
                        .contents
                        .get(context.bucket(), &source.cluster, self.since)
                        .await?,
                );
            }
        }
        Ok(all)
    }

    /// Whether the topic was tiered after the time of this metadata. A registry's topic gets its newer schemas instead.
    async fn has_objects(&self, context: &Context, sources: &[Source]) -> Result<bool, Error> {
        let contents = self.contents(context, sources).await?;
        if self.topic.config.cleanup_compact {
            return Box::pin(self.add_schemas(context, &contents))
                .await
                .map(|()| false);
        }
        // Its objects would be deleted right away.
        let is_emptied = self.topic.tiering.deletes_on_disable;
        Ok(!is_emptied
            && contents
                .iter()
                .any(|c| c.topics.contains(&self.home.topic_id)))
    }

    async fn add_schemas(
        &self,
        context: &Context,
        contents: &[Arc<Contents>],
    ) -> Result<(), Error> {
        let cipher = Cipher::of(&context.metadata.config())?;
        let parts = Parts {
            bucket: context.bucket(),
            cipher: cipher.as_ref(),
        };
        let Replica {
            group, partition, ..
        } = &self.replica;
        for contents in contents {
            let (catalogs, end) = (
                std::slice::from_ref(&contents.catalog),
                partition.bounds().high_watermark,
            );
            let found = newer_schemas(parts, catalogs, self.home, end).await?;
            let epoch = found
                .batches
                .first()
                .and_then(|batch| BatchFacts::of(batch))
                .map(|facts| facts.leader_epoch);
            // An earlier recovery has lost that history.
            if epoch.is_some_and(|epoch| epoch < partition.with_state(|state| state.epoch_at(end)))
            {
                continue;
            }
            if !group
                .extend_held(self.term, partition, found.batches)
                .await?
            {
                return Err(INTERRUPTED.into());
            }
            found.notes.iter().for_each(|note| self.report(note));
            if epoch.is_some() {
                break;
            }
        }
        Ok(())
    }

    /// Commits the partition's new state.
    async fn release(&self, rebuilt: Option<Rebuilt>) -> Result<(), Error> {
        let Replica {
            group, partition, ..
        } = &self.replica;
        let (start, last_epoch) =
            partition.with_state(|s| (s.first_offset(), s.epoch_at(i64::MAX)));
        let (_, epoch) = self.epochs()?;
        let needed = match &rebuilt {
            Some(rebuilt) => rebuilt.epoch,
            None if last_epoch == epoch => epoch,
            None => epoch_above(epoch, last_epoch),
        };
        if needed > epoch {
            self.raise_epochs(needed).await?;
        }
        let (end, mut aborted) = self.local_end().await.unwrap_or_default();
        let change =
            |state: &mut PartitionState| rebuilt.iter().for_each(|rebuilt| apply(rebuilt, state));
        let (base, _) = self.epochs()?;
        if !group.end_hold(self.term, partition, base, change).await? {
            return Err(INTERRUPTED.into());
        }
        if let Some(rebuilt) = rebuilt {
            findings(&rebuilt, start, end)
                .iter()
                .for_each(|note| self.report(note));
            if !self.topic.tiering.is_enabled && rebuilt.replaces_local {
                self.report("has records in the bucket, but its restored configs do not tier it. Set remote.storage.enable=true and its retention again");
            }
            if rebuilt.replaces_local {
                aborted = rebuilt.aborted;
            }
        }
        let (metadata, name) = (
            self.shared.broker.metadata,
            (&*self.topic.topic.name, self.home.index),
        );
        aborted
            .iter()
            .for_each(|row| metadata.report_abort(name, row.producer_id, row.first_offset));
        Ok(())
    }

    /// A move or a recovery after the time of this replica has raised the leader epochs in the bucket.
    async fn raise_epochs(&self, epoch_base: i32) -> Result<(), Error> {
        let broker = self.shared.broker;
        if epoch_base > i32::MAX / 8 * 7 {
            return Err(format!(
                "its objects need leader epoch {epoch_base}, which leaves too few"
            )
            .into());
        }
        while self.image().feature(OTTLA_VERSION) < RESTORE_LEVEL {
            self.note_obstacle(
                "its objects have higher leader epochs, and raising the partition's needs ottla.version 3"
                    .to_owned(),
            );
            sleep(10 * TICK).await;
        }
        let raised = EpochBase {
            topic_id: Some(self.home.topic_id.into()),
            index: self.home.index,
            epoch_base,
        };
        let offset = broker.controllers.raise_epoch_base(raised).await?;
        broker
            .metadata
            .watch()
            .wait_for(|image| image.applied_offset() >= offset)
            .await?;
        Ok(())
    }

    async fn record(&self) -> Result<(), Error> {
        let ((_, epoch), partition) = (self.epochs()?, &self.replica.partition);
        let (_, end_offset) = partition.epoch_end(epoch, i32::MAX).ok_or(INTERRUPTED)?;
        let time_ms = self.shared.broker.metadata.now_ms();
        let recovery = Recovery {
            topic_id: Some(self.home.topic_id.into()),
            index: self.home.index,
            leader_epoch: epoch + 1,
            end_offset,
            time_ms,
            next_producer_id: 0,
            reported_ms: Some(time_ms),
        };
        let (sender, recorded) = oneshot::channel();
        self.shared.reports.send((
            (recovery, partition.visible_bounds().log_start_offset),
            sender,
        ))?;
        Ok(recorded.await??)
    }
}

fn apply(rebuilt: &Rebuilt, state: &mut PartitionState) {
    let log = &rebuilt.log;
    if rebuilt.replaces_local {
        (state.log_start_offset, state.log_end_offset) = (log.end_offset, log.end_offset);
        state.epochs.clone_from(&rebuilt.epochs);
    }
    state.set_remote(log.clone());
    state.trim(log.start_offset);
}

/// What the bucket has changed about a log that had the offsets from `start` to `end`.
fn findings(rebuilt: &Rebuilt, start: i64, end: i64) -> Vec<String> {
    let (log, deleted) = (&rebuilt.log, &rebuilt.deleted);
    let mut lines = Vec::new();
    for (offsets, verb, rest) in [
        (
            start..deleted.start,
            "lacks",
            ", because they had been deleted",
        ),
        (
            deleted.clone(),
            "lacks",
            ", because their objects are deleted or lost",
        ),
        (
            end.max(log.start_offset)..log.end_offset,
            "took",
            " from the bucket",
        ),
    ] {
        if !offsets.is_empty() {
            lines.push(format!(
                "{verb} offsets {} to {}{rest}",
                offsets.start,
                offsets.end - 1
            ));
        }
    }
    lines.extend_from_slice(&rebuilt.notes);
    lines
}
