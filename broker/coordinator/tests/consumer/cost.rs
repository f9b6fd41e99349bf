//! The work of a heartbeat in a group that subscribes to many topics.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use ottla_coordinator::*;
use uuid::Uuid;

use super::bench::{SESSION_MS, beat, join, names};

/// Topics with one partition each, whose names are their ids.
struct Numbered {
    topics: u128,
    lookups: Arc<AtomicUsize>,
}

impl Catalog for Numbered {
    fn version(&self) -> i64 {
        0
    }

    fn topic(&self, name: &str) -> Option<TopicInfo> {
        self.lookups.fetch_add(1, Ordering::Relaxed);
        let id = Uuid::from_u128(name.parse().ok()?);
        Some(TopicInfo { id, partitions: 1 })
    }

    fn topic_name(&self, id: Uuid) -> Option<String> {
        self.lookups.fetch_add(1, Ordering::Relaxed);
        Some(id.as_u128().to_string())
    }

    fn topics_matching(&self, matches: &dyn Fn(&str) -> bool) -> BTreeSet<String> {
        let all = (1..=self.topics).map(|id| id.to_string());
        all.filter(|name| matches(name)).collect()
    }

    fn timing(&self, _: &str, _: bool) -> Timing {
        Timing {
            session_timeout_ms: SESSION_MS,
            heartbeat_interval_ms: 5_000,
            assignment_interval_ms: 0,
        }
    }
}

fn heartbeat(shard: &mut Shard, request: ConsumerHeartbeat) -> Heartbeated {
    let mut decision = shard.handle(Now::default(), 0, Command::ConsumerHeartbeat(request));
    match decision.replies.pop() {
        Some((_, Response::ConsumerHeartbeat(reply))) => reply,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_waiting_member_looks_up_only_the_topics_of_its_own_partitions() {
    let lookups = Arc::new(AtomicUsize::new(0));
    let catalog = Numbered {
        topics: 200,
        lookups: lookups.clone(),
    };
    let mut shard = Shard::new(GroupConfig::uncapped()).with_catalog(Box::new(catalog));
    let mut epoch = 0;
    for id in 0..10 {
        let request = ConsumerHeartbeat {
            topics: Some(names(&[])),
            pattern: Some(".*".into()),
            ..join(&id.to_string())
        };
        epoch = heartbeat(&mut shard, request).member_epoch;
    }
    lookups.store(0, Ordering::Relaxed);
    let reply = heartbeat(&mut shard, beat("9", epoch));
    assert_eq!(reply.assignment, None, "the member waits");
    assert_eq!(lookups.load(Ordering::Relaxed), 20);
}

/// Forty members match 500 topics, and each also names the topics that `named` gives. One leaves while the shard has no
/// memory to spare. Returns the refusals of the next heartbeat, and whether it has reached a new assignment.
fn leave_without_memory(named: fn(usize) -> BTreeSet<String>) -> (Vec<Refusal>, bool) {
    let catalog = Numbered {
        topics: 500,
        lookups: Arc::default(),
    };
    let mut shard = Shard::new(GroupConfig::uncapped()).with_catalog(Box::new(catalog));
    let mut epoch = 0;
    for id in 0..40 {
        let request = ConsumerHeartbeat {
            topics: Some(named(id)),
            pattern: Some(".*".into()),
            ..join(&id.to_string())
        };
        epoch = heartbeat(&mut shard, request).member_epoch;
    }
    shard.may_pin(0);
    heartbeat(&mut shard, beat("1", -1));
    let request = Command::ConsumerHeartbeat(beat("39", epoch));
    let decision = shard.handle(Now::default(), 0, request);
    let (_, Response::ConsumerHeartbeat(reply)) = &decision.replies[0] else {
        panic!("{:?}", decision.replies);
    };
    let is_reassigned = reply.member_epoch > epoch;
    (decision.refusals, is_reassigned)
}

#[test]
fn an_assignment_needs_memory_only_for_distinct_subscriptions() {
    assert_eq!(leave_without_memory(|_| names(&[])), (vec![], true));
    let group_id = "g".to_owned();
    assert_eq!(
        leave_without_memory(|id| names(&[&id.to_string()])),
        (vec![Refusal::Memory { group_id }], false)
    );
}
