//! Deletes the objects of deleted topics. A topic that this broker has never seen may be newer than its metadata, or
//! lost in a recovery, so its objects are only reported.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_base::Backoff;
use ottla_tier::Home;
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use super::context::{Context, Failure};
use super::markers::problem;

const ROW: &str = "remote-topics";

#[derive(Default)]
struct Known {
    /// The tiered topics that this broker has seen, as its database has them.
    seen: BTreeSet<Uuid>,
    /// When some of them were found deleted.
    deleted: BTreeMap<Uuid, Instant>,
    /// The directories without a topic in the last round.
    unknown: BTreeSet<String>,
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
        if now < *due || !context.is_open() {
            return Ok(());
        }
        self.round(context).await?;
        // An upload can land after the deletion, so rounds repeat at doubling intervals.
        let since_deletion = self.deleted.values().max().map(Instant::elapsed);
        let again = since_deletion
            .into_iter()
            .chain(self.unknown.first().map(|_| 10 * context.marker_interval()));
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

    async fn round(&mut self, context: &Context) -> Result<(), Failure> {
        let (bucket, mut unknown) = (context.bucket(), BTreeSet::new());
        for cluster in context.owned_clusters()? {
            let topics = Home::topics_directory(&cluster);
            for name in bucket.directories(&topics).await? {
                let (directory, id) =
                    (format!("{topics}/{name}"), name.parse().unwrap_or_default());
                if context.metadata.current().topic_by_id(id).is_some() {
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
                    unknown.insert(directory);
                }
            }
        }
        let lasting = unknown.intersection(&self.unknown).next().map(|directory| {
            let cause = format!(
                "{}/{directory} belongs to no topic that this broker has seen",
                bucket.name()
            );
            let remedy = "A recovery may have lost that topic. Save or delete its objects.";
            problem(context, "remote_objects_unmanaged", &cause, remedy)
        });
        context.report("deleted topics", Vec::from_iter(lasting));
        self.unknown = unknown;
        let is_settled = |at: &Instant| at.elapsed() >= context.sweep_interval();
        let mut seen = self.seen.clone();
        seen.retain(|id| !self.deleted.get(id).is_some_and(is_settled));
        self.save(context, seen).await?;
        self.deleted.retain(|id, _| self.seen.contains(id));
        Ok(())
    }
}
