//! A folder with a damaged table, copied: a broker serves the copy, with all but what was in the damaged block.

use std::collections::BTreeSet;
use std::fs;

use ottla_tests::batch::read_all;
use ottla_tests::broker::Broker;
use ottla_tests::client::{FetchAsk, code};
use ottla_tests::damage::{cut, files, find, flip, flush};
use ottla_tests::history::{Id, batch, name_of, value};
use ottla_tests::within;

use super::{connect, create, doctor, doctor_with};

const TOPIC: &str = "salvaged";
const RECORDS: u64 = 600;
/// Small enough for a table.
const SIZE: usize = 150;
const BAD: u64 = 300;

/// The numbers of all records, and the offset at which reading ends.
async fn numbers(broker: &Broker) -> Result<(BTreeSet<u64>, i64), i16> {
    let mut connection = connect(broker).await;
    let end = connection.list_offset(TOPIC, 0, -1).await;
    let end = end.expect("answered").offset;
    let (mut found, mut next) = (BTreeSet::new(), 0);
    while next < end {
        let data = connection.fetch(FetchAsk::of(TOPIC, 0, next)).await;
        let data = data.expect("answered");
        if data.error_code != 0 {
            return Err(data.error_code);
        }
        for batch in read_all(data.records.unwrap_or_default()).expect("whole batches") {
            next = batch.last_offset + 1;
            let values = batch.records.into_iter().filter_map(|(_, r)| r.value);
            found.extend(values.map(|v| name_of(&v, 0).expect("what was sent").number));
        }
    }
    Ok((found, end))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_has_all_but_what_is_damaged() {
    within(180, "salvage", async {
        let mut broker = Broker::start().await;
        create(&broker, TOPIC, &[]).await;
        let mut connection = connect(&broker).await;
        for number in 0..RECORDS {
            let sent = connection.produce(TOPIC, 0, batch(number, 0, SIZE)).await;
            assert_eq!(sent.expect("answered").error_code, 0);
        }
        flush(&mut broker).await;
        broker.kill9();
        let bad = Id {
            producer: 1,
            number: BAD,
        };
        let tables = files(&broker.data(), ".sst");
        let place = find(&tables, &value(bad, 0, SIZE)[..64]);
        let (table, at) = place.expect("a small record is in a table");
        flip(&table, at + 70, 2);
        broker.restart().await;
        assert_eq!(numbers(&broker).await, Err(code::CORRUPT_MESSAGE));

        let copy = tempfile::tempdir().expect("a folder");
        let to = copy.path().to_str().expect("a path");
        let busy = doctor_with(&broker.data(), &["--salvage", to]);
        assert_eq!(busy.code, 2, "{}", busy.text);
        broker.terminate().await;
        let copied = doctor_with(&broker.data(), &["--salvage", to]);
        println!("{}", copied.text);
        assert_eq!(copied.code, 0, "{}", copied.text);
        assert!(copied.text.contains("LEFT OUT"), "{}", copied.text);
        let again = doctor_with(&broker.data(), &["--salvage", to]);
        assert_eq!(again.code, 2, "the folder is not empty: {}", again.text);

        broker.set_data(copy.path().to_owned());
        broker.restart().await;
        let (found, end) = numbers(&broker).await.expect("all can be read");
        println!("{} of {RECORDS} records are left", found.len());
        assert_eq!(end, RECORDS as i64);
        assert!(found.len() as u64 > RECORDS * 3 / 4 && !found.contains(&BAD));
        assert!(found.contains(&0) && found.contains(&(RECORDS - 1)));
        let log = broker.log();
        let said = log.lines().find(|line| line.contains("are lost"));
        println!("{}", said.expect("the log says what is lost"));
        let mut connection = connect(&broker).await;
        let next = connection.produce(TOPIC, 0, batch(RECORDS, 0, SIZE)).await;
        let next = next.expect("answered");
        assert_eq!((next.error_code, next.base_offset), (0, RECORDS as i64));
        broker.terminate().await;
        let checked = doctor(&broker);
        assert_eq!(checked.code, 0, "{}", checked.text);
    })
    .await;
}

/// Salvages the stopped broker's directory and points the broker at the copy. Returns the command's output.
fn salvage(broker: &mut Broker, name: &str) -> String {
    let to = broker.data().with_file_name(name);
    let copied = doctor_with(&broker.data(), &["--salvage", to.to_str().unwrap()]);
    assert_eq!(copied.code, 0, "{}", copied.text);
    broker.set_data(to);
    copied.text
}

/// A stopped broker on an unused copy that holds record 0.
async fn salvaged_once() -> Broker {
    let mut broker = Broker::start().await;
    create(&broker, TOPIC, &[]).await;
    let mut connection = connect(&broker).await;
    let sent = connection.produce(TOPIC, 0, batch(0, 0, SIZE)).await;
    assert_eq!(sent.unwrap().error_code, 0);
    broker.terminate().await;
    salvage(&mut broker, "first");
    broker
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_loss_is_counted_although_the_count_is_corrupt() {
    let mut broker = salvaged_once().await;
    let checked = doctor(&broker);
    assert_eq!(checked.code, 0, "{}", checked.text);
    broker.restart().await;
    broker.terminate().await;
    // The end of the table property `rocksdb.column.family.name`, and its value.
    let (state, _) = find(&files(&broker.data(), ".sst"), b"namestate").unwrap();
    flip(&state, 10, 0);
    assert!(salvage(&mut broker, "second").contains("LEFT OUT"));
    broker.restart().await;
    assert_eq!(numbers(&broker).await, Ok(([0].into(), 1)));
    let identity = fs::read_to_string(broker.data().join("meta.properties")).unwrap();
    assert!(identity.contains("ottla.losses=2\n"), "{identity}");
}

/// Release 0.1.0 makes such a copy when the stored count is unreadable.
#[tokio::test(flavor = "multi_thread")]
async fn a_copy_with_an_uncounted_loss_needs_no_sync_marker_until_it_is_used() {
    let mut broker = salvaged_once().await;
    let path = broker.data().join("meta.properties");
    let identity = fs::read_to_string(&path).unwrap();
    assert!(identity.contains("losses=0"), "{identity}");
    fs::write(path, identity.replace("losses=0", "losses=1")).unwrap();
    broker.restart().await;
    assert_eq!(numbers(&broker).await, Ok(([0].into(), 1)));

    broker.kill9();
    fs::remove_file(broker.data().join("db/durable")).unwrap();
    for log in files(&broker.data(), ".log") {
        cut(&log, 0);
    }
    assert!(broker.refusal().await.contains("Finish restoring"));
}
