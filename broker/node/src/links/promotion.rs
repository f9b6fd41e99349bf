//! Makes mirrors writable: a promotion once the source is drained, and a failover without asking it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use ottla_proto::limits::{LEADER_EPOCHS_PER_GROUP, LINK_QUIET_MS};
use ottla_proto::links::{Change, LinkState, LinkStatus, MirrorState, Note, Response};
use ottla_proto::metadata::Image;
use tokio::time::{Instant, sleep_until};

use super::calls::Call;
use super::copy::CHANGE_PARTITIONS;
use super::requests::Answer;
use super::selection::Pattern;
use super::source::{Name, Source};
use super::sync::offsets::Offset;
use super::sync::{Pass, gap_warning, unwritable};
use super::{Links, RequestError, lock};

/// The high watermark and the last stable offset of each partition of the source.
type Ends = BTreeMap<Name, Result<(i64, i64), String>>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Goal {
    Promote,
    Check,
    /// Ignores lag and open transactions, which end once the source is read-only.
    CheckBeforeFence,
}

/// The link's topics that match, and those among them that are not writable yet.
fn select(image: &Image, link: &str, pattern: &Pattern) -> (Vec<String>, BTreeSet<String>) {
    let (mut all, mut mirrors) = (Vec::new(), BTreeSet::new());
    for (topic, mirror) in image
        .mirrors_of(link)
        .filter(|(topic, _)| pattern.matches(&topic.name))
    {
        all.push(topic.name.to_string());
        mirrors.extend((mirror.state() != MirrorState::Writable).then(|| topic.name.to_string()));
    }
    all.sort();
    (all, mirrors)
}

/// A failover can lose records, so it skips as many leader epochs as a recovery. Rules tell it from a promotion by that.
fn epochs_after_loss(image: &Image, mirrors: &BTreeSet<String>) -> Vec<(u64, i32)> {
    let topics = mirrors.iter().filter_map(|name| image.topic(name));
    let partitions = topics.flat_map(|topic| &topic.partitions);
    partitions
        .map(|p| (p.id.0, p.epoch_base.saturating_add(LEADER_EPOCHS_PER_GROUP)))
        .collect()
}

fn none_matches(link: &str) -> RequestError {
    RequestError::Refused(format!(
        "--topics matches no topic of link {link}. It must match a whole name."
    ))
}

async fn read_ends(
    source: &Source,
    image: &Image,
    topics: &BTreeSet<String>,
) -> Result<Ends, String> {
    let names = Vec::from_iter(topics.iter().map(String::as_str));
    let mut listing = source.list(Some(&names)).await?;
    let gone = Vec::from_iter(
        names
            .into_iter()
            .filter(|name| !listing.has_original(image, name)),
    );
    listing
        .topics
        .retain(|name, _| !gone.contains(&name.as_str()));
    // In this order, equal offsets prove that no transaction is open.
    let mut stable = source.ends(&listing, true).await;
    let highs = source.ends(&listing, false).await.into_iter();
    let ends = highs.map(|(name, high)| {
        let stable = stable.remove(&name).unwrap_or(Ok(0));
        (name, high.and_then(|high| Ok((high, stable?))))
    });
    let missing = "the source no longer has the topic, or hides it. Fail it over, or leave it out";
    let gone = gone
        .iter()
        .map(|name| ((name.to_string(), 0), Err(missing.to_owned())));
    Ok(ends.chain(gone).collect())
}

