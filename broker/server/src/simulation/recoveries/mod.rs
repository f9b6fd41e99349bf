//! Histories in which a cluster with tiered topics is recovered once or twice: from snapshots, from the bucket, or after
//! the loss of a partition's only replica. The time from one recovery to the next is an *era*.
//!
//! | rule | meaning |
//! | --- | --- |
//! | Unserved | a record that was uploaded, or acknowledged in this era, is served at its offset unless it was deleted on purpose |
//! | Foreign | no record is served that a recovery has lost, or that another cluster wrote after they parted |
//! | Torn | in each partition, `read_committed` returns all of a committed transaction or none, and nothing of any other |
//! | Skipped | a consumer group resumes before every record of a later era, and a share group gets every record |
//! | Destroyed | a cluster deletes no last copy of a record that its log lacks, and no object of a cluster that it has not adopted |
//! | NotTiered | in the end, the bucket has every record of the log |
//! | Unhealthy | in the end, the only problem is that of kept objects, and those are reported |
//!
//! - `scenario.rs`: what a seed draws.
//! - `cluster.rs`, `procedures.rs`: one era's brokers, and the operator's steps from one era to the next.
//! - `traffic.rs`, `groups.rs`, `shares.rs`: the clients.
//! - `ledger.rs`: what was written, uploaded and deleted. It knows nothing of indexes or footers.
//! - `audit.rs`: compares what the brokers serve with the ledger.
//!
//! A history's CPU time follows its Raft entries and heartbeats, so traffic is light and many clusters have one voter.

mod audit;
mod cluster;
mod groups;
mod ledger;
mod procedures;
mod scenario;
mod shares;
mod traffic;

use std::time::Duration;

use ottla_tests::random::Random;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::volumes::pause;
use super::{Broken, Outcome, block_on, end};
pub use audit::{EARLIEST, LATEST, list_offset};
use cluster::{Cluster, NEW, TIERED};
pub use cluster::{Failed, Place};
use scenario::{Adoption, Procedure, Recovery, Scenario};
pub use scenario::{Bug, CASES, any};
use traffic::Traffic;

pub fn run(seed: u64, broken: Broken) -> Outcome {
    block_on(async {
        let mut random = Random::new(seed);
        let scenario = Scenario::draw(seed, &mut random, broken.recovery);
        let mut history = History {
            cluster: Cluster::new(seed, broken, scenario),
            original: None,
            operator: JoinSet::new(),
            random,
        };
        if history.run().await.is_err() {
            history.cluster.describe();
        }
        history.cluster.ledger().judge_deletions();
        end(&history.cluster.world)
    })
}

struct History {
    cluster: Cluster,
    /// The cluster that this one was restored from, while it runs.
    original: Option<(Cluster, Traffic)>,
    operator: JoinSet<()>,
    random: Random,
}

impl History {
    async fn run(&mut self) -> Result<(), Failed> {
        self.cluster.start();
        self.cluster.create_topics().await?;
        traffic::write_backlog(&self.cluster).await?;
        groups::commit_first(&self.cluster).await?;
        if self.cluster.bug() != Bug::None || !self.random.one_in(5) {
            let is_uploaded = || self.cluster.ledger().has_uploads();
            let obstacle = || (!is_uploaded()).then(|| "nothing is uploaded".to_owned());
            self.cluster.wait("NotTiered", obstacle).await?;
        }
        for recovery in self.cluster.scenario.recoveries.clone() {
            self.recover(recovery).await?;
            self.resume(recovery).await?;
        }
        self.finish().await
    }

