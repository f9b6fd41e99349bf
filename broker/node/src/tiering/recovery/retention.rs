//! Keeps an old topic config from deleting the history that a rebuild has just found.

use ottla_tier::Index;
use ottla_tier::rebuild::{Rebuilt, Source};
use tokio::time::sleep;

use super::partition::Held;
use super::{Error, TICK};
use crate::tiering::context::Context;
use crate::tiering::descriptors::{self, RETENTION_KEYS, Revision, retention, retention_value};

impl Held<'_> {
    /// Waits while the topic's retention would delete records that its source, with a longer one, has kept.
    pub async fn wait_for_retention(
        &self,
        context: &Context,
        sources: &[Source],
        rebuilt: &mut Rebuilt,
    ) -> Result<(), Error> {
        let id = self.home.topic_id;
        // Without a recovery, the operator has just created the topic with its configs.
        if !rebuilt.has_objects || self.image().recoveries(id, self.home.index).is_empty() {
            return Ok(());
        }
        let mut found = None;
        for Source {
            cluster,
            end_offset,
        } in sources
        {
            if found.is_none() && *end_offset == i64::MAX {
                let revision = Revision::of_topic(context.bucket(), cluster, id)
                    .await?
                    .pop();
                found = descriptors::read(context, cluster, revision).await?.ok();
            }
        }
        let Some(descriptor) = found else {
            return Ok(());
        };
        // Descriptors are written only at that level.
        if !context.has_level_3() {
            rebuilt.notes.push(
                "can have objects of ottla.version 3, which Ottla 0.2.0 cannot read. Do not roll back"
                    .to_owned(),
            );
        }
        let index = Index::of(&rebuilt.log)?;
        let oldest_ms = index
            .objects
            .iter()
            .map(|o| o.min_timestamp_ms)
            .find(|ms| *ms >= 0);
        let age_ms = oldest_ms.map_or(0, |ms| {
            context.topics.now_ms().saturating_sub(ms).max(0) as u64
        });
        let (needed, kept) = (
            [age_ms, index.record_bytes(rebuilt.log.start_offset)],
            descriptor.retention,
        );
        let setting = |at: usize| format!("{}={}", RETENTION_KEYS[at], retention_value(kept[at]));
        loop {
            let limits = retention(
                &context
                    .topics
                    .by_id(id)
                    .map_err(|_| "the topic is deleted")?
                    .config,
            );
            let shorter = Vec::from_iter((0..limits.len()).filter(|at| limits[*at] < kept[*at]));
            let Some(at) = shorter.iter().copied().find(|at| limits[*at] < needed[*at]) else {
                let note = |at| {
                    format!(
                        "has a shorter retention than before the recovery, when it had {}",
                        setting(at)
                    )
                };
                rebuilt.notes.extend(shorter.into_iter().map(note));
                return Ok(());
            };
            self.note_obstacle(format!(
                "its restored retention would delete tiered records. Set {} again",
                setting(at)
            ));
            sleep(10 * TICK).await;
        }
    }
}
