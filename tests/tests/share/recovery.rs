//! Share groups after a recovery of their partition or of their state.

use super::member::ACCEPT;
use super::*;
use crate::recovery::positions::Unreplicated;

/// A queue, its leader, and the other broker that has its state.
async fn queue(rig: &Unreplicated) -> (Queue, i32, i32) {
    // The first member creates the internal topics.
    let mut queue = Queue::new(rig.cluster.places(), &[]).await;
    queue.join().await.leave().await;
    queue.name = "jobs".into();
    let (leader, coordinator) = rig.create_apart("jobs", "__share_group_state").await;
    let mut connection = rig.cluster.connect(coordinator).await;
    queue.topic_id = connection.topic_id("jobs").await.expect("the topic");
    (queue, leader, coordinator)
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledgements_of_lost_records_do_not_apply_to_new_ones() {
    let mut rig = Unreplicated::start().await;
    let (queue, leader, coordinator) = queue(&rig).await;
    assert_eq!(queue.alter(0).await, 0);
    queue.fill(&[4]).await;
    let backup = rig.back_up(leader);
    queue.fill(&[4]).await;
    let mut member = queue.join().await;
    assert_eq!(member.receive(20).await, [(0, 7, 1)]);
    assert_eq!(
        member.acknowledge(&[(0, 0, ACCEPT), (2, 7, ACCEPT)]).await,
        0
    );
    member.leave().await;

    rig.rejoin(leader, &backup).await;
    queue.fill(&[10]).await;
    let mut member = queue.join().await;
    let mut offsets = Vec::new();
    while !offsets.contains(&13) {
        offsets.extend(
            member
                .receive(20)
                .await
                .into_iter()
                .flat_map(|(first, last, _)| first..=last),
        );
    }
    assert_eq!(offsets, [1, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13]);
    rig.shows(
        coordinator,
        "/recoveries",
        r#"share group "jobs" back from offset 8 to 4"#,
    )
    .await;
    member.leave().await;
    assert_eq!(queue.alter(12).await, 0);
    queue.wait_for_position(Some((12, 2))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_that_lost_its_state_gets_the_records_since_the_recovery() {
    let mut rig = Unreplicated::start().await;
    let (queue, leader, coordinator) = queue(&rig).await;
    queue.fill(&[2]).await;
    let backup = rig.back_up(coordinator);
    let mut member = queue.join().await;
    rig.rejoin(coordinator, &backup).await;
    queue.fill(&[3]).await;
    assert_eq!(member.receive(10).await, [(2, 4, 1)]);
    rig.shows(leader, "/recoveries", "jobs-0: recreated the lost state")
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_that_lost_its_state_gets_new_records_with_earlier_timestamps() {
    let mut rig = Unreplicated::start().await;
    let (queue, leader, coordinator) = queue(&rig).await;
    queue.fill(&[2]).await;
    let (records, state) = (rig.back_up(leader), rig.back_up(coordinator));
    rig.rejoin(leader, &records).await;
    queue.fill(&[3]).await;
    rig.rejoin(coordinator, &state).await;
    assert_eq!(queue.join().await.receive(10).await, [(2, 4, 1)]);
}
