//! Dead-letter queues (KIP-1191).

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::records::RecordBatchDecoder;
use ottla_tests::batch::{Batch, Codec, Record, now_ms};
use ottla_tests::broker::{Broker, free_address};
use ottla_tests::client::{ClientError, FetchAsk, Topic, checked};
use ottla_tests::cluster::{Cluster, NODES, wait_for};
use ottla_tests::places::settled;
use ottla_tests::prometheus::{Scrape, wait_for_problem};
use ottla_tests::{http, within};

use super::durability::{SAFE_DOWNGRADE, set_share_version};
use super::member::{ACCEPT, Member, REJECT, RELEASE, acquired};
use super::{EARLIEST, INVALID_RECORD_STATE, Queue, SETTINGS, broker};

const TOPIC_KEY: &str = "errors.deadletterqueue.topic.name";
const COPY: (&str, &str) = ("errors.deadletterqueue.copy.record.enable", "true");
const ENABLED: (&str, &str) = ("errors.deadletterqueue.group.enable", "true");
const PROBLEM: &str = "dead_letters_blocked";
const REJECTED: &str = "Offset rejected by client.";
const EXHAUSTED: &str = "Offset delivery count exceeded the threshold.";
const INVALID_CONFIG: i16 = 40;

#[derive(Debug, PartialEq)]
struct Letter {
    key: Option<Bytes>,
    value: Option<Bytes>,
    headers: Vec<(String, String)>,
}

impl Letter {
    fn header(&self, key: &str) -> Option<&str> {
        let found = self.headers.iter().find(|(name, _)| name == key);
        found.map(|(_, value)| &**value)
    }

    fn offset(&self) -> i64 {
        let offset = self.header("__dlq.errors.offset").expect("an offset");
        offset.parse().expect("a number")
    }
}

impl Queue {
    /// Creates the group's dead-letter topic, and returns its name.
    async fn add_dead_letter_topic(&self, configs: &[(&str, &str)]) -> String {
        let name = format!("dlq.{}", self.name);
        self.create(&name, configs).await;
        assert_eq!(self.configure(&[(TOPIC_KEY, &name)]).await, 0);
        name
    }

    async fn create(&self, name: &str, configs: &[(&str, &str)]) {
        let topic = Topic {
            name,
            partitions: 1,
            configs,
        };
        let created = self.leader().await.create_topic(topic).await;
        created.expect("a topic");
    }

    async fn letters(&self, topic: &str) -> Result<Vec<Letter>, ClientError> {
        let (mut leader, mut letters) = (self.places.leader(topic, 0).await?, Vec::new());
        loop {
            let data = leader
                .fetch(FetchAsk::of(topic, 0, letters.len() as i64))
                .await?;
            checked("Fetch", data.error_code, ())?;
            let mut bytes = data.records.unwrap_or_default();
            if bytes.is_empty() {
                return Ok(letters);
            }
            let sets = RecordBatchDecoder::decode_all(&mut bytes).expect("batches");
            for record in sets.into_iter().flat_map(|set| set.records) {
                let headers = record.headers.into_iter().map(|(key, value)| {
                    let value = String::from_utf8(value.expect("a value").to_vec());
                    (key.to_string(), value.expect("text"))
                });
                letters.push(Letter {
                    key: record.key,
                    value: record.value,
                    headers: headers.collect(),
                });
            }
        }
    }

    /// Sorted by their records' offsets.
    async fn wait_for_letters(&self, topic: &str, count: usize) -> Vec<Letter> {
        let mut letters = wait_for("dead letters", async || match self.letters(topic).await {
            Ok(letters) if letters.len() >= count => Ok(letters),
            other => Err(format!("{:?}", other.map(|letters| letters.len()))),
        })
        .await;
        letters.sort_by_key(Letter::offset);
        letters
    }

    fn letter(&self, offset: i64, deliveries: u8, message: &str, is_copied: bool) -> Letter {
        let headers = [
            ("topic", self.name.clone()),
            ("partition", "0".to_owned()),
            ("offset", offset.to_string()),
            ("group", self.name.clone()),
            ("delivery.count", deliveries.to_string()),
            ("message", message.to_owned()),
        ];
        let record = is_copied.then(|| numbered(offset));
        let record = record.unwrap_or_default();
        Letter {
            key: record.key,
            value: record.value,
            headers: headers
                .map(|(key, value)| (format!("__dlq.errors.{key}"), value))
                .into(),
        }
    }

