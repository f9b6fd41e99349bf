//! Compares ApiVersions with what the jars of Apache Kafka define.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use kafka_protocol::messages::ApiVersionsRequest;
use ottla_tests::broker::is_reference;
use ottla_tests::client::text;
use ottla_tests::{source_path, within};

use super::{Bench, TEST_SECONDS};

/// The intended differences. Lower versions of an API are none: Ottla advertises those of Kafka 3.9 too.
const DIFFERENCES: &[&str] = &[
    // AlterReplicaLogDirs: a broker has one data directory.
    "api 34 is absent",
    // Delegation tokens.
    "api 38 is absent",
    "api 39 is absent",
    "api 40 is absent",
    "api 41 is absent",
    // Client metrics (KIP-714).
    "api 71 is absent",
    "api 72 is absent",
    // AddRaftVoter v1 is for controllers of Kafka that join by themselves.
    "api 80 has 0 to 0",
    // Share group state, which only Kafka's brokers request from each other.
    "api 83 is absent",
    "api 84 is absent",
    "api 85 is absent",
    "api 86 is absent",
    "api 87 is absent",
    // StreamsGroupTopologyDescriptionUpdate needs a Java plugin on Kafka.
    "api 93 is absent",
    // UnregisterController: controllers do not register, they are the voters.
    "api 94 is absent",
    // Raft takes the place of KRaft and of the in-sync replica protocol.
    "feature eligible.leader.replicas.version is absent",
    "feature kraft.version is absent",
    // Stored formats follow `ottla.version`. The level of `metadata.version` is there for Kafka's tools.
    "feature metadata.version has 25 to 25",
    "feature ottla.version is extra",
    // Earlier releases accepted the keys of tiered storage without effect.
    "feature tiered.storage.version is extra",
];

/// The lowest and highest version, by `api KEY` or `feature NAME`.
type Versions = BTreeMap<String, (i16, i16)>;

fn kafkas_versions() -> Versions {
    let mut oracle = Command::new(source_path("kafka/oracle"));
    let output = oracle.arg("versions").output().expect("python3 runs");
    assert!(output.status.success(), "{output:?}");
    let entry = |line: &str| {
        let words = Vec::from_iter(line.split(' '));
        let range = (words[2].parse().unwrap(), words[3].parse().unwrap());
        (words[..2].join(" "), range)
    };
    let lines = String::from_utf8(output.stdout).unwrap();
    lines.lines().map(entry).collect()
}

#[tokio::test]
async fn the_apis_and_features_are_kafkas_except_for_the_listed_differences() {
    let kafkas = kafkas_versions();
    within(TEST_SECONDS, "ApiVersions", async {
        let mut bench = Bench::start().await;
        // Before v4, no feature has a level 0.
        let request = ApiVersionsRequest::default()
            .with_client_software_name(text("tests"))
            .with_client_software_version(text("1"));
        let response = bench.connection.call(4, &request).await.unwrap();
        let mut served = Versions::new();
        for api in response.api_keys {
            let range = (api.min_version, api.max_version);
            served.insert(format!("api {}", api.api_key), range);
        }
        for feature in response.supported_features {
            let range = (feature.min_version, feature.max_version);
            served.insert(format!("feature {}", feature.name.as_str()), range);
        }
        let extra = served.keys().filter(|name| !kafkas.contains_key(*name));
        let mut found = BTreeSet::from_iter(extra.map(|name| format!("{name} is extra")));
        for (name, (lowest, highest)) in &kafkas {
            found.extend(match served.get(name) {
                Some((min, max)) if min <= lowest && max == highest => None,
                Some((min, max)) => Some(format!("{name} has {min} to {max}")),
                None => Some(format!("{name} is absent")),
            });
        }
        let expected = match is_reference() {
            // A broker of Kafka advertises client metrics only if it has a plugin for them.
            true => &["api 71 is absent", "api 72 is absent"],
            false => DIFFERENCES,
        };
        let expected = BTreeSet::from_iter(expected.iter().map(|line| line.to_string()));
        let unexpected = Vec::from_iter(found.symmetric_difference(&expected));
        assert!(unexpected.is_empty(), "{unexpected:?}");
    })
    .await;
}
