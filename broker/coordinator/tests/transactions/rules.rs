//! One test per rule of the protocol.

use std::sync::Arc;

use ottla_coordinator::transactions::TransactionError::*;
use ottla_coordinator::transactions::*;

use super::shell::*;

const LAST_EPOCH: i16 = i16::MAX - 1;

fn at(producer: Producer, epoch: i16) -> Producer {
    Producer { epoch, ..producer }
}

/// The id "a" with an ongoing transaction on partitions 0 and 1, in this epoch.
fn ongoing(is_v2: bool, epoch: i16) -> (Shell, Producer) {
    let mut shell = Shell::new(is_v2);
    let producer = at(shell.producer("a", init(None)), epoch);
    shell.jump_to_epoch(epoch);
    shell.ask("a", add(producer, &[1, 0, 1], false)).unwrap();
    (shell, producer)
}

#[test]
fn a_classic_commit_keeps_the_epoch_and_can_be_repeated_after_a_failover() {
    let (mut shell, p) = ongoing(false, 0);
    let verified = shell.ask("a", add(p, &[1, 2], true));
    assert_eq!(verified, Ok(Reply::Contains(vec![true, false])));
    assert_eq!(shell.producer("a", end(p, true, false)), p);
    let before = shell.markers.clone();
    shell.reload(false);
    let markers = shell.complete();
    assert_eq!(before, std::slice::from_ref(&markers));
    assert_eq!(
        (markers.producer, markers.commit, markers.bumps_epoch),
        (p, true, false)
    );
    assert_eq!(
        Vec::from_iter(markers.partitions.iter()),
        [("t", 0), ("t", 1)]
    );
    assert_eq!(shell.producer("a", end(p, true, false)), p);
    assert_eq!(shell.ask("a", end(p, false, false)), Err(InvalidState));
    assert_eq!(
        shell.ask("a", add(p, &[1], true)),
        Ok(Reply::Contains(vec![false]))
    );
}

#[test]
fn a_delayed_v2_end_cannot_end_the_next_transaction() {
    let (mut shell, p) = ongoing(true, 0);
    let next = shell.producer("a", end(p, true, true));
    assert_eq!(next, at(p, 1));
    assert_eq!(shell.complete().producer, next);
    assert_eq!(shell.producer("a", end(p, true, true)), next, "a retry");
    assert_eq!(shell.ask("a", end(p, false, true)), Err(InvalidState));
    assert_eq!(shell.ask("a", end(next, true, true)), Err(InvalidState));
    shell.ask("a", add(next, &[0], false)).unwrap();
    assert_eq!(shell.ask("a", end(p, true, true)), Err(ProducerFenced));
}

#[test]
fn only_v2_can_abort_without_partitions() {
    let mut shell = Shell::new(true);
    let p = shell.producer("a", init(None));
    assert_eq!(shell.ask("a", end(p, false, false)), Err(InvalidState));
    assert_eq!(shell.ask("a", end(p, true, true)), Err(InvalidState));
    assert_eq!(shell.producer("a", end(p, false, true)), at(p, 1));
    assert_eq!(shell.complete().partitions, Partitions::default());
}

#[test]
fn a_new_producer_aborts_and_fences_the_old_one() {
    for is_v2 in [false, true] {
        let (mut shell, old) = ongoing(is_v2, 0);
        let token = shell.submit("a", init(None));
        assert!(!shell.replies.contains_key(&token));
        let markers = shell.complete();
        assert_eq!((markers.producer, markers.commit), (at(old, 1), false));
        assert_eq!(shell.replies[&token], Ok(Reply::Producer(at(old, 2))));
        shell.ask("a", add(at(old, 2), &[0], false)).unwrap();
        let written = shell.log.len();
        for operation in [
            add(old, &[0], false),
            end(old, true, is_v2),
            init(Some(old)),
        ] {
            assert_eq!(shell.ask("a", operation), Err(ProducerFenced));
        }
        assert_eq!(shell.log.len(), written);
    }
}

