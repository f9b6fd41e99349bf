//! Histories in which connections of one node are blocked, while a topic is deleted and created again. Heartbeats and
//! sessions have their default timers.
//!
//! | rule | meaning |
//! | --- | --- |
//! | DeletedAck | every record that any broker acknowledges after the topic was created again is in the new topic |
//! | Unavailable | no partition, old or new, goes 15 s without an acknowledged write |
//! | NotServing | a ready broker responds to clients, has the current metadata, and is not fenced |
//! | Unready | no other broker leaves service, and all are ready soon after the fault has ended |
//! | UnreachableController | an active controller that no node can connect to is replaced |

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use kafka_protocol::messages::MetadataRequest;
use ottla_controller::create_topics::{CreateTopics, NewTopic};
use ottla_node::controller_client::session::Standing;
use ottla_proto::ids::NodeId;
use ottla_tests::client::code;
use ottla_tests::random::Random;
use ottla_tests::workload::Probes;
use tokio::time::{Instant, sleep, timeout};

use super::clients::{self, Client, METADATA, Simulated, TOPIC};
use super::firewall::CLIENTS;
use super::recreation::{self, RECREATED};
use super::world::{Options, World};
use super::{Broken, Outcome, SETTLE, WHOLE, block_on, end, judge, shape, stuck};
use crate::kafka::services::Services;

const SETTINGS: &[&str] = &[
    "broker.heartbeat.interval.ms=2000",
    "broker.session.timeout.ms=9000",
];
const RESUME: Duration = Duration::from_secs(15);
const FAULT_LASTS: Duration = Duration::from_secs(20);
const POLL: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// The active controller cannot connect to a broker.
    FromController,
    ToController,
    BothWays,
    /// Between any two nodes.
    Pair,
    /// No node can connect to one.
    Inbound,
    InboundAtController,
    InboundAndClients,
    Outbound,
    OutboundAtController,
    /// Clients still reach it.
    Isolated,
}

/// Each fault, and whether offered connections work. They do not if a login is what fails.
const KINDS: [(Fault, bool); 19] = [
    (Fault::FromController, false),
    (Fault::InboundAtController, false),
    (Fault::Isolated, true),
    (Fault::InboundAndClients, true),
    (Fault::FromController, true),
    (Fault::InboundAtController, true),
    (Fault::BothWays, true),
    (Fault::BothWays, false),
    (Fault::ToController, true),
    (Fault::ToController, false),
    (Fault::Pair, true),
    (Fault::Pair, false),
    (Fault::Inbound, true),
    (Fault::Inbound, false),
    (Fault::Outbound, true),
    (Fault::Outbound, false),
    (Fault::OutboundAtController, true),
    (Fault::OutboundAtController, false),
    (Fault::Isolated, false),
];

impl Fault {
    /// Returns the node at fault.
    fn begin(self, world: &World, controller: NodeId, random: &mut Random) -> NodeId {
        use Fault::*;
        let mut other_than =
            |id: NodeId| (id + random.below(world.size as u64 - 1) as NodeId) % world.size + 1;
        let victim = match self {
            InboundAtController | OutboundAtController => controller,
            Pair | InboundAndClients | Isolated => {
                let any = other_than(controller);
                other_than(any)
            }
            _ => other_than(controller),
        };
        let all = Vec::from_iter(world.nodes().filter(|node| *node != victim));
        let (from, to) = match self {
            FromController => (vec![controller], vec![]),
            ToController => (vec![], vec![controller]),
            BothWays => (vec![controller], vec![controller]),
            Pair => (vec![other_than(victim)], vec![]),
            Inbound | InboundAtController => (all, vec![]),
            InboundAndClients => ([all, vec![CLIENTS]].concat(), vec![]),
            Outbound | OutboundAtController => (vec![], all),
            Isolated => (all.clone(), all),
        };
        world.journal.note(format_args!(
            "{self:?}: {from:?} cannot connect to {victim}, which cannot connect to {to:?}"
        ));
        let firewall = &world.firewall;
        from.iter().for_each(|node| firewall.block(*node, victim));
        to.iter().for_each(|node| firewall.block(victim, *node));
        match self == Pair && victim == controller {
            true => from[0],
            false => victim,
        }
    }
}

pub fn run(seed: u64, broken: Broken) -> Outcome {
    block_on(simulate(seed, broken))
}

async fn start(
    seed: u64,
    (voters, size): (NodeId, NodeId),
    broken: Broken,
    has_offers: bool,
) -> Arc<World> {
    let options = Options {
        settings: SETTINGS,
        has_firewall: true,
        has_offers,
        ..Options::default()
    };
    let world = World::with(seed, voters, size, broken, options);
    world.nodes().for_each(|node| world.start(node));
    // Every broker has registered, and so leads a partition.
    sleep(Duration::from_secs(3)).await;
    let (mut client, soon) = (Client::new(&world, 100), Instant::now() + SETTLE);
    for topic in [TOPIC, RECREATED] {
        assert!(clients::create_topic(&mut client, topic, size, soon).await);
    }
    world
}

