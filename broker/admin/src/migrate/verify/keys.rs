//! Compares two compacted logs by the latest record of each key, however far each has been cleaned.
//!
//! Memory is bounded: each pass over the logs covers one range of key hashes, and halves it whenever it holds too many.

use std::collections::HashMap;

use super::log::{
    Bounds, COPY_AGAIN, Comparison, Digest, Log, Position, Record, Resume, Retention,
};
use crate::migrate::cluster::Failure;
use crate::migrate::report::{Finding, counted};

/// A key that either log has from offset `fork` on is left out, because its earlier records may have been cleaned.
pub async fn compare<L: Log>(
    source: &mut L,
    target: &mut L,
    positions: &[Position],
    retention: Retention,
    fork: Option<i64>,
    max_keys: usize,
) -> Result<Comparison, Failure> {
    let at_end = Resume {
        expected: Some(target.bounds().end),
        ..Resume::default()
    };
    let mut tally = Tally {
        source_bounds: source.bounds(),
        target_bounds: target.bounds(),
        positions,
        retention,
        source: Digest::default(),
        target: Digest::default(),
        resumes: vec![at_end; positions.len()],
        differing: Differing::default(),
        expired: Differing::default(),
        expired_digest: Digest::default(),
        last_expired: -1,
        first_shared_on_source: i64::MAX,
        only_on_target: Differing::default(),
        only_on_target_digest: Digest::default(),
        last_only_on_target: -1,
        first_shared: i64::MAX,
    };
    let mut latest: HashMap<u128, [Option<Record>; 2]> = HashMap::new();
    let (mut next, mut width) = (Some(0u128), u128::MAX);
    while let Some(low) = next {
        for side in 0..2 {
            let log = if side == 0 {
                &mut *source
            } else {
                &mut *target
            };
            log.rewind();
            while let Some(record) = log.next().await? {
                if record.key >= low && record.key - low <= width {
                    latest.entry(record.key).or_default()[side] = Some(record);
                }
                while latest.len() > max_keys {
                    width /= 2;
                    latest.retain(|key, _| key - low <= width);
                }
            }
        }
        let is_full = retention.is_full(target);
        for (_, [original, copy]) in latest.drain() {
            let mut records = original.iter().chain(&copy);
            if fork.is_none_or(|fork| records.all(|record| record.offset < fork)) {
                tally.add(original, copy, is_full);
            }
        }
        next = low.checked_add(width).and_then(|high| high.checked_add(1));
    }
    Ok(tally.conclude())
}

/// A number of keys, and the offsets of the first one on both sides.
#[derive(Default)]
struct Differing {
    count: u64,
    first: Option<(Option<i64>, Option<i64>)>,
}

impl Differing {
    fn add(&mut self, count: u64, offsets: (Option<i64>, Option<i64>)) {
        self.count += count;
        let order =
            |(source, target): &(Option<i64>, Option<i64>)| (source.unwrap_or(i64::MAX), *target);
        self.first = self.first.into_iter().chain([offsets]).min_by_key(order);
    }
}

struct Tally<'a> {
    source_bounds: Bounds,
    target_bounds: Bounds,
    positions: &'a [Position],
    retention: Retention,
    source: Digest,
    target: Digest,
    resumes: Vec<Resume>,
    differing: Differing,
    /// Keys that the target lacks, and that its retention was allowed to delete.
    expired: Differing,
    expired_digest: Digest,
    /// Source offsets. Retention deletes the start of a log, so it explains those keys only if they precede all shared
    /// keys.
    last_expired: i64,
    first_shared_on_source: i64,
    only_on_target: Differing,
    only_on_target_digest: Digest,
    /// Target offsets. The source's retention explains keys that it lacks only if they precede all shared keys.
    last_only_on_target: i64,
    first_shared: i64,
}

