//! Kills and failovers: an accepted record is never delivered again, and no other record is lost.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use ottla_tests::broker::Broker;
use ottla_tests::client::{ClientError, checked, code};
use ottla_tests::cluster::{Cluster, NODES, wait_for};
use ottla_tests::within;

use super::member::{ACCEPT, Member, RELEASE, acquired};
use super::{EARLIEST, INVALID_RECORD_STATE, Queue, SETTINGS};
use crate::upgrade::features::{UPGRADE, finalized, update};

const SHARE_SESSION_LIMIT_REACHED: i16 = 133;
pub(super) const SAFE_DOWNGRADE: i8 = 2;

#[tokio::test]
async fn acknowledgements_and_delivery_counts_survive_kill_9() {
    let mut broker = Broker::start_with(SETTINGS).await;
    let queue = Queue::new(broker.address, &[]).await;
    queue.fill(&[2]).await;
    let mut a = queue.join().await;
    assert_eq!(a.poll(10).await, []);
    while queue.position().await != Some((2, 0)) {
        assert_eq!(a.poll(10).await, []);
    }
    queue.fill(&[6]).await;
    assert_eq!(a.receive(10).await, [(2, 7, 1)]);
    assert_eq!(a.acknowledge(&[(3, 4, ACCEPT), (5, 5, RELEASE)]).await, 0);
    broker.kill9();
    broker.restart().await;
    (a.connection, a.session_epoch) = (queue.leader().await, 0);
    assert_eq!(a.receive(10).await, [(2, 2, 1), (5, 5, 2), (6, 7, 1)]);
    assert_eq!(a.acknowledge(&[(3, 3, ACCEPT)]).await, INVALID_RECORD_STATE);
}

#[tokio::test]
async fn the_session_limit_is_reported() {
    let broker =
        Broker::start_with(&[SETTINGS, &[("group.share.max.share.sessions", "1")]].concat()).await;
    let queue = Queue::new(broker.address, &[]).await;
    let (mut a, mut b) = (queue.join().await, queue.join().await);
    a.poll(1).await;
    let request = b.request(1, &[]);
    assert_eq!(
        b.call(&request).await.error_code,
        SHARE_SESSION_LIMIT_REACHED
    );
    assert!(broker.log().contains("group.share.max.share.sessions"));
    a.leave().await;
    assert_eq!(b.call(&request).await.error_code, 0);
}

#[tokio::test]
async fn the_state_topic_is_deleted_only_while_share_groups_are_off_and_its_loss_is_logged() {
    const WARNING: &str = "share group has no stored state";
    let broker = Broker::start_with(SETTINGS).await;
    let queue = Queue::new(broker.address, &[EARLIEST]).await;
    queue.fill(&[2]).await;
    let mut a = queue.join().await;
    assert_eq!(a.receive(10).await, [(0, 1, 1)]);
    assert!(!broker.log().contains(WARNING));
    let delete = async || {
        queue
            .leader()
            .await
            .delete_topic("__share_group_state")
            .await
    };
    delete().await.expect_err("share groups are on");
    set_share_version(&queue, 0, SAFE_DOWNGRADE).await;
    delete().await.expect("a deletion");
    set_share_version(&queue, 1, UPGRADE).await;
    assert_ne!(a.acknowledge(&[(0, 1, ACCEPT)]).await, 0);
    within(60, "the warning", async {
        while !broker.log().contains(WARNING) {
            assert_eq!(a.poll(10).await, []);
        }
    })
    .await;
    assert_eq!(a.poll(10).await, []);
    a.leave().await;
    assert_eq!(queue.join().await.receive(10).await, [(0, 1, 1)]);
    assert_eq!(broker.log().matches(WARNING).count(), 1);
}

pub(super) async fn set_share_version(queue: &Queue, level: i16, direction: i8) {
    const FEATURE: &str = "share.version";
    let updated = update(&mut queue.leader().await, 2, (FEATURE, level), direction).await;
    assert_eq!(updated.error_code, 0, "{updated:?}");
    wait_for("the new level", async || {
        let found = finalized(&mut queue.leader().await, FEATURE).await;
        (found == level)
            .then_some(())
            .ok_or(format!("level {found}"))
    })
    .await;
}

