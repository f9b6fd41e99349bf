//! A member of a group with the consumer protocol (KIP-848). It joins, revokes partitions late, leaves and falls silent.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use kafka_protocol::messages::{ApiKey, ConsumerGroupHeartbeatRequest};
use tokio::sync::watch;
use uuid::Uuid;

use super::session::{Session, Target, Transport};
use super::{PARTITIONS, Plan};
use crate::client::{code, text};
use crate::history::{Event, Nanos};

pub(super) const HEARTBEAT: i16 = 1;
const LEAVE_EPOCH: i32 = -1;

pub struct Member<T> {
    session: Session<T>,
    plan: Plan,
    /// Part of the member id. It changes whenever the membership ends.
    incarnation: u32,
    epoch: i32,
    topic_id: Uuid,
    assigned: BTreeSet<i32>,
    /// When each partition arrived, and when the last successful heartbeat with it was sent.
    owned: BTreeMap<i32, (Nanos, Nanos)>,
    /// What the coordinator knows to be owned. `None` makes the next heartbeat a full one.
    reported: Option<Vec<i32>>,
}

impl<T: Transport> Member<T> {
    pub fn new(session: Session<T>, plan: &Plan) -> Member<T> {
        Member {
            session,
            plan: plan.clone(),
            incarnation: 0,
            epoch: 0,
            topic_id: Uuid::nil(),
            assigned: BTreeSet::new(),
            owned: BTreeMap::new(),
            reported: None,
        }
    }

    pub async fn run(mut self, stop: watch::Receiver<bool>) {
        let pause_ms = self.plan.pause_ms;
        while !*stop.borrow() {
            self.heartbeat().await;
            match self.session.random.below(40) {
                0 => self.leave().await,
                1 => self.session.pause(0, 120 * pause_ms).await,
                _ => self.session.pause(2 * pause_ms, 6 * pause_ms).await,
            }
            if self.session.random.one_in(3) {
                self.revoke();
            }
        }
        self.leave().await;
    }

    /// Joins, and returns once it owns every partition. The other members must be gone or have fallen silent.
    pub async fn take_over(mut self) {
        while self.owned.len() < PARTITIONS as usize {
            self.heartbeat().await;
            self.session.pause(50, 200).await;
            self.revoke();
        }
        self.leave().await;
    }

    fn group(&self) -> String {
        format!("{}-members", self.plan.topic)
    }

    fn id(&self) -> String {
        format!("member-{}-{}", self.session.name, self.incarnation)
    }

    fn request(&self, epoch: i32) -> ConsumerGroupHeartbeatRequest {
        ConsumerGroupHeartbeatRequest::default()
            .with_group_id(text(&self.group()).into())
            .with_member_id(text(&self.id()))
            .with_member_epoch(epoch)
    }

    async fn heartbeat(&mut self) {
        let owned: Vec<i32> = self.owned.keys().copied().collect();
        let partitions = TopicPartitions::default()
            .with_topic_id(self.topic_id)
            .with_partitions(owned.clone());
        let partitions = Vec::from_iter((!owned.is_empty()).then_some(partitions));
        let full = self
            .request(self.epoch)
            .with_rebalance_timeout_ms(self.plan.timeout_ms)
            .with_subscribed_topic_names(Some(vec![text(&self.plan.topic).into()]))
            .with_topic_partitions(Some(partitions.clone()));
        let target = Target::Group(self.group());
        let sent_at = self.session.transport.now();
        // As real clients do, it omits unchanged fields, and sends all of them after an error.
        let mut response = None;
        if let Some(reported) = &self.reported {
            let changed = (*reported != owned).then_some(partitions);
            let request = self.request(self.epoch).with_topic_partitions(changed);
            response = self.session.call_once(&target, HEARTBEAT, &request).await;
        }
        let (code, response) = match response.filter(|response| response.error_code == 0) {
            Some(response) => (0, response),
            None => self.session.call(&target, HEARTBEAT, &full).await,
        };
        if code != 0 {
            return self.end_membership(code);
        }
        (self.epoch, self.reported) = (response.member_epoch, Some(owned));
        for (_, confirmed_at) in self.owned.values_mut() {
            *confirmed_at = sent_at;
        }
        if let Some(assignment) = response.assignment {
            self.assigned.clear();
            for topic in assignment.topic_partitions {
                self.topic_id = topic.topic_id;
                self.assigned.extend(topic.partitions);
            }
            let now = self.session.transport.now();
            for partition in &self.assigned {
                self.owned.entry(*partition).or_insert((now, sent_at));
            }
        }
    }

    /// Gives up the partitions that are no longer assigned.
    fn revoke(&mut self) {
        for (partition, (received_at, confirmed_at)) in std::mem::take(&mut self.owned) {
            if self.assigned.contains(&partition) {
                self.owned.insert(partition, (received_at, confirmed_at));
                continue;
            }
            self.session.transport.record(Event::Held {
                group: self.group(),
                member: self.id(),
                partition,
                received_at,
                confirmed_at,
            });
        }
    }

    async fn leave(&mut self) {
        let (target, request) = (Target::Group(self.group()), self.request(LEAVE_EPOCH));
        let (code, _) = self.session.call(&target, HEARTBEAT, &request).await;
        self.end_membership(code);
    }

    fn end_membership(&mut self, code: i16) {
        let is_expected = matches!(
            code,
            0 | code::UNKNOWN_MEMBER_ID | code::FENCED_MEMBER_EPOCH | code::GROUP_ID_NOT_FOUND
        );
        if !is_expected {
            self.session
                .unexpected(ApiKey::ConsumerGroupHeartbeat, code);
        }
        self.assigned.clear();
        self.revoke();
        (self.epoch, self.reported) = (0, None);
        // A fenced member rejoins under its id. Otherwise the old one would keep its partitions until it expires.
        if code != code::FENCED_MEMBER_EPOCH {
            self.incarnation += 1;
        }
    }
}
