use std::time::Duration;

use axum::http::{Method, StatusCode};
use object_store::ObjectStoreExt;
use object_store::memory::InMemory;
use ottla_connect::audit::{Counts, Link};
use ottla_connect::config::Props;
use ottla_connect::rotate::Segment;
use ottla_connect::sink::{TopicPartition, is_permanent};
use ottla_connect_sdk::sinks::context::Surroundings;

use super::*;
use crate::connector::store::Bucket;

const OLD_KEY: &str = "a secret of more than thirty-two bytes";
const NEW_KEY: &str = "MC4CAQAwBQYDK2VwBCIEIJImrTccpYZhkmkZOwD06V5lbJ4RTXvYvANCua6lx9ra";

fn settings(vendor: Vendor, more: &[(&str, &str)]) -> Result<Settings, String> {
    let mut props = Props::new();
    let common = [
        ("name", "c"),
        ("connector.class", "S3Sink"),
        ("s3.bucket.name", "b"),
        ("aws.s3.bucket.name", "b"),
        ("format.class", "JsonFormat"),
        ("flush.size", "3"),
        ("ottla.audit.enable", "true"),
    ];
    for (key, value) in common.iter().chain(more) {
        props.insert(key.to_string(), value.to_string());
    }
    super::super::settings(vendor, &props).map_err(|e| e.to_string())
}

/// What comes of a connector's keys.
fn audit(vendor: Vendor, more: &[(&str, &str)]) -> Result<Audit, String> {
    let settings = settings(vendor, more)?;
    let config = super::super::config(vendor, &settings, 1000).map_err(|e| e.to_string())?;
    Ok(config.audit.expect("it is on"))
}

#[test]
fn paths_by_the_wall_clock_are_refused() {
    let hourly = (
        "partitioner.class",
        "io.confluent.connect.storage.partitioner.HourlyPartitioner",
    );
    let places = [("locale", "en"), ("timezone", "UTC"), hourly];
    let error = audit(Vendor::Confluent, &places).err().unwrap();
    assert!(
        error.contains("set timestamp.extractor to Record"),
        "{error}"
    );
    let by_record = [&places[..], &[("timestamp.extractor", "Record")]].concat();
    assert!(audit(Vendor::Confluent, &by_record).is_ok());
    let template = "{{topic}}/{{timestamp:unit=HH}}/{{partition}}-{{start_offset}}";
    let aiven = [("file.name.template", template)];
    let error = audit(Vendor::Aiven, &aiven).err().unwrap();
    assert!(error.contains("file.name.timestamp.source"), "{error}");
    let short = [("ottla.audit.key", "short")];
    assert!(audit(Vendor::Confluent, &short).is_err());
}

#[test]
fn names_begin_below_the_folder_of_the_manifests() {
    let audit = audit(Vendor::Confluent, &[("topics.dir", "/a//b/")]).unwrap();
    assert_eq!(audit.url, "s3://b/a/b");
    assert_eq!(
        audit.name("a/b/t/partition=3/t+3+0.json").unwrap(),
        "t/partition=3/t+3+0.json"
    );
    assert!(audit.name("a/b/_manifests/partition=3/x").is_err());
    for (prefix, folder) in [
        ("", ""),
        ("x/", "x/"),
        ("x/y-", "x/"),
        ("x/{{utc_date}}/", "x/"),
        ("x{{utc_date}}/", ""),
    ] {
        let keys = [
            ("aws.s3.prefix", prefix),
            ("file.name.timestamp.source", "event"),
        ];
        let audit = super::tests::audit(Vendor::Aiven, &keys).unwrap();
        assert_eq!(audit.folder, folder, "{prefix}");
    }
}

/// A task's auditor with one partition.
struct Task {
    auditor: Auditor,
    chain: Chain,
    link: Link,
}

fn opening(partition: i32, offset: i64) -> Opening {
    Opening {
        partition: TopicPartition {
            topic: "t".into(),
            partition,
        },
        offset,
        link: Link::default(),
        archive_tag: 0,
        planned: Vec::new(),
        cluster: Clusters::new(Some("cluster".into()), None),
        topic_id: Some("id".into()),
    }
}

