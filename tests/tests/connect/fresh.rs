//! How soon a record can be seen where a sink puts it, with the settings of an alerting pipeline; and how fast the
//! OpenSearch sink is beside a script that does nothing but send. `make bench-connect`

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use ottla_tests::batch::{Batch, Record, now_ms};
use ottla_tests::broker::Broker;
use ottla_tests::client::Connection;
use ottla_tests::within;

use super::opensearch::{OpenSearch, installed};
use super::search::connector;
use super::seaweed::{Seaweed, http};
use super::speed::{BATCH, EVENT_BYTES, event, events, fill, sink};
use super::worker::Worker;

const WAIT: Duration = Duration::from_secs(120);
const LOOK_AGAIN: Duration = Duration::from_millis(20);
/// Those of deploy/examples/fraud/alerts.json.
const ALERTS: &str =
    "key.ignore=true\nkey.ignore.id.strategy=topic.partition.offset\nlinger.ms=100\n";

/// As the fraud example's alerts are found: OpenSearch shows new documents once a second otherwise.
const SOON: &str = "ottla.index.template.name=soon\nottla.index.template=\
    {\"index_patterns\":[\"events\"],\"template\":{\"settings\":{\"refresh_interval\":\"500ms\"}}}\n";

/// When each record was sent, in their order.
type Sent = Arc<Mutex<Vec<Instant>>>;

/// Sends so many records a second, whenever some are due.
async fn send(mut connection: Connection, per_second: usize, seconds: u64, sent: Sent) {
    let began = Instant::now();
    let all = per_second * seconds as usize;
    let mut next = 0;
    while next < all {
        tokio::time::sleep(Duration::from_millis(10)).await;
        let due = (began.elapsed().as_secs_f64() * per_second as f64) as usize;
        // No more than a request may have, however long the last one took.
        let due = due.min(all).min(next + BATCH);
        let records = (next..due).map(|n| Record::of(event(n).into_bytes(), now_ms()));
        let records: Vec<_> = records.collect();
        if records.is_empty() {
            continue;
        }
        next += records.len();
        let batch = Batch::plain(records);
        let times = vec![Instant::now(); batch.records.len()];
        sent.lock().expect("nobody panics").extend(times);
        let answer = connection.produce("events", 0, batch.encode()).await;
        assert_eq!(answer.expect("an answer").error_code, 0);
    }
}