    /// Runs the current era to its end, and starts the brokers of the next.
    async fn recover(&mut self, recovery: Recovery) -> Result<(), Failed> {
        let old = self.cluster.clone();
        let (mut traffic, raft_groups) = (Traffic::start(&old), old.raft_groups());
        pause(&mut self.random, 1500).await;
        let snapshots = procedures::take_snapshots(&old, &mut self.random).await;
        if recovery.has_faults_before {
            old.disturb_bucket();
            old.clone().crash_one(self.random.fork()).await;
        }
        match recovery.has_drill_before {
            true => procedures::drill(&old, &mut self.random).await?,
            false => pause(&mut self.random, 2000).await,
        }
        self.retire_original().await?;
        old.cover_splits(&raft_groups);
        procedures::prepare(&old, recovery.procedure).await?;
        if recovery.has_new_topic {
            old.create_topic(NEW.topic, 1).await?;
            self.cluster.places.insert(NEW);
            traffic::write_some(&old, NEW).await?;
            pause(&mut self.random, 500).await;
        }
        if recovery.strikes_in_transaction {
            let uploads = old.ledger().open_uploads.clone();
            let _ = timeout(Duration::from_secs(1), uploads.notified()).await;
        }

        old.note(format_args!("disaster: {recovery:?}"));
        traffic.stop_consumers();
        self.operator.abort_all();
        self.original = recovery.has_live_original.then_some((old.clone(), traffic));
        let lost = procedures::strike(&old, recovery).await;
        self.cluster = self.cluster.next_era(recovery, lost);
        if recovery.loses_pages {
            old.lose_pages(&mut self.random).await;
        }
        // Commits are dated by the clock, so an outage must take some time.
        pause(&mut self.random, 500).await;
        let (new, random) = (&self.cluster, &mut self.random);
        if recovery.has_bucket_faults {
            new.cover("bucket faults during a recovery");
            new.disturb_bucket();
        }
        match recovery.procedure {
            Procedure::Snapshots => procedures::restore_snapshots(new, snapshots, random),
            Procedure::Bucket => {
                new.cover("a restore from the bucket");
                procedures::restore_bucket(new, &old, random).await?;
            }
            Procedure::LostReplica => new.cover("a lost replica"),
        }
        if recovery.adoption == Adoption::AtStart {
            procedures::configure_adoption(new).await;
        }
        new.start();
        self.operator.spawn(procedures::close_gaps(new.clone()));
        Ok(())
    }

    /// Writes the first records of an era, and checks what the recovery has left.
    async fn resume(&mut self, recovery: Recovery) -> Result<(), Failed> {
        let cluster = &self.cluster;
        let crash = recovery.has_crash.then(|| {
            cluster.cover("a crash during a recovery");
            tokio::spawn(cluster.clone().crash_one(self.random.fork()))
        });
        // A backup can be older than a topic that has no objects.
        cluster.create_topics().await?;
        for &place in &cluster.places {
            let end = audit::end_offset(cluster, place).await?;
            cluster.ledger().continues_at(cluster.era, place, end);
            traffic::write_some(cluster, place).await?;
        }
        let logs = audit::read_and_judge(cluster).await?;
        groups::judge(cluster, &logs).await?;
        if let Some(crash) = crash {
            crash.await.expect("a restart does not panic");
        }
        shares::judge(cluster, &logs).await
    }

    async fn retire_original(&mut self) -> Result<(), Failed> {
        if let Some((original, _)) = self.original.take() {
            original.crash_all().await;
        }
        match self.cluster.recovery().map(|recovery| recovery.adoption) {
            Some(Adoption::Later) => procedures::adopt(&self.cluster).await,
            _ => Ok(()),
        }
    }

    /// The last era goes on for a while, and everything must still hold.
    async fn finish(&mut self) -> Result<(), Failed> {
        let cluster = self.cluster.clone();
        let traffic = Traffic::start(&cluster);
        pause(&mut self.random, 1500).await;
        cluster.within("Stall", "a writer", traffic.stop()).await?;
        self.retire_original().await?;
        if cluster.scenario.loses_pages_at_last && cluster.lose_pages(&mut self.random).await {
            cluster.ledger().has_lost_pages = true;
            // The caches would hide the loss.
            cluster.crash_all().await;
            cluster.start();
        }
        traffic::write_some(&cluster, TIERED[0]).await?;
        let logs = audit::read_and_judge(&cluster).await?;
        shares::judge(&cluster, &logs).await?;
        super::splits::stop(&cluster.world, Instant::now() + cluster.patience()).await;
        cluster.settle().await?;
        audit::await_normal(&cluster, &logs).await
    }
}
