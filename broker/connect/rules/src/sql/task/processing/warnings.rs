//! What a task's status says about records that it could not use, and about what it waits for.

use ottla_connect::time::iso_timestamp;
use ottla_connect_sdk::base::problems::{
    LATE_RECORDS_DROPPED, Problem, RECORDS_DEAD_LETTERED, RECORDS_DROPPED, Severity,
};
use ottla_sql::engine::Format;

use super::Task;
use super::partition::Partition;
use crate::sql::task::formats::checkpoint::Tally;
use crate::sql::task::progress::Progress;
use crate::sql::task::recovery::lookups;
use crate::sql::task::setup::Setup;
use crate::sql::task::time::chain::MAX_SENDERS;

/// A past event is shown for this long.
const SHOWN_MS: i64 = 86_400_000;
/// A wait is shown once it has lasted this long.
const WAIT_MS: i64 = 15_000;
/// A partition is shown if its event time is this far behind another's.
const TRAILING_MS: i64 = 60_000;
/// A delay that was read up to this long before a late record can be its cause.
const CAUSE_MS: i64 = 60_000;

impl Task {
    /// Records that the statement has recently not seen.
    pub fn problems(&self, setup: &Setup) -> impl Iterator<Item = Problem> {
        let (quality, now) = (&self.shared.quality, setup.cluster.now());
        let keeps_late = setup.config.late_topic.is_some();
        let late = quality.late.severity(keeps_late, now);
        let late = late.filter(|severity| !keeps_late || *severity == Severity::Fault);
        let keeps_bad = setup.handler.policy.dead_letter_topic.is_some();
        let bad = if keeps_bad {
            RECORDS_DEAD_LETTERED
        } else {
            RECORDS_DROPPED
        };
        let found = [
            (LATE_RECORDS_DROPPED, late, self.late(setup)),
            (
                bad,
                quality.bad.severity(keeps_bad, now),
                self.skipped(setup),
            ),
        ];
        found.into_iter().filter_map(|(kind, severity, cause)| {
            Some(kind.because(cause?).with_severity(severity?))
        })
    }

    fn late(&self, setup: &Setup) -> Option<String> {
        let tally = self.tally(setup, |progress| progress.late)?;
        let each = self.partitions.values().map(|it| &it.progress);
        let since = each.clone().map(|it| it.late.last.0).max()? - CAUSE_MS;
        let delays = each.fold(self.peers.delays, |all, it| all.and(it.time.clock.delays));
        let advice = match (delays.disorder >= since, delays.pause >= since) {
            (true, false) => "Records arrive out of order: raise sql.lateness.ms",
            (false, true) => {
                "Records arrive in order, but after their partition was idle: raise sql.idle.timeout.ms"
            }
            _ => {
                "Raise sql.lateness.ms if records arrive out of order, and sql.idle.timeout.ms if a sender pauses"
            }
        };
        let kept = kept(
            setup.config.late_topic.as_deref(),
            "Keep them with sql.late.topic",
        );
        Some(format!("late records: {tally}. {kept}. {advice}"))
    }

    fn skipped(&self, setup: &Setup) -> Option<String> {
        let tally = self.tally(setup, |progress| progress.skipped)?;
        let advice = "Keep them with errors.deadletterqueue.topic.name";
        let kept = kept(setup.handler.policy.dead_letter_topic.as_deref(), advice);
        Some(format!("skipped bad records: {tally}. {kept}"))
    }

    /// The number of such records and the position of the last one, unless that is too old to show.
    fn tally(&self, setup: &Setup, of: fn(&Progress) -> Tally) -> Option<String> {
        let tallies = self
            .partitions
            .values()
            .map(|partition| of(&partition.progress));
        let count: u64 = tallies.clone().map(|tally| tally.count).sum();
        let (at, partition, offset) = tallies.map(|tally| tally.last).max()?;
        (count > 0 && setup.cluster.now() - at < SHOWN_MS).then(|| {
            let (name, at) = (setup.name(partition), iso_timestamp(at));
            format!("{count}. The last was offset {offset} of {name}, at {at}")
        })
    }

