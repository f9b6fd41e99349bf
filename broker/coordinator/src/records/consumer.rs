//! The records of the consumer protocol, as Kafka 4.3 writes them.
//!
//! A key has the type, the group id and, for some types, a second string. A value has version 0 and the flexible
//! encoding.
//!
//! | Type | Second string | Value |
//! | --- | --- | --- |
//! | 3 | | group epoch; tag 0: hash of the topics |
//! | 5 | member id | instance id, rack, client id and host, topics, regex, rebalance timeout, assignor; tag 0: classic member |
//! | 6 | | assignment epoch; tag 0: timestamp |
//! | 7 | member id | target partitions |
//! | 8 | member id | member epoch, previous epoch, state, assigned partitions, partitions to revoke |
//! | 16 | regex | matching topics, metadata version, timestamp |

use std::collections::BTreeSet;

use bytes::{BufMut, Bytes, BytesMut};
use uuid::Uuid;

use super::share::share_key;
use super::wire::{
    Reader, put_compact_array, put_compact_bytes, put_compact_string, put_string, put_tagged_field,
};
use crate::consumer::{
    Assignment, Classic, ConsumerChange, ConsumerGroup, Current, Epochs, GroupEpoch, Matched,
    Progress, Subscription, TargetEpoch, by_topic,
};
use crate::{Partition, Protocol, Record, ReplayError};

pub(super) const EPOCH_KEY: i16 = 3;
pub(super) const MEMBER_KEY: i16 = 5;
pub(super) const TARGET_EPOCH_KEY: i16 = 6;
pub(super) const TARGET_KEY: i16 = 7;
pub(super) const CURRENT_KEY: i16 = 8;
const PATTERN_KEY: i16 = 16;

pub(super) fn is_consumer_key(kind: i16) -> bool {
    matches!(kind, EPOCH_KEY | MEMBER_KEY..=CURRENT_KEY | PATTERN_KEY)
}

impl ConsumerGroup {
    /// The records that delete the group, in the order that Kafka's replay requires.
    pub(crate) fn tombstones(&self, id: &str) -> Vec<Record> {
        let mut keys: Vec<_> = self.changes().map(|change| change.key(id)).collect();
        let order = [
            CURRENT_KEY,
            TARGET_KEY,
            TARGET_EPOCH_KEY,
            MEMBER_KEY,
            PATTERN_KEY,
            EPOCH_KEY,
        ];
        keys.sort_by_key(|key| {
            order
                .iter()
                .position(|kind| key.starts_with(&kind.to_be_bytes()))
        });
        let tombstone = |key: Bytes| Record {
            key: if self.is_share { share_key(&key) } else { key },
            value: None,
        };
        keys.into_iter().map(tombstone).collect()
    }
}

impl ConsumerChange {
    pub(crate) fn record(&self, group: &str) -> Record {
        let value = match self {
            Self::Epoch(value) => value.map(|e| encode_epoch(e.epoch, e.topics_hash)),
            Self::Member(_, value) => value.as_deref().map(Subscription::encode),
            Self::TargetEpoch(value) => value.map(|e| encode_epoch(e.epoch, e.timestamp_ms)),
            Self::Target(_, value) => value.as_ref().map(encode_target),
            Self::Current(_, value) => value.as_ref().map(encode_current),
            Self::Pattern(_, value) => value.as_ref().map(encode_matched),
        };
        let key = self.key(group);
        Record { key, value }
    }

    fn key(&self, group: &str) -> Bytes {
        let (kind, name) = match self {
            Self::Epoch(_) => (EPOCH_KEY, None),
            Self::Member(id, _) => (MEMBER_KEY, Some(&**id)),
            Self::TargetEpoch(_) => (TARGET_EPOCH_KEY, None),
            Self::Target(id, _) => (TARGET_KEY, Some(&**id)),
            Self::Current(id, _) => (CURRENT_KEY, Some(&**id)),
            Self::Pattern(text, _) => (PATTERN_KEY, Some(&**text)),
        };
        key(kind, group, name)
    }

