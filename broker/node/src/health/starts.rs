//! Where a member has started in a partition in which its group has no committed offset.
//!
//! Brokers do not know a consumer's `auto.offset.reset`, and librdkafka commits nothing until it has read a record. So
//! leaders note each client's request for the start or the end of a partition, and the coordinator asks for that of the
//! member's client. Without an answer the member is assumed to be at the start of the log.
//!
//! A member that seeks to an offset of its own can also ask for the end. The records that it fetches give it away.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Mutex;

use ottla_coordinator::Partition;

/// About 1 MiB each. A note is needed for two checks, and again only if the coordinator moves.
const NOTES_PER_GENERATION: usize = 28_000;
/// About 300 KiB.
const FETCHED_MAX: usize = 14_000;
/// Below every offset.
const LOG_START: i64 = -1;

/// A hash of a client's id and address, the same on every node.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Client(pub u32);

impl Client {
    /// `host` is as in the description of a group.
    fn of(id: &str, host: &str) -> Client {
        let host = crc32c::crc32c(host.trim_start_matches('/').as_bytes());
        Client(crc32c::crc32c_append(host, id.as_bytes()))
    }
}

/// The member that a partition is assigned to.
#[derive(Clone, Copy)]
pub(super) struct Reader {
    /// A hash of the member id.
    member: u32,
    pub client: Client,
    pub start_offset: Option<i64>,
}

/// By partition index.
pub(super) type Readers = BTreeMap<i32, Reader>;

impl Reader {
    pub fn new(member_id: &str, client_id: &str, client_host: &str) -> Reader {
        Reader {
            member: crc32c::crc32c(member_id.as_bytes()),
            client: Client::of(client_id, client_host),
            start_offset: None,
        }
    }

    /// Keeps what the last check knew, and returns whether the leader should be asked. For a new member it is too early:
    /// the note could still be that of its predecessor.
    pub fn resume(&mut self, earlier: Option<&Reader>) -> bool {
        let earlier = earlier.filter(|earlier| earlier.member == self.member);
        self.start_offset = earlier.and_then(|earlier| earlier.start_offset);
        earlier.is_some() && self.start_offset.is_none()
    }
}

/// The partitions from which a connection has got records.
#[derive(Debug, Default)]
pub struct Fetched(Mutex<HashSet<Partition>>);

impl Fetched {
    /// Returns whether the partition is new. None is beyond the limit.
    pub fn insert(&self, partition: Partition) -> bool {
        let mut partitions = self.0.lock().expect("never poisoned");
        partitions.len() < FETCHED_MAX && partitions.insert(partition)
    }

    pub fn contains(&self, partition: Partition) -> bool {
        self.0.lock().expect("never poisoned").contains(&partition)
    }
}

/// The notes of a leader: the current generation and the one before.
#[derive(Default)]
pub struct Starts(Mutex<[HashMap<(Client, Partition), i64>; 2]>);

impl Starts {
    /// Notes that a client has asked for the end of a partition and got `end_offset`, or has asked for its start.
    pub fn note(
        &self,
        client_id: &str,
        address: IpAddr,
        partition: Partition,
        end_offset: Option<i64>,
    ) {
        let client = Client::of(client_id, &address.to_canonical().to_string());
        // A consumer that reads from the start also asks for the end, to compute its lag.
        let offset = match self.get(client, partition) {
            Some(LOG_START) => LOG_START,
            _ => end_offset.unwrap_or(LOG_START),
        };
        let mut generations = self.0.lock().expect("never poisoned");
        if generations[0].len() >= NOTES_PER_GENERATION {
            generations[1] = std::mem::take(&mut generations[0]);
        }
        generations[0].insert((client, partition), offset);
    }

    /// Notes that a client has fetched the records from `offset` on, so it has not started after them.
    pub fn note_fetch(&self, client_id: &str, address: IpAddr, partition: Partition, offset: i64) {
        let client = Client::of(client_id, &address.to_canonical().to_string());
        for notes in self.0.lock().expect("never poisoned").iter_mut() {
            if let Some(start) = notes.get_mut(&(client, partition)) {
                *start = offset.min(*start);
            }
        }
    }

    pub(super) fn get(&self, client: Client, partition: Partition) -> Option<i64> {
        let generations = self.0.lock().expect("never poisoned");
        let mut notes = generations.iter();
        notes.find_map(|notes| notes.get(&(client, partition)).copied())
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    const HOST: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    #[test]
    fn a_request_for_the_start_outweighs_one_for_the_end() {
        let (starts, partition) = (Starts::default(), (Uuid::nil(), 0));
        for (client, end) in [("a", Some(5)), ("a", Some(7)), ("b", None), ("b", Some(7))] {
            starts.note(client, HOST, partition, end);
        }
        let of = |id| starts.get(Client::of(id, "/127.0.0.1"), partition);
        assert_eq!(
            [of("a"), of("b"), of("c")],
            [Some(7), Some(LOG_START), None]
        );
    }

    #[test]
    fn only_the_newest_notes_are_kept() {
        let (starts, count) = (Starts::default(), 2 * NOTES_PER_GENERATION as i32 + 1);
        for index in 0..count {
            starts.note("a", HOST, (Uuid::nil(), index), Some(1));
        }
        let of = |index| starts.get(Client::of("a", "/127.0.0.1"), (Uuid::nil(), index));
        assert_eq!([of(0), of(count - 2)], [None, Some(1)]);
    }
}
