//! Writers of keys, which put and delete them again and again, and what each replica shows of them in the end: for
//! topics that are compacted or expire while things go wrong.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::batch::{Batch, Record, now_ms, read_all};
use crate::checker::{KeyView, KeyWrite, check_keys};
use crate::client::{ClientError, Connection, FetchAsk, Topic, checked};
use crate::places::{Places, passes};
use crate::random::Random;

const KEYS: u64 = 24;
/// Small values lie in tables, large ones in blob files.
const VALUE_BYTES: u64 = 3000;
const PAUSE: Duration = Duration::from_millis(40);
/// A write that is not acknowledged by then never is.
const GIVE_UP: Duration = Duration::from_secs(90);
const EARLIEST: i64 = -2;
const LATEST: i64 = -1;

/// A writer at work, on a topic of one partition.
pub struct Keyed {
    topic: String,
    stop: watch::Sender<bool>,
    writer: JoinHandle<Vec<KeyWrite>>,
}

/// What was written, and what replicas have of it.
pub struct KeyedStopped {
    topic: String,
    writes: Vec<KeyWrite>,
    views: Mutex<Vec<KeyView>>,
}

impl Keyed {
    pub async fn start(
        places: &Places,
        topic: &str,
        configs: &[(&str, &str)],
        random: &mut Random,
    ) -> Keyed {
        let wanted = Topic {
            name: topic,
            partitions: 1,
            configs,
        };
        let mut connection = places.any().await.expect("the broker is up");
        let made = connection.create_topic(wanted).await;
        made.expect("a topic can be made");
        let identity = connection.init_producer_id().await;
        let writer = Writer {
            places: places.clone(),
            topic: topic.to_owned(),
            identity: identity.expect("a producer id"),
        };
        let (stop, stopped) = watch::channel(false);
        Keyed {
            topic: topic.to_owned(),
            stop,
            writer: tokio::spawn(writer.run(random.fork(), stopped)),
        }
    }

    /// Waits until the last write is acknowledged.
    pub async fn stop(self) -> KeyedStopped {
        self.stop.send_replace(true);
        KeyedStopped {
            topic: self.topic,
            writes: self.writer.await.expect("the writer does not panic"),
            views: Mutex::default(),
        }
    }
}

struct Writer {
    places: Places,
    topic: String,
    /// Producer id and epoch.
    identity: (i64, i16),
}

impl Writer {
    async fn run(self, mut random: Random, stopped: watch::Receiver<bool>) -> Vec<KeyWrite> {
        let mut writes = Vec::new();
        while !*stopped.borrow() {
            let number = writes.len() as u64;
            let key = random.below(KEYS) as u32;
            let deletes = random.one_in(3);
            let size = random.below(VALUE_BYTES) as usize;
            let record = Record {
                key: Some(Bytes::copy_from_slice(&key.to_be_bytes())),
                value: (!deletes).then(|| value(number, size)),
                timestamp_ms: now_ms(),
            };
            let (id, epoch) = self.identity;
            let batch = Batch::plain(vec![record]).by(id, epoch, number as i32);
            writes.push(KeyWrite {
                key,
                number,
                deletes,
                offset: self.send(batch.encode()).await,
            });
            tokio::time::sleep(PAUSE).await;
        }
        writes
    }

    /// Sends the batch until it is acknowledged; its offset.
    async fn send(&self, batch: Bytes) -> i64 {
        let began = Instant::now();
        loop {
            match self.try_to_send(batch.clone()).await {
                Ok(offset) => return offset,
                Err(error) if passes(&error) && began.elapsed() < GIVE_UP => {
                    tokio::time::sleep(PAUSE).await;
                }
                Err(error) => panic!("{}: {error}, after {:?}", self.topic, began.elapsed()),
            }
        }
    }

    async fn try_to_send(&self, batch: Bytes) -> Result<i64, ClientError> {
        let mut leader = self.places.leader(&self.topic, 0).await?;
        let answer = leader.produce(&self.topic, 0, batch).await?;
        checked("Produce", answer.error_code, answer.base_offset)
    }
}

fn value(number: u64, size: usize) -> Bytes {
    let mut value = BytesMut::with_capacity(8 + size);
    value.put_u64(number);
    value.put_bytes(b'v', size);
    value.freeze()
}

impl KeyedStopped {
    fn views(&self) -> MutexGuard<'_, Vec<KeyView>> {
        self.views.lock().expect("no holder panics")
    }

    /// Reads all that a node has, which must lead.
    pub async fn read_from(&self, node: i32, address: SocketAddr) -> Result<(), ClientError> {
        let mut leader = Connection::open(address).await?;
        let mut edge = async |which| {
            let found = leader.list_offset(&self.topic, 0, which).await?;
            checked("ListOffsets", found.error_code, found.offset)
        };
        let (start, end) = (edge(EARLIEST).await?, edge(LATEST).await?);
        let numbers: BTreeMap<_, _> = self.writes.iter().map(|w| (w.offset, w)).collect();
        let mut last = BTreeMap::new();
        let mut next = start;
        while next < end {
            let data = leader.fetch(FetchAsk::of(&self.topic, 0, next)).await?;
            checked("Fetch", data.error_code, ())?;
            let batches = read_all(data.records.unwrap_or_default()).expect("whole batches");
            let end_of_last = batches.last().map(|batch| batch.last_offset + 1);
            next = end_of_last.unwrap_or_else(|| panic!("nothing at {next}, below {end}"));
            for (offset, record) in batches.into_iter().flat_map(|batch| batch.records) {
                if offset < start {
                    continue;
                }
                let key = record.key.expect("a key").get_u32();
                let written = numbers.get(&offset).expect("somebody wrote it");
                let number = record.value.map_or(written.number, |mut v| v.get_u64());
                last.insert(key, (offset, number));
            }
        }
        let node = u32::try_from(node).expect("nodes count from 1");
        let mut views = self.views();
        views.retain(|view| view.node != node);
        views.push(KeyView {
            node,
            log_start_offset: start,
            last,
        });
        Ok(())
    }

    /// Checks what was read; how many writes there were, and where the logs start.
    pub fn assert_kept(&self) -> (usize, Vec<i64>) {
        let views = self.views();
        let violations = check_keys(&self.writes, &views);
        assert!(violations.is_empty(), "{}: {violations:#?}", self.topic);
        let starts = views.iter().map(|view| view.log_start_offset);
        (self.writes.len(), starts.collect())
    }
}
