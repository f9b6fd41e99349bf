//! Histories in which one cluster mirrors another, and the two change roles once or twice. The time in which a site is
//! the primary is an *era*.
//!
//! | rule | meaning |
//! | --- | --- |
//! | Differs | up to its end or its fork, a mirror has the source's batches at the same offsets, byte for byte |
//! | Isolation | on both sites, the last stable offset and what `read_committed` returns follow from the batches |
//! | Writable | a following or fenced topic acknowledges no producer |
//! | Lost | an acknowledged record is at its offset, unless it was deleted or lies beyond the fork of a failover |
//! | Repeated | no record of an idempotent producer is stored twice |
//! | GroupMoved | after a promotion, every group has the source's offsets and their metadata |
//! | BeyondFork | after a failover, no group's offset exceeds the fork |
//! | OpenTransaction | a promotion or failover leaves no transaction open, and reports exactly those that it has aborted |
//! | LowEpoch | a leader's epoch is above those of all mirrored batches, and the epochs of a log never fall |
//! | TailLost | a fenced site serves all that it has acknowledged, until it is told to follow |
//! | Diverged | no partition reports a divergence: no source loses a record here |
//!
//! `Stuck` also requires that the mirror gets the source's ends, log starts and group offsets once the faults end.
//!
//! - `scenario.rs`: what a seed draws.
//! - `site.rs`, `wire.rs`: the brokers of a cluster, and the network between the two.
//! - `faults.rs`: what goes wrong or changes meanwhile.
//! - `operator.rs`: requests about the link, and the steps of a reversal.
//! - `traffic.rs`, `groups.rs`: the clients. `ledger.rs`: what they have written.
//! - `log.rs`, `audit.rs`: read partitions as consumers do, and compare them.

mod audit;
mod faults;
mod groups;
mod ledger;
mod log;
mod operator;
mod scenario;
mod site;
mod traffic;
mod wire;

use std::sync::Arc;

use ottla_proto::links::{Action, LinkStatus};
use ottla_tests::random::Random;
use tokio::task::JoinSet;

use super::journal::Journal;
use super::recoveries::Failed;
use super::volumes::pause;
use super::{Broken, Outcome, block_on, end};
use faults::Faults;
pub use scenario::{Bug, CASES};
use scenario::{Round, Scenario, Switch};
use site::Site;
use traffic::Traffic;
use wire::Fault;
pub use wire::Wire;

pub fn run(seed: u64, broken: Broken) -> Outcome {
    block_on(async {
        let mut random = Random::new(seed);
        let scenario = Arc::new(Scenario::draw(seed, &mut random, broken.link));
        let journal = Arc::new(Journal::new());
        journal.include_logs();
        journal.note(format_args!("{scenario:?}"));
        let wire = Wire::new(&scenario, broken.link);
        let sites = Site::pair(seed, broken, &scenario, &journal, &wire);
        let mut history = History {
            faults: Faults::new(&sites, &wire, random.fork()),
            sites,
            wire,
            era: 0,
            random,
        };
        if history.run(&scenario).await.is_err() {
            history.sites.iter().for_each(|site| site.describe());
        }
        end(&history.sites[0].world)
    })
}

struct History {
    sites: [Arc<Site>; 2],
    wire: Arc<Wire>,
    faults: Faults,
    era: usize,
    random: Random,
}

impl History {
    /// The primary and its mirror.
    fn roles(&self) -> (Arc<Site>, Arc<Site>) {
        let site = |era: usize| self.sites[era % 2].clone();
        (site(self.era), site(self.era + 1))
    }

    async fn run(&mut self, scenario: &Scenario) -> Result<(), Failed> {
        let (source, mirror) = self.roles();
        let mut probes = JoinSet::new();
        for site in &self.sites {
            site.start().await?;
            probes.spawn(traffic::keep_probing(site.clone()));
        }
        traffic::write_backlog(&source).await?;
        groups::commit_first(&source).await?;
        operator::create_link(&mirror, &source).await?;
        for &round in &scenario.rounds {
            let traffic = self.follow(round).await?;
            self.switch(round, traffic).await?;
        }
        let (source, mirror) = self.roles();
        audit::converge(&mirror, &source, self.era).await
    }

    /// The link copies under load and faults.
    async fn follow(&mut self, round: Round) -> Result<Traffic, Failed> {
        let (source, mirror) = self.roles();
        let traffic = Traffic::start(&source, self.era, None);
        if round.waits_for_copy {
            operator::await_first_copy(&mirror).await?;
        }
        let changes = faults::change(&source, &mirror, self.era, round, self.random.fork());
        let (changed, ()) = tokio::join!(changes, self.faults.strike(round.faults_before));
        changed?;
        audit::judge_following(&mirror, &source).await?;
        if !round.converges_first {
            return Ok(traffic);
        }
        traffic.stop().await?;
        audit::converge(&mirror, &source, self.era).await?;
        let traffic = Traffic::start(&source, self.era, None);
        pause(&mut self.random, 1000).await;
        Ok(traffic)
    }

    /// The mirror becomes the primary, and the old source follows it.
    async fn switch(&mut self, round: Round, mut traffic: Traffic) -> Result<(), Failed> {
        let (old, new) = self.roles();
        old.note(format_args!("switch: {:?}", round.switch));
        old.cover(round.switch.case());
        if self.era > 0 {
            old.cover("a second switch");
        }
        if round.switch == Switch::Failover || old.bug() == Bug::PromotesUnchecked {
            if round.is_cut_off {
                self.wire.set(new.index, Fault::LosesRequests);
            }
            pause(&mut self.random, 1500).await;
        }
        let open = open(round.switch, (&old, &new), self.era, &mut traffic);
        let (status, ()) = tokio::join!(open, self.faults.strike(round.faults_during));
        self.wire.heal();
        self.era += 1;
        audit::judge_switch((&old, &new), self.era, round.switch, &status?).await?;

        let mirrored_id = new.ledger().producer_id_of(self.era - 1, &mut self.random);
        let new_traffic = Traffic::start(&new, self.era, mirrored_id);
        if round.switch == Switch::Failover && round.grows_apart {
            old.cover("a partition that only the old source has");
            old.add_partition().await?;
        }
        pause(&mut self.random, 1500).await;
        traffic.stop_consumers().await?;
        let reverse = operator::reverse(&old, &new, self.era - 1);
        let (reversed, ()) = tokio::join!(reverse, self.faults.strike(round.faults_after));
        reversed?;
        drop(traffic);
        pause(&mut self.random, 500).await;
        new_traffic.stop().await
    }
}

/// Makes the mirror writable. Returns the status that the operator gets.
async fn open(
    switch: Switch,
    (old, new): (&Site, &Site),
    era: usize,
    traffic: &mut Traffic,
) -> Result<LinkStatus, Failed> {
    match switch {
        Switch::Failover => {}
        Switch::Promotion => traffic.stop_all().await?,
        Switch::Reversal => {
            traffic.stop_consumers().await?;
            operator::fence(old, new, era).await?;
        }
    }
    let action = match switch == Switch::Failover || old.bug() == Bug::PromotesUnchecked {
        true => Action::Failover { topics: None },
        false => operator::PROMOTE,
    };
    new.set_read_only(false);
    let mut response = operator::insist(new, action).await?;
    Ok(response.links.remove(0))
}
