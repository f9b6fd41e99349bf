//! Merges what brokers report, what a worker reports and what this client sees.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::problems::{Problem, Query, SubjectType};
use ottla_client::rest_client::RestClient;
use serde::Serialize;

use super::{brokers, observed, worker};
use crate::health::{self, Health};
use crate::{Cluster, Result};

/// Problems of clients, which do not keep a broker from being restarted.
const CLIENT_KINDS: [&str; 2] = ["access_denied", "transaction_open"];

#[derive(Clone, Copy)]
#[non_exhaustive]
pub enum Scope<'a> {
    /// Controllers, brokers, disks and replicas.
    Brokers,
    /// Also groups, transactions and denials, and with a worker its connectors and rules.
    All(Option<&'a RestClient>),
}

#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct Diagnosis {
    /// Its `healthy` and `problems` summarize `details`.
    #[serde(flatten)]
    pub health: Health,
    /// Ordered by subject.
    pub details: Vec<Problem>,
}

/// Fails only if no broker returns metadata.
pub async fn diagnose(cluster: &Cluster, scope: Scope<'_>) -> Result<Diagnosis> {
    let of_worker = async {
        match scope {
            Scope::All(Some(worker)) => worker::collect(worker).await,
            _ => Default::default(),
        }
    };
    let (checked, reports, (of_worker, worker_warnings)) = tokio::join!(
        health::check_with_moves(cluster),
        brokers::collect(cluster, Query::default()),
        of_worker,
    );
    let (mut health, moves) = checked?;
    let mut details = reports.problems;
    match scope {
        Scope::Brokers => details.retain(|problem| {
            problem.subject_type < SubjectType::Group && !CLIENT_KINDS.contains(&&*problem.kind)
        }),
        Scope::All(_) => {
            details.extend(of_worker);
            for warning in reports.warnings.iter().chain(worker_warnings.iter()) {
                health.warnings.add(warning.clone());
            }
        }
    }
    let mut observed = observed::problems(&health, &moves);
    let summarized: BTreeSet<_> = observed.iter().map(family).collect();
    let others = details.iter().filter(|p| !summarized.contains(&family(p)));
    health.problems.extend(summary(others));
    health.healthy = health.problems.is_empty();
    let reported: BTreeSet<_> = details.iter().map(family).collect();
    observed.retain(|problem| !reported.contains(&family(problem)));
    details.extend(observed);
    brokers::order(&mut details);
    Ok(Diagnosis { health, details })
}

/// Kinds with the same first word, such as `disk_full` and `disk_nearly_full`, describe the same fault of a subject.
fn family(problem: &Problem) -> (SubjectType, String, String) {
    let word = problem.kind.split('_').next().unwrap_or_default();
    (problem.subject_type, problem.subject.clone(), word.into())
}

/// One phrase for each type of subject.
fn summary<'a>(problems: impl Iterator<Item = &'a Problem>) -> Vec<String> {
    let mut subjects: BTreeMap<SubjectType, BTreeSet<&str>> = BTreeMap::new();
    for problem in problems {
        let names = subjects.entry(problem.subject_type).or_default();
        names.insert(&problem.subject);
    }
    let phrases = subjects.into_iter().map(|(subject_type, names)| {
        let noun = subject_type.name().replace('_', " ");
        match Vec::from_iter(names)[..] {
            [name] => format!("{noun} {name} has a problem"),
            ref names => format!("{} {noun}s have problems", names.len()),
        }
    });
    phrases.collect()
}
