//! Reports this broker's sizes, traffic and free space to the controller, and learns which moves may copy data.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ottla_controller::space::Reservation;
use ottla_proto::ids::{GroupId, METADATA_GROUP, PartitionId};
use ottla_proto::limits::{FIRST_COPY_BYTES_PER_S, MOVE_REPORT_MS};
use ottla_proto::metadata::Image;
use ottla_proto::peer::{DataSize, DiskUsage, PartitionSizes, Reservations};
use ottla_raft::{DiskState, Groups, Usage};
use tokio::time::{Instant, sleep};

use crate::controller_client::{ControlError, Controllers};
use crate::metadata::Metadata;

/// The time constant of the moving average of traffic.
const TRAFFIC_WINDOW: Duration = Duration::from_secs(60);

/// The controller's last answer. `None`: it runs an older release, which reserves nothing.
pub struct ReservedSpace(Mutex<Option<BTreeSet<Reservation>>>);

impl Default for ReservedSpace {
    fn default() -> Self {
        ReservedSpace(Mutex::new(Some(BTreeSet::new())))
    }
}

impl ReservedSpace {
    pub(super) fn allows(&self, wanted: Reservation) -> bool {
        let reserved = self.0.lock().expect("never poisoned");
        reserved.as_ref().is_none_or(|all| all.contains(&wanted))
    }

    fn set(&self, answer: Option<&Reservations>) {
        *self.0.lock().expect("never poisoned") =
            answer.map(|list| Reservation::all_of(list).collect());
    }
}

#[derive(Clone, Copy)]
struct Traffic {
    at: Instant,
    appended_bytes: u64,
    bytes_per_s: f64,
}

impl Traffic {
    fn after(earlier: Option<&Traffic>, appended_bytes: u64, at: Instant) -> Traffic {
        let bytes_per_s = earlier.map_or(0.0, |earlier| {
            let window = TRAFFIC_WINDOW.as_secs_f64();
            let new = appended_bytes.saturating_sub(earlier.appended_bytes) as f64;
            (earlier.bytes_per_s * window + new) / (window + (at - earlier.at).as_secs_f64())
        });
        Traffic {
            at,
            appended_bytes,
            bytes_per_s,
        }
    }
}

/// Of groups, and of single partitions in them.
type Meters = BTreeMap<(GroupId, Option<PartitionId>), Traffic>;

pub struct UsageReporter {
    pub metadata: Arc<Metadata>,
    pub groups: Arc<Groups>,
    pub controllers: Arc<Controllers>,
    pub reserved: Arc<ReservedSpace>,
}

impl UsageReporter {
    /// Reports once per heartbeat interval, and more often while this broker takes part in a move.
    pub async fn run(self) {
        let interval =
            Duration::from_millis(self.metadata.config().lifecycle.heartbeat_interval_ms);
        let (mut meters, mut held) = (Meters::new(), None::<Reservations>);
        loop {
            let splits = held.as_ref().map_or(&[][..], |held| &held.splits);
            let usage = DiskUsage {
                held: held.clone(),
                ..self.measure(&mut meters, splits)
            };
            held = match self.controllers.report_usage(usage, interval * 2).await {
                Ok(reservations) => Some(reservations),
                Err(ControlError::Refused(_)) => None,
                Err(error) => {
                    tracing::debug!(%error, "failed to report the disk usage");
                    sleep(interval).await;
                    continue;
                }
            };
            self.reserved.set(held.as_ref());
            let due = Instant::now() + interval;
            loop {
                sleep(Duration::from_millis(MOVE_REPORT_MS)).await;
                if Instant::now() >= due || (held.is_some() && self.takes_part_in_a_move()) {
                    break;
                }
            }
        }
    }

    fn takes_part_in_a_move(&self) -> bool {
        let (image, me) = (self.metadata.current(), self.metadata.node_id());
        image
            .groups()
            .any(|group| group.is_moving() && group.has_replica(me))
            || moving_partitions(&image).any(|(group, _)| self.groups.get(group).is_some())
    }

