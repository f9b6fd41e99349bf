//! Compares two logs record by record, in constant memory.
//!
//! Retention may have deleted the start of either log, so the logs are aligned first. The target's records are then
//! matched with the source's in order. A target record without a match is extra; a source record without one is missing.

use super::log::{COPY_AGAIN, Comparison, Digest, Log, Position, Record, Resume, Retention};
use crate::migrate::cluster::Failure;
use crate::migrate::report::{Finding, counted};

/// How many records at the start of one log the other no longer has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Skip {
    source: u64,
    target: u64,
}

pub async fn compare<L: Log>(
    source: &mut L,
    target: &mut L,
    positions: &[Position],
    retention: Retention,
) -> Result<Comparison, Failure> {
    let skip = align_starts(source, target).await?;
    let first = Pass::new(skip, positions, retention)
        .run(source, target, false)
        .await?;
    // Among identical records the first match may be the wrong one. Then only the ends align the logs.
    let by_ends = Skip {
        source: first.source.read.saturating_sub(first.target.read),
        target: first.target.read.saturating_sub(first.source.read),
    };
    // Without repeats in the source, a repeated start in the target is a duplicate.
    let is_plausible =
        (by_ends.target == 0 || first.first_record_repeats || first.source.read == 0)
            && by_ends.target <= source.bounds().start as u64
            && by_ends.source <= target.bounds().start as u64;
    if first.divergence.is_some() && by_ends != skip && is_plausible {
        let second = Pass::new(by_ends, positions, retention)
            .run(source, target, true)
            .await?;
        if second.divergence.is_none() {
            return Ok(second.conclude(source, target));
        }
    }
    Ok(first.conclude(source, target))
}

/// The comparison if the logs hold exactly the same records. Stops at the first difference.
pub async fn if_identical<L: Log>(
    source: &mut L,
    target: &mut L,
    positions: &[Position],
) -> Result<Option<Comparison>, Failure> {
    let pass = Pass::new(Skip::default(), positions, Retention::default());
    let pass = pass.run(source, target, true).await?;
    Ok(pass
        .divergence
        .is_none()
        .then(|| pass.conclude(source, target)))
}

/// Looks for the first record of each log in the other. A log has lost at most as many records as its start offset.
async fn align_starts<L: Log>(source: &mut L, target: &mut L) -> Result<Skip, Failure> {
    source.rewind();
    target.rewind();
    let (Some(original), Some(copy)) = (source.next().await?, target.next().await?) else {
        return Ok(Skip::default());
    };
    let mut is_open = !original.matches(&copy);
    let mut skipped = 0;
    while is_open {
        skipped += 1;
        is_open = false;
        if skipped <= source.bounds().start as u64
            && let Some(record) = target.next().await?
        {
            if original.matches(&record) {
                return Ok(Skip {
                    source: 0,
                    target: skipped,
                });
            }
            is_open = true;
        }
        if skipped <= target.bounds().start as u64
            && let Some(record) = source.next().await?
        {
            if record.matches(&copy) {
                return Ok(Skip {
                    source: skipped,
                    target: 0,
                });
            }
            is_open = true;
        }
    }
    Ok(Skip::default())
}

/// Committed offsets that the reader has not reached yet, highest first, each with the index of its position.
struct Marks(Vec<(i64, usize)>);

impl Marks {
    fn new(offsets: impl Iterator<Item = Option<i64>>) -> Marks {
        let marks = offsets
            .enumerate()
            .filter_map(|(index, offset)| Some((offset?, index)));
        let mut marks: Vec<_> = marks.collect();
        marks.sort_unstable_by(|a, b| b.cmp(a));
        Marks(marks)
    }

    /// The next position that resumes with the record at this offset.
    fn reach(&mut self, offset: i64) -> Option<usize> {
        self.0.pop_if(|mark| mark.0 <= offset).map(|mark| mark.1)
    }
}

/// The progress through one log.
struct Side {
    read: u64,
    digest: Digest,
    marks: Marks,
    /// For each position that was reached, the number of records before it.
    ranks: Vec<Option<u64>>,
}

