//! Turns one partition's part of a Fetch response into commands. The batches stay as they are.

use std::ops::Range;

use bytes::Bytes;
use ottla_proto::ids::PartitionId;
use ottla_raft::{Command, Copied};
use ottla_wire::batch;

use crate::base::append::append_command;

/// The batch length follows the base offset, and counts the bytes after itself.
const LENGTH: Range<usize> = 8..12;
const MAGIC_AT: usize = 16;

#[derive(Debug, Default)]
pub(super) struct Plan {
    pub commands: Vec<Command>,
    /// Where the mirror ends afterwards.
    pub end: i64,
    pub bytes: usize,
    pub records: i64,
    pub highest_epoch: i32,
    /// Whether compaction on the source has removed any of these records.
    pub is_compacted: bool,
    /// Whether the source has deleted records after the mirror's end.
    pub skips: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    /// A batch begins at this offset and reaches past the mirror's end.
    Overlaps(i64),
    Invalid(String),
}

/// `mirror` and `source` are the log start offset and the high watermark of each.
pub(super) fn plan(
    partition: PartitionId,
    mirror: Range<i64>,
    source: Range<i64>,
    mut records: Bytes,
) -> Result<Plan, Refusal> {
    let mut plan = Plan {
        end: mirror.end,
        ..Plan::default()
    };
    let trim = |log_start_offset| Command::Trim {
        partition,
        log_start_offset,
    };
    while let Some(batch) = next_batch(&mut records) {
        let header = match check(&batch) {
            Ok(header) => header,
            // The intact batches before it are stored first.
            Err(_) if plan.bytes > 0 => break,
            Err(why) => {
                return Err(Refusal::Invalid(format!(
                    "the batch after offset {}: {why}",
                    plan.end
                )));
            }
        };
        let (base_offset, leader_epoch) = (header.base_offset, header.partition_leader_epoch);
        if base_offset < plan.end {
            return Err(Refusal::Overlaps(base_offset));
        }
        // The source's log can start within its first batch.
        let start = base_offset.min(source.start);
        if start > plan.end {
            plan.commands.push(trim(start));
            (plan.end, plan.skips) = (start, true);
        }
        let mut command = append_command(partition, &batch, &header).command;
        if let Command::Append { meta, .. } = &mut command {
            meta.producer.take_if(|_| meta.transaction.is_none());
            meta.copied = Some(Copied {
                after: plan.end,
                base_offset,
                leader_epoch,
            });
        }
        plan.commands.push(command);
        plan.is_compacted |=
            base_offset > plan.end || header.record_count <= header.last_offset_delta;
        plan.end = header.last_offset() + 1;
        plan.bytes += batch.len();
        plan.records += i64::from(header.record_count.max(0));
        plan.highest_epoch = plan.highest_epoch.max(leader_epoch);
    }
    if source.start > mirror.start && (source.start <= plan.end || source.is_empty()) {
        plan.commands.push(trim(source.start));
        plan.skips |= source.start > plan.end;
        plan.end = plan.end.max(source.start);
    }
    Ok(plan)
}

/// A response can end with a part of a batch.
fn next_batch(records: &mut Bytes) -> Option<Bytes> {
    let length = u32::from_be_bytes(records.get(LENGTH)?.try_into().ok()?);
    let size = LENGTH.end + length as usize;
    (size <= records.len()).then(|| records.split_to(size))
}

fn check(batch: &[u8]) -> Result<batch::BatchHeader, String> {
    if let Some(magic @ (0 | 1)) = batch.get(MAGIC_AT) {
        return Err(format!(
            "it has message format v{magic}, which Ottla cannot store. Delete those records on the source, or use MirrorMaker"
        ));
    }
    let header = batch::intact(batch).map_err(|error| error.to_string())?;
    match header.last_offset_delta < i32::MAX && header.base_offset < i64::MAX / 2 {
        true => Ok(header),
        false => Err("its offsets are out of range".into()),
    }
}

#[cfg(test)]
mod tests {
    use ottla_wire::batch::{end_txn_marker, patch_head};
    use proptest::prelude::*;

    use super::*;

    const ID: PartitionId = PartitionId(1);

    fn batches(offsets: &[i64]) -> Vec<u8> {
        let batch = |offset: &i64| {
            let mut batch = end_txn_marker(7, 0, 0, true, 5).to_vec();
            patch_head(&mut batch, *offset, 3);
            batch
        };
        offsets.iter().flat_map(batch).collect()
    }

    fn steps(plan: &Plan) -> Vec<String> {
        let step = |command: &Command| match command {
            Command::Append { meta, .. } => {
                let copied = meta.copied.unwrap();
                format!("{} after {}", copied.base_offset, copied.after)
            }
            Command::Trim {
                log_start_offset, ..
            } => format!("trim {log_start_offset}"),
            other => panic!("{other:?}"),
        };
        plan.commands.iter().map(step).collect()
    }

    #[test]
    fn deleted_records_are_skipped_and_compacted_ones_leave_gaps() {
        let mut records = batches(&[10, 13, 14]);
        records.pop();
        let planned = plan(ID, 0..4, 10..20, records.into()).unwrap();
        assert_eq!(
            steps(&planned),
            ["trim 10", "10 after 10", "13 after 11", "trim 10"]
        );
        assert_eq!(
            (planned.end, planned.skips, planned.is_compacted),
            (14, true, true)
        );
    }

    #[test]
    fn without_a_batch_only_an_empty_source_moves_the_end() {
        let planned = |source| steps(&plan(ID, 0..4, source, Bytes::new()).unwrap());
        assert_eq!(planned(10..20), [""; 0]);
        assert_eq!(planned(10..10), ["trim 10"]);
        assert_eq!(planned(2..4), ["trim 2"]);
    }

    #[test]
    fn overlaps_corruption_and_old_formats_are_refused() {
        let refusal = |records: Vec<u8>| plan(ID, 0..4, 0..9, records.into()).unwrap_err();
        assert_eq!(refusal(batches(&[3])), Refusal::Overlaps(3));
        for (at, cause) in [(MAGIC_AT, "message format v1"), (30, "CRC")] {
            let mut records = batches(&[4]);
            records[at] ^= 3;
            assert!(matches!(refusal(records), Refusal::Invalid(why) if why.contains(cause)));
        }
    }

    proptest! {
        #[test]
        fn no_response_panics_or_moves_the_end_back(
            offsets in prop::collection::vec(any::<i64>(), 0..4),
            damage in prop::collection::vec((0..400usize, any::<u8>()), 0..4),
            start: i64,
            end: i64,
        ) {
            let mut records = batches(&offsets);
            for (at, byte) in damage {
                records.get_mut(at).into_iter().for_each(|old| *old = byte);
            }
            if let Ok(planned) = plan(ID, 0..4, start..end, records.into()) {
                prop_assert!(planned.end >= 4);
            }
        }
    }
}
