//! The configuration changes while an upload outlasts the graceful stop.

use ottla_tests::broker::Broker;
use ottla_tests::within;

use super::scene::Scene;
use super::{BY_REGION, DAILY, HOUR_MS, IDLE, alternating};
use crate::connect::audit::verify;
use crate::connect::search::NOON_MS;
use crate::upgrade::fixture::Fixture;

const SHORT_STOP: [(&str, &str); 1] = [("task.shutdown.graceful.timeout.ms", "200")];
const BY_TIME: &str = "partitioner.class=TimeBasedPartitioner partition.duration.ms=86400000 \
                       timestamp.extractor=Record path.format=YYYY/MM/dd";
const KEY: &str = "an-audit-key-of-at-least-thirty-two-bytes";
const NEW_PATH: &str = "path.format='dt'=YYYY-MM-dd";

/// Alternates between two regions and two days.
fn record(n: i64) -> (String, i64) {
    (alternating(n).0, NOON_MS + n % 2 * 18 * HOUR_MS)
}

/// Offsets 0 to 9 are planned as two objects. The first is stored, and the upload of the second does not end.
async fn stall(scene: &Scene, connectors: &[(&str, String)]) {
    scene.gate.hold(Some("B0000000001."));
    for (name, keys) in connectors {
        scene.create_topic(name).await;
        scene.produce((name, 0), 0..10, record).await;
        scene.configure(name, keys);
    }
    let is_stalled = async || {
        let mut names = connectors.iter();
        scene.gate.waiting() == connectors.len()
            && names.all(|(name, _)| scene.objects(name).len() == 1)
    };
    scene.until("stalled uploads", is_stalled).await;
    scene.gate.hold(None);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_plan_is_finished_under_the_configuration_that_made_it() {
    let bytes = "partitioner.class=DefaultPartitioner format.class=ByteArrayFormat \
                 value.converter=org.apache.kafka.connect.converters.ByteArrayConverter";
    let mask = "transforms=m transforms.m.type=~MaskField$Value transforms.m.fields=region \
                transforms.m.replacement=masked";
    let in_old = format!("{BY_REGION} topics.dir=directory/old");
    // The keys, their change, and what only the names of the objects after the change have.
    let cases = [
        ("path", BY_TIME, NEW_PATH, "/dt="),
        (
            "zone",
            DAILY,
            "timezone=Pacific/Kiritimati",
            "day=02/zone+0+000000001",
        ),
        ("directory", &in_old, "topics.dir=directory/new", "/new/"),
        ("format", BY_REGION, bytes, ".bin"),
        ("transform", BY_REGION, mask, "=masked/"),
    ];
    within(300, "stalled uploads", async {
        let mut scene = Scene::on(Scene::broker().await, &SHORT_STOP).await;
        scene.worker.start();
        // Other paths in the same directory need no signature.
        let is_signed = |name: &str| !["path", "zone"].contains(&name);
        let audited = |name: &str, keys: &str| {
            let key = is_signed(name).then(|| format!("ottla.audit.key={KEY}"));
            let key = key.unwrap_or_default();
            format!("{keys} ottla.audit.enable=true ottla.audit.checkpoint.interval.ms=1000 {key}")
        };
        let planned = cases.map(|(name, keys, ..)| (name, audited(name, keys)));
        stall(&scene, &planned).await;
        for (name, keys, change, _) in cases {
            scene.configure(name, &audited(name, &format!("{keys} {change} {IDLE}")));
            scene.produce((name, 0), 10..15, record).await;
        }
        for (name, .., mark) in cases {
            scene.assert_delivered_once(name, 15).await;
            let objects = scene.objects(name);
            let is_planned = |key: &String| {
                ["+0000000000.", "+0000000001."]
                    .iter()
                    .any(|n| key.contains(n))
            };
            assert_eq!(objects.iter().filter(|key| is_planned(key)).count(), 2);
            let is_right = |key: &String| is_planned(key) != key.contains(mark);
            assert!(objects.iter().all(is_right), "{objects:?}");
            let late = scene.gate.deliver_late(&format!("/{name}/")).await;
            assert_eq!(late, [412], "{name}");
        }
        let log = scene.worker.log();
        assert!(!log.contains("cannot be rebuilt"), "{log}");
        let written = [
            ("path", "path", 15),
            ("zone", "zone", 15),
            ("directory", "directory/old", 10),
            ("directory", "directory/new", 5),
            ("format", "format", 15),
            ("transform", "transform", 15),
        ];
        let key = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&key, KEY).expect("a file");
        let argument = format!("1={}", key.path().display());
        let with_key = ["--key", argument.as_str()];
        for (name, directory, records) in written {
            let more: &[&str] = if is_signed(name) { &with_key } else { &[] };
            let is_verified = async || {
                let verified = verify(&scene.seaweed.target(directory), &scene.seaweed, more);
                verified.code == 0 && verified.row(name, 0).written == records
            };
            scene.until(directory, is_verified).await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn below_level_2_a_plan_has_no_configuration_full_only() {
    within(300, "a cluster of the last release", async {
        let mut broker = Broker::prepare(&Scene::BROKER_KEYS);
        let fixture = Fixture::all("connect")
            .into_iter()
            .next()
            .expect("a release");
        fixture.restore(1, &mut broker);
        broker.restart().await;
        let mut scene = Scene::on(broker, &SHORT_STOP).await;
        scene.worker.start();
        stall(&scene, &[("old", BY_TIME.into())]).await;
        scene.configure("old", &format!("{BY_TIME} {NEW_PATH}"));
        let trace = scene.failure("old").await;
        assert!(
            trace.contains("Restore the previous configuration"),
            "{trace}"
        );
        scene.configure("old", &format!("{BY_TIME} {IDLE}"));
        scene.assert_delivered_once("old", 10).await;
    })
    .await;
}
