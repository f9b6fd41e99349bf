//! Tiered storage in the simulation: an object store that fails, stalls, and applies writes whose response is lost.
//!
//! | rule | meaning |
//! | --- | --- |
//! | NotTiered | once all is well, every stable record reaches the bucket and leaves the local disks |
//! | LostObject | the bucket has every object that a committed index names |
//! | Orphan | once all is well, it has no other object of a partition |

use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use ottla_node::cleanup::retention;
use ottla_node::partitions::topics::{Replica, Topics};
use ottla_tests::random::Random;
use ottla_tier::object_store::memory::InMemory;
use ottla_tier::object_store::path::Path;
use ottla_tier::object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use ottla_tier::{Bucket, Index};
use tokio::time::{Instant, sleep};

use super::clients::{PARTITIONS, TOPIC, TRANSACTIONAL_TOPIC};
use super::judge;
use super::world::World;

pub const BROKER_SETTINGS: &[&str] = &[
    "remote.log.storage.system.enable=true",
    "remote.log.manager.task.interval.ms=100",
    "log.retention.check.interval.ms=300",
    "ottla.storage.erasure.ms=60000",
];
pub const TOPIC_CONFIGS: &[(&str, &str)] = &[
    ("remote.storage.enable", "true"),
    ("retention.ms", "-1"),
    ("local.retention.ms", "0"),
    ("segment.bytes", "512"),
    ("segment.ms", "100"),
];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Bug {
    #[default]
    None,
    LosesUploads,
    RefusesUploads,
    KeepsDeleted,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    Healthy,
    /// Every third request fails, before or after it has taken effect.
    Flaky,
    Failing,
    Stalled,
    /// An upload fails, and takes effect seconds later.
    Late,
}

#[derive(Clone)]
pub struct FaultyStore {
    objects: Arc<InMemory>,
    bug: Bug,
    state: Arc<Mutex<(Mode, Random)>>,
}

fn failure() -> Error {
    Error::Generic {
        store: "simulated",
        source: "an injected failure".into(),
    }
}

impl FaultyStore {
    pub fn new(seed: u64, bug: Bug) -> FaultyStore {
        FaultyStore {
            objects: Arc::default(),
            bug,
            state: Arc::new(Mutex::new((Mode::Healthy, Random::new(!seed)))),
        }
    }

    pub fn bucket(&self) -> Bucket {
        Bucket::new(
            Arc::new(self.clone()),
            "the bucket".to_owned(),
            Path::default(),
        )
    }

    fn mode(&self) -> Mode {
        self.state.lock().expect("no holder panics").0
    }

    fn below(&self, bound: u64) -> u64 {
        self.state.lock().expect("no holder panics").1.below(bound)
    }

    /// Changes the mode at random times, and is healthy from `until` on.
    pub async fn misbehave(self, world: Arc<World>, until: Instant) {
        use Mode::{Failing, Flaky, Healthy, Late, Stalled};
        loop {
            sleep(Duration::from_millis(200 + self.below(1500))).await;
            let is_over = Instant::now() >= until;
            let modes = [
                Healthy, Healthy, Healthy, Flaky, Flaky, Failing, Stalled, Late,
            ];
            let mode = modes[if is_over { 0 } else { self.below(8) as usize }];
            world.journal.note(format_args!("the bucket is {mode:?}"));
            self.state.lock().expect("no holder panics").0 = mode;
            if is_over {
                return;
            }
        }
    }

    /// One direction of a request.
    async fn travel(&self) -> Result<()> {
        sleep(Duration::from_millis(1 + self.below(15))).await;
        while self.mode() == Mode::Stalled {
            sleep(Duration::from_millis(100)).await;
        }
        match self.mode() {
            Mode::Failing => Err(failure()),
            Mode::Flaky if self.below(6) == 0 => Err(failure()),
            _ => Ok(()),
        }
    }

    async fn request<T>(&self, request: impl Future<Output = Result<T>>) -> Result<T> {
        self.travel().await?;
        let response = request.await;
        self.travel().await.and(response)
    }
}

impl fmt::Debug for FaultyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FaultyStore")
    }
}

impl fmt::Display for FaultyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

