//! Merges what brokers report, what a worker reports and what this client sees.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_base::problems::{Problem, Query, Severity, SubjectType};
use ottla_client::rest_client::RestClient;
use serde::Serialize;
use tokio::time::{Instant, sleep_until};

use super::{brokers, observed, worker};
use crate::health::{self, BrokerState, Health};
use crate::{Cluster, Result};

/// Problems of clients, which do not keep a broker from being restarted.
const CLIENT_KINDS: [&str; 2] = ["access_denied", "transaction_open"];
/// What a client also sees during an election, or if a broker stops between two of its requests.
const ELECTION_KINDS: [&str; 2] = ["no_controller", "partitions_offline"];
const ELECTION_TIME: Duration = Duration::from_secs(3);

#[derive(Clone, Copy)]
#[non_exhaustive]
pub enum Scope<'a> {
    /// Controllers, brokers, disks and replicas. It decides whether a broker may be stopped, so warnings count as faults.
    Brokers,
    /// Also groups, transactions and refused requests, and with a worker its connectors and rules.
    All(Option<&'a RestClient>),
}

/// The first that applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Status {
    /// There is a fault.
    Unhealthy,
    /// Something could not be checked.
    Unknown,
    Warning,
    Healthy,
}

#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct Diagnosis {
    pub status: Status,
    /// Its `healthy` and `problems` summarize the faults in `details`.
    #[serde(flatten)]
    pub health: Health,
    /// Summarizes the warnings in `details`.
    pub attention: Vec<String>,
    /// The most severe first, then by subject.
    pub details: Vec<Problem>,
}

/// Fails only if no broker returns metadata.
pub async fn diagnose(cluster: &Cluster, scope: Scope<'_>) -> Result<Diagnosis> {
    let again_at = Instant::now() + ELECTION_TIME;
    let diagnosis = look(cluster, scope).await?;
    if matches!(scope, Scope::Brokers) || !may_be_an_election(&diagnosis) {
        return Ok(diagnosis);
    }
    sleep_until(again_at).await;
    look(cluster, scope).await
}

/// Whether there are faults, and all are leaders that only this client misses.
fn may_be_an_election(diagnosis: &Diagnosis) -> bool {
    let mut faults = diagnosis.details.iter().filter(|p| p.is_fault());
    !diagnosis.health.healthy
        && faults.all(|p| p.since_ms.is_none() && ELECTION_KINDS.contains(&&*p.kind))
}

async fn look(cluster: &Cluster, scope: Scope<'_>) -> Result<Diagnosis> {
    let of_worker = async {
        match scope {
            Scope::All(Some(worker)) => worker::collect(worker).await,
            Scope::All(None) => (Vec::new(), worker::unchecked(cluster).await),
            Scope::Brokers => Default::default(),
        }
    };
    let (checked, reports, (of_worker, worker_warnings)) = tokio::join!(
        health::check_with_moves(cluster),
        brokers::collect(cluster, Query::default()),
        of_worker,
    );
    let (mut health, moves) = checked?;
    if let Scope::All(_) = scope {
        for warning in reports.warnings.iter().chain(worker_warnings.iter()) {
            health.warnings.add(warning.clone());
        }
    }
    let mut reported = reports.problems;
    reported.extend(of_worker);
    Ok(merge(health, &moves, reported, scope))
}