async fn simulate(seed: u64, broken: Broken) -> Outcome {
    let mut random = Random::new(seed);
    let (fault, has_offers) = KINDS[seed as usize % KINDS.len()];
    // The first seeds, which every run has, take the least time.
    let shape = match seed < KINDS.len() as u64 {
        true => (3, 4),
        false => shape(random.number()),
    };
    let world = start(seed, shape, broken, has_offers).await;
    let (journal, watching) = (&world.journal, tokio::spawn(judge::watch(world.clone())));
    let old = Probes::start(Simulated::new(&world, 101), TOPIC, world.size, seed);
    sleep(Duration::from_millis(2000 + random.below(2000))).await;

    let (controller, began) = (active_controller(&world).await.0, journal.now());
    let victim = fault.begin(&world, controller, &mut random);
    sleep(Duration::from_millis(random.below(4000))).await;
    if timeout(SETTLE, recreate(&world)).await.is_err() {
        stuck(&world, "the topic could not be created again");
        return end(&world);
    }
    let (recreated, until) = (journal.now(), Instant::now() + FAULT_LASTS);
    let new = Probes::start(Simulated::new(&world, 102), RECREATED, world.size, seed);
    let writers = world.nodes().map(|node| write_to(&world, node, until));
    let mut acknowledged = join_all(writers).await.concat();
    for gap in [old.longest_gap(began), new.longest_gap(recreated)] {
        journal.note(format_args!("writes paused for {gap:?}"));
        if gap > RESUME {
            journal.violation("Unavailable", format!("{fault:?}: for {gap:?}"));
        }
    }
    let (active, services) = active_controller(&world).await;
    if fault == Fault::InboundAtController && active == controller {
        journal.violation(
            "UnreachableController",
            format!("{controller} is still active"),
        );
    }
    for node in world.nodes() {
        check_readiness(&world, &services, node).await;
        if node != victim && standing(&world, node) != Standing::InService {
            journal.violation("Unready", format!("{fault:?}: {node} left service"));
        }
    }

    journal.note("the firewall is open");
    world.heal().await;
    sleep(RESUME).await;
    for node in world.nodes().filter(|node| !is_ready(&world, *node)) {
        journal.violation("Unready", format!("{node} after {fault:?}"));
    }
    let probes = new.acknowledged().into_iter();
    acknowledged.extend(probes.map(|probe| (probe.partition, probe.value)));
    drop((old, new));
    if let Err(why) = judge::settle(&world, Instant::now() + SETTLE).await {
        stuck(&world, &why);
    }
    find_records(&world, &acknowledged);
    watching.abort();
    let mut outcome = end(&world);
    outcome.counts.acknowledged = acknowledged.len() as u64;
    outcome
}

fn services(world: &World, node: NodeId) -> Option<Arc<Services>> {
    world.process(node)?.services()
}

fn standing(world: &World, node: NodeId) -> Standing {
    services(world, node).expect("it runs").session.standing()
}

fn is_ready(world: &World, node: NodeId) -> bool {
    world
        .process(node)
        .is_some_and(|process| process.is_ready())
}

async fn active_controller(world: &World) -> (NodeId, Arc<Services>) {
    let deadline = Instant::now() + SETTLE;
    loop {
        let mut all = world
            .nodes()
            .filter_map(|node| Some((node, services(world, node)?)));
        if let Some(active) = all.find(|(_, services)| services.metadata.is_leader()) {
            return active;
        }
        assert!(Instant::now() < deadline, "no active controller");
        sleep(POLL).await;
    }
}

/// The error code.
async fn delete(client: &mut Client, name: &str) -> Option<i16> {
    let (controller, _) = active_controller(&client.world).await;
    recreation::delete(client, controller, name).await
}

async fn recreate(world: &Arc<World>) {
    let (mut client, soon) = (Client::new(world, 103), Instant::now() + SETTLE);
    while !matches!(
        delete(&mut client, RECREATED).await,
        Some(0 | code::UNKNOWN_TOPIC_OR_PARTITION)
    ) {
        client.pause(100, 400).await;
    }
    assert!(clients::create_topic(&mut client, RECREATED, world.size, soon).await);
}

/// Writes to every partition on one broker, as clients with outdated metadata do. Returns what it acknowledged.
async fn write_to(world: &Arc<World>, node: NodeId, until: Instant) -> Vec<(i32, String)> {
    let (mut client, mut acknowledged) = (Client::new(world, 110 + node), Vec::new());
    for partition in (0..world.size)
        .cycle()
        .take_while(|_| Instant::now() < until)
    {
        let value = recreation::write(&mut client, node, partition).await;
        acknowledged.extend(value.map(|value| (partition, value)));
        client.pause(100, 300).await;
    }
    acknowledged
}