    /// `key` is read up to the end of the group id, and `kind` is a [consumer key](is_consumer_key).
    pub(super) fn decode(
        kind: i16,
        key: &mut Reader<'_>,
        value: Option<&[u8]>,
    ) -> Result<ConsumerChange, ReplayError> {
        let name = match kind {
            EPOCH_KEY | TARGET_EPOCH_KEY => String::new(),
            _ => key.string("member id or regex")?,
        };
        key.end()?;
        let mut input = value.map(open_value).transpose()?;
        let input = input.as_mut();
        Ok(match kind {
            EPOCH_KEY => {
                let epoch = input.map(decode_epoch).transpose()?;
                Self::Epoch(epoch.map(|(epoch, topics_hash)| GroupEpoch { epoch, topics_hash }))
            }
            TARGET_EPOCH_KEY => {
                let epoch = input.map(decode_epoch).transpose()?;
                Self::TargetEpoch(epoch.map(|(epoch, timestamp_ms)| TargetEpoch {
                    epoch,
                    timestamp_ms,
                }))
            }
            MEMBER_KEY => Self::Member(name.into(), input.map(decode_member).transpose()?),
            TARGET_KEY => Self::Target(name.into(), input.map(decode_target).transpose()?),
            CURRENT_KEY => Self::Current(name.into(), input.map(decode_current).transpose()?),
            _ => Self::Pattern(name, input.map(decode_matched).transpose()?),
        })
    }
}

pub(super) fn key(kind: i16, group: &str, name: Option<&str>) -> Bytes {
    let mut out = BytesMut::new();
    out.put_i16(kind);
    for text in [Some(group), name].into_iter().flatten() {
        put_string(&mut out, text);
    }
    out.freeze()
}

/// Reads the version of a value.
pub(super) fn open_value(value: &[u8]) -> Result<Reader<'_>, ReplayError> {
    let mut input = Reader::new(value);
    match ("consumer group", input.i16("value version")?) {
        (_, 0) => Ok(input),
        (kind, version) => Err(ReplayError::UnknownVersion { kind, version }),
    }
}

/// `fields` writes the value's fields, and returns its tagged field if it has one.
pub(super) fn value(fields: impl FnOnce(&mut BytesMut) -> Option<BytesMut>) -> Bytes {
    let mut out = BytesMut::new();
    out.put_i16(0);
    let tagged = fields(&mut out);
    put_tagged_field(&mut out, tagged.as_deref());
    out.freeze()
}

pub(super) fn encode_epoch(epoch: i32, tagged: i64) -> Bytes {
    value(|out| {
        out.put_i32(epoch);
        (tagged != 0).then(|| BytesMut::from(&tagged.to_be_bytes()[..]))
    })
}

pub(super) fn decode_epoch(input: &mut Reader<'_>) -> Result<(i32, i64), ReplayError> {
    let epoch = input.i32("epoch")?;
    let tagged = input.tagged_field(|field| field.i64("hash or timestamp"))?;
    Ok((epoch, tagged.unwrap_or(0)))
}

pub(super) fn put_topics(out: &mut BytesMut, topics: &BTreeSet<String>) {
    put_compact_array(out, topics, |out, name| put_compact_string(out, Some(name)));
}

pub(super) fn read_topics(input: &mut Reader<'_>) -> Result<BTreeSet<String>, ReplayError> {
    input.compact_array("topics", |input| input.compact_string("topic"))
}

impl Subscription {
    pub(crate) fn encode(&self) -> Bytes {
        value(|out| {
            put_compact_string(out, self.instance_id.as_deref());
            put_compact_string(out, self.rack_id.as_deref());
            put_compact_string(out, Some(&self.client_id));
            put_compact_string(out, Some(&self.client_host));
            put_topics(out, &self.topics);
            put_compact_string(out, Some(&self.pattern));
            out.put_i32(self.rebalance_timeout_ms);
            put_compact_string(out, self.assignor.as_deref());
            self.classic.as_ref().map(encode_classic)
        })
    }
}

fn decode_member(input: &mut Reader<'_>) -> Result<Box<Subscription>, ReplayError> {
    Ok(Box::new(Subscription {
        instance_id: input.nullable_compact_string("instance id")?,
        rack_id: input.nullable_compact_string("rack")?,
        client_id: input.compact_string("client id")?,
        client_host: input.compact_string("client host")?,
        topics: read_topics(input)?,
        pattern: input.nullable_compact_string("regex")?.unwrap_or_default(),
        rebalance_timeout_ms: input.i32("rebalance timeout")?,
        assignor: input.nullable_compact_string("assignor")?,
        classic: input.tagged_field(decode_classic)?.flatten(),
    }))
}

fn encode_classic(classic: &Classic) -> BytesMut {
    let mut out = BytesMut::new();
    // The struct is not null.
    out.put_u8(1);
    out.put_i32(classic.session_timeout_ms);
    put_compact_array(&mut out, &classic.protocols, |out, protocol| {
        put_compact_string(out, Some(&protocol.name));
        put_compact_bytes(out, &protocol.metadata);
        put_tagged_field(out, None);
    });
    put_tagged_field(&mut out, None);
    out
}

