//! What the link's owner copies besides records. A failure of one part stops no other.

mod access;
mod group_configs;
mod groups;
pub(super) mod offsets;
mod share_groups;
mod snapshot;
mod topics;

use std::sync::Arc;
use std::time::Duration;

use ottla_proto::limits::{LINK_GROUP_SYNC_MS, LINK_SYNC_MS};
use ottla_proto::links::Note;
use ottla_proto::metadata::records::Link;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

pub(super) use self::access::{CHANGES_PER_REQUEST, copied_acls, unwritable};
pub(super) use self::groups::Pass;
pub(super) use self::snapshot::gap_warning;
pub(super) use self::topics::deleted_item;
use super::source::Source;
use super::{Links, lock, owner};

/// What one part of the last round found.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Findings {
    /// Each with the topic that it concerns, if there is one.
    pub errors: Vec<(Option<String>, String)>,
    pub notes: Vec<Note>,
}

impl Findings {
    fn fail(&mut self, text: String) {
        self.errors.push((None, text));
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Report {
    pub topics: Findings,
    pub access: Findings,
    pub groups: Findings,
    pub groups_synced_ms: Option<i64>,
    pub group_count: usize,
    /// Since when the rounds have errors.
    pub failing_since_ms: Option<i64>,
}

impl Report {
    pub fn errors(&self) -> impl Iterator<Item = &(Option<String>, String)> {
        [&self.topics, &self.access, &self.groups]
            .into_iter()
            .flat_map(|part| &part.errors)
    }

    pub fn notes(&self) -> impl Iterator<Item = &Note> {
        [&self.topics, &self.access, &self.groups]
            .into_iter()
            .flat_map(|part| &part.notes)
    }
}

/// What the owner remembers between rounds. It is dropped when another broker becomes the owner.
#[derive(Default)]
pub(super) struct Syncer {
    groups: groups::Seen,
    /// Of the last pass that stored offsets.
    found: Findings,
}

pub(super) async fn run(links: Arc<Links>, link: Arc<Link>) {
    let (local, mut source, mut due) = (links.local(&link.name), None, Instant::now());
    local.syncer.lock().await.groups.pending.snapshot = None;
    loop {
        if owner(&links.node.metadata.current()) != Some(links.node.metadata.node_id()) {
            (*local.syncer.lock().await, source) = (Syncer::default(), None);
            *lock(&local.report) = Report::default();
            sleep(Duration::from_secs(1)).await;
            continue;
        }
        let made = source.take().map_or_else(|| links.source_of(&link), Ok);
        match made.map(|made| &*source.insert(made)) {
            Ok(source) => {
                let mut syncer = local.syncer.lock().await;
                if due <= Instant::now() {
                    links.sync_definitions(&link.name, source).await;
                    due = Instant::now() + Duration::from_millis(LINK_SYNC_MS);
                }
                links
                    .sync_groups(&link.name, source, &mut syncer, Pass::Regular)
                    .await;
            }
            Err(why) => links.report(&link.name, |report| {
                report.topics.errors = vec![(None, why)]
            }),
        }
        sleep(Duration::from_millis(LINK_GROUP_SYNC_MS / 2)).await;
    }
}

impl Links {
    /// Copies topics and their settings, and then the ACLs and quotas that concern them.
    pub(super) async fn sync_definitions(&self, link: &str, source: &Source) {
        let (mut topics, mut access) = (Findings::default(), Findings::default());
        match self.copy_topics(link, source, &mut topics).await {
            Err(why) => topics.fail(format!("Topics are not copied: {why}")),
            Ok(()) if source.definition.copies_access => {
                self.copy_access(link, source, &mut access).await
            }
            Ok(()) => {}
        }
        self.report(link, |report| {
            (report.topics, report.access) = (topics, access)
        });
    }

    /// Returns what keeps the groups from continuing here where they are on the source.
    pub(super) async fn sync_groups(
        &self,
        link: &str,
        source: &Source,
        syncer: &mut Syncer,
        pass: Pass<'_>,
    ) -> Vec<String> {
        let (mut found, mut obstacles) = (Findings::default(), Vec::new());
        let copied = self.copy_groups(
            (link, source),
            &mut syncer.groups,
            pass,
            &mut found,
            &mut obstacles,
        );
        let read_ms = copied.await;
        match &read_ms {
            Ok(Some(_)) => syncer.found = found.clone(),
            Ok(None) => found = syncer.found.clone(),
            Err(why) => found.fail(format!("Groups are not copied: {why}")),
        }
        found.notes.extend(syncer.groups.pending.notes());
        obstacles.extend(found.errors.iter().map(|(_, text)| text.clone()));
        self.report(link, |report| {
            if let Ok(Some(read_ms)) = read_ms
                && found.errors.is_empty()
            {
                report.groups_synced_ms = Some(read_ms);
            }
            (report.groups, report.group_count) = (found, syncer.groups.count());
        });
        obstacles
    }

    fn report(&self, link: &str, change: impl FnOnce(&mut Report)) {
        let local = self.local(link);
        let mut report = lock(&local.report);
        change(&mut report);
        let since_ms = report.failing_since_ms.unwrap_or(self.now_ms());
        let first = report.errors().next().map(|(_, error)| error.clone());
        if let (Some(error), None) = (&first, report.failing_since_ms) {
            tracing::warn!(link, error, "a link does not copy everything; will retry");
        }
        report.failing_since_ms = first.map(|_| since_ms);
    }
}