fn memory() -> Bucket {
    Bucket::of_store(Arc::new(InMemory::new()))
}

fn auditor(bucket: &Bucket, key: &str) -> Auditor {
    let audit = audit(Vendor::Confluent, &[("ottla.audit.key", key)]).unwrap();
    Auditor::new(audit, bucket.clone(), &Surroundings::of_test())
}

async fn located(auditor: &mut Auditor, chain: &Chain) -> Result<Link, ConnectError> {
    loop {
        auditor.poll(false)?;
        match chain.try_located() {
            Some(link) => return Ok(link),
            None => tokio::time::sleep(Duration::from_millis(1)).await,
        }
    }
}

impl Task {
    async fn start(bucket: &Bucket, key: &str, opening: Opening) -> Result<Task, ConnectError> {
        let mut auditor = auditor(bucket, key);
        let chain = auditor.open(vec![opening])?.remove(0);
        let link = located(&mut auditor, &chain).await?;
        Ok(Task {
            auditor,
            chain,
            link,
        })
    }

    /// A manifest of ten filtered records.
    async fn append(&mut self, first: i64) {
        let segment = Segment {
            link: self.link,
            first,
            last: first + 9,
            counts: Counts {
                filtered: 10,
                ..Counts::default()
            },
            complete: true,
        };
        let hash = self.chain.put_manifest(segment, Vec::new()).await.unwrap();
        self.link = Link {
            sequence: self.link.sequence + 1,
            previous: Some(hash),
        };
    }

    /// What the next task would read from the offset's metadata.
    fn committed(&self, offset: i64, planned: &[(i64, i64)]) -> Opening {
        Opening {
            link: self.link,
            archive_tag: self.auditor.archive_tag(),
            planned: planned.to_vec(),
            ..opening(0, offset)
        }
    }

