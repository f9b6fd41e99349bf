//! What a replication group's log carries, and what becomes of it.

use std::fmt;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use ottla_proto::ids::PartitionId;

use crate::model::producers::ProducerState;
use crate::model::state::PartitionState;
use crate::model::transactions::TransactionMeta;

/// The producer fields of a record batch (KIP-98). Absent for producers without idempotence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerMeta {
    pub id: i64,
    pub epoch: i16,
    pub base_sequence: i32,
    pub last_sequence: i32,
}

/// Where a batch stands that comes from another group's log, with the partition that it is of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Copied {
    /// The copy must end there, or the batch is refused: nothing is left out, whoever leads.
    pub after: i64,
    /// Behind that where compaction has taken out what was between.
    pub base_offset: i64,
    pub leader_epoch: i32,
}

/// What a group needs to know of a batch. The caller has validated it: these are facts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchMeta {
    pub partition: PartitionId,
    /// Offsets the batch takes: its last offset delta plus one. At least 1.
    pub offsets: i32,
    pub max_timestamp_ms: i64,
    /// Size of the whole batch, its 16-byte head included.
    pub size_bytes: u32,
    pub producer: Option<ProducerMeta>,
    pub copied: Option<Copied>,
    pub transaction: Option<TransactionMeta>,
}

/// One step of a group's log. Each is for one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Appends one batch. `body` is the batch after its 16-byte head, which the group writes.
    Append { meta: BatchMeta, body: Bytes },
    /// Raises the log start offset; records before it are gone.
    Trim {
        partition: PartitionId,
        log_start_offset: i64,
    },
    /// Forgets inline producers that have written nothing since `silent_since_ms`, by the times of entries.
    ForgetProducers {
        partition: PartitionId,
        silent_since_ms: i64,
    },
    /// Forgets the partition and its data.
    Remove { partition: PartitionId },
    /// Appends nothing more to the partition, so that its copy in another group becomes complete.
    Release {
        partition: PartitionId,
        copy: PartitionId,
    },
    /// Takes appends again: that copy will never take the partition's place.
    Resume {
        partition: PartitionId,
        copy: PartitionId,
    },
    /// Makes a copy that ends at `end` what the partition was when it was released: all that its batches do not tell.
    /// [`Command::set_remote`] and `Command::set_mirror` also take this form.
    Adopt {
        partition: PartitionId,
        end: i64,
        epoch_base: i32,
        state: Arc<PartitionState>,
    },
    /// Gives each of the partition's producers a row of its own from now on, and lifts the limit on their number.
    /// Requires `ottla.version` 1, as do the commands below.
    StoreProducers { partition: PartitionId },
    /// Forgets those of these stored producers that have written nothing since `silent_since_ms`.
    ExpireProducers {
        partition: PartitionId,
        silent_since_ms: i64,
        ids: Vec<i64>,
    },
    /// Adds stored producers of a released partition to its copy, before [`Command::Adopt`].
    CopyProducers {
        partition: PartitionId,
        producers: Arc<[(i64, ProducerState)]>,
    },
}

impl Command {
    /// Bytes of record data, or of what else it brings.
    pub fn size_bytes(&self) -> usize {
        match self {
            Command::Append { meta, .. } => meta.size_bytes as usize,
            Command::Adopt { state, .. } => {
                let index_bytes = state.remote().map_or(0, |remote| remote.index.len());
                256 + state.producers.len() * 160 + index_bytes
            }
            Command::ExpireProducers { ids, .. } => 32 + ids.len() * 8,
            Command::CopyProducers { producers, .. } => 32 + producers.len() * 160,
            _ => 32,
        }
    }
}

/// What a command did. The same on every replica, because it follows from the log before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Appended {
        base_offset: i64,
    },
    /// A retry of one of the producer's last batches, which stands at this offset.
    Duplicate {
        base_offset: i64,
    },
    OutOfOrderSequence {
        expected: i32,
    },
    InvalidProducerEpoch {
        current: i16,
    },
    /// A transactional batch whose transaction has ended, or another batch while its producer has one open.
    InvalidTransactionState,
    /// A marker from a transaction coordinator that has been replaced.
    CoordinatorFenced {
        current: i32,
    },
    /// A producer that is not known, and there is no room for more.
    TooManyProducers,
    ProducersForgotten,
    Trimmed {
        log_start_offset: i64,
    },
    /// DeleteRecords beyond the log end offset.
    OffsetOutOfRange,
    Removed,
    /// The partition was removed before, in this log.
    UnknownPartition,
    Released,
    Resumed,
    /// Also the outcome of [`Command::StoreProducers`] and [`Command::CopyProducers`].
    Adopted,
    /// The partition has gone to another group, or is not complete in this one yet.
    Away,
}

/// One entry of a group's log: commands of many partitions that share one fsync.
pub struct GroupEntry {
    /// The leader's clock when it built the entry: producer state ages by it, equally on each replica.
    pub time_ms: i64,
    /// The leader's `producer.id.expiration.ms` at that time, for the same reason.
    pub producer_expiration_ms: i64,
    pub commands: Vec<Command>,
    /// Set once, when the entry is appended to this replica's log.
    outcomes: OnceLock<Vec<Outcome>>,
    /// What another replica decided, if the entry came from one. This replica decides the same.
    expected: Option<Vec<Outcome>>,
    /// Its bodies can't be had any more: only for who has the entry already.
    pub(crate) without_data: bool,
    /// The checksum of the bodies that are sent, computed once for all followers.
    pub(crate) bodies_crc: OnceLock<u32>,
}

impl GroupEntry {
    pub fn new(time_ms: i64, producer_expiration_ms: i64, commands: Vec<Command>) -> GroupEntry {
        GroupEntry {
            time_ms,
            producer_expiration_ms,
            commands,
            outcomes: OnceLock::new(),
            expected: None,
            without_data: false,
            bodies_crc: OnceLock::new(),
        }
    }

    pub(crate) fn decided(self, outcomes: Vec<Outcome>) -> GroupEntry {
        GroupEntry {
            outcomes: outcomes.into(),
            ..self
        }
    }

    pub(crate) fn stripped(self) -> GroupEntry {
        GroupEntry {
            without_data: true,
            ..self
        }
    }

    /// As it comes from another replica: to be decided here, and to the same.
    pub(crate) fn undecided(self) -> GroupEntry {
        GroupEntry {
            expected: self.outcomes.into_inner(),
            outcomes: OnceLock::new(),
            ..self
        }
    }

    /// False if this replica decides otherwise than another one did, or than it did before: the log
    /// before the entry is the same, so one of them is damaged.
    #[must_use]
    pub(crate) fn set_outcomes(&self, outcomes: Vec<Outcome>) -> bool {
        if self.expected.as_ref().is_some_and(|e| *e != outcomes) {
            return false;
        }
        *self.outcomes.get_or_init(|| outcomes.clone()) == outcomes
    }

    /// Bytes of record data.
    pub(crate) fn size_bytes(&self) -> usize {
        self.commands.iter().map(Command::size_bytes).sum()
    }

    pub(crate) fn outcomes(&self) -> &[Outcome] {
        self.outcomes
            .get()
            .expect("an entry is appended, and so decided, before anyone reads it")
    }
}

/// The form openraft carries: shared, because it stands in queue, log and tail cache at once.
#[derive(Clone)]
pub struct Payload(pub Arc<GroupEntry>);

impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} commands", self.0.commands.len())
    }
}

impl fmt::Display for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} commands", self.0.commands.len())
    }
}
