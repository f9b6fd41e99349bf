//! A shard with topics, a clock and a log, and requests for its group `g`.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use bytes::{Buf, BufMut, Bytes};
use ottla_coordinator::*;
use uuid::Uuid;

use crate::paged::Paged;

pub const SESSION_MS: i32 = 45_000;
pub const REBALANCE_MS: i32 = 20_000;

#[derive(Default)]
pub struct Cluster {
    version: i64,
    pub topics: BTreeMap<String, TopicInfo>,
    pub assignment_interval_ms: i32,
}

struct Shared(Arc<Mutex<Cluster>>);

impl Catalog for Shared {
    fn version(&self) -> i64 {
        self.0.lock().unwrap().version
    }

    fn topic(&self, name: &str) -> Option<TopicInfo> {
        self.0.lock().unwrap().topics.get(name).copied()
    }

    fn topic_name(&self, id: Uuid) -> Option<String> {
        let cluster = self.0.lock().unwrap();
        let found = cluster.topics.iter().find(|(_, topic)| topic.id == id);
        found.map(|(name, _)| name.clone())
    }

    fn topics_matching(&self, matches: &dyn Fn(&str) -> bool) -> BTreeSet<String> {
        let cluster = self.0.lock().unwrap();
        cluster
            .topics
            .keys()
            .filter(|name| matches(name))
            .cloned()
            .collect()
    }

    fn timing(&self, _: &str, _: bool) -> Timing {
        Timing {
            session_timeout_ms: SESSION_MS,
            heartbeat_interval_ms: 5_000,
            assignment_interval_ms: self.0.lock().unwrap().assignment_interval_ms,
        }
    }
}

pub struct Bench {
    pub paged: Paged,
    pub cluster: Arc<Mutex<Cluster>>,
    pub log: Vec<Record>,
    pub replies: HashMap<Token, Response>,
    pub events: Vec<Event>,
    pub refusals: Vec<Refusal>,
    config: GroupConfig,
    now: Now,
    token: Token,
    ids: Arc<AtomicU64>,
}

impl Bench {
    /// Has the topic `a` with four partitions.
    pub fn new() -> Bench {
        Bench::with(|_| ())
    }

    pub fn with(configure: impl FnOnce(&mut GroupConfig)) -> Bench {
        let mut config = GroupConfig::uncapped();
        config.initial_rebalance_delay_ms = 0;
        configure(&mut config);
        let mut bench = Bench {
            paged: Paged::new(Shard::new(config.clone())),
            cluster: Arc::default(),
            log: Vec::new(),
            replies: HashMap::new(),
            events: Vec::new(),
            refusals: Vec::new(),
            config,
            now: Now {
                steady_ms: 0,
                wall_ms: 1_000_000,
            },
            token: 0,
            ids: Arc::default(),
        };
        bench.reload();
        bench.set_topic("a", 4);
        bench
    }

    /// Creates or grows a topic. 0 partitions delete it.
    pub fn set_topic(&mut self, name: &str, partitions: i32) {
        let mut cluster = self.cluster.lock().unwrap();
        cluster.version += 1;
        let id = Uuid::from_u128(cluster.version as u128);
        let topic = cluster.topics.entry(name.into());
        let topic = topic.or_insert(TopicInfo { id, partitions });
        topic.partitions = topic.partitions.max(partitions);
        if partitions == 0 {
            cluster.topics.remove(name);
        }
    }

    pub fn partitions(&self, topic: &str, indexes: impl IntoIterator<Item = i32>) -> Assignment {
        let id = self.cluster.lock().unwrap().topics[topic].id;
        indexes.into_iter().map(|index| (id, index)).collect()
    }

    /// Replaces the shard with one loaded from the log, and checks that it has the same state.
    pub fn reload(&mut self) {
        let mut paged = self.load();
        assert_eq!(state(&mut paged), state(&mut self.paged));
        self.paged = paged;
    }

    /// Loads the log with a text replaced by another of the same length.
    pub fn reload_replacing(&mut self, old: &str, new: &str) {
        for record in &mut self.log {
            for bytes in record.value.iter_mut().chain([&mut record.key]) {
                if let Some(at) = bytes.windows(old.len()).position(|w| w == old.as_bytes()) {
                    let parts = [&bytes[..at], new.as_bytes(), &bytes[at + old.len()..]];
                    *bytes = parts.concat().into();
                }
            }
        }
        self.paged = self.load();
    }

