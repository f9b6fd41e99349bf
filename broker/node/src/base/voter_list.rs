//! The voters of the metadata quorum as one node knows them, and the rules by which it learns of changes (decision 49).

use std::collections::BTreeSet;

use ottla_proto::config::QuorumVoter;
use ottla_proto::ids::NodeId;
use ottla_proto::limits::GROUP_MEMBERS;
use ottla_proto::metadata::ConfigMap;

/// The level of `ottla.version` from which the metadata can hold the voters.
pub const LEVEL: i16 = 2;
/// The most that [`VoterList::entries`] returns.
pub const ENTRIES_MAX: usize = GROUP_MEMBERS + 3;
/// Former lists that the metadata remembers: the first and the most recent ones.
const FORMER_MAX: usize = 32;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VoterList {
    /// Ordered by id. May be empty on a node that is its own quorum.
    pub voters: Vec<QuorumVoter>,
    /// Counts the changes in the metadata. `None` until the cluster is known to be at [`LEVEL`].
    pub epoch: Option<u64>,
    /// The voter that the last change removed. Raft may need its vote to complete that change.
    pub leaving: Option<QuorumVoter>,
    /// The voters come from this node's configuration, which was edited after the change of `epoch`.
    pub edited: bool,
}

impl VoterList {
    pub fn new(voters: &[QuorumVoter], epoch: Option<u64>) -> VoterList {
        let mut voters = voters.to_vec();
        voters.sort_by_key(|voter| voter.id);
        VoterList {
            voters,
            epoch,
            ..VoterList::default()
        }
    }

    pub fn ids(&self) -> BTreeSet<NodeId> {
        self.voters.iter().map(|voter| voter.id).collect()
    }

    /// The voters and the one that is leaving.
    pub fn contacts(&self) -> impl Iterator<Item = &QuorumVoter> {
        self.voters.iter().chain(&self.leaving)
    }

    pub fn find(&self, id: NodeId) -> Option<&QuorumVoter> {
        self.contacts().find(|voter| voter.id == id)
    }

    /// Each voter as `id@host:port`, then the other fields. Below [`LEVEL`] there are only voters.
    pub fn entries(&self) -> Vec<String> {
        let voters = self.voters.iter().map(QuorumVoter::to_string);
        voters
            .chain(self.epoch.map(|epoch| format!("epoch:{epoch}")))
            .chain(self.leaving.iter().map(|voter| format!("leaving:{voter}")))
            .chain(self.edited.then(|| "edited".to_owned()))
            .collect()
    }

    /// Reads [`VoterList::entries`].
    pub fn parse(entries: impl IntoIterator<Item = impl AsRef<str>>) -> Option<VoterList> {
        let mut list = VoterList::default();
        for entry in entries {
            let entry = entry.as_ref();
            match entry.split_once(':') {
                Some(("epoch", epoch)) => list.epoch = Some(epoch.parse().ok()?),
                Some(("leaving", voter)) => list.leaving = Some(voter.parse().ok()?),
                None if entry == "edited" => list.edited = true,
                _ => list.voters.push(entry.parse().ok()?),
            }
        }
        list.voters.sort_by_key(|voter| voter.id);
        (list.ids().len() == list.voters.len()).then_some(list)
    }

    /// Takes the list of another node of this cluster, if it is newer.
    pub fn learn(&mut self, other: &VoterList) {
        if other.epoch > self.epoch.max(Some(0)) && !other.voters.is_empty() {
            *self = VoterList {
                edited: false,
                ..other.clone()
            };
        } else if other.epoch.is_some() {
            self.epoch.get_or_insert(0);
        }
    }

    /// Takes the list in the metadata, unless it is older or this node's configuration asks for a new one. The metadata
    /// of a `relocated` node may name the voters of the cluster that it was copied from.
    pub fn follow(&mut self, record: &VoterRecord, relocated: bool) {
        let list = &record.list;
        let is_known = self.voters == list.voters || record.former.contains(&self.voters);
        let is_request = self.edited && self.epoch == list.epoch;
        let is_foreign = relocated && !self.voters.iter().any(|v| list.voters.contains(v));
        if list.epoch >= self.epoch && (is_known || !(is_request || is_foreign)) {
            self.clone_from(list);
        }
    }
}

