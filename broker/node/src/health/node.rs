//! The problems that only this node can see: its disk, its replicas, its connections and, on the active controller, voters and moves.

use std::collections::BTreeSet;

use ottla_base::problems::{Problem, Severity, SubjectType};
use ottla_log::Trouble;
use ottla_raft::{DiskState, node_of};

use super::Health;
use super::finding::named;

impl Health {
    /// Does not touch the disk.
    pub(super) fn check_node(&self) -> Vec<Problem> {
        let found = self
            .storage_problems()
            .into_iter()
            .chain(self.blocked_connections())
            .chain(self.corrupt_topics())
            .chain(self.tiering_problems.list())
            .chain(self.link_problems.list());
        self.node_problems
            .replace(found.chain(self.controller_problems()));
        self.node_problems.list()
    }

    fn storage_problems(&self) -> Vec<Problem> {
        let groups = self.sources.topics.groups();
        let id = self.sources.metadata.node_id().to_string();
        let problem = |kind: &str, cause: &str, remedy: &str| {
            Problem::new(kind, SubjectType::Broker, &id, cause, remedy)
        };
        let mut found = Vec::new();
        match groups.trouble() {
            Some(Trouble::Failed(reason)) => {
                let cause = format!("its storage has failed and takes no writes: {reason}");
                let remedy = "Repair or replace the disk, then restart the broker.";
                return vec![problem("disk_failed", &cause, remedy)];
            }
            Some(Trouble::DiskFull) => found.push(problem(
                "disk_full",
                "its disk is full, so it refuses new records",
                "Enlarge the volume, delete topics, or lower their retention.",
            )),
            None => {}
        }
        let stall = match groups.disk().state() {
            DiskState::Healthy => None,
            DiskState::Slow | DiskState::Degraded => {
                Some(("its disk is very slow", Severity::Warning))
            }
            DiskState::Offline => Some((
                "its disk has stalled, and other nodes have taken over",
                Severity::Warning,
            )),
            _ => Some(("its disk does not respond", Severity::Fault)),
        };
        let remedy =
            "Check the volume and its throughput limit. The broker recovers when the disk does.";
        found.extend(stall.map(|(cause, severity)| {
            problem("disk_stalled", cause, remedy).with_severity(severity)
        }));
        let stopped = Vec::from_iter(groups.stopped_groups());
        if !stopped.is_empty() {
            found.push(problem(
                "replica_stopped",
                &format!("it has stopped {}", named("Raft group", &stopped)),
                "Keep its data directory, and read the cause in its log.",
            ));
        }
        found
    }

    fn blocked_connections(&self) -> Option<Problem> {
        let blocked = Vec::from_iter(self.sources.session.blocked_nodes());
        (!blocked.is_empty()).then(|| {
            Problem::new(
                "connection_blocked",
                SubjectType::Broker,
                self.sources.metadata.node_id().to_string(),
                format!("{} cannot connect to it", named("node", &blocked)),
                "Check the firewall and its advertised address. Meanwhile those nodes use connections that it opens.",
            )
            .with_severity(Severity::Warning)
        })
    }

    fn corrupt_topics(&self) -> Vec<Problem> {
        let (topics, broker) = (&self.sources.topics, self.sources.metadata.node_id());
        let groups = topics.groups().all().into_iter();
        let corrupt: BTreeSet<_> = groups.flat_map(|g| g.corrupt_partitions()).collect();
        if corrupt.is_empty() {
            return Vec::new();
        }
        let problems = topics.all().into_iter().filter_map(|served| {
            let replicas = served.replicas();
            let affected = replicas.filter(|(_, replica)| corrupt.contains(&replica.partition.id));
            let indexes = Vec::from_iter(affected.map(|(index, _)| index));
            let problem = Problem::new(
                "data_corrupt",
                SubjectType::Topic,
                &*served.topic.name,
                format!("broker {broker} cannot read records of {}", named("partition", &indexes)),
                "Start any other replica, so that it is repaired. Otherwise follow the runbook OttlaDamagedData.",
            );
            (!indexes.is_empty()).then(|| problem.in_part(format!("broker {broker}")))
        });
        problems.collect()
    }

    fn controller_problems(&self) -> Vec<Problem> {
        let metadata = &self.sources.metadata;
        if !metadata.is_leader() {
            return Vec::new();
        }
        let voters = metadata.voters().into_iter().flatten();
        let behind = voters.filter(|voter| !voter.in_sync).map(|voter| {
            Problem::new(
                "controller_out_of_sync",
                SubjectType::Broker,
                node_of(voter.replica).to_string(),
                "it is a voter of the metadata quorum and is out of sync",
                "Start it, or check its disk and network. Do not stop another controller meanwhile.",
            )
        });
        let moves = self.sources.controller.space_problems();
        let blocked = (!moves.is_empty()).then(|| {
            Problem::new(
                "move_blocked",
                SubjectType::Cluster,
                metadata.current().cluster_id().unwrap_or_default(),
                moves.join("; "),
                "Remove the obstacle, or cancel the reassignment.",
            )
        });
        let found = behind.chain(blocked);
        found
            .map(|problem| problem.with_severity(Severity::Warning))
            .collect()
    }
}