fn decode_classic(input: &mut Reader<'_>) -> Result<Option<Classic>, ReplayError> {
    if input.uvarint("classic member")? == 0 {
        return Ok(None);
    }
    let session_timeout_ms = input.i32("session timeout")?;
    let protocols: Vec<_> = input.compact_array("protocols", |input| {
        let name = input.compact_string("protocol")?;
        let metadata = input.compact_bytes("protocol metadata")?;
        input.skip_tagged_fields()?;
        Ok(Protocol { name, metadata })
    })?;
    if protocols.is_empty() {
        return Err(ReplayError::BadLength("protocols"));
    }
    Ok(Some(Classic {
        session_timeout_ms,
        protocols,
    }))
}

fn put_indexes(out: &mut BytesMut, numbers: &[i32]) {
    put_compact_array(out, numbers, |out, number| out.put_i32(*number));
}

fn read_indexes(input: &mut Reader<'_>) -> Result<Vec<i32>, ReplayError> {
    input.compact_array("partitions", |input| input.i32("partition"))
}

pub(super) fn put_assignment<'a>(
    out: &mut BytesMut,
    partitions: impl IntoIterator<Item = &'a Partition>,
) {
    put_compact_array(out, by_topic(partitions), |out, (id, indexes)| {
        out.put_slice(id.as_bytes());
        put_indexes(out, &indexes);
        put_tagged_field(out, None);
    });
}

fn encode_target(target: &Assignment) -> Bytes {
    value(|out| {
        put_assignment(out, target);
        None
    })
}

fn decode_target(input: &mut Reader<'_>) -> Result<Assignment, ReplayError> {
    let target = read_partitions(input, 0)?.into_keys().collect();
    input.skip_tagged_fields()?;
    Ok(target)
}

/// Each topic has its partitions' assignment epochs in tag 0.
fn put_partitions(out: &mut BytesMut, partitions: &Epochs) {
    put_compact_array(out, by_topic(partitions.keys()), |out, (id, indexes)| {
        out.put_slice(id.as_bytes());
        put_indexes(out, &indexes);
        let epochs: Vec<_> = indexes.iter().map(|i| partitions[&(id, *i)]).collect();
        let mut tagged = BytesMut::new();
        put_indexes(&mut tagged, &epochs);
        put_tagged_field(out, Some(&tagged));
    });
}

/// Records of Kafka before 4.3 have no assignment epochs.
pub(super) fn read_partitions(
    input: &mut Reader<'_>,
    default_epoch: i32,
) -> Result<Epochs, ReplayError> {
    let mut partitions = Epochs::new();
    input.compact_array::<(), ()>("topics", |input| {
        let id = Uuid::from_bytes(input.array("topic id")?);
        let indexes = read_indexes(input)?;
        let epochs = input.tagged_field(read_indexes)?.unwrap_or_default();
        let epochs = epochs.into_iter().chain(std::iter::repeat(default_epoch));
        partitions.extend(indexes.into_iter().map(|index| (id, index)).zip(epochs));
        Ok(())
    })?;
    Ok(partitions)
}

fn encode_current(current: &Current) -> Bytes {
    value(|out| {
        out.put_i32(current.epoch);
        out.put_i32(current.previous_epoch);
        out.put_u8(current.progress as u8);
        put_partitions(out, &current.assigned);
        put_partitions(out, &current.revoking);
        None
    })
}

fn decode_current(input: &mut Reader<'_>) -> Result<Current, ReplayError> {
    let epoch = input.i32("member epoch")?;
    let current = Current {
        epoch,
        previous_epoch: input.i32("previous member epoch")?,
        progress: match input.array("member state")? {
            [0] => Progress::Stable,
            [2] => Progress::Waiting,
            // In an unknown state, the member keeps its partitions until it reports them.
            _ => Progress::Revoking,
        },
        assigned: read_partitions(input, epoch.max(0))?,
        revoking: read_partitions(input, epoch.max(0))?,
    };
    input.skip_tagged_fields()?;
    Ok(current)
}

fn encode_matched(matched: &Matched) -> Bytes {
    value(|out| {
        put_topics(out, &matched.topics);
        out.put_i64(matched.catalog_version);
        out.put_i64(matched.timestamp_ms);
        None
    })
}

