//! Clients that keep being denied reads or writes. A single denial is only an entry in the audit log.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use ottla_base::problems::{Problem, SubjectType};
use ottla_base::time::now_ms;
use ottla_proto::limits::GROUP_LAG_NAME_BYTES;
use ottla_security::Principal;
use ottla_security::acl::Operation;
use tokio::time::Instant;

use super::finding::{Culprit, Finding};

/// Denials are a problem once they have gone on for this long, and until none has come for this long.
const PERIOD: Duration = Duration::from_secs(15);
/// Clients choose the names. The audit log has the denials beyond this.
const SUBJECTS_MAX: usize = 1000;

#[derive(Default)]
pub struct Denials(Mutex<BTreeMap<(SubjectType, String, &'static str), Run>>);

struct Run {
    first: Instant,
    first_ms: i64,
    last: Instant,
    principal: Principal,
}

impl Denials {
    /// Notes that an operation on a topic or group was denied.
    pub fn note(&self, subject: SubjectType, name: &str, operation: Operation, who: &Principal) {
        let action = match operation {
            Operation::Read => "Read",
            Operation::Write => "Write",
            _ => return,
        };
        if name.len() > GROUP_LAG_NAME_BYTES {
            return;
        }
        let (now, key) = (Instant::now(), (subject, name.to_owned(), action));
        let mut runs = self.0.lock().expect("never poisoned");
        if let Some(run) = runs.get_mut(&key).filter(|run| now - run.last < PERIOD) {
            (run.last, run.principal) = (now, who.clone());
            return;
        }
        if runs.len() >= SUBJECTS_MAX {
            runs.retain(|_, run| now - run.last < PERIOD);
        }
        if runs.len() < SUBJECTS_MAX {
            let run = Run {
                first: now,
                first_ms: now_ms(),
                last: now,
                principal: who.clone(),
            };
            runs.insert(key, run);
        }
    }

    pub(super) fn findings(&self) -> Vec<Finding> {
        let runs = self.0.lock().expect("never poisoned");
        let lasting = runs
            .iter()
            .filter(|(_, run)| run.last - run.first >= PERIOD && run.last.elapsed() < PERIOD);
        let findings = lasting.map(|((subject, name, action), run)| {
            let problem = Problem::new(
                "access_denied",
                *subject,
                name,
                format!("a client keeps being denied the {action} operation"),
                "Allow it with `ottla acl create`, or stop the client.",
            );
            Finding {
                problem: problem
                    .in_part(format!("operation {action}"))
                    .since(run.first_ms),
                topic: None,
                culprit: Some(Culprit::Principal(run.principal.as_str().to_owned())),
            }
        });
        findings.collect()
    }
}
