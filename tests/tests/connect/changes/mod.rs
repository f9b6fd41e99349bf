//! The S3 sink delivers each record once across changes of its configuration, its topic and the release.

pub mod gate;
mod isolation;
pub mod scene;
mod stalled;
mod upgrade;

use ottla_tests::within;
use serde_json::Value;

use self::scene::Scene;
use super::audit::verify;
use super::search::NOON_MS;

const HOUR_MS: i64 = 3_600_000;
const BY_REGION: &str = "partitioner.class=FieldPartitioner partition.field.name=region";
const DAILY: &str = "partitioner.class=DailyPartitioner timestamp.extractor=Record";
const IDLE: &str = "ottla.rotate.idle.ms=300";

fn in_region(region: &str) -> (String, i64) {
    (format!(r#""region":"{region}","k":"x""#), NOON_MS)
}

fn alternating(n: i64) -> (String, i64) {
    in_region(if n % 2 == 0 { "eu" } else { "us" })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_while_running_delivers_each_record_once() {
    type Fields = fn(i64) -> (String, i64);
    let around_midnight: Fields = |n| {
        let minutes = if n < 5 { -10 } else { 1 };
        (in_region("eu").0, NOON_MS + 12 * HOUR_MS + minutes * 60_000)
    };
    let mask = "transforms=m transforms.m.type=~MaskField$Value transforms.m.fields=region \
                transforms.m.replacement=eu";
    let cases: [(&str, &str, &str, Fields); 5] = [
        ("zone", DAILY, "timezone=Europe/Berlin", around_midnight),
        ("transform", BY_REGION, mask, |n| {
            in_region(if n < 5 { "EU" } else { "eu" })
        }),
        ("fields", BY_REGION, "partition.field.name=region,k", |n| {
            in_region(if n < 5 { "eu" } else { "us" })
        }),
        ("directory", BY_REGION, "topics.dir=directory/new", |n| {
            in_region(if n < 5 { "eu" } else { "us" })
        }),
        (
            "tasks",
            BY_REGION,
            "tasks.max=2 partitioner.class=DefaultPartitioner",
            alternating,
        ),
    ];
    within(300, "clean changes", async {
        let mut scene = Scene::prepare().await;
        scene.worker.start();
        for (name, before, _, fields) in cases {
            scene.create_topic(name).await;
            scene.produce((name, 0), 0..35, fields).await;
            scene.configure(name, before);
        }
        for (name, before, change, fields) in cases {
            scene
                .until(name, async || scene.numbers(name).len() >= 20)
                .await;
            scene.configure(name, &format!("{before} {change} {IDLE}"));
            scene.produce((name, 0), 35..45, fields).await;
        }
        for (name, ..) in cases {
            scene.assert_delivered_once(name, 45).await;
        }

        // An upload that was refused binds nobody.
        scene.create_topic("refused").await;
        scene.produce(("refused", 0), 0..20, alternating).await;
        scene.configure(
            "refused",
            &format!("{BY_REGION} aws.secret.access.key=wrong"),
        );
        scene.failure("refused").await;
        scene.configure("refused", "topics.dir=refused/new");
        scene.assert_delivered_once("refused", 20).await;

        // Nor does a record that stops the task.
        scene.create_topic("bad").await;
        let fields = |n| {
            if n == 12 {
                (r#""k":1"#.into(), NOON_MS)
            } else {
                alternating(n)
            }
        };
        scene.produce(("bad", 0), 0..20, fields).await;
        scene.configure("bad", BY_REGION);
        scene.failure("bad").await;
        scene.configure("bad", IDLE);
        scene.assert_delivered_once("bad", 20).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rotation_leaves_no_record_waiting() {
    within(300, "rotation", async {
        let mut scene = Scene::prepare().await;
        scene.worker.start();
        let hourly = "partitioner.class=HourlyPartitioner timestamp.extractor=Record";
        let by_field = "partitioner.class=DailyPartitioner timestamp.extractor=RecordField timestamp.field=at \
                        rotate.interval.ms=3600000 flush.size=1000";
        let cases = [
            ("hours", hourly),
            ("waiting", "flush.size=1000 ottla.rotate.max.wait.ms=300"),
            ("extracted", by_field),
            ("stopped", "flush.size=60"),
        ];
        // Kafka's timestamp passes an hour every 15 records, and the field every 30.
        let record = |n| (format!(r#""at":{}"#, NOON_MS + n / 30 * HOUR_MS), NOON_MS + n / 15 * HOUR_MS);
        for (name, keys) in cases {
            scene.create_topic(name).await;
            scene.produce((name, 0), 0..70, record).await;
            scene.configure(name, keys);
        }
        scene.assert_delivered_once("hours", 70).await;
        scene.assert_delivered_once("waiting", 70).await;
        scene.assert_delivered_once("extracted", 60).await;
        assert_eq!(scene.objects("extracted").len(), 2);
        scene.assert_delivered_once("stopped", 60).await;
        let read = r#"sink_record_read_total{connector="stopped",task="0"} 70"#;
        scene.until("all records", async || scene.worker.metrics().contains(read)).await;
        scene.stop("stopped").await;
        scene.assert_delivered_once("stopped", 70).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_across_a_crash_continues_or_fails_with_a_way_out() {
    let names = ["bytes", "restored", "discarded", "deleted"];
    let before = format!("{BY_REGION} ottla.audit.enable=true");
    let insert = "transforms=i transforms.i.type=~InsertField$Value transforms.i.static.field=added \
                  transforms.i.static.value=yes flush.size=3";
    // A plan has no secret, so it cannot be finished if one that is in its paths has changed.
    let hashed = |secret: &str| {
        format!(
            "{BY_REGION} partition.field.name=k,region transforms=h transforms.h.fields=k \
             transforms.h.type=io.ottla.connect.transforms.HashField$Value transforms.h.secret={secret:->16}"
        )
    };
    let planned = hashed("old");
    within(300, "changes across a crash", async {
        let mut scene = Scene::prepare().await;
        scene.worker.start();
        scene.gate.hold(Some("us/"));
        for name in names {
            scene.create_topic(name).await;
            scene.produce((name, 0), 0..13, alternating).await;
            scene.configure(name, if name == "bytes" { &before } else { &planned });
        }
        for name in names {
            scene
                .until(name, async || scene.objects(name).len() == 1)
                .await;
        }
        scene
            .until("held uploads", async || scene.gate.waiting() == 4)
            .await;
        scene.ask("DELETE", "deleted", &Value::Null);
        scene
            .until("a cancelled upload", async || scene.gate.waiting() == 3)
            .await;
        scene.worker.kill9();
        scene.gate.hold(None);
        scene.worker.start();

        let changed = format!("{} {IDLE}", hashed("new"));
        scene.configure("bytes", &format!("{before} {insert} {IDLE}"));
        scene.configure("restored", &changed);
        scene.configure("discarded", &changed);
        scene.assert_delivered_once("bytes", 13).await;
        assert_eq!(scene.gate.deliver_late("/bytes/").await, [412]);
        scene.stop("bytes").await;
        let verified = verify(&scene.seaweed.target("bytes"), &scene.seaweed, &[]);
        assert_eq!(verified.code, 0, "{verified}");

        for name in ["restored", "discarded"] {
            let trace = scene.failure(name).await;
            assert!(
                trace.contains("Restore the previous configuration"),
                "{trace}"
            );
            assert_eq!(scene.objects(name).len(), 1);
        }
        assert_eq!(scene.gate.deliver_late("/restored/").await, [200]);
        scene.configure("restored", &planned);
        scene.assert_delivered_once("restored", 10).await;
        scene.configure("restored", &changed);
        scene.assert_delivered_once("restored", 13).await;

        scene.stop("discarded").await;
        scene.seaweed.delete(&scene.objects("discarded")[0]);
        scene.set_offset("discarded", "discarded", 0).await;
        scene.resume("discarded");
        scene.assert_delivered_once("discarded", 13).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recreated_topic_fails_before_writing_even_with_identical_records() {
    within(300, "a recreated topic", async {
        let mut scene = Scene::prepare().await;
        scene.worker.start();
        scene.create_topic("twice").await;
        scene.produce(("twice", 0), 0..10, alternating).await;
        scene.configure("twice", &format!("{BY_REGION} {IDLE}"));
        scene.assert_delivered_once("twice", 10).await;
        scene.stop("twice").await;
        let deleted = scene.connect().await.delete_topic("twice").await;
        deleted.expect("the topic is deleted");
        scene.create_topic("twice").await;
        let record = |n| in_region(if n % 2 == 0 { "eu" } else { "asia" });
        scene.produce(("twice", 0), 0..10, record).await;
        scene.resume("twice");
        let trace = scene.failure("twice").await;
        assert!(
            trace.contains("recreated") && trace.contains("topics.dir"),
            "{trace}"
        );
        assert_eq!(scene.objects("twice").len(), 2);
        scene.configure("twice", &format!("{BY_REGION} topics.dir=again"));
        scene
            .until("a new directory", async || {
                scene.numbers("again") == Vec::from_iter(0..10)
            })
            .await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_topic_or_a_reset_neither_blocks_nor_repeats_records() {
    within(300, "a deleted topic and a reset", async {
        let mut scene = Scene::prepare().await;
        scene.worker.start();
        for (name, count) in [("kept", 10), ("deleted", 15)] {
            scene.create_topic(name).await;
            scene.produce((name, 0), 0..count, alternating).await;
        }
        scene.configure("kept", "topics=kept,deleted ottla.audit.enable=true");
        // This client reports the partitions of a deleted topic as lost, so another task may have had them.
        let cooperative = "consumer.override.partition.assignment.strategy=\
                           org.apache.kafka.clients.consumer.CooperativeStickyAssignor";
        scene.configure("counted", &format!("topics=kept,deleted {cooperative}"));
        // With the default, the partition is revoked five minutes after the deletion.
        scene.configure(
            "unrevoked",
            "topics=deleted consumer.override.metadata.max.age.ms=900000",
        );
        let has = |metric: &str, name: &str, value: i64| {
            let line = format!("{metric}_total{{connector=\"{name}\",task=\"0\"}} {value}\n");
            scene.worker.metrics().contains(&line)
        };
        for (name, sent) in [("kept", 25), ("counted", 25), ("unrevoked", 15)] {
            let done = async || {
                scene.committed(name, ("deleted", 0)).await == 10
                    && has("sink_record_send", name, sent)
            };
            scene.until("five open records", done).await;
        }
        let mut connection = scene.connect().await;
        connection.delete_topic("deleted").await.expect("deleted");
        let delivered = |name: &str, end: i64| scene.numbers(name) == Vec::from_iter(0..end);
        for name in ["kept/deleted", "unrevoked/deleted"] {
            scene.until(name, async || delivered(name, 15)).await;
        }
        // They are delivered only if the task notices the deletion before its client does.
        let is_counted = || {
            let logged = scene
                .worker
                .log()
                .contains("counted: up to 5 records of deleted-0");
            logged && has("retention_lost_records", "counted", 5)
        };
        let is_settled = async || is_counted() || delivered("counted/deleted", 15);
        scene
            .until("a delivery or a reported loss", is_settled)
            .await;
        scene.produce(("kept", 0), 10..30, alternating).await;
        for name in ["kept/kept", "counted/kept"] {
            scene.until(name, async || delivered(name, 30)).await;
        }
        assert!(has("retention_lost_records", "kept", 0));
        scene.stop("kept").await;
        let verified = verify(&scene.seaweed.target("kept"), &scene.seaweed, &[]);
        assert_eq!(verified.code, 0, "{verified}");

        // Objects start at 0, 10, 15, 25 and 35. After the reset they would start at 0, 10, 20 and 30.
        scene.create_topic("reset").await;
        scene.produce(("reset", 0), 0..15, alternating).await;
        scene.configure("reset", IDLE);
        scene.assert_delivered_once("reset", 15).await;
        scene.produce(("reset", 0), 15..40, alternating).await;
        scene.assert_delivered_once("reset", 40).await;
        scene.stop("reset").await;
        scene.set_offset("reset", "reset", 0).await;
        scene.resume("reset");
        scene.failure("reset").await;
        assert_eq!(scene.numbers("reset"), Vec::from_iter(0..40));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_is_accepted_while_the_broker_hangs() {
    within(300, "a broker that hangs", async {
        let mut scene = Scene::prepare().await;
        scene.worker.start();
        scene.create_topic("hung").await;
        scene.produce(("hung", 0), 0..15, alternating).await;
        scene.configure("hung", BY_REGION);
        scene.assert_delivered_once("hung", 10).await;
        scene.broker.pause();
        scene.configure("hung", IDLE);
        scene.broker.resume();
        scene.produce(("hung", 0), 15..20, alternating).await;
        scene.assert_delivered_once("hung", 20).await;
    })
    .await;
}
