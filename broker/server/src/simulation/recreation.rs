//! A topic that is deleted and created again throughout a history, while clients write to it on every broker.
//!
//! | rule | meaning |
//! | --- | --- |
//! | DeletedAck | a record that is sent after its topic's deletion is not acknowledged, unless a majority of the partition's replicas lacks the deletion (decision 59) |

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::{join, join_all};
use kafka_protocol::messages::DeleteTopicsRequest;
use ottla_proto::ids::NodeId;
use ottla_proto::metadata::Image;
use ottla_tests::batch::{Batch, Record};
use ottla_tests::client::{PRODUCE, code, produce_request};
use tokio::time::Instant;
use uuid::Uuid;

use super::clients::{self, Client};
use super::world::{BEGAN_MS, World};

pub const RECREATED: &str = "recreated";
const PARTITIONS: i32 = 2;
const DELETE_TOPICS: i16 = 5;
const PATIENCE: Duration = Duration::from_secs(30);

/// Returns the error code.
pub async fn delete(client: &mut Client, broker: NodeId, name: &str) -> Option<i16> {
    let request = DeleteTopicsRequest::default()
        .with_topic_names(vec![clients::topic(name)])
        .with_timeout_ms(PATIENCE.as_millis() as i32);
    let response = client.ask_patiently(broker, DELETE_TOPICS, &request, PATIENCE);
    Some(response.await?.responses[0].error_code)
}

/// Produces one record on this broker, as a client with outdated metadata does. Returns it if it was acknowledged.
pub async fn write(client: &mut Client, node: NodeId, partition: i32) -> Option<String> {
    let value = format!("<{node} at {}>", client.world.journal.now());
    let records = Batch::plain(vec![Record::of(value.clone(), BEGAN_MS)]).encode();
    let request = produce_request(RECREATED, partition, -1, records);
    let response = client.ask(node, PRODUCE, &request).await?;
    (response.responses[0].partition_responses[0].error_code == 0).then_some(value)
}

pub async fn run(world: Arc<World>, until: Instant) {
    let deleted = Mutex::default();
    let writers = world
        .nodes()
        .map(|node| keep_writing(&world, node, &deleted, until));
    join(keep_recreating(&world, &deleted, until), join_all(writers)).await;
}

fn image(world: &World, node: NodeId) -> Option<Arc<Image>> {
    Some(world.process(node)?.services()?.metadata.current())
}

fn topic_id(image: &Image) -> Option<Uuid> {
    Some(image.topic(RECREATED)?.id)
}

async fn keep_recreating(world: &Arc<World>, deleted: &Mutex<BTreeSet<Uuid>>, until: Instant) {
    let mut client = Client::new(world, 103);
    while clients::create_topic(&mut client, RECREATED, PARTITIONS, until).await {
        client.pause(300, 1500).await;
        // Each of these was created before the request, so none outlives a successful one.
        let images = world.nodes().filter_map(|node| image(world, node));
        let ids = Vec::from_iter(images.filter_map(|image| topic_id(&image)));
        let broker = client.any_broker();
        let error = delete(&mut client, broker, RECREATED).await;
        let journal = &world.journal;
        journal.note(format_args!("delete {RECREATED}: {error:?}"));
        if matches!(error, Some(0 | code::UNKNOWN_TOPIC_OR_PARTITION)) {
            deleted.lock().expect("no holder panics").extend(ids);
            journal.count(|counts| counts.deletions += 1);
        }
    }
}

/// The nodes that do not know that this topic was deleted.
fn unaware(world: &World, id: Uuid, known: &Image) -> BTreeSet<NodeId> {
    let is_aware = |image: Arc<Image>| {
        image.applied_offset() > known.applied_offset() && topic_id(&image) != Some(id)
    };
    let nodes = world.nodes();
    BTreeSet::from_iter(nodes.filter(|node| !image(world, *node).is_some_and(is_aware)))
}

async fn keep_writing(
    world: &Arc<World>,
    node: NodeId,
    deleted: &Mutex<BTreeSet<Uuid>>,
    until: Instant,
) {
    let mut client = Client::new(world, 141 + node);
    while Instant::now() < until {
        client.pause(50, 250).await;
        let partition = client.random.below(PARTITIONS as u64) as i32;
        let is_deleted = |id: &Uuid| deleted.lock().expect("no holder panics").contains(id);
        let stale = image(world, node).and_then(|image| {
            let id = topic_id(&image).filter(is_deleted)?;
            Some((id, unaware(world, id, &image), image))
        });
        if write(&mut client, node, partition).await.is_some()
            && let Some((id, mut nodes, known)) = stale
            && image(world, node).is_some_and(|now| topic_id(&now) == Some(id))
        {
            // A node that restarts can fall behind again.
            nodes.extend(unaware(world, id, &known));
            let group = known.partition(RECREATED, partition).map(|p| p.group);
            let group = group.and_then(|id| known.group(id)).expect("a group");
            let is_majority = |members: &[NodeId]| {
                2 * members.iter().filter(|id| nodes.contains(id)).count() > members.len()
            };
            if !is_majority(group.home()) && !is_majority(&group.members) {
                let text = format!("{node} for partition {partition}; only {nodes:?} are stale");
                world.journal.violation("DeletedAck", text);
            }
        }
    }
}
