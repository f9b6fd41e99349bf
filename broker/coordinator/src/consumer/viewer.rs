//! Restricts a regular expression to the topics that all its members may describe.
//!
//! The group stores one set of topics per expression, and no principals. Each member removes what it may not describe
//! with its own heartbeats. A topic is added only if every member of the expression is known to see it, so after a
//! failover the set does not grow until all of them have sent a heartbeat or left.

use std::fmt;
use std::sync::Arc;

use super::membership::Update;
use super::{Edit, Matched};

type TopicFilter = dyn Fn(&str) -> bool + Send + Sync;

/// The permissions of a heartbeat's sender.
#[derive(Clone)]
pub struct Viewer {
    /// Viewers with the same id have the same permissions.
    pub id: String,
    /// Takes a topic name. The result may change only together with the [catalog's version](super::Catalog::version).
    pub may_describe: Arc<TopicFilter>,
}

impl fmt::Debug for Viewer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.id)
    }
}

impl Edit<'_> {
    /// Call it before the update is stored.
    pub(super) fn set_viewer(&mut self, update: &Update, viewer: Option<&Viewer>) {
        let Some(viewer) = viewer else { return };
        let id = &update.member_id;
        let old = self
            .group()
            .members
            .get(id)
            .map_or("", |old| old.pattern.as_str());
        let new = update
            .subscription
            .as_ref()
            .map_or(old, |new| new.pattern.as_str());
        // A static member that takes over an unchanged subscription has no record under its new id yet.
        let new = match &update.replaced {
            Some(replaced) if update.subscription.is_none() => {
                &self.group().members[replaced].pattern
            }
            _ => new,
        };
        let known = self.checked.viewers.get(id);
        if new == old && (new.is_empty() || known.is_some_and(|(known, _)| known.id == viewer.id)) {
            return;
        }
        match new.is_empty() {
            true => self.checked.viewers.remove(id),
            false => self
                .checked
                .viewers
                .insert(id.clone(), (viewer.clone(), None)),
        };
        self.checked.patterns.clear();
    }

    /// The member may have been the only one that kept a topic out.
    pub(super) fn remove_viewer(&mut self, member_id: &str) {
        if !self.checked.viewers.is_empty() {
            self.checked.viewers.remove(member_id);
            self.checked.patterns.clear();
        }
    }

    /// The member's viewer, unless it has checked the topics of its expression at this catalog version.
    pub(super) fn unchecked_viewer(&self, member_id: &str, version: i64) -> Option<&Viewer> {
        let (viewer, checked) = self.checked.viewers.get(member_id)?;
        (*checked != Some(version)).then_some(viewer)
    }

    pub(super) fn viewer_checked(&mut self, member_id: &str, version: i64) {
        if let Some((_, checked)) = self.checked.viewers.get_mut(member_id) {
            *checked = Some(version);
        }
    }

    /// Keeps a topic that the expression did not match before only if all its members may describe it.
    pub(super) fn without_hidden_additions(&self, pattern: &str, mut matched: Matched) -> Matched {
        if self.checked.viewers.is_empty() {
            return matched;
        }
        let group = self.group();
        let members = group
            .members
            .iter()
            .filter(|(_, member)| member.pattern == pattern);
        let viewers: Option<Vec<_>> = members
            .map(|(id, _)| self.checked.viewers.get(id))
            .collect();
        let old = group.patterns.get(pattern);
        matched.topics.retain(|topic| {
            let all_see = |viewers: &Vec<&(Viewer, _)>| {
                viewers
                    .iter()
                    .all(|(viewer, _)| (viewer.may_describe)(topic))
            };
            old.is_some_and(|old| old.topics.contains(topic))
                || viewers.as_ref().is_some_and(all_see)
        });
        matched
    }
}
