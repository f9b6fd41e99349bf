//! What a producer's request does to the state of its transactional id.
//!
//! No client gets the epoch `i16::MAX`, so that the coordinator can always fence a producer with a higher epoch.

use super::TransactionError::*;
use super::{
    Operation, Partitions, Producer, Reply, Response, State, Transaction, TransactionError, Update,
};

/// The last epoch that a client may use.
const EXHAUSTED: i16 = i16::MAX - 1;

/// The state to store, if it changes, and the response.
type Step = (Option<Transaction>, Response);

pub(super) struct Context {
    pub wall_ms: i64,
    pub max_timeout_ms: i64,
    /// The cluster's `transaction.version` is 2 or more.
    pub is_v2: bool,
    /// Lower producer ids are retired.
    pub first_producer_id: i64,
}

fn refused(error: TransactionError) -> Step {
    (None, Err(error))
}

fn stored(next: Transaction) -> Step {
    let reply = Reply::Producer(next.producer);
    (Some(next), Ok(reply))
}

/// Builds the next state with an unused producer id, or asks for one.
fn with_new_id(update: &Update, step: impl FnOnce(i64) -> Step) -> Step {
    (update.new_producer_id).map_or((None, Ok(Reply::NeedsProducerId)), step)
}

pub(super) fn decide(current: Option<&Transaction>, update: &Update, context: &Context) -> Step {
    if let Operation::Init { timeout_ms, .. } = update.operation
        && !(1..=context.max_timeout_ms).contains(&timeout_ms.into())
    {
        return refused(InvalidTimeout);
    }
    let current = current.filter(|t| !is_forgotten(t, update, context));
    match (current, &update.operation) {
        (Some(t), _) if t.state.is_prepared() => refused(Concurrent),
        (None, &Operation::Init { timeout_ms, .. }) => with_new_id(update, |id| {
            stored(empty(Producer { id, epoch: 0 }, timeout_ms, context))
        }),
        (None, _) => refused(InvalidProducerIdMapping),
        (
            Some(t),
            &Operation::Init {
                timeout_ms,
                expected,
            },
        ) => init(t, update, timeout_ms, expected, context),
        (
            Some(t),
            Operation::Add {
                producer,
                partitions,
                verify_only,
                metadata_offset,
            },
        ) => match check(t, *producer) {
            Ok(()) => add(t, partitions, *verify_only, *metadata_offset, context),
            Err(error) => refused(error),
        },
        (
            Some(t),
            &Operation::End {
                producer,
                commit,
                bumps_epoch,
            },
        ) => match bumps_epoch {
            true => end_v2(t, update, producer, commit, context),
            false => end_classic(t, producer, commit, context),
        },
    }
}

/// An id whose producer id is retired behaves as if it had expired, except towards producers that are known to be
/// fenced. The epoch before the stored one is not: the abort after the recovery may have raised it.
fn is_forgotten(t: &Transaction, update: &Update, context: &Context) -> bool {
    let is_fenced =
        |p: Producer| p.id == t.producer.id && p.epoch < t.producer.epoch.saturating_sub(1);
    t.producer.id < context.first_producer_id
        && !t.state.is_open()
        && !matches!(update.operation, Operation::Init { expected: Some(p), .. } if is_fenced(p))
}

fn check(t: &Transaction, producer: Producer) -> Result<(), TransactionError> {
    if producer.id != t.producer.id {
        Err(InvalidProducerIdMapping)
    } else if producer.epoch != t.producer.epoch || producer.epoch > EXHAUSTED {
        Err(ProducerFenced)
    } else {
        Ok(())
    }
}

/// Whether this producer missed the response that replaced its exhausted producer id.
fn is_replaced(t: &Transaction, producer: Producer) -> bool {
    let exhausted = Producer {
        id: t.previous_producer_id,
        epoch: EXHAUSTED,
    };
    producer == exhausted && t.producer.epoch == 0 && t.last_epoch == EXHAUSTED
}

fn empty(producer: Producer, timeout_ms: i32, context: &Context) -> Transaction {
    Transaction {
        producer,
        last_epoch: -1,
        previous_producer_id: -1,
        next_producer_id: -1,
        timeout_ms,
        state: State::Empty,
        partitions: Partitions::default(),
        start_ms: -1,
        update_ms: context.wall_ms,
        bumps_epoch: false,
        metadata_offset: -1,
    }
}

fn init(
    t: &Transaction,
    update: &Update,
    timeout_ms: i32,
    expected: Option<Producer>,
    context: &Context,
) -> Step {
    let is_current = expected.is_none_or(|producer| check(t, producer).is_ok());
    let is_retry = expected.is_some_and(|p| {
        let missed_bump = p.id == t.producer.id && p.epoch >= 0 && p.epoch == t.last_epoch;
        missed_bump || is_replaced(t, p)
    });
    if t.state == State::Ongoing {
        // Unlike in Kafka, a fenced producer cannot abort its successor's transaction.
        if !is_current {
            return refused(ProducerFenced);
        }
        let mut aborted = fence(t, context);
        if let Some(producer) = expected {
            aborted.last_epoch = producer.epoch;
        }
        return (Some(aborted), Err(Concurrent));
    }
    if !is_current && !is_retry {
        return refused(ProducerFenced);
    }
    let reset = |producer, previous_producer_id| {
        stored(Transaction {
            last_epoch: expected.map_or(-1, |producer| producer.epoch),
            previous_producer_id,
            ..empty(producer, timeout_ms, context)
        })
    };
    match t.producer.epoch.saturating_add(is_current.into()) {
        i16::MAX => with_new_id(update, |id| reset(Producer { id, epoch: 0 }, t.producer.id)),
        epoch => reset(
            Producer {
                epoch,
                ..t.producer
            },
            t.previous_producer_id,
        ),
    }
}