fn decode_matched(input: &mut Reader<'_>) -> Result<Matched, ReplayError> {
    let matched = Matched {
        topics: read_topics(input)?,
        catalog_version: input.i64("metadata version")?,
        timestamp_ms: input.i64("timestamp")?,
    };
    input.skip_tagged_fields()?;
    Ok(matched)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::records::{Change, decode};

    /// One record of each type, with the value that Kafka 4.3's message classes write for it.
    fn samples() -> Vec<(ConsumerChange, &'static str)> {
        let id = Uuid::from_u128(9);
        let topics = BTreeSet::from(["t".to_owned()]);
        let member = Subscription {
            instance_id: Some("i".into()),
            rack_id: None,
            client_id: "c".into(),
            client_host: "/h".into(),
            topics: topics.clone(),
            pattern: "t.*".into(),
            rebalance_timeout_ms: 300,
            assignor: Some("range".into()),
            classic: Some(Classic {
                session_timeout_ms: 45,
                protocols: vec![Protocol {
                    name: "p".into(),
                    metadata: Bytes::from_static(&[1, 2]),
                }],
            }),
        };
        let current = Current {
            epoch: 5,
            previous_epoch: 4,
            progress: Progress::Revoking,
            assigned: [((id, 0), 3), ((id, 1), 5)].into(),
            revoking: [((id, 2), 2)].into(),
        };
        let matched = Matched {
            topics,
            catalog_version: 6,
            timestamp_ms: 7,
        };
        let (epoch, topics_hash, timestamp_ms) = (5, 77, 0);
        let target = [(id, 0), (id, 1)].into();
        vec![
            (
                ConsumerChange::Epoch(Some(GroupEpoch { epoch, topics_hash })),
                "0003000167 000000000005010008000000000000004d",
            ),
            (
                ConsumerChange::Member("m".into(), Some(Box::new(member))),
                "000500016700016d 00000269000263032f6802027404742e2a0000012c0672616e676501000d010000002d0202700301020000",
            ),
            (
                ConsumerChange::TargetEpoch(Some(TargetEpoch {
                    epoch,
                    timestamp_ms,
                })),
                "0006000167 00000000000500",
            ),
            (
                ConsumerChange::Target("m".into(), Some(target)),
                "000700016700016d 000002000000000000000000000000000000090300000000000000010000",
            ),
            (
                ConsumerChange::Current("m".into(), Some(current)),
                "000800016700016d 0000000000050000000401020000000000000000000000000000000903000000000000000101000903000000030000000502000000000000000000000000000000090200000002010005020000000200",
            ),
            (
                ConsumerChange::Pattern("t.*".into(), Some(matched)),
                "00100001670003742e2a 00000202740000000000000006000000000000000700",
            ),
        ]
    }

    #[test]
    fn records_have_kafkas_bytes_and_round_trip() {
        for (change, expected) in samples() {
            let Record { key, value } = change.record("g");
            let value = value.unwrap();
            assert_eq!(format!("{key:x} {value:x}"), expected);
            assert!((0..value.len()).all(|cut| decode(&key, Some(&value[..cut])).is_err()));
            let group = "g".into();
            assert_eq!(
                decode(&key, Some(&value)),
                Ok(Change::Consumer {
                    group,
                    change,
                    is_share: false
                })
            );
        }
    }

    proptest! {
        #[test]
        fn what_decodes_can_be_applied_and_written_again(
            damage in prop::collection::vec((any::<usize>(), any::<u8>()), 0..3),
            noise in prop::collection::vec(0u8..4, 0..100),
        ) {
            let mut state = ConsumerGroup::default();
            for (sample, _) in samples() {
                let Record { key, value } = sample.record("g");
                let mut damaged = value.unwrap().to_vec();
                for (at, byte) in &damage {
                    let at = at % damaged.len();
                    damaged[at] = *byte;
                }
                for value in [damaged, [&[0, 0], &noise[..]].concat()] {
                    if let Ok(Change::Consumer { group, change, .. }) = decode(&key, Some(&value)) {
                        let again = decode(&key, change.record("g").value.as_deref());
                        state.apply(change.clone());
                        prop_assert_eq!(again, Ok(Change::Consumer { group, change, is_share: false }));
                    }
                }
            }
            for tombstone in state.tombstones("g") {
                if let Ok(Change::Consumer { change, .. }) = decode(&tombstone.key, None) {
                    state.apply(change);
                }
            }
            prop_assert!(state.is_void());
            prop_assert_eq!(state.weight(), ConsumerGroup::default().weight());
        }
    }
}
