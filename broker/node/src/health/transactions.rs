//! Transactions that stay open in the partitions that this broker leads. Each is judged by its own time-out.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ottla_base::problems::{Problem, Severity, SubjectType};
use ottla_proto::metadata::is_internal_topic;
use ottla_proto::metadata::records::MirrorState;

use super::Sources;
use super::finding::{Culprit, Finding, named};
use super::probe::oldest_transaction;
use super::questions::Question;

const NOTICED_MS: i64 = 20_000;
/// Time for a coordinator to move, or to abort a transaction that has timed out.
const GRACE_MS: i64 = 25_000;

/// For a transaction that may be running normally.
pub(super) const REMEDY: &str =
    "Consumers continue when its producer commits, or when its time-out aborts it.";

/// What the coordinators say about an open transaction.
#[derive(Clone, Copy)]
enum Limit {
    Declared {
        timeout_ms: i64,
    },
    /// Its coordinator runs an older release.
    AtMost {
        timeout_ms: i64,
    },
    /// No coordinator knows the transaction.
    Unknown {
        since_ms: i64,
    },
}

/// A producer, and when its transaction first wrote to a topic.
type Key = (i64, i64);

/// Keeps the id and the time-out of a transaction for as long as it is open, in which they cannot change.
#[derive(Default)]
pub(super) struct Check(BTreeMap<Key, (Option<String>, Limit)>);

impl Check {
    pub async fn run(&mut self, sources: &Sources) -> Vec<Finding> {
        let now_ms = sources.topics.now_ms();
        let open = long_open(sources, now_ms);
        let before = std::mem::take(&mut self.0);
        for ((_, producer), (since_ms, _)) in &open {
            let (key, new) = ((*producer, *since_ms), Limit::Unknown { since_ms: now_ms });
            self.0
                .insert(key, before.get(&key).cloned().unwrap_or((None, new)));
        }
        self.ask_coordinators(sources).await;
        let findings = open.into_iter().map(|((topic, producer), (since_ms, indexes))| {
            let (id, limit) = &self.0[&(producer, since_ms)];
            let (severity, state, remedy) = judge(since_ms, *limit, now_ms);
            let cause = format!(
                "read_committed consumers cannot pass an open transaction of producer {producer}{state}"
            );
            let problem = Problem::new("transaction_open", SubjectType::Topic, &*topic, cause, remedy);
            Finding {
                problem: problem
                    .with_severity(severity)
                    .in_part(named("partition", &indexes))
                    .since(since_ms),
                topic: None,
                culprit: id.clone().map(Culprit::TransactionalId),
            }
        });
        findings.collect()
    }

    async fn ask_coordinators(&mut self, sources: &Sources) {
        let mut producers = BTreeSet::new();
        for ((producer, _), (_, limit)) in &self.0 {
            if !matches!(limit, Limit::Declared { .. }) {
                producers.insert(*producer);
            }
        }
        let ids = sources.transactional_ids(producers).await;
        if ids.is_empty() {
            return;
        }
        let asked: BTreeSet<String> = ids.values().cloned().collect();
        let mut declared = timeouts(sources, &asked).await;
        let question = Question::TransactionTimeouts(asked);
        let others: Vec<BTreeMap<String, i64>> = sources.ask_others(&question).await;
        declared.extend(others.into_iter().flatten());
        let timeout_ms = sources.metadata.config().transactions.max_timeout_ms as i64;
        for ((producer, _), known) in &mut self.0 {
            if let Some(id) = ids.get(producer) {
                let limit = declared
                    .get(id)
                    .map(|&timeout_ms| Limit::Declared { timeout_ms });
                *known = (
                    Some(id.clone()),
                    limit.unwrap_or(Limit::AtMost { timeout_ms }),
                );
            }
        }
    }
}

