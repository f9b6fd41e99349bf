//! `ottla migrate verify`: compares a cluster with its copy.
//!
//! MirrorMaker changes offsets, so records are compared by content, and groups by the record that they would read next.
//! A link must keep them too. The target is always sampled before the source, so that a correct copy of a live cluster is
//! never ahead.

mod batches;
mod keys;
mod link;
mod log;
mod partition;
mod positions;
mod progress;
mod reader;
mod selection;
mod sequence;
mod settings;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::{StreamExt, stream};
use ottla_proto::limits::MIGRATE_PARALLEL_READS;
use serde_json::Value;

use super::cluster::{Cluster, Failure, Partition};
use super::report::{Finding, Report};
use super::topics::{self, Listing, Mark, Settings, Topic};
use log::{Bounds, Digest};
use partition::{Job, Outcome, READ};
use progress::Progress;
pub use selection::Selection;

/// A cluster and its topics.
struct Side {
    cluster: Arc<Cluster>,
    listing: Listing,
}

impl Side {
    async fn open(cluster: Cluster) -> Result<Side, String> {
        let listing = topics::list(&cluster).await?;
        Ok(Side {
            cluster: Arc::new(cluster),
            listing,
        })
    }

    /// The cluster id is not enough, because a new cluster may have been given the old one's. The addresses are not
    /// either, because each listener has its own. Topic ids are random.
    fn is_same_cluster(&self, other: &Side) -> bool {
        let is_shared = |(name, topic): (&String, &Topic)| {
            let twin = other.listing.topics.get(name);
            !topic.id.is_nil() && twin.is_some_and(|twin| twin.id == topic.id)
        };
        self.listing.cluster_id == other.listing.cluster_id
            && (self.cluster.brokers() == other.cluster.brokers()
                || self.listing.topics.iter().any(is_shared))
    }
}

pub async fn verify(
    source: Cluster,
    target: Cluster,
    selection: &Selection,
) -> Result<Report, String> {
    let (source, target) = (Side::open(source).await?, Side::open(target).await?);
    if source.is_same_cluster(&target) {
        return Err("the source and the target are the same cluster".into());
    }
    let mut report = Report::default();
    let link = selection.link.as_ref();
    link.map_or(Ok(()), |link| link.check_source(&source.listing))?;
    let names = select_topics(&source.listing, selection, &mut report)?;
    let mut partitions = shared_partitions(&source.listing, &target.listing, &names, &mut report);
    if let Some(link) = link {
        report.extend(link.deleted_on_source(&source.listing));
        link.retain_mirrored(
            &mut partitions,
            &source.listing,
            &target.listing,
            &mut report,
        );
    }
    let settings = compare_settings(&source, &target, &names, &mut report).await;
    let mut positions = positions::read(&source, &target, &names, selection, &mut report).await?;

    let target_bounds = bounds(&target.cluster, &partitions, &mut report).await;
    let source_bounds = bounds(&source.cluster, &partitions, &mut report).await;
    let mut jobs = Vec::new();
    for partition in partitions {
        if let (Some(source), Some(target)) =
            (source_bounds.get(&partition), target_bounds.get(&partition))
        {
            jobs.push(Job {
                source: *source,
                target: *target,
                settings: settings.get(&partition.0).cloned(),
                groups: positions
                    .by_partition
                    .remove(&partition)
                    .unwrap_or_default(),
                mirror: link.and_then(|link| link.mirror(&partition)),
                partition,
            });
        }
    }
    let mut digests = BTreeMap::new();
    for outcome in run(jobs, &source.cluster, &target.cluster).await {
        report.extend(outcome.findings);
        digests.extend(outcome.digests.map(|digests| (outcome.partition, digests)));
    }
    report.extend(positions.uncompared());
    report.extend(still_written(&source.cluster, &source_bounds).await);
    if let Some(link) = link {
        report.revise(|finding| link.advise(finding));
    }

    let row = |name: &&str| topic_row(name, source.listing.topics[*name].partitions, &digests);
    let columns = [
        "topic",
        "partitions",
        "source_records",
        "target_records",
        "source_hash",
        "target_hash",
    ];
    report.table("topics", &columns, names.iter().map(row).collect());
    report.table("groups", &["group", "partitions"], positions.rows);
    Ok(report)
}