    fn load(&self) -> Paged {
        let ids = self.ids.clone();
        let next = move || Uuid::from_u128(ids.fetch_add(1, Ordering::Relaxed).into());
        let shard = Shard::with_ids(self.config.clone(), Box::new(next));
        let mut paged = Paged::new(shard.with_catalog(Box::new(Shared(self.cluster.clone()))));
        for record in &self.log {
            paged.replay(self.now, None, record);
        }
        paged.shard.loaded(self.now);
        paged
    }

    /// Among the first `end` records, keeps the last of each key unless it is a tombstone.
    pub fn compact(&mut self, end: usize) {
        let tail = self.log.split_off(end);
        let mut seen = BTreeSet::new();
        self.log.reverse();
        self.log
            .retain(|r| seen.insert(r.key.clone()) && r.value.is_some());
        self.log.reverse();
        self.log.extend(tail);
    }

    fn take(&mut self, decision: Decision) {
        if decision.producer.is_none() {
            self.log.extend(decision.records);
        }
        self.events.extend(decision.events);
        self.refusals.extend(decision.refusals);
        for (token, reply) in decision.replies {
            assert_eq!(self.replies.insert(token, reply), None);
        }
    }

    pub fn advance(&mut self, by_ms: i32) {
        self.now.steady_ms += i64::from(by_ms);
        self.now.wall_ms += i64::from(by_ms);
        while let Some(decision) = self.paged.tick(self.now) {
            self.take(decision);
        }
    }

    pub fn send(&mut self, command: Command) -> Token {
        self.token += 1;
        let before = self.log.len();
        let decision = self.paged.handle(self.now, self.token, command);
        self.take(decision);
        if let Some(Response::Rejected(_)) = self.replies.get(&self.token) {
            assert_eq!(self.log.len(), before, "a rejected request writes nothing");
        }
        self.advance(0);
        self.token
    }

    pub fn ask(&mut self, command: Command) -> Response {
        let token = self.send(command);
        self.replies.remove(&token).expect("an immediate reply")
    }

    pub fn heartbeat(&mut self, request: ConsumerHeartbeat) -> Result<Heartbeated, Cause> {
        let token = self.send(Command::ConsumerHeartbeat(request));
        self.heartbeated(token).expect("an immediate reply")
    }

    /// `None` while the reply is held.
    pub fn heartbeated(&mut self, token: Token) -> Option<Result<Heartbeated, Cause>> {
        Some(match self.replies.remove(&token)? {
            Response::ConsumerHeartbeat(reply) => Ok(reply),
            Response::Rejected(rejected) => Err(rejected.cause),
            other => panic!("{other:?}"),
        })
    }

    /// The epoch and the partition indexes of a successful heartbeat.
    pub fn told(&mut self, request: ConsumerHeartbeat) -> (i32, Option<Vec<i32>>) {
        let reply = self.heartbeat(request).unwrap();
        let indexes = |all: Assignment| all.into_iter().map(|(_, index)| index).collect();
        (reply.member_epoch, reply.assignment.map(indexes))
    }

    /// A heartbeat that reports these partitions of topic `a`.
    pub fn owning(&mut self, id: &str, epoch: i32, indexes: &[i32]) -> (i32, Option<Vec<i32>>) {
        let owned = Some(self.partitions("a", indexes.iter().copied()));
        self.told(ConsumerHeartbeat {
            owned,
            ..beat(id, epoch)
        })
    }

    pub fn describe(&mut self) -> Result<DescribedConsumerGroup, Cause> {
        match self.ask(Command::DescribeConsumerGroup("g".into())) {
            Response::DescribeConsumerGroup(group) => Ok(group),
            Response::Rejected(rejected) => Err(rejected.cause),
            other => panic!("{other:?}"),
        }
    }

    pub fn listed(&mut self) -> Option<(GroupType, GroupState)> {
        match self.ask(Command::ListGroups { states: Vec::new() }) {
            Response::ListGroups(groups) => groups.first().map(|g| (g.group_type, g.state)),
            other => panic!("{other:?}"),
        }
    }

    /// A `ConsumerProtocolSubscription` of version 1.
    pub fn subscription(&self, topics: &BTreeSet<String>, owned: &Assignment) -> Bytes {
        let mut out = vec![0, 1];
        out.put_i32(topics.len() as i32);
        topics.iter().for_each(|topic| put_string(&mut out, topic));
        out.put_i32(-1);
        self.put_partitions(&mut out, owned);
        out.into()
    }

