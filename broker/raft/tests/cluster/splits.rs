//! A group is split in two while its replicas are at different points of the log.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use ottla_proto::ids::{GroupId, NodeId, PartitionId};
use ottla_proto::limits::{GROUP_WATCH_MS, PRODUCER_PAGE_ROWS, SPLIT_KEPT_ENTRIES};
use ottla_proto::metadata::Split;
use ottla_raft::{AppendError, Command, Faults, Group, Groups, Outcome, Role};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

use crate::harness::{Cluster, GROUP, WAIT, batch, producers, read, replica, sequenced, values};

/// Partition 1 goes to group 2, and partition 2 to group 3.
fn split() -> Split {
    Split::new(GroupId(2), [PartitionId(2)])
}

type Children = [Arc<Group>; 2];

async fn start_children(groups: &Groups, node: NodeId) -> (Role, Children) {
    let role = groups.split(GROUP, &split()).await.expect("a split");
    let start = async |id| {
        groups
            .start(GroupId(id), replica(node), &[])
            .await
            .expect("a start")
    };
    let children = [start(2).await, start(3).await];
    if role == Role::Leader {
        children.iter().for_each(Group::resume_leadership);
    }
    (role, children)
}

async fn write(cluster: &Cluster, values: impl Iterator<Item = u64>) {
    for value in values {
        let commands = vec![batch(1, 1, value, None), batch(2, 1, value, None)];
        cluster.append(commands).await;
    }
}

async fn append(group: &Group, command: Command) -> Outcome {
    group.wait_for_leadership(WAIT).await.expect("it leads");
    let outcomes = group.append(vec![command], 0, None).outcome().await;
    outcomes.expect("an append")[0]
}

async fn assert_values(cluster: &Cluster, children: &Children, count: u64) {
    let expected = Vec::from_iter((0..count).map(|value| (value as i64, value)));
    for (partition, child) in (1..).zip(children) {
        let has_all = || values(&read(child, partition, 0)) == expected;
        cluster.until("all records", has_all).await;
        assert_eq!(child.partition_ids(), [PartitionId(partition)]);
    }
}

#[tokio::test(start_paused = true)]
async fn the_leader_continues_in_both_children_before_any_lease_could_expire() {
    let cluster = Cluster::start(1, 3).await;
    write(&cluster, 0..5).await;
    let (leader, began) = (cluster.leader().await, tokio::time::Instant::now());
    let (parent, mut all) = (cluster.group(leader), Vec::new());
    let epoch = parent.leader_epoch().unwrap();
    // The leader is first, and has to ask again for the votes.
    for node in [leader, leader % 3 + 1, (leader + 1) % 3 + 1] {
        let (role, children) = start_children(&cluster.groups(node), node).await;
        assert_eq!(role == Role::Leader, node == leader);
        all.push(children);
    }
    assert_eq!(parent.leader_epoch(), None);
    for (partition, child) in (1..).zip(&all[0]) {
        let outcome = append(child, batch(partition, 1, 5, None)).await;
        assert_eq!(outcome, Outcome::Appended { base_offset: 5 });
        assert!(child.leader_epoch() > Some(epoch));
    }
    assert!(
        began.elapsed() < ottla_raft::Tuning::default().heartbeat,
        "in simulated time"
    );
    for children in &all {
        assert_values(&cluster, children, 6).await;
    }
}