impl Side {
    fn new(offsets: impl ExactSizeIterator<Item = Option<i64>>) -> Side {
        Side {
            read: 0,
            digest: Digest::default(),
            ranks: vec![None; offsets.len()],
            marks: Marks::new(offsets),
        }
    }

    async fn next(&mut self, log: &mut impl Log) -> Result<Option<Record>, Failure> {
        let record = log.next().await?;
        if let Some(record) = &record {
            while let Some(index) = self.marks.reach(record.offset) {
                self.ranks[index] = Some(self.read);
            }
            self.read += 1;
        }
        Ok(record)
    }

    fn rank(&self, index: usize) -> u64 {
        self.ranks[index].unwrap_or(self.read)
    }
}

struct Pass<'a> {
    skip: Skip,
    positions: &'a [Position],
    retention: Retention,
    source: Side,
    target: Side,
    /// The first records that do not match. `None` stands for the end of a log.
    divergence: Option<(Option<Record>, Option<Record>)>,
    matched: u64,
    /// Target records without a match, before the last matched one.
    extra: u64,
    /// The target offset after the last match.
    matched_end: i64,
    /// For each position whose record was matched: its target offset, and the extra records before it.
    copies: Vec<Option<(i64, u64)>>,
    /// The first skipped source record that is not past `retention.ms`.
    unexpired: Option<i64>,
    first_record_repeats: bool,
}

impl<'a> Pass<'a> {
    fn new(skip: Skip, positions: &'a [Position], retention: Retention) -> Pass<'a> {
        Pass {
            skip,
            positions,
            retention,
            source: Side::new(positions.iter().map(|p| Some(p.source))),
            target: Side::new(positions.iter().map(|p| p.target)),
            divergence: None,
            matched: 0,
            extra: 0,
            matched_end: 0,
            copies: vec![None; positions.len()],
            unexpired: None,
            first_record_repeats: false,
        }
    }

    async fn run<L: Log>(
        mut self,
        source: &mut L,
        target: &mut L,
        stop_early: bool,
    ) -> Result<Pass<'a>, Failure> {
        source.rewind();
        target.rewind();
        for _ in 0..self.skip.source {
            let record = self.source.next(source).await?;
            let unexpired = record.filter(|record| !self.retention.has_expired(record));
            self.unexpired = self.unexpired.or(unexpired.map(|record| record.offset));
        }
        for _ in 0..self.skip.target {
            self.target.next(target).await?;
        }
        let mut unmatched = Marks::new(self.positions.iter().map(|p| Some(p.source)));
        let mut original = self.source.next(source).await?;
        let mut copy = self.target.next(target).await?;
        let first = original;
        self.matched_end = copy.map_or(target.bounds().end, |record| record.offset);
        loop {
            if let (Some(first), Some(record)) = (first, original) {
                self.first_record_repeats |=
                    record.offset != first.offset && first.matches(&record);
            }
            match (original, copy) {
                (None, None) => return Ok(self),
                (Some(a), Some(b)) if a.matches(&b) => {
                    self.source.digest.append(1, a.shared_hash(&b));
                    self.target.digest.append(1, a.shared_hash(&b));
                    self.matched += 1;
                    self.extra = self.target.digest.count - self.matched;
                    while let Some(index) = unmatched.reach(a.offset) {
                        self.copies[index] = Some((b.offset, self.extra));
                    }
                    original = self.source.next(source).await?;
                    copy = self.target.next(target).await?;
                    self.matched_end = copy.map_or(target.bounds().end, |record| record.offset);
                    continue;
                }
                (_, Some(b)) => {
                    self.divergence.get_or_insert((original, copy));
                    self.target.digest.append(1, b.hash());
                    copy = self.target.next(target).await?;
                }
                (Some(a), None) => {
                    self.divergence.get_or_insert((original, copy));
                    self.source.digest.append(1, a.hash());
                    original = self.source.next(source).await?;
                }
            }
            if stop_early {
                return Ok(self);
            }
        }
    }

