//! Restores from local directories into memory.

use std::collections::BTreeMap;
use std::sync::Arc;

use clap::Parser;
use ottla_connect::audit::{
    CHECKPOINT_VERSION, Checkpoint, Counts, Head, Link, Manifest, ObjectEntry, hex, manifest_name,
};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use sha2::{Digest, Sha256};

use super::copy::{self, Output, Position};
use super::destination::Limits;
use super::formats::Row;
use super::names::Names;
use super::options::Restore;
use super::{Job, Result, plan};
use crate::audit::NoMeter;

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    options: Restore,
}

pub(super) fn options(archive: &str, flags: &str) -> Restore {
    let words = ["restore", archive, "--topic", "t", "--into", "u"];
    Line::parse_from(words.into_iter().chain(flags.split_whitespace())).options
}

pub(super) fn seeded(cases: u32) -> ProptestConfig {
    ProptestConfig {
        cases,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    }
}

/// One partition.
#[derive(Default)]
struct Topic {
    values: Vec<String>,
    position: Position,
    is_compacted: bool,
    /// Writes fail at this length.
    capacity: Option<usize>,
}

impl Output for Topic {
    fn position(&mut self, _: i32) -> &mut Position {
        &mut self.position
    }

    fn is_compacted(&self) -> bool {
        self.is_compacted
    }

    fn write(&mut self, _: i32, row: Row) -> Result<()> {
        if self.capacity == Some(self.values.len()) {
            return Err("interrupted".into());
        }
        self.values
            .push(String::from_utf8_lossy(row.value.as_deref().unwrap_or(b"-")).into());
        Ok(())
    }

    fn tick(&mut self) -> Result<()> {
        Ok(())
    }
}

struct Archive {
    directory: tempfile::TempDir,
    link: Link,
}

impl Archive {
    fn new() -> Archive {
        Archive {
            directory: tempfile::tempdir().unwrap(),
            link: Link::default(),
        }
    }

    fn put(&self, name: &str, content: impl AsRef<[u8]>) {
        let path = self.directory.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, content).unwrap();
    }

    fn remove(&self, name: &str) {
        std::fs::remove_file(self.directory.path().join(name)).unwrap();
    }

    /// An object whose values are their offsets.
    fn object(&self, directory: &str, offsets: &[i64]) -> ObjectEntry {
        let key = format!("{directory}/t+0+{}.json", offsets[0]);
        let content: String = offsets.iter().map(|offset| format!("{offset}\n")).collect();
        self.put(&key, &content);
        ObjectEntry {
            key,
            sha256: hex(&Sha256::digest(&content)),
            bytes: content.len() as u64,
            records: offsets.len() as u64,
            first_offset: offsets[0],
            last_offset: offsets[offsets.len() - 1],
        }
    }

    fn manifest(&mut self, (first, last): (i64, i64), objects: Vec<ObjectEntry>) {
        let written = objects.iter().map(|object| object.records).sum();
        let counts = Counts {
            written,
            no_record: (last - first + 1) as u64 - written,
            ..Counts::default()
        };
        let manifest = Manifest::new(
            self.link,
            ("c", "s"),
            ("t", 0),
            (first, last),
            counts,
            objects,
        );
        self.put(
            &manifest_name("t", 0, self.link.sequence),
            manifest.to_bytes(),
        );
        self.link = Link {
            sequence: self.link.sequence + 1,
            previous: Some(manifest.hash()),
        };
    }

    /// Offsets 0 to 5, in three manifests.
    fn audited() -> Archive {
        let mut archive = Archive::new();
        for first in [0, 2, 4] {
            archive.manifest(
                (first, first + 1),
                vec![archive.object("a", &[first, first + 1])],
            );
        }
        archive
    }

    /// Returns the notes.
    fn restore(&self, flags: &str, topic: &mut Topic) -> Result<String> {
        let runtime = crate::audit::runtime()?;
        let options = options(self.directory.path().to_str().unwrap(), flags);
        let job = Job::new(options, Arc::new(NoMeter), runtime.handle().clone())?;
        copy::run(&job, &runtime.block_on(plan::make(&job))?, topic)?;
        Ok(job.report.notes())
    }

    #[track_caller]
    fn gives(&self, flags: &str, values: &str) -> String {
        let mut topic = Topic::default();
        let notes = self.restore(flags, &mut topic).unwrap();
        assert_eq!(topic.values.join(" "), values);
        notes
    }

    #[track_caller]
    fn stops(&self, flags: &str, cause: &str, values: &str) {
        let mut topic = Topic::default();
        let error = self.restore(flags, &mut topic).unwrap_err();
        assert!(error.contains(cause), "{error}");
        assert_eq!(topic.values.join(" "), values);
    }
}

