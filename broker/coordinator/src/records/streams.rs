//! The records of a streams group, as Kafka 4.4 writes them. Keys and values are encoded like those in consumer.rs.
//!
//! | Type | Second string | Value |
//! | --- | --- | --- |
//! | 17 | | group epoch, hash of the topics; tag 0: validated topology epoch; tag 1: assignor settings |
//! | 19 | member id | instance id, rack, client id and host, rebalance timeout, topology epoch, process id, endpoint, tags |
//! | 20 | | As type 6 |
//! | 21 | member id | active, standby and warm-up tasks |
//! | 22 | member id | member epoch, previous epoch, state, the three kinds of assigned tasks, and of tasks to revoke |
//! | 23 | | topology epoch, subtopologies |
//!
//! Kafka 4.4 assigns no warm-up tasks and accepts no regular expressions, so those lists are empty.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};

use super::consumer::{decode_epoch, encode_epoch, key, open_value, value};
use super::wire::{Reader, put_compact_array, put_compact_string, put_tagged_field, put_uvarint};
use crate::consumer::{Progress, TargetEpoch};
use crate::streams::{
    CopartitionGroup, Current, Endpoint, GroupEpoch, InternalTopic, Member, Role, StreamsChange,
    StreamsGroup, Subtopology, Tasks, Topology, by_subtopology,
};
use crate::{Record, ReplayError};

const EPOCH_KEY: i16 = 17;
const MEMBER_KEY: i16 = 19;
const TARGET_EPOCH_KEY: i16 = 20;
const TARGET_KEY: i16 = 21;
const CURRENT_KEY: i16 = 22;
const TOPOLOGY_KEY: i16 = 23;

type Read<T> = Result<T, ReplayError>;

pub(super) fn is_streams_key(kind: i16) -> bool {
    matches!(kind, EPOCH_KEY | MEMBER_KEY..=TOPOLOGY_KEY)
}

impl StreamsGroup {
    /// The records that delete the group.
    pub(crate) fn tombstones(&self, id: &str) -> Vec<Record> {
        self.changes()
            .rev()
            .map(|change| Record {
                key: change.key(id),
                value: None,
            })
            .collect()
    }
}

impl StreamsChange {
    pub(crate) fn record(&self, group: &str) -> Record {
        let value = match self {
            Self::Topology(value) => value.as_ref().map(encode_topology),
            Self::Epoch(value) => value.as_ref().map(encode_group_epoch),
            Self::Member(_, value) => value.as_deref().map(encode_member),
            Self::TargetEpoch(value) => value.map(|e| encode_epoch(e.epoch, e.timestamp_ms)),
            Self::Target(_, value) => value.as_ref().map(encode_target),
            Self::Current(_, value) => value.as_ref().map(encode_current),
        };
        Record {
            key: self.key(group),
            value,
        }
    }

    fn key(&self, group: &str) -> Bytes {
        match self {
            Self::Topology(_) => key(TOPOLOGY_KEY, group, None),
            Self::Epoch(_) => key(EPOCH_KEY, group, None),
            Self::Member(id, _) => key(MEMBER_KEY, group, Some(id)),
            Self::TargetEpoch(_) => key(TARGET_EPOCH_KEY, group, None),
            Self::Target(id, _) => key(TARGET_KEY, group, Some(id)),
            Self::Current(id, _) => key(CURRENT_KEY, group, Some(id)),
        }
    }

    /// `key` is read up to the end of the group id, and `kind` is a [streams key](is_streams_key).
    pub(super) fn decode(
        kind: i16,
        key: &mut Reader<'_>,
        value: Option<&[u8]>,
    ) -> Read<StreamsChange> {
        let id: Arc<str> = match kind {
            MEMBER_KEY | TARGET_KEY | CURRENT_KEY => key.string("member id")?.into(),
            _ => Arc::default(),
        };
        key.end()?;
        let mut input = value.map(open_value).transpose()?;
        let input = input.as_mut();
        Ok(match kind {
            TOPOLOGY_KEY => Self::Topology(input.map(decode_topology).transpose()?),
            EPOCH_KEY => Self::Epoch(input.map(decode_group_epoch).transpose()?),
            MEMBER_KEY => Self::Member(id, input.map(decode_member).transpose()?),
            TARGET_KEY => Self::Target(id, input.map(|input| read_tasks(input, 0)).transpose()?),
            CURRENT_KEY => Self::Current(id, input.map(decode_current).transpose()?),
            _ => {
                let epoch = input.map(decode_epoch).transpose()?;
                Self::TargetEpoch(epoch.map(|(epoch, timestamp_ms)| TargetEpoch {
                    epoch,
                    timestamp_ms,
                }))
            }
        })
    }
}

