//! A model test of a connector's life. A seed draws a history of configuration changes, stops, kills, paused workers,
//! outages, moved offsets, added partitions, recreated topics and retention. The S3 sink, its converters, transforms
//! and auditor, and `audit verify` are real; the brokers, the task loop and the bucket are simulated. When a task
//! fails, an operator does what its message says. In the end every record is in exactly one object, unless the history
//! explains why not, and every chain verifies.
//! `ottla-connect-sinks` does the same for the OpenSearch and webhook sinks.
//!
//! `OTTLA_HISTORY_SEEDS` is the number of seeds, and `OTTLA_HISTORY_FIRST` the first one. The auditor schedules
//! checkpoints by the real clock, so a seed with auditing may need several runs to fail again.

mod checks;
mod config;
mod operator;
mod store;
mod task;
mod world;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use ottla_connect_sdk::testing::{assert_none, variable};
use rand::RngExt;

use self::world::{Defect, World};

const EVENTS: usize = 40;

impl World {
    fn step(&mut self) {
        match self.random.random_range(0..100) {
            0..45 => self.produce(),
            45..55 => {
                self.stop();
                self.change();
            }
            55..62 => self.kill(),
            62..69 => {
                self.kill();
                self.change();
            }
            69..72 => self.stop(),
            72..78 => {
                self.note("pause the worker");
                self.paused.extend(self.task.take());
                if self.random.random_bool(0.5) {
                    self.change();
                }
            }
            78..84 => self.wake(),
            84..89 => {
                let down = !self.down.fetch_xor(true, Ordering::Relaxed);
                self.note(format!("bucket down: {down}"));
            }
            89..92 => self.move_offsets(),
            92..94 => self.add_partition(),
            94..96 => self.recreate_topic(),
            _ => self.expire(),
        }
        let rounds = self.random.random_range(1..8);
        self.run(rounds);
    }
}

/// The kinds of failure that the operator resolved, or what is wrong.
fn run(seed: u64, defect: Option<Defect>) -> Result<BTreeMap<&'static str, u64>, String> {
    let mut world = World::new(seed, defect);
    (0..EVENTS).for_each(|_| world.step());
    world.settle();
    match world.check() {
        Ok(()) => Ok(std::mem::take(&mut world.remedies)),
        Err(wrong) => Err(format!("seed {seed}: {wrong}\n{}", world.notes.join("\n"))),
    }
}

#[test]
fn every_record_is_delivered_once_and_every_chain_verifies() {
    let first = variable("OTTLA_HISTORY_FIRST", 0);
    let (mut remedies, mut failed) = (BTreeMap::new(), Vec::new());
    for seed in first..first + variable("OTTLA_HISTORY_SEEDS", 20) {
        let resolved = run(seed, None).map_err(|wrong| failed.push(wrong));
        for (kind, count) in resolved.unwrap_or_default() {
            *remedies.entry(kind).or_insert(0) += count;
        }
    }
    println!("failures that were resolved: {remedies:?}");
    assert_none(&failed);
}

#[test]
fn rare_histories_pass() {
    let seeds = [
        // A paused worker writes its manifest after the offsets were moved.
        103, // The topic is recreated while a plan of an earlier configuration fails.
        304,
        // The connector leaves a folder in which only one of two partitions has begun a chain.
        755,
    ];
    assert_none(&Vec::from_iter(
        seeds.into_iter().filter_map(|seed| run(seed, None).err()),
    ));
}

#[test]
fn the_checks_find_injected_defects() {
    for (defect, finding) in [
        (Defect::ForgetsPlans, "objects, but at most"),
        (Defect::SkipsPlans, "is in no object"),
        (Defect::LosesManifests, "does not verify"),
    ] {
        let found = |seed| run(seed, Some(defect)).is_err_and(|wrong| wrong.contains(finding));
        assert!((0..100).any(found), "{defect:?}");
    }
}
