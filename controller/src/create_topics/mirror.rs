//! Creates the mirror of a source's topic with the same id, and follows its partition count and configs.

use std::collections::BTreeSet;

use ottla_proto::config::{self, ConfigError, Scope, ServerConfig};
use ottla_proto::ids::GroupId;
use ottla_proto::limits::GROUP_MEMBERS;
use ottla_proto::links::{Changed, Item, MirrorState, Note, SourceTopic};
use ottla_proto::metadata::records::extension::Kind;
use ottla_proto::metadata::records::{ConfigResource, Mirror};
use ottla_proto::metadata::{
    ConfigMap, Image, MetadataRecord, OTTLA_VERSION, TIERED_STORAGE_VERSION, Topic,
    is_internal_topic,
};
use uuid::Uuid;

use super::{Creation, NewTopic};
use crate::alter_configs::config_record;
use crate::controller::new_topic_id;
use crate::links::{epoch_base_above, item_record, to_settings};

pub(crate) fn decide(
    (image, server, oversized): (&Image, &ServerConfig, BTreeSet<GroupId>),
    link: &str,
    topics: &[SourceTopic],
    changed: &mut Changed,
) -> Vec<MetadataRecord> {
    let most = image.brokers().count().min(GROUP_MEMBERS) as i16;
    let new_topic = |source: &SourceTopic| NewTopic {
        name: source.name.clone(),
        num_partitions: source.partitions,
        replication_factor: (source.replication_factor.min(most))
            .max(server.topic_creation.replication_factor),
        ..NewTopic::default()
    };
    let requests = Vec::from_iter(topics.iter().map(new_topic));
    let mut creation = Creation::new(image, server, oversized);
    let mut names = BTreeSet::new();
    for (source, request) in topics.iter().zip(&requests) {
        let result = match image.topic(&source.name) {
            _ if !names.insert(&source.name) => continue,
            Some(topic) => creation.update_mirror(link, topic, source, &mut changed.notes),
            None => creation.create_mirror(link, request, source, &mut changed.notes),
        };
        let refused = result.err().map(|why| (source.name.clone(), why));
        changed.refused_topics.extend(refused);
    }
    let mut records = creation.placer.into_new_groups();
    records.append(&mut creation.records);
    records
}

impl<'a> Creation<'a> {
    fn create_mirror(
        &mut self,
        link: &str,
        request: &'a NewTopic,
        source: &SourceTopic,
        notes: &mut Vec<Note>,
    ) -> Result<(), String> {
        let (image, item) = (self.image, Item::topic(&source.name, source.id));
        if image.link_item(link, &item.key()).is_some() {
            return Ok(());
        }
        let id = match source.id {
            0 => new_topic_id(image),
            id => Uuid::from_u128(id),
        };
        if is_internal_topic(&source.name) {
            return Err("it is internal".into());
        }
        if image.topic_by_id(id).is_some() || self.restored.contains(&id) {
            return Err("another topic of this cluster has its id".into());
        }
        let none = ConfigMap::new();
        let (configs, copied) = self.merge_configs(source, &none, &none, notes);
        let configs = Vec::from_iter(configs.into_iter().map(|(key, value)| (key, Some(value))));
        let base = epoch_base_above(source.leader_epoch);
        self.create_with(request, &configs, base, &mut || id)
            .map_err(|error| error.to_string())?;
        self.restored.insert(id);
        let mirror = Mirror {
            topic_id: Some(id.into()),
            link: link.to_owned(),
            generation: 1,
            state: MirrorState::Following.into(),
            is_named: source.id == 0,
            origin_cluster_id: source.origin_cluster_id.clone(),
            copied_configs: to_settings(copied),
        };
        self.records.push(Kind::Mirror(mirror).into());
        self.records
            .push(item_record(link, &item, Some(String::new())));
        Ok(())
    }

    fn update_mirror(
        &mut self,
        link: &str,
        topic: &Topic,
        source: &SourceTopic,
        notes: &mut Vec<Note>,
    ) -> Result<(), String> {
        let image = self.image;
        let Some(mirror) = image.mirror(topic.id).filter(|mirror| mirror.link == link) else {
            return Err(
                "a topic of this name exists here. Delete it, or exclude it from the link".into(),
            );
        };
        if !mirror.is_named && topic.id.as_u128() != source.id {
            return Err(
                "it was re-created on the source. Fail over its mirror, and delete that".into(),
            );
        }
        if mirror.state() != MirrorState::Following {
            return Ok(());
        }
        let current = image.topic_configs(&topic.name);
        let before = mirror.copied_configs.iter();
        let before = ConfigMap::from_iter(before.map(|s| (s.key.clone(), s.value.clone())));
        let (configs, copied) = self.merge_configs(source, current, &before, notes);
        for key in BTreeSet::from_iter(current.keys().chain(configs.keys())) {
            if current.get(key) != configs.get(key) {
                let value = configs.get(key).map(String::as_str);
                let record = config_record(ConfigResource::Topic, &topic.name, key, value);
                self.records.push(record);
            }
        }
        if copied != before {
            let mut mirror = (**mirror).clone();
            mirror.copied_configs = to_settings(copied);
            self.records.push(Kind::Mirror(mirror).into());
        }
        if source.partitions as usize > topic.partitions.len() {
            let base = epoch_base_above(source.leader_epoch);
            self.extend(topic, source.partitions, base)
                .map_err(|error| format!("its new partitions cannot be created: {error}"))?;
        }
        Ok(())
    }

    /// Applies what has changed on the source since `copied`, so that a local override lasts until then. Returns the
    /// topic's configs, and those that now count as copied.
    fn merge_configs(
        &self,
        source: &SourceTopic,
        current: &ConfigMap,
        copied: &ConfigMap,
        notes: &mut Vec<Note>,
    ) -> (ConfigMap, ConfigMap) {
        let set = |configs: &mut ConfigMap, key: &String| match source.configs.get(key) {
            Some(value) => configs.insert(key.clone(), value.clone()),
            None => configs.remove(key),
        };
        let keys = BTreeSet::from_iter(copied.keys().chain(source.configs.keys()));
        let mut pending = Vec::from_iter(keys);
        pending.retain(|key| copied.get(*key) != source.configs.get(*key));
        let mut all = current.clone();
        pending.iter().for_each(|key| drop(set(&mut all, key)));
        if self.check_configs(current, &all).is_ok() {
            return (all, source.configs.clone());
        }
        let (mut configs, mut now_copied) = (current.clone(), copied.clone());
        // Twice, because a key can depend on a later one.
        for is_last in [false, true] {
            pending.retain(|key| {
                let mut tried = configs.clone();
                set(&mut tried, key);
                let Err(error) = self.check_configs(current, &tried) else {
                    configs = tried;
                    set(&mut now_copied, key);
                    return false;
                };
                let text = format!("Topic {}: {key} is not copied. {error}", source.name);
                notes.extend(is_last.then(|| Note::new(text)));
                true
            });
        }
        (configs, now_copied)
    }

    fn check_configs(&self, before: &ConfigMap, after: &ConfigMap) -> Result<(), ConfigError> {
        let pairs = after.iter().map(|(k, v)| (k.clone(), Some(v.clone())));
        config::replace(&Vec::from_iter(pairs), Scope::Topic)?;
        config::check_feature_level(self.image.feature(OTTLA_VERSION), Scope::Topic, after)?;
        config::validate_topic_configs(self.server, after)?;
        let level = self.image.feature(TIERED_STORAGE_VERSION);
        config::validate_tiering(self.server, level, before, after)
    }
}