async fn check_readiness(world: &Arc<World>, controller: &Services, node: NodeId) {
    if !is_ready(world, node) {
        return;
    }
    let (image, mut client) = (controller.metadata.current(), Client::new(world, 104));
    let request = MetadataRequest::default().with_topics(None);
    let topics = client.ask(node, METADATA, &request).await.map(|r| r.topics);
    let id = image.topic(RECREATED).expect("it was created").id;
    let problem = match topics {
        None => "does not respond",
        Some(topics) if topics.iter().all(|topic| topic.topic_id != id) => "has stale metadata",
        Some(_) if image.live_broker(node).is_none() => "is fenced",
        Some(_) => return,
    };
    let text = format!("{node} is ready, but {problem}");
    world.journal.violation("NotServing", text);
}

fn find_records(world: &World, acknowledged: &[(i32, String)]) {
    for index in 0..world.size {
        let replicas = judge::replicas(world, RECREATED, index).into_iter();
        let stored = replicas.flat_map(|(_, replica)| {
            let end = replica.partition.bounds().high_watermark;
            let read = |offset| {
                replica
                    .group
                    .read(&replica.partition, offset, offset + 1, 1 << 20)
            };
            Vec::from_iter(
                (0..end).flat_map(|offset| read(offset).expect("it is readable").concat()),
            )
        });
        let stored = String::from_utf8_lossy(&Vec::from_iter(stored)).into_owned();
        let own = acknowledged.iter().filter(|(of, _)| *of == index);
        let lost = own.filter(|(_, value)| !stored.contains(value)).count();
        if lost > 0 {
            let text = format!("{lost} records of partition {index}");
            world.journal.violation("DeletedAck", text);
        }
    }
}

#[test]
fn brokers_serve_without_a_controller_quorum() {
    block_on(async {
        let world = start(0, (3, 7), WHOLE, true).await;
        let probes = Probes::start(Simulated::new(&world, 101), TOPIC, world.size, 0);
        sleep(RESUME).await;
        let image = active_controller(&world).await.1.metadata.current();
        // Their hosts are gone, so no connection is refused.
        for voter in 1..=world.voters {
            world
                .network
                .isolate(voter, world.nodes().chain(CLIENTS..200));
        }
        sleep(2 * RESUME).await;
        let since = world.journal.now();
        sleep(RESUME).await;
        let has_majority = |index: &i32| {
            let group = image
                .partition(TOPIC, *index)
                .and_then(|p| image.group(p.group));
            let members = group.expect("a group").members.iter();
            members.filter(|node| **node > world.voters).count() >= 2
        };
        let (kept, silent) = (
            Vec::from_iter((0..world.size).filter(has_majority)),
            probes.silent(since),
        );
        assert!(
            !kept.is_empty() && kept.iter().all(|index| !silent.contains(index)),
            "{kept:?} {silent:?}"
        );
        for node in world.voters + 1..=world.size {
            assert!(
                is_ready(&world, node),
                "{node}: {:?}",
                standing(&world, node)
            );
        }
    });
}

#[test]
fn the_deletion_of_a_single_replica_waits_until_its_stale_broker_is_fenced() {
    block_on(async {
        let world = start(0, (3, 4), WHOLE, true).await;
        let (controller, services) = active_controller(&world).await;
        let topic = NewTopic {
            name: "single".to_owned(),
            num_partitions: world.size,
            replication_factor: 1,
            ..NewTopic::default()
        };
        let (topics, validate_only) = (vec![topic], false);
        let request = CreateTopics {
            topics,
            validate_only,
        };
        services.controller.create_topics(&request).await.unwrap();
        sleep(RESUME).await;
        world.network.isolate(controller, [4]);
        let mut client = Client::new(&world, 101);
        let is_fenced = || services.metadata.current().live_broker(4).is_none();
        assert_eq!(
            (delete(&mut client, TOPIC).await, is_fenced()),
            (Some(0), false)
        );
        assert_eq!(
            (delete(&mut client, "single").await, is_fenced()),
            (Some(0), true)
        );
    });
}

#[test]
fn a_controller_whose_disk_fails_returns_a_retriable_error() {
    block_on(async {
        let world = start(0, (3, 4), WHOLE, true).await;
        sleep(RESUME).await;
        let (controller, _) = active_controller(&world).await;
        world.disk(controller).fail();
        let error = recreation::delete(&mut Client::new(&world, 101), 4, TOPIC).await;
        assert_eq!(error, Some(code::REQUEST_TIMED_OUT));
    });
}

#[test]
fn a_controller_that_is_cut_off_from_most_brokers_is_replaced() {
    block_on(async {
        let world = start(0, (3, 6), WHOLE, true).await;
        let (first, _) = active_controller(&world).await;
        let brokers = world.voters + 1..=world.size;
        for node in brokers.clone() {
            world.firewall.block(first, node);
            world.firewall.block(node, first);
        }
        sleep(2 * RESUME).await;
        let (active, services) = active_controller(&world).await;
        assert_ne!(active, first);
        let image = services.metadata.current();
        for node in brokers {
            assert!(image.live_broker(node).is_some(), "{node} is fenced");
            assert_eq!(standing(&world, node), Standing::InService);
        }
    });
}
