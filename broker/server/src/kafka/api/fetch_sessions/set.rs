//! The partitions of a fetch, and what the client was last told about each.

use indexmap::IndexMap;
use kafka_protocol::messages::TopicName;
use kafka_protocol::messages::fetch_request::{FetchTopic, ForgottenTopic};
use ottla_wire::fetch;
use uuid::Uuid;

/// The memory of a partition and of a topic without its name, including their hash table slots.
const PARTITION_BYTES: usize = 96;
const TOPIC_BYTES: usize = 224;

/// A name up to Fetch v12, an id from v13. The name is a copy, so that a session keeps no request in memory.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(in crate::kafka::api) enum TopicKey {
    Name(Box<str>),
    Id(Uuid),
}

/// A partition's place in a [`FetchSet`], until partitions are removed from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::kafka::api) struct Position {
    pub topic: usize,
    partition: usize,
}

#[derive(Clone, Copy, Debug)]
pub(in crate::kafka::api) struct Wanted {
    pub offset: i64,
    pub leader_epoch: i32,
    max_bytes: i32,
    /// Partitions are read in ascending order of this.
    pub turn: u64,
    /// The [`offsets`] in the last response, or [`UNSENT`].
    sent: [i64; 3],
}

const UNSENT: [i64; 3] = [i64::MIN; 3];

fn offsets(partition: &fetch::Partition) -> [i64; 3] {
    [
        partition.high_watermark,
        partition.last_stable_offset,
        partition.log_start_offset,
    ]
}

impl Wanted {
    pub fn max_bytes(&self) -> usize {
        self.max_bytes.max(0) as usize
    }

    pub fn has_negative_limit(&self) -> bool {
        self.max_bytes < 0
    }

    /// False if the response can omit the partition because the client would learn nothing from it.
    pub fn must_send(&self, partition: &fetch::Partition) -> bool {
        self.sent != offsets(partition)
            || partition.error_code != 0
            || partition.preferred_read_replica >= 0
            || !partition.records.is_empty()
    }
}

/// What a session counts against the limits of the cache.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Size {
    pub partitions: usize,
    pub bytes: usize,
}

/// No topic in it is without partitions.
#[derive(Debug, Default)]
pub(in crate::kafka::api) struct FetchSet {
    topics: IndexMap<TopicKey, IndexMap<i32, Wanted>>,
    next_turn: u64,
}

impl FetchSet {
    pub fn is_empty(&self) -> bool {
        self.topics.is_empty()
    }

    pub fn topics(&self) -> impl Iterator<Item = &TopicKey> {
        self.topics.keys()
    }

    pub fn topic(&self, at: Position) -> &TopicKey {
        let topic = self.topics.get_index(at.topic);
        topic.expect("a position in this set").0
    }

    /// Each partition with its index in its topic.
    pub fn partitions(&self) -> impl Iterator<Item = (Position, i32, &Wanted)> {
        let topics = self.topics.values().enumerate();
        topics.flat_map(|(topic, partitions)| {
            let partitions = partitions.iter().enumerate();
            partitions.map(move |(partition, (index, wanted))| {
                (Position { topic, partition }, *index, wanted)
            })
        })
    }

    /// Adds or updates the `requested` partitions, then removes the `forgotten` ones. Returns whether any partition was
    /// added or removed.
    pub(super) fn update(
        &mut self,
        requested: Vec<FetchTopic>,
        forgotten: Vec<ForgottenTopic>,
        uses_topic_ids: bool,
    ) -> bool {
        let key = |name: &TopicName, id| match uses_topic_ids {
            true => TopicKey::Id(id),
            false => TopicKey::Name(name.as_str().into()),
        };
        let mut is_resized = false;
        for topic in requested.iter().filter(|t| !t.partitions.is_empty()) {
            let partitions = self.topics.entry(key(&topic.topic, topic.topic_id));
            let partitions =
                partitions.or_insert_with(|| IndexMap::with_capacity(topic.partitions.len()));
            for partition in &topic.partitions {
                let new = Wanted {
                    offset: partition.fetch_offset,
                    leader_epoch: partition.current_leader_epoch,
                    max_bytes: partition.partition_max_bytes,
                    turn: self.next_turn,
                    sent: UNSENT,
                };
                let wanted = partitions.entry(partition.partition).or_insert(new);
                is_resized |= wanted.turn == self.next_turn;
                (wanted.offset, wanted.leader_epoch) = (new.offset, new.leader_epoch);
                wanted.max_bytes = new.max_bytes;
                self.next_turn += 1;
            }
        }
        for topic in &forgotten {
            let key = key(&topic.topic, topic.topic_id);
            if let Some(partitions) = self.topics.get_mut(&key) {
                for index in &topic.partitions {
                    is_resized |= partitions.swap_remove(index).is_some();
                }
                if partitions.is_empty() {
                    self.topics.swap_remove(&key);
                }
            }
        }
        is_resized
    }

    /// Records the response for a partition, and returns whether it must be sent. With `rotate`, a partition that
    /// returns records is read last in the next fetch, so that it cannot starve the others.
    pub(super) fn record(
        &mut self,
        at: Position,
        partition: &fetch::Partition,
        rotate: bool,
    ) -> bool {
        let wanted = &mut self.topics[at.topic][at.partition];
        let must_send = wanted.must_send(partition);
        // After an error, the next response must show that it is over.
        wanted.sent = match partition.error_code {
            0 => offsets(partition),
            _ => UNSENT,
        };
        if rotate && !partition.records.is_empty() {
            wanted.turn = self.next_turn;
            self.next_turn += 1;
        }
        must_send
    }

    /// Releases spare capacity, and measures what is left.
    pub(super) fn shrink(&mut self) -> Size {
        self.topics.shrink_to_fit();
        let mut size = Size::default();
        for (key, partitions) in &mut self.topics {
            partitions.shrink_to_fit();
            size.partitions += partitions.len();
            size.bytes += TOPIC_BYTES + PARTITION_BYTES * partitions.len();
            if let TopicKey::Name(name) = key {
                size.bytes += name.len();
            }
        }
        size
    }
}
