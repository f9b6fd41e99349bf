//! Splits in a history: every Raft group that has records is split until it holds one partition.
//!
//! | rule | meaning |
//! | --- | --- |
//! | Unsplit | in the end, no node has rows of a group that was split |

use ottla_controller::alter_configs::{AlterConfigs, Change, Resource};
use tokio::time::Instant;

use super::clients::{self, Client};
use super::world::World;

pub const SETTING: &str = "ottla.rebalance.split.bytes=1";
/// Per broker, so that a group is split several times.
const IDLE_PARTITIONS: i32 = 12;

/// Gives every group partitions to split off.
pub async fn prepare(client: &mut Client, deadline: Instant) {
    let partitions = IDLE_PARTITIONS * client.world.size;
    if client.world.options.splits
        && !clients::create_topic(client, "idle", partitions, deadline).await
    {
        super::stuck(&client.world, "the idle topic could not be created");
    }
}

/// Ends splits and automatic moves, so that the final reads find every replica complete.
pub async fn stop(world: &World, deadline: Instant) {
    let off = Change::Replace(vec![(
        "ottla.rebalance.enable".into(),
        Some("false".into()),
    )]);
    let request = AlterConfigs {
        resources: vec![(Resource::Broker(None), off)],
        validate_only: false,
    };
    while world.size > world.voters && Instant::now() < deadline {
        for services in world
            .running()
            .iter()
            .filter_map(|(_, process)| process.services())
        {
            if services.controller.alter_configs(&request).await.is_ok() {
                return;
            }
        }
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
}

/// Counts the splits that the cluster has made so far, and checks them once the nodes have had time for them.
pub async fn judge(world: &World) {
    let running = world.running();
    let services = running.iter().find_map(|(_, process)| process.services());
    let Some(image) = services.map(|services| services.metadata.current()) else {
        return;
    };
    let splits = image.splits().count() as u64;
    world.journal.count(|counts| counts.splits += splits);
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    for (node, process) in running {
        for (parent, _) in image.splits() {
            if process.groups.has_rows(parent).await.unwrap_or(true) {
                world
                    .journal
                    .violation("Unsplit", format!("{parent} on {node}"));
            }
        }
    }
}
