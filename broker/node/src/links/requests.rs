//! Carries out what an operator asks of a link.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_proto::links::{
    AccessChange, Action, Change, Fork, LinkDefinition, LinkState, MirrorState, Note, Recopy,
    Request, Response, Settings,
};
use ottla_proto::metadata::{Acl, Image, LINKS_LEVEL, OTTLA_VERSION};
use serde::{Deserialize, Serialize};

use super::calls::Call;
use super::promotion::Goal;
use super::selection::Pattern;
use super::sync::{CHANGES_PER_REQUEST, Pass, copied_acls, deleted_item};
use super::{Links, lock, owner};
use crate::controller_client::ControlError;

/// Partitions in one request to the controller.
const RECOPIED_PARTITIONS: usize = 1000;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum RequestError {
    #[error("{0}")]
    Refused(String),
    /// The request can be repeated. A part of it may have happened.
    #[error("{0}")]
    Unavailable(String),
}

impl RequestError {
    pub(super) fn no_link(name: &str) -> RequestError {
        RequestError::Refused(format!("There is no link {name}."))
    }
}

impl From<ControlError> for RequestError {
    fn from(error: ControlError) -> RequestError {
        RequestError::Unavailable(error.to_string())
    }
}

pub(super) type Answer = Result<Response, RequestError>;

/// The response to a definition that needs no change, and so no source. A deployment repeats it with every upgrade.
fn unchanged(
    image: &Image,
    name: &str,
    (definition, settings): &(LinkDefinition, Settings),
) -> Option<Response> {
    let link = image.link(name)?;
    let has_settings = image.link_settings(name).is_some_and(|stored| {
        let stored = stored.settings.iter().map(|each| (&each.key, &each.value));
        stored.eq(&settings.0)
    });
    let has_ended = link.state() == LinkState::Ended;
    let text = format!("Link {name} has ended, and keeps its definition.");
    let mut topics = Vec::from_iter(image.mirrors_of(name).map(|(t, _)| t.name.to_string()));
    topics.sort();
    (has_ended || (has_settings && link.definition.as_ref() == Some(definition))).then(|| {
        Response {
            source_cluster_id: link.source_cluster_id.clone(),
            topics,
            notes: Vec::from_iter(has_ended.then(|| Note::new(text))),
            ..Response::default()
        }
    })
}

impl Links {
    /// What copies groups or topics runs on the owner, after its own round.
    pub async fn request(&self, request: Request) -> Answer {
        let is_for_owner = matches!(
            request.action,
            Action::Create { .. }
                | Action::Promote { .. }
                | Action::CheckReversal { .. }
                | Action::Follow { .. }
        );
        let image = self.node.metadata.current();
        let has_links = image.feature(OTTLA_VERSION) >= LINKS_LEVEL;
        match owner(&image).filter(|owner| *owner != self.node.metadata.node_id()) {
            _ if !has_links && !matches!(request.action, Action::Status) => {
                Err(RequestError::Refused(
                    "Links need ottla.version 3. Raise it with `ottla feature upgrade`.".into(),
                ))
            }
            Some(owner) if is_for_owner => {
                self.call::<Answer>(owner, &Call::Request(request)).await?
            }
            _ => self.carry_out(request).await,
        }
    }

    pub(super) async fn carry_out(
        &self,
        Request {
            link,
            dry_run,
            action,
        }: Request,
    ) -> Answer {
        // The previous request may have gone to another broker. The status is also shown without a controller.
        let wait = Duration::from_secs(if matches!(action, Action::Status) {
            1
        } else {
            10
        });
        let controllers = &self.node.controllers;
        let caught_up = async {
            if let Ok(offset) = controllers.metadata_offset().await {
                controllers.catch_up(offset).await;
            }
        };
        let _ = tokio::time::timeout(wait, caught_up).await;
        let simple = async |change| {
            self.change(&link, change, dry_run)
                .await
                .map(|_| Response::default())
        };
        match action {
            Action::Status if link.is_empty() => Ok(Response {
                links: self.status("").await,
                ..Response::default()
            }),
            Action::Status => Ok(Response {
                links: vec![self.status_of(&link).await?],
                ..Response::default()
            }),
            Action::Pause => simple(Change::SetState(LinkState::Paused)).await,
            Action::Resume => simple(Change::SetState(LinkState::Active)).await,
            Action::Delete => simple(Change::Delete).await,
            Action::Create {
                definition,
                settings,
                replaces,
            } => {
                self.create(&link, (definition, settings), replaces, dry_run)
                    .await
            }
            Action::Promote {
                topics,
                ignores_consumers,
            } => {
                let goal = if dry_run { Goal::Check } else { Goal::Promote };
                self.promote(&link, topics.as_deref(), ignores_consumers, goal)
                    .await
            }
            Action::CheckReversal { ignores_consumers } => {
                let checked = self.promote(&link, None, ignores_consumers, Goal::CheckBeforeFence);
                let response = checked.await?;
                let acls = copied_acls(&self.node.metadata.current(), &link);
                let acls = Vec::from_iter(acls);
                Ok(Response { acls, ..response })
            }
            Action::Failover { topics } => self.fail_over(&link, topics.as_deref(), dry_run).await,
            Action::Recopy { topics } => {
                self.recopy_diverged(&link, topics.as_deref(), dry_run)
                    .await
            }
            Action::Fence {
                definition,
                settings,
                topics,
            } => {
                self.fence(&link, (definition, settings), topics, dry_run)
                    .await
            }
            Action::Follow { forks, acls } => self.follow(&link, &forks, &acls, dry_run).await,
        }
    }