/// Sends while `visible` says how many of the records can be seen, and prints how late they were.
async fn lateness(
    broker: &Broker,
    what: &str,
    per_second: usize,
    visible: impl Fn() -> usize + Send + 'static,
) {
    const SECONDS: u64 = 30;
    let connection = events(broker).await;
    let sent = Sent::default();
    let sender = tokio::spawn(send(connection, per_second, SECONDS, sent.clone()));
    let all = per_second * SECONDS as usize;
    let looking = tokio::task::spawn_blocking(move || {
        let (began, mut late) = (Instant::now(), Vec::new());
        while late.len() < all {
            assert!(began.elapsed() < WAIT, "{} of {all} are there", late.len());
            std::thread::sleep(LOOK_AGAIN);
            let (seen, now) = (visible(), Instant::now());
            let sent = sent.lock().expect("nobody panics");
            late.extend(sent[late.len()..seen].iter().map(|at| now - *at));
        }
        late
    });
    sender.await.expect("all was sent");
    let mut late = looking.await.expect("all was seen");
    // The worker and the server have just started.
    late.drain(..all / 10);
    late.sort_unstable();
    let at = |share: f64| late[(late.len() as f64 * share) as usize].as_millis();
    println!(
        "{what}: {:.1} MB/s, visible after {} ms (p50), {} ms (p99), {} ms at most",
        (per_second * EVENT_BYTES) as f64 / 1e6,
        at(0.5),
        at(0.99),
        late[late.len() - 1].as_millis()
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "prints figures and finds no faults"]
async fn lateness_in_s3() {
    within(300, "freshness", async {
        let broker = Broker::start().await;
        let seaweed = Arc::new(Seaweed::start());
        let keys = "format.class=JsonFormat\nvalue.converter.schemas.enable=false\nflush.size=100000\n\
                    rotate.schedule.interval.ms=1000\ntimezone=UTC\n";
        let connectors = [sink(&seaweed, "fresh", keys)];
        let mut worker = Worker::prepare(broker.address, &[], &connectors);
        worker.start();
        let store = seaweed.clone();
        // Each record is a line.
        let visible =
            move || store.stored_bytes("fresh/events/partition=0") as usize / (EVENT_BYTES + 1);
        lateness(&broker, "S3", 10_000, visible).await;
        assert_eq!(worker.stop(), 0, "{}", worker.log());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "prints figures and finds no faults"]
async fn lateness_in_opensearch() {
    installed();
    within(300, "freshness", async {
        let search = Arc::new(OpenSearch::start());
        let full = {
            let broker = Broker::start().await;
            fill(&broker, DOCUMENTS, event).await;
            // The server's first documents are slow.
            script(&search, "warm", 1);
            sunk(&broker, &search, "full")
        };
        let broker = Broker::start().await;
        let keys = format!("{ALERTS}{SOON}");
        let connectors = [connector("fresh", "events", &search.url(), &keys)];
        let mut worker = Worker::prepare(broker.address, &[], &connectors);
        worker.start();
        let server = search.clone();
        // As a search finds them: nobody asks for a refresh.
        let visible = move || {
            let found = server.ask("GET", "/events/_count", "");
            found.map_or(0, |(_, a)| a["count"].as_u64().unwrap_or(0)) as usize
        };
        println!("OpenSearch: {full:.0} documents a second; a tenth of it:");
        lateness(&broker, "OpenSearch", full as usize / 10, visible).await;
        assert_eq!(worker.stop(), 0, "{}", worker.log());
    })
    .await;
}

const DOCUMENTS: usize = 100_000;
/// `batch.size`
const BULK: usize = 2000;

/// Documents a second, from when a tenth is indexed.
fn documents_a_second(search: &OpenSearch, index: &str) -> f64 {
    let path = format!("/{index}/_stats/indexing");
    let indexed = || {
        let answer = search.ask("GET", &path, "");
        let total =
            |a: &serde_json::Value| a["_all"]["primaries"]["indexing"]["index_total"].as_u64();
        answer.and_then(|(_, a)| total(&a)).unwrap_or(0) as usize
    };
    let (began, mut first) = (Instant::now(), None);
    loop {
        assert!(began.elapsed() < WAIT, "{index} is not filled");
        let (now, count) = (Instant::now(), indexed());
        if count >= DOCUMENTS {
            let (since, from) = first.expect("it took longer than a look");
            return (count - from) as f64 / now.duration_since(since).as_secs_f64();
        }
        if count >= DOCUMENTS / 10 && first.is_none() {
            first = Some((now, count));
        }
        std::thread::sleep(LOOK_AGAIN);
    }
}

/// Sends what is ready, `connections` requests at a time.
fn script(search: &OpenSearch, index: &str, connections: usize) -> f64 {
    let body = |first: usize| {
        let lines = (first..first + BULK).map(|n| {
            let document = event(n);
            format!(
                "{{\"index\":{{\"_index\":\"{index}\",\"_id\":\"events+0+{n}\"}}}}\n{document}\n"
            )
        });
        Bytes::from(lines.collect::<String>())
    };
    let bodies: Vec<_> = (0..DOCUMENTS).step_by(BULK).map(body).collect();
    let next = Mutex::new(bodies.iter());
    std::thread::scope(|scope| {
        for _ in 0..connections {
            scope.spawn(|| {
                loop {
                    let body = next.lock().expect("nobody panics").next();
                    let Some(body) = body else { return };
                    // 429: the server asks to be asked later.
                    let sent = || http(search.address, "POST", "/_bulk", body).expect("an answer");
                    while let (status, _) = sent()
                        && status != 200
                    {
                        assert_eq!(status, 429);
                        std::thread::sleep(LOOK_AGAIN);
                    }
                }
            });
        }
        documents_a_second(search, index)
    })
}

/// What a sink does with the same documents.
fn sunk(broker: &Broker, search: &OpenSearch, index: &str) -> f64 {
    let keys = format!("{ALERTS}index.name={index}\n");
    let file = connector(index, "events", &search.url(), &keys);
    let mut worker = Worker::prepare(broker.address, &[], &[file]);
    worker.start();
    let sunk = documents_a_second(search, index);
    assert_eq!(worker.stop(), 0, "{}", worker.log());
    sunk
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "prints figures and finds no faults"]
async fn opensearch_beside_a_script() {
    installed();
    within(900, "documents", async {
        let broker = Broker::start().await;
        let search = OpenSearch::start();
        fill(&broker, DOCUMENTS, event).await;
        // The server's first documents are slow.
        script(&search, "warm", 1);
        for round in 0..3 {
            let one = script(&search, &format!("one-{round}"), 1);
            let five = script(&search, &format!("five-{round}"), 5);
            let sunk = sunk(&broker, &search, &format!("sunk-{round}"));
            println!(
                "documents a second: sink {sunk:.0}, script {one:.0}, with five requests at a time {five:.0}: \
                 {:.2} and {:.2} of them",
                sunk / one,
                sunk / five
            );
        }
    })
    .await;
}