#[test]
fn names_select_exactly_one_topic() {
    let names = Names::new("pay.v2", None).unwrap();
    for name in [
        "pay.v2/partition=3/pay.v2+3+0000000020.json",
        "routed/year=2026/pay.v2_3_0000000020.keys.lz4.parquet",
        "pay.v2/recovered-07a0123456789abc+pay.v2+3+20.bin.gz",
        "pay.v2-3-00000000000000000020",
        "pay.v2+routed-3-20.gz",
        "pay.v2/0000000003-20.jsonl",
    ] {
        assert_eq!(names.position(name), Some((3, 20)), "{name}");
    }
    for name in [
        "re-pay.v2-3-20",
        "pay.v2-1-3-20",
        "pay-v2-3-20",
        "pay.v2/eu+3+20.json",
        "eu+pay.v2-3-20",
        "replayed+pay.v2+3+20.json",
    ] {
        assert_eq!(names.position(name), None, "{name}");
    }
    let template =
        "x-{{topic}}/{{timestamp:unit=yyyy}}/{{start_offset:padding=true}}-{{ partition }}";
    let names = Names::new("t", Some(template)).unwrap();
    assert_eq!(names.position("x-t/2026/020-3.gz"), Some((3, 20)));
    assert!(Names::new("t", Some("{{topic}}")).is_err());
}

#[test]
fn nothing_that_disagrees_with_the_manifests_is_written() {
    let archive = Archive::audited();
    archive.gives("--first-offset 1 --last-offset 4", "1 2 3 4");
    archive.put("a/t+0+2.json", "2\n9\n");
    archive.stops("", "a/t+0+2.json has been changed", "0 1");
    archive.remove("a/t+0+2.json");
    archive.stops("", "a/t+0+2.json is missing", "");
    archive.gives("--allow gaps", "0 1 4 5");
    archive.remove(&manifest_name("t", 0, 1));
    archive.stops("", "offsets 2 to 3 are missing", "");
    archive.gives("--first-offset 4", "4 5");

    archive.remove(&manifest_name("t", 0, 0));
    archive.stops("", "no manifest lists object a/t+0+0.json", "");
    archive.gives("--allow unlisted", "0 1 4 5");
    archive.remove("a/t+0+0.json");
    assert!(archive.gives("", "4 5").contains("begins at offset 4"));
    archive.stops("--first-offset 1", "offsets 1 to 3 are missing", "");

    archive.put("secret", [b'k'; 32]);
    let key = archive.directory.path().join("secret");
    archive.stops(&format!("--key {}", key.display()), "it is not signed", "");
}

#[test]
fn a_checkpoint_reveals_a_deleted_end() {
    let archive = Archive::audited();
    let checkpoint = Checkpoint {
        version: CHECKPOINT_VERSION,
        archive: "s3://b/f".into(),
        cluster_id: "c".into(),
        connector: "s".into(),
        time_ms: 1,
        interval_ms: 1,
        topics: [("t".into(), 1)].into(),
        heads: vec![Head {
            topic: "t".into(),
            topic_id: String::new(),
            partition: 0,
            manifests: 3,
            sha256: hex(&archive.link.previous.unwrap()),
            next_offset: 6,
            written_ms: 1,
        }],
        algorithm: String::new(),
        key_id: String::new(),
        signature: String::new(),
    };
    archive.put(&checkpoint.name(), checkpoint.to_bytes());
    archive.gives("", "0 1 2 3 4 5");
    archive.remove(&manifest_name("t", 0, 2));
    archive.remove("a/t+0+4.json");
    archive.stops("", "offsets 4 to 5 are missing", "");
}

#[test]
fn a_separator_within_a_value_is_noticed() {
    let mut archive = Archive::new();
    let entry = ObjectEntry {
        records: 2,
        last_offset: 1,
        ..archive.object("a", &[0, 1, 2])
    };
    archive.manifest((0, 1), vec![entry]);
    archive.stops(
        "--bytes-extension .json",
        "3 records instead of 2. A record may contain the separator",
        "",
    );

    let archive = Archive::new();
    archive.put("t+0+0.bin", "a\nb\nc\n");
    archive.put("t+0+2.bin", "d\n");
    archive.stops("", "may contain the separator", "");
}

