//! The state that brokers store from `ottla.version` 2 on. Tiered storage is in `tiering::restore::released`.

mod cluster;
mod dead_letters;
mod streams;

use ottla_tests::broker::Broker;
use ottla_tests::places::Places;
use ottla_tests::within;
use serde_json::json;

use super::data_directories::assert_doctor_passes;
use super::fixture::{self, Fixture, LEVEL_TWO};

const GROUPS: &str = "level-2-groups";
const SETTINGS: &[(&str, &str)] = &[
    ("share.coordinator.state.topic.num.partitions", "2"),
    ("group.share.assignment.interval.ms", "0"),
    ("group.streams.assignment.interval.ms", "0"),
    ("group.streams.initial.rebalance.delay.ms", "0"),
    ("group.streams.num.standby.replicas", "1"),
    ("group.streams.session.timeout.ms", "600000"),
    ("group.streams.max.session.timeout.ms", "600000"),
];

#[tokio::test(flavor = "multi_thread")]
async fn streams_groups_and_pending_dead_letters_continue() {
    for fixture in Fixture::at_both_levels(LEVEL_TWO, GROUPS) {
        within(240, GROUPS, async {
            let mut broker = Broker::prepare(SETTINGS);
            fixture.restore(1, &mut broker);
            assert_doctor_passes(&broker, &fixture.release);
            fixture.start(&mut broker).await;
            let places = Places::from(broker.address);
            streams::check(&places, &fixture.expected["streams_group"]).await;
            dead_letters::check(&places, &fixture.expected["share_group"]).await;
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes the fixtures of a release: see tests/fixtures/README.md"]
async fn write_fixtures() {
    let mut broker = Broker::start_with(SETTINGS).await;
    let places = Places::from(broker.address);
    let expected = json!({
        "streams_group": streams::write(&places).await,
        "share_group": dead_letters::write(&places).await,
    });
    broker.kill9();
    fixture::save(GROUPS, &[broker.data()], expected);
}
