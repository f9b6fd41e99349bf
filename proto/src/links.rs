//! What operators ask about cluster links, and what brokers ask the controller to change (decision 64). Both are JSON.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::metadata::Acl;
pub use crate::metadata::records::{LinkDefinition, LinkState, MirrorState};

/// The tagged field of DescribeCluster that carries a [`Request`], and in the response a [`Response`].
pub const LINK_TAG: i32 = 20_330;

/// The TLS and SASL keys of a client of the source.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings(pub BTreeMap<String, String>);

impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Request {
    /// Empty asks for the status of all links.
    pub link: String,
    pub dry_run: bool,
    pub action: Action,
}

impl Request {
    pub fn parse(json: &[u8]) -> Option<Request> {
        serde_json::from_slice(json).ok()
    }

    pub fn encode(&self) -> Bytes {
        serde_json::to_vec(self).expect("it is plain data").into()
    }

    /// For the audit log, without secrets. `None` if the request changes nothing.
    pub fn change(&self) -> Option<String> {
        let of = |topics: &Option<String>| {
            topics
                .as_ref()
                .map_or(String::new(), |t| format!(", topics {t}"))
        };
        let from =
            |d: &LinkDefinition| format!(" from {}, topics {}", d.source.join(","), d.topics);
        let (verb, detail) = match &self.action {
            _ if self.dry_run => return None,
            Action::Status | Action::CheckReversal { .. } => return None,
            Action::Create { definition, .. } => ("create", from(definition)),
            Action::Pause => ("pause", String::new()),
            Action::Resume => ("resume", String::new()),
            Action::Delete => ("delete", String::new()),
            Action::Promote { topics, .. } => ("promote", of(topics)),
            Action::Failover { topics } => ("fail over", of(topics)),
            Action::Recopy { topics } => ("recopy", of(topics)),
            Action::Fence { definition, .. } => ("fence the topics of", from(definition)),
            Action::Follow { .. } => ("reverse", String::new()),
        };
        Some(format!("{verb} link {}{detail}", self.link))
    }
}

/// `topics` is a pattern. Without it, the action applies to the whole link.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    Status,
    Create {
        definition: LinkDefinition,
        settings: Settings,
        /// An existing link gets this definition, and keeps its state.
        replaces: bool,
    },
    Pause,
    Resume,
    Delete,
    Promote {
        topics: Option<String>,
        ignores_consumers: bool,
    },
    Failover {
        topics: Option<String>,
    },
    /// Discards the diverged partitions, and copies them again. With `topics`, also the mirrors that were deleted here.
    Recopy {
        topics: Option<String>,
    },
    /// Finds the obstacles to a promotion that would remain once the source is read-only.
    CheckReversal {
        ignores_consumers: bool,
    },
    /// The first step of a reversal, on the old source: defines the link, and makes these topics read-only.
    Fence {
        definition: LinkDefinition,
        settings: Settings,
        /// Name and id.
        topics: Vec<(String, u128)>,
    },
    /// The last step: the read-only topics follow the link's source.
    Follow {
        forks: Vec<Fork>,
        /// The ACLs that were copied from here. They now count as copies, so the new source can revoke them.
        acls: Vec<Acl>,
    },
}

/// A partition of the old source, as the operator has seen it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Fork {
    pub topic: String,
    pub partition: i32,
    pub end_offset: i64,
    /// If it is below the end, the records from here on have been exported, and the partition is copied again.
    pub fork_offset: i64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Response {
    /// Of a link that is being defined.
    pub source_cluster_id: String,
    /// The topics that the action concerns, in order.
    pub topics: Vec<String>,
    /// Why the action is not carried out. They may pass.
    pub obstacles: Vec<String>,
    /// The partitions that were written on the source during a promotion.
    pub late: Vec<String>,
    /// For [`Action::CheckReversal`]: the ACLs that the link has copied.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub acls: Vec<Acl>,
    pub notes: Vec<Note>,
    pub links: Vec<LinkStatus>,
}

impl Response {
    pub fn parse(json: &[u8]) -> Option<Response> {
        serde_json::from_slice(json).ok()
    }

