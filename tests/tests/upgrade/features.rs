//! Feature levels (KIP-584). The tests that use [`Broker::start`] also pass against Apache Kafka.

use std::fs;

use kafka_protocol::messages::update_features_request::FeatureUpdateKey;
use kafka_protocol::messages::{
    ApiVersionsRequest, ApiVersionsResponse, UpdateFeaturesRequest, UpdateFeaturesResponse,
};
use ottla_tests::broker::Broker;
use ottla_tests::client::{Connection, text};
use ottla_tests::cluster::wait_for;
use ottla_tests::places::Places;
use ottla_tests::within;

pub const OTTLA_VERSION: &str = "ottla.version";
pub const INVALID_UPDATE_VERSION: i16 = 95;
const METADATA_VERSION: &str = "metadata.version";
pub const UPGRADE: i8 = 1;
const UNSAFE_DOWNGRADE: i8 = 3;

async fn describe(connection: &mut Connection) -> ApiVersionsResponse {
    let request = ApiVersionsRequest::default()
        .with_client_software_name(text("tests"))
        .with_client_software_version(text("1"));
    connection.call(4, &request).await.expect("a response")
}

pub async fn finalized(connection: &mut Connection, feature: &str) -> i16 {
    let features = describe(connection).await.finalized_features;
    let found = features.iter().find(|f| &*f.name == feature);
    found.map_or(0, |f| f.max_version_level)
}

pub async fn newest(connection: &mut Connection, feature: &str) -> i16 {
    let features = describe(connection).await.supported_features;
    let found = features.iter().find(|f| &*f.name == feature);
    found.expect("it is supported").max_version
}

pub async fn update(
    connection: &mut Connection,
    version: i16,
    (feature, level): (&str, i16),
    upgrade_type: i8,
) -> UpdateFeaturesResponse {
    let update = FeatureUpdateKey::default()
        .with_feature(text(feature))
        .with_max_version_level(level);
    let update = match version {
        0 => update.with_allow_downgrade(upgrade_type != UPGRADE),
        _ => update.with_upgrade_type(upgrade_type),
    };
    let request = UpdateFeaturesRequest::default().with_feature_updates(vec![update]);
    connection
        .call(version, &request)
        .await
        .expect("a response")
}

/// Raises `ottla.version` to the newest level, which it returns.
pub async fn raise_to_newest(places: &Places) -> i16 {
    wait_for("the newest feature level", async || {
        let mut connection = places.any().await.map_err(|error| error.to_string())?;
        let level = newest(&mut connection, OTTLA_VERSION).await;
        match update(&mut connection, 2, (OTTLA_VERSION, level), UPGRADE).await {
            response if response.error_code == 0 => Ok(level),
            response => Err(format!("{response:?}")),
        }
    })
    .await
}

/// `ottla.format` of a broker's data directory.
pub fn directory_format(broker: &Broker) -> u32 {
    let text = fs::read_to_string(broker.data().join("meta.properties")).expect("meta.properties");
    let format = text
        .lines()
        .find_map(|line| line.strip_prefix("ottla.format="));
    format.expect("a format").parse().expect("a number")
}

#[tokio::test]
async fn updates_are_validated_in_every_version() {
    within(120, "UpdateFeatures", async {
        let broker = Broker::start().await;
        let mut connection = Connection::open(broker.address)
            .await
            .expect("a connection");
        let current = finalized(&mut connection, METADATA_VERSION).await;
        for version in 0..=2 {
            let same = update(
                &mut connection,
                version,
                (METADATA_VERSION, current),
                UPGRADE,
            )
            .await;
            let results: Vec<_> = same
                .results
                .iter()
                .map(|r| (&*r.feature, r.error_code))
                .collect();
            let expected = if version < 2 {
                &[(METADATA_VERSION, 0)][..]
            } else {
                &[]
            };
            assert_eq!(
                (same.error_code, &results[..]),
                (0, expected),
                "version {version}"
            );

            for wrong in [
                (METADATA_VERSION, 999),
                (METADATA_VERSION, current - 1),
                ("no.such.feature", 1),
            ] {
                let response = update(&mut connection, version, wrong, UPGRADE).await;
                assert_eq!(response.error_code, INVALID_UPDATE_VERSION, "{wrong:?}");
                assert!(response.error_message.expect("a message").contains(wrong.0));
            }
        }
        let unknown_type = update(&mut connection, 1, (METADATA_VERSION, current), 9).await;
        assert_eq!(unknown_type.error_code, INVALID_UPDATE_VERSION);
        assert_eq!(finalized(&mut connection, METADATA_VERSION).await, current);
    })
    .await;
}

#[tokio::test]
async fn a_new_cluster_has_the_newest_level_and_keeps_it() {
    within(120, "a new cluster", async {
        let broker = Broker::start_with(&[]).await;
        let mut connection = Connection::open(broker.address)
            .await
            .expect("a connection");
        let level = newest(&mut connection, OTTLA_VERSION).await;
        // Level 0 has format 2, and each level has its own.
        assert_eq!(directory_format(&broker), 2 + level as u32);
        let response = update(&mut connection, 2, (OTTLA_VERSION, 0), UNSAFE_DOWNGRADE).await;
        assert_eq!(response.error_code, INVALID_UPDATE_VERSION);
        assert_eq!(finalized(&mut connection, OTTLA_VERSION).await, level);
    })
    .await;
}

#[tokio::test]
async fn a_directory_of_a_newer_release_is_refused_and_left_intact() {
    within(120, "a newer format", async {
        let mut broker = Broker::start_with(&[]).await;
        broker.terminate().await;
        let (path, format) = (
            broker.data().join("meta.properties"),
            directory_format(&broker),
        );
        let text = fs::read_to_string(&path).expect("meta.properties");
        let newer = text.replace(&format!("ottla.format={format}"), "ottla.format=99");
        fs::write(&path, &newer).expect("a file");

        broker.spawn();
        assert!(!broker.ended().await.success());
        let log = broker.log_tail();
        assert!(
            log.contains("format 99") && log.contains("cannot be downgraded"),
            "{log}"
        );
        assert_eq!(fs::read_to_string(&path).expect("meta.properties"), newer);
    })
    .await;
}
