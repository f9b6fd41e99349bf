//! Bounds, plans and their metadata. The worker crate runs whole histories against the sink.

use proptest::prelude::*;

use super::*;
use crate::audit::Link;
use crate::rotate::plan::{MAX_METADATA_BYTES, OutputKey, PlannedObject};
use crate::rotate::{Chain, Plan, RotationPolicy};
use crate::time::Zone;

const MINUTE_MS: i64 = 60_000;

/// Objects hold their offsets.
type Offsets = Segments<Vec<i64>>;

fn bounds(change: impl FnOnce(&mut RotationPolicy)) -> Bounds {
    let mut policy = RotationPolicy {
        records_max: None,
        bytes_max: None,
        record_interval_ms: None,
        schedule_interval_ms: None,
        idle_ms: None,
        zone: Zone::UTC,
        chained: false,
    };
    change(&mut policy);
    Bounds {
        policy,
        count_per_object: false,
        wait_max_ms: None,
    }
}

fn every(records: u64) -> Bounds {
    bounds(|p| p.records_max = Some(records))
}

fn origin() -> Origin {
    Origin::of(Some("cluster"), Some("topic"))
}

fn restore_at(bounds: Bounds, origin: Origin, committed: &Commit) -> Result<Offsets, SegmentError> {
    Segments::restore(Start {
        bounds,
        bucket: "bucket",
        origin,
        committed,
        seed: 7,
    })
}

fn restore(bounds: Bounds, committed: &Commit) -> Offsets {
    restore_at(bounds, origin(), committed).unwrap()
}

fn fresh(bounds: Bounds) -> Offsets {
    restore(bounds, &Plan::default().encode(0))
}

/// An output is one letter, and upper case is another schema of it.
fn add(s: &mut Offsets, letter: char, offset: i64, now_ms: i64) -> Result<(), SegmentError> {
    s.advance(offset, Passed::NoRecord)?;
    let output = letter.to_ascii_lowercase().to_string();
    let record = Incoming {
        output: &output,
        schema: u64::from(letter.is_uppercase()),
        offset,
        time_ms: Some(offset),
        bytes: 10,
    };
    let start = |first| Ok::<_, SegmentError>((vec![format!("{output}+{first}")], Vec::new()));
    if let Some(offsets) = s.append(record, now_ms, start)? {
        offsets.push(offset);
    }
    s.settle()
}

/// From offset 0. `-` is a filtered record, and a space an offset without a record.
fn read(s: &mut Offsets, log: &str) -> Result<(), SegmentError> {
    for (offset, letter) in (0..).zip(log.chars()) {
        match letter {
            '-' => s.advance(offset + 1, Passed::Filtered)?,
            ' ' => s.advance(offset + 1, Passed::NoRecord)?,
            _ => add(s, letter, offset, 0)?,
        }
    }
    Ok(())
}

fn closed(s: &Offsets) -> String {
    let segment = |closed: &Closed<Vec<i64>>| {
        let object = |o: &Object<Vec<i64>>| format!("{}{:?}", o.names[0], o.contents);
        let objects: Vec<_> = closed.objects.iter().map(object).collect();
        objects.join(" ")
    };
    let segments: Vec<_> = s.closed().iter().map(segment).collect();
    segments.join(" | ")
}

fn commit(s: &mut Offsets) -> Commit {
    s.plan();
    let (commit, version) = s.commit();
    s.durable(version);
    commit
}

fn planned(bounds: Bounds, log: &str) -> Commit {
    let mut s = fresh(bounds);
    read(&mut s, log).unwrap();
    commit(&mut s)
}

#[test]
fn flush_size_counts_the_partition_and_closes_all_objects() {
    let mut s = fresh(every(3));
    read(&mut s, "ab-abbba").unwrap();
    assert_eq!(closed(&s), "a+0[0, 3] b+1[1] | b+4[4, 5, 6]");
}

#[test]
fn file_max_records_and_bytes_count_each_object() {
    let per_object = Bounds {
        count_per_object: true,
        ..every(2)
    };
    for bounds in [per_object, bounds(|p| p.bytes_max = Some(20))] {
        let mut s = fresh(bounds);
        read(&mut s, "abcbab").unwrap();
        assert_eq!(closed(&s), "a+0[0] b+1[1, 3] c+2[2]");
    }
}