#[test]
fn repeated_records_are_restored_once_and_different_ones_refused() {
    let archive = Archive::new();
    archive.object("hour=1", &[0, 1, 2, 3]);
    archive.object("hour=2", &[0, 1]);
    archive.object("hour=2", &[2, 3, 4]);
    archive.object("hour=2", &[7]);
    assert!(
        archive
            .gives("", "0 1 2 3 4 7")
            .contains("gap is 2 of the offsets 0 to 6")
    );
    archive.put("hour=3/t+0+7.json", "70\n");
    archive.stops("", "different records for the same offsets", "0 1 2 3 4");
    archive.gives("--allow overlaps", "0 1 2 3 4 7 70");
}

#[test]
fn a_later_directory_may_repeat_the_end_of_an_object() {
    let archive = Archive::new();
    archive.object("hour=1", &[0, 1, 2, 3]);
    archive.object("hour=2", &[2, 3, 4]);
    archive.gives("", "0 1 2 3 4");
    archive.put("hour=1/t+0+0.json", "0\n1\n7\n7\n");
    archive.put("hour=2/t+0+2.json", "7\n7\n");
    assert!(
        archive
            .gives("", "0 1 7 7 7 7")
            .contains("may be duplicated")
    );
}

#[test]
fn a_restore_continues_after_its_last_object_has_expired_unless_it_stopped_within_it() {
    for (capacity, values) in [(None, "0 1 2"), (Some(1), "0")] {
        let archive = Archive::new();
        let mut topic = Topic {
            capacity,
            ..Topic::default()
        };
        archive.object("a", &[0, 1]);
        let is_complete = archive.restore("", &mut topic).is_ok();
        archive.remove("a/t+0+0.json");
        archive.object("a", &[2]);
        topic.capacity = None;
        assert_eq!(archive.restore("", &mut topic).is_ok(), is_complete);
        assert_eq!(topic.values.join(" "), values);
    }
}

#[test]
fn a_timestamp_too_far_ahead_is_refused() {
    let key = "message.timestamp.after.max.ms";
    let limits = Limits::of(&BTreeMap::from([(key.into(), "3600000".into())]), 0);
    let check = |ms| {
        limits.check(
            &Row {
                timestamp: Some(ms),
                ..Row::default()
            },
            0,
        )
    };
    assert!(check(1 << 44).unwrap_err().contains(key));
    assert_eq!(check(1 << 40), Ok(()));
}

#[test]
fn a_tombstone_keeps_its_place_and_an_unfinished_upload_deletes_nothing() {
    let archive = Archive::new();
    archive.object("a", &[0, 1, 3, 4]);
    archive.put("tombstone/t+0+2.keys.json", "\"k\"\n");
    archive.gives("", "0 1 - 3 4");
    archive.put("a/t+0+5.keys.json", "\"k\"\n");
    archive.stops("", "has no object of values", "");
    archive.gives("--allow gaps", "0 1 - 3 4");
}

#[test]
fn a_restore_continues_with_new_objects_but_not_past_late_ones() {
    let (archive, mut topic) = (Archive::new(), Topic::default());
    archive.object("a", &[0, 1]);
    archive.object("a", &[3]);
    archive.restore("", &mut topic).unwrap();
    archive.remove("a/t+0+0.json");
    archive.put("a/t+0+4.bin", "4\n");
    archive.restore("", &mut topic).unwrap();
    archive.object("b", &[2]);
    let late = archive.restore("", &mut topic).unwrap_err();
    assert!(late.contains("have changed"), "{late}");
    archive.remove("b/t+0+2.json");
    archive.put("a/t+0+4.bin", "x\ny\n");
    assert_eq!(archive.restore("", &mut topic), Err(late));
    assert_eq!(topic.values, ["0", "1", "3", "4"]);
}

#[test]
fn a_range_of_times_needs_timestamps() {
    let archive = Archive::new();
    let line = |day| format!("{{\"value\":{day},\"timestamp\":\"2026-03-0{day}T00:00:00Z\"}}\n");
    archive.put("t-0-0", [3, 1, 4, 2].map(line).concat());
    let range = "--since 2026-03-02T00:00Z --until 2026-03-04T00:00Z";
    archive.gives(range, "3 2");
    Archive::audited().stops(range, "need timestamps", "");
}