fn select_topics<'a>(
    source: &'a Listing,
    selection: &Selection,
    report: &mut Report,
) -> Result<Vec<&'a str>, String> {
    let all = source.topics.keys().map(String::as_str);
    let (names, mut others): (Vec<&str>, Vec<&str>) =
        all.partition(|name| selection.has_topic(source, name));
    let pattern = selection.topics.as_ref();
    let owner = if selection.link.is_some() {
        "link"
    } else {
        "source"
    };
    if let Some(part) = pattern.and_then(|pattern| pattern.unmatched(&names)) {
        return Err(format!(
            "--topics: '{part}' matches no topic of the {owner}. It must match a whole name; separate names with |"
        ));
    }
    if names.is_empty() && !source.may_hide_topics {
        return Err(match selection.link {
            Some(_) => "the source has none of the link's topics".into(),
            None => "the source has no topics to compare. Check the address in --source".into(),
        });
    }
    if source.may_hide_topics
        && !pattern.is_some_and(|p| p.lists_only(|name| source.topics.contains_key(name)))
    {
        report.add(Finding::hidden("topics", "source"));
    }
    others.retain(|name| !source.topics[*name].is_internal);
    if pattern.is_none() && selection.link.is_none() && !others.is_empty() {
        let note = Finding::note(
            "skipped",
            "internal topics and MirrorMaker's own are not compared",
        );
        report.add(note.names("topics", others.into_iter().map(str::to_owned).collect()));
    }
    Ok(names)
}

/// The partitions that both clusters have. The others are reported.
fn shared_partitions(
    source: &Listing,
    target: &Listing,
    names: &[&str],
    report: &mut Report,
) -> Vec<Partition> {
    let mut partitions = Vec::new();
    for name in names {
        let wanted = source.topics[*name].partitions;
        let actual = target.topics.get(*name).map(|topic| topic.partitions);
        let finding = match actual {
            None if target.may_hide_topics => Some(Finding::hidden("topics", "target")),
            None => Some(
                Finding::difference("missing_topic", "it does not exist on the target")
                    .action("Check MirrorMaker's topics, topics.exclude and replication.policy.class, and its log."),
            ),
            Some(actual) if actual != wanted => {
                let message = format!("the partition count is {wanted} on the source and {actual} on the target");
                let finding = Finding::difference("partition_count", message)
                    .action("Give the target's topic the same count. Otherwise keys map to other partitions.");
                Some(finding.with("source_value", wanted).with("target_value", actual))
            }
            Some(_) => None,
        };
        report.extend(finding.map(|finding| finding.with("topic", *name)));
        partitions
            .extend((0..wanted.min(actual.unwrap_or(0))).map(|index| (name.to_string(), index)));
    }
    partitions
}

/// Returns the settings by which each topic's records are judged: the source's, or failing that the target's.
async fn compare_settings(
    source: &Side,
    target: &Side,
    names: &[&str],
    report: &mut Report,
) -> BTreeMap<String, Arc<Settings>> {
    let mut names = names.to_vec();
    names.retain(|name| target.listing.topics.contains_key(*name));
    let originals = topics::topic_settings(&source.cluster, &names).await;
    let copies = topics::topic_settings(&target.cluster, &names).await;
    let mut usable = BTreeMap::new();
    for ((name, original), copy) in originals.into_iter().zip(copies.into_values()) {
        let failed = |what, failure| {
            vec![Finding::failed(
                "setting",
                what,
                failure,
                "DescribeConfigs on the topic",
            )]
        };
        let findings = match (&original, &copy) {
            (Ok(original), Ok(copy)) => settings::compare(original, copy),
            (Err(failure), _) => failed("the source's settings", failure),
            (_, Err(failure)) => failed("the target's settings", failure),
        };
        report.extend(
            findings
                .into_iter()
                .map(|finding| finding.with("topic", &name[..])),
        );
        usable.extend(
            original
                .or(copy)
                .ok()
                .map(|settings| (name, Arc::new(settings))),
        );
    }
    usable
}