fn merge(
    mut health: Health,
    moves: &[String],
    mut details: Vec<Problem>,
    scope: Scope<'_>,
) -> Diagnosis {
    let is_gate = matches!(scope, Scope::Brokers);
    if is_gate {
        details.retain(|problem| {
            matches!(
                problem.subject_type,
                SubjectType::Cluster | SubjectType::Broker | SubjectType::Topic
            ) && !CLIENT_KINDS.contains(&&*problem.kind)
        });
    }
    count_without_majority(&mut health, &details);
    let mut observed = observed::problems(&health, moves);
    let mut phrases = health::phrases(&health, health.lacks_controller());
    phrases.extend(moves.iter().map(|why| (Severity::Warning, why.clone())));
    let (summarized, reported) = (Families::of(&observed), Families::of(&details));
    for severity in [Severity::Fault, Severity::Warning] {
        let others = details
            .iter()
            .filter(|p| p.severity == severity && !summarized.cover(p));
        phrases.extend(summary(others).map(|phrase| (severity, phrase)));
    }
    observed.retain(|problem| !reported.cover(problem));
    details.extend(observed);
    brokers::order(&mut details);
    let mut attention = Vec::new();
    health.problems.clear();
    for (severity, phrase) in phrases {
        match is_gate || severity == Severity::Fault {
            true => health.problems.push(phrase),
            false => attention.push(phrase),
        }
    }
    health.healthy = health.problems.is_empty();
    let status = match (
        health.healthy,
        health.warnings.is_empty(),
        attention.is_empty(),
    ) {
        (false, ..) => Status::Unhealthy,
        (_, false, _) => Status::Unknown,
        (.., false) => Status::Warning,
        _ => Status::Healthy,
    };
    Diagnosis {
        status,
        health,
        attention,
        details,
    }
}

/// Metadata can still name the leader of a partition that has lost its majority. Kafka needs no majority, so this applies
/// only to the topics that a broker reports as offline.
fn count_without_majority(health: &mut Health, reported: &[Problem]) {
    let offline = reported.iter().filter(|p| p.kind == "partitions_offline");
    let topics: BTreeSet<&str> = offline.map(|problem| problem.subject.as_str()).collect();
    let up = health.brokers.iter().filter(|b| b.state == BrokerState::Up);
    let up: BTreeSet<i32> = up.map(|broker| broker.id).collect();
    let lost = health.under_replicated_partitions.extract_if(.., |p| {
        let replicas = &p.state.replicas;
        topics.contains(p.topic.as_str())
            && 2 * replicas.iter().filter(|id| up.contains(id)).count() <= replicas.len()
    });
    health.offline_partitions.extend(lost);
    health
        .offline_partitions
        .sort_by(|a, b| (&a.topic, a.state.partition).cmp(&(&b.topic, b.state.partition)));
}

/// Kinds with the same first word, such as `disk_full` and `disk_nearly_full`, describe the same trouble of a subject.
struct Families(BTreeMap<(SubjectType, String, String), Severity>);

impl Families {
    fn of(problems: &[Problem]) -> Families {
        let mut families = BTreeMap::new();
        for problem in problems {
            let worst = families
                .entry(Families::key(problem))
                .or_insert(problem.severity);
            *worst = problem.severity.max(*worst);
        }
        Families(families)
    }

    /// Whether one of them says the same, at least as severely.
    fn cover(&self, problem: &Problem) -> bool {
        self.0.get(&Families::key(problem)) >= Some(&problem.severity)
    }

    fn key(problem: &Problem) -> (SubjectType, String, String) {
        let word = problem.kind.split('_').next().unwrap_or_default();
        (problem.subject_type, problem.subject.clone(), word.into())
    }
}