    async fn fill_numbered(&self, offsets: std::ops::Range<i64>) {
        let batch = Batch::plain(offsets.map(numbered).collect());
        self.append(&batch.with_codec(Codec::Gzip)).await;
    }
}

/// Record 1 is a tombstone.
fn numbered(offset: i64) -> Record {
    let mut record = Record::of(format!("value {offset}"), now_ms());
    record.value.take_if(|_| offset == 1);
    record
}

/// A broker, and the address of its metrics.
async fn observed(settings: &[(&str, &str)]) -> (Broker, SocketAddr) {
    let metrics = free_address();
    let address = metrics.to_string();
    let listener = [("ottla.metrics.listener", &*address)];
    let broker = Broker::start_with(&[SETTINGS, &listener, settings].concat()).await;
    (broker, metrics)
}

async fn scrape(metrics: SocketAddr) -> Scrape {
    let page = http::get(metrics, "/metrics").await.expect("a response");
    Scrape::parse(&page.body).expect("metrics")
}

#[tokio::test]
async fn rejected_and_exhausted_records_get_dead_letters() {
    let broker = broker().await;
    let limit = ("share.delivery.count.limit", "2");
    let queue = Queue::new(broker.address, &[EARLIEST, limit, COPY]).await;
    let internal = [(TOPIC_KEY, "__consumer_offsets")];
    assert_eq!(queue.configure(&internal).await, INVALID_CONFIG);
    let topic = queue.add_dead_letter_topic(&[ENABLED]).await;
    queue.fill_numbered(0..5).await;
    let mut a = queue.join().await;
    assert_eq!(a.receive(10).await, [(0, 4, 1)]);
    let acks = [(0, 1, REJECT), (2, 2, ACCEPT), (3, 4, RELEASE)];
    assert_eq!(a.acknowledge(&acks).await, 0);
    assert_eq!(a.receive(10).await, [(3, 4, 2)]);
    // The last delivery of record 4 ends with the session.
    assert_eq!(a.acknowledge(&[(3, 3, RELEASE)]).await, 0);
    a.leave().await;
    let mut expected = vec![
        queue.letter(0, 1, REJECTED, true),
        queue.letter(1, 1, REJECTED, true),
        queue.letter(3, 2, EXHAUSTED, true),
        queue.letter(4, 2, EXHAUSTED, true),
    ];
    assert_eq!(queue.wait_for_letters(&topic, 4).await, expected);

    let lock = ("share.record.lock.duration.ms", "1000");
    assert_eq!(queue.configure(&[(COPY.0, "false"), lock]).await, 0);
    queue.fill_numbered(5..6).await;
    let mut b = queue.join().await;
    assert_eq!(b.receive(10).await, [(5, 5, 1)]);
    assert_eq!(b.receive(10).await, [(5, 5, 2)]);
    expected.push(queue.letter(5, 2, EXHAUSTED, false));
    assert_eq!(queue.wait_for_letters(&topic, 5).await, expected);
}

#[tokio::test]
async fn share_version_1_has_no_dead_letters() {
    let broker = Broker::start_with(SETTINGS).await;
    let queue = Queue::new(broker.address, &[EARLIEST]).await;
    let topic = queue.add_dead_letter_topic(&[ENABLED]).await;
    set_share_version(&queue, 1, SAFE_DOWNGRADE).await;
    queue.fill(&[1]).await;
    let mut a = queue.join().await;
    assert_eq!(a.receive(10).await, [(0, 0, 1)]);
    assert_eq!(a.acknowledge(&[(0, 0, REJECT)]).await, 0);
    assert_eq!(queue.position().await, Some((1, 0)));
    assert_eq!(queue.letters(&topic).await.unwrap(), []);
}

