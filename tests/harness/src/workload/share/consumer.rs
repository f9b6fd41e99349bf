//! A member of the share group. It accepts, releases and rejects records, lets locks expire, leaves and vanishes.

use std::collections::BTreeMap;

use kafka_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use kafka_protocol::messages::{
    ApiKey, DescribeShareGroupOffsetsRequest, ShareGroupHeartbeatRequest,
};
use tokio::sync::watch;
use tokio::time::Instant;
use uuid::Uuid;

use super::requests::{ShareSession, VERSION, Verdicts};
use super::{SHARE_LOCK_MS, group_id};
use crate::client::{FetchAsk, code, text};
use crate::history::{Delivered, ShareEvent, Verdict};
use crate::random::Random;
use crate::workload::session::{Node, Session, Target, Transport};
use crate::workload::{PARTITIONS, Plan, READ_COMMITTED};

const LEAVE_EPOCH: i32 = -1;
const DESCRIBE_OFFSETS: i16 = 0;
/// Records at multiples of this offset are always released, so that they reach the delivery limit.
const POISON_INTERVAL: i64 = 41;
const MAX_FETCHES_PER_SESSION: u64 = 8;
const MAX_RECORDS: u64 = 40;
const DRAIN_RECORDS: i32 = 500;

pub struct Consumer<T> {
    client: Session<T>,
    plan: Plan,
    /// Part of the member id. It changes when the member leaves or vanishes.
    incarnation: u32,
    epoch: i32,
    /// `None` after an error, which makes the next heartbeat a full one.
    coordinator: Option<Node>,
    topic_id: Uuid,
    assigned: Vec<i32>,
}

fn judge(deliveries: Vec<Delivered>, mut verdict: impl FnMut(i64) -> Verdict) -> Vec<Verdicts> {
    let judge = |delivered: Delivered| {
        let offsets = delivered.records.iter().map(|(seen, _)| seen.offset);
        Verdicts {
            partition: delivered.partition,
            received_at: delivered.answered_at,
            offsets: offsets.map(|offset| (offset, verdict(offset))).collect(),
        }
    };
    deliveries.into_iter().map(judge).collect()
}

fn any_verdict(random: &mut Random, offset: i64) -> Verdict {
    match random.below(10) {
        _ if offset % POISON_INTERVAL == 0 => Verdict::Release,
        0 => Verdict::Release,
        1 => Verdict::Reject,
        _ => Verdict::Accept,
    }
}

impl<T: Transport> Consumer<T> {
    pub fn new(client: Session<T>, plan: &Plan) -> Consumer<T> {
        Consumer {
            client,
            plan: plan.clone(),
            incarnation: 0,
            epoch: 0,
            coordinator: None,
            topic_id: Uuid::nil(),
            assigned: Vec::new(),
        }
    }

    pub async fn run(mut self, stop: watch::Receiver<bool>) {
        let pause_ms = self.plan.pause_ms;
        while !*stop.borrow() {
            self.heartbeat().await;
            self.consume().await;
            match self.client.random.below(16) {
                0 => self.leave().await,
                1 => self.vanish(),
                _ => {}
            }
            self.client.pause(pause_ms, 6 * pause_ms).await;
        }
        self.leave().await;
    }

    /// One share session. It may end with records still locked.
    async fn consume(&mut self) -> Option<()> {
        let (pause_ms, mut random) = (self.plan.pause_ms, self.client.random.fork());
        let mut session = self.open().await?;
        let mut verdicts = Vec::new();
        for _ in 0..=random.below(MAX_FETCHES_PER_SESSION) {
            let max_records = 1 + random.below(MAX_RECORDS) as i32;
            let delivered = session.fetch(max_records, verdicts).await?;
            verdicts = judge(delivered, |offset| any_verdict(&mut random, offset));
            session.client.pause(0, 4 * pause_ms).await;
            match random.below(24) {
                _ if verdicts.is_empty() => {}
                0 => verdicts.clear(),
                // The verdicts race with the end of the lock.
                1 => {
                    let (from, to) = (SHARE_LOCK_MS * 8 / 10, SHARE_LOCK_MS * 12 / 10);
                    session.client.pause(from, to).await;
                }
                2..12 => session.acknowledge(std::mem::take(&mut verdicts)).await?,
                _ => {}
            }
        }
        match random.below(6) {
            0 => {}
            1 => session.close(Vec::new()).await,
            2 | 3 => session.close(verdicts).await,
            _ => session.acknowledge(verdicts).await?,
        }
        Some(())
    }

    /// Accepts records until the group has finished all of them, or until the deadline.
    pub async fn drain(mut self, deadline: Instant) {
        let (mut starts, mut ends) = (BTreeMap::new(), BTreeMap::new());
        loop {
            // EndTxn returns before its markers are written, so a partition can still grow.
            for partition in 0..PARTITIONS {
                let mut ask = FetchAsk::of(&self.plan.topic, partition, 0);
                ask.partition_max_bytes = 1;
                match self.client.fetch(ask, READ_COMMITTED).await {
                    (0, data) => ends.insert(partition, data.last_stable_offset),
                    (code, _) => return self.client.unexpected(ApiKey::Fetch, code),
                };
            }
            if starts == ends || Instant::now() >= deadline {
                break;
            }
            self.heartbeat().await;
            self.accept_all(deadline).await;
            starts = self.start_offsets().await.unwrap_or(starts);
            self.client.pause(10, 50).await;
        }
        for (partition, end_offset) in ends {
            self.client.record_share(ShareEvent::Drained {
                partition,
                start_offset: starts.get(&partition).copied().unwrap_or(-1),
                end_offset,
            });
        }
        self.leave().await;
    }

