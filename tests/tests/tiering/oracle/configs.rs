//! The topic keys of tiered storage.

use ottla_tests::batch::now_ms;
use ottla_tests::client::{ClientError, Topic, code};

use super::{SEGMENT_BATCHES, SEGMENT_BYTES, Server};
use crate::tiering::log::*;
use crate::tiering::{SEVERAL_ROUNDS, wait_for, wait_until};

const INVALID_CONFIG: i16 = 40;
const SEGMENT_RECORDS: i64 = SEGMENT_BATCHES as i64 * BATCH_RECORDS;

/// Whether a tiered topic may have these configs.
const CASES: &[(&str, bool)] = &[
    ("cleanup.policy=delete", true),
    ("cleanup.policy=compact", false),
    ("cleanup.policy=delete,compact", false),
    ("retention.ms=9 local.retention.ms=9", true),
    ("retention.ms=9 local.retention.ms=10", false),
    ("retention.ms=9 local.retention.ms=-1", false),
    ("retention.ms=-1 local.retention.ms=-1", true),
    ("local.retention.ms=604800001", false),
    ("local.retention.ms=-3", false),
    ("retention.bytes=9 local.retention.bytes=9", true),
    ("retention.bytes=9 local.retention.bytes=10", false),
    ("retention.bytes=9 local.retention.bytes=-1", false),
    ("local.retention.bytes=10", true),
    ("remote.log.copy.disable=true", true),
    ("remote.log.copy.disable=true local.retention.ms=9", false),
    (
        "remote.log.copy.disable=true local.retention.bytes=9",
        false,
    ),
    (
        "remote.log.copy.disable=true local.retention.ms=9 retention.ms=9",
        true,
    ),
    ("local.retention.ms=9 remote.copy.lag.ms=9", true),
    ("local.retention.ms=9 remote.copy.lag.ms=10", false),
    ("local.retention.ms=9 remote.copy.lag.ms=-1", true),
    ("retention.ms=9 remote.copy.lag.ms=10", false),
    ("retention.ms=-1 remote.copy.lag.ms=10", true),
    ("local.retention.bytes=9 remote.copy.lag.bytes=9", true),
    ("local.retention.bytes=9 remote.copy.lag.bytes=10", false),
    ("retention.bytes=9 remote.copy.lag.bytes=10", false),
    ("remote.copy.lag.bytes=10", true),
];

fn parse(configs: &str) -> Vec<(&str, &str)> {
    let pairs = configs.split_whitespace().map(|pair| pair.split_once('='));
    pairs.map(|pair| pair.expect("KEY=VALUE")).collect()
}

async fn create(server: &Server, name: &str, configs: &str) -> i16 {
    let topic = Topic {
        name,
        partitions: 1,
        configs: &parse(configs),
    };
    match server.connect().await.create_topic(topic).await {
        Ok(_) => 0,
        Err(ClientError::Kafka { code, .. }) => code,
        Err(error) => panic!("CreateTopics: {error}"),
    }
}

pub async fn topic_configs_are_validated(server: Server) {
    let mut differences = Vec::new();
    let mut expect = |what: String, actual: i16, is_valid: bool| {
        if actual != if is_valid { 0 } else { INVALID_CONFIG } {
            differences.push(format!("{what}: error {actual}"));
        }
    };
    for (number, (configs, is_valid)) in CASES.iter().enumerate() {
        let tiered = format!("remote.storage.enable=true {configs}");
        let code = create(&server, &format!("created-{number}"), &tiered).await;
        expect(format!("create with {configs}"), code, *is_valid);

        let name = format!("altered-{number}");
        assert_eq!(
            create(&server, &name, "remote.storage.enable=true").await,
            0
        );
        let log = Log::open(server.address, &name).await;
        let code = log.try_alter(&parse(configs)).await;
        expect(format!("alter to {configs}"), code, *is_valid);
    }

    // The rules apply only to tiered topics, and so also when a topic becomes one.
    let local = "cleanup.policy=compact retention.ms=9 local.retention.ms=10";
    assert_eq!(create(&server, "local", local).await, 0);
    let log = Log::open(server.address, "local").await;
    for (configs, is_valid) in [
        ("remote.storage.enable=false", true),
        ("remote.storage.enable=true", false),
        ("remote.storage.enable=true cleanup.policy=", false),
        (
            "remote.storage.enable=true cleanup.policy= retention.ms=",
            true,
        ),
        ("remote.storage.enable=false", false),
        ("remote.storage.enable=", false),
        (
            "remote.storage.enable=false remote.log.copy.disable=true",
            false,
        ),
        ("remote.log.delete.on.disable=true", true),
        ("remote.storage.enable=false", true),
        ("cleanup.policy=compact", true),
    ] {
        let code = log.try_alter(&parse(configs)).await;
        expect(format!("then {configs}"), code, is_valid);
    }
    assert!(differences.is_empty(), "{differences:#?}");
}

