//! Disasters, and the steps that the manual gives for each.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ottla_offline::recover::bucket::{BucketError, Restore};
use ottla_proto::ids::NodeId;
use ottla_tests::random::Random;
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use super::audit::{EARLIEST, list_offset};
use super::cluster::{Cluster, Failed, Place, TIERED};
use super::ledger::NO_ERA;
use super::scenario::{Bug, Procedure, Recovery};
use super::traffic::delete_records;
use crate::simulation::volumes::pause;
use crate::simulation::world::Volume;
use crate::simulation::{restores, splits};

/// In random order and at different times, unless replicas may move meanwhile.
pub async fn take_snapshots(cluster: &Cluster, random: &mut Random) -> Vec<Volume> {
    let mut nodes = Vec::from_iter(cluster.world.nodes());
    nodes.sort_by_cached_key(|_| random.number());
    let mut snapshots = Vec::new();
    for node in nodes {
        if !cluster.scenario.has_splits {
            pause(random, 100).await;
        }
        cluster.note(format_args!("snapshot of {node}"));
        snapshots.push(cluster.world.volume(node));
    }
    cluster.ledger().note_snapshots();
    snapshots
}

/// Waits for what the procedure needs.
pub async fn prepare(cluster: &Cluster, procedure: Procedure) -> Result<(), Failed> {
    match procedure {
        Procedure::Snapshots => Ok(()),
        Procedure::Bucket => {
            let directory = format!("{}/backups/1/", cluster.directory());
            await_key(cluster, &directory, ".manifest").await
        }
        // It needs the other voters, and does not cover a replica that is being reassigned.
        Procedure::LostReplica => {
            splits::stop(&cluster.world, Instant::now() + cluster.patience()).await;
            cluster.settle().await
        }
    }
}

async fn await_key(cluster: &Cluster, prefix: &str, suffix: &str) -> Result<(), Failed> {
    let missing = || {
        let mut keys = cluster.store().keys().into_iter();
        let exists = keys.any(|key| key.starts_with(prefix) && key.ends_with(suffix));
        (!exists).then(|| format!("the bucket has no {prefix}*{suffix}"))
    };
    cluster.wait("Stuck", missing).await
}

/// Returns the partitions that need a recovery.
pub async fn strike(cluster: &Cluster, recovery: Recovery) -> BTreeSet<Place> {
    let (world, mut places) = (&cluster.world, cluster.places.clone());
    if recovery.procedure == Procedure::LostReplica {
        let image = cluster.image().expect("it has settled");
        let host = |place: &Place| {
            let partition = image.partition(place.topic, place.index)?;
            Some(image.group(partition.group)?.members[0])
        };
        let mut hosts = TIERED.iter().filter_map(host);
        let node = hosts
            .find(|node| world.voters > 1 || *node > 1)
            .unwrap_or(world.size);
        cluster.note(format_args!("{node} loses its disk"));
        world.crash(node, 0).await;
        world.wipe(node);
        world.disk(node).accept_loss();
        places.retain(|place| host(place) == Some(node));
    } else if !recovery.has_live_original {
        cluster.crash_all().await;
    }
    places
}

/// Sometimes one snapshot is missing.
pub fn restore_snapshots(cluster: &Cluster, snapshots: Vec<Volume>, random: &mut Random) {
    let world = &cluster.world;
    cluster.cover("a restore from snapshots");
    cluster.ledger().cover_snapshot_age();
    snapshots
        .into_iter()
        .for_each(|volume| world.attach(volume));
    let is_one_lost =
        cluster.bug() == Bug::None && !cluster.scenario.has_splits && random.one_in(5);
    let lost = is_one_lost.then(|| 2 + random.below(world.size as u64 - 1) as NodeId);
    restores::restore(world, lost, random);
    if let Some(node) = lost {
        cluster.note(format_args!("{node} has no snapshot"));
        world.disk(node).accept_loss();
    }
}

fn backups(cluster: &Cluster) -> BTreeSet<String> {
    let directory = format!("{}/backups/", cluster.directory());
    let keys = cluster.store().keys().into_iter();
    keys.filter(|key| key.starts_with(&directory)).collect()
}

