//! Plans that the first release leaves in flight, or is stuck on.

use std::process::{Command, Stdio};

use ottla_tests::broker::binary;
use ottla_tests::within;
use serde_json::json;

use super::scene::{Scene, with};
use super::{BY_REGION, IDLE, in_region};
use crate::connect::audit::verify;
use crate::connect::search::NOON_MS;
use crate::connect::seaweed::{ACCESS_KEY, SECRET_KEY};
use crate::connect::values::parquet_rows;
use crate::upgrade::fixture;

const RELEASE: &str = "ca1dd58";

/// The first release writes these numbers with other digits.
fn record(n: i64) -> (String, i64) {
    let region = if n % 2 == 0 { "eu" } else { "us" };
    (format!(r#""region":"{region}","a":2.50,"b":1e20"#), NOON_MS)
}

#[tokio::test(flavor = "multi_thread")]
async fn plans_of_the_first_release_give_each_offset_once_full_only() {
    let mut build = Command::new(fixture::root().join("build-release"));
    let built = build
        .arg(RELEASE)
        .stderr(Stdio::inherit())
        .output()
        .expect("build-release runs");
    assert!(built.status.success(), "{RELEASE} was not built");
    let audited = format!("{BY_REGION} ottla.audit.enable=true");
    let filtered = format!(
        "{BY_REGION} transforms=f transforms.f.type=~Filter transforms.f.predicate=p predicates=p \
         predicates.p.type=~predicates.TopicNameMatches predicates.p.pattern=filtered"
    );
    within(400, "an upgrade", async {
        let mut scene = Scene::prepare().await;
        scene.worker.binary = String::from_utf8_lossy(&built.stdout).trim().into();
        scene.worker.start();
        for name in ["listed", "audited", "aiven", "template", "parquet", "url", "filtered"] {
            scene.create_topic(name).await;
        }
        scene.gate.hold(Some("held"));
        // Some records are open, some uploaded, and some planned.
        let listed = |n| match n {
            0 | 21 => in_region("open"),
            1..=10 => in_region("done"),
            _ => in_region("held"),
        };
        scene.produce(("listed", 0), 0..22, listed).await;
        scene.configure("listed", BY_REGION);
        // One object of the cut exists with the old digits.
        let cut = |n| if n == 1 { in_region("held") } else { record(2 * n) };
        scene.produce(("audited", 0), 0..13, cut).await;
        scene.configure("audited", &audited);
        // Its name is another one in this release.
        let aiven = json!({
            "connector.class": "AivenKafkaConnectS3SinkConnector", "topics": "aiven",
            "aws.s3.bucket.name": scene.seaweed.bucket, "aws.s3.region": "us-east-1",
            "aws.s3.endpoint": scene.gate.url(), "aws.s3.prefix": "aiven/held/", "file.compression.type": "none",
            "aws.access.key.id": ACCESS_KEY, "aws.secret.access.key": SECRET_KEY,
            "format.output.type": "jsonl", "format.output.envelope": "false"});
        scene.produce(("aiven", 0), 0..5, record).await;
        scene.ask("PUT", "aiven/config", &aiven);
        // One has a template beside its prefix, and a chain. The other has the default Parquet names.
        let renamed = [
            ("template", "aws.s3.prefix=template/ file.name.template=held/{{topic}}-{{partition}}-{{start_offset}} \
                          file.name.timestamp.source=event ottla.audit.enable=true"),
            ("parquet", "aws.s3.prefix=parquet/held/ format.output.type=parquet format.output.envelope=true \
                         format.output.fields=offset"),
        ];
        let renamed = renamed.map(|(name, keys)| (name, with(aiven.clone(), &format!("topics={name} {keys}"))));
        for (name, config) in &renamed {
            scene.produce((name, 0), 0..5, record).await;
            scene.ask("PUT", &format!("{name}/config"), config);
        }
        let tolerant = format!("{BY_REGION} {IDLE} errors.tolerance=all");
        for name in ["url", "filtered"] {
            let fields = |n| in_region(if n == 0 { "https://a.test/b" } else { "fine" });
            scene.produce((name, 0), 0..2, fields).await;
            scene.configure(name, &tolerant);
        }
        scene.failure("url").await;
        scene.failure("filtered").await;
        for name in ["listed", "audited"] {
            scene.until(name, async || !scene.objects(name).is_empty()).await;
        }
        scene.until("held uploads", async || scene.gate.waiting() >= 5).await;
        scene.worker.kill9();
        scene.until("abandoned uploads", async || scene.gate.waiting() == 0).await;
        for directory in ["/aiven/", "/template/", "/parquet/"] {
            assert_eq!(scene.gate.deliver_late(directory).await, [200], "{directory}");
        }
        scene.gate.hold(None);

        scene.worker.binary = binary();
        scene.worker.start();
        scene.produce(("aiven", 0), 5..8, record).await;
        scene.ask("PUT", "aiven/config", &aiven);
        for (name, config) in &renamed {
            scene.produce((name, 0), 5..8, record).await;
            scene.ask("PUT", &format!("{name}/config"), config);
        }
        scene.configure("listed", &format!("{BY_REGION} {IDLE}"));
        scene.configure("audited", &format!("{audited} {IDLE}"));
        scene.configure("url", &tolerant);
        scene.configure("filtered", &filtered);
        for (name, end) in [("listed", 22), ("audited", 13), ("aiven", 8), ("template", 8), ("url", 2)] {
            scene.assert_delivered_once(name, end).await;
        }
        let recovered = async || scene.committed("filtered", ("filtered", 0)).await == 2;
        scene.until("filtered", recovered).await;
        scene.until("parquet", async || scene.committed("parquet", ("parquet", 0)).await == 8).await;
        assert_eq!(scene.worker.stop(), 0);
        assert!(scene.worker.log().contains("connector template: file.name.template is ignored"));
        for name in ["audited", "template"] {
            let verified = verify(&scene.seaweed.target(name), &scene.seaweed, &[]);
            assert_eq!(verified.code, 0, "{verified}");
        }
        let objects = scene.objects("parquet");
        assert!(objects.contains(&"parquet/held/parquet-0-0.parquet".into()), "{objects:?}");
        let mut offsets = Vec::new();
        for key in objects {
            let rows = parquet_rows(&scene.seaweed.read(&key));
            offsets.extend(rows.as_array().expect("rows").iter().filter_map(|row| row["offset"].as_i64()));
        }
        offsets.sort_unstable();
        assert_eq!(offsets, Vec::from_iter(0..8));
    })
    .await;
}
