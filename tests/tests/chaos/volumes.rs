//! Wrong volumes. Each either is refused or rejoins, so none may lose a record.

use std::fs;
use std::time::Duration;

use ottla_tests::broker::{Broker, copy_directory};
use ottla_tests::random::Random;

use super::hosts::Hosts;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Volume {
    /// The database is not mounted.
    Missing,
    /// A copy of that node's database is mounted in its place.
    Swapped(i32),
    /// A second process is started on a copy, on the same host with other ports.
    Cloned,
    /// The node is restored from a snapshot that is a second old, and perhaps prepared with `ottla recover rejoin`.
    Stale { rejoins: bool },
}

impl Volume {
    pub fn draw(random: &mut Random, other: i32) -> Volume {
        match random.below(5) {
            0 => Volume::Missing,
            1 => Volume::Swapped(other),
            2 => Volume::Cloned,
            kind => Volume::Stale { rejoins: kind == 3 },
        }
    }

    /// Leaves the node with a volume that it can start on, usually stopped.
    pub async fn mount(&self, hosts: &mut Hosts, id: i32) {
        hosts.make_whole().await;
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let (copy, aside) = (scratch.path().join("copy"), scratch.path().join("aside"));
        match self {
            Volume::Missing | Volume::Swapped(_) => {
                let database = hosts.node(id).data().join("db");
                hosts.node(id).kill9();
                fs::rename(&database, &aside).expect("the database moves");
                if let Volume::Swapped(other) = self {
                    hosts.node(*other).snapshot(&copy);
                    copy_directory(&copy.join("db"), &database);
                }
                let said = hosts.node(id).refusal().await;
                assert!(
                    said.contains("is missing") || said.contains("does not belong"),
                    "{said}"
                );
                let _ = fs::remove_dir_all(&database);
                fs::rename(&aside, &database).expect("the database moves back");
            }
            Volume::Cloned => {
                let mut clone = clone_of(hosts, id);
                hosts.node(id).snapshot(&clone.data());
                let said = clone.refusal().await;
                assert!(said.contains("another process at"), "{said}");
            }
            Volume::Stale { rejoins } => {
                hosts.node(id).snapshot(&copy);
                tokio::time::sleep(Duration::from_secs(1)).await;
                hosts.node(id).kill9();
                // The others must have all that this node has acknowledged.
                let others: Vec<i32> = hosts
                    .ids()
                    .into_iter()
                    .filter(|other| *other != id)
                    .collect();
                hosts.cluster.wait_for_in_sync(&others).await;
                hosts.node(id).restore(&copy);
                if *rejoins {
                    hosts.node(id).recover("rejoin", &[]);
                }
            }
        }
    }
}

fn clone_of(hosts: &mut Hosts, id: i32) -> Broker {
    let mut clone = hosts.node(id).twin();
    let host = clone.address.ip();
    let mut listeners = clone.listener().replace(":9092", ":19092");
    if hosts.is_combined(id) {
        listeners += &format!(",CONTROLLER://{host}:19093");
    }
    clone.set("listeners", &listeners);
    clone.set("ottla.metrics.listener", &format!("{host}:19644"));
    clone
}
