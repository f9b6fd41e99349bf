//! `isolation.level` changes between the commit of a plan and its upload.

use std::ops::Range;
use std::time::Duration;

use ottla_tests::within;
use rdkafka::ClientConfig;
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer, ThreadedProducer};

use super::scene::Scene;
use super::{BY_REGION, IDLE, alternating};
use crate::connect::audit::verify;

const TOPIC: &str = "payments";
const WAIT: Duration = Duration::from_secs(60);

/// Each record's number is its offset. The marker takes the offset after them.
fn transact(
    producer: &ThreadedProducer<DefaultProducerContext>,
    offsets: Range<i64>,
    commit: bool,
) {
    producer.begin_transaction().unwrap();
    for n in offsets {
        let value = format!(r#"{{"n":{n},{}}}"#, alternating(n).0);
        let record = BaseRecord::to(TOPIC).key("k").payload(&value);
        producer.send(record).unwrap();
    }
    producer.flush(WAIT).unwrap();
    match commit {
        true => producer.commit_transaction(WAIT).unwrap(),
        false => producer.abort_transaction(WAIT).unwrap(),
    }
}

fn keys(level: &str) -> String {
    format!(
        "{BY_REGION} topics={TOPIC} flush.size=6 ottla.audit.enable=true consumer.override.isolation.level={level}"
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn a_changed_isolation_level_fails_a_plan_until_it_is_restored_full_only() {
    let cases = [
        ("raised", "read_uncommitted", "read_committed"),
        ("lowered", "read_committed", "read_uncommitted"),
    ];
    // The error, the end of the plan, and the aborted records that each level has delivered in the end.
    let outcomes = [
        (
            "If isolation.level was changed instead, restore it",
            8,
            [3, 4],
        ),
        ("Restore the previous configuration", 10, [13, 14]),
    ];
    let cases = || cases.into_iter().zip(outcomes);
    within(300, "isolation levels", async {
        let mut scene = Scene::prepare().await;
        scene.create_topic(TOPIC).await;
        let servers = scene.broker.address.to_string();
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", &servers);
        let producer: ThreadedProducer<_> = config.set("transactional.id", "t").create().unwrap();
        producer.init_transactions(WAIT).unwrap();
        transact(&producer, 0..2, true);
        transact(&producer, 3..5, false);
        transact(&producer, 6..12, true);

        scene.worker.start();
        scene.gate.hold(Some("us/"));
        for ((name, before, _), _) in cases() {
            scene.configure(name, &keys(before));
            scene
                .until(name, async || scene.objects(name).len() == 1)
                .await;
        }
        scene
            .until("held uploads", async || scene.gate.waiting() == 2)
            .await;
        scene.worker.kill9();
        scene.gate.hold(None);
        scene.worker.start();

        for ((name, _, after), _) in cases() {
            scene.configure(name, &keys(after));
        }
        for ((name, before, _), (error, ..)) in cases() {
            let trace = scene.failure(name).await;
            assert!(trace.contains(error), "{trace}");
            assert_eq!(scene.objects(name).len(), 1, "{name}");
            scene.configure(name, &keys(before));
        }
        for ((name, _, after), (_, planned, _)) in cases() {
            scene
                .until(name, async || {
                    scene.committed(name, (TOPIC, 0)).await >= planned
                })
                .await;
            scene.stop(name).await;
            scene.configure(name, &format!("{} {IDLE}", keys(after)));
            scene.resume(name);
        }

        transact(&producer, 13..15, false);
        transact(&producer, 16..18, true);
        for ((name, ..), (.., aborted)) in cases() {
            scene
                .until(name, async || scene.committed(name, (TOPIC, 0)).await == 19)
                .await;
            scene.stop(name).await;
            let mut expected = Vec::from_iter((0..2).chain(6..12).chain(16..18).chain(aborted));
            expected.sort_unstable();
            assert_eq!(scene.numbers(name), expected, "{name}");
            let target = scene.seaweed.target(name);
            let verified = verify(&target, &scene.seaweed, &["--bootstrap-server", &servers]);
            let row = verified.row(TOPIC, 0);
            let found = (verified.code, row.offsets, row.written, row.no_record);
            assert_eq!(found, (0, (0, 18), 12, 7), "{verified}");
        }
    })
    .await;
}
