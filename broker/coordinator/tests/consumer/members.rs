//! Joining, reconciling and leaving.

use ottla_coordinator::*;

use super::bench::{Bench, REBALANCE_MS, SESSION_MS, beat, join, names};
use super::clients::Client;

const UNKNOWN: Cause = Cause::Group(GroupError::UnknownMemberId);

fn of_instance(request: ConsumerHeartbeat) -> ConsumerHeartbeat {
    let instance_id = Some("i".into());
    ConsumerHeartbeat {
        instance_id,
        ..request
    }
}

fn matching(pattern: &str, request: ConsumerHeartbeat) -> ConsumerHeartbeat {
    let (pattern, topics) = (Some(pattern.into()), Some(names(&[])));
    ConsumerHeartbeat {
        pattern,
        topics,
        ..request
    }
}

/// In epoch 2, `x` has been told to revoke partitions 2 and 3, for which `y` waits in epoch 3.
pub fn revoking() -> Bench {
    let mut bench = Bench::new();
    assert_eq!(bench.told(join("x")), (2, Some(vec![0, 1, 2, 3])));
    assert_eq!(bench.told(join("y")), (3, Some(vec![])));
    assert_eq!(bench.told(beat("x", 2)), (2, Some(vec![0, 1])));
    bench
}

#[test]
fn a_partition_moves_only_after_it_is_revoked() {
    let mut bench = revoking();
    bench.reload();
    assert_eq!(bench.owning("x", 2, &[0, 1, 2]), (2, None));
    assert_eq!(bench.told(beat("x", 2)), (2, None));
    let waiting = bench.heartbeat(beat("y", 3)).unwrap();
    assert_eq!(
        (waiting.assignment, waiting.heartbeat_interval_ms),
        (None, 5_000)
    );
    assert_eq!(bench.describe().unwrap().state, GroupState::Reconciling);
    assert_eq!(bench.owning("x", 2, &[0, 1]), (3, None));
    assert_eq!(bench.told(beat("y", 3)), (3, Some(vec![2, 3])));
    assert_eq!(bench.describe().unwrap().state, GroupState::Stable);
    let records = bench.log.len();
    assert_eq!(
        bench.heartbeat(beat("y", 3)).unwrap().heartbeat_interval_ms,
        5_000
    );
    assert_eq!(bench.log.len(), records, "a stable group writes nothing");
}

#[test]
fn only_the_current_epoch_and_a_missed_response_are_accepted() {
    let mut bench = revoking();
    assert_eq!(bench.owning("x", 2, &[0, 1]), (3, None));
    assert_eq!(bench.owning("x", 2, &[0, 1]), (3, None));
    let owned = Some(bench.partitions("a", 0..3));
    let owns_more = ConsumerHeartbeat {
        owned,
        ..beat("x", 2)
    };
    for request in [beat("x", 1), beat("x", 2), beat("x", 4), owns_more] {
        assert_eq!(bench.heartbeat(request), Err(Cause::FencedMemberEpoch));
    }
    assert_eq!(bench.told(join("x")), (3, Some(vec![0, 1])));
    assert_eq!(bench.heartbeat(beat("z", 3)), Err(UNKNOWN));
    assert_eq!(bench.heartbeat(beat("z", LEAVE_EPOCH)), Err(UNKNOWN));
}

#[test]
fn invalid_requests_create_no_group() {
    let defects: [fn(&mut ConsumerHeartbeat); 11] = [
        |r| r.member_id = " ".into(),
        |r| r.group_id.clear(),
        |r| r.instance_id = Some(String::new()),
        |r| r.rack_id = Some(String::new()),
        |r| r.rebalance_timeout_ms = None,
        |r| r.owned = None,
        |r| r.topics = None,
        |r| r.member_epoch = STATIC_LEAVE_EPOCH,
        |r| r.member_epoch = -3,
        |r| r.member_id = "m".repeat(40_000),
        |r| r.topics = Some(names(&[&"t".repeat(40_000)])),
    ];
    let mut bench = Bench::new();
    for defect in defects {
        let mut request = join("x");
        defect(&mut request);
        assert_eq!(
            bench.heartbeat(request),
            Err(GroupError::InvalidRequest.into())
        );
    }
    let assignor = Some("sticky".into());
    let refused = bench.heartbeat(ConsumerHeartbeat {
        assignor,
        ..join("x")
    });
    assert_eq!(refused, Err(Cause::UnsupportedAssignor));
    for pattern in ["[", "(a{1000}){1000}"] {
        let refused = bench.heartbeat(matching(pattern, join("x")));
        assert_eq!(refused, Err(Cause::InvalidRegularExpression));
    }
    assert!(matches!(bench.refusals[..], [Refusal::PatternSize { .. }]));
    assert_eq!(
        bench.heartbeat(beat("x", 1)),
        Err(GroupError::GroupIdNotFound.into())
    );
    assert_eq!(bench.listed(), None);
}

