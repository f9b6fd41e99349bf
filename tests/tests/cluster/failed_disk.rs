//! One node's disk returns EIO: the node goes offline and reports why, the others take over, and a restart repairs it.

use std::net::SocketAddr;
use std::time::Duration;

use nix::errno::Errno;
use ottla_tests::broker::{Broker, free_address};
use ottla_tests::client::{Connection, FetchAsk, Topic, checked, code};
use ottla_tests::cluster::{Cluster, NODES, wait_for};
use ottla_tests::disk::{Disk, kind};
use ottla_tests::history::batch;
use ottla_tests::http;
use ottla_tests::load::Load;
use ottla_tests::places::{Places, settled};
use ottla_tests::prometheus::{Scrape, wait_for_problem};
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer, ThreadedProducer};
use rdkafka::{ClientConfig, Message, Offset, TopicPartitionList};

use super::restarts::{end, judge};
use super::{SHAPE, alone};

pub const TOPIC: &str = "payments";
pub const PARTITIONS: i32 = 6;
const WAIT: Duration = Duration::from_secs(60);
const ACTIVE_CONTROLLER: &str = "kafka_controller_kafkacontroller_activecontrollercount";
const SETTINGS: &[(&str, &str)] = &[
    ("broker.heartbeat.interval.ms", "500"),
    ("broker.session.timeout.ms", "3000"),
    ("leader.imbalance.check.interval.seconds", "1"),
    ("offsets.topic.num.partitions", "1"),
    ("transaction.state.log.num.partitions", "1"),
    ("transaction.state.log.replication.factor", "3"),
];

/// The disk and the metrics listener of one process.
pub struct Host {
    pub disk: Disk,
    pub metrics: SocketAddr,
}

impl Host {
    pub fn of(node: &mut Broker) -> Host {
        let (disk, metrics) = (Disk::new(&node.data()), free_address());
        node.set("ottla.metrics.listener", &metrics.to_string());
        for (key, value) in disk.environment() {
            node.set_environment(key, &value);
        }
        Host { disk, metrics }
    }

    fn fail_syncs(&self) {
        self.disk.fail_syncs(kind::LOG, Errno::EIO, u32::MAX);
    }

    pub async fn scrape(&self) -> Scrape {
        Scrape::parse(&http::get(self.metrics, "/metrics").await.unwrap().body).unwrap()
    }

    pub async fn is_live(&self) -> bool {
        http::get(self.metrics, "/health/live")
            .await
            .unwrap()
            .status
            == 200
    }

    async fn reports_failure(&self) -> bool {
        let ready = http::get(self.metrics, "/health/ready").await.unwrap();
        ready.status == 503 && ready.body.contains("Input/output error")
    }

    async fn assert_offline(&self, node: &Broker) {
        wait_for("a closed listener", async || {
            let refused = Connection::open(node.address).await.err();
            refused.ok_or_else(|| node.log_tail())
        })
        .await;
        assert!(self.reports_failure().await);
        assert!(!self.is_live().await, "it needs a restart");
        let scrape = self.scrape().await;
        let failed = scrape.value("kafka_log_logmanager_offlinelogdirectorycount", &[]);
        assert_eq!(failed, 1.0);
        assert!(!scrape.has(ACTIVE_CONTROLLER), "outdated metrics");
        wait_for_problem(self.metrics, "disk_failed", true).await;
    }
}

pub async fn start() -> (Cluster, [Host; 3]) {
    let mut cluster = Cluster::prepare(SETTINGS);
    let hosts = NODES.map(|id| Host::of(cluster.node(id)));
    cluster.spawn_all();
    cluster.wait_until_whole().await;
    create(&mut cluster.connect(1).await, TOPIC).await;
    cluster.wait_until_whole().await;
    (cluster, hosts)
}

pub async fn create(connection: &mut Connection, name: &str) {
    let topic = Topic {
        name,
        partitions: PARTITIONS,
        configs: &[],
    };
    connection.create_topic(topic).await.unwrap();
}

pub async fn send(places: &Places, partition: i32, bytes: usize) {
    settled("an acknowledgement", async || {
        let mut leader = places.leader(TOPIC, partition).await?;
        let response = leader.produce(TOPIC, partition, batch(0, 0, bytes)).await?;
        checked("Produce", response.error_code, ())
    })
    .await;
}

