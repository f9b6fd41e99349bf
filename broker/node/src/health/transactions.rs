//! Transactions that stay open in the partitions that this broker leads.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_base::problems::{Problem, SubjectType};
use ottla_proto::metadata::is_internal_topic;

use super::Sources;
use super::finding::{Culprit, Finding, named};
use super::probe::oldest_transaction;

const OPEN_TOO_LONG_MS: i64 = 20_000;

pub(super) const REMEDY: &str =
    "Let its producer finish, or abort the transaction with `ottla transaction terminate`.";

pub(super) async fn check(sources: &Sources) -> Vec<Finding> {
    let now_ms = sources.topics.now_ms();
    // By topic and producer: since when, and in which partitions.
    let mut overdue: BTreeMap<(Arc<str>, i64), (i64, Vec<i32>)> = BTreeMap::new();
    for served in sources.topics.all() {
        if is_internal_topic(&served.topic.name) {
            continue;
        }
        for (index, replica) in served.replicas() {
            if replica.last_stable_offset_lag() > 0
                && let Some((producer, open)) = oldest_transaction(replica)
                && now_ms.saturating_sub(open.started_ms) >= OPEN_TOO_LONG_MS
                && replica.lead(-1).is_ok()
            {
                let entry = overdue.entry((served.topic.name.clone(), producer));
                let (since_ms, indexes) = entry.or_insert((open.started_ms, Vec::new()));
                *since_ms = open.started_ms.min(*since_ms);
                indexes.push(index);
            }
        }
    }
    let producers = overdue.keys().map(|(_, producer)| *producer).collect();
    let ids = sources.transactional_ids(producers).await;
    let mut findings = Vec::new();
    for ((topic, producer), (since_ms, indexes)) in overdue {
        let cause = format!(
            "read_committed consumers cannot pass an open transaction of producer {producer}"
        );
        let problem = Problem::new(
            "transaction_open",
            SubjectType::Topic,
            &*topic,
            cause,
            REMEDY,
        );
        findings.push(Finding {
            problem: problem
                .in_part(named("partition", &indexes))
                .since(since_ms),
            topic: None,
            culprit: ids.get(&producer).cloned().map(Culprit::TransactionalId),
        });
    }
    findings
}
