//! Faults of the blob file that large batches are written to directly.

use nix::errno::Errno;
use ottla_tests::broker::Broker;
use ottla_tests::client::Topic;
use ottla_tests::disk::{Disk, kind};
use ottla_tests::within;

use super::support::{
    TOPIC, assert_all_there, broker_on, connect, direct_bytes, is_storage_error, produce, until,
};

const LARGE_BYTES: usize = 100_000;
/// Goes through the write-ahead log, so that the next access to a blob file is by the flush that finishes it.
const SMALL_BYTES: usize = 30_000;

/// A broker with acknowledged batches that are only in an unfinished blob file.
async fn started() -> (Broker, Disk, Vec<u64>) {
    let (mut broker, disk, metrics) = broker_on(&[("ottla.memory.bytes", "268435456")]);
    disk.can_lose_power();
    broker.restart().await;
    let mut connection = connect(&broker).await;
    let topic = Topic {
        name: TOPIC,
        partitions: 1,
        configs: &[],
    };
    connection.create_topic(topic).await.expect("a topic");
    let mut acknowledged = Vec::new();
    while direct_bytes(&metrics).await == 0 {
        let number = acknowledged.len() as u64;
        assert_eq!(produce(&mut connection, number, LARGE_BYTES).await, 0);
        acknowledged.push(number);
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
    (broker, disk, acknowledged)
}

async fn assert_survive_power_loss(broker: &mut Broker, disk: &Disk, acknowledged: &[u64]) {
    disk.lose_power(0);
    broker.ended().await;
    disk.power_is_back();
    broker.restart().await;
    assert_all_there(&mut connect(broker).await, acknowledged).await;
}

async fn fails_for_good(fault: fn(&Disk), size_bytes: usize) {
    let (mut broker, disk, mut acknowledged) = started().await;
    let mut connection = connect(&broker).await;
    fault(&disk);
    for number in 1000.. {
        match produce(&mut connection, number, size_bytes).await {
            0 => acknowledged.push(number),
            code if is_storage_error(code) => break,
            code => panic!("code {code}"),
        }
        assert_eq!(
            size_bytes, SMALL_BYTES,
            "acknowledged without its blob file"
        );
    }
    assert_all_there(&mut connection, &acknowledged).await;
    // The disk works again, and closing the database must not flush without the failed file.
    broker.terminate().await;
    let log = broker.log();
    let failures: Vec<_> = log
        .lines()
        .filter(|line| line.contains("storage failed"))
        .collect();
    assert!(
        matches!(failures[..], [only] if only.contains(".blob: ")),
        "{failures:?}"
    );
    broker.restart().await;
    assert_eq!(
        produce(&mut connect(&broker).await, 1 << 20, LARGE_BYTES).await,
        0
    );
    acknowledged.push(1 << 20);
    assert_survive_power_loss(&mut broker, &disk, &acknowledged).await;
}

const FINAL: [fn(&Disk); 3] = [
    |disk| disk.fail_writes(kind::BLOB, Errno::EIO, 1),
    |disk| disk.fail_syncs(kind::BLOB, Errno::EIO, 1),
    |disk| disk.fail_syncs(kind::BLOB, Errno::ENOSPC, 1),
];

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_write_or_sync_is_final_and_loses_nothing() {
    for fault in FINAL {
        within(120, "blob write", fails_for_good(fault, LARGE_BYTES)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_close_is_final_and_loses_nothing() {
    for fault in FINAL {
        within(120, "blob close", fails_for_good(fault, SMALL_BYTES)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_close_on_a_full_disk_waits_for_space_or_the_shutdown() {
    for gets_space in [true, false] {
        within(120, "blob close", async {
            let (mut broker, disk, mut acknowledged) = started().await;
            let mut connection = connect(&broker).await;
            disk.fail_writes(kind::BLOB, Errno::ENOSPC, u32::MAX);
            let fill = async {
                for number in 1000..1_000_000 {
                    if produce(&mut connection, number, SMALL_BYTES).await == 0 {
                        acknowledged.push(number);
                    }
                }
            };
            tokio::select! {
                () = fill => {}
                () = until("a retry", || async { disk.failed_writes() > 3 }) => {}
            }
            assert!(disk.failed_writes() < 100, "the retries do not back off");
            if !gets_space {
                broker.terminate().await;
            }
            disk.heal();
            if !gets_space {
                broker.restart().await;
            }
            until("writes resume", || async {
                produce(&mut connect(&broker).await, 1 << 20, LARGE_BYTES).await == 0
            })
            .await;
            acknowledged.push(1 << 20);
            assert!(
                !broker.log().contains("storage failed"),
                "{}",
                broker.log_tail()
            );
            assert_survive_power_loss(&mut broker, &disk, &acknowledged).await;
        })
        .await;
    }
}
