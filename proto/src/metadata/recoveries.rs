//! The recoveries of each partition (decision 48). They are kept until their topic is deleted.

use std::sync::Arc;

use uuid::Uuid;

use super::image::{Image, Topic};
use super::records::Recovery;
use super::replay::{ReplayError, Replayed};

impl Recovery {
    /// The end of a period that starts when the partition is served again.
    pub fn period_end_ms(&self, length_ms: i64) -> i64 {
        self.reported_ms
            .map_or(i64::MAX, |ms| ms.saturating_add(length_ms))
    }
}

impl Image {
    pub fn has_recoveries(&self) -> bool {
        !self.recoveries.is_empty()
    }

    /// The recoveries of a partition, oldest first.
    pub fn recoveries(&self, topic_id: Uuid, index: i32) -> &[Recovery] {
        self.recoveries
            .get(&(topic_id, index))
            .map_or(&[], |all| all)
    }

    pub fn last_recovery(&self, topic: &str, index: i32) -> Option<&Recovery> {
        self.recoveries(self.topic(topic)?.id, index).last()
    }

    pub(super) fn all_recoveries(&self) -> impl Iterator<Item = &Recovery> {
        self.recoveries.values().flat_map(|all| all.iter())
    }

    /// The topic of a recovery, if its partition exists.
    pub fn recovered_topic(&self, recovery: &Recovery) -> Option<&Topic> {
        let topic = self.topic_by_id(recovery.topic_id?.into())?;
        topic
            .partitions
            .get(usize::try_from(recovery.index).ok()?)?;
        Some(topic)
    }

    pub(super) fn replay_recovery(&mut self, recovery: &Recovery) -> Replayed {
        let missing = || ReplayError::Missing {
            what: "recovered partition",
            id: recovery.index.to_string(),
        };
        let name = self
            .recovered_topic(recovery)
            .ok_or_else(missing)?
            .name
            .clone();
        // A new version of the topic tells `Image::topics_differing_from` that it has changed.
        let topic_id = Arc::make_mut(self.topics.get_mut(&name).ok_or_else(missing)?).id;
        let mut all = self.recoveries(topic_id, recovery.index).to_vec();
        all.retain(|known| known.reported_ms.is_some());
        all.push(*recovery);
        self.recoveries
            .insert((topic_id, recovery.index), all.into());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::{MetadataRecord, records, replay_all, restore, snapshot};
    use super::*;

    #[test]
    fn recoveries_survive_a_snapshot_and_end_with_their_topic() {
        let (id, group_id) = (Uuid::from_u128(7), 1);
        let topic_id = Some(id.into());
        let recovery = |index, leader_epoch| Recovery {
            topic_id,
            index,
            leader_epoch,
            reported_ms: (leader_epoch != 7).then_some(1),
            ..Default::default()
        };
        let log = [
            MetadataRecord::Group(records::Group {
                group_id,
                members: vec![1],
                ..Default::default()
            }),
            MetadataRecord::Topic(records::Topic {
                name: "t".into(),
                topic_id,
            }),
            MetadataRecord::Partition(records::Partition {
                topic_id,
                partition_id: 1,
                group_id,
                ..Default::default()
            }),
            records::extension::Kind::Recovery(recovery(0, 5)).into(),
            // A plan's record, which the next one replaces.
            records::extension::Kind::Recovery(recovery(0, 7)).into(),
            records::extension::Kind::Recovery(recovery(0, 9)).into(),
        ];
        let image = restore(4, &log).unwrap();
        assert_eq!(image.recoveries(id, 0), [recovery(0, 5), recovery(0, 9)]);
        assert_eq!(restore(4, &snapshot(&image)).unwrap(), image);
        assert!(
            replay_all(
                &image,
                5,
                &[records::extension::Kind::Recovery(recovery(1, 5)).into()]
            )
            .is_err()
        );
        let removal = MetadataRecord::RemoveTopic(records::RemoveTopic { topic_id });
        assert!(!replay_all(&image, 5, &[removal]).unwrap().has_recoveries());
    }
}