#[tokio::test]
async fn a_lowered_share_version_delays_refusals_and_keeps_the_progress() {
    const UNSUPPORTED_VERSION: i16 = 35;
    let broker = Broker::start_with(SETTINGS).await;
    let queue = Queue::new(broker.address, &[EARLIEST]).await;
    queue.fill(&[2]).await;
    let mut a = queue.join().await;
    assert_eq!(a.receive(10).await, [(0, 1, 1)]);
    assert_eq!(a.acknowledge(&[(0, 1, ACCEPT)]).await, 0);
    set_share_version(&queue, 0, SAFE_DOWNGRADE).await;
    queue.fill(&[2]).await;
    let request = a.request(10, &[]);
    assert_eq!(a.call(&request).await.error_code, UNSUPPORTED_VERSION);
    // Clients retry without a backoff.
    let request = request.with_max_wait_ms(600_000);
    let refusal = tokio::time::timeout(Duration::from_millis(100), a.call(&request)).await;
    assert!(refusal.is_err(), "{refusal:?}");
    drop(a);
    set_share_version(&queue, 1, UPGRADE).await;
    assert_eq!(queue.join().await.receive(10).await, [(2, 3, 1)]);
}

#[derive(Default)]
struct History {
    /// Offsets for which an acceptance was sent, whatever the response.
    sent: BTreeSet<i64>,
    confirmed: BTreeSet<i64>,
}

/// Accepts records through all failures, and never returns.
async fn consume(mut member: Member, history: &Mutex<History>) {
    loop {
        if accept_some(&mut member, history).await.is_err() {
            tokio::time::sleep(Duration::from_millis(50)).await;
            (member.connection, member.session_epoch) = (member.queue.leader().await, 0);
        }
    }
}

async fn accept_some(member: &mut Member, history: &Mutex<History>) -> Result<(), ClientError> {
    let request = member.request(1, &[]);
    let response = member.connection.call(1, &request).await?;
    checked("ShareFetch", response.error_code, ())?;
    checked(
        "ShareFetch",
        response.responses[0].partitions[0].error_code,
        (),
    )?;
    let offsets: Vec<i64> = acquired(&response)
        .into_iter()
        .flat_map(|(first, last, _)| first..=last)
        .collect();
    let repeated = offsets
        .iter()
        .find(|offset| history.lock().unwrap().confirmed.contains(offset));
    assert_eq!(repeated, None, "an accepted record was delivered again");
    // Backwards, so that the stored state has more than a start offset.
    for offset in offsets.into_iter().rev() {
        history.lock().unwrap().sent.insert(offset);
        checked(
            "ShareAcknowledge",
            member.try_acknowledge(&[(offset, offset, ACCEPT)]).await?,
            (),
        )?;
        history.lock().unwrap().confirmed.insert(offset);
    }
    Ok(())
}

/// The three nodes die in turn, so the partition's leader and the coordinator of its state both fail over.
#[tokio::test(flavor = "multi_thread")]
async fn no_record_is_lost_or_redelivered_after_its_acceptance_across_failovers() {
    const ROUND: usize = 60;
    within(300, "failovers", async {
        let mut cluster = Cluster::start(SETTINGS).await;
        let queue = Queue::new(
            cluster.places(),
            &[EARLIEST, ("share.delivery.count.limit", "10")],
        )
        .await;
        let (mut a, b) = (queue.join().await, queue.join().await);

        let leader = cluster.leader(1, &queue.name, 0).await;
        a.connection = cluster.connect(leader % 3 + 1).await;
        let request = a.request(1, &[]);
        let response = a.call(&request).await;
        let partition = &response.responses[0].partitions[0];
        assert_eq!(
            (partition.error_code, partition.current_leader.leader_id),
            (code::NOT_LEADER_OR_FOLLOWER, leader)
        );
        assert_eq!(response.node_endpoints[0].node_id.0, leader);

        let history = Mutex::new(History::default());
        let sent = async |count: usize| {
            let started = tokio::time::Instant::now();
            while history.lock().unwrap().sent.len() < count {
                assert!(
                    started.elapsed() < Duration::from_secs(90),
                    "{count} records were not delivered"
                );
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        let faults = async {
            for (round, node) in NODES.into_iter().enumerate() {
                queue.fill(&[ROUND / 4; 4]).await;
                sent(round * ROUND + ROUND / 2).await;
                cluster.node(node).kill9();
                sent((round + 1) * ROUND).await;
                cluster.node(node).restart().await;
                cluster.wait_until_whole().await;
            }
            queue.wait_for_position(Some((3 * ROUND as i64, 0))).await;
        };
        tokio::select! {
            () = faults => {}
            _ = async { tokio::join!(consume(a, &history), consume(b, &history)) } => {}
        }
    })
    .await;
}