/// The voters in the metadata. There are none before the first AddRaftVoter or RemoveRaftVoter.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VoterRecord {
    pub list: VoterList,
    /// The lists that those requests have replaced. A configuration that names one is outdated.
    former: Vec<Vec<QuorumVoter>>,
}

impl VoterRecord {
    pub fn read(configs: &ConfigMap) -> Option<VoterRecord> {
        let parse = |text: &str| VoterList::parse(text.split(','));
        let former = configs.get("former")?.split(';').filter_map(parse);
        Some(VoterRecord {
            list: parse(configs.get("voters")?)?,
            former: former.map(|list| list.voters).collect(),
        })
    }

    pub fn configs(&self) -> ConfigMap {
        let former = self
            .former
            .iter()
            .map(|voters| super::identity::list(voters));
        ConfigMap::from([
            ("voters".to_owned(), self.list.entries().join(",")),
            ("former".to_owned(), Vec::from_iter(former).join(";")),
        ])
    }

    /// The record after a request has changed the voters to these.
    pub fn replaced_by(mut self, voters: &[QuorumVoter]) -> VoterRecord {
        let old = self.list.voters;
        self.list = VoterList::new(voters, self.list.epoch);
        self.list.leaving = old
            .iter()
            .find(|old| self.list.find(old.id).is_none())
            .cloned();
        if self.former.len() >= FORMER_MAX {
            self.former.remove(1);
        }
        self.former.push(old);
        self
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn list(text: &str) -> VoterList {
        VoterList::parse(text.split(',')).unwrap()
    }

    #[test]
    fn the_metadata_replaces_every_list_but_a_newer_an_edited_and_a_copied_one() {
        let first = VoterRecord {
            list: list("1@a:1,2@b:1,3@c:1,epoch:2"),
            former: Vec::new(),
        };
        let record = first.replaced_by(&list("2@b:1,1@a:1").voters);
        assert_eq!(record.list, list("1@a:1,2@b:1,epoch:2,leaving:3@c:1"));
        assert_eq!(VoterRecord::read(&record.configs()).as_ref(), Some(&record));
        for (own, relocated, is_replaced) in [
            ("7@x:1", false, true),
            ("1@x:1,2@y:1,epoch:1", true, false),
            ("1@a:1,epoch:1", true, true),
            ("1@a:1,epoch:3", false, false),
            ("1@a:1,4@d:1,epoch:2", false, true),
            ("1@a:1,4@d:1,epoch:2,edited", false, false),
            ("1@a:1,4@d:1,epoch:1,edited", false, true),
            ("3@c:1,2@b:1,1@a:1,epoch:2,edited", true, true),
            ("1@a:1,2@b:1,epoch:2,edited", false, true),
        ] {
            let mut followed = list(own);
            followed.follow(&record, relocated);
            let expected = if is_replaced {
                record.list.clone()
            } else {
                list(own)
            };
            assert_eq!(followed, expected, "{own}");
        }
    }

    #[test]
    fn only_a_later_change_is_learned_from_a_peer() {
        for (own, other, expected) in [
            ("1@a:1", "2@b:1", "1@a:1"),
            ("1@a:1", "2@b:1,epoch:0", "1@a:1,epoch:0"),
            ("1@a:1", "2@b:1,epoch:1,edited", "2@b:1,epoch:1"),
            ("1@a:1,epoch:1", "2@b:1,epoch:1", "1@a:1,epoch:1"),
            ("1@a:1,epoch:1", "epoch:2,edited", "1@a:1,epoch:1"),
        ] {
            let mut own = list(own);
            own.learn(&list(other));
            assert_eq!(own, list(expected));
        }
    }

    proptest! {
        #[test]
        fn whatever_parses_is_written_alike(
            entries in prop::collection::vec(r"(leaving:)?-?[0-9]@(a|\[::1\]|):[0-9]{1,5}|epoch:[0-9]{0,21}|edited|.{0,9}", 0..5),
        ) {
            if let Some(list) = VoterList::parse(&entries) {
                prop_assert_eq!(VoterList::parse(list.entries()), Some(list));
            }
        }
    }
}