/// `ottla recover bucket` on every node. Sometimes its first run is interrupted.
pub async fn restore_bucket(
    cluster: &Cluster,
    original: &Cluster,
    random: &mut Random,
) -> Result<(), Failed> {
    let (world, source) = (&cluster.world, original.directory());
    let id = Uuid::from_u64_pair(random.number(), random.number());
    let bucket = Arc::new(cluster.store().bucket().patient());
    let command = |node| Restore {
        bucket: bucket.clone(),
        cipher: None,
        node,
        now_ms: world.journal.wall_ms(),
    };
    if random.one_in(4) {
        let limit = Duration::from_millis(random.below(500));
        let _ = tokio::time::timeout(limit, command(1).plan(&source, id)).await;
        cluster.note("the restore is run again");
    }
    let steps = async {
        let mut has_responded = false;
        let (plan, report) = loop {
            let before = backups(original);
            match command(1).plan(&source, id).await {
                // A running original has deleted backups that the command was reading.
                Err(error) if !before.is_subset(&backups(original)) => {
                    cluster.note(format_args!("the restore is run again after: {error}"));
                }
                // The command waits only for a bucket that has responded before.
                Err(BucketError::Remote(error)) if error.is_outage() && !has_responded => {
                    has_responded = bucket.directories("").await.is_ok();
                }
                planned => break planned?,
            }
        };
        let is_drill = cluster.era == original.era;
        for place in TIERED.into_iter().filter(|_| !is_drill) {
            let is_warned = |row: &str| {
                let name = [place.topic, &place.index.to_string()];
                row.split_whitespace().take(2).eq(name) && row.contains("was being recovered")
            };
            if report.lines().any(is_warned) {
                cluster.ledger().forget_recovery(original.era, place);
            }
        }
        cluster.note(report);
        for node in world.nodes() {
            let mut volume = original.world.volume(node).replacement();
            let (store, replica) = (volume.disk.open(), volume.identity.replica_id());
            volume.identity.origin = command(node).apply(&plan, &*store, replica).await?;
            world.attach(volume);
        }
        Ok::<_, BucketError>(())
    };
    let done = cluster.within("Stuck", "the restore", steps).await?;
    done.map_err(|error| cluster.fail("Stuck", format_args!("the restore failed: {error}")))
}

/// Restores a running cluster as a test. That leaves a directory with other records and aborts at the same offsets.
pub async fn drill(cluster: &Cluster, random: &mut Random) -> Result<(), Failed> {
    prepare(cluster, Procedure::Bucket).await?;
    let drill = cluster.sibling();
    restore_bucket(&drill, cluster, random).await?;
    drill.start();
    drill.create_topics().await?;
    let (mut session, place) = (drill.session(114), TIERED[0]);
    for _ in 0..3 {
        let value = cluster
            .ledger()
            .new_record(NO_ERA, place, 0)
            .value
            .unwrap_or_default();
        let write = session.append(place.topic, place.index, value);
        drill.within("Stall", "a write in the drill", write).await?;
    }
    await_key(&drill, &drill.directory(), ".log").await?;
    pause(random, 400).await;
    drill.crash_all().await;
    cluster.cover("an abandoned restore");
    Ok(())
}

/// Takes effect when the brokers next start. The ancestors must have stopped.
pub async fn configure_adoption(cluster: &Cluster) {
    cluster.note(format_args!("adopt {:?}", cluster.ancestors));
    cluster.world.configure(
        "ottla.remote.storage.adopted.clusters",
        cluster.ancestors.join(","),
    );
    for ancestor in &cluster.ancestors {
        cluster.store().backdate(format!("{ancestor}/brokers/"));
    }
    cluster.ledger().adopters.insert(cluster.ancestors.len());
    if cluster.bug() == Bug::AdoptionDeletes {
        let keys = cluster.ledger().objects_beyond_log();
        cluster
            .store()
            .bucket()
            .delete(&keys)
            .await
            .expect("the bucket works");
    }
}

pub async fn adopt(cluster: &Cluster) -> Result<(), Failed> {
    configure_adoption(cluster).await;
    cluster.crash_all().await;
    cluster.start();
    for ancestor in &cluster.ancestors {
        await_key(
            cluster,
            &format!("{ancestor}/brokers/"),
            &cluster.directory(),
        )
        .await?;
    }
    // For the first sweeps.
    sleep(Duration::from_millis(500)).await;
    Ok(())
}

/// An ancestor's deletion looks like a loss if older objects remain, or if it has left none of the partition's. Once the
/// brokers report that, the operator repeats the deletion.
pub async fn close_gaps(cluster: Cluster) {
    loop {
        sleep(Duration::from_millis(500)).await;
        let is_reported = cluster
            .problems()
            .iter()
            .any(|problem| problem.kind == "remote_data_corrupt");
        for place in TIERED.into_iter().filter(|_| is_reported) {
            let start = list_offset(&mut cluster.session(115), place, EARLIEST).await;
            let end = cluster.ledger().deleted_gap(cluster.era, place, start);
            if let Some(end) = end {
                cluster
                    .world
                    .journal
                    .cover("a gap that the operator had to close");
                delete_records(&cluster, place, end).await;
            }
        }
    }
}
