//! Deletes the objects of deleted topics. A topic that this broker has never seen may be newer than its metadata, or
//! lost in a recovery, so its objects are only reported. So are those of an adopted cluster's partitions that are not tiered here.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ottla_base::Backoff;
use ottla_tier::Home;
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use super::context::{Context, Failure, obstacle};
use super::markers::problem;

const ROW: &str = "remote-topics";

#[derive(Default)]
struct Known {
    /// The tiered topics that this broker has seen, as its database has them.
    seen: BTreeSet<Uuid>,
    /// When some of them were found deleted.
    deleted: BTreeMap<Uuid, Instant>,
    /// The directories without a topic or a tiered partition in the last round, and which of the two they lack.
    unknown: BTreeMap<String, &'static str>,
    /// The clusters of the last round.
    clusters: Vec<Arc<str>>,
}

pub(super) async fn run(context: &Context) {
    let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
    let row = loop {
        match context.load(ROW).await {
            Ok(row) => break row.unwrap_or_default(),
            Err(_) => sleep(backoff.next_exact_delay()).await,
        }
    };
    let mut known = Known {
        seen: row.split(' ').filter_map(|id| id.parse().ok()).collect(),
        ..Known::default()
    };
    let (mut images, mut due) = (context.metadata.watch(), Instant::now());
    loop {
        let result = known.step(context, &mut due).await;
        match result {
            Ok(()) => backoff.reset(),
            Err(_) => sleep(backoff.next_exact_delay()).await,
        }
        // At once after a change, so that a short-lived topic is seen too.
        let _ = tokio::time::timeout(context.marker_interval(), images.changed()).await;
        sleep(Duration::from_millis(100)).await;
    }
}

impl Known {
    async fn step(&mut self, context: &Context, due: &mut Instant) -> Result<(), Failure> {
        let now = Instant::now();
        let tiered = context.topics.all().into_iter().filter(|topic| {
            topic.tiering.is_enabled
                || topic
                    .replicas()
                    .any(|(_, replica)| replica.partition.has_remote())
        });
        let mut seen = self.seen.clone();
        seen.extend(tiered.map(|topic| topic.topic.id));
        // Read after the served topics, which are never ahead of it.
        let image = context.metadata.current();
        for id in seen.iter().filter(|id| image.topic_by_id(**id).is_none()) {
            self.deleted.entry(*id).or_insert_with(|| {
                // Brokers go one after another, so that usually only the first has work.
                let earlier = image
                    .brokers()
                    .filter(|b| !b.fenced && b.id < context.metadata.node_id());
                *due = (*due).min(now + context.marker_interval() * earlier.count() as u32);
                now
            });
        }
        self.save(context, seen).await?;
        if !context.is_open() {
            return Ok(());
        }
        let clusters = context.owned_clusters()?;
        if now < *due && clusters == self.clusters {
            return Ok(());
        }
        self.round(context, &clusters).await?;
        self.clusters = clusters;
        // An upload can land after the deletion, so rounds repeat at doubling intervals.
        let since_deletion = self.deleted.values().max().map(Instant::elapsed);
        let again = since_deletion
            .into_iter()
            .chain((!self.unknown.is_empty()).then(|| 10 * context.marker_interval()));
        let again = again
            .min()
            .unwrap_or(Duration::MAX)
            .max(context.marker_interval());
        *due = Instant::now() + again.min(context.sweep_interval());
        Ok(())
    }

    async fn save(&mut self, context: &Context, seen: BTreeSet<Uuid>) -> Result<(), Failure> {
        if seen != self.seen {
            let ids = Vec::from_iter(seen.iter().map(Uuid::to_string));
            context.save(ROW, &ids.join(" ")).await?;
            self.seen = seen;
        }
        Ok(())
    }

    async fn round(&mut self, context: &Context, clusters: &[Arc<str>]) -> Result<(), Failure> {
        let (bucket, mut unknown) = (context.bucket(), BTreeMap::new());
        for cluster in clusters {
            let topics = Home::topics_directory(cluster);
            for name in bucket.directories(&topics).await? {
                let (directory, id) =
                    (format!("{topics}/{name}"), name.parse().unwrap_or_default());
                if context.metadata.current().topic_by_id(id).is_some() {
                    if *cluster != context.cluster {
                        for partition in unswept_partitions(context, id, &directory).await? {
                            unknown.insert(partition, "tiered partition");
                        }
                    }
                    continue;
                }
                let keys = Vec::from_iter(
                    bucket
                        .list(&directory)
                        .await?
                        .into_iter()
                        .map(|found| found.key),
                );
                if self.deleted.contains_key(&id) {
                    context.check_open()?;
                    bucket.delete_partial_uploads(&directory).await?;
                    bucket.delete(&keys).await?;
                    tracing::info!(topic_id = %id, objects = keys.len(), "deleted the remote objects of a deleted topic");
                } else if !keys.is_empty() {
                    unknown.insert(directory, "topic");
                }
            }
        }
        let lasting = unknown
            .iter()
            .filter(|(directory, _)| self.unknown.contains_key(*directory));
        let problems = lasting.map(|(directory, what)| {
            let cause = format!(
                "{}/{directory} belongs to no {what} that this broker has seen",
                bucket.name()
            );
            let remedy =
                format!("A recovery may have lost that {what}. Save or delete its objects.");
            problem(context, "remote_objects_unmanaged", &cause, &remedy).in_part(directory)
        });
        context.report("deleted topics", Vec::from_iter(problems));
        self.unknown = unknown;
        let is_settled = |at: &Instant| at.elapsed() >= context.sweep_interval();
        let mut seen = self.seen.clone();
        seen.retain(|id| !self.deleted.get(id).is_some_and(is_settled));
        self.save(context, seen).await?;
        self.deleted.retain(|id, _| self.seen.contains(id));
        Ok(())
    }
}

/// The directories with objects below a topic's that no sweep lists, because their partition does not exist or is not tiered.
async fn unswept_partitions(
    context: &Context,
    id: Uuid,
    directory: &str,
) -> Result<Vec<String>, Failure> {
    let mut found = Vec::new();
    let Ok(topic) = context.topics.by_id(id) else {
        return Ok(found);
    };
    let is_tiered = topic.tiering.is_enabled && obstacle(&topic).is_none();
    for name in context.bucket().directories(directory).await? {
        let Ok(index) = name.parse::<i32>() else {
            continue;
        };
        let has_no_log = topic
            .replica(index)
            .is_ok_and(|replica| !replica.partition.has_remote());
        let is_unswept =
            index as usize >= topic.topic.partitions.len() || (!is_tiered && has_no_log);
        let path = format!("{directory}/{name}");
        if is_unswept && !context.bucket().list(&path).await?.is_empty() {
            found.push(path);
        }
    }
    Ok(found)
}
