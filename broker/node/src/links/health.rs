//! The problems and metrics of links. Each broker reports the partitions that it leads.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ottla_base::metric_text::begin;
use ottla_base::problems::{Problem, Severity, SubjectType};
use ottla_proto::limits::{LINK_BROKEN_MS, LINK_LAGGING_MS};
use ottla_proto::links::{LinkState, MirrorState};
use ottla_proto::metadata::Image;
use ottla_proto::metadata::records::Link;

use super::status::lag_ms;
use super::{Links, lock, owner};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How long missed records stay a problem. `ottla link status` keeps their number.
const MISSED_MS: i64 = 3_600_000;

/// The partitions that have one problem, and the first of them.
#[derive(Default)]
struct Affected {
    count: usize,
    first: String,
}

impl Affected {
    fn add(&mut self, describe: impl FnOnce() -> String) {
        if self.count == 0 {
            self.first = describe();
        }
        self.count += 1;
    }

    fn cause(&self) -> Option<String> {
        match self.count {
            0 => None,
            1 => Some(self.first.clone()),
            count => Some(format!("{} (and {} more)", self.first, count - 1)),
        }
    }
}

#[derive(Default)]
struct Tally {
    partitions: usize,
    lag_records: i64,
    lag_ms: i64,
    broken: Affected,
    diverged: Affected,
    lagging: Affected,
    missed: Affected,
}

impl Links {
    fn tally(&self, image: &Image, link: &Link) -> Tally {
        let (mut tally, now_ms, local) = (Tally::default(), self.now_ms(), self.local(&link.name));
        let led = local.led.borrow();
        for mirrored in led.values() {
            let end = mirrored.replica.partition.bounds().high_watermark;
            let (progress, name) = (lock(&mirrored.progress), || {
                format!("{}-{}", mirrored.topic, mirrored.index)
            });
            let records = progress.source_end.map(|source| (source - end).max(0));
            let lag_ms = lag_ms(progress.complete_ms, records, now_ms);
            // A new leader starts from a stored time, which can be old.
            let lag_ms = lag_ms
                .filter(|_| now_ms - progress.led_since_ms > LINK_BROKEN_MS)
                .unwrap_or(0);
            tally.lag_records += records.unwrap_or(0);
            tally.lag_ms = tally.lag_ms.max(lag_ms);
            if progress.missed_ms.is_some_and(|ms| now_ms - ms < MISSED_MS) {
                tally.missed.add(|| {
                    format!(
                        "the source has deleted records of {} before they were copied",
                        name()
                    )
                });
            }
            match &progress.error {
                _ if link.state() != LinkState::Active => {}
                Some((since_ms, why)) if now_ms - since_ms > LINK_BROKEN_MS => tally
                    .broken
                    .add(|| format!("{} is not copied: {why}", name())),
                _ if lag_ms > LINK_LAGGING_MS => tally
                    .lagging
                    .add(|| format!("{} is {} s behind", name(), lag_ms / 1000)),
                _ => {}
            }
        }
        tally.partitions = led.len();
        let following = image
            .mirrors_of(&link.name)
            .filter(|(_, m)| m.state() == MirrorState::Following);
        for topic in following.flat_map(|(topic, _)| self.node.topics.by_id(topic.id)) {
            for (index, replica) in topic
                .replicas()
                .filter(|(_, r)| !led.contains_key(&r.partition.id))
            {
                if let Some(offset) = replica
                    .partition
                    .with_state(|state| state.mirror()?.diverged_offset)
                    && replica.lead(-1).is_ok()
                {
                    tally.diverged.add(|| {
                        format!(
                            "{}-{index} differs from the source from offset {offset} on",
                            topic.topic.name
                        )
                    });
                }
            }
        }
        tally
    }