#[test]
fn each_schema_has_an_object_and_no_record_passes_a_tombstone() {
    for (tombstone, objects) in [
        ('A', "a+0[0, 2] a+1[1, 3, 5] a+4[4]"),
        ('a', "a+0[0, 2] a+1[1] a+3[3, 4] a+5[5]"),
    ] {
        let mut s = fresh(every(6));
        read(&mut s, "aAa").unwrap();
        s.see_tombstone("a", u64::from(tombstone == 'A'));
        for (offset, letter) in (3..).zip([tombstone, 'a', 'A']) {
            add(&mut s, letter, offset, 0).unwrap();
        }
        assert_eq!(closed(&s), objects);
    }
}

#[test]
fn record_time_closes_before_the_record_and_late_records_do_not() {
    let mut s = fresh(bounds(|p| p.record_interval_ms = Some(100)));
    for (offset, time) in (0..).zip([1000, 1099, 1100, 5, 900, 1199, 1200]) {
        s.see_time(time);
        add(&mut s, 'a', offset, 0).unwrap();
    }
    assert_eq!(closed(&s), "a+0[0, 1] | a+2[2, 3, 4, 5]");
}

#[test]
fn no_record_waits_without_bound() {
    let hours = |n: i64| Some(n * 60 * MINUTE_MS);
    let waiting = |wait_max_ms, bounds| Bounds {
        wait_max_ms,
        ..bounds
    };
    for (bounds, minutes) in [
        (every(1000), 15),
        (bounds(|p| p.record_interval_ms = hours(1)), 120),
        (bounds(|p| p.idle_ms = Some(2 * MINUTE_MS)), 15),
        (bounds(|p| p.schedule_interval_ms = hours(6)), 360),
        (waiting(hours(3), every(1000)), 180),
        (
            waiting(hours(1), bounds(|p| p.schedule_interval_ms = hours(6))),
            60,
        ),
    ] {
        let mut s = fresh(bounds);
        for minute in 0..minutes {
            add(&mut s, 'a', minute, minute * MINUTE_MS).unwrap();
            s.tick((minute + 1) * MINUTE_MS - 1);
        }
        assert_eq!(s.closed().len(), 0, "{minutes}");
        s.tick(minutes * MINUTE_MS);
        assert_eq!(s.closed().len(), 1, "{minutes}");
    }
}

#[test]
fn an_idle_object_closes_while_others_are_busy() {
    let mut s = fresh(bounds(|p| p.idle_ms = Some(100)));
    for (offset, (letter, now)) in (0..).zip([('a', 0), ('b', 10), ('a', 90)]) {
        add(&mut s, letter, offset, now).unwrap();
    }
    s.tick(100);
    assert_eq!((closed(&s).as_str(), s.deadline_ms()), ("", Some(110)));
    s.tick(110);
    assert_eq!(closed(&s), "a+0[0, 2] b+1[1]");
}

#[test]
fn uploads_wait_for_a_durable_plan_of_limited_size() {
    let mut s = fresh(every(1));
    read(&mut s, &("a".repeat(PLANNED_MAX + 1) + "--")).unwrap();
    s.plan();
    assert!(s.uploadable(0).is_none());
    assert_eq!(commit(&mut s).offset, 0);
    assert!(s.uploadable(PLANNED_MAX - 1).is_some() && s.uploadable(PLANNED_MAX).is_none());
    (0..PLANNED_MAX).for_each(|_| s.uploaded(None));
    assert_eq!(commit(&mut s).offset, PLANNED_MAX as i64);
    s.uploaded(None);
    let idle = commit(&mut s);
    assert_eq!(idle.offset, PLANNED_MAX as i64 + 3);
    // As the first release reads it.
    assert_eq!(
        Plan::decode(idle.offset, &idle.metadata),
        Ok(Plan::default())
    );
}

#[test]
fn a_plan_is_rebuilt_whatever_the_bounds_are_now() {
    let plan = planned(every(2), "ab-aab");
    let mut s = restore(every(1), &plan);
    read(&mut s, "ab-aa").unwrap();
    assert_eq!(closed(&s), "a+0[0] b+1[1] | a+3[3, 4]");
    assert!(s.uploadable(1).is_some());
    assert!(!s.withdraw(|_| true), "a paused task may still upload it");
    assert_eq!(commit(&mut s), plan);
}

