//! Notices a recovery of the topics that a rule writes. Their lost records are not written again: a partition move skips
//! leader epochs too, and must not repeat alerts.

use std::collections::BTreeSet;

use ottla_connect::time::iso_timestamp;

use super::Task;
use crate::sql::task::formats::epochs::{Output, SKIPPED_EPOCHS};
use crate::sql::task::setup::{Setup, hash};

const CHECK_MS: i64 = 5_000;

/// Each slot's topics, and what is missing if they lose records. The topics of all INSERTs count as one.
fn topics(setup: &Setup) -> impl Iterator<Item = (usize, &[String], &str)> {
    let repartition = setup.topics.repartition.as_ref();
    let repartition = repartition.map(|topic| std::slice::from_ref(&topic.name));
    let dead_letters = &setup.handler.policy.dead_letter_topic;
    let all = [
        (setup.config.rule.targets(), "alerts"),
        (repartition.unwrap_or_default(), "alerts"),
        (setup.config.late_topic.as_slice(), "late records"),
        (dead_letters.as_slice(), "dead letters"),
    ];
    let slots = all.into_iter().enumerate();
    slots.filter_map(|(slot, (names, what))| (!names.is_empty()).then_some((slot, names, what)))
}

fn skips(epochs: &[i32]) -> i64 {
    epochs
        .iter()
        .map(|epoch| i64::from(epoch / SKIPPED_EPOCHS))
        .sum()
}

fn observe(before: Option<Output>, topic: u32, epochs: &[i32], now: i64) -> Output {
    let at = match before.filter(|before| before.topic == topic) {
        None => 0,
        Some(before) => match epochs.get(..before.partitions).map(skips) {
            Some(skips) if skips == before.skips => before.at,
            // Fewer partitions or skips follow from restored metadata.
            _ => now,
        },
    };
    Output {
        topic,
        partitions: epochs.len(),
        skips: skips(epochs),
        at,
    }
}

impl Task {
    pub(super) fn check_outputs(&mut self, setup: &Setup) {
        let now = setup.cluster.now();
        if (0..CHECK_MS).contains(&(now - self.outputs_checked_at)) {
            return;
        }
        let names = topics(setup).flat_map(|(_, names, _)| names);
        let names = BTreeSet::from_iter(names.map(String::as_str));
        let found = setup.cluster.current_epochs(&Vec::from_iter(names));
        self.outputs_checked_at = setup.cluster.now();
        for (slot, names, _) in topics(setup) {
            let each = names.iter().map(|name| found.get(name).cloned());
            let Some((id, epochs)) = each.collect::<Option<(String, Vec<_>)>>() else {
                continue;
            };
            let (topic, epochs) = (hash(&id.into()) as u32, &epochs.concat());
            for partition in self.partitions.values_mut() {
                let stored = &mut partition.progress.outputs[slot];
                let output = observe(*stored, topic, epochs, now);
                partition.is_dirty |= stored.replace(output) != Some(output);
            }
        }
        for warning in self.output_warnings(setup, now) {
            tracing::warn!("{}: {warning}", setup.group);
        }
    }

    pub(super) fn output_warnings(&self, setup: &Setup, since: i64) -> Vec<String> {
        let warnings = topics(setup).filter_map(|(slot, names, what)| {
            let name = names.join(" or ");
            let outputs = self.partitions.values().filter_map(|partition| partition.progress.outputs[slot]);
            let at = outputs.map(|output| output.at).max().filter(|at| *at >= since)?;
            Some(format!(
                "topic {name} was recovered or moved (found at {}). Ignore this after a move, or after a failover \
                 that gave no warning. After a recovery, {what} can be missing: set the rule's offsets back to before the backup to write them again",
                iso_timestamp(at)
            ))
        });
        warnings.collect()
    }
}
