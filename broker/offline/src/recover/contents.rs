//! What a stopped node's data directory holds, read without changing it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use ottla_log::Tag;
use ottla_log::verify::Offline;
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

pub struct Replica {
    pub members: Members,
    pub end: GroupEnd,
}

impl Contents {
    pub fn read(database: &Path) -> Result<Contents, RecoverError> {
        let mut failures = Vec::new();
        let store = Offline::open(database, &mut failures);
        let store = store.ok_or_else(|| RecoverError::Unreadable(failures.join("; ")))?;
        let mut checks: BTreeMap<GroupId, GroupCheck> = BTreeMap::new();
        let mut diverged = BTreeSet::new();
        let states = store.state_rows(|key, row| {
            let is_node =
                |tag| matches!(tag, Tag::Identity | Tag::Synced | Tag::Freed | Tag::Losses);
            if let Some(key) = key.filter(|key| !is_node(key.tag)) {
                diverged.extend(takeover::is_divergence_marker(&key).then_some(key.group));
                let check = checks.entry(key.group);
                check
                    .or_insert_with_key(|id| GroupCheck::new(*id))
                    .state_row(key, row);
            }
        });
        let rows = store.raft_rows(|key, row| {
            if let Some((group, index)) = key {
                let check = checks.entry(group);
                check
                    .or_insert_with_key(|id| GroupCheck::new(*id))
                    .raft_row(index, row);
            }
        });
        states.and(rows).map_err(RecoverError::Unreadable)?;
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
        Ok(Contents {
            image: doctor::read_metadata(&store).ok_or_else(incomplete)?,
            groups: groups.collect(),
            diverged,
        })
    }
}