#[tokio::test(start_paused = true)]
async fn what_the_parent_commits_after_one_replica_has_split_is_in_the_children() {
    let mut cluster = Cluster::start(2, 3).await;
    let leader = cluster.leader().await;
    let (early, late) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    write(&cluster, 0..3).await;
    let (_, early_children) = start_children(&cluster.groups(early), early).await;
    write(&cluster, 3..6).await;
    // The only other replica with those entries has not learned that the last one is committed.
    cluster.crash(leader).await;
    cluster.crash(late).await;
    let (groups, _) = cluster.open(late);
    let (_, late_children) = start_children(&groups, late).await;
    assert_values(&cluster, &early_children, 6).await;
    assert_values(&cluster, &late_children, 6).await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_was_offline_splits_its_old_state_and_catches_up() {
    let mut cluster = Cluster::start(3, 3).await;
    let leader = cluster.leader().await;
    let (offline, other) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    write(&cluster, 0..30).await;
    cluster.crash(offline).await;
    let count = 2 * SPLIT_KEPT_ENTRIES;
    write(&cluster, 30..count).await;
    for node in [other, leader] {
        start_children(&cluster.groups(node), node).await;
    }
    let (groups, _) = cluster.open(offline);
    let (role, children) = start_children(&groups, offline).await;
    assert_eq!(role, Role::Follower);
    assert_values(&cluster, &children, count).await;
    assert_eq!(groups.split(GROUP, &split()).await.unwrap(), Role::None);
    assert!(!groups.has_rows(GROUP).await.unwrap() && groups.has_voted(GROUP).await.unwrap());
    assert_values(&cluster, &children, count).await;
}

#[tokio::test(start_paused = true)]
async fn stored_producers_follow_their_partitions() {
    let cluster = Cluster::start(4, 1).await;
    let many = 5 * PRODUCER_PAGE_ROWS as i64;
    for (partition, count) in [(1, 3), (2, many)] {
        let store = Command::StoreProducers {
            partition: PartitionId(partition),
        };
        cluster.append(vec![store]).await;
        let batches = Vec::from_iter((0..count).map(|id| batch(partition, 1, 0, sequenced(id, 0))));
        for commands in batches.chunks(250) {
            cluster.append(commands.to_vec()).await;
        }
    }
    let (_, [first, second]) = start_children(&cluster.groups(1), 1).await;
    let retry = batch(2, 1, 0, sequenced(many - 1, 0));
    assert_eq!(
        append(&second, retry).await,
        Outcome::Duplicate {
            base_offset: many - 1
        }
    );
    assert_eq!(producers(&first, PartitionId(1)).await.len(), 3);
    assert_eq!(
        producers(&second, PartitionId(2)).await.len(),
        many as usize
    );
}

#[tokio::test(start_paused = true)]
async fn leaving_one_child_keeps_the_data_of_the_other() {
    let cluster = Cluster::start(5, 1).await;
    write(&cluster, 0..4).await;
    let (groups, parent) = (cluster.groups(1), cluster.group(1));
    let stale = parent.partition(PartitionId(2));
    let (_, [first, second]) = start_children(&groups, 1).await;
    // A replica that is alone has no lease that could end, and a cleaner may still hold its partition.
    assert_eq!(parent.leader_epoch(), None);
    assert!(!stale.unless_replaced(stale.life(), || ()));
    assert_eq!(
        groups.stored_descendants(GROUP).await.unwrap(),
        [first.id, second.id]
    );
    first.wait_for_leadership(WAIT).await.expect("it leads");
    let (_, at) = first.settled_voters().expect("no change is under way");
    assert!(groups.leave(first.id, at).await.unwrap());
    let stored = |id| {
        groups
            .store()
            .batches(PartitionId(id), 0, i64::MAX, usize::MAX)
            .unwrap()
            .len()
    };
    assert_eq!((stored(1), stored(2)), (0, 4));
    assert_eq!(
        append(&second, batch(2, 1, 4, None)).await,
        Outcome::Appended { base_offset: 4 }
    );
}

/// `Stopped` would reach the producer as a storage error.
#[tokio::test(start_paused = true)]
async fn a_write_in_flight_has_an_unknown_outcome() {
    let mut cluster = Cluster::start(6, 3).await;
    let leader = cluster.leader().await;
    let parent = cluster.group(leader);
    let epoch = parent.leader_epoch().unwrap();
    let write = || parent.append_in_epoch(epoch, vec![batch(1, 1, 0, None)], 0, None);
    for follower in [leader % 3 + 1, (leader + 1) % 3 + 1] {
        cluster.crash(follower).await;
    }
    let in_flight = write();
    start_children(&cluster.groups(leader), leader).await;
    for ticket in [in_flight, write()] {
        assert_eq!(ticket.outcome().await, Err(AppendError::Unknown));
    }
}

/// Counts the warnings that a leader has lost its majority.
struct Losses(Arc<AtomicUsize>);

impl<S: tracing::Subscriber> Layer<S> for Losses {
    fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
        let (target, level) = (event.metadata().target(), *event.metadata().level());
        if target.ends_with("failure_detector") && level == tracing::Level::WARN {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_gives_its_followers_time_to_answer() {
    const DELAY_MS: u64 = 25;
    let losses = Arc::new(AtomicUsize::new(0));
    let logger = tracing_subscriber::registry().with(Losses(losses.clone()));
    let _logger = tracing::subscriber::set_default(logger);
    // In some of these splits, the leader checks its followers between its election and their first answer.
    for phase_ms in (0..GROUP_WATCH_MS).step_by(DELAY_MS as usize) {
        let mut cluster = Cluster::start(7, 3).await;
        write(&cluster, 0..1).await;
        let leader = cluster.leader().await;
        cluster.network.set_faults(Faults {
            min_delay: Duration::from_millis(DELAY_MS),
            max_delay: Duration::from_millis(DELAY_MS + 1),
            ..Faults::default()
        });
        tokio::time::sleep(Duration::from_millis(phase_ms)).await;
        let followers = [leader % 3 + 1, (leader + 1) % 3 + 1];
        for node in followers {
            start_children(&cluster.groups(node), node).await;
        }
        let (_, children) = start_children(&cluster.groups(leader), leader).await;
        for (partition, child) in (1..).zip(&children) {
            append(child, batch(partition, 1, 1, None)).await;
        }
        assert_eq!(losses.load(Ordering::Relaxed), 0);

        for node in followers {
            cluster.crash(node).await;
        }
        let is_reported = || losses.load(Ordering::Relaxed) == children.len();
        cluster.until("a real loss is reported", is_reported).await;
        cluster.crash(leader).await;
        losses.store(0, Ordering::Relaxed);
    }
}