    fn measure(&self, meters: &mut Meters, splits: &[u32]) -> DiskUsage {
        let (image, now, earlier) = (
            self.metadata.current(),
            Instant::now(),
            std::mem::take(meters),
        );
        let mut size = |group: GroupId, partition: Option<PartitionId>, usage: Usage| {
            // What a replica receives while it catches up is not the producers' traffic.
            let is_in_sync = image
                .group(group)
                .is_some_and(|g| g.in_sync.contains(&self.metadata.node_id()));
            let key = (group, partition);
            let traffic = Traffic::after(earlier.get(&key), usage.appended_bytes, now);
            meters.extend(is_in_sync.then_some((key, traffic)));
            DataSize {
                bytes: usage.stored_bytes,
                bytes_per_s: traffic.bytes_per_s as u64,
                appended_bytes: usage.appended_bytes,
            }
        };
        let throttle = self.metadata.config().replication.old_records_bytes_per_s;
        let mut usage = DiskUsage {
            room_bytes: self.groups.room_bytes(),
            copy_bytes_per_s: throttle.unwrap_or(FIRST_COPY_BYTES_PER_S),
            is_failing: self.groups.disk().state() >= DiskState::Degraded,
            ..DiskUsage::default()
        };
        for group in self
            .groups
            .all()
            .iter()
            .filter(|group| group.id != METADATA_GROUP)
        {
            usage
                .groups
                .insert(group.id.0, size(group.id, None, group.usage()));
            let moves = image.group(group.id).is_some_and(|g| g.is_moving());
            if let Some((id, offset)) = group.copy_blocked_at()
                && moves
                && group.leader_epoch().is_some()
            {
                usage.corrupt.insert(id.0, offset);
            }
        }
        metrics::gauge!("ottla_placement_blocked_groups", "reason" => "corrupt_data")
            .set(usage.corrupt.len() as f64);
        for (group, id) in moving_partitions(&image) {
            if let Some(running) = self.groups.get(group) {
                usage
                    .partitions
                    .insert(id.0, size(group, Some(id), running.partition_usage(id)));
            }
        }
        for group in splits.iter().filter_map(|id| self.groups.get(GroupId(*id))) {
            let ids = group.partition_ids();
            // Traffic takes two measurements.
            let has_traffic = |id: &PartitionId| earlier.contains_key(&(group.id, Some(*id)));
            let is_measured = ids.iter().any(has_traffic);
            let measure =
                |id: PartitionId| (id.0, size(group.id, Some(id), group.partition_usage(id)));
            let partitions = ids.into_iter().map(measure).collect();
            if is_measured {
                usage
                    .splits
                    .insert(group.id.0, PartitionSizes { partitions });
            }
        }
        usage
    }
}

/// Partitions that move to another group, and their copies.
fn moving_partitions(image: &Image) -> impl Iterator<Item = (GroupId, PartitionId)> {
    let both = image.moves().filter_map(|(from, to)| {
        let (topic, index) = image.partition_by_id(from)?;
        Some([
            (topic.partitions[index as usize].group, from),
            (to.group, to.id),
        ])
    });
    both.flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn traffic_follows_appends_and_ignores_deleted_partitions() {
        let mut traffic = Traffic::after(None, 1 << 40, Instant::now());
        let step = Duration::from_secs(2);
        for _ in 0..300 {
            traffic = Traffic::after(
                Some(&traffic),
                traffic.appended_bytes + 2000,
                traffic.at + step,
            );
        }
        assert_eq!(traffic.bytes_per_s.round() as u64, 1000);
        traffic = Traffic::after(Some(&traffic), 0, traffic.at + TRAFFIC_WINDOW);
        assert_eq!(traffic.bytes_per_s.round() as u64, 500);
    }
}
