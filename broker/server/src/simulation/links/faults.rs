//! What goes wrong on both sites and between them, and what an operator changes meanwhile.

use std::sync::Arc;
use std::time::Duration;

use ottla_proto::ids::NodeId;
use ottla_proto::links::Action;
use ottla_tests::random::Random;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::operator;
use super::scenario::Round;
use super::site::{NEW_TOPIC, Site};
use super::wire::{Fault, Wire};
use crate::simulation::clients::Operator;
use crate::simulation::faults::Misfortune;
use crate::simulation::recoveries::{Failed, any};
use crate::simulation::volumes::pause;

/// The mean time between two faults of a site.
const STEP: Duration = Duration::from_millis(500);

pub struct Faults {
    sites: [(Arc<Site>, Option<Misfortune>); 2],
    wire: Arc<Wire>,
    random: Random,
}

impl Faults {
    pub fn new(sites: &[Arc<Site>; 2], wire: &Arc<Wire>, random: Random) -> Faults {
        Faults {
            sites: sites.clone().map(|site| (site, None)),
            wire: wire.clone(),
            random,
        }
    }

    /// Up to this many faults on each site and on the wire. All have ended when it returns.
    pub async fn strike(&mut self, steps: u64) {
        if steps == 0 {
            return;
        }
        let ([first, second], random) = (&mut self.sites, &mut self.random);
        let site = first.0.clone();
        tokio::join!(
            strike_site(first, steps, random.fork()),
            strike_site(second, steps, random.fork()),
            strike_wire(&site, &self.wire, steps, random.fork()),
        );
    }
}

async fn strike_site(
    (site, misfortune): &mut (Arc<Site>, Option<Misfortune>),
    steps: u64,
    mut random: Random,
) {
    let (world, until) = (&site.world, Instant::now() + STEP * steps as u32);
    let mut mover = JoinSet::new();
    if site.shape().has_moves {
        // The client's id decides what it moves.
        let id = 140 + random.below(40) as NodeId;
        mover.spawn(Operator::new(world, id).keep_moving_topic(until));
    }
    if let Some(store) = world.options.bucket.clone().filter(|_| random.one_in(3)) {
        tokio::spawn(store.misbehave(world.clone(), until));
    }
    let misfortune = misfortune.get_or_insert_with(|| Misfortune::new(world));
    for _ in 0..steps {
        if !random.one_in(4) {
            site.note("a fault");
            misfortune.step().await;
        }
        misfortune.pause().await;
    }
    site.note("all is well again");
    world.heal().await;
}

async fn strike_wire(site: &Site, wire: &Wire, steps: u64, mut random: Random) {
    use Fault::{LosesRequests, LosesResponses, Resets};
    for _ in 0..steps / 2 {
        pause(&mut random, 600).await;
        // The faults of the connections that each site opens.
        let one_way = [
            [LosesRequests, LosesResponses],
            [LosesResponses, LosesRequests],
            [Resets, Fault::None],
            [Fault::None, Resets],
        ];
        let (case, faults) = match random.one_in(2) {
            true => (
                "a one-way failure between the sites",
                any(&mut random, &one_way),
            ),
            false => (
                "a full failure between the sites",
                [any(&mut random, &[LosesRequests, Resets]); 2],
            ),
        };
        site.cover(case);
        (0..).zip(faults).for_each(|(from, f)| wire.set(from, f));
        pause(&mut random, 1200).await;
        wire.heal();
    }
}

/// What an operator does while the link runs. It lasts long enough for some traffic.
pub async fn change(
    source: &Site,
    mirror: &Site,
    era: usize,
    round: Round,
    mut random: Random,
) -> Result<(), Failed> {
    pause(&mut random, 500).await;
    if round.has_new_partition {
        source.cover("a new partition");
        source.add_partition().await?;
    }
    // After a failover, the two sites could each create their own.
    if round.has_new_topic && era == 0 {
        source.cover("a new topic");
        source.create_topic(NEW_TOPIC, 1).await?;
    }
    pause(&mut random, 1000).await;
    if round.has_pause {
        mirror.cover("a pause");
        operator::insist(mirror, Action::Pause).await?;
        pause(&mut random, 2000).await;
        operator::insist(mirror, Action::Resume).await?;
    }
    pause(&mut random, 1000).await;
    Ok(())
}