    /// The response has the source's topics that the link selects.
    async fn define(
        &self,
        link: &str,
        (definition, settings): (LinkDefinition, Settings),
        (replaces, fenced): (bool, Option<Vec<(String, u128)>>),
        dry_run: bool,
    ) -> Answer {
        let source = self
            .new_source(definition.clone(), &settings)
            .map_err(RequestError::Refused)?;
        let unreachable = |why| {
            RequestError::Refused(format!(
                "Broker {} cannot use the source: {why}",
                self.node.metadata.node_id()
            ))
        };
        let listing = source.list(None).await.map_err(unreachable)?;
        let change = Change::Define {
            definition,
            settings,
            source_cluster_id: listing.cluster_id.clone(),
            replaces,
            fenced,
            now_ms: self.now_ms(),
        };
        self.change(link, change, dry_run).await?;
        let names = listing.topics.into_keys();
        Ok(Response {
            source_cluster_id: listing.cluster_id,
            topics: names
                .filter(|name| source.selection.has_topic(name))
                .collect(),
            ..Response::default()
        })
    }

    async fn create(
        &self,
        name: &str,
        defined: (LinkDefinition, Settings),
        replaces: bool,
        dry_run: bool,
    ) -> Answer {
        if replaces && let Some(response) = unchanged(&self.node.metadata.current(), name, &defined)
        {
            return Ok(response);
        }
        let response = self
            .define(name, defined, (replaces, None), dry_run)
            .await?;
        let topics = &response.topics;
        let image = self.node.metadata.current();
        let mut notes = Vec::new();
        if let Some(link) = image
            .link(name)
            .filter(|link| !dry_run && link.state() == LinkState::Active)
        {
            let source = self.source_of(link).map_err(RequestError::Refused)?;
            let local = self.local(name);
            let _round = local.syncer.lock().await;
            self.sync_definitions(name, &source).await;
            let report = lock(&local.report);
            notes.extend(
                report
                    .errors()
                    .map(|(_, text)| Note::new(text))
                    .chain(report.notes().cloned()),
            );
        } else {
            let is_taken = |topic: &&String| {
                image
                    .topic(topic)
                    .is_some_and(|t| image.mirror(t.id).is_none_or(|m| m.link != name))
            };
            let taken = topics.iter().filter(is_taken);
            notes.extend(taken.map(|topic| {
                Note::new(format!(
                    "Topic {topic} exists here, and will not be mirrored."
                ))
            }));
        }
        if topics.is_empty() {
            notes.push(Note::new(
                "No topic that the link's user may describe matches yet.",
            ));
        }
        Ok(Response { notes, ..response })
    }

    async fn fence(
        &self,
        link: &str,
        defined: (LinkDefinition, Settings),
        topics: Vec<(String, u128)>,
        dry_run: bool,
    ) -> Answer {
        let image = self.node.metadata.current();
        let names = topics.iter().map(|(name, _)| name.clone());
        let names = Vec::from_iter(names.filter(|name| image.topic(name).is_some()));
        let response = self
            .define(link, defined, (true, Some(topics)), dry_run)
            .await?;
        match dry_run {
            true => Ok(Response {
                topics: names,
                ..response
            }),
            false => self.settled(link, names).await,
        }
    }

    /// The status after a change. A partition that has not applied it yet is an obstacle.
    pub(super) async fn settled(&self, link: &str, topics: Vec<String>) -> Answer {
        let status = self.settled_status(link, &topics).await?;
        let obstacles = status.unsettled(&topics).map(|(topic, each)| {
            let why = match each.leader {
                None => "has no leader",
                Some(_) if each.state == Some(topic.state) => "has an open transaction",
                Some(_) => "has not applied the change yet",
            };
            format!("{}-{} {why}.", topic.topic, each.partition)
        });
        Ok(Response {
            obstacles: obstacles.collect(),
            topics,
            links: vec![status],
            ..Response::default()
        })
    }

