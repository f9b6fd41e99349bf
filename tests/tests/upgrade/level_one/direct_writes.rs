//! Acknowledged batches that exist only in an unfinished blob file.

use std::cell::Cell;
use std::fs;
use std::path::{Path, PathBuf};

use ottla_tests::batch::{Batch, Record};
use ottla_tests::cluster::wait_for;
use ottla_tests::damage::{files, find};
use ottla_tests::places::Places;
use serde_json::Value;

use crate::upgrade::data_directories::{produce, read};

const TOPIC: &str = "large";
/// Above the 32 KiB from which a write is direct.
const VALUE_BYTES: usize = 40 << 10;
/// A flush ends a blob file with a footer, which starts with the same magic number as the file.
const FOOTER_BYTES: usize = 32;
const MAGIC_BYTES: usize = 4;

fn marker(offset: i64) -> String {
    format!("direct write {offset} ")
}

fn record(offset: i64) -> Record {
    Record::of(marker(offset) + &".".repeat(VALUE_BYTES), 1_000 + offset)
}

fn is_unflushed(directory: &Path, offset: i64) -> bool {
    let holder = |kind| find(&files(directory, kind), marker(offset).as_bytes());
    let is_unfinished = holder(".blob").is_some_and(|(file, _)| {
        let bytes = fs::read(file).expect("a blob file");
        !bytes[bytes.len() - FOOTER_BYTES..].starts_with(&bytes[..MAGIC_BYTES])
    });
    is_unfinished && holder(".log").is_none()
}

/// Produces until every node has written the last but one batch directly. Returns the number of batches.
pub async fn write(places: &Places, directories: &[PathBuf]) -> i64 {
    super::create_topic(places, TOPIC).await;
    let count = Cell::new(0);
    wait_for("direct writes", async || {
        let offset = count.replace(count.get() + 1);
        let batch = Batch::plain(vec![record(offset)]);
        assert_eq!(produce(places, TOPIC, 0, batch).await, (0, offset));
        match directories
            .iter()
            .find(|data| !is_unflushed(data, offset - 1))
        {
            Some(data) => Err(format!("none in {}", data.display())),
            None => Ok(count.get()),
        }
    })
    .await
}

pub fn assert_unflushed(directory: &Path, count: &Value) {
    let offset = count.as_i64().expect("a count") - 2;
    assert!(
        is_unflushed(directory, offset),
        "batch {offset} is not an unflushed direct write"
    );
}

pub async fn check(places: &Places, count: &Value) {
    let expected = (0..count.as_i64().expect("a count")).map(|offset| (offset, record(offset)));
    let found = read(places, TOPIC, 0).await;
    assert!(
        found == expected.collect(),
        "expected {count} intact records, found offsets {:?}",
        found.keys()
    );
}
