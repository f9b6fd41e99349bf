//! A panic in a task of a Raft group ends the process.

use ottla_raft::Command;
use ottla_simulation::child;

use crate::harness::{Cluster, batch};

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
