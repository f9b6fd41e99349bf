//! Starts a new segment in a partition's route when its forecast names another column family. Runs on the writer thread.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use ottla_proto::ids::PartitionId;
use ottla_proto::limits::RECLAIM_LOOK_MS;

use crate::lifetime::{Class, Forecast, Lifetime};
use crate::probe::has_batch;
use crate::reclaim::retry;
use crate::rocks::Database;
use crate::routes::{self, Segment};
use crate::store::Op;

/// Whether the data directory's format allows additional column families and direct write. It never changes back to false.
pub(crate) type Permission = Box<dyn Fn() -> bool + Send>;

/// A batch whose route does not lead to the class of its forecast.
pub(crate) struct Switch {
    pub partition: PartitionId,
    pub offset: i64,
    pub class: Class,
}

struct Entry {
    forecast: Forecast,
    /// Consecutive switches that were not possible, and when to try again.
    refused: Option<(u32, Instant)>,
}

#[derive(Default)]
pub(crate) struct Placement {
    partitions: HashMap<PartitionId, Entry>,
    permission: Option<Permission>,
    asked_at: Option<Instant>,
    is_permitted: bool,
}

impl Placement {
    pub(crate) fn permit_when(&mut self, permission: Permission) {
        (self.permission, self.asked_at) = (Some(permission), None);
    }

    pub(crate) fn expect(&mut self, lifetimes: Vec<(PartitionId, Option<Lifetime>)>) {
        for (partition, lifetime) in lifetimes {
            let known = self.partitions.get(&partition);
            match lifetime.map(Class::of) {
                None => drop(self.partitions.remove(&partition)),
                Some(class) if known.is_some_and(|e| e.forecast.configured == class) => {}
                Some(class) => {
                    let (forecast, refused) = (Forecast::new(class), None);
                    self.partitions
                        .insert(partition, Entry { forecast, refused });
                }
            }
        }
    }

    /// Updates the forecasts with a write's operations, and returns the switches to try before it.
    pub(crate) fn switches(&mut self, db: &Database, ops: &[Op], now: Instant) -> Vec<Switch> {
        let mut switches = Vec::new();
        if self.partitions.is_empty() || !self.is_permitted(now) {
            return switches;
        }
        let routes = db.routes.read();
        for op in ops {
            match *op {
                Op::PutBatch {
                    partition,
                    base_offset: offset,
                    ..
                } => {
                    let Some(entry) = self.partitions.get_mut(&partition) else {
                        continue;
                    };
                    let class = entry.forecast.written(offset, now);
                    if routes.segment(partition, offset).class != class
                        && entry.refused.is_none_or(|(_, until)| now >= until)
                    {
                        // Counts as refused until `switched` says otherwise.
                        let refusals = entry.refused.map_or(0, |(refusals, _)| refusals);
                        entry.refused = Some((refusals.saturating_add(1), now + retry(refusals)));
                        switches.push(Switch {
                            partition,
                            offset,
                            class,
                        });
                    }
                }
                Op::DeleteBatches {
                    partition,
                    to,
                    bytes: 1..,
                    ..
                } if to < i64::MAX => {
                    if let Some(entry) = self.partitions.get_mut(&partition) {
                        entry.forecast.trimmed(to, now);
                    }
                }
                _ => {}
            }
        }
        switches
    }

    pub(crate) fn switched(&mut self, partition: PartitionId) {
        if let Some(entry) = self.partitions.get_mut(&partition) {
            entry.refused = None;
        }
    }

    pub(crate) fn is_permitted(&mut self, now: Instant) -> bool {
        let pause = Duration::from_millis(RECLAIM_LOOK_MS);
        if !self.is_permitted && self.asked_at.is_none_or(|at| now - at >= pause) {
            self.asked_at = Some(now);
            self.is_permitted = self.permission.as_ref().is_some_and(|ask| ask());
        }
        self.is_permitted
    }
}

impl Switch {
    /// The route after the switch, without the segments that have become empty. `None` if the partition has a batch at
    /// or above the offset, or cannot be read. All earlier writes must be in the database.
    pub(crate) fn route(&self, db: &Database) -> Option<Vec<Segment>> {
        let old = db.routes.read().of(self.partition).to_vec();
        let mut starts = Vec::new();
        for segment in old {
            if has_batch(db, self.partition, segment, self.offset)? {
                return None;
            }
            if has_batch(db, self.partition, segment, segment.from)? {
                starts.push((segment.from, segment.class));
            }
        }
        starts.push((self.offset, self.class));
        Some(routes::route(starts))
    }
}
