//! How far consumer groups are behind, topic by topic: the groups that this broker coordinates, in the partitions
//! that have a replica here.
//!
//! Each look covers the groups with members, and a limited number of all groups, continuing where the last look ended.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::fmt::Write as _;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ottla_base::metric_text::{begin, label};
use ottla_coordinator::{Command, GroupOffsets, Response, TopicOffsets, successor};
use ottla_proto::limits::{
    GROUP_LAG_LOOK_MS, GROUP_LAG_LOOK_OFFSETS, GROUP_LAG_NAME_BYTES, GROUP_LAG_NAMES,
};
use tokio::sync::watch;

use crate::coordinator::Coordinators;
use crate::partitions::topics::Topics;

const NAME: &str = "ottla_group_lag_records";

/// Records that groups have not committed yet, as of the last look.
#[derive(Default)]
pub struct Lags(Mutex<Told>);

impl Lags {
    /// Looks until `stopping`.
    pub async fn run(
        self: Arc<Self>,
        coordinators: Arc<Coordinators>,
        topics: Arc<Topics>,
        mut stopping: watch::Receiver<bool>,
    ) {
        let mut ticks = tokio::time::interval(Duration::from_millis(GROUP_LAG_LOOK_MS));
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut passes = Passes::default();
        loop {
            tokio::select! {
                            // It is told once, to stop.
                            _ = stopping.changed() => return,
                            _ = ticks.tick() => {
             let lags = passes.look(&coordinators, &topics).await;
             *self.0.lock().expect("never poisoned") = Told::of(lags);
            }
                        }
        }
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

/// Passes over all groups. With many idle groups, a pass takes several looks.
#[derive(Default)]
struct Passes {
    current: Pass,
    /// The result of the last complete one.
    last: Vec<Lag>,
}

impl Passes {
    async fn look(&mut self, coordinators: &Coordinators, topics: &Topics) -> Vec<Lag> {
        let is_fresh = self.current.position == Position::default();
        let mut offsets = 0;
        while offsets < GROUP_LAG_LOOK_OFFSETS {
            let Some(groups) = self.current.advance(coordinators, topics, false).await else {
                self.last = std::mem::take(&mut self.current).lags;
                match is_fresh {
                    true => return self.last.clone(),
                    false => break,
                }
            };
            let all_topics = groups.iter().flat_map(|group| &group.topics);
            offsets += all_topics.map(|t| t.partitions.len()).sum::<usize>();
        }
        let (mut active, mut ids) = (Pass::default(), HashSet::new());
        while let Some(groups) = active.advance(coordinators, topics, true).await {
            ids.extend(groups.into_iter().map(|group| group.group_id));
        }
        let idle = self.last.iter().filter(|lag| !ids.contains(&lag.group));
        idle.cloned().chain(active.lags).collect()
    }
}

#[derive(Default)]
struct Pass {
    position: Position,
    /// The highest so far.
    lags: Vec<Lag>,
}

/// The next group: its partition of `__consumer_offsets`, and its id.
type Position = (i32, String);

impl Pass {
    /// Measures the next few groups, and returns them. `None` at the end. Waits for groups that are being loaded.
    async fn advance(
        &mut self,
        coordinators: &Coordinators,
        topics: &Topics,
        with_members_only: bool,
    ) -> Option<Vec<GroupOffsets>> {
        let (index, from) = self.position.clone();
        let command = Command::ScanOffsets {
            from,
            with_members_only,
        };
        let groups = match coordinators.ask_partition(index, command).await {
            Ok(Response::FetchOffsets(groups)) => groups,
            _ => Vec::new(),
        };
        self.position = match groups.last() {
            Some(last) => (index, successor(&last.group_id)),
            None => {
                let mut partitions = coordinators.stored_partitions().into_iter();
                (partitions.find(|next| *next > index)?, String::new())
            }
        };
        for group in &groups {
            self.lags.extend(group.topics.iter().filter_map(|topic| {
                Some(Lag {
                    records: lag_of(topic, topics)?,
                    group: group.group_id.clone(),
                    topic: topic.name.clone(),
                })
            }));
        }
        if self.lags.len() > 2 * GROUP_LAG_NAMES {
            keep_highest(&mut self.lags);
        }
        Some(groups)
    }
}

/// Keeps the lags that can be reported: the highest of all, and the highest of those with short names.
fn keep_highest(lags: &mut Vec<Lag>) {
    lags.sort_by_key(|lag| Reverse(lag.records));
    let mut is_first = true;
    lags.retain(|lag| std::mem::take(&mut is_first) || lag.group.len() <= GROUP_LAG_NAME_BYTES);
    lags.truncate(GROUP_LAG_NAMES + 1);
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
        keep_highest(&mut lags);
        let furthest = lags.first().map_or(0, |lag| lag.records);
        lags.retain(|lag| lag.group.len() <= GROUP_LAG_NAME_BYTES);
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
