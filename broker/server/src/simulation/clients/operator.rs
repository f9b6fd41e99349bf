//! An operator: makes topics, moves replicas, asks for elections. What the controller said is done stays done.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::elect_leaders_request::TopicPartitions;
use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, BrokerId, CreateTopicsRequest, ElectLeadersRequest,
};
use ottla_node::coordinator::OFFSETS_TOPIC;
use ottla_proto::ids::NodeId;
use ottla_tests::client::code;
use tokio::time::Instant;

use super::{
    Client, PARTITIONS, SHARE_STATE_TOPIC, STATE_TOPIC, TOPIC, TRANSACTIONAL_TOPIC, topic,
};
use crate::simulation::bucket::TOPIC_CONFIGS;
use crate::simulation::world::World;

const CREATE_TOPICS: i16 = 7;
const ALTER_REASSIGNMENTS: i16 = 0;
const ELECT_LEADERS: i16 = 2;
/// Longer than a broker looks for the controller.
const PATIENCE: Duration = Duration::from_secs(12);

/// Asks for a topic until it is there, or `until`.
pub async fn create_topic(
    client: &mut Client,
    name: &str,
    partitions: i32,
    until: Instant,
) -> bool {
    while Instant::now() < until {
        let is_tiered =
            client.world.options.bucket.is_some() && [TOPIC, TRANSACTIONAL_TOPIC].contains(&name);
        let configs = TOPIC_CONFIGS
            .iter()
            .filter(|_| is_tiered)
            .map(|(key, value)| {
                CreatableTopicConfig::default()
                    .with_name((*key).into())
                    .with_value(Some((*value).into()))
            });
        let wanted = CreatableTopic::default()
            .with_configs(configs.collect())
            .with_name(topic(name))
            .with_num_partitions(partitions)
            .with_replication_factor(client.world.voters as i16);
        let request = CreateTopicsRequest::default()
            .with_topics(vec![wanted])
            .with_timeout_ms(10_000);
        let broker = client.any_broker();
        let asked = client.ask_patiently(broker, CREATE_TOPICS, &request, PATIENCE);
        let answer = asked
            .await
            .and_then(|answer| answer.topics.into_iter().next());
        let error = answer.map(|made| made.error_code);
        client
            .world
            .journal
            .note(format_args!("topic {name}: {error:?}"));
        if matches!(error, Some(0 | code::TOPIC_ALREADY_EXISTS)) {
            return true;
        }
        client.pause(100, 400).await;
    }
    false
}

pub struct Operator {
    client: Client,
    made: BTreeSet<String>,
}

impl Operator {
    pub fn new(world: &Arc<World>, id: NodeId) -> Operator {
        Operator {
            client: Client::new(world, id),
            made: BTreeSet::new(),
        }
    }

    /// Returns the topics that are there for sure.
    pub async fn run(mut self, until: Instant) -> BTreeSet<String> {
        for turn in 0.. {
            self.client.pause(300, 2000).await;
            if Instant::now() >= until {
                break;
            }
            let done = match self.client.random.below(4) {
                0 => self.create(format!("made-{turn}"), until).await,
                1 => self.elect().await,
                _ => self.reassign().await,
            };
            self.count(done);
        }
        self.made
    }

    fn count(&self, is_done: bool) {
        let journal = &self.client.world.journal;
        journal.count(|counts| counts.operations += u64::from(is_done));
    }

    /// Does nothing but moves partitions, which share their groups with those of another topic.
    pub async fn keep_moving(mut self, until: Instant) {
        create_topic(&mut self.client, "beside", PARTITIONS, until).await;
        while Instant::now() < until {
            let done = self.reassign().await;
            self.count(done);
            self.client.pause(100, 800).await;
        }
    }

    async fn create(&mut self, name: String, until: Instant) -> bool {
        let made = create_topic(&mut self.client, &name, 1, until).await;
        if made {
            self.made.insert(name);
        }
        made
    }

    fn any_partition(&mut self) -> i32 {
        self.client.random.below(PARTITIONS as u64) as i32
    }

    async fn elect(&mut self) -> bool {
        let partition = self.any_partition();
        let asked = TopicPartitions::default()
            .with_topic(topic(TOPIC))
            .with_partitions(vec![partition]);
        let request = ElectLeadersRequest::default()
            .with_topic_partitions(Some(vec![asked]))
            .with_timeout_ms(10_000);
        let broker = self.client.any_broker();
        let asked = self
            .client
            .ask_patiently(broker, ELECT_LEADERS, &request, PATIENCE);
        let error = asked.await.map(|answer| answer.error_code);
        let journal = &self.client.world.journal;
        journal.note(format_args!("elect the leader of {partition}: {error:?}"));
        error == Some(0)
    }

    /// Moves a partition, alone or with its group: to other replicas if there are any, else to another order. Now
    /// and then it is that of a coordinator, and now and then the move is cancelled.
    async fn reassign(&mut self) -> bool {
        let (name, partition) = match self.client.random.below(9) {
            0 | 1 => (OFFSETS_TOPIC, 0),
            2 => (STATE_TOPIC, 0),
            3 | 4 => (TRANSACTIONAL_TOPIC, self.any_partition()),
            5 => (SHARE_STATE_TOPIC, 0),
            _ => (TOPIC, self.any_partition()),
        };
        self.move_partition(name, partition).await
    }

    /// Mostly moves the partitions of [`TOPIC`], and creates no topic.
    pub async fn keep_moving_topic(mut self, until: Instant) {
        while Instant::now() < until {
            let partition = self.any_partition();
            let done = match self.client.random.one_in(3) {
                true => self.reassign().await,
                false => self.move_partition(TOPIC, partition).await,
            };
            self.count(done);
            self.client.pause(100, 800).await;
        }
    }

    async fn move_partition(&mut self, name: &str, partition: i32) -> bool {
        let world = &self.client.world;
        let (mut nodes, mut count): (Vec<NodeId>, _) = (world.nodes().collect(), world.voters);
        if world.fewest_replicas < count && self.client.random.one_in(2) {
            count = world.fewest_replicas;
        }
        let mut to = Vec::new();
        while to.len() < count as usize {
            let at = self.client.random.below(nodes.len() as u64);
            to.push(BrokerId(nodes.remove(at as usize)));
        }
        let done = self.alter(name, partition, Some(to)).await;
        if done && self.client.random.one_in(4) {
            self.client.pause(0, 200).await;
            self.alter(name, partition, None).await;
        }
        done
    }

    async fn alter(&mut self, name: &str, partition: i32, to: Option<Vec<BrokerId>>) -> bool {
        let moved = ReassignablePartition::default()
            .with_partition_index(partition)
            .with_replicas(to.clone());
        let moved = ReassignableTopic::default()
            .with_name(topic(name))
            .with_partitions(vec![moved]);
        let request = AlterPartitionReassignmentsRequest::default()
            .with_timeout_ms(10_000)
            .with_topics(vec![moved]);
        let broker = self.client.any_broker();
        let asked = self
            .client
            .ask_patiently(broker, ALTER_REASSIGNMENTS, &request, PATIENCE);
        let error = asked.await.map(|answer| {
            let topics = answer.responses.iter().flat_map(|t| &t.partitions);
            let of_partition = topics.map(|p| p.error_code).find(|code| *code != 0);
            of_partition.unwrap_or(answer.error_code)
        });
        let to: Vec<NodeId> = to.iter().flatten().map(|id| id.0).collect();
        let journal = &self.client.world.journal;
        journal.note(format_args!("move {name}-{partition} to {to:?}: {error:?}"));
        error == Some(0)
    }
}
