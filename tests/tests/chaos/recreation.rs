//! A step of every ordinary round: a topic is deleted and created again while connections of one node are blocked.

use bytes::Bytes;
use kafka_protocol::messages::DeleteTopicsRequest;
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use ottla_tests::batch::{Batch, Record, now_ms, read_all};
use ottla_tests::client::{Connection, FetchAsk, Topic, checked, code};
use ottla_tests::cluster::wait_for;
use ottla_tests::history::Recorder;
use ottla_tests::http;
use ottla_tests::places::settled;
use ottla_tests::workload::{Probes, Tcp, Transport};
use tokio::sync::watch;
use tokio::task::JoinSet;
use uuid::Uuid;

use super::disks::{create, expect_writes};
use super::faults::{Fault, one};
use super::hosts::Hosts;
use super::round::REQUEST_TIMEOUT;

const TOPIC: &str = "recreated";
const DELETE_BY_ID: i16 = 6;
const PAUSE: std::time::Duration = std::time::Duration::from_millis(100);

pub async fn run(hosts: &mut Hosts) {
    let mut others = hosts.ids();
    let partitions = others.len() as i32;
    let [victim, peer, asked] = [(); 3].map(|()| {
        let id = one(&others, &mut hosts.random);
        others.retain(|other| *other != id);
        id
    });
    let fault = match hosts.random.below(4) {
        0 => Fault::Blocked(peer, victim),
        1 => Fault::BlockedOutbound(victim),
        rest => Fault::BlockedInbound(victim, rest == 3),
    };
    create(hosts, TOPIC, partitions).await;
    hosts.cluster.wait_until_whole().await;
    let old = topic_id(hosts, asked).await;

    fault.begin(hosts).await;
    recreate(hosts, asked, old, partitions).await;
    let places = hosts.places();
    let transport = Tcp::new(places.brokers(), REQUEST_TIMEOUT, &Recorder::default());
    let (began, (stop, stopped)) = (transport.now(), watch::channel(false));
    let probes = Probes::start(transport.clone(), TOPIC, partitions, hosts.random.number());
    let writers = (places.brokers().iter()).map(|at| write_to(*at, partitions, stopped.clone()));
    let writers = JoinSet::from_iter(writers);
    expect_writes(&transport, &probes).await;
    let gap = probes.longest_gap(began);
    expect_ready_brokers_to_serve(hosts, old).await;
    fault.end(hosts).await;
    stop.send_replace(true);

    let mut acknowledged = writers.join_all().await.concat();
    let probed = probes.acknowledged().into_iter();
    acknowledged.extend(probed.map(|probe| (probe.partition, probe.value)));
    drop(probes);
    hosts.make_whole().await;
    for partition in 0..partitions {
        let stored = read(hosts, partition).await;
        let own = acknowledged.iter().filter(|(of, _)| *of == partition);
        let lost = Vec::from_iter(own.filter(|(_, value)| !stored.contains(value)));
        assert!(lost.is_empty(), "lost during {fault:?}: {lost:?}");
    }
    let count = acknowledged.len();
    println!("{fault:?}: the new topic has all {count} records; writes paused for {gap:.1?}");
}

async fn topic_id(hosts: &Hosts, asked: i32) -> Uuid {
    let id = async || hosts.cluster.connect(asked).await.topic_id(TOPIC).await;
    settled("the topic's id", id).await
}

/// Deletes by id, so that a request that timed out cannot delete the new topic later.
async fn recreate(hosts: &Hosts, asked: i32, old: Uuid, partitions: i32) {
    let request = DeleteTopicsRequest::default()
        .with_topics(vec![DeleteTopicState::default().with_topic_id(old)])
        .with_timeout_ms(30_000);
    wait_for("the topic is deleted", async || {
        let mut connection = hosts.cluster.connect(asked).await;
        let response = connection.call(DELETE_BY_ID, &request).await;
        match response.map_err(|e| e.to_string())?.responses[0].error_code {
            0 | code::UNKNOWN_TOPIC_ID => Ok(()),
            code => Err(format!("error {code}")),
        }
    })
    .await;
    wait_for("the topic is created again", async || {
        let topic = Topic {
            name: TOPIC,
            partitions,
            configs: &[],
        };
        let mut connection = hosts.cluster.connect(asked).await;
        let created = connection.create_topic(topic).await;
        match connection.topic_id(TOPIC).await {
            Ok(id) if id != old && !id.is_nil() => Ok(()),
            _ => Err(format!("{created:?}")),
        }
    })
    .await;
}

/// Writes to every partition on one broker, as clients with outdated metadata do. Returns what it acknowledged.
async fn write_to(
    broker: std::net::SocketAddr,
    partitions: i32,
    stopped: watch::Receiver<bool>,
) -> Vec<(i32, String)> {
    let mut acknowledged = Vec::new();
    while !*stopped.borrow() {
        if let Ok(mut connection) = Connection::open_within(broker, REQUEST_TIMEOUT).await {
            for partition in 0..partitions {
                let value = format!("<{broker} {}>", acknowledged.len());
                let batch = Batch::plain(vec![Record::of(value.clone(), now_ms())]).encode();
                match connection.produce(TOPIC, partition, batch).await {
                    Ok(response) if response.error_code == 0 => {
                        acknowledged.push((partition, value))
                    }
                    Ok(_) => {}
                    Err(_) => break,
                }
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
    acknowledged
}

async fn expect_ready_brokers_to_serve(hosts: &Hosts, old: Uuid) {
    for (id, address) in hosts.ids().into_iter().zip(hosts.places().brokers()) {
        wait_for(&format!("node {id} serves or is not ready"), async || {
            let probe = http::get(hosts.metrics(id), "/health/ready");
            let response = tokio::time::timeout(REQUEST_TIMEOUT, probe).await;
            if !matches!(response, Ok(Ok(response)) if response.status == 200) {
                return Ok(());
            }
            let connection = Connection::open_within(*address, REQUEST_TIMEOUT).await;
            let mut connection = connection.map_err(|e| e.to_string())?;
            match connection.topic_id(TOPIC).await {
                Ok(id) if id != old && !id.is_nil() => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await;
    }
}

/// The partition's batches as text.
async fn read(hosts: &Hosts, partition: i32) -> String {
    let (mut stored, mut next) = (Vec::new(), 0);
    loop {
        let data = settled("Fetch", async || {
            let mut leader = hosts.places().leader(TOPIC, partition).await?;
            let data = leader.fetch(FetchAsk::of(TOPIC, partition, next)).await?;
            checked("Fetch", data.error_code, data)
        })
        .await;
        let records: Bytes = data.records.unwrap_or_default();
        let batches = read_all(records.clone()).expect("valid batches");
        next += batches.iter().map(|b| b.records.len() as i64).sum::<i64>();
        stored.extend_from_slice(&records);
        if next >= data.high_watermark {
            return String::from_utf8_lossy(&stored).into_owned();
        }
    }
}