#[test]
fn an_epoch_bump_can_be_retried_after_a_failover() {
    let mut shell = Shell::new(false);
    let p = shell.producer("a", init(None));
    assert_eq!(shell.producer("a", init(Some(p))), at(p, 1));
    shell.reload(false);
    assert_eq!(shell.producer("a", init(Some(p))), at(p, 1));
    assert_eq!(shell.producer("a", init(None)), at(p, 2));
    assert_eq!(shell.ask("a", init(Some(at(p, 1)))), Err(ProducerFenced));
}

#[test]
fn an_exhausted_producer_id_is_replaced() {
    let (mut shell, p) = ongoing(true, LAST_EPOCH);
    let next = shell.producer("a", end(p, true, true));
    assert!(next.id != p.id && next.epoch == 0);
    let token = shell.submit("a", end(p, true, true));
    assert_eq!(shell.complete().producer, at(p, i16::MAX));
    assert_eq!(shell.replies[&token], Ok(Reply::Producer(next)), "a retry");

    let (mut shell, p) = ongoing(false, LAST_EPOCH);
    shell.producer("a", end(p, false, false));
    shell.complete();
    let next = shell.producer("a", init(Some(p)));
    assert!(next.id != p.id && next.epoch == 0);
    assert_eq!(shell.producer("a", init(Some(p))), next, "a retry");
}

#[test]
fn a_v2_commit_after_a_timeout_is_fenced_and_an_abort_recovers() {
    for epoch in [0, LAST_EPOCH] {
        let (mut shell, p) = ongoing(true, epoch);
        shell.pass(TIMEOUT_MS.into());
        assert!(!shell.complete().commit);
        assert_eq!(shell.ask("a", end(p, true, true)), Err(ProducerFenced));
        let next = shell.producer("a", end(p, false, true));
        assert_eq!(shell.ask("a", end(p, true, true)), Err(ProducerFenced));
        shell.ask("a", add(next, &[0], false)).unwrap();
    }
}

#[test]
fn a_timeout_in_the_last_epoch_leaves_a_way_to_recover() {
    let recoveries: [fn(Producer) -> Operation; 3] =
        [|p| end(p, false, true), |p| init(Some(p)), |_| init(None)];
    for recover in recoveries {
        let (mut shell, p) = ongoing(true, LAST_EPOCH);
        shell.pass(TIMEOUT_MS.into());
        let fenced = shell.complete().producer;
        assert_eq!(
            shell.ask("a", add(fenced, &[0], false)),
            Err(ProducerFenced)
        );
        let next = shell.producer("a", recover(p));
        assert!(next.id != p.id && next.epoch == 0);
        shell.ask("a", add(next, &[0], false)).unwrap();
    }
}

#[test]
fn a_timeout_counts_from_the_first_partition_across_failovers() {
    let (mut shell, p) = ongoing(false, 0);
    shell.pass(600);
    shell.ask("a", add(p, &[5], false)).unwrap();
    shell.reload(false);
    shell.pass(399);
    assert_eq!(shell.markers, []);
    shell.pass(1);
    assert!(!shell.complete().commit);
    assert_eq!(shell.ask("a", end(p, true, false)), Err(ProducerFenced));
}

#[test]
fn a_jump_of_the_wall_clock_aborts_nothing() {
    let (mut shell, p) = ongoing(false, 0);
    shell.now.wall_ms += 1_000_000;
    shell.ask("a", add(p, &[5], false)).unwrap();
    shell.pass(1);
    assert_eq!(shell.markers, []);
}

#[test]
fn requests_wait_for_markers_within_limits() {
    let (mut shell, p) = ongoing(false, 0);
    shell.producer("a", end(p, true, false));
    let held = [(); 3].map(|()| shell.submit("a", add(p, &[3], false)));
    assert_eq!(shell.ask("a", add(p, &[3], false)), Err(Concurrent));
    shell.pass(HOLD_MS);
    assert!(
        held.iter()
            .all(|token| shell.replies[token] == Err(Concurrent))
    );
    let late = shell.submit("a", add(p, &[3], false));
    assert_eq!(
        shell.replies.get(&late),
        Some(&Err(Concurrent)),
        "the markers are overdue"
    );
}