    pub fn warnings(&self, setup: &Setup) -> Vec<String> {
        let (config, now) = (&setup.config, setup.cluster.now());
        let (rule, input) = (&config.rule, &config.input);
        let mut all = self.output_warnings(setup, now - SHOWN_MS);
        if now - self.started_at < SHOWN_MS {
            all.extend_from_slice(&self.shared.repeats.warnings);
        }
        all.extend(self.late(setup));
        all.extend(self.skipped(setup));
        all.extend(lookups::warnings(
            self.partitions.values().map(|it| &it.progress),
        ));

        let is_recent = |at: Option<i64>| at.is_some_and(|at| now.saturating_sub(at) < SHOWN_MS);
        let mut first = |applies: &dyn Fn(&Partition) -> bool, text: &str| {
            let found = self
                .partitions
                .values()
                .find(|partition| applies(partition));
            all.extend(found.map(|partition| format!("{} {text}", setup.name(partition.index))));
        };
        first(
            &|partition| is_recent(partition.progress.rebuild.incomplete_at),
            "no longer had all the history that the statement reads when the state was built",
        );
        first(
            &|partition| is_recent(partition.progress.rebuild.chain_cut_at),
            "was replayed from within a long chain of one key's repeats or matches. That key's rows can be divided \
             differently than before the rebuild",
        );
        first(
            &|partition| is_recent(partition.progress.rebuild.inferred_at),
            "was replayed for an edit without a record of the written rows, which needs state format 3. If the edit \
             changed a time-out, a gap, the key or the inputs, alerts from just before it can be missing or repeated",
        );
        first(
            &|partition| partition.queue.stalled_ms > WAIT_MS,
            "has unread offsets but delivers no record, so its watermark waits. Look for an open transaction or an \
             unavailable broker",
        );
        first(
            &|partition| now - partition.activity.listed_at > WAIT_MS + self.commit_ms,
            "or another partition of this task is unavailable: their end offsets cannot be listed",
        );
        first(
            &|partition| partition.progress.time.clock.senders.names().len() >= MAX_SENDERS,
            &format!(
                "is written by {MAX_SENDERS} or more rules. Its watermark waits for no further ones"
            ),
        );
        if setup.repartitions() && now - self.started_at > WAIT_MS {
            let newest = self
                .partitions
                .values()
                .map(Partition::time)
                .fold(self.peers.times.newest, i64::max);
            let idle_ms = rule.settings().idle_timeout_ms;
            let trails =
                |partition: &Partition, by: i64| newest.saturating_sub(partition.time()) > by;
            first(
                &|partition| {
                    idle_ms.is_none() && partition.activity.is_quiet && trails(partition, WAIT_MS)
                },
                "gets no records and holds back the watermark, because sql.idle.timeout.ms is 0",
            );
            first(
                &|partition| {
                    !partition.activity.is_dormant()
                        && !partition.queue.has_backlog()
                        && trails(partition, TRAILING_MS + idle_ms.unwrap_or(0))
                },
                "holds back the watermark: its event times are over a minute behind another partition's. Look for a \
                 delayed sender or a slow clock",
            );
        }
        if let Some((since, index)) = self.held_since.zip(self.feed.held_by)
            && now - since > WAIT_MS
        {
            all.push(format!(
                "the task waits for {}, whose event time is far behind",
                setup.name(index)
            ));
        }
        let loading = self.partitions.values().find_map(|partition| {
            let own = partition.progress.is_replaying().then_some(partition.index);
            own.or(partition.progress.repartition.loading())
        });
        if let Some(index) = loading.filter(|_| now - self.started_at > WAIT_MS) {
            all.push(format!(
                "alerts wait until the history of {} is loaded",
                setup.name(index)
            ));
        }
        all.extend(
            self.upstream_rules
                .warnings(now)
                .filter(|_| rule.is_stateful()),
        );
        if self.is_shedding && rule.grace_ms() > 0 {
            all.push("the state is near sql.state.max.bytes, so records beyond sql.lateness.ms become late sooner".to_owned());
        }
        if config.key_field.is_some() && setup.repartitions() {
            all.push(format!(
                "the input is repartitioned despite sql.key.field, because a key's records or state can be in several \
                 partitions of {input}. Remove sql.key.field"
            ));
        }
        if rule.format() == Format::V1 && rule.is_stateful() {
            all.push(
                "the rule writes state format 1, so it can miss alerts for records that arrive out of order across a \
                 restart. Raise ottla.version to 2, and remove sql.state.format if it is set"
                    .to_owned(),
            );
        }
        for (index, partition) in &self.partitions {
            let recent = partition
                .progress
                .recovery
                .filter(|recovery| now - recovery.at < SHOWN_MS);
            all.extend(recent.map(|recovery| recovery.describe(setup, *index)));
        }
        all
    }
}

fn kept(topic: Option<&str>, advice: &str) -> String {
    topic.map_or(advice.to_owned(), |topic| {
        format!("They are written to topic {topic}")
    })
}