/// An array of structs without tagged fields.
fn put_structs<T>(
    out: &mut BytesMut,
    elements: impl IntoIterator<Item = T, IntoIter: ExactSizeIterator>,
    put: impl Fn(&mut BytesMut, T),
) {
    put_compact_array(out, elements, |out, element| {
        put(out, element);
        put_tagged_field(out, None);
    });
}

fn read_structs<T, C: FromIterator<T>>(
    input: &mut Reader<'_>,
    what: &'static str,
    read: impl Fn(&mut Reader<'_>) -> Read<T>,
) -> Read<C> {
    input.compact_array(what, |input| {
        let element = read(input)?;
        input.skip_tagged_fields().map(|()| element)
    })
}

fn put_names(out: &mut BytesMut, names: &[String]) {
    put_compact_array(out, names, |out, name| put_compact_string(out, Some(name)));
}

fn read_names(input: &mut Reader<'_>) -> Read<Vec<String>> {
    input.compact_array("topics", |input| input.compact_string("topic"))
}

fn put_pairs(out: &mut BytesMut, pairs: &BTreeMap<String, String>) {
    put_structs(out, pairs, |out, (key, value)| {
        put_compact_string(out, Some(key));
        put_compact_string(out, Some(value));
    });
}

fn read_pairs(input: &mut Reader<'_>) -> Read<BTreeMap<String, String>> {
    read_structs(input, "pairs", |input| {
        Ok((input.compact_string("key")?, input.compact_string("value")?))
    })
}

fn encode_group_epoch(epoch: &GroupEpoch) -> Bytes {
    let mut configs = BytesMut::new();
    put_pairs(&mut configs, &epoch.configs);
    let validated = epoch
        .validated
        .map(|validated| (0, validated.to_be_bytes().to_vec()));
    let tagged: Vec<_> = validated
        .into_iter()
        .chain([(1, configs.to_vec())])
        .collect();
    let mut out = BytesMut::new();
    out.put_i16(0);
    out.put_i32(epoch.epoch);
    out.put_i64(epoch.topics_hash);
    put_uvarint(&mut out, tagged.len());
    for (tag, field) in tagged {
        put_uvarint(&mut out, tag);
        put_uvarint(&mut out, field.len());
        out.put_slice(&field);
    }
    out.freeze()
}

fn decode_group_epoch(input: &mut Reader<'_>) -> Read<GroupEpoch> {
    let mut epoch = GroupEpoch {
        epoch: input.i32("epoch")?,
        topics_hash: input.i64("hash")?,
        ..GroupEpoch::default()
    };
    input.tagged_fields(|tag, field| {
        match tag {
            0 => epoch.validated = Some(Reader::new(field).i32("validated topology epoch")?),
            1 => epoch.configs = read_pairs(&mut Reader::new(field))?,
            _ => {}
        }
        Ok(())
    })?;
    Ok(epoch)
}

fn encode_member(member: &Member) -> Bytes {
    value(|out| {
        put_compact_string(out, member.instance_id.as_deref());
        put_compact_string(out, member.rack_id.as_deref());
        put_compact_string(out, Some(&member.client_id));
        put_compact_string(out, Some(&member.client_host));
        out.put_i32(member.rebalance_timeout_ms);
        out.put_i32(member.topology_epoch);
        put_compact_string(out, Some(&member.process_id));
        out.put_i8(if member.endpoint.is_some() { 1 } else { -1 });
        if let Some(endpoint) = &member.endpoint {
            put_compact_string(out, Some(&endpoint.host));
            out.put_u16(endpoint.port);
            put_tagged_field(out, None);
        }
        put_pairs(out, &member.tags);
        None
    })
}

fn decode_member(input: &mut Reader<'_>) -> Read<Box<Member>> {
    Ok(Box::new(Member {
        instance_id: input.nullable_compact_string("instance id")?,
        rack_id: input.nullable_compact_string("rack")?,
        client_id: input.compact_string("client id")?,
        client_host: input.compact_string("client host")?,
        rebalance_timeout_ms: input.i32("rebalance timeout")?,
        topology_epoch: input.i32("topology epoch")?,
        process_id: input.compact_string("process id")?,
        endpoint: read_endpoint(input)?,
        tags: read_pairs(input)?,
    }))
}

fn read_endpoint(input: &mut Reader<'_>) -> Read<Option<Endpoint>> {
    if i8::from_be_bytes(input.array("endpoint")?) < 0 {
        return Ok(None);
    }
    let (host, port) = (
        input.compact_string("host")?,
        u16::from_be_bytes(input.array("port")?),
    );
    input
        .skip_tagged_fields()
        .map(|()| Some(Endpoint { host, port }))
}

/// Writes the active, the standby and the warm-up tasks.
fn put_tasks(out: &mut BytesMut, tasks: &Tasks, with_epochs: bool) {
    for active in [true, false] {
        put_compact_array(out, by_subtopology(tasks, active), |out, (id, indexes)| {
            put_compact_string(out, Some(id));
            put_compact_array(out, &indexes, |out, index| out.put_i32(*index));
            let mut epochs = BytesMut::new();
            put_compact_array(&mut epochs, &indexes, |out, index| {
                if let Role::Active(since) = tasks[&(id.clone(), *index)] {
                    out.put_i32(since);
                }
            });
            put_tagged_field(out, (active && with_epochs).then_some(&epochs[..]));
        });
    }
    put_names(out, &[]);
}

/// An active task without an epoch of its own gets `epoch`.
fn read_tasks(input: &mut Reader<'_>, epoch: i32) -> Read<Tasks> {
    fn numbers(input: &mut Reader<'_>) -> Read<Vec<i32>> {
        input.compact_array("partitions", |input| input.i32("partition"))
    }
    let mut tasks = Tasks::new();
    for active in [true, false, false] {
        input.compact_array::<(), ()>("tasks", |input| {
            let id: Arc<str> = input.compact_string("subtopology")?.into();
            let (indexes, epochs) = (
                numbers(input)?,
                input.tagged_field(numbers)?.unwrap_or_default(),
            );
            for (at, index) in indexes.into_iter().enumerate() {
                let since = epochs.get(at).copied().unwrap_or(epoch);
                tasks.entry((id.clone(), index)).or_insert(if active {
                    Role::Active(since)
                } else {
                    Role::Standby
                });
            }
            Ok(())
        })?;
    }
    Ok(tasks)
}

fn encode_target(target: &Tasks) -> Bytes {
    value(|out| {
        put_tasks(out, target, false);
        None
    })
}

fn encode_current(current: &Current) -> Bytes {
    value(|out| {
        out.put_i32(current.epoch);
        out.put_i32(current.previous_epoch);
        out.put_u8(current.progress as u8 + 1);
        put_tasks(out, &current.assigned, true);
        put_tasks(out, &current.revoking, true);
        None
    })
}

fn decode_current(input: &mut Reader<'_>) -> Read<Current> {
    let epoch = input.i32("member epoch")?;
    Ok(Current {
        epoch,
        previous_epoch: input.i32("previous member epoch")?,
        progress: match input.array("member state")? {
            [1] => Progress::Stable,
            [3] => Progress::Waiting,
            _ => Progress::Revoking,
        },
        assigned: read_tasks(input, epoch)?,
        revoking: read_tasks(input, epoch)?,
    })
}

fn encode_topology(topology: &Topology) -> Bytes {
    let put_topics = |out: &mut BytesMut, topics: &[InternalTopic]| {
        put_structs(out, topics, |out, topic| {
            put_compact_string(out, Some(&topic.name));
            out.put_i32(topic.partitions);
            out.put_i16(topic.replication_factor);
            put_pairs(out, &topic.configs);
        });
    };
    value(|out| {
        out.put_i32(topology.epoch);
        put_structs(out, &topology.subtopologies, |out, one| {
            put_compact_string(out, Some(&one.id));
            put_names(out, &one.source_topics);
            put_names(out, &[]);
            put_topics(out, &one.changelogs);
            put_names(out, &one.repartition_sinks);
            put_topics(out, &one.repartition_sources);
            put_structs(out, &one.copartition_groups, |out, group| {
                for indexes in [
                    &group.source_topics,
                    &Vec::new(),
                    &group.repartition_sources,
                ] {
                    put_compact_array(out, indexes, |out, index| out.put_i16(*index));
                }
            });
        });
        None
    })
}

fn decode_topology(input: &mut Reader<'_>) -> Read<Topology> {
    let epoch = input.i32("topology epoch")?;
    let subtopologies = read_structs(input, "subtopologies", |input| {
        let id = input.compact_string("subtopology")?.into();
        let (source_topics, _patterns) = (read_names(input)?, read_names(input)?);
        Ok(Subtopology {
            id,
            source_topics,
            changelogs: read_structs(input, "changelogs", read_topic)?,
            repartition_sinks: read_names(input)?,
            repartition_sources: read_structs(input, "repartition sources", read_topic)?,
            copartition_groups: read_structs(input, "copartition groups", read_copartition_group)?,
        })
    })?;
    Ok(Topology {
        epoch,
        subtopologies,
    }
    .sorted())
}

fn read_topic(input: &mut Reader<'_>) -> Read<InternalTopic> {
    Ok(InternalTopic {
        name: input.compact_string("topic")?,
        partitions: input.i32("partitions")?,
        replication_factor: input.i16("replication factor")?,
        configs: read_pairs(input)?,
    })
}

fn read_copartition_group(input: &mut Reader<'_>) -> Read<CopartitionGroup> {
    let mut indexes =
        || -> Read<Vec<i16>> { input.compact_array("indexes", |input| input.i16("index")) };
    let (source_topics, _patterns, repartition_sources) = (indexes()?, indexes()?, indexes()?);
    Ok(CopartitionGroup {
        source_topics,
        repartition_sources,
    })
}