#[test]
fn a_held_request_continues_when_its_own_shard_completes() {
    let (mut shell, p) = ongoing(false, 0);
    shell.producer("a", end(p, true, false));
    let token = shell.submit("a", add(p, &[3], false));
    shell.send(Command::Complete {
        transactional_id: "a".into(),
        load: shell.load - 1,
    });
    assert!(
        !shell.replies.contains_key(&token),
        "it was for an earlier shard"
    );
    shell.complete();
    assert_eq!(shell.replies[&token], Ok(Reply::Contains(vec![true])));
}

#[test]
fn markers_need_the_newest_metadata_that_a_leader_saw() {
    let (mut shell, producer) = ongoing(false, 0);
    let verify = Operation::Add {
        producer,
        partitions: vec![("t".into(), 0)],
        verify_only: true,
        metadata_offset: 9,
    };
    shell.ask("a", verify).unwrap();
    shell.ask("a", add(producer, &[4], false)).unwrap();
    shell.producer("a", end(producer, true, false));
    shell.reload(false);
    assert_eq!(shell.complete().metadata_offset, 9);
}

#[test]
fn invalid_requests_and_limits_change_nothing() {
    let (mut shell, p) = ongoing(false, 0);
    let (before, written) = (shell.describe("a"), shell.log.len());
    let timeout = |timeout_ms| Operation::Init {
        timeout_ms,
        expected: None,
    };
    let (long, many) = ("x".repeat(1 << 15), Vec::from_iter(0..300));
    shell.shard.may_pin(0);
    for (id, operation, error) in [
        ("", init(None), InvalidId),
        (long.as_str(), init(None), InvalidId),
        ("a", timeout(0), InvalidTimeout),
        ("a", timeout(5001), InvalidTimeout),
        ("b", add(p, &[0], false), InvalidProducerIdMapping),
        (
            "a",
            end(Producer { id: 1, ..p }, true, true),
            InvalidProducerIdMapping,
        ),
        ("a", end(at(p, 1), true, false), ProducerFenced),
        ("a", add(p, &many, false), RecordTooLarge),
        ("a", add(p, &[2], false), NoMemory),
    ] {
        assert_eq!(shell.ask(id, operation), Err(error));
    }
    let token = shell.send(Command::Update(Update {
        transactional_id: "b".into(),
        operation: init(None),
        new_producer_id: None,
    }));
    assert_eq!(shell.replies[&token], Ok(Reply::NeedsProducerId));
    assert_eq!((shell.describe("a"), shell.log.len()), (before, written));
    assert_eq!(
        shell.producer("a", end(p, true, false)),
        p,
        "it can still end"
    );
}

#[test]
fn evicted_ids_are_listed_and_expire() {
    let (mut shell, p) = ongoing(false, 0);
    let ids: Vec<String> = (10..40).map(|n| format!("idle-{n}")).collect();
    for id in &ids {
        shell.producer(id, init(None));
    }
    (0..30).for_each(|_| shell.step_eviction());
    assert_eq!(
        (shell.shard.memory().idle_bytes, shell.shard.usage().ids),
        (0, 31)
    );
    assert_eq!(shell.list(everything()).unwrap()[1..], ids);
    shell.pass(10);
    let mut listed = |change: &dyn Fn(&mut Filter)| {
        let mut filter = everything();
        change(&mut filter);
        shell.list(filter)
    };
    let a = Ok(vec!["a".to_owned()]);
    assert_eq!(listed(&|f| f.states = Some(vec![State::Ongoing])), a);
    assert_eq!(listed(&|f| f.producer_ids = Arc::new([p.id].into())), a);
    assert_eq!(
        listed(&|f| f.matches_id = Arc::new(|id: &str| id.len() == 1)),
        a
    );
    assert_eq!(listed(&|f| f.duration_ms = Some(9)).unwrap().len(), 31);
    assert_eq!(listed(&|f| f.duration_ms = Some(10)).unwrap(), ids);
    assert_eq!(listed(&|f| f.bytes_max = 1000), Err(ListTooLarge));
    shell.pass(EXPIRATION_MS);
    shell.pass(EXPIRATION_MS);
    assert_eq!(
        shell.list(everything()),
        a,
        "its markers are not written yet"
    );
    shell.reload(true);
    assert_eq!(shell.shard.usage().ids, 1);
}