fn add(
    t: &Transaction,
    partitions: &[(String, i32)],
    verify_only: bool,
    metadata_offset: i64,
    context: &Context,
) -> Step {
    let is_in = |(topic, index): &(String, i32)| t.partitions.contains(topic, *index);
    let mut contains: Vec<bool> = partitions.iter().map(is_in).collect();
    let adds = !verify_only && (t.state != State::Ongoing || contains.contains(&false));
    // A topic may have been recreated since its name was added.
    let is_newer = metadata_offset > t.metadata_offset && contains.contains(&true);
    let next = (adds || is_newer).then(|| {
        let mut next = t.clone();
        if adds {
            let added = partitions.iter().map(|(topic, i)| (topic.clone(), [*i]));
            next.partitions.extend(added);
            contains.fill(true);
        }
        if t.state != State::Ongoing {
            (next.state, next.start_ms) = (State::Ongoing, context.wall_ms);
        }
        next.update_ms = context.wall_ms;
        next.metadata_offset = t.metadata_offset.max(metadata_offset);
        next
    });
    (next, Ok(Reply::Contains(contains)))
}

fn prepare(t: &Transaction, commit: bool, bumps_epoch: bool, context: &Context) -> Transaction {
    let mut next = t.clone();
    next.state = match commit {
        true => State::PrepareCommit,
        false => State::PrepareAbort,
    };
    if t.state != State::Ongoing {
        next.start_ms = context.wall_ms;
    }
    if bumps_epoch {
        next.last_epoch = t.producer.epoch;
        next.producer.epoch = t.producer.epoch.saturating_add(1);
    }
    (next.bumps_epoch, next.update_ms) = (bumps_epoch, context.wall_ms);
    next
}

/// Aborts an ongoing transaction and fences its producer. Under the protocol v2 the producer can recover by aborting.
pub(super) fn fence(t: &Transaction, context: &Context) -> Transaction {
    let mut next = prepare(t, false, true, context);
    if !context.is_v2 {
        (next.bumps_epoch, next.last_epoch) = (false, -1);
    }
    next
}

fn end_classic(t: &Transaction, producer: Producer, commit: bool, context: &Context) -> Step {
    if let Err(error) = check(t, producer) {
        return refused(error);
    }
    match (t.state, commit) {
        (State::Ongoing, _) => stored(prepare(t, commit, false, context)),
        (State::CompleteCommit, true) | (State::CompleteAbort, false) => {
            (None, Ok(Reply::Producer(producer)))
        }
        _ => refused(InvalidState),
    }
}

fn end_v2(
    t: &Transaction,
    update: &Update,
    producer: Producer,
    commit: bool,
    context: &Context,
) -> Step {
    let is_complete = matches!(t.state, State::CompleteCommit | State::CompleteAbort);
    let missed_bump = producer.id == t.producer.id
        && producer.epoch >= 0
        && producer.epoch.checked_add(1) == Some(t.producer.epoch);
    if is_complete && (missed_bump || is_replaced(t, producer)) {
        return match t.producer.epoch {
            // The transaction timed out. Kafka Streams recovers from being fenced, but not from an invalid state.
            _ if commit && t.state == State::CompleteAbort => refused(ProducerFenced),
            _ if !commit && t.state == State::CompleteCommit => refused(InvalidState),
            // The coordinator aborted the transaction with the epoch that no client may use.
            i16::MAX => with_new_id(update, |id| {
                stored(Transaction {
                    producer: Producer { id, epoch: 0 },
                    previous_producer_id: t.producer.id,
                    last_epoch: EXHAUSTED,
                    ..t.clone()
                })
            }),
            _ => (None, Ok(Reply::Producer(t.producer))),
        };
    }
    if let Err(error) = check(t, producer) {
        return refused(error);
    }
    // An abort is valid without partitions: the producer cannot know whether its first batch was added.
    if commit && t.state != State::Ongoing {
        return refused(InvalidState);
    }
    let mut next = prepare(t, commit, true, context);
    match producer.epoch {
        EXHAUSTED => with_new_id(update, |id| {
            next.next_producer_id = id;
            (Some(next), Ok(Reply::Producer(Producer { id, epoch: 0 })))
        }),
        _ => stored(next),
    }
}

/// The state after all markers of a prepared transaction are written.
pub(super) fn complete(t: &Transaction, wall_ms: i64) -> Transaction {
    let (producer, previous_producer_id) = match t.next_producer_id {
        -1 => (t.producer, t.previous_producer_id),
        id => (Producer { id, epoch: 0 }, t.producer.id),
    };
    Transaction {
        producer,
        previous_producer_id,
        next_producer_id: -1,
        state: match t.state {
            State::PrepareCommit => State::CompleteCommit,
            _ => State::CompleteAbort,
        },
        partitions: Partitions::default(),
        update_ms: wall_ms,
        metadata_offset: -1,
        ..*t
    }
}
