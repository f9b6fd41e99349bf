//! What a stopped node's data directory holds, read without changing it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use ottla_log::verify::Offline;
use ottla_log::{StateKey, Tag};
use ottla_proto::ids::GroupId;
use ottla_proto::metadata::Image;
use ottla_raft::takeover;
use ottla_raft::verify::{GroupCheck, GroupEnd, Members};

use super::RecoverError;
use crate::doctor;

pub struct Contents {
    pub image: Arc<Image>,
    /// The groups that have a log here.
    pub groups: BTreeMap<GroupId, Replica>,
    /// The groups whose replica here has diverged from its leader and stopped.
    pub diverged: BTreeSet<GroupId>,
}

#[derive(Clone)]
pub struct Replica {
    pub members: Members,
    pub end: GroupEnd,
}

impl Contents {
    pub fn read(database: &Path) -> Result<Contents, RecoverError> {
        let mut failures = Vec::new();
        let store = Offline::open(database, &mut failures);
        let store = store.ok_or_else(|| RecoverError::Unreadable(failures.join("; ")))?;
        let Rows {
            checks, diverged, ..
        } = Rows::read(&store)?;
        let replicas = checks.into_iter().map(|(id, check)| {
            let members = check.members();
            (
                id,
                Replica {
                    members,
                    end: check.finish(),
                },
            )
        });
        let groups = replicas.filter(|(_, replica)| replica.end.last_index.is_some());
        let incomplete = || RecoverError::Unreadable("the metadata log is incomplete".to_owned());
        let contents = Contents {
            image: doctor::read_metadata(&store).ok_or_else(incomplete)?,
            groups: groups.collect(),
            diverged,
        };
        Ok(contents.after_splits())
    }

    /// A node can stop between the record of a split and the split of its replica.
    fn after_splits(mut self) -> Contents {
        for (parent, split) in self.image.splits() {
            if self.diverged.remove(&parent) {
                self.diverged.extend(split.children());
            }
            let Some(replica) = self.groups.remove(&parent) else {
                continue;
            };
            for child in split.children() {
                let mut own = replica.clone();
                own.end
                    .partitions
                    .retain(|id, _| split.child_of(*id) == child);
                self.groups.insert(child, own);
            }
        }
        self
    }
}

/// What the state rows and the Raft log of each group say.
#[derive(Default)]
pub struct Rows {
    pub checks: BTreeMap<GroupId, GroupCheck>,
    pub diverged: BTreeSet<GroupId>,
    /// The number of accepted losses.
    pub losses: u64,
    /// How many of them each group has recovered from.
    pub mended: BTreeMap<GroupId, u64>,
}

impl Rows {
    pub(super) fn read(store: &Offline) -> Result<Rows, RecoverError> {
        let mut rows = Rows::default();
        let states = store.state_rows(|key, row| {
            if let Some(key) = key {
                rows.state_row(key, row);
            }
        });
        let entries = store.raft_rows(|key, row| {
            if let Some((group, index)) = key {
                rows.check(group).raft_row(index, row);
            }
        });
        states.and(entries).map_err(RecoverError::Unreadable)?;
        Ok(rows)
    }

    pub fn state_row(&mut self, key: StateKey, row: &[u8]) {
        let number = || row.try_into().map_or(0, u64::from_be_bytes);
        match key.tag {
            Tag::Identity | Tag::Synced | Tag::Freed => {}
            Tag::Losses => self.losses = number(),
            Tag::Mended if key.id == 0 => {
                self.mended.insert(key.group, number());
            }
            _ => {
                self.diverged
                    .extend(takeover::is_divergence_marker(&key).then_some(key.group));
                self.check(key.group).state_row(key, row);
            }
        }
    }

    pub fn check(&mut self, group: GroupId) -> &mut GroupCheck {
        self.checks
            .entry(group)
            .or_insert_with(|| GroupCheck::new(group))
    }
}
