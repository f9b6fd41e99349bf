//! Creates a topic, or the partitions that it lacks, to continue from objects in the bucket. The keys of those objects have
//! the topic's id, so it is kept. A controller has no access to the bucket: each partition's leader reads it.

use ottla_proto::config::{self, ConfigError, Fault};
use ottla_proto::limits::{CONFIG_VALUE_BYTES, LEADER_EPOCHS_PER_GROUP, PARTITIONS_PER_TOPIC};
use ottla_proto::metadata::records::{Restore, extension};
use ottla_proto::metadata::{
    OTTLA_VERSION, RESTORE_KEY, RESTORE_LEVEL, TIERED_STORAGE_VERSION, Topic, is_internal_topic,
};
use uuid::Uuid;

use super::{CreateTopicError, CreatedTopic, Creation, NewTopic};

/// The value of [`RESTORE_KEY`].
struct Source {
    topic_id: Uuid,
    epoch_base: i32,
    clusters: Vec<String>,
    start_offsets: Vec<i64>,
}

impl Source {
    fn parse(text: &str) -> Option<Source> {
        let mut fields = text.splitn(4, ':');
        let (id, epoch_base, clusters) = (fields.next()?, fields.next()?, fields.next()?);
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_,".contains(c);
        if clusters.len() > CONFIG_VALUE_BYTES
            || !clusters.chars().all(is_plain)
            || clusters.split(',').any(str::is_empty)
        {
            return None;
        }
        let epochs = 1..=i32::MAX - 3 * LEADER_EPOCHS_PER_GROUP;
        let offsets = fields.flat_map(|list| list.splitn(PARTITIONS_PER_TOPIC, ','));
        let offsets = offsets.map(|text| text.parse::<i64>().ok().filter(|offset| *offset >= 0));
        Some(Source {
            // Kafka reserves 0 and 1.
            topic_id: id.parse::<Uuid>().ok().filter(|id| id.as_u128() > 1)?,
            epoch_base: epoch_base
                .parse::<i32>()
                .ok()
                .filter(|base| epochs.contains(base))?,
            clusters: clusters.split(',').map(str::to_owned).collect(),
            start_offsets: offsets.collect::<Option<_>>()?,
        })
    }
}

impl<'a> Creation<'a> {
    pub(super) fn restore(
        &mut self,
        topic: &'a NewTopic,
        value: &str,
    ) -> Result<CreatedTopic, CreateTopicError> {
        let refuse = |why| {
            Err(CreateTopicError::Config(ConfigError::Invalid {
                key: RESTORE_KEY.to_owned(),
                value: value.chars().take(100).collect(),
                fault: Fault::NotBuilt(why),
            }))
        };
        let image = self.image;
        if image.feature(OTTLA_VERSION) < RESTORE_LEVEL || image.feature(TIERED_STORAGE_VERSION) < 1
        {
            return refuse(
                "a restore before the cluster has ottla.version=3 and tiered.storage.version=1",
            );
        }
        let Some(source) = Source::parse(value) else {
            return refuse("a value that is not from `ottla topic restore`");
        };
        let (id, existing) = (source.topic_id, image.topic_by_id(source.topic_id));
        if self.restored.contains(&id) || existing.is_some_and(|known| *known.name != topic.name) {
            return refuse("a second topic with this id");
        }
        let mut asked = topic.configs.clone();
        asked.retain(|(key, _)| key != RESTORE_KEY);
        let configs = match existing {
            Some(known) => image.topic_configs(&known.name).clone(),
            None => config::replace(&asked, config::Scope::Topic)?,
        };
        if is_internal_topic(&topic.name)
            || !config::topic_tiering(self.server, &configs).is_enabled
        {
            return refuse(
                "a restore into an internal topic, or into one without remote.storage.enable=true",
            );
        }
        let created = match existing {
            Some(known) => self.extend(known, topic.num_partitions, source.epoch_base)?,
            None => self.create_with(topic, &asked, source.epoch_base, &mut || id)?,
        };
        let first = existing.map_or(0, |known| known.partitions.len());
        let start = |index: usize| source.start_offsets.get(index).copied().unwrap_or(0);
        let mut record = Restore::default();
        (record.topic_id, record.first_index) = (Some(id.into()), first as i32);
        record.start_offsets = (first..created.num_partitions as usize)
            .map(start)
            .collect();
        record.clusters = source.clusters;
        self.records.push(extension::Kind::Restore(record).into());
        self.restored.insert(id);
        Ok(created)
    }

