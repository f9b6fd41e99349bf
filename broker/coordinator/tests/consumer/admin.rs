//! Offsets, listing, deletion, expiry and eviction.

use ottla_coordinator::*;

use super::bench::{Bench, SESSION_MS, beat, join};
use super::members::revoking;
use crate::fences::offsets;

fn commit(member_id: &str, generation_id: i32, topic: &str, partition: i32) -> CommitOffsets {
    CommitOffsets {
        generation_id,
        member_id: member_id.into(),
        ..offsets(topic, partition, 7)
    }
}

fn outcome(bench: &mut Bench, command: Command) -> Option<Cause> {
    match bench.ask(command) {
        Response::Rejected(rejected) => Some(rejected.cause),
        Response::CommitOffsets(topics) | Response::DeleteOffsets(Ok(topics)) => {
            topics[0].partitions[0].1.map(Cause::Group)
        }
        Response::DeleteGroups(groups) => groups[0].1.map(Cause::Group),
        Response::FetchOffsets(_) => None,
        other => panic!("{other:?}"),
    }
}

#[test]
fn offset_requests_are_fenced_by_the_member_epoch() {
    use Command::{CommitOffsets as Old, CommitWithEpoch as New};
    let (stale, unknown) = (
        Some(Cause::StaleMemberEpoch),
        Some(GroupError::UnknownMemberId.into()),
    );
    let not_found = outcome(&mut Bench::new(), New(commit("x", 2, "a", 0)));
    assert_eq!(not_found, Some(GroupError::GroupIdNotFound.into()));
    let mut bench = revoking();
    bench.owning("x", 2, &[0, 1]);
    bench.told(beat("y", 3));
    let transactional = |id, epoch, partition| {
        let producer = Some(Producer { id: 1, epoch: 0 });
        Old(CommitOffsets {
            producer,
            ..commit(id, epoch, "a", partition)
        })
    };
    let fetch = |id: &str, member_epoch| Command::FetchWithEpoch {
        fetch: FetchOffsets {
            groups: vec![FetchGroup {
                group_id: "g".into(),
                topics: None,
            }],
            require_stable: false,
        },
        member_id: id.into(),
        member_epoch,
    };
    let cases = [
        (New(commit("x", 3, "a", 0)), None),
        (New(commit("x", 2, "a", 0)), None),
        (New(commit("x", 1, "a", 0)), stale),
        (New(commit("x", 4, "a", 0)), stale),
        (New(commit("x", 2, "a", 2)), stale),
        (New(commit("y", 2, "a", 2)), stale),
        (New(commit("", -1, "a", 0)), unknown),
        (Old(commit("x", 3, "a", 0)), Some(Cause::UnsupportedVersion)),
        (transactional("x", 2, 0), None),
        (transactional("", -1, 0), None),
        (transactional("x", 2, 2), stale),
        (transactional("z", 3, 0), unknown),
        (fetch("x", 3), None),
        (fetch("x", 2), stale),
        (fetch("z", 3), unknown),
    ];
    for (command, expected) in cases {
        assert_eq!(
            outcome(&mut bench, command.clone()),
            expected,
            "{command:?}"
        );
    }
}

#[test]
fn an_empty_group_can_be_evicted_and_deleted() {
    let mut bench = Bench::new();
    bench.told(join("x"));
    outcome(&mut bench, Command::CommitWithEpoch(commit("x", 2, "a", 0)));
    let delete = || Command::DeleteGroups(vec!["g".into()]);
    assert_eq!(
        outcome(&mut bench, delete()),
        Some(GroupError::NonEmptyGroup.into())
    );
    let delete_offset = Command::DeleteOffsets(DeleteOffsets {
        group_id: "g".into(),
        topics: vec![TopicPartitions {
            name: "a".into(),
            partitions: vec![0],
        }],
    });
    assert_eq!(
        outcome(&mut bench, delete_offset),
        Some(GroupError::GroupSubscribedToTopic.into())
    );
    let Response::DescribeGroups(classic) = bench.ask(Command::DescribeGroups(vec!["g".into()]))
    else {
        panic!("not a description");
    };
    assert_eq!(classic[0].error, Some(GroupError::GroupIdNotFound));
    assert_eq!(bench.paged.scan_offsets(Now::default(), true).len(), 1);
    bench.told(beat("x", LEAVE_EPOCH));
    bench.paged.evict_all();
    assert_eq!(bench.paged.shard.memory(), Memory::default());
    assert_eq!(
        bench.listed(),
        Some((GroupType::Consumer, GroupState::Empty))
    );
    assert_eq!(bench.describe().unwrap().group_epoch, 3);
    assert_eq!(outcome(&mut bench, delete()), None);
    bench.compact(bench.log.len());
    assert_eq!((bench.listed(), bench.log.len()), (None, 0));
}

#[test]
fn offsets_expire_unless_their_topic_is_subscribed() {
    let mut bench = Bench::with(|config| {
        config.offsets_retention_ms = 1_000;
        config.offsets_retention_check_interval_ms = 1_000;
    });
    bench.told(join("x"));
    bench.advance(1_000);
    for topic in ["a", "b"] {
        outcome(
            &mut bench,
            Command::CommitWithEpoch(commit("x", 2, topic, 0)),
        );
    }
    bench.advance(1_000);
    let left = bench
        .paged
        .scan_offsets(Now::default(), false)
        .remove(0)
        .topics;
    assert_eq!((left.len(), &*left[0].name), (1, "a"));
    bench.advance(SESSION_MS);
    assert_eq!(bench.paged.shard.usage(), Usage::default());
    assert_eq!(bench.paged.shard.next_deadline_ms(), None);
}
