//! A coordinator stores the offsets that a link has read from its source.

use std::collections::{BTreeMap, BTreeSet};

use ottla_coordinator::share::{Operation, Outcome};
use ottla_coordinator::{
    Cause, Command, CommitOffsets, CommitPartition, CommitTopic, FetchGroup, FetchOffsets,
    GroupError, Response,
};
use ottla_proto::links::MirrorState;
use ottla_proto::metadata::SHARE_VERSION;
use serde::{Deserialize, Serialize};

use crate::links::Links;
use crate::links::source::{Name, by_topic};
use crate::metadata::recoveries::precedes;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::links) struct GroupOffsets {
    pub group: String,
    pub is_share: bool,
    /// In the order of their topics.
    pub offsets: Vec<Offset>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(in crate::links) struct Offset {
    pub topic: String,
    pub partition: i32,
    pub offset: i64,
    /// After a failover, a sink asks where this epoch ends, and does not deliver the records before that again.
    pub leader_epoch: Option<i32>,
    pub metadata: String,
    /// Read after the offset. `None` if the partition has no leader.
    pub mirror_end: Option<i64>,
    /// It has changed on the source since it was last copied.
    pub has_moved: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::links) enum Copied {
    Done,
    /// The mirrors of these topics do not reach the group's offsets yet.
    Behind(BTreeSet<String>),
    HasMembers,
    Ahead,
    Failed(String),
}

impl Copied {
    /// Whether the next round should try again.
    pub fn is_pending(&self) -> bool {
        matches!(self, Copied::Behind(_) | Copied::Failed(_))
    }
}

type Own = BTreeMap<Name, (i64, String)>;

/// The offsets to store, and the outcome if that succeeds. A group that has had members here keeps its progress, unless
/// it has moved on the source since.
fn plan(offsets: Vec<Offset>, own: &Own, has_had_members: bool) -> (Vec<Offset>, Copied) {
    let (mut stored, mut behind, mut is_ahead) = (Vec::new(), BTreeSet::new(), false);
    for mut offset in offsets {
        let own = own.get(&(offset.topic.clone(), offset.partition));
        let end = offset.mirror_end.unwrap_or(-1);
        let is_valid = own.is_some_and(|(own, _)| *own <= end);
        if offset.offset > end {
            behind.insert(offset.topic.clone());
            // Metadata describes its offset, so an earlier pair is better than a clamped offset.
            if end < 0 || (is_valid && !offset.metadata.is_empty()) {
                continue;
            }
            (offset.offset, offset.leader_epoch, offset.metadata) = (end, None, String::new());
        }
        match own {
            Some(own) if (own.0, &own.1) == (offset.offset, &offset.metadata) => {}
            Some(own)
                if own.0 >= offset.offset && is_valid && has_had_members && !offset.has_moved =>
            {
                is_ahead |= own.0 > offset.offset;
            }
            _ => stored.push(offset),
        }
    }
    let outcome = match (behind.is_empty(), is_ahead) {
        (false, _) => Copied::Behind(behind),
        (true, true) => Copied::Ahead,
        (true, false) => Copied::Done,
    };
    (stored, outcome)
}

fn failed(error: impl ToString) -> Copied {
    Copied::Failed(error.to_string())
}

fn refused(error: GroupError) -> Copied {
    match error {
        GroupError::UnknownMemberId | GroupError::IllegalGeneration | GroupError::NonEmptyGroup => {
            Copied::HasMembers
        }
        error => failed(error),
    }
}

impl Links {
    pub(in crate::links) async fn store_offsets(
        &self,
        link: &str,
        mut group: GroupOffsets,
    ) -> Copied {
        let image = self.node.metadata.current();
        group.offsets.retain(|offset| {
            let mirror = image
                .topic(&offset.topic)
                .and_then(|topic| image.mirror(topic.id));
            // A topic that this broker does not know yet fails the commit, which is repeated.
            mirror
                .is_none_or(|mirror| mirror.link == link && mirror.state() != MirrorState::Writable)
        });
        if group
            .offsets
            .iter()
            .any(|offset| image.topic(&offset.topic).is_none())
        {
            return failed("its coordinator does not know the topic yet");
        }
        let stored = match group.is_share {
            true => self.store_start_offsets(group).await,
            false => self.commit(group).await,
        };
        stored.unwrap_or_else(|outcome| outcome)
    }

    /// Moves this broker's groups back to these ends, if they are beyond them. Returns whether all could be moved.
    pub(in crate::links) async fn clamp_offsets(&self, link: &str, ends: &[Offset]) -> bool {
        let listed = self.node.coordinators.list_groups(&[]).await;
        let Ok(groups) = listed.map(|(groups, _permit)| groups) else {
            return false;
        };
        let mut is_complete = true;
        for listed in groups {
            let is_share = listed.type_name().eq_ignore_ascii_case("share");
            let group = listed.group_id;
            let own = match is_share {
                true => self.start_offsets(&group).await.map(|(_, own)| own),
                false => self.committed(&group).await,
            };
            let Ok(own) = own else {
                is_complete = false;
                continue;
            };
            let is_beyond = |end: &&Offset| {
                let own = own.get(&(end.topic.clone(), end.partition));
                own.is_some_and(|(offset, _)| *offset > end.offset)
            };
            let offsets = Vec::from_iter(ends.iter().filter(is_beyond).cloned());
            if !offsets.is_empty() {
                let moved = GroupOffsets {
                    group,
                    is_share,
                    offsets,
                };
                is_complete &= self.store_offsets(link, moved).await == Copied::Done;
            }
        }
        is_complete
    }

    async fn send(&self, group: &str, command: Command) -> Result<Response, Copied> {
        match self
            .node
            .coordinators
            .send(group, command)
            .await
            .map_err(failed)?
        {
            Response::Rejected(rejected) => Err(match rejected.cause {
                Cause::Group(error) if refused(error) == Copied::HasMembers => Copied::HasMembers,
                _ => failed(rejected.message),
            }),
            response => Ok(response),
        }
    }

    async fn committed(&self, group: &str) -> Result<Own, Copied> {
        let fetch = FetchOffsets {
            groups: vec![FetchGroup {
                group_id: group.to_owned(),
                topics: None,
            }],
            require_stable: false,
        };
        let mut own = Own::new();
        if let Response::FetchOffsets(groups) =
            self.send(group, Command::FetchOffsets(fetch)).await?
        {
            for topic in groups.into_iter().flat_map(|group| group.topics) {
                let partitions = topic.partitions.into_iter();
                own.extend(
                    partitions.map(|p| ((topic.name.clone(), p.partition), (p.offset, p.metadata))),
                );
            }
        }
        Ok(own)
    }

    async fn commit(
        &self,
        GroupOffsets { group, offsets, .. }: GroupOffsets,
    ) -> Result<Copied, Copied> {
        let own = self.committed(&group).await?;
        let described = self
            .send(&group, Command::DescribeGroups(vec![group.clone()]))
            .await?;
        let is_untouched = matches!(described, Response::DescribeGroups(groups)
            if groups.iter().all(|group| group.error.is_none() && group.protocol_type.is_empty()));
        let (stored, outcome) = plan(offsets, &own, !is_untouched);
        let image = self.node.metadata.current();
        let recovered = stored
            .iter()
            .filter(|o| image.last_recovery(&o.topic, o.partition).is_some());
        let recovered =
            Vec::from_iter(recovered.map(|o| ((o.topic.clone(), o.partition), o.offset)));
        let now_ms = self.now_ms();
        let partitions = stored.into_iter().map(|offset| {
            // A recopy is a recovery with an epoch above the source's. Just after it, the source's would rewind the group.
            let recovery = image.last_recovery(&offset.topic, offset.partition);
            let leader_epoch = offset
                .leader_epoch
                .filter(|epoch| !recovery.is_some_and(|r| precedes(*epoch, Some(now_ms), r)));
            let partition = CommitPartition {
                partition: offset.partition,
                offset: offset.offset,
                leader_epoch: leader_epoch.unwrap_or(-1),
                metadata: offset.metadata,
            };
            (offset.topic, partition)
        });
        let topics = by_topic(partitions).into_iter();
        let commit = CommitOffsets {
            group_id: group.clone(),
            generation_id: -1,
            member_id: String::new(),
            group_instance_id: None,
            producer: None,
            retention_time_ms: None,
            topics: topics
                .map(|(name, partitions)| CommitTopic { name, partitions })
                .collect(),
        };
        if !commit.topics.is_empty()
            && let Response::CommitOffsets(topics) =
                self.send(&group, Command::CommitWithEpoch(commit)).await?
            && let Some(error) = topics
                .iter()
                .flat_map(|t| &t.partitions)
                .find_map(|(_, error)| *error)
        {
            return Err(refused(error));
        }
        // A commit that seems older than a recovery is moved back to the recovered end.
        if !recovered.is_empty() {
            let own = self.committed(&group).await?;
            let is_moved =
                |(name, offset): &(Name, i64)| own.get(name).is_some_and(|own| own.0 < *offset);
            if recovered.iter().any(is_moved) {
                return Err(failed(
                    "its coordinator's clock is before the partition's last recovery",
                ));
            }
        }
        Ok(outcome)
    }

    /// Of a share group, with the stamp of its state.
    async fn start_offsets(&self, group: &str) -> Result<(i64, Own), Copied> {
        let (image, store) = (self.node.metadata.current(), &self.node.share_groups.store);
        let Outcome::Described { stamp, partitions } = store
            .request(group, Operation::Describe)
            .await
            .map_err(failed)?
        else {
            return Err(failed("its state is not available"));
        };
        let own = partitions.into_iter().filter_map(|summary| {
            let name = image.topic_by_id(summary.partition.0)?.name.to_string();
            Some((
                (name, summary.partition.1),
                (summary.start_offset, String::new()),
            ))
        });
        Ok((stamp, own.collect()))
    }

    /// Delivery counts, and acknowledgements above the start offset, cannot be read from a source.
    async fn store_start_offsets(
        &self,
        GroupOffsets { group, offsets, .. }: GroupOffsets,
    ) -> Result<Copied, Copied> {
        let (image, store) = (self.node.metadata.current(), &self.node.share_groups.store);
        if image.feature(SHARE_VERSION) < 1 {
            return Err(failed("share groups need the feature share.version"));
        }
        let check = || {
            let group_id = group.clone();
            self.send(
                &group,
                Command::CheckEmptyShareGroup {
                    group_id,
                    creates: true,
                },
            )
        };
        // Members matter only if there is something to store.
        if let Err(failure @ Copied::Failed(_)) = check().await {
            return Err(failure);
        }
        let (stamp, own) = self.start_offsets(&group).await?;
        let (stored, outcome) = plan(offsets, &own, true);
        let offsets = stored
            .iter()
            .filter_map(|each| Some(((image.topic(&each.topic)?.id, each.partition), each.offset)));
        let offsets = Vec::from_iter(offsets);
        if !offsets.is_empty() {
            // The stamp protects this second check.
            check().await?;
            let metadata_offset = image.applied_offset();
            let alter = Operation::Alter {
                stamp,
                metadata_offset,
                offsets,
            };
            store.request(&group, alter).await.map_err(failed)?;
        }
        Ok(outcome)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What is stored for a source offset in a mirror that ends at 100.
    fn stored(
        source: (i64, &str),
        own: Option<i64>,
        has_had_members: bool,
        has_moved: bool,
    ) -> Option<(i64, String)> {
        let offset = Offset {
            offset: source.0,
            metadata: source.1.into(),
            mirror_end: Some(100),
            has_moved,
            ..Offset::default()
        };
        let own = Own::from_iter(own.map(|own| ((String::new(), 0), (own, String::new()))));
        let (mut stored, outcome) = plan(vec![offset], &own, has_had_members);
        assert_eq!(outcome.is_pending(), source.0 > 100);
        stored.pop().map(|offset| (offset.offset, offset.metadata))
    }

    #[test]
    fn an_offset_never_exceeds_the_mirror_and_keeps_only_its_own_metadata() {
        assert_eq!(
            stored((50, "m"), None, false, false),
            Some((50, "m".into()))
        );
        assert_eq!(
            stored((150, "m"), None, false, false),
            Some((100, "".into()))
        );
        assert_eq!(stored((150, "m"), Some(50), false, true), None);
        assert_eq!(
            stored((150, ""), Some(50), false, true),
            Some((100, "".into()))
        );
    }

    #[test]
    fn a_group_that_has_moved_here_goes_back_only_for_a_reset_or_a_lost_tail() {
        let back = Some((50, String::new()));
        assert_eq!(stored((50, ""), Some(80), true, false), None);
        assert_eq!(stored((50, ""), Some(80), true, true), back);
        assert_eq!(stored((50, ""), Some(80), false, false), back);
        assert_eq!(stored((50, ""), Some(120), true, false), back);
        assert_eq!(stored((50, ""), Some(20), true, false), back);
    }
}