    /// The topic keeps its configs and its replication factor.
    pub(super) fn extend(
        &mut self,
        topic: &Topic,
        num_partitions: i32,
        epoch_base: i32,
    ) -> Result<CreatedTopic, CreateTopicError> {
        let (image, current) = (self.image, topic.partitions.len());
        let count = usize::try_from(num_partitions).unwrap_or(0);
        if count <= current {
            return Err(CreateTopicError::Exists(topic.name.to_string()));
        }
        if count > PARTITIONS_PER_TOPIC {
            return Err(CreateTopicError::TooManyPartitions(count));
        }
        self.check_room(count - current)?;
        let mut groups = topic.partitions.iter().filter_map(|p| image.group(p.group));
        let leaders = Vec::from_iter(groups.clone().map(|group| group.members[0]));
        let members = groups.next().map_or(1, |group| group.members.len());
        let placed = self.placer.place(members, count - current, &leaders)?;
        self.push_partitions(topic.id, current as i32, &placed, epoch_base);
        Ok(CreatedTopic {
            topic_id: topic.id,
            num_partitions,
            replication_factor: members as i16,
            configs: image.topic_configs(&topic.name).clone(),
            note: None,
        })
    }
}

#[cfg(test)]
mod tests {
    use ottla_proto::metadata::{restore, snapshot};
    use proptest::prelude::*;

    use super::super::CreateTopics;
    use super::*;
    use crate::features::record;
    use crate::tests::ClusterImage;

    const ID: Uuid = Uuid::max();

    fn cluster(level: i16) -> ClusterImage {
        let mut cluster = ClusterImage::with_brokers(3);
        cluster.replay(vec![
            record(OTTLA_VERSION, level),
            record(TIERED_STORAGE_VERSION, 1),
        ]);
        cluster
    }

    /// Returns the errors.
    fn ask(
        cluster: &mut ClusterImage,
        names: &[&str],
        num_partitions: i32,
        source: &str,
    ) -> String {
        let topic = |name: &&str| NewTopic {
            name: (*name).to_owned(),
            num_partitions,
            replication_factor: 3,
            assignments: Vec::new(),
            configs: vec![
                (
                    "remote.storage.enable".to_owned(),
                    Some((*name != "plain").to_string()),
                ),
                (RESTORE_KEY.to_owned(), Some(format!("{ID}:{source}"))),
            ],
        };
        let reply = cluster.create_topics(CreateTopics {
            topics: names.iter().map(topic).collect(),
            validate_only: false,
        });
        reply
            .into_iter()
            .filter_map(|(_, result)| Some(result.err()?.to_string()))
            .collect()
    }

    #[test]
    fn a_topic_keeps_its_id_and_each_partition_its_source() {
        let mut cluster = cluster(3);
        assert_eq!(ask(&mut cluster, &["t"], 1, "70:a"), "");
        assert_eq!(ask(&mut cluster, &["t"], 2, "90:b,a:4,5"), "");
        let image = cluster.image();
        let partitions = image.topic_by_id(ID).unwrap().partitions.iter();
        assert_eq!(Vec::from_iter(partitions.map(|p| p.epoch_base)), [70, 90]);
        assert_eq!(
            [0, 1, 2].map(|at| image.restore_sources(ID, at).join(" ")),
            ["a", "b a", ""]
        );
        assert_eq!([0, 1].map(|at| image.restore_start(ID, at)), [0, 5]);
        assert!(!image.topic_configs("t").contains_key(RESTORE_KEY));
        assert_eq!(
            restore(image.applied_offset(), &snapshot(&image)).unwrap(),
            image
        );
        cluster.delete("t");
        assert!(cluster.image().restore_sources(ID, 0).is_empty());
    }

    #[test]
    fn each_refusal_names_its_cause() {
        assert!(ask(&mut cluster(2), &["t"], 1, "70:a").contains("ottla.version=3"));
        let mut cluster = cluster(3);
        cluster.create("taken", 1, 1);
        for (names, source, words) in [
            (&["taken"][..], "70:a", "already exists"),
            (&["plain"], "70:a", "remote.storage.enable"),
            (&["__consumer_offsets"], "70:a", "internal"),
            (&["t"], "70:../a", "not from"),
            (&["t"], "0:a", "not from"),
            (&["t", "u"], "70:a", "a second topic"),
            (&["u"], "70:a", "a second topic"),
            (&["t"], "70:a", "already exists"),
        ] {
            let errors = ask(&mut cluster, names, 1, source);
            assert!(errors.contains(words), "{names:?} {source}: {errors}");
        }
        assert_eq!(cluster.image().topic_count(), 2);
    }

    proptest! {
        #[test]
        fn any_value_is_refused_or_names_plain_directories(rest in "[-0-9]{1,3}:[-:,./é0-9a]{0,8}") {
            if let Some(source) = Source::parse(&format!("{ID}:{rest}")) {
                prop_assert!(source.epoch_base > 0 && source.start_offsets.iter().all(|offset| *offset >= 0));
                prop_assert!(source.clusters.iter().all(|name| !name.is_empty() && !name.contains(['.', '/'])));
            }
        }
    }
}
