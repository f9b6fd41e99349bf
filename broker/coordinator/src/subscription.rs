//! The subscriptions and assignments that classic consumers embed in JoinGroup and SyncGroup.
//!
//! | Message | Fields after the version, an i16 |
//! | --- | --- |
//! | `ConsumerProtocolSubscription` | topics, user data, owned partitions (v1+), generation (v2+), rack (v3+) |
//! | `ConsumerProtocolAssignment` | partitions, user data |

use std::collections::{BTreeSet, HashSet};

use bytes::{BufMut, Bytes, BytesMut};

use crate::records::Reader;
use crate::records::wire::put_string;
use crate::{AssignedTopic, ReplayError, TopicPartitions};

const NEWEST_VERSION: i16 = 3;

/// The protocol type of consumer groups; others (`connect`, `sr`) have metadata of their own.
pub(crate) const CONSUMER: &str = "consumer";

/// Adds the topics of one subscription to `topics`.
pub(crate) fn collect_topics(
    metadata: &[u8],
    topics: &mut HashSet<String>,
) -> Result<(), ReplayError> {
    let mut input = Reader::new(metadata);
    version(&mut input)?;
    topics.extend(topic_names(&mut input)?);
    Ok(())
}

pub(crate) struct ClassicSubscription {
    pub(crate) topics: BTreeSet<String>,
    pub(crate) owned: Vec<TopicPartitions>,
    pub(crate) rack_id: Option<String>,
}

impl ClassicSubscription {
    pub(crate) fn decode(metadata: &[u8]) -> Result<ClassicSubscription, ReplayError> {
        let input = &mut Reader::new(metadata);
        let version = version(input)?;
        let topics = topic_names(input)?;
        user_data(input)?;
        let owned = (version >= 1).then(|| partitions(input)).transpose()?;
        (version >= 2)
            .then(|| input.i32("generation"))
            .transpose()?;
        let rack_id = (version >= 3)
            .then(|| input.nullable_string("rack"))
            .transpose()?;
        Ok(ClassicSubscription {
            topics,
            owned: owned.unwrap_or_default(),
            rack_id: rack_id.flatten().filter(|rack| !rack.is_empty()),
        })
    }
}

pub(crate) struct ClassicAssignment {
    pub(crate) topics: Vec<TopicPartitions>,
    pub(crate) has_user_data: bool,
}

impl ClassicAssignment {
    pub(crate) fn decode(assignment: &[u8]) -> Result<ClassicAssignment, ReplayError> {
        let input = &mut Reader::new(assignment);
        version(input)?;
        Ok(ClassicAssignment {
            topics: partitions(input)?,
            has_user_data: !user_data(input)?.is_empty(),
        })
    }
}

/// The partitions of a classic consumer's assignment. None if it is malformed.
pub fn assigned_partitions(assignment: &[u8]) -> Vec<TopicPartitions> {
    ClassicAssignment::decode(assignment).map_or_else(|_| Vec::new(), |decoded| decoded.topics)
}

/// An assignment in the version of the member's subscription.
pub(crate) fn encode_assignment(subscription: &[u8], topics: &[AssignedTopic]) -> Bytes {
    let version = version(&mut Reader::new(subscription)).unwrap_or(0);
    let mut out = BytesMut::new();
    out.put_i16(version.min(NEWEST_VERSION));
    out.put_i32(topics.len() as i32);
    for topic in topics {
        put_string(&mut out, &topic.name);
        out.put_i32(topic.partitions.len() as i32);
        topic
            .partitions
            .iter()
            .for_each(|index| out.put_i32(*index));
    }
    out.put_i32(-1);
    out.freeze()
}

fn version(input: &mut Reader<'_>) -> Result<i16, ReplayError> {
    match input.i16("embedded version")? {
        version @ 0.. => Ok(version),
        version => Err(ReplayError::UnknownVersion {
            kind: "subscription or assignment",
            version,
        }),
    }
}

fn topic_names(input: &mut Reader<'_>) -> Result<BTreeSet<String>, ReplayError> {
    (0..input.length("topics")?)
        .map(|_| input.string("topic"))
        .collect()
}

fn user_data<'a>(input: &mut Reader<'a>) -> Result<&'a [u8], ReplayError> {
    let length = usize::try_from(input.i32("user data")?).unwrap_or(0);
    input.take(length, "user data")
}

fn partitions(input: &mut Reader<'_>) -> Result<Vec<TopicPartitions>, ReplayError> {
    let mut topics = Vec::new();
    for _ in 0..input.length("topics")? {
        let name = input.string("topic")?;
        let indexes = (0..input.length("partitions")?).map(|_| input.i32("partition"));
        let partitions = indexes.collect::<Result<_, _>>()?;
        topics.push(TopicPartitions { name, partitions });
    }
    Ok(topics)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(
            bytes in prop::collection::vec(prop_oneof![8 => Just(0), 2 => 0u8..4, 1 => any::<u8>()], 0..80),
        ) {
            let _ = (ClassicSubscription::decode(&bytes), ClassicAssignment::decode(&bytes));
            prop_assert!(ClassicAssignment::decode(&encode_assignment(&bytes, &[])).is_ok());
        }
    }

    #[test]
    fn reads_topics_and_refuses_nonsense() {
        let mut topics = HashSet::new();
        let v1 = b"\0\x01\0\0\0\x02\0\x01a\0\x02bc\xff\xff\xff\xff\0\0\0\0";
        collect_topics(v1, &mut topics).unwrap();
        assert_eq!(topics, HashSet::from(["a".to_owned(), "bc".to_owned()]));
        assert!(collect_topics(b"", &mut topics).is_err());
        assert!(collect_topics(b"\xff\xff\0\0\0\0", &mut topics).is_err());
        assert!(collect_topics(b"\0\0\x7f\xff\xff\xff\0\x01a", &mut topics).is_err());
    }
}