/// Why the mirrors do not equal the source's partitions. `age_ms` is the time since `ends` were asked for.
fn differences(
    status: &LinkStatus,
    topics: &BTreeSet<String>,
    (mut ends, age_ms): (Ends, i64),
    goal: Goal,
) -> Vec<String> {
    let mut found = Vec::new();
    for (topic, each) in status
        .partitions()
        .filter(|(topic, _)| topics.contains(&topic.topic))
    {
        let source = ends.remove(&(topic.topic.clone(), each.partition));
        let why = match (source.unwrap_or(Ok((0, 0))), each.diverged_offset) {
            _ if topic.state == MirrorState::ReadOnly => "is being reversed".to_owned(),
            _ if !topic.is_settled(each) => "has no leader yet".to_owned(),
            (_, Some(offset)) => {
                format!("has diverged from the source at offset {offset}. Run `ottla link recopy`")
            }
            (Err(why), _) => format!("cannot be checked: {why}"),
            _ if each.error.is_some() => {
                format!(
                    "is not being copied: {}",
                    each.error.as_deref().unwrap_or_default()
                )
            }
            _ if goal == Goal::CheckBeforeFence => continue,
            (Ok((high, stable)), _) if stable < high => {
                format!("has an open transaction on the source, from offset {stable}")
            }
            (Ok((high, _)), _) if high != each.end_offset => format!(
                "ends at offset {}, and the source at {high}",
                each.end_offset
            ),
            _ if each.has_open_transaction => "has an open transaction".to_owned(),
            _ if each.lag_ms.is_none_or(|ms| ms > age_ms) && each.end_offset > 0 => {
                "has not been compared with the source yet".to_owned()
            }
            _ => continue,
        };
        found.push(format!("{}-{} {why}.", topic.topic, each.partition));
    }
    found.extend(
        ends.keys()
            .map(|(topic, index)| format!("{topic}-{index} is not mirrored yet.")),
    );
    found
}

fn written(before: &Ends, after: &Ends) -> Vec<String> {
    let changed = after
        .iter()
        .filter(|(name, end)| before.get(*name) != Some(*end));
    changed
        .map(|((topic, index), _)| format!("{topic}-{index}"))
        .collect()
}

impl Links {
    pub(super) async fn fail_over(
        &self,
        link: &str,
        pattern: Option<&str>,
        dry_run: bool,
    ) -> Answer {
        let ends_link = pattern.is_none();
        let pattern = Pattern::of_topics(pattern).map_err(RequestError::Refused)?;
        let image = self.node.metadata.current();
        let (topics, mirrors) = select(&image, link, &pattern);
        let status = self.status_of(link).await?;
        let mut notes = Vec::from_iter(gap_warning(&status, &mirrors));
        if !dry_run && !mirrors.is_empty() {
            notes.extend(self.clamp_to_unfinished_copies(&status, &mirrors).await);
            for epochs in epochs_after_loss(&image, &mirrors).chunks(CHANGE_PARTITIONS) {
                let change = Change::RaiseEpochs(epochs.to_vec());
                self.change(link, change, false).await?;
            }
        }
        let change = Change::Open {
            topics: topics.clone(),
            ends_link,
        };
        self.change(link, change, dry_run).await?;
        match dry_run {
            _ if topics.is_empty() && !ends_link => Err(none_matches(link)),
            true => Ok(Response {
                topics,
                links: vec![status],
                notes,
                ..Response::default()
            }),
            false => Ok(Response {
                notes,
                ..self.settled(link, topics).await?
            }),
        }
    }

    /// A partition that is being copied again can end before the offsets that groups have in it. They would skip new records.
    async fn clamp_to_unfinished_copies(
        &self,
        status: &LinkStatus,
        mirrors: &BTreeSet<String>,
    ) -> Option<Note> {
        let unfinished = status.partitions().filter(|(topic, each)| {
            mirrors.contains(&topic.topic)
                && topic.state == MirrorState::Following
                && each.leader.is_some()
                && each.complete_ms.is_none()
        });
        let ends = Vec::from_iter(unfinished.map(|(topic, each)| Offset {
            topic: topic.topic.clone(),
            partition: each.partition,
            offset: each.end_offset,
            mirror_end: Some(each.end_offset),
            has_moved: true,
            ..Offset::default()
        }));
        if ends.is_empty() {
            return None;
        }
        let (image, call) = (
            self.node.metadata.current(),
            Call::Clamp(status.name.clone(), ends),
        );
        let brokers = image.brokers().filter(|broker| broker.is_active());
        let calls = Vec::from_iter(brokers.map(|broker| self.call::<bool>(broker.id, &call)));
        let answers = join_all(calls).await;
        let warning = "Some partitions were not copied completely, and a group can have an offset beyond their fork. Check \
            with `ottla group describe` before you start the producers, or that group skips new records.";
        let is_complete = answers.iter().all(|answer| matches!(answer, Ok(true)));
        (!is_complete).then(|| Note::new(warning.to_owned()))
    }