async fn bounds(
    cluster: &Cluster,
    partitions: &[Partition],
    report: &mut Report,
) -> BTreeMap<Partition, Bounds> {
    // In this order, a last stable offset below the high watermark proves an open transaction.
    let highs = topics::offsets(cluster, partitions, Mark::HighWatermark).await;
    let ends = topics::offsets(cluster, partitions, Mark::LastStable).await;
    let starts = topics::offsets(cluster, partitions, Mark::LogStart).await;
    let of = |partition: &Partition| -> Result<Bounds, Failure> {
        let (start, end) = (starts[partition].clone()?, ends[partition].clone()?);
        let high_watermark = highs[partition].clone()?.max(end);
        Ok(Bounds {
            start,
            end,
            high_watermark,
        })
    };
    let mut bounds = BTreeMap::new();
    for partition in partitions {
        match of(partition) {
            Ok(found) => drop(bounds.insert(partition.clone(), found)),
            Err(failure) => {
                let what = format!("the {}'s offsets", cluster.side);
                report.add(Finding::failed("records", what, &failure, READ).at(partition));
            }
        }
    }
    bounds
}

/// Compares several partitions at a time. The outcomes are sorted.
async fn run(jobs: Vec<Job>, source: &Arc<Cluster>, target: &Arc<Cluster>) -> Vec<Outcome> {
    let sides = jobs.iter().flat_map(Job::compared);
    let offsets = sides.map(|bounds| (bounds.end - bounds.start).max(0) as u64);
    let progress = Arc::new(Progress::new(
        jobs.len() as u64,
        offsets.fold(0, u64::saturating_add),
    ));
    let spawn = |job: Job| {
        let (source, target, progress) = (source.clone(), target.clone(), progress.clone());
        tokio::spawn(async move { job.run(&source, &target, &progress).await })
    };
    let outcomes = stream::iter(jobs)
        .map(spawn)
        .buffer_unordered(MIGRATE_PARALLEL_READS)
        .map(|outcome| outcome.expect("a comparison does not panic"));
    let mut outcomes: Vec<Outcome> = progress.show(outcomes.collect()).await;
    outcomes.sort_by(|a, b| a.partition.cmp(&b.partition));
    outcomes
}

/// Records that arrived during the comparison were not compared, so the result must not pass.
async fn still_written(source: &Cluster, before: &BTreeMap<Partition, Bounds>) -> Vec<Finding> {
    let partitions: Vec<Partition> = before.keys().cloned().collect();
    let mut findings = Vec::new();
    for (partition, now) in topics::offsets(source, &partitions, Mark::HighWatermark).await {
        let end = before[&partition].high_watermark;
        let finding = match now {
            Ok(now) if now == end => continue,
            Ok(now) => {
                let message = format!(
                    "the source is still being written: its end moved from offset {end} to {now}"
                );
                Finding::difference("still_written", message)
                    .action("Stop the producers, wait for MirrorMaker and verify again.")
                    .with("source_offset", end)
            }
            Err(failure) => Finding::failed("records", "the source's end", &failure, READ),
        };
        findings.push(finding.at(&partition));
    }
    findings
}

/// Counts and hashes are null unless every partition was compared.
fn topic_row(
    name: &str,
    partitions: i32,
    digests: &BTreeMap<Partition, (Digest, Digest)>,
) -> Vec<Value> {
    let add = |(mut source, mut target): (Digest, Digest), index| {
        let (a, b) = digests.get(&(name.to_owned(), index))?;
        source.append(a.count, a.hash);
        target.append(b.count, b.hash);
        Some((source, target))
    };
    let (source, target) = (0..partitions).try_fold(Default::default(), add).unzip();
    let count = |digest: Option<Digest>| Value::from(digest.map(|digest| digest.count));
    let hash =
        |digest: Option<Digest>| Value::from(digest.map(|digest| format!("{:016x}", digest.hash)));
    vec![
        name.into(),
        partitions.into(),
        count(source),
        count(target),
        hash(source),
        hash(target),
    ]
}