#[test]
fn another_layout_fails_and_leaves_the_plan_committed() {
    let plan = planned(every(4), "ab-ab");
    let (first, last) = (0, 4);
    let (changed, lost) = (
        SegmentError::Changed { first, last },
        SegmentError::Lost { first, last },
    );
    assert!(
        changed
            .to_string()
            .contains("a schema that the registry has lost")
    );
    for (log, error) in [
        ("ac-ac", &changed),
        ("ab-ba", &changed),
        ("abaab", &changed),
        ("ab--b", &changed),
        ("ab-Ab", &changed),
        ("-----", &changed),
        (" b-ab", &lost),
        ("ab- b", &lost),
    ] {
        let mut s = restore(every(4), &plan);
        assert_eq!(read(&mut s, log).as_ref(), Err(error), "{log}");
        assert!(s.uploadable(0).is_none());
        assert_eq!(commit(&mut s), plan);
    }
}

#[test]
fn a_plan_whose_records_have_all_expired_is_dropped() {
    let mut s = restore(every(2), &planned(every(2), "ab"));
    add(&mut s, 'a', 9, 0).unwrap();
    s.uploaded(None);
    s.close();
    assert_eq!((closed(&s).as_str(), commit(&mut s).offset), ("a+9[9]", 2));
}

#[test]
fn only_the_unsent_end_of_a_plan_is_withdrawn() {
    let mut s = fresh(every(1));
    read(&mut s, "abc").unwrap();
    commit(&mut s);
    while s.withdraw(|index| index != 1) {}
    assert!(s.uploadable(1).is_some() && s.uploadable(2).is_none());
    assert_eq!(s.commit().0, planned(every(1), "ab"));
}

#[test]
fn a_recreated_topic_is_detected_at_any_offset_and_a_mirror_is_not() {
    let idle = planned(every(9), "--");
    let at = |cluster, topic| restore_at(every(9), Origin::of(cluster, topic), &idle).err();
    let recreated = Some(SegmentError::Recreated { offset: 2 });
    assert_eq!(at(Some("cluster"), Some("new")), recreated);
    assert_eq!(at(Some("mirror"), Some("new")), None);
    assert_eq!(at(Some("cluster"), None), None);
    let translated = Commit {
        offset: 5,
        ..planned(every(1), "a")
    };
    let moved = restore_at(every(1), origin(), &translated).err();
    assert_eq!(
        moved,
        Some(SegmentError::Moved {
            first: 0,
            offset: 5
        })
    );
}

#[test]
fn a_chain_accounts_for_offsets_in_no_object() {
    let chained = bounds(|p| (p.chained, p.records_max) = (true, Some(3)));
    let mut s = fresh(chained);
    read(&mut s, "- -").unwrap();
    assert_eq!(commit(&mut s).offset, 0);
    s.tick(0);
    let counts = s.closed()[0].counts;
    assert_eq!((counts.filtered, counts.no_record), (2, 1));
    commit(&mut s);
    let (link, archive) = (Link::default(), 1 << 62);
    s.relink(ChainEnd { link, archive });
    assert!(s.uploadable(0).is_none());
    commit(&mut s);
    s.uploaded(Some([1; 32]));
    let idle = commit(&mut s);
    let chain = Plan::decode(idle.offset, &idle.metadata).unwrap().chain;
    assert_eq!((idle.offset, chain.unwrap().link), (3, s.chain().link));
    assert_eq!(Metadata::decode(&idle).unwrap().chain, s.chain());
}

fn first_format_plan() -> Commit {
    let key = |output| OutputKey::of(output, 0);
    let plan = Plan {
        written: vec![(key("w"), 3)],
        planned: vec![PlannedObject {
            output: key("p"),
            first: 2,
            last: 5,
            name: None,
        }],
        ..Plan::default()
    };
    plan.encode(0)
}

#[test]
fn a_plan_of_the_first_format_stays_committed_until_it_is_finished() {
    let plan = first_format_plan();
    let mut s = restore(every(1), &plan);
    read(&mut s, "awpwwpp").unwrap();
    assert_eq!(closed(&s), "a+0[0] p+2[2, 5] w+4[4] | p+6[6]");
    assert_eq!(commit(&mut s), plan);
    assert!(s.uploadable(1).is_none());
    s.uploaded(None);
    assert_eq!(commit(&mut s).offset, 6);
    assert!(s.uploadable(0).is_some());
}