/// One phrase for each type of subject.
fn summary<'a>(problems: impl Iterator<Item = &'a Problem>) -> impl Iterator<Item = String> {
    let mut subjects: BTreeMap<SubjectType, BTreeSet<&str>> = BTreeMap::new();
    for problem in problems {
        let names = subjects.entry(problem.subject_type).or_default();
        names.insert(&problem.subject);
    }
    subjects.into_iter().map(|(subject_type, names)| {
        let noun = subject_type.name().replace('_', " ");
        match Vec::from_iter(names)[..] {
            [name] => format!("{noun} {name} has a problem"),
            ref names => format!("{} {noun}s have problems", names.len()),
        }
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::health::{BrokerHealth, Disk, UnhealthyPartition};
    use crate::metadata::Partition;

    const ALL: Scope = Scope::All(None);

    fn broker(state: BrokerState, free_bytes: i64) -> Health {
        let disk = Some(Disk {
            total_bytes: 100,
            free_bytes,
        });
        Health {
            brokers: vec![BrokerHealth {
                id: 1,
                state,
                disk,
                ..BrokerHealth::default()
            }],
            ..Health::default()
        }
    }

    fn reported(kind: &str, subject_type: &str, severity: Option<&str>) -> Vec<Problem> {
        let mut problem = json!({"kind": kind, "subject_type": subject_type, "subject": "1", "cause": "", "remedy": ""});
        if let Some(severity) = severity {
            problem["severity"] = severity.into();
        }
        vec![serde_json::from_value(problem).unwrap()]
    }

    #[test]
    fn a_restart_is_no_fault_but_closes_the_gate() {
        let all = merge(broker(BrokerState::Down, 50), &[], Vec::new(), ALL);
        assert!(all.health.healthy && all.status == Status::Warning);
        assert_eq!(all.attention, ["broker 1 is down"]);
        let gate = merge(
            broker(BrokerState::Down, 50),
            &[],
            Vec::new(),
            Scope::Brokers,
        );
        assert!(!gate.health.healthy);
        assert_eq!(gate.health.problems, ["broker 1 is down"]);
    }

    #[test]
    fn reports_of_older_and_later_releases_are_classified() {
        for (kind, subject_type, severity, status, may_restart) in [
            ("under_replicated", "topic", None, Status::Warning, false),
            (
                "partitions_offline",
                "topic",
                None,
                Status::Unhealthy,
                false,
            ),
            (
                "group_without_members",
                "group",
                None,
                Status::Healthy,
                true,
            ),
            (
                "group_without_members",
                "group",
                Some("fault"),
                Status::Unhealthy,
                true,
            ),
            (
                "access_denied",
                "topic",
                Some("fault"),
                Status::Unhealthy,
                true,
            ),
            ("later", "worker", Some("warning"), Status::Warning, true),
            ("later", "later", Some("later"), Status::Unhealthy, true),
        ] {
            let merged = |scope| {
                merge(
                    Health::default(),
                    &[],
                    reported(kind, subject_type, severity),
                    scope,
                )
            };
            assert_eq!(merged(ALL).status, status, "{kind}");
            assert_eq!(merged(Scope::Brokers).health.healthy, may_restart, "{kind}");
        }
    }

    #[test]
    fn a_warning_hides_no_fault_of_its_family() {
        let full = reported("disk_full", "broker", Some("fault"));
        let merged = merge(broker(BrokerState::Up, 1), &[], full.clone(), ALL);
        assert_eq!((merged.status, merged.details), (Status::Unhealthy, full));
    }

    #[test]
    fn a_partition_without_a_majority_is_offline_if_a_broker_says_so() {
        let phrases = |reported| {
            let mut health = broker(BrokerState::Up, 50);
            health.under_replicated_partitions.push(UnhealthyPartition {
                topic: "1".into(),
                state: Partition {
                    leader: Some(1),
                    replicas: vec![1, 2, 3],
                    in_sync_replicas: vec![1],
                    partition: 0,
                },
            });
            let merged = merge(health, &[], reported, ALL);
            (merged.health.problems, merged.attention)
        };
        let offline = phrases(reported("partitions_offline", "topic", Some("fault")));
        assert_eq!(offline, (vec!["1 partition is offline".into()], vec![]));
        assert_eq!(phrases(Vec::new()).1, ["1 partition is under-replicated"]);
    }

    #[test]
    fn what_is_not_checked_is_not_healthy() {
        let mut health = broker(BrokerState::Up, 50);
        health.warnings.add("connectors are not checked".into());
        assert_eq!(merge(health, &[], Vec::new(), ALL).status, Status::Unknown);
    }
}
