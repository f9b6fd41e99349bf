//! A storage round: two disk faults, then a restore from snapshots that were taken at different times. Transactional
//! producers, a share group and a webhook connector run throughout.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use ottla_tests::broker::binary;
use ottla_tests::checker;
use ottla_tests::cluster::wait_for;
use ottla_tests::history::{Event, Recorder};
use ottla_tests::load::Load;
use ottla_tests::random::Random;
use ottla_tests::workload::{Probe, Probes, ShareGroup, Tcp, Workload};

use super::disks::{DiskFault, create, expect_writes, wait_until_in_sync};
use super::hosts::Hosts;
use super::round::{BATCHES_PER_SECOND, DRAIN, REQUEST_TIMEOUT, start_workload, workload_plan};
use super::{SHAPE, TOPIC};
use crate::connect::receiver::{Receiver, SECRET};
use crate::connect::worker::Worker;

const PROBES: &str = "probes";
/// The restored partitions get this many records each, so that some grow past their former end.
const NEW_PROBES: usize = 10;

pub async fn run(mut hosts: Hosts, mut random: Random) {
    super::imbalance::draw_disks(&mut hosts);
    super::splits::start(&mut hosts).await;
    let (places, recorder, seed) = (hosts.places(), Recorder::default(), random.number());
    let transport = Tcp::new(places.brokers(), REQUEST_TIMEOUT, &recorder);
    let partitions = hosts.ids().len() as i32;
    create(&hosts, PROBES, partitions).await;
    let probes = Probes::start(transport.clone(), PROBES, partitions, seed);
    let receiver = Receiver::start(&["--secret", SECRET]);
    let mut worker = start_worker(&hosts, &receiver);
    let clients = start_workload(&places, &recorder, seed).await;
    let load = Load::start(hosts.places(), TOPIC, SHAPE, &mut random).await;
    let pace = load.pace(BATCHES_PER_SECOND);
    receiver.wait_for(1).await;

    let mut faults = DiskFault::ALL;
    faults.sort_by_cached_key(|_| random.number());
    for fault in &faults[..2] {
        fault.run(&mut hosts, &transport, &probes).await;
    }
    drop(pace);
    println!("{:?}", load.stop().await.check().await);

    super::splits::report(&hosts);
    let kept_until = recorder.now();
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let mut ids = hosts.ids();
    ids.sort_by_cached_key(|_| random.number());
    for id in &ids {
        hosts
            .node(*id)
            .snapshot(&scratch.path().join(id.to_string()));
        tokio::time::sleep(Duration::from_millis(200 + random.below(1000))).await;
    }
    drop(clients);
    hosts.cluster.kill9_all();
    let lost = random.one_in(3).then_some(ids[1]);
    let restarts_worker = random.one_in(2);
    println!("restoring {ids:?}; lost: {lost:?}; the worker restarts: {restarts_worker}");
    restore(&mut hosts, scratch.path(), lost);
    recorder.add(Event::Restored { kept_until });
    let restored_at = recorder.now();
    hosts.cluster.spawn_all();
    if restarts_worker {
        worker.kill9();
        worker.start();
    }

    let mut workload = Workload::start_after_restore(workload_plan(seed), |_| transport.clone());
    let mut share_group = ShareGroup::start(&workload_plan(seed), |_| transport.clone()).await;
    wait_until_in_sync(&mut hosts).await;
    for _ in 0..NEW_PROBES {
        expect_writes(&transport, &probes).await;
    }
    let mut expected = probes.acknowledged();
    drop(probes);
    expected.retain(|probe| !(kept_until..restored_at).contains(&probe.answered_at));
    tokio::join!(workload.stop(), share_group.stop());
    workload.read_back(DRAIN).await;
    share_group.drain(DRAIN).await;
    println!("{:?}", checker::assert_kept(&recorder, "restored"));
    expect_delivered(&receiver, &expected).await;
}

fn start_worker(hosts: &Hosts, receiver: &Receiver) -> Worker {
    let connector = format!(
        "name=probes\nconnector.class=io.ottla.connect.WebhookSinkConnector\ntopics={PROBES}\n\
         http.url={}\nottla.signature.secret={SECRET}\n",
        receiver.url()
    );
    let places = hosts.places();
    let servers = [("bootstrap.servers", &*places.bootstrap())];
    let mut worker = Worker::prepare(places.brokers()[0], &servers, &[connector]);
    worker.start();
    worker
}

/// The procedure of docs/operate/recover.md.
fn restore(hosts: &mut Hosts, scratch: &Path, lost: Option<i32>) {
    let plan = scratch.join("plan.json").display().to_string();
    let mut command = Command::new(binary());
    command.args(["recover", "plan", "--output", &plan]);
    let mut kept = hosts.ids();
    if let Some(id) = lost {
        kept.retain(|other| *other != id);
        hosts.node(id).wipe();
        command.arg(format!("--lost={id}"));
    }
    for id in &kept {
        let (node, file) = (hosts.node(*id), scratch.join(format!("{id}.json")));
        node.restore(&scratch.join(id.to_string()));
        std::fs::write(&file, node.recover("inventory", &[])).expect("a file");
        command.arg(file);
    }
    let output = command.output().expect("the program runs");
    assert!(output.status.success(), "{output:?}");
    for id in kept {
        hosts.node(id).recover("restore", &["--plan", &plan]);
    }
}

/// As a real endpoint does, this ignores a request whose id it has seen before.
async fn expect_delivered(receiver: &Receiver, expected: &[Probe]) {
    wait_for("the connector delivers every record", async || {
        let requests = receiver.taken();
        let by_id = requests
            .iter()
            .rev()
            .map(|request| (request["id"].as_str(), request["body"].as_str()));
        let bodies: BTreeSet<_> = BTreeMap::from_iter(by_id).into_values().flatten().collect();
        let mut missing = expected
            .iter()
            .filter(|probe| !bodies.contains(&*probe.value));
        match missing.next() {
            Some(first) => Err(format!(
                "{first:?} and {} more are missing",
                missing.count()
            )),
            None => Ok(()),
        }
    })
    .await;
}