    fn problems(&self, image: &Image, link: &Link) -> Vec<Problem> {
        let (tally, name, me) = (
            self.tally(image, link),
            &link.name,
            self.node.metadata.node_id(),
        );
        let (mut incomplete, mut idle) = (Affected::default(), None);
        if owner(image) == Some(me) {
            let local = self.local(name);
            let report = lock(&local.report);
            let is_failing = report
                .failing_since_ms
                .is_some_and(|ms| self.now_ms() - ms > LINK_BROKEN_MS);
            let is_fenced = || {
                image
                    .mirrors_of(name)
                    .any(|(_, m)| m.state() != MirrorState::Writable)
            };
            match link.state() {
                LinkState::Active if is_failing => report
                    .errors()
                    .for_each(|(_, text)| incomplete.add(|| text.trim_end_matches('.').to_owned())),
                LinkState::Paused => {
                    idle = Some("it is paused, so its mirrors fall behind".to_owned())
                }
                LinkState::Ended if is_fenced() => {
                    idle = Some(
                        "its reversal or promotion is unfinished, so its topics are read-only"
                            .to_owned(),
                    )
                }
                _ => {}
            }
        }
        let status =
            format!("Run `ottla link status {name}`, and follow the runbook OttlaLinkProblem.");
        let found = [
            (
                "link_broken",
                Severity::Fault,
                tally.broken.cause(),
                status.clone(),
            ),
            (
                "link_diverged",
                Severity::Fault,
                tally.diverged.cause(),
                format!("Save the records that you need, then run `ottla link recopy {name}`."),
            ),
            (
                "link_records_missed",
                Severity::Warning,
                tally.missed.cause(),
                "Raise the source's retention, or the link's throttle.".into(),
            ),
            (
                "link_lagging",
                Severity::Warning,
                tally.lagging.cause(),
                "Check the link's throttle, the source's quotas and the network.".into(),
            ),
            (
                "link_incomplete",
                Severity::Warning,
                incomplete.cause(),
                status,
            ),
            (
                "link_paused",
                Severity::Warning,
                idle,
                "Resume it, or repeat the command that was interrupted.".into(),
            ),
        ];
        let problems = found
            .into_iter()
            .filter_map(|(kind, severity, cause, remedy)| {
                let problem = Problem::new(
                    kind,
                    SubjectType::Cluster,
                    format!("link {name}"),
                    cause?,
                    remedy,
                );
                Some(
                    problem
                        .in_part(format!("broker {me}"))
                        .with_severity(severity),
                )
            });
        problems.collect()
    }

    pub(super) async fn check_health(&self) {
        let mut images = self.node.metadata.watch();
        loop {
            let image = images.borrow_and_update().clone();
            let found = image.links().flat_map(|link| self.problems(&image, link));
            self.node.problems.replace(Vec::from_iter(found));
            match image.links().next() {
                Some(_) => tokio::time::sleep(CHECK_INTERVAL).await,
                None => drop(images.changed().await),
            }
        }
    }

    /// In Prometheus' text format. A link's name needs no escaping.
    pub fn write(&self, text: &mut String) {
        let (image, mut families) = (self.node.metadata.current(), BTreeMap::<_, String>::new());
        for link in image.links() {
            let (tally, local) = (self.tally(&image, link), self.local(&link.name));
            for (family, value) in [
                (
                    ("ottla_link_bytes_total", "counter"),
                    local.copied_bytes.load(Ordering::Relaxed) as f64,
                ),
                (
                    ("ottla_link_lag_records", "gauge"),
                    tally.lag_records as f64,
                ),
                (
                    ("ottla_link_lag_seconds", "gauge"),
                    tally.lag_ms as f64 / 1000.0,
                ),
                (("ottla_link_partitions", "gauge"), tally.partitions as f64),
            ] {
                let _ = writeln!(
                    families.entry(family).or_default(),
                    "{}{{link=\"{}\"}} {value}",
                    family.0,
                    link.name
                );
            }
        }
        for ((name, kind), lines) in families {
            begin(text, name, kind);
            text.push_str(&lines);
        }
    }
}
