//! Unequal disks in every round, and in half of the ordinary ones a load that alternates between two topics.

use std::time::Duration;

use ottla_tests::client::Topic;
use ottla_tests::history::Recorder;
use ottla_tests::workload::{Session, Shifts, Tcp};

use super::hosts::Hosts;
use super::round::REQUEST_TIMEOUT;

const MIB: u64 = 1 << 20;
const DISK_BYTES: [u64; 3] = [1536 * MIB, 3072 * MIB, 6144 * MIB];
/// Short enough for the balancer to see each shift.
pub const WINDOW: (&str, &str) = ("ottla.rebalance.window.ms", "8000");
const SHIFT: Duration = Duration::from_secs(8);

pub fn draw_disks(hosts: &mut Hosts) {
    let mut draw = || DISK_BYTES[hosts.random.below(DISK_BYTES.len() as u64) as usize];
    let sizes = Vec::from_iter(hosts.cluster.ids().iter().map(|_| draw()));
    let mib = Vec::from_iter(sizes.iter().map(|bytes| bytes / MIB));
    println!("disks of {mib:?} MiB");
    hosts.set_disk_sizes(sizes);
}

pub async fn start_shifts(hosts: &mut Hosts) -> Shifts {
    let places = hosts.places();
    let mut connection = places.any().await.expect("a broker is up");
    for name in Shifts::TOPICS {
        let topic = Topic {
            name,
            partitions: 1,
            configs: &[("retention.ms", "10000"), ("segment.ms", "1000")],
        };
        connection.create_topic(topic).await.expect("a topic");
    }
    let transport = Tcp::new(places.brokers(), REQUEST_TIMEOUT, &Recorder::default());
    Shifts::start(Session::new(transport, 0, hosts.random.number()), SHIFT)
}
