//! Calls about share groups as the messages of `share.proto`, and back. Malformed messages decode to `None`.

use bytes::Bytes;
use ottla_coordinator::Partition;
use ottla_coordinator::share::{Call, Failure, Operation, Outcome, Progress, Span, Summary};
use ottla_proto::peer::{
    ShareAnswer, ShareCall, ShareDeletion, ShareFailure, SharePartition, SharePartitions,
    ShareWrite, share_answer, share_call,
};
use uuid::Uuid;

const FAILURES: [(Failure, ShareFailure); 4] = [
    (Failure::Unavailable, ShareFailure::Unavailable),
    (Failure::Uninitialized, ShareFailure::Uninitialized),
    (Failure::Fenced, ShareFailure::Fenced),
    (Failure::NoMemory, ShareFailure::NoMemory),
];

#[derive(Debug, PartialEq)]
pub(super) enum Asked {
    State(Call),
    EndOffsets(Vec<Partition>),
}

fn id_bytes(id: Uuid) -> Bytes {
    Bytes::copy_from_slice(id.as_bytes())
}

fn at(((topic_id, index), offset): (Partition, i64)) -> SharePartition {
    SharePartition {
        topic_id: id_bytes(topic_id),
        index,
        offset,
        ..Default::default()
    }
}

fn partition_of(message: &SharePartition) -> Option<Partition> {
    Some((Uuid::from_slice(&message.topic_id).ok()?, message.index))
}

fn list(
    stamp: i64,
    metadata_offset: i64,
    offsets: impl IntoIterator<Item = (Partition, i64)>,
) -> SharePartitions {
    let partitions = offsets.into_iter().map(at).collect();
    SharePartitions {
        partitions,
        stamp,
        metadata_offset,
    }
}

fn partitions_of(list: &SharePartitions) -> Option<Vec<Partition>> {
    list.partitions.iter().map(partition_of).collect()
}

fn offsets_of(list: &SharePartitions) -> Option<Vec<(Partition, i64)>> {
    list.partitions
        .iter()
        .map(|one| Some((partition_of(one)?, one.offset)))
        .collect()
}

fn write(partition: Partition, lease: i64, sequence: i64, progress: &Progress) -> ShareWrite {
    let spans = progress
        .spans
        .iter()
        .map(|span| (span.length, span.deliveries.map_or(-1, i32::from)));
    let (lengths, deliveries) = spans.unzip();
    let partition = Some(at((partition, progress.start_offset)));
    ShareWrite {
        partition,
        lease,
        sequence,
        lengths,
        deliveries,
    }
}

fn progress_of(write: &ShareWrite) -> Option<Progress> {
    let span = |(&length, &deliveries): (&i64, &i32)| Span {
        length,
        deliveries: u8::try_from(deliveries).ok(),
    };
    let progress = Progress {
        start_offset: write.partition.as_ref()?.offset,
        spans: write
            .lengths
            .iter()
            .zip(&write.deliveries)
            .map(span)
            .collect(),
    };
    progress.is_valid().then_some(progress)
}

pub(super) fn call(
    Call {
        group_id,
        operation,
    }: Call,
) -> ShareCall {
    use share_call::Kind;
    let kind = match operation {
        Operation::Initialize {
            metadata_offset,
            partitions,
        } => Kind::Initialize(list(
            0,
            metadata_offset,
            partitions.into_iter().map(|p| (p, 0)),
        )),
        Operation::Open {
            partition,
            leader_epoch,
        } => Kind::Open(SharePartition {
            leader_epoch,
            ..at((partition, 0))
        }),
        Operation::Write {
            partition,
            lease,
            sequence,
            progress,
        } => Kind::Write(write(partition, lease, sequence, &progress)),
        Operation::Describe => Kind::Describe(true),
        Operation::Alter {
            stamp,
            metadata_offset,
            offsets,
        } => Kind::Alter(list(stamp, metadata_offset, offsets)),
        Operation::Delete { stamp, topics } => Kind::Delete(ShareDeletion {
            stamp,
            all: topics.is_none(),
            topic_ids: topics.into_iter().flatten().map(id_bytes).collect(),
        }),
    };
    ShareCall {
        group_id,
        kind: Some(kind),
    }
}

/// The partition that a call opens, and the field for the leader epoch of its last recovery.
pub(super) fn recovery_epoch(call: &mut ShareCall) -> Option<(Partition, &mut i64)> {
    match &mut call.kind {
        Some(share_call::Kind::Open(one)) => Some((partition_of(one)?, &mut one.offset)),
        _ => None,
    }
}

pub(super) fn end_offsets_call(partitions: Vec<Partition>) -> ShareCall {
    let list = list(0, 0, partitions.into_iter().map(|p| (p, 0)));
    ShareCall {
        group_id: String::new(),
        kind: Some(share_call::Kind::EndOffsets(list)),
    }
}

