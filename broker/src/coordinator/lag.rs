//! How far consumer groups are behind, topic by topic: the groups that this broker coordinates, in the partitions
//! that have a replica here.

use std::cmp::Reverse;
use std::fmt::Write as _;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ottla_connect_worker::metrics::{begin, label};
use ottla_coordinator::{Command, FetchGroup, FetchOffsets, Response, TopicOffsets};
use ottla_proto::limits::{GROUP_LAG_LOOK_MS, GROUP_LAG_NAME_BYTES, GROUP_LAG_NAMES};
use tokio::sync::watch;

use crate::coordinator::Coordinators;
use crate::partitions::topics::Topics;

const NAME: &str = "ottla_group_lag_records";

/// Records that groups have not committed yet, as of the last look.
#[derive(Default)]
pub struct Lags(Mutex<Told>);

impl Lags {
    /// Looks until `stopping`. It asks coordinators for what any client may ask them.
    pub async fn run(
        self: Arc<Self>,
        coordinators: Arc<Coordinators>,
        topics: Arc<Topics>,
        mut stopping: watch::Receiver<bool>,
    ) {
        let mut ticks = tokio::time::interval(Duration::from_millis(GROUP_LAG_LOOK_MS));
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                // It is told once, to stop.
                _ = stopping.changed() => return,
                _ = ticks.tick() => self.look(&coordinators, &topics).await,
            }
        }
    }

    async fn look(&self, coordinators: &Coordinators, topics: &Topics) {
        // It waits for groups that are being loaded.
        let Ok(groups) = coordinators.list_groups(&[]).await else {
            return;
        };
        let mut found = Vec::new();
        for group in groups {
            let asked = FetchGroup {
                group_id: group.group_id.clone(),
                topics: None,
            };
            let command = Command::FetchOffsets(FetchOffsets {
                groups: vec![asked],
                require_stable: false,
            });
            let answer = coordinators.send(&group.group_id, command).await;
            let Ok(Response::FetchOffsets(offsets)) = answer else {
                continue;
            };
            for topic in offsets.into_iter().flat_map(|group| group.topics) {
                if let Some(records) = lag_of(&topic, topics) {
                    found.push(Lag {
                        records,
                        group: group.group_id.clone(),
                        topic: topic.name,
                    });
                }
            }
        }
        *self.0.lock().expect("never poisoned") = Told::of(found);
    }

    /// In Prometheus' text format: each group in each topic, and the furthest of all without labels.
    pub fn write(&self, text: &mut String) {
        let told = self.0.lock().expect("never poisoned");
        begin(text, NAME, "gauge");
        let _ = writeln!(text, "{NAME} {}", told.furthest);
        for lag in &told.by_name {
            let (group, topic, records) = (label(&lag.group), &lag.topic, lag.records);
            let _ = writeln!(
                text,
                "{NAME}{{group=\"{group}\",topic=\"{topic}\"}} {records}"
            );
        }
    }
}

/// Of one group in one topic.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Lag {
    records: i64,
    group: String,
    topic: String,
}

#[derive(Default)]
struct Told {
    furthest: i64,
    by_name: Vec<Lag>,
}

impl Told {
    fn of(mut lags: Vec<Lag>) -> Told {
        let furthest = lags.iter().map(|lag| lag.records).max().unwrap_or(0);
        lags.retain(|lag| lag.group.len() <= GROUP_LAG_NAME_BYTES);
        lags.sort_by_key(|lag| Reverse(lag.records));
        lags.truncate(GROUP_LAG_NAMES);
        Told {
            furthest,
            by_name: lags,
        }
    }
}

/// Over the partitions that have a replica here; `None` if there are none.
fn lag_of(offsets: &TopicOffsets, topics: &Topics) -> Option<i64> {
    let topic = topics.by_name(&offsets.name).ok()?;
    let committed = offsets.partitions.iter().filter(|p| p.offset >= 0);
    let lags = committed.filter_map(|p| {
        let bounds = topic.replica(p.partition).ok()?.partition.bounds();
        // What is deleted is nobody's to read any more.
        let next = p.offset.max(bounds.log_start_offset);
        Some(bounds.high_watermark.saturating_sub(next).max(0))
    });
    lags.reduce(i64::saturating_add)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_furthest_are_told_by_name() {
        let lag = |records, group: &str| Lag {
            records,
            group: group.into(),
            topic: "payments".into(),
        };
        let many = GROUP_LAG_NAMES as i64 + 5;
        let mut lags: Vec<_> = (0..many).map(|n| lag(n, &format!("g{n}"))).collect();
        lags.push(lag(many, &"x".repeat(GROUP_LAG_NAME_BYTES + 1)));
        let told = Told::of(lags);
        assert_eq!((told.furthest, told.by_name.len()), (many, GROUP_LAG_NAMES));
        assert_eq!(told.by_name[0], lag(many - 1, &format!("g{}", many - 1)));
        assert_eq!(told.by_name.last(), Some(&lag(5, "g5")));
        assert_eq!(Told::of(Vec::new()).furthest, 0);

        let mut text = String::new();
        Lags(Mutex::new(Told::of(vec![lag(7, "a \"b\"")]))).write(&mut text);
        let line = r#"ottla_group_lag_records{group="a \"b\"",topic="payments"} 7"#;
        assert!(text.contains(line), "{text}");
    }
}