    async fn recopy(
        &self,
        link: &str,
        partitions: Vec<(&str, i32, i64)>,
        dry_run: bool,
    ) -> Result<(), RequestError> {
        let image = self.node.metadata.current();
        let recopy = |&(topic, index, fork): &(&str, i32, i64)| {
            let partition_id = image.partition(topic, index)?.id.0;
            Some(Recopy {
                partition_id,
                fork_offset: Some(fork),
            })
        };
        for part in partitions.chunks(RECOPIED_PARTITIONS) {
            let (partitions, now_ms) = (part.iter().filter_map(recopy).collect(), self.now_ms());
            self.change(link, Change::Recopy { partitions, now_ms }, dry_run)
                .await?;
        }
        Ok(())
    }

    /// The mirror may be the only copy, so it is kept unless the source has the topic.
    async fn recopy_diverged(&self, name: &str, topics: Option<&str>, dry_run: bool) -> Answer {
        let includes_deleted = topics.is_some();
        let pattern = Pattern::of_topics(topics).map_err(RequestError::Refused)?;
        let status = self.status_of(name).await?;
        let diverged = status.partitions().filter(|(topic, _)| {
            topic.state == MirrorState::Following && pattern.matches(&topic.topic)
        });
        let diverged = diverged.filter_map(|(topic, each)| {
            Some((&*topic.topic, each.partition, each.diverged_offset?))
        });
        let diverged = Vec::from_iter(diverged);
        let mut topics = Vec::from_iter(diverged.iter().map(|(topic, ..)| *topic));
        topics.dedup();
        let image = self.node.metadata.current();
        let link = image
            .link(name)
            .ok_or_else(|| RequestError::no_link(name))?;
        let source = self.source_of(link).map_err(RequestError::Refused)?;
        let listing = source.list(None).await;
        let listing = listing.map_err(|why| {
            RequestError::Refused(format!("The source is needed for a new copy: {why}"))
        })?;
        if let Some(topic) = topics
            .iter()
            .find(|topic| !listing.has_original(&image, topic))
        {
            return Err(RequestError::Refused(format!(
                "The source no longer has topic {topic}. Fail over its mirror instead."
            )));
        }
        let mut topics = Vec::from_iter(topics.iter().map(|topic| topic.to_string()));
        self.recopy(name, diverged, dry_run).await?;
        let named = listing.topics.iter();
        let named = named.filter(|(topic, _)| includes_deleted && pattern.matches(topic));
        let deleted = named.filter_map(|(topic, listed)| {
            Some((
                topic.clone(),
                deleted_item(&image, name, &source, topic, listed)?,
            ))
        });
        let (deleted, items): (Vec<_>, Vec<_>) = deleted.unzip();
        for part in items.chunks(CHANGES_PER_REQUEST) {
            self.change(name, Change::Forget(part.to_vec()), dry_run)
                .await?;
        }
        topics.extend(deleted);
        Ok(Response {
            topics,
            links: vec![status],
            ..Response::default()
        })
    }

    async fn follow(&self, name: &str, forks: &[Fork], acls: &[Acl], dry_run: bool) -> Answer {
        let status = self.status_of(name).await?;
        let forks = BTreeMap::from_iter(
            forks
                .iter()
                .map(|fork| ((&*fork.topic, fork.partition), fork)),
        );
        let (mut response, mut diverged) = (Response::default(), Vec::new());
        for (topic, each) in status
            .partitions()
            .filter(|(topic, _)| topic.state == MirrorState::ReadOnly)
        {
            let fork = forks.get(&(&*topic.topic, each.partition));
            match fork.filter(|fork| topic.is_settled(each) && fork.end_offset == each.end_offset) {
                None => response
                    .obstacles
                    .push(format!("{}-{} has changed.", topic.topic, each.partition)),
                Some(fork) if fork.fork_offset < fork.end_offset => {
                    diverged.push((&*topic.topic, each.partition, fork.fork_offset))
                }
                Some(_) => {}
            }
            response.topics.push(topic.topic.clone());
        }
        response.topics.dedup();
        if dry_run || !response.obstacles.is_empty() {
            return Ok(response);
        }
        self.recopy(name, diverged, false).await?;
        let local = self.local(name);
        let mut syncer = local.syncer.lock().await;
        for part in acls.chunks(CHANGES_PER_REQUEST) {
            let adopted = part.iter().cloned().map(AccessChange::AdoptAcl);
            self.change(name, Change::Access(adopted.collect()), false)
                .await?;
        }
        self.change(name, Change::Follow, false).await?;
        let image = self.node.metadata.current();
        let link = image
            .link(name)
            .ok_or_else(|| RequestError::no_link(name))?;
        let source = self.source_of(link).map_err(RequestError::Refused)?;
        let obstacles = self
            .sync_groups(name, &source, &mut syncer, Pass::Exact)
            .await;
        response.notes.extend(obstacles.into_iter().map(Note::new));
        response
            .notes
            .extend(lock(&local.report).groups.notes.iter().cloned());
        Ok(response)
    }
}
