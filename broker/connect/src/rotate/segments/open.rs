//! The segment that takes records. Hot path: a record that follows one of the same output costs one comparison.

use std::collections::HashMap;

use sha2::{Digest, Sha256};

use super::metadata::short;
use crate::audit::Counts;

/// The records of one output and schema that are uploaded together. `T` holds their bytes.
#[derive(Debug)]
pub struct Object<T> {
    /// Of its files in the bucket: the values, and the keys and headers if they are stored.
    pub names: Vec<String>,
    pub schema: u64,
    pub first: i64,
    pub last: i64,
    pub records: u64,
    pub bytes: u64,
    pub contents: T,
    /// Of its offsets and timestamps.
    hash: u64,
    touched_ms: i64,
}

impl<T> Object<T> {
    pub(super) fn new(names: Vec<String>, schema: u64, range: (i64, i64), contents: T) -> Self {
        Object {
            names,
            schema,
            first: range.0,
            last: range.1,
            records: 0,
            bytes: 0,
            contents,
            hash: 0,
            touched_ms: 0,
        }
    }

    pub(super) fn add(&mut self, offset: i64, timestamp: Option<i64>, bytes: u64, now_ms: i64) {
        self.last = self.last.max(offset);
        self.records += 1;
        self.bytes += bytes;
        self.touched_ms = now_ms;
        // Stored in plans, so it must never change.
        for number in [offset, timestamp.unwrap_or(-1)] {
            let mixed = (self.hash ^ number as u64).wrapping_add(1);
            self.hash = mixed.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
        }
    }
}

#[derive(Debug)]
pub(super) struct Open<T> {
    pub first: i64,
    /// See [`super::Segments::repeat`].
    pub end: Option<i64>,
    pub counts: Counts,
    /// By their first offsets.
    pub objects: Vec<Object<T>>,
    /// Each output's objects that take records, oldest first.
    taking: HashMap<String, Vec<usize>>,
    /// The output and object of the previous record.
    recent: (String, Option<usize>),
    /// When its first object began. Paths that follow the wall clock use this time.
    pub clock_ms: Option<i64>,
    /// The record time from which `rotate.interval.ms` counts.
    pub base_time_ms: Option<i64>,
    pub deadline_ms: Option<i64>,
    /// No object has been without a record since before this time.
    pub idle_since_ms: Option<i64>,
}

impl<T> Open<T> {
    pub fn new(first: i64) -> Self {
        Open {
            first,
            end: None,
            counts: Counts::default(),
            objects: Vec::new(),
            taking: HashMap::new(),
            recent: (String::new(), None),
            clock_ms: None,
            base_time_ms: None,
            deadline_ms: None,
            idle_since_ms: None,
        }
    }

    /// The index of the output's object that takes records of this schema.
    pub fn find(&mut self, output: &str, schema: u64) -> Option<usize> {
        let has_schema = |at: &usize| self.objects[*at].schema == schema;
        if self.recent.0 != output || !self.recent.1.as_ref().is_some_and(has_schema) {
            output.clone_into(&mut self.recent.0);
            let taking = self.taking.get(output);
            self.recent.1 = taking.and_then(|all| all.iter().copied().rfind(has_schema));
        }
        self.recent.1
    }

    /// The output's object that began last.
    pub fn newest(&self, output: &str) -> Option<&Object<T>> {
        Some(&self.objects[*self.taking.get(output)?.last()?])
    }

    /// The output's objects take no more records, except the newest if it has this schema.
    pub fn seal(&mut self, output: &str, schema: u64) {
        if let Some(taking) = self.taking.get_mut(output) {
            let newest = taking.pop().filter(|at| self.objects[*at].schema == schema);
            taking.clear();
            taking.extend(newest);
            self.recent.1 = None;
        }
    }

    pub fn push(&mut self, output: &str, object: Object<T>) -> usize {
        let index = self.objects.len();
        self.objects.push(object);
        self.taking
            .entry(output.to_owned())
            .or_default()
            .push(index);
        index
    }

    /// The time of the last record of the object that has been idle longest.
    pub fn least_recent_ms(&self) -> Option<i64> {
        self.objects.iter().map(|o| o.touched_ms).min()
    }

    /// Records that the brokers had, whatever became of them.
    pub fn records(&self) -> u64 {
        let counts = &self.counts;
        counts.written + counts.filtered + counts.dead_lettered + counts.skipped
    }

    /// See [`super::PlannedSegment::layout`].
    pub fn layout(&self, bucket: &str) -> u64 {
        let mut hash = Sha256::new();
        for object in &self.objects {
            for name in &object.names {
                // Neither has a NUL.
                hash.update(format!("{bucket}\0{name}\0"));
            }
            hash.update(object.hash.to_be_bytes());
        }
        short(hash)
    }
}