#[async_trait::async_trait]
impl ObjectStore for FaultyStore {
    async fn put_opts(
        &self,
        path: &Path,
        body: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        let is_data = path.extension() == Some("log");
        let path = match self.bug {
            Bug::LosesUploads if is_data && self.below(5) == 0 => Path::from("lost"),
            Bug::RefusesUploads if is_data => return Err(failure()),
            _ => path.clone(),
        };
        let objects = self.objects.clone();
        let put = async move { objects.put_opts(&path, body, options).await };
        if self.mode() != Mode::Late {
            return self.request(put).await;
        }
        let delay = Duration::from_millis(self.below(5000));
        tokio::spawn(async move {
            sleep(delay).await;
            put.await
        });
        self.travel().await.and(Err(failure()))
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        self.request(self.objects.get_opts(path, options)).await
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        if self.bug == Bug::KeepsDeleted {
            return paths;
        }
        let store = self.clone();
        let all = async move {
            store
                .request(store.objects.delete_stream(paths).try_collect::<Vec<_>>())
                .await
        };
        stream::once(all)
            .map_ok(|all| stream::iter(all).map(Ok))
            .try_flatten()
            .boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let (store, prefix) = (self.clone(), prefix.cloned());
        let all = async move {
            let list = async {
                store
                    .objects
                    .list(prefix.as_ref())
                    .try_collect::<Vec<_>>()
                    .await
            };
            store.request(list).await
        };
        stream::once(all)
            .map_ok(|all| stream::iter(all).map(Ok))
            .try_flatten()
            .boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.request(self.objects.list_with_delimiter(prefix)).await
    }

    async fn put_multipart_opts(
        &self,
        _: &Path,
        _: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        Err(failure())
    }

    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> Result<()> {
        Err(failure())
    }
}

/// Deletes the rows before the local log starts, which a real broker's retention task does on another thread.
pub async fn reclaim(topics: Arc<Topics>) {
    loop {
        sleep(Duration::from_millis(70)).await;
        for topic in [TOPIC, TRANSACTIONAL_TOPIC]
            .into_iter()
            .flat_map(|name| topics.by_name(name))
        {
            retention::reclaim(&Vec::from_iter(
                topic.replicas().map(|(_, replica)| replica.clone()),
            ));
        }
    }
}

/// Waits until the rules of this module hold, and reports those that do not in time.
pub async fn judge(world: &World, store: &FaultyStore, until: Instant) {
    loop {
        let mut violations = Vec::new();
        for topic in [TOPIC, TRANSACTIONAL_TOPIC] {
            for index in 0..PARTITIONS {
                let mut replicas = judge::replicas(world, topic, index).into_iter();
                if let Some((node, replica)) = replicas.find(|(_, r)| r.lead(-1).is_ok()) {
                    let found = violation(store, &replica).await;
                    violations.extend(
                        found.map(|(rule, text)| {
                            (rule, format!("{topic}-{index} on {node}: {text}"))
                        }),
                    );
                }
            }
        }
        if violations.is_empty() || Instant::now() >= until {
            return violations
                .into_iter()
                .for_each(|(rule, text)| world.journal.violation(rule, text));
        }
        sleep(Duration::from_millis(500)).await;
    }
}

async fn violation(store: &FaultyStore, replica: &Replica) -> Option<(&'static str, String)> {
    let Ok((reader, index)) = replica.remote() else {
        return Some(("NotTiered", "it has no remote log".to_owned()));
    };
    let Index {
        home, mut objects, ..
    } = index;
    let mut named = BTreeSet::new();
    while let Some(object) = objects.pop() {
        named.insert(object.key(home));
        match object.is_page().then(|| reader.page(home, &object)) {
            Some(page) => match page.await {
                Ok(entries) => objects.extend(entries),
                Err(error) => return Some(("LostObject", error.to_string())),
            },
            None => continue,
        }
    }
    let listed = store
        .objects
        .list(None)
        .map_ok(|found| found.location.to_string());
    let mut stored: BTreeSet<String> = listed.try_collect().await.expect("memory can be listed");
    stored.retain(|key| key.contains(&format!("{}/", home.directory(""))));
    let (local_start, stable) = (
        replica.partition.bounds().log_start_offset,
        replica.last_stable_offset(),
    );
    let lost = named
        .difference(&stored)
        .next()
        .map(|key| ("LostObject", key.clone()));
    let orphan = stored
        .difference(&named)
        .next()
        .map(|key| ("Orphan", key.clone()));
    let end = replica.partition.remote()?.end_offset;
    // Retention keeps records that are in the future of the leader's clock.
    let is_behind = end < stable || (local_start == 0 && stable > 0);
    let behind = is_behind.then(|| {
        (
            "NotTiered",
            format!("local from {local_start}, tiered to {end} of {stable}"),
        )
    });
    lost.or(orphan).or(behind)
}
