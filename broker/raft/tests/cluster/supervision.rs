//! A panic in a task of a Raft group ends the process, and a cancelled call causes none.

use std::task::Poll;
use std::time::Duration;

use ottla_raft::Command;
use ottla_simulation::child;

use crate::harness::{Cluster, batch, replica};

/// The state machine runs in a task of openraft.
#[tokio::test(start_paused = true)]
async fn a_broken_invariant_ends_the_process() {
    if child::asked().is_none() {
        let failure = child::run("supervision::a_broken_invariant_ends_the_process", "");
        let failure = failure.unwrap_err();
        for part in [
            "exit status: 1",
            "high watermark never fall",
            "task raft panicked",
        ] {
            assert!(failure.contains(part), "{failure}");
        }
        return;
    }
    let cluster = Cluster::start(1, 1).await;
    // Validation would have refused a batch that moves the log end back.
    let mut backwards = batch(1, 1, 0, None);
    if let Command::Append { meta, .. } = &mut backwards {
        meta.offsets = -1;
    }
    let commands = vec![batch(1, 5, 0, None), backwards];
    let _ = cluster.group(1).append(commands, 100, None).outcome().await;
    child::answer("survived");
}

#[tokio::test(start_paused = true)]
async fn a_stop_can_be_cancelled_at_any_point() {
    for polls in 1.. {
        let cluster = Cluster::start(1, 1).await;
        let (groups, group) = (cluster.groups(1), cluster.group(1));
        let (mut stop, mut left) = (Box::pin(groups.stop(group.id)), polls);
        let has_ended = std::future::poll_fn(|context| {
            left -= 1;
            match stop.as_mut().poll(context).is_ready() {
                false if left > 0 => Poll::Pending,
                is_ready => Poll::Ready(is_ready),
            }
        })
        .await;
        drop(stop);
        let wait = Duration::from_secs(1);
        tokio::time::sleep(wait).await;
        let added = group.add_learner(replica(2), wait).await;
        if has_ended {
            return assert!(polls > 1 && added.is_err(), "{polls}: {added:?}");
        }
    }
}