pub(super) fn asked(ShareCall { group_id, kind }: ShareCall) -> Option<Asked> {
    use share_call::Kind;
    let operation = match kind? {
        Kind::EndOffsets(list) => return partitions_of(&list).map(Asked::EndOffsets),
        Kind::Initialize(list) => Operation::Initialize {
            metadata_offset: list.metadata_offset,
            partitions: partitions_of(&list)?,
        },
        Kind::Open(one) => Operation::Open {
            partition: partition_of(&one)?,
            leader_epoch: one.leader_epoch,
        },
        Kind::Write(write) => Operation::Write {
            partition: partition_of(write.partition.as_ref()?)?,
            lease: write.lease,
            sequence: write.sequence,
            progress: progress_of(&write)?,
        },
        Kind::Describe(_) => Operation::Describe,
        Kind::Alter(list) => Operation::Alter {
            stamp: list.stamp,
            metadata_offset: list.metadata_offset,
            offsets: offsets_of(&list)?,
        },
        Kind::Delete(ShareDeletion {
            stamp,
            all,
            topic_ids,
        }) => {
            let ids: Option<_> = topic_ids
                .iter()
                .map(|id| Uuid::from_slice(id).ok())
                .collect();
            Operation::Delete {
                stamp,
                topics: (!all).then_some(ids?),
            }
        }
    };
    Some(Asked::State(Call {
        group_id,
        operation,
    }))
}

pub(super) fn answer(outcome: Result<Outcome, Failure>) -> ShareAnswer {
    use share_answer::Kind;
    let summary = |one: Summary| SharePartition {
        leader_epoch: one.leader_epoch,
        finished: one.finished,
        ..at((one.partition, one.start_offset))
    };
    let kind = match outcome {
        Ok(Outcome::Done) => Kind::Done(true),
        Ok(Outcome::Opened { lease, progress }) => {
            Kind::Opened(write(Partition::default(), lease, 0, &progress))
        }
        Ok(Outcome::Described { stamp, partitions }) => Kind::Described(SharePartitions {
            partitions: partitions.into_iter().map(summary).collect(),
            stamp,
            metadata_offset: 0,
        }),
        Err(failure) => {
            let known = FAILURES.into_iter().find(|(known, _)| *known == failure);
            Kind::Failure(known.expect("every failure is listed").1.into())
        }
    };
    ShareAnswer { kind: Some(kind) }
}

pub(super) fn outcome(answer: ShareAnswer) -> Option<Result<Outcome, Failure>> {
    use share_answer::Kind;
    let summary = |one: &SharePartition| {
        Some(Summary {
            partition: partition_of(one)?,
            leader_epoch: one.leader_epoch,
            start_offset: one.offset,
            finished: one.finished,
        })
    };
    Some(match answer.kind? {
        Kind::Done(_) => Ok(Outcome::Done),
        Kind::Opened(write) => Ok(Outcome::Opened {
            lease: write.lease,
            progress: progress_of(&write)?,
        }),
        Kind::Described(list) => Ok(Outcome::Described {
            stamp: list.stamp,
            partitions: list.partitions.iter().map(summary).collect::<Option<_>>()?,
        }),
        Kind::Failure(code) => Err(FAILURES
            .into_iter()
            .find(|(_, known)| i32::from(*known) == code)?
            .0),
        Kind::EndOffsets(_) => return None,
    })
}

pub(super) fn end_offsets_answer(offsets: impl Iterator<Item = (Partition, i64)>) -> ShareAnswer {
    let kind = Some(share_answer::Kind::EndOffsets(list(0, 0, offsets)));
    ShareAnswer { kind }
}

pub(super) fn end_offsets(answer: ShareAnswer) -> Vec<(Partition, i64)> {
    match answer.kind {
        Some(share_answer::Kind::EndOffsets(list)) => offsets_of(&list).unwrap_or_default(),
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use prost::Message;

    use super::*;

    #[test]
    fn calls_and_answers_round_trip() {
        let (partition, stamp, metadata_offset) = ((Uuid::from_u128(7), 3), 11, 12);
        let spans = [Some(2), None].map(|deliveries| Span {
            length: 5,
            deliveries,
        });
        let progress = Progress {
            start_offset: 9,
            spans: spans.to_vec(),
        };
        for operation in [
            Operation::Initialize {
                metadata_offset,
                partitions: vec![partition],
            },
            Operation::Open {
                partition,
                leader_epoch: 4,
            },
            Operation::Write {
                partition,
                lease: 1,
                sequence: 2,
                progress: progress.clone(),
            },
            Operation::Describe,
            Operation::Alter {
                stamp,
                metadata_offset,
                offsets: vec![(partition, 8)],
            },
            Operation::Delete {
                stamp,
                topics: None,
            },
            Operation::Delete {
                stamp,
                topics: Some(Vec::new()),
            },
            Operation::Delete {
                stamp,
                topics: Some(vec![partition.0]),
            },
        ] {
            let sent = Call {
                group_id: "g".into(),
                operation,
            };
            assert_eq!(asked(call(sent.clone())), Some(Asked::State(sent)));
        }
        let partitions = vec![Summary {
            partition,
            leader_epoch: 1,
            start_offset: -1,
            finished: 3,
        }];
        let outcomes = [
            Outcome::Done,
            Outcome::Opened { lease: 1, progress },
            Outcome::Described { stamp, partitions },
        ];
        for sent in outcomes
            .map(Ok)
            .into_iter()
            .chain(FAILURES.map(|(failure, _)| Err(failure)))
        {
            assert_eq!(outcome(answer(sent.clone())), Some(sent));
        }
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(0u8..72, 0..40)) {
            let _ = ShareCall::decode(&bytes[..]).map(asked);
            let _ = ShareAnswer::decode(&bytes[..]).map(outcome);
        }
    }
}