/// The `transaction.timeout.ms` of those ids that this broker coordinates.
pub(super) async fn timeouts(sources: &Sources, ids: &BTreeSet<String>) -> BTreeMap<String, i64> {
    let mut found = BTreeMap::new();
    for id in ids {
        if let Ok(transaction) = sources.transactions.describe(id).await {
            found.insert(id.clone(), transaction.timeout_ms.into());
        }
    }
    found
}

/// By topic and producer: since when, and in which partitions.
type Open = BTreeMap<(Arc<str>, i64), (i64, Vec<i32>)>;

fn long_open(sources: &Sources, now_ms: i64) -> Open {
    let mut found = Open::new();
    for served in sources.topics.all() {
        // Only the source can end the transactions of a mirror.
        let is_mirror = served
            .mirror
            .as_ref()
            .is_some_and(|m| m.state() == MirrorState::Following);
        if is_mirror || is_internal_topic(&served.topic.name) {
            continue;
        }
        for (index, replica) in served.replicas() {
            if replica.last_stable_offset_lag() > 0
                && let Some((producer, open)) = oldest_transaction(replica)
                && now_ms.saturating_sub(open.started_ms) >= NOTICED_MS
                && replica.lead(-1).is_ok()
            {
                let entry = found.entry((served.topic.name.clone(), producer));
                let (since_ms, indexes) = entry.or_insert((open.started_ms, Vec::new()));
                *since_ms = open.started_ms.min(*since_ms);
                indexes.push(index);
            }
        }
    }
    found
}

/// The severity, the end of the cause, and the remedy.
fn judge(started_ms: i64, limit: Limit, now_ms: i64) -> (Severity, String, &'static str) {
    let hanging = "Check that __transaction_state has leaders. If it has, run `ottla transaction find-hanging`, and follow the runbook OttlaTransactionHanging.";
    let (timeout_ms, bound) = match limit {
        Limit::Declared { timeout_ms } => (timeout_ms, ""),
        Limit::AtMost { timeout_ms } => (timeout_ms, "at most "),
        Limit::Unknown { since_ms } if now_ms.saturating_sub(since_ms) >= GRACE_MS => {
            return (
                Severity::Fault,
                ", which no coordinator knows".into(),
                hanging,
            );
        }
        Limit::Unknown { .. } => return (Severity::Notice, String::new(), REMEDY),
    };
    let (severity, state, remedy) = match now_ms.saturating_sub(started_ms) {
        age_ms if age_ms >= timeout_ms + GRACE_MS => (Severity::Fault, "has outlived", hanging),
        age_ms if age_ms >= timeout_ms / 4 * 3 => (
            Severity::Warning,
            "is close to",
            "Check its producer. If it needs this long, raise its transaction.timeout.ms: the time-out discards the transaction's records.",
        ),
        _ => (Severity::Notice, "is within", REMEDY),
    };
    let seconds = timeout_ms / 1000;
    (
        severity,
        format!(", which {state} its time-out of {bound}{seconds} s"),
        remedy,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_is_a_fault_only_when_its_own_timeout_does_not_end_it() {
        let declared = |timeout_ms| Limit::Declared { timeout_ms };
        for (limit, age_s, expected) in [
            (declared(900_000), 600, Severity::Notice),
            (declared(900_000), 700, Severity::Warning),
            (declared(60_000), 70, Severity::Warning),
            (declared(60_000), 85, Severity::Fault),
            (
                Limit::AtMost {
                    timeout_ms: 900_000,
                },
                85,
                Severity::Notice,
            ),
            (Limit::Unknown { since_ms: 590_000 }, 600, Severity::Notice),
            (Limit::Unknown { since_ms: 20_000 }, 45, Severity::Fault),
        ] {
            let (severity, state, remedy) = judge(0, limit, age_s * 1000);
            assert_eq!(severity, expected, "after {age_s} s{state}");
            assert_eq!(remedy.contains("`ottla"), severity == Severity::Fault);
        }
    }
}
