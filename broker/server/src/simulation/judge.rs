//! Looks inside the nodes: while they run, and when all is well again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::fetch_response::PartitionData;
use ottla_log::batch_span;
use ottla_node::partitions::topics::Replica;
use ottla_proto::ids::{GroupId, NodeId, PartitionId};
use ottla_proto::metadata::Image;
use ottla_raft::Partition;
use ottla_tests::history::{Event, Read};
use ottla_tests::reader::decode;
use ottla_wire::batch;
use tokio::time::Instant;

use super::clients::{PARTITIONS, TOPIC, TRANSACTIONAL_TOPIC};
use super::journal::Journal;
use super::process::Process;
use super::world::World;

const LOOK_MS: u64 = 10;
const READ_BYTES: usize = 1 << 20;

/// High watermarks as they were last seen, each of one life of a replica.
struct Marks<Life>(BTreeMap<(NodeId, PartitionId), (Arc<Life>, i64)>);

impl<Life> Marks<Life> {
    /// watermark-back: it never goes back while the replica is there. One of another life begins anew.
    fn see(&mut self, journal: &Journal, place: (NodeId, PartitionId), life: Arc<Life>, mark: i64) {
        let before = self.0.insert(place, (life.clone(), mark));
        let is_back = |(of, old): &(_, i64)| Arc::ptr_eq(of, &life) && *old > mark;
        if let Some((_, before)) = before.filter(is_back) {
            let (node, id) = place;
            let text = format!("{id} on {node}: {mark} after {before}");
            journal.violation("WatermarkBack", text);
        }
    }
}

/// Watches for ever: who leads, and high watermarks.
pub async fn watch(world: Arc<World>) {
    let mut marks: Marks<Partition> = Marks(BTreeMap::new());
    let mut stopped = BTreeSet::new();
    loop {
        for (node, process) in world.running() {
            for id in process.groups.diverged().borrow().iter() {
                if stopped.insert((node, *id)) {
                    world
                        .journal
                        .violation("Stopped", format!("{id} on {node}"));
                }
            }
            let mut groups = process.groups.all();
            groups.sort_by_key(|group| group.id);
            for group in groups {
                if let Some(epoch) = group.leader_epoch() {
                    world.journal.leads(group.id, epoch, node);
                }
                for id in group.partition_ids() {
                    let partition = group.partition(id);
                    let mark = partition.bounds().high_watermark;
                    marks.see(&world.journal, (node, id), partition, mark);
                }
            }
        }
        tokio::time::sleep(Duration::from_millis(LOOK_MS)).await;
    }
}

