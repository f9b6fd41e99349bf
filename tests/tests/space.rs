//! Disk space comes back once records are deleted, while clients run: shown as `du` shows it.

use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use ottla_tests::batch::{Batch, Record, now_ms};
use ottla_tests::broker::{Broker, free_address};
use ottla_tests::client::{Connection, FetchAsk, Topic};
use ottla_tests::prometheus::Scrape;
use ottla_tests::{damage, http, within};

use crate::upgrade::fixture::Fixture;

pub const MB: u64 = 1 << 20;
const TEST_SECONDS: u64 = 300;
/// What a broker's files hold beside records: its write-ahead log, which is used again and again.
const WRITE_AHEAD_LOG_BYTES: u64 = 1100 * MB;

/// Bytes that the files in a folder take on the disk.
fn du(folder: &Path) -> u64 {
    let entries = std::fs::read_dir(folder).expect("the data folder is there");
    entries
        .filter_map(Result::ok)
        .filter_map(|entry| {
            // A file may go between the listing and the look.
            let meta = entry.metadata().ok()?;
            Some(match meta.is_dir() {
                true => du(&entry.path()),
                false => meta.blocks() * 512,
            })
        })
        .sum()
}

/// Bytes of the files that hold records.
pub fn record_bytes(folder: &Path) -> u64 {
    let entries = std::fs::read_dir(folder).expect("the data folder is there");
    let sizes = entries.filter_map(Result::ok).map(|entry| {
        let path = entry.path();
        if path.is_dir() {
            return record_bytes(&path);
        }
        let kind = path.extension().and_then(|e| e.to_str()).unwrap_or("");
        match (kind, entry.metadata()) {
            ("blob" | "sst", Ok(meta)) => meta.blocks() * 512,
            _ => 0,
        }
    });
    sizes.sum()
}

async fn fill(connection: &mut Connection, topic: &str, bytes: u64) {
    let record = Record::of(vec![b'x'; 900_000], now_ms());
    let batch = Batch::plain(vec![record]).encode();
    for _ in 0..bytes / 900_000 {
        let sent = connection.produce(topic, 0, batch.clone()).await.unwrap();
        assert_eq!(sent.error_code, 0);
    }
}

