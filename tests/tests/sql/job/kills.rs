//! Committed alerts do not depend on crashes of workers and brokers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ottla_tests::cluster::{Cluster, wait_for};
use ottla_tests::random::Random;
use rdkafka::producer::{FutureRecord, Producer};
use serde_json::{Value, json};

use super::scene::{Api, Kafka, Keys, START_MS, Tail, WAIT, config, text};
use crate::connect::worker::Worker;

const PARTITIONS: i32 = 3;
const CARDS: u64 = 40;

/// Each rule has a name, a SELECT, and further keys.
const RULES: [(&str, &str, Keys); 2] = [
    (
        "over",
        "SELECT id, card, COUNT(*) OVER w AS n, SUM(amount) OVER w AS total,
           LAG(id) OVER (PARTITION BY card ORDER BY ts) AS previous
         FROM payments
         WINDOW w AS (PARTITION BY card ORDER BY ts RANGE BETWEEN INTERVAL '30' SECOND PRECEDING AND CURRENT ROW)",
        &[("sql.key.field", "card")],
    ),
    (
        "window",
        "SELECT shop, window_start, COUNT(*) AS n, SUM(amount) AS total, COUNT(DISTINCT card) AS cards
         FROM TABLE(HOP(TABLE payments, DESCRIPTOR(ts), INTERVAL '5' SECOND, INTERVAL '15' SECOND))
         GROUP BY shop, window_start, window_end",
        &[],
    ),
];

async fn start_rules(api: Api, run: &str) {
    for (name, select, keys) in RULES {
        let common = [
            ("tasks.max", "2"),
            ("sql.idle.timeout.ms", "0"),
            ("sql.commit.interval.ms", "30"),
        ];
        let config = config(
            &format!("INSERT INTO {name}_{run} {select}"),
            &[keys, &common].concat(),
        );
        api.text("PUT", &format!("/connectors/{name}-{run}/config"), &config)
            .await;
    }
}

/// Sends payments until told to stop, and then one per card that closes every window. Returns both counts.
fn produce(kafka: &Kafka, mut random: Random, stop: &AtomicBool) -> (usize, usize) {
    let send = |id: usize, card: u64, shop: u64, ts: i64| {
        let card = format!("c{card}");
        let value =
            json!({"id": id, "card": card, "shop": shop, "amount": id % 97, "ts": ts}).to_string();
        kafka
            .producer
            .send_result(FutureRecord::to("payments").key(&card).payload(&value))
            .unwrap();
    };
    let (mut count, mut ts) = (0, START_MS);
    let mut windows = BTreeSet::new();
    while !stop.load(Ordering::Relaxed) {
        ts += 1 + random.below(400) as i64;
        let shop = random.below(5);
        send(count, random.below(CARDS), shop, ts);
        windows.extend((0..3).map(|earlier| (shop, ts / 5000 - earlier)));
        count += 1;
        std::thread::sleep(Duration::from_millis(10));
    }
    for card in 0..CARDS {
        send(count, card, 0, ts + 60_000);
        count += 1;
    }
    kafka.producer.flush(WAIT).unwrap();
    (count, windows.len())
}

/// The alerts without the fields that name the connector and its statement.
fn alerts(tail: &Tail, count: usize) -> Vec<String> {
    let anonymous = tail.values(count).into_iter().map(|mut alert| {
        for field in ["_rule", "_rule_version", "_alert_id"] {
            alert[field].take();
        }
        alert.to_string()
    });
    let mut alerts = Vec::from_iter(anonymous);
    alerts.sort();
    alerts
}

#[tokio::test(flavor = "multi_thread")]
async fn alerts_equal_those_of_an_undisturbed_run() {
    let rounds =
        std::env::var("OTTLA_SQL_KILLS").map_or(30, |text| text.parse().expect("a number"));
    let seed = Random::seed();
    println!("OTTLA_SEED={seed}");
    let mut random = Random::new(seed);
    let settings = [
        ("default.replication.factor", "3"),
        ("group.min.session.timeout.ms", "1000"),
    ];
    let mut cluster = Cluster::start(&settings).await;
    let ids = cluster.ids();
    let addresses = Vec::from_iter(ids.iter().map(|id| cluster.node(*id).address));
    let servers = Vec::from_iter(addresses.iter().map(ToString::to_string)).join(",");
    let kafka = Kafka::new(&servers, &[]);
    kafka.create("payments", PARTITIONS, &[]).await;
    for topic in ["over_killed", "over_calm", "window_killed", "window_calm"] {
        kafka.create(topic, 1, &[]).await;
    }
    let keys = [
        ("bootstrap.servers", servers.as_str()),
        ("session.timeout.ms", "3000"),
        ("scheduled.rebalance.max.delay.ms", "0"),
        ("config.storage.replication.factor", "3"),
        ("offset.storage.replication.factor", "3"),
        ("status.storage.replication.factor", "3"),
    ];
    let mut workers = [0, 1].map(|_| Worker::distributed(addresses[0], &keys));
    workers.iter_mut().for_each(Worker::start);
    start_rules(Api(workers[0].rest), "killed").await;

    let stop = Arc::new(AtomicBool::new(false));
    let (source, stopped, forked) = (Kafka::new(&servers, &[]), stop.clone(), random.fork());
    let producer = std::thread::spawn(move || produce(&source, forked, &stopped));
    let progress = ["over_killed", "window_killed"].map(|topic| kafka.tail(topic));
    for round in 0..rounds {
        // Each kill hits rules that are committing again.
        for tail in &progress {
            while tail.poll(Duration::ZERO).is_some() {}
            tail.records(3);
        }
        tokio::time::sleep(Duration::from_millis(random.below(500))).await;
        let broker = (round % 3 != 0).then(|| ids[random.below(3) as usize]);
        let worker = (round % 3 != 1).then(|| random.below(2) as usize);
        println!("round {round}: killing broker {broker:?} and worker {worker:?}");
        if let Some(id) = broker {
            cluster.node(id).kill9();
        }
        if let Some(index) = worker {
            workers[index].kill9();
            workers[index].start();
        }
        if let Some(id) = broker {
            tokio::time::sleep(Duration::from_millis(random.below(3000))).await;
            cluster.node(id).restart().await;
            cluster.wait_until_whole().await;
        }
    }
    stop.store(true, Ordering::Relaxed);
    let (payments, windows) = producer.join().unwrap();

    let api = Api(workers[0].rest);
    start_rules(api, "calm").await;
    for (name, count) in [("over", payments), ("window", windows)] {
        let tails = ["killed", "calm"].map(|run| kafka.tail(&format!("{name}_{run}")));
        let [killed, calm] = tails.each_ref().map(|tail| alerts(tail, count));
        let difference = killed
            .iter()
            .zip(&calm)
            .find(|(killed, calm)| killed != calm);
        assert_eq!(difference, None, "{name}");
        wait_for("the last commit", async || {
            let lags = api
                .text(
                    "GET",
                    &format!("/connectors/{name}-killed/lag"),
                    &Value::Null,
                )
                .await;
            let all: Vec<Value> = serde_json::from_str(&lags).unwrap();
            all.iter()
                .all(|lag| lag["committed"] == lag["end"])
                .then_some(())
                .ok_or(lags)
        })
        .await;
        let extra = tails[0].poll(Duration::from_millis(500));
        assert_eq!(extra.as_ref().map(text), None, "{name}");
    }
}