    pub fn encode(&self) -> Bytes {
        serde_json::to_vec(self).expect("it is plain data").into()
    }
}

/// Something of the source that the link does not copy.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Note {
    pub text: String,
    /// What completes it, without the options that name the cluster.
    pub command: Option<Vec<String>>,
}

impl Note {
    pub fn new(text: impl Into<String>) -> Note {
        let (text, command) = (text.into(), None);
        Note { text, command }
    }

    pub fn with_command<T: ToString>(self, words: impl IntoIterator<Item = T>) -> Note {
        let command = Some(words.into_iter().map(|word| word.to_string()).collect());
        Note { command, ..self }
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LinkStatus {
    pub name: String,
    pub state: LinkState,
    pub source_cluster_id: String,
    #[serde(flatten)]
    pub definition: LinkDefinition,
    /// How long ago the offsets of all groups were copied.
    pub groups_synced_ms_ago: Option<i64>,
    /// How many groups have offsets in the mirrored topics. The source hides those that the link's user may not describe.
    pub group_count: usize,
    /// What keeps topics, groups, ACLs or quotas from being copied.
    pub errors: Vec<String>,
    pub notes: Vec<Note>,
    pub mirrors: Vec<TopicStatus>,
}

impl LinkStatus {
    pub fn partitions(&self) -> impl Iterator<Item = (&TopicStatus, &PartitionStatus)> {
        let mirrors = self.mirrors.iter();
        mirrors.flat_map(|topic| topic.partitions.iter().map(move |each| (topic, each)))
    }

    /// The partitions of these topics that are not settled.
    pub fn unsettled<'a>(
        &'a self,
        topics: &'a [String],
    ) -> impl Iterator<Item = (&'a TopicStatus, &'a PartitionStatus)> {
        let topics = BTreeSet::from_iter(topics);
        let partitions = self.partitions();
        partitions
            .filter(move |(topic, each)| !topic.is_settled(each) && topics.contains(&topic.topic))
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TopicStatus {
    pub topic: String,
    /// In hexadecimal.
    pub topic_id: String,
    pub generation: u32,
    pub state: MirrorState,
    pub partitions: Vec<PartitionStatus>,
}

impl TopicStatus {
    /// Whether the partition has the topic's state, and, if that is read-only, its final end.
    pub fn is_settled(&self, partition: &PartitionStatus) -> bool {
        let is_final = self.state != MirrorState::ReadOnly || !partition.has_open_transaction;
        (partition.generation, partition.state) == (self.generation, Some(self.state)) && is_final
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PartitionStatus {
    pub partition: i32,
    /// `None` if no leader has answered. All other fields are then unknown.
    pub leader: Option<i32>,
    /// What its leader has applied of the topic's generation and state.
    pub generation: u32,
    pub state: Option<MirrorState>,
    pub end_offset: i64,
    pub has_open_transaction: bool,
    /// The source's last known high watermark.
    pub source_end_offset: Option<i64>,
    /// When it last had all records of the source. `None` during the first copy.
    pub complete_ms: Option<i64>,
    /// How long ago that was, until it is promoted.
    pub lag_ms: Option<i64>,
    pub missed_offsets: i64,
    pub diverged_offset: Option<i64>,
    /// Of a promoted partition: the offset after the last mirrored record.
    pub fork_offset: Option<i64>,
    /// The transactions that a failover has aborted.
    pub aborted: Vec<Aborted>,
    pub error: Option<String>,
}

impl PartitionStatus {
    /// Of a promoted partition: the offset from which it and its old source can differ.
    pub fn common_end(&self) -> Option<i64> {
        let fork = self.fork_offset?;
        Some(self.diverged_offset.map_or(fork, |offset| offset.min(fork)))
    }

    /// The offsets that the source was last known to have beyond the mirrored ones.
    pub fn lag_records(&self) -> Option<i64> {
        let mirrored = self.fork_offset.unwrap_or(self.end_offset);
        Some((self.source_end_offset? - mirrored).max(0))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Aborted {
    pub producer_id: i64,
    pub first_offset: i64,
}

/// What a broker asks the controller to do with a link.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Change {
    Define {
        definition: LinkDefinition,
        settings: Settings,
        source_cluster_id: String,
        replaces: bool,
        /// The topics to make read-only, by name and id. With them, the link stays inactive until [`Change::Follow`].
        fenced: Option<Vec<(String, u128)>>,
        now_ms: i64,
    },
    SetState(LinkState),
    Delete,
    /// Creates or updates the mirrors of these topics.
    Topics(Vec<SourceTopic>),
    /// Sets or removes what the link has copied.
    Access(Vec<AccessChange>),
    /// Partition ids, each with a leader epoch of the source.
    RaiseEpochs(Vec<(u64, i32)>),
    /// Makes these topics writable.
    Open {
        topics: Vec<String>,
        ends_link: bool,
    },
    Recopy {
        partitions: Vec<Recopy>,
        now_ms: i64,
    },
    /// Topics that were deleted here are mirrored again.
    Forget(Vec<Item>),
    /// All read-only topics follow, and the link becomes active.
    Follow,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct SourceTopic {
    pub name: String,
    /// 0 if the source has no topic ids.
    pub id: u128,
    pub origin_cluster_id: String,
    pub partitions: i32,
    pub replication_factor: i16,
    /// The highest of its partitions.
    pub leader_epoch: i32,
    pub configs: BTreeMap<String, String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum AccessChange {
    AddAcl(Acl),
    RemoveAcl(Acl),
    /// Marks an ACL as a copy, if this cluster has it.
    AdoptAcl(Acl),
    /// Without a value, it is removed.
    Quota(QuotaKey, Option<f64>),
}

/// The parts of an entity, with `None` for the default one, and the name of a quota.
pub type QuotaKey = (BTreeMap<String, Option<String>>, String);

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Recopy {
    pub partition_id: u64,
    /// Set if the new copy will have other records from this offset on.
    pub fork_offset: Option<i64>,
}

/// The controller's reply to a [`Change`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Changed {
    pub metadata_offset: i64,
    /// The topics that are not mirrored, or not in full, each with the reason.
    pub refused_topics: Vec<(String, String)>,
    pub notes: Vec<Note>,
}

/// Something that a link has copied, and must recognize later.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Item {
    /// By its id on the source, or else its name. After it was deleted here, it is mirrored again only on request.
    Topic(String),
    Acl(Acl),
    /// The item's value is the copied one.
    Quota(QuotaKey),
}

impl Item {
    pub fn topic(name: &str, id: u128) -> Item {
        Item::Topic(match id {
            0 => name.to_owned(),
            id => format!("{id:032x}"),
        })
    }

    /// Its stored form.
    pub fn key(&self) -> String {
        serde_json::to_string(self).expect("it is plain data")
    }

    pub fn parse(key: &str) -> Option<Item> {
        serde_json::from_str(key).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_keys_of_items_are_stable() {
        let acl = Acl {
            resource_type: 2,
            resource_name: "t".into(),
            principal: "User:a".into(),
            host: "*".into(),
            operation: 3,
            ..Acl::default()
        };
        let entity = [("user".to_owned(), None)].into();
        for (item, key) in [
            (
                Item::topic("t", 255),
                r#"{"topic":"000000000000000000000000000000ff"}"#,
            ),
            (
                Item::Acl(acl),
                r#"{"acl":{"resource_type":2,"resource_name":"t","prefixed":false,"principal":"User:a","host":"*","operation":3,"allow":false}}"#,
            ),
            (
                Item::Quota((entity, "request_percentage".into())),
                r#"{"quota":[{"user":null},"request_percentage"]}"#,
            ),
        ] {
            assert_eq!((item.key().as_str(), Item::parse(key)), (key, Some(item)));
        }
    }

    #[test]
    fn a_request_never_shows_its_secrets() {
        let settings = Settings([("sasl.password".into(), "hunter2".into())].into());
        assert_eq!(format!("{settings:?}"), r#"{"sasl.password"}"#);
    }
}
