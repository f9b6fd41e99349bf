//! The rate of a restore against that of the sink, each from the start of its process.

use std::time::{Duration, Instant};

use ottla_tests::broker::Broker;
use ottla_tests::within;

use super::{Site, TRANSACTIONS};
use crate::connect::audit::wait_for_manifests;
use crate::connect::search::start;
use crate::connect::speed::{SCHEMA, event, fill, sink};

const RECORDS: usize = 400_000;

/// `None` once the process has ended.
fn peak_resident_kib(pid: u32) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    status
        .split_once("VmHWM:")?
        .1
        .split_whitespace()
        .next()?
        .parse()
        .ok()
}

/// `make bench-connect`
#[tokio::test(flavor = "multi_thread")]
#[ignore = "prints figures and finds no faults"]
async fn restore_against_the_sink() {
    within(1800, "speed of a restore", async {
        let site = Site::new(Broker::start_with(TRANSACTIONS).await);
        let megabytes = fill(&site.broker, RECORDS, event).await as f64 / 1e6;
        let typed = format!("value.converter.schema.content={SCHEMA}\nparquet.codec=zstd");
        for (format, keys) in [
            ("ByteArrayFormat", "value.converter=org.apache.kafka.connect.converters.ByteArrayConverter"),
            ("JsonFormat", "value.converter.schemas.enable=false"),
            ("AvroFormat", &typed),
            ("ParquetFormat", &typed),
        ] {
            let keys = format!("format.class={format}\nflush.size=50000\nottla.audit.enable=true\n{keys}\n");
            let began = Instant::now();
            let mut worker = start(&site.broker, &[sink(&site.seaweed, format, &keys)]);
            wait_for_manifests(&site.seaweed, format, "events", 0, RECORDS as i64).await;
            let sink_rate = megabytes / began.elapsed().as_secs_f64();
            assert_eq!(worker.stop(), 0, "{}", worker.log());

            let (began, mut peak_kib) = (Instant::now(), 0);
            let run = site.restore(format, &format!("--into {format}"));
            while let Some(kib) = peak_resident_kib(run.child.id()) {
                peak_kib = kib;
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            run.ends(0, &format!("Restored {RECORDS} records"));
            let rate = megabytes / began.elapsed().as_secs_f64();
            println!(
                "{format:16} sink {sink_rate:4.0} MB/s, restore {rate:4.0} MB/s: {:.2}x (target 0.5x), peak RSS {} MiB",
                rate / sink_rate,
                peak_kib >> 10
            );
        }
    })
    .await;
}