    /// A `ConsumerProtocolAssignment` of version 1.
    pub fn assignment(&self, partitions: &Assignment) -> Bytes {
        let mut out = vec![0, 1];
        self.put_partitions(&mut out, partitions);
        out.put_i32(-1);
        out.into()
    }

    fn put_partitions(&self, out: &mut Vec<u8>, partitions: &Assignment) {
        let catalog = Shared(self.cluster.clone());
        let named = |(id, indexes)| Some((catalog.topic_name(id)?, indexes));
        let topics: Vec<(_, Vec<i32>)> =
            by_topic(partitions).into_iter().filter_map(named).collect();
        out.put_i32(topics.len() as i32);
        for (name, indexes) in topics {
            put_string(out, &name);
            out.put_i32(indexes.len() as i32);
            indexes.into_iter().for_each(|index| out.put_i32(index));
        }
    }

    pub fn read_assignment(&self, mut bytes: Bytes) -> Assignment {
        let mut partitions = Assignment::new();
        if bytes.try_get_i16().is_ok() {
            for _ in 0..bytes.get_i32() {
                let length = bytes.get_i16() as usize;
                let name = String::from_utf8(bytes.split_to(length).to_vec()).unwrap();
                let topic = self.cluster.lock().unwrap().topics.get(&name).copied();
                let indexes: Vec<_> = (0..bytes.get_i32()).map(|_| bytes.get_i32()).collect();
                partitions.extend(
                    indexes
                        .into_iter()
                        .filter_map(|index| Some((topic?.id, index))),
                );
            }
        }
        partitions
    }
}

fn put_string(out: &mut Vec<u8>, text: &str) {
    out.put_i16(text.len() as i16);
    out.put_slice(text.as_bytes());
}

fn state(paged: &mut Paged) -> (Vec<Record>, ConsumerStates) {
    let row = paged.rows.get(&b"g"[..]).map(|row| &row[..]);
    let describe = Command::DescribeConsumerGroup("g".into());
    for key in paged.shard.missing_for_command(&describe) {
        paged.shard.restore(&key, row).unwrap();
    }
    let state = (paged.shard.snapshot(), paged.shard.usage().consumer_states);
    paged.shard.release();
    state
}

pub fn names(topics: &[&str]) -> BTreeSet<String> {
    topics.iter().map(|name| name.to_string()).collect()
}

pub fn beat(member_id: &str, member_epoch: i32) -> ConsumerHeartbeat {
    ConsumerHeartbeat {
        group_id: "g".into(),
        member_id: member_id.into(),
        member_epoch,
        requires_member_id: true,
        ..ConsumerHeartbeat::default()
    }
}

/// Subscribes to topic `a`.
pub fn join(member_id: &str) -> ConsumerHeartbeat {
    ConsumerHeartbeat {
        rebalance_timeout_ms: Some(REBALANCE_MS),
        topics: Some(names(&["a"])),
        owned: Some(Assignment::new()),
        ..beat(member_id, 0)
    }
}

pub fn classic_join(member_id: &str, instance_id: Option<&str>, metadata: Bytes) -> JoinGroup {
    let name = "range".into();
    JoinGroup {
        group_id: "g".into(),
        member_id: member_id.into(),
        group_instance_id: instance_id.map(Into::into),
        protocol_type: "consumer".into(),
        protocols: vec![Protocol { name, metadata }],
        session_timeout_ms: SESSION_MS,
        rebalance_timeout_ms: REBALANCE_MS,
        client_id: "c".into(),
        client_host: "/h".into(),
        requires_known_member_id: false,
        supports_skip_assignment: false,
        reason: None,
    }
}

pub fn classic_sync(
    member_id: &str,
    generation_id: i32,
    assignments: Vec<(String, Bytes)>,
) -> Command {
    Command::SyncGroup(SyncGroup {
        group_id: "g".into(),
        generation_id,
        member_id: member_id.into(),
        group_instance_id: None,
        protocol_type: Some("consumer".into()),
        protocol_name: Some("range".into()),
        assignments,
    })
}

pub fn classic_beat(member_id: &str, generation_id: i32) -> Command {
    Command::Heartbeat(Heartbeat {
        group_id: "g".into(),
        generation_id,
        member_id: member_id.into(),
        group_instance_id: None,
    })
}

pub fn classic_leave(member_id: &str, instance_id: Option<&str>) -> Command {
    Command::LeaveGroup(LeaveGroup {
        group_id: "g".into(),
        members: vec![LeavingMember {
            member_id: member_id.into(),
            group_instance_id: instance_id.map(Into::into),
            reason: None,
        }],
    })
}