    /// Changes nothing while there are obstacles. It can be repeated after an unknown outcome.
    pub(super) async fn promote(
        &self,
        name: &str,
        pattern: Option<&str>,
        ignores_consumers: bool,
        goal: Goal,
    ) -> Answer {
        let ends_link = pattern.is_none();
        let pattern = Pattern::of_topics(pattern).map_err(RequestError::Refused)?;
        let image = self.node.metadata.current();
        let link = image
            .link(name)
            .ok_or_else(|| RequestError::no_link(name))?;
        let (source, local) = (
            self.source_of(link).map_err(RequestError::Refused)?,
            self.local(name),
        );
        let mut syncer = local.syncer.lock().await;
        let mut response = Response::default();
        match link.state() {
            LinkState::Paused => {
                return Err(RequestError::Refused(format!(
                    "Link {name} is paused. Resume it, or fail over."
                )));
            }
            LinkState::Ended => {}
            LinkState::Active => {
                self.sync_definitions(name, &source).await;
                let report = lock(&local.report);
                let errors = report.topics.errors.iter().chain(&report.access.errors);
                let errors = errors.filter(|(topic, _)| {
                    topic.as_deref().is_none_or(|topic| pattern.matches(topic))
                });
                response
                    .obstacles
                    .extend(errors.map(|(_, text)| text.clone()));
            }
        }
        let image = self.node.metadata.current();
        let (all, topics) = select(&image, name, &pattern);
        if all.is_empty() && !ends_link && response.obstacles.is_empty() {
            return Err(none_matches(name));
        }
        response.topics = all;
        let mut drained = Ends::new();
        if response.obstacles.is_empty() && !topics.is_empty() {
            let checked = async {
                let began = Instant::now();
                let before = read_ends(&source, &image, &topics).await?;
                let quiet = Instant::now() + Duration::from_millis(LINK_QUIET_MS);
                sleep_until(quiet).await;
                let age_ms = began.elapsed().as_millis() as i64;
                let status = self
                    .status_of(name)
                    .await
                    .map_err(|error| error.to_string())?;
                let pass = Pass::Final {
                    topics: &topics,
                    ignores_consumers,
                    ignores_lag: goal == Goal::CheckBeforeFence,
                    is_drained: differences(
                        &status,
                        &topics,
                        (before.clone(), age_ms),
                        Goal::Check,
                    )
                    .is_empty(),
                };
                let mut obstacles = differences(&status, &topics, (before.clone(), age_ms), goal);
                obstacles.extend(self.sync_groups(name, &source, &mut syncer, pass).await);
                drained = read_ends(&source, &image, &topics).await?;
                let written = written(&before, &drained).into_iter();
                let written = Vec::from_iter(
                    written.map(|name| format!("{name} is still being written on the source.")),
                );
                Ok::<_, String>(if written.is_empty() || goal == Goal::CheckBeforeFence {
                    obstacles
                } else {
                    written
                })
            };
            let unreachable = |why| vec![format!("The source cannot be checked: {why}")];
            response.obstacles = checked.await.unwrap_or_else(unreachable);
        }
        response.notes.extend(lock(&local.report).notes().cloned());
        if source.definition.copies_access && self.node.metadata.config().has_authorizer() {
            response.notes.extend(unwritable(&image, &topics));
        }
        if goal != Goal::Promote || !response.obstacles.is_empty() {
            return Ok(response);
        }
        let change = Change::Open {
            topics: Vec::from_iter(topics.iter().cloned()),
            ends_link,
        };
        self.change(name, change, false).await?;
        drop(syncer);
        let settled = self.settled(name, response.topics).await?;
        if !topics.is_empty() {
            let late = read_ends(&source, &image, &topics)
                .await
                .map(|ends| written(&drained, &ends));
            response.late = late.unwrap_or_else(|why| {
                response.notes.push(Note::new(format!(
                    "The source was not checked for late writes: {why}"
                )));
                Vec::new()
            });
        }
        Ok(Response {
            notes: response.notes,
            late: response.late,
            ..settled
        })
    }
}
