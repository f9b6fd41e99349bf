//! Runs the balancer on a copy of the metadata, to show what it would do.
use std::collections::BTreeSet;
use std::sync::Arc;

use ottla_base::balance::{Action, BrokerLoad, Plan, Step};
use ottla_proto::ids::{GroupId, NodeId};
use ottla_proto::metadata::{Group, Image, MetadataRecord, records, replay_all};

use super::{Balancer, data_groups, plan};
use crate::load::Loads;
use crate::space::Ledger;

/// No further decision is simulated once there are this many steps.
const STEPS: usize = 200;

pub(crate) fn preview(
    mut image: Arc<Image>,
    gone: &BTreeSet<NodeId>,
    mut space: Ledger,
    mut loads: Loads,
) -> Plan {
    let mut preview = Plan::default();
    preview.measuring = loads.is_incomplete || loads.is_unsteady;
    preview.brokers = brokers(&image, gone, &loads);
    // Without their partitions, splits are wanted but not recorded.
    loads.splits.values_mut().for_each(|sizes| *sizes = None);
    // The steps that wait for the budget are listed too.
    loads.budget = None;
    let step = |action, group: &Group, from: &[NodeId], to: &[NodeId]| {
        let mut step = Step::new(action, group.id.0);
        (step.partitions, step.bytes) = (group.partitions, loads.of(group.id).bytes);
        (step.from, step.to) = (from.to_vec(), to.to_vec());
        step
    };
    let moving = data_groups(&image).filter(|group| group.is_moving());
    let moving = moving.map(|group| step(Action::Moving, group, group.home(), &group.members));
    preview.steps.extend(moving);
    while !preview.truncated {
        let moves = data_groups(&image).filter(|group| group.is_moving());
        let completed: Vec<_> = moves.flat_map(|group| completion(&image, group)).collect();
        image = replay(&image, &completed);
        let next = plan(&image, gone, &BTreeSet::new(), space, &loads, true);
        let (listed, mut records) = (preview.steps.len(), next.decision.records);
        records.retain(|record| matches!(record, MetadataRecord::Group(_)));
        for record in &records {
            if let MetadataRecord::Group(record) = record
                && let Some(group) = image.group(GroupId(record.group_id))
            {
                let action = match record.members.iter().all(|id| group.members.contains(id)) {
                    true => Action::Reorder,
                    false => Action::Move,
                };
                preview
                    .steps
                    .push(step(action, group, &group.members, &record.members));
            }
        }
        let splits = next.splits.iter().filter_map(|id| image.group(*id));
        preview
            .steps
            .extend(splits.map(|group| step(Action::Split, group, &group.members, &group.members)));
        for merge in &next.merges {
            let both = image.group(merge.source).zip(image.group(merge.target));
            let moved = both.map(|(from, to)| step(Action::Move, from, &from.members, &to.members));
            preview.steps.extend(moved);
        }
        if preview.steps.len() == listed {
            break;
        }
        preview.truncated =
            !next.splits.is_empty() || !next.merges.is_empty() || preview.steps.len() >= STEPS;
        (image, space) = (replay(&image, &records), next.space);
    }
    preview
}

fn replay(image: &Arc<Image>, records: &[MetadataRecord]) -> Arc<Image> {
    replay_all(image, image.applied_offset() + 1, records)
        .expect("the records were made for this image")
}

/// The records with which a group's move ends.
pub(super) fn completion(image: &Image, group: &Group) -> [MetadataRecord; 2] {
    let mut in_sync = group.members.to_vec();
    in_sync.retain(|id| image.live_broker(*id).is_some());
    let leader = group.leader.filter(|id| in_sync.contains(id));
    let settled = records::Group {
        group_id: group.id.0,
        members: group.members.to_vec(),
        by_hand: group.by_hand,
        ..records::Group::default()
    };
    let led = records::LeaderChange {
        group_id: group.id.0,
        leader: leader.or(in_sync.first().copied()).unwrap_or(-1),
        leader_epoch: group.leader_epoch.saturating_add(1),
        in_sync,
    };
    [
        MetadataRecord::Group(settled),
        MetadataRecord::LeaderChange(led),
    ]
}

pub(super) fn brokers(image: &Image, gone: &BTreeSet<NodeId>, loads: &Loads) -> Vec<BrokerLoad> {
    let current = Loads {
        peaks: loads.groups.clone(),
        ..Loads::default()
    };
    let balancer = Balancer::new(image, gone, Ledger::default(), &current);
    let both = image.brokers().zip(&balancer.model.loads);
    let described = both.map(|(broker, vector)| {
        let mut load = BrokerLoad::default();
        (load.id, load.rack) = (broker.id, broker.rack.clone());
        load.groups = data_groups(image)
            .filter(|g| g.members.contains(&broker.id))
            .count();
        [
            load.stored_bytes,
            load.replicated_bytes_per_second,
            load.leader_bytes_per_second,
            load.leader_partitions,
        ] = vector.map(|value| value.round() as u64);
        load
    });
    described.collect()
}