#[test]
fn a_plan_of_the_first_format_survives_filtered_records_but_not_other_outputs() {
    let objects = |log| {
        let mut s = restore(every(1), &first_format_plan());
        read(&mut s, log).map(|()| closed(&s))
    };
    assert_eq!(objects("aw-ww-").unwrap(), "a+0[0] w+4[4]");
    assert_eq!(objects("aw-wwp").unwrap(), "a+0[0] w+4[4] p+2[5]");
    let changed = SegmentError::Changed { first: 0, last: 5 };
    assert_eq!(objects("axpxxp"), Err(changed));
    let chained = bounds(|p| p.chained = true);
    let refused = restore_at(chained, origin(), &first_format_plan()).err();
    assert_eq!(refused, Some(SegmentError::Unchained { first: 0, last: 5 }));
}

#[test]
fn a_chained_cut_of_the_first_format_must_have_its_counts() {
    let counts = Some(Counts {
        written: 3,
        ..Counts::default()
    });
    let link = Link::default();
    let plan = Plan {
        cut: Some(2),
        chain: Some(Chain { link, counts }),
        ..Plan::default()
    };
    let objects = |log| {
        let mut s = restore(bounds(|p| p.chained = true), &plan.encode(0));
        read(&mut s, log).map(|()| closed(&s))
    };
    assert_eq!(objects("aAa").unwrap(), "a+0[0, 2] a+1[1]");
    assert_eq!(
        objects(" Aa"),
        Err(SegmentError::Lost { first: 0, last: 2 })
    );
}

fn metadata() -> impl Strategy<Value = Metadata> {
    let segment = (0..i64::MAX >> 7, any::<[u64; 4]>());
    let segments = proptest::collection::vec(segment, 1..=PLANNED_MAX);
    (any::<u64>(), any::<[u8; 32]>(), segments).prop_map(|(sequence, hash, drawn)| {
        let mut next = 77;
        let segment = |(length, [records, clock, upload, layout]): (i64, [u64; 4])| {
            let first = next;
            next += length + 1;
            PlannedSegment {
                first,
                last: first + length,
                records,
                clock_ms: clock as i64,
                upload,
                layout,
            }
        };
        let previous = (sequence > 0).then_some(hash);
        Metadata {
            origin: origin(),
            chain: ChainEnd {
                link: Link { sequence, previous },
                archive: !sequence,
            },
            segments: drawn.into_iter().map(segment).collect(),
            first_format: None,
        }
    })
}

proptest! {
    #[test]
    fn metadata_fits_and_round_trips(metadata in metadata()) {
        let commit = metadata.encode(77);
        prop_assert!(commit.metadata.len() <= MAX_METADATA_BYTES);
        prop_assert_eq!(Metadata::decode(&commit), Ok(metadata));
    }

    #[test]
    fn a_plan_fits_beside_its_keys(metadata in metadata(), length in 0..=KEYS_BYTES_MAX) {
        let (mut metadata, keys) = (metadata, "k".repeat(length));
        metadata.segments.truncate(super::metadata::planned_max(Some(&keys)));
        prop_assume!(!metadata.segments.is_empty());
        let mut commit = metadata.encode(77);
        commit.metadata = super::metadata::with_keys(&keys, &commit.metadata);
        prop_assert!(commit.metadata.len() <= MAX_METADATA_BYTES);
        prop_assert_eq!(Metadata::decode(&commit), Ok(metadata));
        // A task that is rebuilding the plan leaves its keys alone.
        let mut s = restore(every(1), &commit);
        s.plan_with(Some("other"));
        let again = s.commit().0;
        prop_assert_eq!(split_keys(&again.metadata).0, Some(keys.as_str()));
    }

    #[test]
    fn damaged_metadata_is_an_error_or_a_plan_that_can_be_read(
        metadata in metadata(), at in any::<prop::sample::Index>(), text in "[A-Za-z0-9_=,é-]{0,6}", cut in any::<bool>(),
    ) {
        let mut commit = metadata.encode(77);
        let at = at.index(commit.metadata.len());
        let end = if cut { commit.metadata.len() } else { commit.metadata.len().min(at + text.len()) };
        commit.metadata.replace_range(at..end, &text);
        if let Ok(mut s) = restore_at(every(1), origin(), &commit) {
            let _ = add(&mut s, 'a', 1 << 60, 0);
            prop_assert!(s.commit().0.offset >= 77);
        }
    }
}