#[test]
fn a_record_that_the_topic_would_not_keep_is_refused() {
    let row = Row {
        timestamp: Some(1000),
        value: Some(vec![0; 100].into()),
        ..Row::default()
    };
    let check = |key: &str, value: &str| {
        let configs = [("cleanup.policy", "delete"), (key, value)];
        let configs =
            BTreeMap::from(configs.map(|(key, value)| (key.to_owned(), value.to_owned())));
        Limits::of(&configs, 5000).check(&row, 500)
    };
    for (key, bad, good) in [
        ("retention.ms", "3999", "-1"),
        ("retention.bytes", "499", "500"),
        (
            "message.timestamp.before.max.ms",
            "3999",
            "9223372036854775807",
        ),
        ("message.timestamp.type", "LogAppendTime", "CreateTime"),
        ("max.message.bytes", "100", "200"),
        ("cleanup.policy", "compact,delete", "delete"),
    ] {
        assert!(check(key, bad).unwrap_err().contains(key), "{key}");
        assert_eq!(check(key, good), Ok(()));
    }
}

proptest! {
    #![proptest_config(seeded(96))]

    /// Each offset is in one of several directories, or has no record.
    #[test]
    fn interleaved_objects_are_restored_once_across_interruptions(
        places in prop_oneof![Just(2u8), Just(3), Just(40)].prop_flat_map(|count| {
            prop::collection::vec(prop::option::weighted(0.9, 0..count), 1..60)
        }),
        segment_size in 1usize..50,
        has_offsets: bool,
        first in 0i64..10,
        step in 5usize..30,
    ) {
        let (mut archive, mut wanted) = (Archive::new(), Vec::new());
        for segment in Vec::from_iter((0i64..).zip(&places)).chunks(segment_size) {
            let mut objects = BTreeMap::<u8, Vec<i64>>::new();
            for (offset, place) in segment.iter().filter_map(|(offset, place)| Some((*offset, (**place)?))) {
                objects.entry(place).or_default().push(offset);
                wanted.extend((offset >= first).then_some(offset));
            }
            if has_offsets {
                for (place, offsets) in objects {
                    let lines = offsets.iter().map(|n| format!("{{\"value\":{n},\"offset\":{n}}}\n"));
                    archive.put(&format!("{place}/t-0-{}", offsets[0]), String::from_iter(lines));
                }
            } else {
                let entries = objects.iter().map(|(place, offsets)| archive.object(&place.to_string(), offsets));
                let entries = entries.collect();
                archive.manifest((segment[0].0, segment[segment.len() - 1].0), entries);
            }
        }
        prop_assume!(!wanted.is_empty());
        let flags = format!("--first-offset {first}");
        let mut topic = Topic { capacity: Some(step), ..Topic::default() };
        while let Err(error) = archive.restore(&flags, &mut topic) {
            prop_assert!(error.contains("interrupted"), "{}", error);
            topic.capacity = Some(topic.values.len() + step);
        }
        let mut restored: Vec<i64> = topic.values.iter().map(|value| value.parse().unwrap()).collect();
        restored.retain(|offset| has_offsets || *offset >= first);
        // A compacted topic accepts only a certain order. Otherwise each directory has its own.
        let mut compacted = Topic { is_compacted: true, ..Topic::default() };
        if let Err(error) = archive.restore(&flags, &mut compacted) {
            prop_assert!(!has_offsets && error.contains("--allow reordering"), "{}", error);
            restored.sort_by_key(|offset| places[*offset as usize]);
            wanted.sort_by_key(|offset| places[*offset as usize]);
        }
        prop_assert_eq!(restored, wanted);
    }

    #[test]
    fn no_template_or_name_causes_a_panic(
        template in r"(\{\{(topic|partition|start_offset)\}\}|[{}(\\/é-]){0,8}",
        name in "[t0-9+./é-]{0,30}",
    ) {
        for names in [Names::new("t", Some(&template)), Names::new("t", None)].iter().flatten() {
            prop_assert!(names.position(&name).is_none_or(|(partition, offset)| partition >= 0 && offset >= 0));
        }
    }
}