/// What was deleted before a restart is not forgotten, and what stays is not written again for it.
#[tokio::test]
async fn space_comes_back_after_a_restart() {
    const STAYS: u64 = 300 * MB;
    // Small memtables: what lies in memory only has no file to give back.
    let mut broker = Broker::start_with(&[("ottla.memory.bytes", "268435456")]).await;
    let mut connection = Connection::open(broker.address).await.unwrap();
    for name in ["stays", "gone"] {
        let topic = Topic {
            name,
            partitions: 1,
            configs: &[],
        };
        connection.create_topic(topic).await.unwrap();
    }
    fill(&mut connection, "stays", STAYS).await;
    // Less than what is given back at once.
    fill(&mut connection, "gone", 200 * MB).await;
    let data = broker.data();
    assert!(record_bytes(&data) > STAYS + 100 * MB);
    connection.delete_topic("gone").await.unwrap();
    for kill in [true, false] {
        match kill {
            true => broker.kill9(),
            false => broker.terminate().await,
        }
        broker.restart().await;
    }
    let before = broker.written_bytes();
    within(TEST_SECONDS, "space", async {
        while record_bytes(&data) > STAYS + 40 * MB {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
    .await;
    let written = broker.written_bytes() - before;
    println!("{} MB written", written / MB);
    assert!(written < STAYS / 2, "{} MB written", written / MB);
}

/// However it was deleted: by its topic, by DeleteRecords or by retention. What stays is not written again for it.
#[tokio::test]
async fn space_comes_back_while_clients_run() {
    const EACH: u64 = 400 * MB;
    const WRITTEN_MEANWHILE: u64 = 50 * MB;
    // Small memtables: nearly all is in files when it is deleted.
    let broker = Broker::start_with(&[
        ("log.retention.check.interval.ms", "100"),
        ("log.initial.task.delay.ms", "0"),
        ("ottla.memory.bytes", "268435456"),
    ])
    .await;
    let mut connection = Connection::open(broker.address).await.unwrap();
    let mut ids = Vec::new();
    for name in ["kept", "topic", "records", "expires"] {
        let topic = Topic {
            name,
            partitions: 1,
            configs: &[],
        };
        ids.push(connection.create_topic(topic).await.unwrap());
        fill(&mut connection, name, EACH).await;
    }
    let data = broker.data();
    assert!(record_bytes(&data) > 3 * EACH);
    let before = broker.written_bytes();
    let writing = tokio::spawn({
        let address = broker.address;
        async move {
            let mut connection = Connection::open(address).await.unwrap();
            for _ in 0..WRITTEN_MEANWHILE / MB {
                fill(&mut connection, "kept", MB).await;
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    });
    connection.delete_topic("topic").await.unwrap();
    let end = connection.list_offset("records", 0, -1).await.unwrap();
    let deleted = connection.delete_records("records", 0, end.offset).await;
    assert_eq!(deleted.unwrap(), end.offset);
    let expires = connection.alter_topic("expires", "retention.bytes", "1000000");
    expires.await.unwrap();
    let left = EACH + WRITTEN_MEANWHILE;
    within(TEST_SECONDS, "space", async {
        while record_bytes(&data) > left + EACH / 4 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
    .await;
    writing.await.expect("the other client was not disturbed");
    // Where the files lie in memory there is nothing to see.
    let written = broker.written_bytes() - before;
    println!("{} MB written", written / MB);
    assert!(
        written < 2 * WRITTEN_MEANWHILE + EACH / 2,
        "{} MB written",
        written / MB
    );
    assert!(
        du(&data) < left + EACH / 4 + WRITE_AHEAD_LOG_BYTES,
        "{} MB",
        du(&data) / MB
    );

    let end = connection.list_offset("kept", 0, -1).await.unwrap().offset;
    let mut offset = 0;
    while offset < end {
        let ask = FetchAsk {
            topic_id: ids[0],
            ..FetchAsk::of("kept", 0, offset)
        };
        let answer = connection.fetch(ask).await.unwrap();
        assert_eq!(answer.error_code, 0);
        let batches = ottla_tests::batch::read_all(answer.records.unwrap_or_default()).unwrap();
        for batch in batches {
            assert_eq!(batch.records.len(), 1);
            assert_eq!(batch.base_offset, offset);
            offset += 1;
        }
    }
}

const VALUE_BYTES: u64 = 64 << 10;
pub const KEPT: &str = "kept";
pub const SHORT: &str = "short";
pub const FOREVER: &[(&str, &str)] = &[("retention.ms", "-1")];

/// The most that data files may hold.
pub fn bound(live_bytes: u64) -> u64 {
    live_bytes * 13 / 10 + 256 * MB
}

/// A broker with frequent retention checks, and the topics [`KEPT`] and [`SHORT`].
pub struct Mix {
    pub broker: Broker,
    metrics: SocketAddr,
    pub connection: Connection,
}

impl Mix {
    pub async fn start(mut broker: Broker, short: &[(&str, &str)]) -> Mix {
        let metrics = free_address();
        broker.set("ottla.metrics.listener", &metrics.to_string());
        broker.set("log.retention.check.interval.ms", "500");
        broker.set("log.initial.task.delay.ms", "0");
        broker.restart().await;
        let mut connection = Connection::open(broker.address).await.unwrap();
        for (name, configs) in [(KEPT, FOREVER), (SHORT, short)] {
            let topic = Topic {
                name,
                partitions: 1,
                configs,
            };
            connection.create_topic(topic).await.unwrap();
        }
        Mix {
            broker,
            metrics,
            connection,
        }
    }

    /// Produces `bytes`, of which one batch in `one_in` goes to [`KEPT`] and the others to [`SHORT`].
    pub async fn produce(&mut self, bytes: u64, one_in: u64) {
        let record = Record::of(vec![b'x'; VALUE_BYTES as usize], now_ms());
        let batch = Batch::plain(vec![record]).encode();
        for number in 0..bytes / VALUE_BYTES {
            let topic = if number % one_in == 0 { KEPT } else { SHORT };
            let sent = self.connection.produce(topic, 0, batch.clone()).await;
            assert_eq!(sent.unwrap().error_code, 0);
        }
    }

    /// The bytes between a topic's log start and end offsets.
    pub async fn live_bytes(&mut self, topic: &str) -> u64 {
        let start = self.connection.list_offset(topic, 0, -2).await.unwrap();
        let end = self.connection.list_offset(topic, 0, -1).await.unwrap();
        (end.offset - start.offset) as u64 * VALUE_BYTES
    }

    async fn metric(&self, name: &str) -> f64 {
        let answer = http::get(self.metrics, "/metrics").await.unwrap();
        Scrape::parse(&answer.body).unwrap().value(name, &[])
    }

    pub async fn rewritten_bytes(&self) -> u64 {
        self.metric("ottla_log_reclaim_rewritten_bytes_total").await as u64
    }

    pub async fn wait_for_at_most(&self, bytes: u64) {
        within(TEST_SECONDS, "space", async {
            while record_bytes(&self.broker.data()) > bytes {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        })
        .await;
    }

    async fn crash(&mut self) {
        self.broker.kill9();
        self.broker.restart().await;
        self.connection = Connection::open(self.broker.address).await.unwrap();
    }

    async fn assert_kept(&mut self, bytes: u64) {
        let topic_id = self.connection.topic_id(KEPT).await.unwrap();
        let mut offset = 0;
        while offset < (bytes / VALUE_BYTES) as i64 {
            let ask = FetchAsk {
                topic_id,
                ..FetchAsk::of(KEPT, 0, offset)
            };
            let answer = self.connection.fetch(ask).await.unwrap();
            let batches = ottla_tests::batch::read_all(answer.records.unwrap()).unwrap();
            assert!(!batches.is_empty(), "nothing at {offset}");
            for batch in batches {
                assert_eq!(batch.base_offset, offset);
                offset += 1;
            }
        }
    }
}

/// Gives a broker a data directory of the oldest release, which stays at feature level 0.
pub fn on_old_directory(broker: Broker) -> Broker {
    // Restoring also sets the clock back, which this broker must not inherit.
    let mut restored = Broker::prepare(&[]);
    let fixtures = Fixture::all("one-broker");
    let oldest = fixtures.iter().find(|fixture| fixture.release == "ca1dd58");
    oldest.expect("a fixture").restore(1, &mut restored);
    damage::copy(&restored.data(), &broker.data());
    broker
}

fn small_broker() -> Broker {
    Broker::prepare(&[("ottla.memory.bytes", "268435456")])
}

#[tokio::test]
async fn expiry_beside_a_kept_topic_frees_whole_files_full_only() {
    let mut mix = Mix::start(small_broker(), &[("retention.ms", "3600000")]).await;
    mix.produce(200 * MB, 10).await;
    let expire = mix.connection.alter_topic(SHORT, "retention.ms", "1000");
    expire.await.unwrap();
    mix.wait_for_at_most(25 * MB).await;
    assert!(mix.rewritten_bytes().await < MB);
    mix.assert_kept(20 * MB).await;
}

/// At feature level 0 all topics share their files, and the directory must stay readable by the old release.
#[tokio::test]
async fn a_directory_of_an_old_release_reaches_the_bound_after_a_crash_full_only() {
    let broker = on_old_directory(small_broker());
    let mut mix = Mix::start(broker, &[("retention.ms", "3600000")]).await;
    mix.produce(400 * MB, 10).await;
    mix.connection.delete_topic(SHORT).await.unwrap();
    mix.crash().await;
    mix.wait_for_at_most(bound(40 * MB)).await;
    mix.assert_kept(40 * MB).await;
    let options = damage::files(&mix.broker.data(), "OPTIONS");
    assert!(damage::find(&options, b"CFOptions \"log\"").is_some());
    assert_eq!(damage::find(&options, b"CFOptions \"log-"), None);
}

#[tokio::test]
async fn deleted_records_leave_every_file_of_an_idle_broker() {
    const MARK: &str = "to-be-erased";
    let mut broker = small_broker();
    broker.set("ottla.storage.erasure.ms", "10000");
    broker.set("log.cleaner.backoff.ms", "100");
    let mut mix = Mix::start(broker, FOREVER).await;
    let compacted = [
        ("cleanup.policy", "compact"),
        ("max.compaction.lag.ms", "100"),
        ("segment.ms", "100"),
    ];
    let topics = [
        ("deleted", FOREVER),
        ("trimmed", FOREVER),
        ("expired", &[]),
        ("compacted", &compacted),
    ];
    let send = async |mix: &mut Mix, topic: &str, value: String| {
        let record = Record {
            key: Some("key".into()),
            ..Record::of(value, now_ms())
        };
        let batch = Batch::plain(vec![record]).encode();
        let sent = mix.connection.produce(topic, 0, batch).await;
        assert_eq!(sent.unwrap().error_code, 0);
    };
    for (name, configs) in topics {
        let topic = Topic {
            name,
            partitions: 1,
            configs,
        };
        mix.connection.create_topic(topic).await.unwrap();
        // One batch for an SST file, and one for a blob file.
        for repeats in [1, 1000] {
            send(&mut mix, name, MARK.repeat(repeats)).await;
            mix.produce(4 * MB, 1).await;
        }
    }
    let data = mix.broker.data();
    let holder = || {
        let mut files = damage::files(&data, "");
        files.retain(|file| !file.ends_with("ballast"));
        files.into_iter().find(|file| {
            let bytes = std::fs::read(file).unwrap_or_default();
            String::from_utf8_lossy(&bytes).contains(MARK)
        })
    };
    assert!(holder().is_some());
    mix.connection.delete_topic("deleted").await.unwrap();
    let trim = mix.connection.delete_records("trimmed", 0, 2);
    trim.await.unwrap();
    let expire = mix.connection.alter_topic("expired", "retention.ms", "1");
    expire.await.unwrap();
    // Compaction leaves out the last batch.
    for _ in 0..2 {
        send(&mut mix, "compacted", "newer".into()).await;
    }
    mix.crash().await;
    within(TEST_SECONDS, "erasure", async {
        while holder().is_some() || mix.metric("ottla_log_erasure_overdue").await != 0.0 {
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    })
    .await;
    mix.crash().await;
    mix.assert_kept(32 * MB).await;
}
