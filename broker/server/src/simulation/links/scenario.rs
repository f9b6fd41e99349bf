//! What a seed draws.

use std::time::Duration;

use ottla_proto::ids::NodeId;
use ottla_tests::random::Random;

use crate::simulation::recoveries::any;

/// What a long run must have met, each in some of its histories.
pub const CASES: &[&str] = &[
    "a promotion",
    "a failover",
    "a planned reversal",
    "a second switch",
    "a lost tail",
    "a transaction that a failover aborted",
    "a group beyond the fork on the source",
    "a partition that only the old source has",
    "a producer with a mirrored id",
    "a refused producer",
    "a pause",
    "a new partition",
    "a new topic",
    "a log start that the mirror followed",
    "records deleted before they were copied",
    "a split on the source",
    "a split on the mirror",
    "a moved partition on the source",
    "a moved partition on the mirror",
    "tiered records on the source",
    "tiered records on the mirror",
    "a one-way failure between the sites",
    "a full failure between the sites",
];

/// A fault of a link, reproduced on the wire, in the operator or in a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    None,
    /// The wire changes a timestamp of each batch.
    ChangesBatches,
    /// The wire lowers the offsets of groups.
    ShiftsOffsets,
    /// The wire reports that the source's leader epochs end at offset 0.
    ShortensEpochs,
    /// The wire turns long polls into short ones.
    NeverWaits,
    /// The wire drops all records.
    DropsRecords,
    /// The operator fences with a dry run.
    SkipsFence,
    /// The operator fails over in place of a promotion.
    PromotesUnchecked,
    /// After a failover, the operator commits the source's offsets on the mirror.
    ClampsNoOffset,
    /// The report of a failover lacks its aborted transactions.
    ReportsNoAbort,
    /// The old source follows before its tail is read.
    DiscardsFirst,
    /// The old source follows with its tail.
    KeepsTail,
    /// Fetch responses of the second site lack their aborted transactions.
    HidesAborts,
    /// The second site advertises leader epoch 0.
    ResetsEpochs,
    /// The new primary knows the sequences of a mirrored producer id.
    KeepsProducers,
    /// A producer sends a record of the old source to the new primary again.
    Resends,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Switch {
    /// After the writers have stopped.
    Promotion,
    /// The clients of the old source continue.
    Failover,
    /// The writers continue until they are refused.
    Reversal,
}

const SWITCHES: [Switch; 3] = [Switch::Failover, Switch::Reversal, Switch::Promotion];

impl Switch {
    pub fn case(self) -> &'static str {
        match self {
            Switch::Promotion => "a promotion",
            Switch::Failover => "a failover",
            Switch::Reversal => "a planned reversal",
        }
    }
}

/// An era, and the switch that ends it.
#[derive(Clone, Copy, Debug)]
pub struct Round {
    pub switch: Switch,
    /// Faults of each site and of the wire: before the switch, during it, and while the link is reversed.
    pub faults_before: u64,
    pub faults_during: u64,
    pub faults_after: u64,
    /// The faults begin once the mirror has its first copy.
    pub waits_for_copy: bool,
    pub has_pause: bool,
    pub has_new_partition: bool,
    pub has_new_topic: bool,
    /// The mirror catches up once before the switch.
    pub converges_first: bool,
    /// The wire fails some time before a failover.
    pub is_cut_off: bool,
    /// The old source gets a partition after a failover.
    pub grows_apart: bool,
}

impl Round {
    fn draw(switch: Switch, random: &mut Random) -> Round {
        Round {
            switch,
            faults_before: any(random, &[0, 2, 3, 5]),
            faults_during: any(random, &[0, 0, 2, 4]),
            faults_after: any(random, &[0, 0, 2, 4]),
            waits_for_copy: !random.one_in(4),
            has_pause: random.one_in(3),
            has_new_partition: random.one_in(3),
            has_new_topic: random.one_in(4),
            converges_first: random.one_in(4),
            is_cut_off: !random.one_in(4),
            grows_apart: random.one_in(4),
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Shape {
    /// Also the replication factor.
    pub voters: NodeId,
    pub brokers: NodeId,
    pub is_tiered: bool,
    pub has_splits: bool,
    pub has_moves: bool,
}

impl Shape {
    fn draw(is_replicated: bool, is_tiered: bool, random: &mut Random) -> Shape {
        let (voters, brokers) = match is_replicated {
            true => any(random, &[(3, 3), (3, 3), (3, 4)]),
            false => any(random, &[(1, 1), (1, 2), (1, 2)]),
        };
        Shape {
            voters,
            brokers,
            is_tiered,
            has_splits: brokers > voters && random.one_in(2),
            has_moves: brokers > 1 && random.one_in(2),
        }
    }
}

#[derive(Debug)]
pub struct Scenario {
    pub shapes: [Shape; 2],
    /// Of one direction between the sites.
    pub latency: Duration,
    /// The wire resets a connection whose request has timed out, long before the link would.
    pub has_gateway: bool,
    pub has_retention: bool,
    pub deletes_records: bool,
    pub rounds: Vec<Round>,
}

impl Scenario {
    /// Any three consecutive seeds have all switches.
    pub fn draw(seed: u64, random: &mut Random, bug: Bug) -> Scenario {
        if bug != Bug::None {
            return Scenario::exposing(bug);
        }
        let mut rounds = vec![Round::draw(SWITCHES[seed as usize % 3], random)];
        if random.one_in(2) {
            rounds.push(Round::draw(any(random, &SWITCHES), random));
        }
        // A mirror is tiered by the topic configs that it copies.
        let tiered_sites = any(random, &[0, 0, 0, 1, 2, 2]);
        // A history's CPU time follows its Raft heartbeats, so at most one site has three voters.
        let replicated = any(random, &[0, 0, 0, 1, 2, 2]);
        let shape = |site| Shape::draw(site == replicated, site <= tiered_sites, random);
        Scenario {
            shapes: [1, 2].map(shape),
            has_gateway: !random.one_in(4),
            latency: Duration::from_millis(any(random, &[1, 5, 25, 80])),
            has_retention: tiered_sites > 0 && random.one_in(2),
            deletes_records: random.one_in(2),
            rounds,
        }
    }

    /// The smallest scenario in which the bug matters, so that most seeds find it.
    fn exposing(bug: Bug) -> Scenario {
        use Bug::*;
        let shape = Shape {
            voters: 1,
            brokers: 2,
            is_tiered: false,
            has_splits: false,
            has_moves: false,
        };
        let round = Round {
            switch: match bug {
                SkipsFence => Switch::Reversal,
                ShiftsOffsets | PromotesUnchecked => Switch::Promotion,
                _ => Switch::Failover,
            },
            faults_before: 0,
            faults_during: 0,
            faults_after: 0,
            waits_for_copy: bug != DropsRecords,
            has_pause: bug == ShortensEpochs,
            has_new_partition: false,
            has_new_topic: false,
            converges_first: matches!(bug, ShortensEpochs | DropsRecords),
            is_cut_off: true,
            grows_apart: false,
        };
        Scenario {
            shapes: [shape; 2],
            latency: Duration::from_millis(1),
            has_gateway: true,
            has_retention: false,
            deletes_records: false,
            rounds: vec![round],
        }
    }
}