impl Tally<'_> {
    fn add(&mut self, original: Option<Record>, copy: Option<Record>, is_full: bool) {
        let offsets = (original.map(|r| r.offset), copy.map(|r| r.offset));
        let is_trimmed = self.target_bounds.start > 0;
        match (original, copy) {
            // A tombstone equals a key that has been cleaned away.
            (
                None,
                None
                | Some(Record {
                    is_tombstone: true, ..
                }),
            ) => return,
            (Some(a), None) if a.is_tombstone => {}
            (Some(a), Some(b)) if a.is_tombstone && b.is_tombstone => {}
            (Some(a), Some(b)) if a.matches(&b) => {
                self.source.insert(a.shared_hash(&b));
                self.target.insert(a.shared_hash(&b));
                self.first_shared = self.first_shared.min(b.offset);
                self.first_shared_on_source = self.first_shared_on_source.min(a.offset);
            }
            (Some(a), None) if is_trimmed && (is_full || self.retention.has_expired(&a)) => {
                self.expired.add(1, offsets);
                self.expired_digest.insert(a.hash());
                self.last_expired = self.last_expired.max(a.offset);
            }
            (None, Some(b)) => {
                self.only_on_target.add(1, offsets);
                self.only_on_target_digest.insert(b.hash());
                self.last_only_on_target = self.last_only_on_target.max(b.offset);
            }
            _ => {
                self.differing.add(1, offsets);
                for (digest, record) in [(&mut self.source, original), (&mut self.target, copy)] {
                    if let Some(record) = record.filter(|record| !record.is_tombstone) {
                        digest.insert(record.hash());
                    }
                }
            }
        }
        for (position, resume) in self.positions.iter().zip(&mut self.resumes) {
            let on_source = offsets.0.is_some_and(|offset| offset >= position.source);
            if on_source && let Some(offset) = offsets.1 {
                resume.expected = resume.expected.min(Some(offset));
            }
            if let Some(committed) = position.target {
                let on_target = offsets.1.is_some_and(|offset| offset >= committed);
                resume.skipped += u64::from(on_source && !on_target);
                resume.reread += u64::from(on_target && !on_source);
            }
        }
    }

    fn conclude(mut self) -> Comparison {
        let mut findings = Vec::new();
        if let Some(first) = self.expired.first {
            let count = self.expired.count;
            if self.last_expired < self.first_shared_on_source {
                let keys = counted(count, "key");
                let message =
                    format!("the target has deleted {keys}, as the source's retention allows");
                findings.push(Finding::note("target_trimmed", message).with("records", count));
            } else {
                self.differing.add(count, first);
                self.source.merge(self.expired_digest);
            }
        }
        if let Some(first) = self.only_on_target.first {
            let count = self.only_on_target.count;
            let is_trimmed = self.retention.deletes && self.source_bounds.start > 0;
            if is_trimmed && self.last_only_on_target < self.first_shared {
                let keys = counted(count, "key");
                let message = format!(
                    "the target starts with {keys} that the source has deleted; they are not compared"
                );
                findings.push(Finding::note("source_trimmed", message).with("records", count));
            } else {
                self.differing.add(count, first);
                self.target.merge(self.only_on_target_digest);
            }
        }
        if let Some((source_offset, target_offset)) = self.differing.first {
            let place = |side: &str, offset: Option<i64>| match offset {
                Some(offset) => format!("at {side} offset {offset}"),
                None => format!("absent on the {side}"),
            };
            let message = format!(
                "the latest record differs for {}; the first is {} and {}",
                counted(self.differing.count, "key"),
                place("source", source_offset),
                place("target", target_offset)
            );
            let finding = Finding::difference("keys_differ", message)
                .action(format!(
                    "Wait for MirrorMaker. If it has caught up: {COPY_AGAIN}"
                ))
                .with("records", self.differing.count)
                .with("source_offset", source_offset)
                .with("target_offset", target_offset);
            findings.push(finding);
        }
        let is_same = self.differing.count == 0;
        Comparison {
            source: self.source,
            target: self.target,
            findings,
            resumes: self
                .resumes
                .iter()
                .map(|resume| is_same.then_some(*resume))
                .collect(),
        }
    }
}