    fn conclude<L: Log>(&self, source: &L, target: &L) -> Comparison {
        let findings = [self.at_start(target), self.at_divergence(source, target)];
        let indexes = 0..self.positions.len();
        Comparison {
            source: self.source.digest,
            target: self.target.digest,
            findings: findings.into_iter().flatten().collect(),
            resumes: indexes.map(|index| self.resume(index)).collect(),
        }
    }

    fn at_start(&self, target: &impl Log) -> Option<Finding> {
        let skipped = self.skip.source + self.skip.target;
        let records = counted(skipped, "record");
        let finding = match self.unexpired {
            _ if skipped == 0 => return None,
            _ if self.skip.target > 0 => Finding::note(
                "source_trimmed",
                format!("the target starts with {records} that the source has deleted; they are not compared"),
            ),
            Some(offset) if !self.retention.is_full(target) => Finding::difference(
                "missing_records",
                format!(
                    "the target has deleted its first {records}, but source offset {offset} is within the source's \
                     retention"
                ),
            )
            .action(format!("Correct the target's retention. {COPY_AGAIN}"))
            .with("source_offset", offset)
            .with("target_offset", target.bounds().start),
            _ => Finding::note(
                "target_trimmed",
                format!("the target has deleted its first {records}, as the source's retention allows"),
            ),
        };
        Some(finding.with("records", skipped))
    }

    fn at_divergence<L: Log>(&self, source: &L, target: &L) -> Option<Finding> {
        let (original, copy) = self.divergence?;
        let source_offset = original.map_or(source.bounds().end, |record| record.offset);
        let target_offset = copy.map_or(target.bounds().end, |record| record.offset);
        let place = format!("source offset {source_offset}, target offset {target_offset}");
        let (originals, copies) = (self.source.digest.count, self.target.digest.count);
        let finding = match (original, copy) {
            (_, None) => {
                let missing = originals - copies;
                let message = format!(
                    "the target lacks the last {}, from {place}",
                    counted(missing, "record")
                );
                Finding::difference("missing_records", message)
                    .action("Wait for MirrorMaker. If it makes no progress, read its log.")
                    .with("records", missing)
            }
            (Some(a), Some(b)) if self.matched < originals => {
                let part = match a.content == b.content {
                    true => "timestamps",
                    false => "keys, values or headers",
                };
                let message = format!(
                    "the {part} differ first at {place}; the source has {}, the target {copies}",
                    counted(originals, "record")
                );
                Finding::difference("records_differ", message).action(COPY_AGAIN)
            }
            _ => {
                let extra = copies - originals;
                let message = format!(
                    "no record is missing, but the target has {}, the first at {place}",
                    counted(extra, "extra record")
                );
                Finding::difference("extra_records", message).with("records", extra).action(
                    "They are duplicates from a MirrorMaker restart, aborted records copied without read_committed, \
                     or writes to the target. Accept them, or repeat the migration with an empty target.",
                )
            }
        };
        Some(
            finding
                .with("source_offset", source_offset)
                .with("target_offset", target_offset),
        )
    }

    fn resume(&self, index: usize) -> Option<Resume> {
        let rank = self.source.rank(index);
        let is_complete = self.matched == self.source.digest.count;
        let first_extra = self.divergence.and_then(|(_, copy)| copy);
        let (expected, extra) = match self.copies[index] {
            Some((offset, extra)) => (Some(offset), extra),
            None if is_complete => (Some(self.matched_end), self.extra),
            // The target is only behind.
            None if first_extra.is_none() => (None, 0),
            None => return None,
        };
        let Some(committed) = self.positions[index].target else {
            return Some(Resume {
                expected,
                ..Resume::default()
            });
        };
        // Both count the records before a position, from the start of the longer log.
        let wanted = rank + self.skip.target + extra;
        let actual = self.target.rank(index) + self.skip.source;
        // What the group passes over may be duplicates, or may come again as duplicates.
        if actual > wanted && first_extra.is_some_and(|record| record.offset <= committed) {
            return None;
        }
        Some(Resume {
            expected,
            skipped: actual.saturating_sub(wanted),
            reread: wanted.saturating_sub(actual),
        })
    }
}
