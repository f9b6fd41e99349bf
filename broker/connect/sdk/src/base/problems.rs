//! The kinds of problems that connectors report. `docs/pipelines/errors.md` lists them.

use std::time::Duration;

pub use ottla_base::problems::Problem;
use ottla_base::problems::SubjectType;

/// How long a problem about single records or requests stays after the last of them.
pub const RECENT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Kind {
    pub name: &'static str,
    remedy: &'static str,
}

impl Kind {
    /// The worker adds the subject.
    pub fn because(self, cause: impl Into<String>) -> Problem {
        Problem::new(self.name, SubjectType::Connector, "", cause, self.remedy)
    }

    pub fn is(self, problem: &Problem) -> bool {
        problem.kind == self.name
    }
}

pub const DESTINATION_UNAVAILABLE: Kind = Kind {
    name: "destination_unavailable",
    remedy: "Check the destination and its address in the connector's configuration. The task keeps retrying.",
};
pub const DESTINATION_DENIED: Kind = Kind {
    name: "destination_denied",
    remedy: "Correct the connector's credentials or their permissions at the destination, then run `ottla connector restart`.",
};
pub const KAFKA_DENIED: Kind = Kind {
    name: "kafka_denied",
    remedy: "Check the connector's login, and its ACLs and those of its owner with `ottla acl list`. Then run `ottla connector restart`.",
};
pub const BROKERS_UNREACHABLE: Kind = Kind {
    name: "brokers_unreachable",
    remedy: "Run `ottla cluster health`, and check bootstrap.servers and the network between the worker and the brokers.",
};
pub const REGISTRY_UNAVAILABLE: Kind = Kind {
    name: "registry_unavailable",
    remedy: "Check the schema registry, and the converter's URL and credentials for it. The task keeps retrying.",
};
pub const TOPIC_MISSING: Kind = Kind {
    name: "topic_missing",
    remedy: "Create the topic with `ottla topic create`, or correct its name in the connector's configuration.",
};
pub const TOPIC_UNAVAILABLE: Kind = Kind {
    name: "topic_unavailable",
    remedy: "Run `ottla cluster health`, and check that the worker can reach every broker's advertised address.",
};
pub const INPUT_BLOCKED_BY_TRANSACTION: Kind = Kind {
    name: "input_blocked_by_transaction",
    remedy: "Let the producer finish its transaction, or abort it with `ottla transaction terminate`.",
};
pub const TASK_FAILED: Kind = Kind {
    name: "task_failed",
    remedy: "Fix the cause, then run `ottla connector restart`.",
};
pub const TASK_BLOCKED: Kind = Kind {
    name: "task_blocked",
    remedy: "Run `ottla cluster health` and read the worker's log. The task keeps retrying.",
};
pub const TASK_UNASSIGNED: Kind = Kind {
    name: "task_unassigned",
    remedy: "Start the worker that ran it. Otherwise another worker takes over after scheduled.rebalance.max.delay.ms.",
};
pub const WRITES_FAILING: Kind = Kind {
    name: "writes_failing",
    remedy: "Run `ottla cluster health` and read the worker's log. Senders get status 503 and must retry.",
};
pub const RECORDS_DEAD_LETTERED: Kind = Kind {
    name: "records_dead_lettered",
    remedy: "Read the dead letters and fix their cause. A sink can then deliver them with `ottla connector replay-dlq`.",
};
pub const RECORDS_DROPPED: Kind = Kind {
    name: "records_dropped",
    remedy: "Set errors.deadletterqueue.topic.name to keep such records, and errors.log.enable=true to log the cause.",
};
pub const RECORDS_LOST: Kind = Kind {
    name: "records_lost",
    remedy: "The worker's log has the offsets. Raise the topic's retention, or tasks.max if the connector is too slow.",
};
pub const COLUMN_MISSING: Kind = Kind {
    name: "column_missing",
    remedy: "Correct the column's name in the statement; names are case-sensitive. Until then the rule reads NULL.",
};
pub const LATE_RECORDS_DROPPED: Kind = Kind {
    name: "late_records_dropped",
    remedy: "Look for a delayed sender or a wrong clock, or change the rule's sql.lateness.ms or sql.late.topic.",
};
pub const STATE_NEAR_LIMIT: Kind = Kind {
    name: "state_near_limit",
    remedy: "Raise sql.state.max.bytes or tasks.max, or shorten the statement's windows or sql.state.ttl.ms.",
};

/// Errors of the Kafka clients and of the destinations reach the worker only as text.
const KAFKA_DENIALS: [&str; 5] = [
    "authorization failed",
    "authorizationfailed",
    "authentication with the brokers failed",
    "not authorized to describe",
    "lacks the acl",
];
const DESTINATION_DENIALS: [&str; 10] = [
    "the database denied",
    "status 401",
    "status 403",
    "http 401",
    "http 403",
    "401 unauthorized",
    "403 forbidden",
    "security_exception",
    "authorizationerror",
    "accessdenied",
];

/// The kind of denial that an error reports, if any.
pub fn denial(error: &str) -> Option<Kind> {
    let error = error.to_ascii_lowercase();
    let has = |phrases: &[&str]| phrases.iter().any(|phrase| error.contains(phrase));
    if error.contains("tolerance exceeded") {
        // The rest can quote a record.
        None
    } else if has(&DESTINATION_DENIALS) && !error.contains("authentication with the brokers") {
        Some(DESTINATION_DENIED)
    } else {
        has(&KAFKA_DENIALS).then_some(KAFKA_DENIED)
    }
}

/// The problem of a task that has failed with this error.
pub fn of_failure(error: &str) -> Problem {
    denial(error).unwrap_or(TASK_FAILED).because(error)
}

pub fn is_failure(problem: &Problem) -> bool {
    let kinds = [TASK_FAILED, KAFKA_DENIED, DESTINATION_DENIED];
    kinds.iter().any(|kind| kind.is(problem))
}
