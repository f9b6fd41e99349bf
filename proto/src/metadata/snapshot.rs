//! The records that rebuild an image without its history: [`restore`] of [`snapshot`] is the image.
use super::records::extension::Kind;
use std::sync::Arc;

use uuid::Uuid;

use super::image::{Broker, ConfigMap, Group, Image, Partition, Topic};
use super::record::MetadataRecord;
use super::records::{self, ConfigResource};
use super::replay::ReplayError;

/// What exists, each thing after those it names.
pub fn snapshot(image: &Image) -> Vec<MetadataRecord> {
    let mut out = Vec::with_capacity(image.partition_count() + 2 * image.topic_count() + 64);
    if let Some(id) = image.cluster_id() {
        let cluster_id = id.to_owned();
        out.push(MetadataRecord::Cluster(records::Cluster { cluster_id }));
    }
    out.extend(image.features().map(|(name, level)| feature(name, level)));
    // As they registered: epochs only rise.
    let mut brokers: Vec<_> = image.brokers().collect();
    brokers.sort_unstable_by_key(|broker| broker.epoch);
    out.extend(brokers.into_iter().map(|broker| register_broker(broker)));
    for group in image.groups() {
        push_group(&mut out, group);
    }
    out.extend(image.splits().map(|(id, split)| split.record(id)));
    for topic in image.topics() {
        push_topic(&mut out, topic);
    }
    out.extend(image.moves().filter_map(|(from, to)| {
        let (topic, index) = image.partition_by_id(from)?;
        Some(partition_move(topic.id, index, Some(to)))
    }));
    out.extend(image.all_pin_records());
    out.extend(image.restore_records());
    out.extend(image.link_records());
    out.extend(image.all_recovery_records());
    out.extend(image.replaced.iter().map(|(id, replicas)| {
        let (group_id, replicas) = (id.0, replicas.to_vec());
        Kind::Replacement(records::Replacement { group_id, replicas }).into()
    }));
    for (name, configs) in image.topic_configs.iter() {
        push_configs(&mut out, ConfigResource::Topic, name, configs);
    }
    for (name, configs) in image.broker_configs.iter() {
        push_configs(&mut out, ConfigResource::Broker, name, configs);
    }
    for (name, configs) in image.group_configs.iter() {
        push_configs(&mut out, ConfigResource::Group, name, configs);
    }
    out.extend(image.security_records());
    out.extend(image.disconnect_records());
    out.push(MetadataRecord::ProducerIds(records::ProducerIds {
        broker_id: -1,
        broker_epoch: -1,
        next_producer_id: image.next_producer_id,
    }));
    out.push(MetadataRecord::Counters(records::Counters {
        next_partition_id: image.next_partition_id,
        next_group_id: image.next_group_id,
        next_broker_epoch: image.next_broker_epoch,
    }));
    out
}

/// The image that a snapshot was taken of; `applied_offset` is that image's.
pub fn restore<'a>(
    applied_offset: i64,
    snapshot: impl IntoIterator<Item = &'a MetadataRecord>,
) -> Result<Arc<Image>, ReplayError> {
    let mut image = Image::default();
    for record in snapshot {
        image.replay(record)?;
    }
    image.applied_offset = applied_offset;
    Ok(Arc::new(image))
}

fn feature(name: &str, level: i16) -> MetadataRecord {
    MetadataRecord::Feature(records::Feature {
        name: name.to_owned(),
        level: level.into(),
    })
}

fn register_broker(broker: &Broker) -> MetadataRecord {
    let listeners = broker.listeners.iter().map(|l| records::Listener {
        name: l.name.clone(),
        host: l.host.clone(),
        port: l.port.into(),
        security_protocol: l.security_protocol.into(),
    });
    MetadataRecord::RegisterBroker(records::RegisterBroker {
        broker_id: broker.id,
        broker_epoch: broker.epoch,
        incarnation_id: Some(broker.incarnation_id.into()),
        rack: broker.rack.clone().unwrap_or_default(),
        listeners: listeners.collect(),
        fenced: broker.fenced,
        in_controlled_shutdown: broker.in_controlled_shutdown,
        log_dirs: broker.log_dirs.iter().map(|id| (*id).into()).collect(),
        disk_full: broker.disk_full,
        drained: broker.drained,
        cordoned: broker.cordoned,
    })
}

fn push_group(out: &mut Vec<MetadataRecord>, group: &Group) {
    out.push(MetadataRecord::Group(records::Group {
        group_id: group.id.0,
        members: group.members.to_vec(),
        removed: false,
        founders: group.founders.to_vec(),
        former: group.former.to_vec(),
        leaving: group.leaving.to_vec(),
        by_hand: group.by_hand,
        settled_term: group.settled.term,
        settled_index: group.settled.index,
    }));
    let is_new = group.leader.is_none() && group.leader_epoch == 0 && group.in_sync.is_empty();
    if !is_new {
        out.push(MetadataRecord::LeaderChange(records::LeaderChange {
            group_id: group.id.0,
            leader: group.leader.unwrap_or(-1),
            leader_epoch: group.leader_epoch,
            in_sync: group.in_sync.to_vec(),
        }));
    }
}

fn push_topic(out: &mut Vec<MetadataRecord>, topic: &Topic) {
    out.push(MetadataRecord::Topic(records::Topic {
        name: topic.name.to_string(),
        topic_id: Some(topic.id.into()),
    }));
    out.extend((0..).zip(&topic.partitions).map(|(index, partition)| {
        MetadataRecord::Partition(records::Partition {
            topic_id: Some(topic.id.into()),
            index,
            partition_id: partition.id.0,
            group_id: partition.group.0,
            epoch_base: partition.epoch_base,
        })
    }));
}

/// A partition's move to what it will be; without that, the end of its move.
pub fn partition_move(topic_id: Uuid, index: i32, to: Option<&Partition>) -> MetadataRecord {
    MetadataRecord::PartitionMove(records::PartitionMove {
        topic_id: Some(topic_id.into()),
        index,
        partition_id: to.map_or(0, |to| to.id.0),
        group_id: to.map_or(0, |to| to.group.0),
        epoch_base: to.map_or(0, |to| to.epoch_base),
    })
}

fn push_configs(
    out: &mut Vec<MetadataRecord>,
    resource_type: ConfigResource,
    name: &str,
    configs: &ConfigMap,
) {
    out.extend(configs.iter().map(|(key, value)| {
        MetadataRecord::Config(records::Config {
            resource_type: resource_type.into(),
            resource_name: name.to_owned(),
            key: key.clone(),
            value: Some(value.clone()),
        })
    }));
}