#[test]
fn version_0_gets_its_member_id_from_the_coordinator() {
    let requires_member_id = false;
    let reply = Bench::new().heartbeat(ConsumerHeartbeat {
        requires_member_id,
        ..join("")
    });
    assert_eq!(reply.unwrap().member_id.len(), 36);
}

#[test]
fn members_that_miss_a_deadline_are_removed_also_after_a_reload() {
    let mut bench = revoking();
    bench.reload();
    bench.advance(REBALANCE_MS - 1);
    assert_eq!(bench.told(beat("x", 2)), (2, None));
    bench.advance(1);
    assert_eq!(bench.heartbeat(beat("x", 2)), Err(UNKNOWN));
    assert_eq!(bench.told(beat("y", 3)), (4, Some(vec![0, 1, 2, 3])));
    bench.advance(SESSION_MS - 1);
    assert_eq!(bench.describe().unwrap().state, GroupState::Stable);
    bench.advance(1);
    assert_eq!(bench.describe().unwrap().state, GroupState::Empty);
}

#[test]
fn a_static_member_keeps_its_partitions_and_its_place() {
    let mut bench = Bench::with(|config| config.consumer.max_size = 1);
    bench.told(of_instance(join("x")));
    assert_eq!(bench.told(of_instance(join("x"))).0, 2, "a retry");
    assert_eq!(
        bench.heartbeat(join("y")),
        Err(GroupError::GroupMaxSizeReached.into())
    );
    assert_eq!(
        bench.heartbeat(of_instance(join("y"))),
        Err(Cause::UnreleasedInstanceId)
    );
    assert_eq!(
        bench.told(of_instance(beat("x", STATIC_LEAVE_EPOCH))),
        (-2, None)
    );
    bench.reload();
    assert_eq!(
        bench.told(of_instance(join("y"))),
        (2, Some(vec![0, 1, 2, 3]))
    );
    let fenced = bench.heartbeat(of_instance(beat("x", LEAVE_EPOCH)));
    assert_eq!(fenced, Err(GroupError::FencedInstanceId.into()));
    bench.told(of_instance(beat("y", STATIC_LEAVE_EPOCH)));
    bench.advance(SESSION_MS);
    assert_eq!(bench.describe().unwrap().members, []);
}

#[test]
fn a_pattern_follows_topics_as_they_come_grow_and_go() {
    let mut bench = Bench::new();
    assert_eq!(bench.told(matching("b.*", join("x"))), (2, Some(vec![])));
    bench.set_topic("ab", 1);
    assert_eq!(bench.told(beat("x", 2)), (2, None));
    bench.set_topic("b1", 1);
    assert_eq!(bench.told(beat("x", 2)), (3, Some(vec![0])));
    bench.set_topic("b1", 2);
    bench.reload();
    assert_eq!(bench.told(beat("x", 3)), (4, Some(vec![0, 1])));
    bench.set_topic("b1", 0);
    assert_eq!(bench.told(beat("x", 4)), (4, Some(vec![])));
    assert_eq!(bench.owning("x", 4, &[]), (5, None));
    bench.told(matching("", beat("x", 5)));
    let snapshot = bench.paged.shard.snapshot();
    assert!(
        snapshot.iter().all(|record| record.key[1] != 16),
        "the pattern is deleted"
    );
}