pub async fn active_controller(hosts: &[Host; 3]) -> i32 {
    wait_for("an active controller", async || {
        for (id, host) in (1..).zip(hosts) {
            let scrape = host.scrape().await;
            if scrape.has(ACTIVE_CONTROLLER) && scrape.value(ACTIVE_CONTROLLER, &[]) == 1.0 {
                return Ok(id);
            }
        }
        Err("none".to_owned())
    })
    .await
}

/// Checks the failover and its cost, then restarts the victim on a repaired disk.
async fn check_and_repair(cluster: &mut Cluster, victim: i32, host: &Host) {
    host.assert_offline(cluster.node(victim)).await;
    let attempts = || host.disk.failed_syncs() + host.disk.failed_writes();
    let (attempted, logged) = (attempts(), NODES.map(|id| cluster.log(id).lines().count()));
    let others: Vec<_> = NODES.into_iter().filter(|id| *id != victim).collect();
    cluster.wait_for_in_sync(&others).await;
    assert_eq!(attempts(), attempted, "the disk is retried");
    for (id, before) in (1..).zip(logged) {
        let log = cluster.log(id);
        let lines: Vec<_> = log.lines().skip(before).collect();
        assert!(lines.len() < 100, "node {id}: {lines:#?}");
    }
    cluster.node(victim).terminate().await;
    cluster.node(victim).assert_drained();
    host.disk.heal();
    cluster.node(victim).spawn();
    cluster.wait_until_whole().await;
    wait_for("readiness", async || {
        let ready = http::get(host.metrics, "/health/ready").await.unwrap();
        (ready.status == 200).then_some(()).ok_or(ready.body)
    })
    .await;
    assert!(host.is_live().await);
    wait_for_problem(host.metrics, "disk_failed", false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_error_as_follower_moves_the_idle_partitions() {
    alone(300, "EIO as follower", async |_| {
        let (mut cluster, hosts) = start().await;
        let victim = cluster.leader(1, TOPIC, 0).await % 3 + 1;
        let host = &hosts[victim as usize - 1];
        host.fail_syncs();
        send(&cluster.places(), 0, 100).await;
        host.assert_offline(cluster.node(victim)).await;
        for partition in 0..PARTITIONS {
            send(&cluster.places(), partition, 100).await;
        }
        check_and_repair(&mut cluster, victim, host).await;
        assert_eq!(cluster.log(victim).matches("going offline").count(), 1);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn librdkafka_commits_a_transaction_whose_coordinators_fail() {
    alone(400, "EIO on coordinators", async |_| {
        let (mut cluster, hosts) = start().await;
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", cluster.places().bootstrap());
        config.set("reconnect.backoff.max.ms", "500");
        let consumer: BaseConsumer = config.clone().set("group.id", "g").create().unwrap();
        let producer: ThreadedProducer<DefaultProducerContext> =
            config.set("transactional.id", "t").create().unwrap();
        producer.init_transactions(WAIT).unwrap();
        let group = consumer.group_metadata().unwrap();
        let at = |offset| {
            let mut offsets = TopicPartitionList::new();
            offsets.add_partition_range(TOPIC, 0, PARTITIONS - 1);
            offsets.set_all_offsets(Offset::Offset(offset)).unwrap();
            offsets
        };
        let write = |step: u8| {
            let value = [step];
            for partition in 0..PARTITIONS {
                let record = BaseRecord::to(TOPIC).key("k").payload(&value[..]);
                producer.send(record.partition(partition)).unwrap();
            }
            producer.flush(WAIT).unwrap();
            producer
                .send_offsets_to_transaction(&at(step.into()), &group, WAIT)
                .unwrap();
        };
        for (step, internal) in [(1, "__transaction_state"), (3, "__consumer_offsets")] {
            producer.begin_transaction().unwrap();
            write(step);
            let victim = cluster.leader(1, internal, 0).await;
            let host = &hosts[victim as usize - 1];
            host.fail_syncs();
            write(step + 1);
            producer.commit_transaction(WAIT).unwrap();
            check_and_repair(&mut cluster, victim, host).await;
        }
        let committed = consumer.committed_offsets(at(0), WAIT).unwrap();
        assert_eq!(committed.to_topic_map(), at(4).to_topic_map());
        consumer.assign(&at(0)).unwrap();
        let mut values = vec![Vec::new(); PARTITIONS as usize];
        while values.iter().any(|read| read.last() != Some(&4)) {
            // Errors report the closed connections.
            if let Ok(record) = consumer.poll(WAIT).expect("a record") {
                values[record.partition() as usize].push(record.payload().unwrap()[0]);
            }
        }
        assert_eq!(values, [[1, 2, 3, 4]; PARTITIONS as usize]);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn under_load_the_controller_fails_a_write_and_a_flush_full_only() {
    alone(500, "EIO under load", async |mut random| {
        let (mut cluster, hosts) = start().await;
        let mut load = Load::start(cluster.places(), "load", SHAPE, &mut random).await;
        for (round, files) in [(1, kind::LOG), (2, kind::SST)] {
            let victim = active_controller(&hosts).await;
            let host = &hosts[victim as usize - 1];
            load.allow(200);
            load.wait_for_acknowledged(200 * round - 150).await;
            host.disk.fail_writes(files, Errno::EIO, u32::MAX);
            while !host.reports_failure().await {
                send(&cluster.places(), 0, 900_000).await;
            }
            load.wait_for_acknowledged(200 * round).await;
            check_and_repair(&mut cluster, victim, host).await;
        }
        let stopped = end(&mut cluster, load).await;
        judge(&mut cluster, &stopped).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dedicated_controller_goes_offline_but_the_only_broker_serves_reads() {
    alone(300, "EIO with dedicated controllers", async |_| {
        let mut cluster = Cluster::prepare_apart(&[
            ("default.replication.factor", "1"),
            ("min.insync.replicas", "1"),
        ]);
        let controllers = NODES.map(|id| Host::of(cluster.controller_beside(id).unwrap()));
        let broker = Host::of(cluster.node(1));
        for id in NODES {
            cluster.controller_beside(id).unwrap().spawn();
        }
        cluster.node(1).restart().await;
        for id in NODES {
            cluster.controller_beside(id).unwrap().wait_until_up().await;
        }
        let mut connection = cluster.connect(1).await;
        create(&mut connection, "before").await;
        let victim = active_controller(&controllers).await;
        let host = &controllers[victim as usize - 1];
        host.fail_syncs();
        // This write meets the error, so its outcome is unknown.
        let _ = connection.alter_topic("before", "retention.ms", "-1").await;
        host.assert_offline(cluster.controller_beside(victim).unwrap())
            .await;
        assert_ne!(active_controller(&controllers).await, victim);
        create(&mut connection, TOPIC).await;
        send(&Places::of(&[cluster.node(1).address]), 0, 100).await;

        broker.fail_syncs();
        let refused = connection.produce(TOPIC, 0, batch(1, 0, 100)).await;
        assert_eq!(refused.unwrap().error_code, code::KAFKA_STORAGE_ERROR);
        // Keeps the fault in place for longer than a node needs to go offline.
        tokio::time::sleep(Duration::from_millis(500)).await;
        assert!(broker.reports_failure().await);
        assert!(broker.is_live().await, "a restart could end its reads");
        let read = connection.fetch(FetchAsk::of(TOPIC, 0, 0)).await.unwrap();
        assert_eq!((read.error_code, read.high_watermark), (0, 1));
        assert!(!read.records.unwrap().is_empty());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_error_during_startup_ends_the_process_full_only() {
    alone(300, "EIO during startup", async |_| {
        let (mut cluster, hosts) = start().await;
        cluster.kill9_all();
        let known = cluster.log(1).len();
        // An empty node 2 lets node 1 get as far as its registration, but cannot vote.
        cluster.node(2).wipe();
        cluster.node(2).spawn();
        cluster.node(1).spawn();
        wait_for("a node that waits for the quorum", async || {
            let log = cluster.log(1).split_off(known);
            log.contains("failed to register").then_some(()).ok_or(log)
        })
        .await;
        assert!(hosts[0].is_live().await, "a restart brings no quorum");
        hosts[0].fail_syncs();
        cluster.node(3).spawn();
        assert_eq!(cluster.node(1).ended().await.code(), Some(1));
        let log = cluster.log(1);
        let error = log.lines().rfind(|line| line.starts_with("ottla: "));
        assert!(error.unwrap().contains("Input/output error"), "{log}");
        hosts[0].disk.heal();
        cluster.node(1).spawn();
        cluster.wait_until_whole().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_broker_is_fenced_before_its_session_expires() {
    alone(300, "EIO with a long session", async |_| {
        let mut cluster = Cluster::prepare(&[("broker.session.timeout.ms", "3600000")]);
        let hosts = NODES.map(|id| Host::of(cluster.node(id)));
        cluster.spawn_all();
        cluster.wait_until_whole().await;
        let victim = active_controller(&hosts).await;
        hosts[victim as usize - 1].fail_syncs();
        let others: Vec<_> = NODES.into_iter().filter(|id| *id != victim).collect();
        cluster.wait_for_in_sync(&others).await;
    })
    .await;
}
