//! Offsets are stored only once the mirrors have every record that the source had when they were read. An application
//! writes its output before it commits, so a failover then leaves no gap in that output.

use std::collections::BTreeSet;

use kafka_protocol::ResponseError;
use ottla_proto::limits::LINK_BROKEN_MS;
use ottla_proto::links::{LinkStatus, MirrorState, Note};
use tokio::time::Instant;

use super::groups::SourceGroup;
use crate::links::Links;
use crate::links::source::{Name, Source};
use crate::links::status::IDLE_MS;

/// A transaction's markers reach its offsets and its output at different moments.
const MARKER_MS: i64 = 1_000;
/// After this long, offsets are copied without waiting for the partitions that are still behind.
const WAIT_MS: i64 = 300_000;

pub(super) struct Snapshot {
    /// Of each broker of the source.
    pub groups: Vec<Result<Vec<SourceGroup>, String>>,
    pub began_ms: i64,
    pub ended: Instant,
}

#[derive(Default)]
pub(super) struct Pending {
    /// It is dropped if the link or its partitions change, or if newer offsets are stored.
    pub snapshot: Option<Snapshot>,
    /// Partitions that have outlasted the wait, until they catch up.
    ignored: BTreeSet<Name>,
    /// One that has kept the snapshot waiting for long.
    awaited: Option<Name>,
}

/// The partitions that can lack records of this age. One that has never caught up, or has stopped, does not count.
fn behind(status: &LinkStatus, age_ms: i64) -> BTreeSet<Name> {
    let partitions = status.partitions().filter(|(topic, each)| {
        let lags = each
            .lag_ms
            .is_some_and(|ms| ms.max(IDLE_MS) + MARKER_MS > age_ms);
        topic.state == MirrorState::Following
            && each.diverged_offset.is_none()
            && (lags || each.leader.is_none())
    });
    partitions
        .map(|(topic, each)| (topic.topic.clone(), each.partition))
        .collect()
}

/// For a failover of these topics, if the offsets can be newer than some of their records.
pub(in crate::links) fn gap_warning(
    status: &LinkStatus,
    topics: &BTreeSet<String>,
) -> Option<Note> {
    let following = || {
        status
            .partitions()
            .filter(|(topic, _)| topic.state == MirrorState::Following)
    };
    // The offsets' age is unknown after a restart of the link's owner.
    let ages = following().filter_map(|(_, each)| each.lag_ms);
    let newest_ms = ages.chain(status.groups_synced_ms_ago).min().unwrap_or(0);
    let is_incomplete = following().any(|(topic, each)| {
        let is_ignored = match each.lag_ms {
            Some(ms) => ms - newest_ms > WAIT_MS,
            None => each.lag_records() != Some(0),
        };
        topics.contains(&topic.topic) && (is_ignored || each.diverged_offset.is_some())
    });
    let text = "Group offsets can be newer than the partitions that were being copied, had diverged or were far behind. \
        Set the offsets of applications and rules that write to those partitions back, or their output has a gap.";
    (is_incomplete && !status.definition.groups.is_empty()).then(|| Note::new(text))
}

impl Pending {
    fn release(&mut self, behind: BTreeSet<Name>, age_ms: i64) -> Option<Snapshot> {
        self.ignored.retain(|name| behind.contains(name));
        self.awaited = None;
        match behind.difference(&self.ignored).next().cloned() {
            None => return self.snapshot.take(),
            // The next snapshot needs an answer, so nothing is stored after the source has failed.
            Some(_) if age_ms > WAIT_MS => (self.snapshot, self.ignored) = (None, behind),
            Some(name) => self.awaited = (age_ms > LINK_BROKEN_MS).then_some(name),
        }
        None
    }

    pub fn notes(&self) -> impl Iterator<Item = Note> {
        let awaited = self.awaited.iter().filter(|_| self.snapshot.is_some());
        let awaited = awaited.map(|(topic, index)| {
            format!("Newer group offsets wait until {topic}-{index} has caught up.")
        });
        let ignored = self.ignored.first().map(|(topic, index)| {
            format!(
                "Group offsets do not wait for partitions that are over {} minutes behind, such as {topic}-{index}.",
                WAIT_MS / 60_000
            )
        });
        awaited.chain(ignored).map(Note::new)
    }
}

impl Links {
    /// Takes the snapshot out, if the mirrors have caught up with it.
    pub(super) async fn release_snapshot(
        &self,
        (link, source): (&str, &Source),
        pending: &mut Pending,
    ) -> Result<Option<Snapshot>, String> {
        let has_groups =
            |snapshot: &&Snapshot| snapshot.groups.iter().flatten().any(|all| !all.is_empty());
        let Some(snapshot) = pending.snapshot.as_ref().filter(has_groups) else {
            return Ok(pending.snapshot.take());
        };
        let age_ms = snapshot.ended.elapsed().as_millis() as i64;
        let status = self
            .status_of(link)
            .await
            .map_err(|error| error.to_string())?;
        let mut behind = behind(&status, age_ms);
        if !behind.is_empty() {
            let topics = BTreeSet::from_iter(behind.iter().map(|(topic, _)| topic.as_str()));
            let listing = source.list(Some(&Vec::from_iter(topics))).await;
            // An outage of the source does not count towards the wait.
            let listing =
                listing.inspect_err(|_| (pending.snapshot, pending.awaited) = (None, None))?;
            let image = self.node.metadata.current();
            let definite = [0, ResponseError::UnknownTopicOrPartition.code()];
            behind.retain(|(name, _)| {
                let topic = listing.topics.get(name);
                listing.has_original(&image, name)
                    || topic.is_some_and(|it| !definite.contains(&it.error_code))
            });
        }
        Ok(pending.release(behind, age_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_delays_offsets_until_it_catches_up_or_the_wait_ends() {
        let mut pending = Pending::default();
        for (behind, age_ms, is_released, note) in [
            (&[0][..], 3_000, false, ""),
            (&[0], 20_000, false, "wait until t-0"),
            (&[0], WAIT_MS + 1, false, "such as t-0"),
            (&[0], 3_000, true, "such as t-0"),
            (&[0, 1], 3_000, false, "such as t-0"),
            (&[], 6_000, true, ""),
            (&[0], 3_000, false, ""),
        ] {
            pending.snapshot.get_or_insert(Snapshot {
                groups: Vec::new(),
                began_ms: 0,
                ended: Instant::now(),
            });
            let names = behind
                .iter()
                .map(|index| ("t".to_owned(), *index))
                .collect();
            assert_eq!(
                pending.release(names, age_ms).is_some(),
                is_released,
                "{behind:?} {age_ms}"
            );
            let notes = String::from_iter(pending.notes().map(|note| note.text));
            assert!(
                notes.contains(note) && notes.is_empty() == note.is_empty(),
                "{notes}"
            );
        }
    }
}