#[test]
fn a_stored_pattern_that_only_earlier_releases_accept_still_follows_topics() {
    for (valid, stored) in [(r"b\d*?", r"b\d*+"), (r"\p{Latin}1", r"\p{Lower}1")] {
        let mut bench = Bench::new();
        let refused = bench.heartbeat(matching(stored, join("x")));
        assert_eq!(refused.err(), Some(Cause::InvalidRegularExpression));
        assert_eq!(bench.told(matching(valid, join("x"))), (2, Some(vec![])));
        bench.reload_replacing(valid, stored);
        bench.set_topic("ab1", 2);
        bench.set_topic("b1", 1);
        assert_eq!(bench.told(beat("x", 2)), (3, Some(vec![0])));
        assert!(bench.heartbeat(matching(stored, join("y"))).is_ok());
    }
}

#[test]
fn assignments_wait_for_their_interval_but_revocations_do_not() {
    let mut bench = Bench::new();
    bench.cluster.lock().unwrap().assignment_interval_ms = 1_000;
    bench.told(join("x"));
    let held = bench.send(Command::ConsumerHeartbeat(join("y")));
    let topics = Some(names(&[]));
    assert_eq!(
        bench.told(ConsumerHeartbeat {
            topics,
            ..beat("x", 2)
        }),
        (2, Some(vec![]))
    );
    assert_eq!(bench.owning("x", 2, &[]), (2, None));
    assert_eq!(bench.describe().unwrap().state, GroupState::Assigning);
    assert_eq!(bench.heartbeated(held), None);
    bench.advance(1_000);
    let joined = bench.heartbeated(held).unwrap().unwrap();
    assert_eq!(joined.member_epoch, 4);
    assert_eq!(joined.assignment, Some(bench.partitions("a", 0..4)));
}

#[test]
fn members_and_assignments_stay_within_the_memory_budget() {
    let mut bench = Bench::with(|config| config.pinned_bytes_max = 50_000);
    let outcomes: Vec<_> = (0..50)
        .map(|i| bench.heartbeat(join(&i.to_string())))
        .collect();
    assert!(outcomes[5].is_ok());
    assert_eq!(
        outcomes[49],
        Err(GroupError::CoordinatorNotAvailable.into())
    );
    bench.refusals.clear();
    bench.set_topic("a", 1_000);
    bench.told(beat("0", 2));
    assert_eq!(bench.describe().unwrap().state, GroupState::Assigning);
    assert!(matches!(bench.refusals[..], [Refusal::Memory { .. }]));
    assert!(bench.paged.shard.memory().pinned_bytes <= 50_000);
    bench.advance(SESSION_MS);
    assert_eq!(bench.paged.shard.memory().pinned_bytes, 0);
}

#[test]
fn a_thousand_members_of_ten_thousand_partitions_are_stable_after_two_rounds() {
    let mut bench = Bench::new();
    bench.set_topic("a", 10_000);
    bench.cluster.lock().unwrap().assignment_interval_ms = 1_000;
    let client = |number: i32| Client {
        id: number.to_string(),
        is_stale: true,
        ..Client::default()
    };
    let mut clients: Vec<_> = (0..1_000).map(client).collect();
    // The first round joins. The first member then needs one to learn what to revoke, and one to confirm it.
    // In the last, the others read the responses to their joins.
    for _ in 0..4 {
        clients
            .iter_mut()
            .for_each(|client| client.heartbeat(&mut bench, false, false));
        bench.advance(1_000);
    }
    assert!(clients.iter().all(|client| client.owned.len() == 10));
    assert_eq!(bench.describe().unwrap().state, GroupState::Stable);
    assert!(bench.paged.shard.memory().pinned_bytes < 4 << 20);
}

#[test]
fn a_static_member_that_returns_with_another_assignor_gets_a_new_assignment() {
    let mut bench = Bench::new();
    assert_eq!(bench.told(of_instance(join("x"))).0, 2);
    bench.told(of_instance(beat("x", STATIC_LEAVE_EPOCH)));
    let mut request = of_instance(join("y"));
    request.assignor = Some("range".into());
    assert_eq!(bench.told(request).0, 3);
}

#[test]
fn partitions_of_a_departed_member_get_an_owner_when_memory_is_exhausted() {
    let mut bench = revoking();
    bench.paged.shard.may_pin(0);
    bench.told(beat("x", LEAVE_EPOCH));
    bench.paged.shard.may_pin(0);
    assert_eq!(bench.told(beat("y", 3)), (4, Some(vec![0, 1, 2, 3])));
}
