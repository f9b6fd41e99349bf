//! Offsets are stored only once the mirrors have every record that the source had when they were read. An application
//! writes its output before it commits, so a failover then leaves no gap in that output.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use futures_util::future::join_all;
use kafka_protocol::ResponseError;
use ottla_proto::limits::LINK_BROKEN_MS;
use ottla_proto::links::{LinkStatus, MirrorState, Note};
use ottla_proto::metadata::Image;
use tokio::time::Instant;

use super::Findings;
use super::groups::{SourceGroup, read};
use super::topics::unmirrored;
use crate::coordinator::OFFSETS_TOPIC;
use crate::links::source::{Listing, Name, Source};
use crate::links::status::IDLE_MS;
use crate::links::{Links, lock};

/// A transaction's markers reach its offsets and its output at different moments.
const MARKER_MS: i64 = 1_000;
/// After this long, offsets are copied without waiting for the partitions that are still behind.
const WAIT_MS: i64 = 300_000;

pub(super) struct Snapshot {
    /// Of each broker of the source. An error means that groups may be missing.
    pub groups: Vec<Result<Vec<SourceGroup>, String>>,
    pub began_ms: i64,
    ended: Instant,
    /// Of the groups' names and offsets.
    hash: u64,
    /// All topics, read after the offsets. `None` if there are no groups.
    listing: Option<Arc<Listing>>,
}

impl Snapshot {
    /// Whether its offsets refer to another topic of that name than the mirror.
    pub fn is_recreated(&self, image: &Image, name: &str) -> bool {
        self.listing.as_ref().is_some_and(|listing| {
            listing
                .topics
                .get(name)
                .is_some_and(|topic| topic.error_code == 0)
                && !listing.has_original(image, name)
        })
    }
}

#[derive(Default)]
pub(super) struct Pending {
    /// It is dropped if the link changes, or if newer offsets are stored.
    pub snapshot: Option<Snapshot>,
    /// Partitions that have outlasted the wait, until they catch up.
    ignored: BTreeSet<Name>,
    /// One that has kept the snapshot waiting for long.
    awaited: Option<Name>,
    /// The hash and listing of the last snapshot that was released. An equal one needs no listing and no wait.
    released: Option<(u64, Arc<Listing>)>,
}

/// The partitions that can lack records of this age. A diverged one does not count, and a first copy only briefly.
fn behind(status: &LinkStatus, age_ms: i64) -> BTreeSet<Name> {
    let partitions = status.partitions().filter(|(topic, each)| {
        let lags = match each.lag_ms {
            Some(ms) => ms.max(IDLE_MS) + MARKER_MS > age_ms,
            None => each.lag_records() != Some(0) && age_ms < LINK_BROKEN_MS,
        };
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
            None => {
                let snapshot = self.snapshot.take()?;
                self.released = snapshot
                    .listing
                    .clone()
                    .map(|listing| (snapshot.hash, listing));
                return Some(snapshot);
            }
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
    /// For a pass that is not repeated. No broker lists a group whose coordinator is missing, or moves between two
    /// brokers' responses, so the snapshot has an error unless the coordinators are the same before and after.
    pub(super) async fn read_all_groups(
        &self,
        source: &Source,
        requires_stable: bool,
        found: &mut Findings,
    ) -> Result<Snapshot, String> {
        let before = source.coordinator_epochs().await;
        let mut snapshot = self.read_snapshot(source, requires_stable, None).await?;
        match (before, source.coordinator_epochs().await) {
            (Err(why), _) | (_, Err(why)) => snapshot.groups.push(Err(why)),
            (before, after) if before != after => {
                let why = "a group coordinator of the source changed while its offsets were read";
                snapshot.groups.push(Err(why.into()));
            }
            (Ok(None), _) => found.notes.push(Note::new(format!(
                "The link cannot check that the source's group coordinators are available, so a group may keep \
                 older offsets here. Grant the link's user Describe on the source's topic {OFFSETS_TOPIC}."
            ))),
            _ => {}
        }
        Ok(snapshot)
    }

    /// Without `pending`, it always lists the topics.
    pub(super) async fn read_snapshot(
        &self,
        source: &Source,
        requires_stable: bool,
        pending: Option<&Pending>,
    ) -> Result<Snapshot, String> {
        let (began_ms, brokers) = (self.now_ms(), source.list(Some(&[])).await?.brokers);
        let groups = join_all(brokers.values().map(|it| read(source, it, requires_stable))).await;
        let (ended, all) = (Instant::now(), || groups.iter().flatten().flatten());
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        let hashes = all().map(|group| hasher.hash_one((&group.id, &group.offsets)));
        let hash = hashes.fold(0, u64::wrapping_add);
        let listing = match pending.and_then(|pending| pending.released.as_ref()) {
            _ if all().next().is_none() => None,
            Some((released, listing)) if *released == hash => Some(listing.clone()),
            _ => Some(Arc::new(source.list(None).await?)),
        };
        Ok(Snapshot {
            groups,
            began_ms,
            ended,
            hash,
            listing,
        })
    }

    /// Takes the snapshot out, if the mirrors have caught up with it.
    pub(super) async fn release_snapshot(
        &self,
        (link, source): (&str, &Source),
        pending: &mut Pending,
    ) -> Result<Option<Snapshot>, String> {
        let released = pending.released.as_ref().map(|(hash, _)| *hash);
        let is_new = |it: &&Snapshot| Some(it.hash) != released || !pending.ignored.is_empty();
        let Some(
            snapshot @ Snapshot {
                listing: Some(listing),
                ..
            },
        ) = pending.snapshot.as_ref().filter(is_new)
        else {
            return Ok(pending.snapshot.take());
        };
        let age_ms = snapshot.ended.elapsed().as_millis() as i64;
        let status = self
            .status_of(link)
            .await
            .map_err(|error| error.to_string())?;
        let mut behind = behind(&status, age_ms);
        let mut missing = unmirrored(&self.node.metadata.current(), (link, source), listing);
        // A topic that cannot be mirrored is a problem of its own.
        for (refused, _) in &lock(&self.local(link).report).topics.errors {
            missing.retain(|(topic, _)| Some(topic) != refused.as_ref());
        }
        behind.extend(missing);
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
                let is_new =
                    image.topic(name).is_none() && topic.is_some_and(|it| it.error_code == 0);
                is_new
                    || listing.has_original(&image, name)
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
                hash: 0,
                listing: None,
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
