//! Unequal disks and a load that alternates, so that the balancer moves replicas during the faults of a history.

use std::sync::Arc;
use std::time::Duration;

use ottla_tests::random::Random;
use ottla_tests::workload::{Session, Shifts};
use tokio::time::{Instant, sleep_until};

use super::clients::{self, Client, Simulated};
use super::world::World;

pub const SETTING: &str = "ottla.rebalance.window.ms=2000";
const SHIFT: Duration = Duration::from_secs(2);
const CLIENT: u32 = 104;
/// The load fills the smallest disks before the faults end.
const ROOM_BYTES: [u64; 4] = [1 << 20, 4 << 20, 16 << 20, 64 << 20];

/// Gives each disk its size. Healing a disk removes it.
pub fn limit_disks(world: &World) {
    let mut random = Random::new(world.seed);
    for node in world.nodes().filter(|_| world.options.is_imbalanced) {
        let room = ROOM_BYTES[random.below(ROOM_BYTES.len() as u64) as usize];
        world.disk(node).set_room(Some(room));
    }
}

pub async fn run(world: Arc<World>, until: Instant) {
    let mut client = Client::new(&world, CLIENT as i32);
    for topic in Shifts::TOPICS {
        clients::create_topic(&mut client, topic, 1, until).await;
    }
    let session = Session::new(Simulated::new(&world, client.id), CLIENT, world.seed);
    let _shifts = Shifts::start(session, SHIFT);
    sleep_until(until).await;
}