    async fn accept_all(&mut self, deadline: Instant) -> Option<()> {
        let mut session = self.open().await?;
        let mut verdicts = Vec::new();
        while Instant::now() < deadline {
            let delivered = session.fetch(DRAIN_RECORDS, verdicts).await?;
            verdicts = judge(delivered, |_| Verdict::Accept);
            if verdicts.is_empty() {
                break;
            }
        }
        session.close(verdicts).await;
        Some(())
    }

    async fn start_offsets(&mut self) -> Option<BTreeMap<i32, i64>> {
        let group = DescribeShareGroupOffsetsRequestGroup::default()
            .with_group_id(text(&group_id(&self.plan)).into())
            .with_topics(None);
        let request = DescribeShareGroupOffsetsRequest::default().with_groups(vec![group]);
        let node = self.coordinator.as_ref()?;
        let response = self.client.exchange(node, DESCRIBE_OFFSETS, &request);
        let topic = response.await?.groups.pop()?.topics.pop()?;
        let known = topic.partitions.iter().filter(|p| p.error_code == 0);
        Some(known.map(|p| (p.partition_index, p.start_offset)).collect())
    }

    /// Opens a session at the leader of an assigned partition, for all assigned partitions that it leads.
    async fn open(&mut self) -> Option<ShareSession<'_, T>> {
        let at = self.client.random.number() as usize;
        let chosen = self.assigned[at.checked_rem(self.assigned.len())?];
        let metadata = self.client.metadata(&self.plan.topic).await?;
        let leader = |index: i32| {
            let mut partitions = metadata.topics.iter().flat_map(|topic| &topic.partitions);
            Some(partitions.find(|p| p.partition_index == index)?.leader_id)
        };
        let mut brokers = metadata.brokers.iter();
        let broker = brokers.find(|broker| Some(broker.node_id) == leader(chosen))?;
        let assigned = self.assigned.iter().copied();
        let mut session = ShareSession {
            node: Node {
                id: broker.node_id.0,
                address: format!("{}:{}", broker.host, broker.port),
            },
            group_id: group_id(&self.plan),
            member_id: self.id(),
            topic_id: self.topic_id,
            partitions: assigned.filter(|p| leader(*p) == leader(chosen)).collect(),
            epoch: 0,
            client: &mut self.client,
        };
        // It asks for no records, so that attempts to reach a dead broker do not count as possible deliveries.
        session.fetch(0, Vec::new()).await?;
        Some(session)
    }

    fn id(&self) -> String {
        format!("member-{}-{}", self.client.name, self.incarnation)
    }

    /// One attempt. The member keeps its assignment while the coordinator is unavailable.
    async fn heartbeat(&mut self) -> Option<()> {
        let (group, known) = (group_id(&self.plan), self.coordinator.take());
        let is_full = self.epoch == 0 || (known.is_none() && self.epoch != LEAVE_EPOCH);
        let request = ShareGroupHeartbeatRequest::default()
            .with_group_id(text(&group).into())
            .with_member_id(text(&self.id()))
            .with_member_epoch(self.epoch)
            .with_subscribed_topic_names(is_full.then(|| vec![text(&self.plan.topic).into()]));
        let node = match known {
            Some(node) => node,
            None => self.client.find(&Target::Group(group)).await?,
        };
        let response = self.client.exchange(&node, VERSION, &request).await?;
        match response.error_code {
            0 => (self.epoch, self.coordinator) = (response.member_epoch, Some(node)),
            code::UNKNOWN_MEMBER_ID | code::FENCED_MEMBER_EPOCH | code::GROUP_ID_NOT_FOUND => {
                self.epoch = 0;
                self.assigned.clear();
            }
            code::NOT_COORDINATOR
            | code::COORDINATOR_NOT_AVAILABLE
            | code::COORDINATOR_LOAD_IN_PROGRESS => {}
            code => self.client.unexpected(ApiKey::ShareGroupHeartbeat, code),
        }
        let topics = response.assignment?.topic_partitions;
        self.assigned.clear();
        for topic in topics {
            self.topic_id = topic.topic_id;
            self.assigned.extend(topic.partitions);
        }
        Some(())
    }

    async fn leave(&mut self) {
        self.epoch = LEAVE_EPOCH;
        self.heartbeat().await;
        self.vanish();
    }

    /// Closes all connections, as a process that is killed does, and continues as a new member.
    fn vanish(&mut self) {
        self.client.transport = self.client.transport.clone();
        self.incarnation += 1;
        self.epoch = 0;
        self.assigned.clear();
    }
}