pub async fn copying_pauses_and_disabling_deletes(server: Server) {
    let mut log = server.create("t", &[]).await;
    log.append(SEGMENT_BATCHES + 2).await;
    log.wait_until_tiered().await;
    let boundary = log.end;

    log.alter(&parse("remote.log.copy.disable=true local.retention.ms=-2"))
        .await;
    // A broker applies the change a moment after the controller has confirmed it.
    tokio::time::sleep(SEVERAL_ROUNDS / 3).await;
    log.append(SEGMENT_BATCHES + 2).await;
    tokio::time::sleep(SEVERAL_ROUNDS).await;
    assert_eq!(log.offset(LATEST_TIERED).await, boundary - 1);
    assert_eq!(log.offset(EARLIEST_LOCAL).await, boundary);
    assert!(server.bucket.has_record(&log, 0) && !server.bucket.has_record(&log, boundary));
    log.assert_holds(0).await;

    log.alter(&parse("remote.log.copy.disable=false local.retention.ms=1"))
        .await;
    log.wait_until_tiered().await;
    log.assert_holds(0).await;

    // The local records stay, and become the whole log.
    let boundary = log.end;
    log.alter(&parse("local.retention.ms=-2")).await;
    log.append(2).await;
    log.alter(&parse(
        "remote.storage.enable=false remote.log.delete.on.disable=true",
    ))
    .await;
    log.wait_for_offset(EARLIEST, boundary).await;
    assert_eq!(log.offset(LATEST_TIERED).await, -1);
    assert_eq!(
        log.fetch_error(boundary - 1).await,
        code::OFFSET_OUT_OF_RANGE
    );
    log.assert_holds(boundary).await;
    let is_stored = async || [0, boundary - 1].map(|at| server.bucket.has_record(&log, at));
    wait_until("the deletion", [false; 2], is_stored).await;

    log.alter(&parse("remote.storage.enable=true local.retention.ms=1"))
        .await;
    log.append(2).await;
    log.wait_until_tiered().await;
    log.assert_holds(boundary).await;
}

pub async fn copy_lag_holds_back_recent_records(server: Server) {
    let by_time = parse("local.retention.ms=7200000 remote.copy.lag.ms=3600000");
    let mut by_time = server.create("by-time", &by_time).await;
    let lag = format!(
        "local.retention.ms=-2 remote.copy.lag.ms=-1 remote.copy.lag.bytes={SEGMENT_BYTES}"
    );
    let mut by_size = server.create("by-size", &parse(&lag)).await;
    // In both, one segment is past the lag, and the next is full but is not.
    for batch in 0..2 * SEGMENT_BATCHES + 12 {
        let age_ms = if batch < SEGMENT_BATCHES + 6 {
            5_400_000
        } else {
            0
        };
        by_time
            .append_at([now_ms() - age_ms; BATCH_RECORDS as usize])
            .await;
        by_size.append(1).await;
    }
    for log in [&by_time, &by_size] {
        wait_for("an upload", async || {
            match log.offset(LATEST_TIERED).await {
                -1 => Err(format!("none of {}", log.topic)),
                _ => Ok(()),
            }
        })
        .await;
    }
    tokio::time::sleep(SEVERAL_ROUNDS).await;
    for (log, eligible_batches) in [(by_time, 6), (by_size, 12)] {
        let uploaded = log.offset(EARLIEST_PENDING_UPLOAD).await;
        let allowed = SEGMENT_RECORDS..=SEGMENT_RECORDS + eligible_batches * BATCH_RECORDS;
        assert!(allowed.contains(&uploaded), "{}: {uploaded}", log.topic);
        assert_eq!(log.offset(EARLIEST_LOCAL).await, 0);
        log.assert_holds(0).await;
    }
}
