//! The remote log of a tiered partition. The objects themselves are not read.

use ottla_raft::RemoteLog;
use ottla_raft::verify::PartitionEnd;
use ottla_tier::Index;

use super::report::{Check, Finding};

/// The log start offset that clients see.
pub fn first_offset(end: &PartitionEnd) -> i64 {
    end.remote()
        .map_or(end.log_start_offset, |log| log.start_offset)
}

/// Checks that the tiers leave no gap, and that the index has an object for each remote offset.
pub(super) fn check(end: &PartitionEnd) -> Vec<Finding> {
    let Some(log) = end.remote() else {
        return Vec::new();
    };
    let offsets = [
        log.start_offset,
        end.log_start_offset,
        log.end_offset,
        end.log_end_offset,
    ];
    if !offsets.is_sorted() {
        let detail = format!(
            "the log start, local start, remote end and log end are out of order: {offsets:?}"
        );
        return vec![Finding::new(Check::Index, detail)];
    }
    match Index::of(log) {
        Ok(index) => check_objects(log, &index),
        Err(error) => vec![Finding::new(Check::Index, error.to_string())],
    }
}

/// Decoding has checked that the objects are in order and do not overlap.
fn check_objects(log: &RemoteLog, index: &Index) -> Vec<Finding> {
    let gap = |from: i64, to: i64| {
        let finding =
            || Finding::new(Check::Index, "missing from the remote index").at(from, to - 1);
        (from < to).then(finding)
    };
    let (mut findings, mut next) = (Vec::new(), log.start_offset);
    for object in &index.objects {
        findings.extend(gap(next, object.start_offset));
        next = next.max(object.end_offset);
    }
    findings.extend(gap(next, log.end_offset));
    if next > log.end_offset {
        let finding = Finding::new(Check::Index, "in the remote index, but past the remote end");
        findings.push(finding.at(log.end_offset, next - 1));
    }
    findings
}