#[tokio::test]
async fn a_copy_that_is_too_large_or_deleted_is_omitted_and_marked() {
    let (broker, metrics) = observed(&[]).await;
    let queue = Queue::new(broker.address, &[EARLIEST, COPY]).await;
    let small = ("max.message.bytes", "1000");
    let topic = queue.add_dead_letter_topic(&[ENABLED, small]).await;
    queue.fill_numbered(0..3).await;
    queue.append(&Batch::filled(1, 900)).await;
    queue.fill_numbered(4..20).await;
    let mut a = queue.join().await;
    assert_eq!(a.receive(100).await, [(0, 19, 1)]);
    let mut admin = queue.leader().await;
    admin.alter_topic(&topic, ENABLED.0, "false").await.unwrap();
    assert_eq!(a.acknowledge(&[(0, 19, REJECT)]).await, 0);
    admin.delete_records(&queue.name, 0, 1).await.unwrap();
    assert_eq!(a.poll(1).await, []);
    admin.alter_topic(&topic, ENABLED.0, "true").await.unwrap();
    let expected = (0..20).map(|offset| {
        let omitted = BTreeMap::from([(0, "deleted"), (3, "too_large")]).remove(&offset);
        let mut letter = queue.letter(offset, 1, REJECTED, omitted.is_none());
        let header = omitted.map(|why| ("ottla.dlq.copy.omitted".to_owned(), why.to_owned()));
        letter.headers.extend(header);
        letter
    });
    assert_eq!(
        queue.wait_for_letters(&topic, 20).await,
        Vec::from_iter(expected)
    );
    queue.wait_for_position(Some((20, 0))).await;
    let scrape = scrape(metrics).await;
    let count = |outcome| scrape.value("ottla_share_dead_letters_total", &[("outcome", outcome)]);
    assert_eq!(
        (count("written"), count("written_without_copy")),
        (18.0, 2.0)
    );
    assert!(broker.log().contains("dead_letter_copy"));
}

#[tokio::test]
async fn forbidden_topics_get_nothing_and_the_records_wait_full_only() {
    const GROUPS: usize = 5;
    let (broker, metrics) = observed(&[
        ("errors.deadletterqueue.auto.create.topics.enable", "true"),
        ("ottla.protected.topics", "dlq.schemas"),
    ])
    .await;
    let compacted = [ENABLED, ("cleanup.policy", "compact")];
    let cases: [(&str, Option<&[_]>, &str); GROUPS] = [
        ("payments", Some(&[ENABLED]), "does not start with"),
        ("missing", None, "does not start with"),
        ("dlq.closed", Some(&[]), "does not accept dead letters"),
        ("dlq.schemas", None, "is reserved"),
        ("dlq.compacted", Some(&compacted), "without a key"),
    ];
    let mut members = Vec::new();
    for (topic, configs, _) in cases {
        let locks = ("share.partition.max.record.locks", "100");
        let queue = Queue::new(broker.address, &[EARLIEST, locks, (TOPIC_KEY, topic)]).await;
        if let Some(configs) = configs {
            queue.create(topic, configs).await;
        }
        queue.fill(&[100, 1]).await;
        let mut member = queue.join().await;
        assert_eq!(member.receive(500).await, [(0, 99, 1)]);
        assert_eq!(member.acknowledge(&[(0, 99, REJECT)]).await, 0);
        assert_eq!(member.poll(500).await, [], "waiting records are in flight");
        members.push(member);
    }
    let lines = wait_for("a warning for each group", async || {
        let log = broker.log();
        let lines = log.lines().filter(|l| l.contains("cannot write its dead"));
        let lines: Vec<_> = lines.map(str::to_owned).collect();
        (lines.len() >= GROUPS).then_some(lines).ok_or(log)
    })
    .await;
    wait_for_problem(metrics, PROBLEM, true).await;
    let mut admin = members[0].queue.leader().await;
    for ((topic, configs, cause), member) in cases.into_iter().zip(&members) {
        let queue = &member.queue;
        let own: Vec<_> = lines.iter().filter(|l| l.contains(&queue.name)).collect();
        assert!(own.len() == 1 && own[0].contains(cause), "{own:?}");
        match configs {
            Some(_) => assert_eq!(queue.letters(topic).await.unwrap(), []),
            None => assert!(admin.topic_id(topic).await.is_err(), "{topic}"),
        }
    }
    // Without a backoff there would be thousands.
    let failures = scrape(metrics).await;
    let failures = failures.value("ottla_share_dead_letter_failures_total", &[]);
    assert!((5.0..200.0).contains(&failures), "{failures}");

    // One group gives up its dead letters, and the others' go to a topic that is created for them.
    for (member, topic) in members
        .iter()
        .zip(std::iter::once("").chain(["dlq.new"; 4]))
    {
        assert_eq!(member.queue.configure(&[(TOPIC_KEY, topic)]).await, 0);
    }
    for member in &mut members {
        assert_eq!(member.receive(500).await, [(100, 100, 1)]);
    }
    let letters = members[0].queue.wait_for_letters("dlq.new", 400).await;
    assert_eq!(letters.len(), 400);
    wait_for_problem(metrics, PROBLEM, false).await;
    let discarded = [("outcome", "discarded")];
    let scrape = scrape(metrics).await;
    assert_eq!(
        scrape.value("ottla_share_dead_letters_total", &discarded),
        100.0
    );
}

