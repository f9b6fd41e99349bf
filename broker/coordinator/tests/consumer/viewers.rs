//! Regular expressions of members with different permissions.

use std::sync::Arc;

use ottla_coordinator::*;

use super::bench::{Bench, beat, join, names};

/// A member that subscribes to `b.*` and may describe only some topics.
struct Member {
    id: &'static str,
    epoch: i32,
    sees: &'static [&'static str],
    owned: Assignment,
}

impl Member {
    fn new(id: &'static str, sees: &'static [&'static str]) -> Member {
        Member {
            id,
            epoch: 0,
            sees,
            owned: Assignment::new(),
        }
    }

    fn beat(&mut self, bench: &mut Bench) {
        let sees = self.sees;
        let viewer = Viewer {
            id: self.id.to_owned(),
            may_describe: Arc::new(move |topic: &str| sees.contains(&topic)),
        };
        let request = ConsumerHeartbeat {
            member_epoch: self.epoch,
            topics: Some(names(&[])),
            pattern: Some("b.*".into()),
            owned: Some(self.owned.clone()),
            viewer: Some(viewer),
            ..join(self.id)
        };
        let reply = bench.heartbeat(request).unwrap();
        (self.epoch, self.owned) = (reply.member_epoch, reply.assignment.unwrap());
        let cluster = bench.cluster.lock().unwrap();
        for (name, topic) in &cluster.topics {
            let owns = self.owned.iter().any(|(id, _)| *id == topic.id);
            assert!(
                !owns || sees.contains(&name.as_str()),
                "{} has {name}",
                self.id
            );
        }
    }
}

/// The topics that the group is to read.
fn targets(bench: &mut Bench) -> Vec<String> {
    let members = bench.describe().unwrap().members.into_iter();
    let mut topics: Vec<_> = members.flat_map(|m| m.target).map(|t| t.name).collect();
    topics.sort();
    topics.dedup();
    topics
}

fn bench() -> Bench {
    let mut bench = Bench::new();
    bench.set_topic("b1", 2);
    bench.set_topic("b2", 2);
    bench
}

#[test]
fn a_pattern_matches_what_all_its_members_may_describe() {
    let mut bench = bench();
    let (mut x, mut y) = (Member::new("x", &["b1", "b2"]), Member::new("y", &["b1"]));
    x.beat(&mut bench);
    assert_eq!(targets(&mut bench), ["b1", "b2"]);
    y.beat(&mut bench);
    assert_eq!(targets(&mut bench), ["b1"]);

    let epoch = bench.describe().unwrap().group_epoch;
    for i in 0..3 {
        bench.set_topic(&format!("b-hidden-{i}"), 1);
        x.beat(&mut bench);
        y.beat(&mut bench);
    }
    assert_eq!(bench.describe().unwrap().group_epoch, epoch);

    bench.heartbeat(beat("y", LEAVE_EPOCH)).unwrap();
    x.beat(&mut bench);
    assert_eq!(targets(&mut bench), ["b1", "b2"]);
}

#[test]
fn after_a_failover_a_pattern_grows_only_once_all_members_are_known() {
    let mut bench = bench();
    let all = &["b1", "b2", "b3"];
    let (mut x, mut y) = (Member::new("x", all), Member::new("y", all));
    x.beat(&mut bench);
    y.beat(&mut bench);
    bench.reload();
    bench.set_topic("b3", 2);
    x.beat(&mut bench);
    assert_eq!(targets(&mut bench), ["b1", "b2"]);
    y.beat(&mut bench);
    assert_eq!(targets(&mut bench), *all);

    // Permissions that were revoked during a failover.
    bench.reload();
    y.sees = &["b3"];
    x.beat(&mut bench);
    y.beat(&mut bench);
    assert_eq!(targets(&mut bench), ["b3"]);
}