    async fn stop(mut self) {
        while self.auditor.poll(true).unwrap() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
}

#[tokio::test]
async fn manifests_of_an_interrupted_plan_are_adopted_after_a_key_rotation() {
    let bucket = memory();
    let mut crashed = Task::start(&bucket, OLD_KEY, opening(0, 0)).await.unwrap();
    crashed.append(0).await;
    let committed = crashed.committed(10, &[(10, 19), (20, 29), (30, 39)]);
    crashed.append(10).await;
    crashed.append(20).await;
    let mut next = Task::start(&bucket, NEW_KEY, committed).await.unwrap();
    next.append(10).await;
    next.append(20).await;
    assert_eq!(next.link, crashed.link);
}

/// As after the brokers were restored from a backup.
#[tokio::test]
async fn a_committed_link_that_the_bucket_has_passed_rewinds_the_chain() {
    let bucket = memory();
    let mut task = Task::start(&bucket, OLD_KEY, opening(0, 0)).await.unwrap();
    task.append(0).await;
    let stale = [&[][..], &[(10, 19)], &[(10, 14), (15, 29)]].map(|plan| task.committed(10, plan));
    task.append(10).await;
    task.append(20).await;
    for committed in stale {
        let next = Task::start(&bucket, OLD_KEY, committed).await.unwrap();
        assert_eq!(next.link, task.link);
        assert!(next.chain.rewind_warning().unwrap().contains("10 to 29"));
    }
    // The second task inherits the plan, and adopts the first one's manifest.
    for _ in 0..2 {
        let committed = task.committed(10, &[(10, 19)]);
        let mut next = Task::start(&bucket, OLD_KEY, committed).await.unwrap();
        next.append(10).await;
        assert_eq!(next.link.sequence, 4);
    }
    let set_back = Task::start(&bucket, OLD_KEY, opening(0, 10)).await;
    assert!(is_permanent(&set_back.err().unwrap()));
}

#[tokio::test]
async fn a_replaced_manifest_is_not_linked_to() {
    let bucket = memory();
    let mut task = Task::start(&bucket, OLD_KEY, opening(0, 0)).await.unwrap();
    task.append(0).await;
    let path = format!("topics/{}", ottla_connect::audit::manifest_name("t", 0, 0)).into();
    bucket.store().put(&path, "{}".into()).await.unwrap();
    let next = Task::start(&bucket, OLD_KEY, task.committed(10, &[])).await;
    let error = next.err().unwrap();
    assert!(error.message.contains("is not the one that"), "{error}");
}

#[tokio::test]
async fn a_chain_continues_on_another_cluster_only_if_a_link_has_moved_its_topic() {
    let bucket = memory();
    let mut task = Task::start(&bucket, OLD_KEY, opening(0, 0)).await.unwrap();
    task.append(0).await;
    let on = |task: &Task, offset, own: &str, origin: Option<&str>| Opening {
        cluster: Clusters::new(Some(own.into()), origin.map(str::to_owned)),
        ..task.committed(offset, &[])
    };
    let refused = Task::start(&bucket, OLD_KEY, on(&task, 10, "second", None)).await;
    assert!(
        refused
            .err()
            .unwrap()
            .message
            .contains("belongs to cluster cluster")
    );
    let moved = on(&task, 10, "second", Some("cluster"));
    let mut task = Task::start(&bucket, OLD_KEY, moved).await.unwrap();
    task.append(10).await;
    let back = on(&task, 20, "cluster", Some("cluster"));
    task.stop().await;
    assert!(Task::start(&bucket, OLD_KEY, back).await.is_ok());
}

#[tokio::test]
async fn a_new_partition_of_a_recreated_topic_starts_no_chain() {
    let bucket = memory();
    let mut task = Task::start(&bucket, OLD_KEY, opening(0, 0)).await.unwrap();
    task.append(0).await;
    task.stop().await;
    let recreated = Opening {
        topic_id: Some("other".into()),
        ..opening(1, 0)
    };
    let error = Task::start(&bucket, OLD_KEY, recreated)
        .await
        .err()
        .unwrap();
    assert!(
        error.message.contains("recreated") && is_permanent(&error),
        "{error}"
    );
    assert!(Task::start(&bucket, OLD_KEY, opening(1, 0)).await.is_ok());
}

#[tokio::test]
async fn one_refused_partition_holds_back_the_others_until_it_is_closed() {
    let bucket = memory();
    let mut task = Task::start(&bucket, OLD_KEY, opening(0, 0)).await.unwrap();
    task.append(0).await;
    for closes in [false, true] {
        let mut auditor = auditor(&bucket, OLD_KEY);
        let chains = auditor.open(vec![opening(1, 0), opening(0, 0)]).unwrap();
        if closes {
            auditor.close(&opening(0, 0).partition);
        }
        assert_eq!(located(&mut auditor, &chains[0]).await.is_ok(), closes);
    }
}

#[tokio::test]
async fn a_role_that_may_only_write_continues_from_its_committed_link() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let respond = async |method: Method| match method {
        Method::PUT => (StatusCode::OK, [("etag", "1")], ""),
        _ => (
            StatusCode::FORBIDDEN,
            [("etag", "1")],
            "<Error><Code>AccessDenied</Code></Error>",
        ),
    };
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(respond)).into_future());
    let keys = [
        ("store.url", &*url),
        ("aws.access.key.id", "x"),
        ("aws.secret.access.key", "y"),
    ];
    let settings = settings(Vendor::Confluent, &keys).unwrap();
    let bucket = Bucket::of(Vendor::Confluent, &settings, &Default::default()).unwrap();
    let mut task = Task::start(&bucket, OLD_KEY, opening(0, 0)).await.unwrap();
    task.append(0).await;
    let tag = task.auditor.archive_tag();
    for (archive_tag, link) in [(tag, task.link), (0, task.link), (tag ^ 1, Link::default())] {
        let committed = Opening {
            archive_tag,
            ..task.committed(10, &[])
        };
        assert_eq!(
            Task::start(&bucket, OLD_KEY, committed).await.unwrap().link,
            link
        );
    }
}