/// Waits until every node serves, has the same metadata, and every replica has all records of its partition.
/// Says what is not so in time.
pub async fn settle(world: &Arc<World>, until: Instant) -> Result<(), String> {
    loop {
        let unsettled = match unsettled(world) {
            None => return Ok(()),
            Some(why) => why,
        };
        if Instant::now() >= until {
            return Err(unsettled);
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

fn unsettled(world: &Arc<World>) -> Option<String> {
    let mut images = Vec::new();
    for (node, process) in world.running() {
        if let Some(why) = process.failed() {
            return Some(format!("{node} did not start: {why}"));
        }
        let Some(services) = process.services() else {
            return Some(format!("{node} has not started"));
        };
        images.push((node, services.metadata.current()));
    }
    for (node, image) in &images {
        if image != &images[0].1 {
            let (one, other) = (images[0].1.applied_offset(), image.applied_offset());
            let first = images[0].0;
            return Some(format!("metadata: {first} is at {one}, {node} at {other}"));
        }
        if let Some(moving) = image.groups().find(|group| group.is_moving()) {
            return Some(format!("{} is moving", moving.id));
        }
        if let Some(moving) = image.moves().next() {
            return Some(format!("a partition is moving: {moving:?}"));
        }
    }
    for index in 0..PARTITIONS {
        let ends: BTreeSet<i64> = replicas(world, TOPIC, index)
            .into_iter()
            .map(|(_, replica)| replica.partition.bounds().high_watermark)
            .collect();
        if ends.len() != 1 {
            return Some(format!("the ends of {index} are {ends:?}"));
        }
        if replicas(world, TOPIC, index).len() < members(&images[0].1, index) {
            return Some(format!("partition {index} has lost replicas"));
        }
    }
    None
}

fn members(image: &Image, index: i32) -> usize {
    let partition = image.topic(TOPIC).map(|t| t.partitions[index as usize]);
    let group = partition.and_then(|partition| image.group(partition.group));
    group.map_or(0, |group| group.members.len())
}

/// Those of the group's members. A broker that leaves may still name what it has just deleted.
pub fn replicas(world: &World, topic: &str, index: i32) -> Vec<(NodeId, Replica)> {
    let replica = |(node, process): (NodeId, Arc<Process>)| {
        let services = process.services()?;
        let topic = services.topics.by_name(topic).ok()?;
        let replica = topic.replica(index).ok()?.clone();
        let image = services.metadata.current();
        let group = image.group(replica.group.id)?;
        group.members.contains(&node).then_some((node, replica))
    };
    world.running().into_iter().filter_map(replica).collect()
}

/// The highest of its replicas'.
pub fn high_watermark(world: &World, index: i32) -> i64 {
    let replicas = replicas(world, TOPIC, index).into_iter();
    let marks = replicas.map(|(_, replica)| replica.partition.bounds().high_watermark);
    marks.max().unwrap_or(0)
}

/// Tells the journal all that each replica has, for the checker to compare.
pub async fn read_replicas(world: &World) {
    for index in 0..PARTITIONS {
        for (node, replica) in replicas(world, TOPIC, index) {
            let end = replica.partition.bounds().high_watermark;
            let (mut parts, mut next) = (BTreeMap::new(), 0);
            while next < end
                && let Ok(segments) = replica.read_cold(next, end, READ_BYTES).await
                && let Ok(batches) = batch::split(segments.concat().into())
                && let Some((_, last)) = batches.last().and_then(|last| batch_span(last))
            {
                parts.insert(
                    std::mem::replace(&mut next, last + 1),
                    Bytes::from(batches.concat()),
                );
            }
            let read = |next| parts.get(&next).cloned().unwrap_or_default();
            read_replica(&world.journal, node, index, end, read);
        }
    }
}

/// unreadable: a replica has all that it says, up to its high watermark.
fn read_replica(
    journal: &Journal,
    node: NodeId,
    index: i32,
    end: i64,
    read: impl Fn(i64) -> Bytes,
) {
    let now = journal.now();
    let mut all = Read {
        reader: node as u32,
        partition: index,
        asked_at: now,
        answered_at: now,
        fetch_offset: 0,
        high_watermark: end,
        records: Vec::new(),
    };
    loop {
        let next = all.records.last().map_or(0, |seen| seen.offset + 1);
        if next >= end {
            break;
        }
        let data = PartitionData::default()
            .with_partition_index(index)
            .with_high_watermark(end)
            .with_records(Some(read(next)));
        match decode(node as u32, data, (now, now), next) {
            Ok(read) if !read.records.is_empty() => all.records.extend(read.records),
            other => {
                let text = format!("partition {index} on {node} at {next}: {other:?}");
                journal.violation("Unreadable", text);
                break;
            }
        }
    }
    journal.add(Event::Complete(all));
}

/// A replica's high watermark, last stable offset and aborted transactions.
type Index = (i64, i64, Vec<(i64, i64)>);

pub async fn compare_indexes(world: &World) {
    for partition in 0..ottla_tests::workload::PARTITIONS {
        let mut indexes = Vec::new();
        for (node, replica) in replicas(world, TRANSACTIONAL_TOPIC, partition) {
            let end = replica.partition.bounds().high_watermark;
            let stable = replica.last_stable_offset();
            indexes.push((node, (end, stable, aborted_before(&replica, end).await)));
        }
        compare(&world.journal, partition, &indexes);
    }
}

/// Asks for a few offsets at a time, as fetches do. One lookup of a whole remote log would exceed the wait for a read.
async fn aborted_before(replica: &Replica, end: i64) -> Vec<(i64, i64)> {
    const OFFSETS: i64 = 16;
    let mut all = Vec::new();
    for from in (0..end).step_by(OFFSETS as usize) {
        let found = replica.aborted_transactions(from, end.min(from + OFFSETS));
        let mut found = found.await.expect("memory can be read");
        // A transaction can span several ranges.
        found.retain(|aborted| !all.contains(aborted));
        all.extend(found);
    }
    all
}

/// indexes-differ: replicas with the same high watermark agree on open and aborted transactions.
fn compare(journal: &Journal, partition: i32, indexes: &[(NodeId, Index)]) {
    let differs = |one: &Index| {
        indexes
            .iter()
            .any(|(_, other)| one.0 == other.0 && one != other)
    };
    if indexes.iter().any(|(_, index)| differs(index)) {
        journal.violation(
            "IndexesDiffer",
            format!("partition {partition}: {indexes:?}"),
        );
    }
}

/// lost-topic: what the controller said is there, every node's metadata has.
pub fn find_topics(world: &World, made: &BTreeSet<String>) {
    for (node, process) in world.running() {
        if let Some(services) = process.services() {
            let image = services.metadata.current();
            let is_there = |name: &str| image.topic(name).is_some();
            find(&world.journal, node, made, is_there);
        }
    }
}

fn find(journal: &Journal, node: NodeId, made: &BTreeSet<String>, is_there: impl Fn(&str) -> bool) {
    for name in made.iter().filter(|name| !is_there(name)) {
        let text = format!("{name} is not in the metadata of {node}");
        journal.violation("LostTopic", text);
    }
}

/// Groups and their leaders, for who wonders why nothing settles.
pub fn describe(world: &World) -> String {
    let mut lines = String::new();
    for (node, process) in world.running() {
        let mut groups = process.groups.all();
        groups.sort_by_key(|group| group.id);
        for group in groups {
            let GroupId(id) = group.id;
            let (epoch, members) = (group.leader_epoch(), group.members());
            let leader = group.leader();
            lines += &format!("  node {node} group {id}: {epoch:?} {leader:x?} {members:x?}\n");
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use ottla_tests::history;

    use super::*;
    use crate::simulation::journal::rules;

    #[test]
    fn a_watermark_that_goes_back_is_found() {
        let found = rules(|journal| {
            let mut marks = Marks(BTreeMap::new());
            let place = (1, PartitionId(7));
            let (one, next) = (Arc::new(1), Arc::new(2));
            for (life, mark) in [(&one, 5), (&one, 5), (&next, 3), (&next, 4), (&next, 2)] {
                marks.see(journal, place, life.clone(), mark);
            }
        });
        assert_eq!(found, ["WatermarkBack"]);
    }

    #[test]
    fn a_replica_that_lacks_what_it_says_is_found() {
        let read = |end, read: fn(i64) -> Bytes| {
            rules(|journal| {
                let batch = history::Sent {
                    producer: 1,
                    partition: 0,
                    first: 0,
                    count: 1,
                };
                journal.add(Event::Send { batch, at: 0 });
                read_replica(journal, 1, 0, end, read);
            })
        };
        let whole = |_: i64| history::batch(0, 0, 20);
        assert_eq!(read(1, whole), [] as [&str; 0]);
        assert_eq!(read(1, |_| Bytes::from_static(b"garbage")), ["Unreadable"]);
        let half = |next: i64| match next {
            0 => history::batch(0, 0, 20),
            _ => Bytes::new(),
        };
        assert_eq!(read(2, half), ["Unreadable"]);
    }

    #[test]
    fn replicas_with_different_indexes_are_found() {
        let with = |other| rules(|j| compare(j, 0, &[(1, (5, 5, vec![(7, 0)])), (2, other)]));
        assert_eq!(with((5, 5, vec![(7, 0)])), [] as [&str; 0]);
        assert_eq!(with((1, 0, vec![])), [] as [&str; 0]);
        assert_eq!(with((5, 5, vec![])), ["IndexesDiffer"]);
        assert_eq!(with((5, 3, vec![(7, 0)])), ["IndexesDiffer"]);
    }

    #[test]
    fn a_topic_that_is_gone_is_found() {
        let made = BTreeSet::from(["a".to_owned(), "b".to_owned()]);
        assert_eq!(rules(|j| find(j, 1, &made, |_| true)), [] as [&str; 0]);
        assert_eq!(
            rules(|j| find(j, 1, &made, |name| name != "b")),
            ["LostTopic"]
        );
    }
}