#[tokio::test]
async fn pending_dead_letters_survive_kill_9_and_need_no_consumer_full_only() {
    let (mut broker, metrics) = observed(&[]).await;
    let queue = Queue::new(broker.address, &[EARLIEST, COPY, (TOPIC_KEY, "dlq.late")]).await;
    queue.fill_numbered(0..3).await;
    let mut a = queue.join().await;
    assert_eq!(a.receive(10).await, [(0, 2, 1)]);
    assert_eq!(a.acknowledge(&[(0, 0, ACCEPT), (1, 2, REJECT)]).await, 0);
    assert_eq!(a.acknowledge(&[(1, 1, ACCEPT)]).await, INVALID_RECORD_STATE);
    broker.kill9();
    broker.restart().await;
    wait_for_problem(metrics, PROBLEM, true).await;
    assert!(broker.log().contains("dlq.late does not exist"));
    queue.create("dlq.late", &[ENABLED]).await;
    let expected = [1, 2].map(|offset| queue.letter(offset, 1, REJECTED, true));
    assert_eq!(queue.wait_for_letters("dlq.late", 2).await, expected);
    queue.wait_for_position(Some((3, 0))).await;
    wait_for_problem(metrics, PROBLEM, false).await;
}

/// Rejects the odd offsets and accepts the others, one by one.
async fn work(member: &mut Member, confirmed: &Mutex<BTreeSet<i64>>) -> Result<(), ClientError> {
    let request = member.request(10, &[]);
    let response = member.connection.call(1, &request).await?;
    checked("ShareFetch", response.error_code, ())?;
    let code = response.responses[0].partitions[0].error_code;
    checked("ShareFetch", code, ())?;
    for offset in acquired(&response).into_iter().flat_map(|r| r.0..=r.1) {
        assert!(!confirmed.lock().unwrap().contains(&offset), "{offset}");
        let kind = if offset % 2 == 1 { REJECT } else { ACCEPT };
        let code = member.try_acknowledge(&[(offset, offset, kind)]).await?;
        checked("ShareAcknowledge", code, ())?;
        confirmed.lock().unwrap().insert(offset);
    }
    Ok(())
}

/// The nodes die in turn, so the leaders of the source, the state and the dead letters all fail over.
#[tokio::test(flavor = "multi_thread")]
async fn no_dead_letter_is_lost_across_failovers() {
    const ROUND: i64 = 60;
    within(400, "failovers", async {
        let mut cluster = Cluster::start(SETTINGS).await;
        let attempts = ("share.delivery.count.limit", "10");
        let queue = Queue::new(cluster.places(), &[EARLIEST, COPY, attempts]).await;
        let leader = cluster.leader(1, &queue.name, 0).await;
        let mut topics = (0..30).map(|n| format!("dlq.{n}"));
        let topic = loop {
            let topic = topics.next().expect("a topic with another leader");
            queue.create(&topic, &[ENABLED]).await;
            if cluster.leader(1, &topic, 0).await != leader {
                break topic;
            }
        };
        assert_eq!(queue.configure(&[(TOPIC_KEY, &topic)]).await, 0);
        let (mut member, confirmed) = (queue.join().await, Mutex::new(BTreeSet::new()));
        let consume = async {
            loop {
                if work(&mut member, &confirmed).await.is_err() {
                    tokio::time::sleep(Duration::from_millis(50)).await;
                    (member.connection, member.session_epoch) = (queue.leader().await, 0);
                }
            }
        };
        let faults = async {
            for (round, node) in (0..).zip(NODES) {
                queue
                    .fill_numbered(round * ROUND..(round + 1) * ROUND)
                    .await;
                while confirmed.lock().unwrap().last() < Some(&(round * ROUND + ROUND / 2)) {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
                cluster.node(node).kill9();
                queue
                    .wait_for_letters(&topic, ((round + 1) * ROUND / 2) as usize)
                    .await;
                cluster.node(node).restart().await;
                cluster.wait_until_whole().await;
            }
            queue.wait_for_position(Some((3 * ROUND, 0))).await;
        };
        tokio::select! {
            () = faults => {}
            () = consume => {}
        }
        let letters = settled("Fetch", async || queue.letters(&topic).await).await;
        for letter in &letters {
            assert_eq!(letter.value, numbered(letter.offset()).value);
        }
        let offsets: BTreeSet<i64> = letters.iter().map(Letter::offset).collect();
        assert_eq!(offsets, (1..3 * ROUND).step_by(2).collect());
    })
    .await;
}
