//! Compaction of transactional batches and markers.

use std::collections::{HashMap, HashSet};

use ottla_raft::{aborted_rows, tombstones_end};

use super::*;

fn records(world: &mut World, producer_id: i64, key: u8, value: Option<&[u8]>) {
    let mut builder = BatchBuilder::new();
    builder.producer(producer_id, 0, 0).transactional();
    world.append(
        builder
            .append(Some(&[key]), value, world.now_ms - 50)
            .build(),
    );
}

fn end(world: &mut World, producer_id: i64, committed: bool) {
    world.append(end_txn_marker(
        producer_id,
        0,
        0,
        committed,
        world.now_ms - 50,
    ));
}

/// The offsets that are left after compaction, `ms` later.
fn after(world: &mut World, ms: i64) -> Vec<i64> {
    world.now_ms += ms;
    world.compact_while_due(1000);
    world.read().iter().map(|record| record.offset).collect()
}

fn rows(world: &World, from: i64) -> Vec<ottla_raft::AbortedTransaction> {
    aborted_rows::overlapping(world.disk.store(), PARTITION, from..i64::MAX, i64::MAX).unwrap()
}

#[test]
fn aborted_records_go_first_and_their_marker_after_the_retention_time() {
    for disk in [Disk::memory(), Disk::rocks()] {
        let mut world = World::new(disk, EAGER);
        world.produce(&[old(1, Some(1))], Codec::None);
        records(&mut world, 7, 1, Some(b"aborted"));
        records(&mut world, 7, 1, None);
        end(&mut world, 7, false);
        world.produce(&[old(2, Some(1))], Codec::None);
        assert_eq!(after(&mut world, 0), [0, 3, 4]);
        assert_eq!(
            (after(&mut world, 99), rows(&world, 0).len()),
            (vec![0, 3, 4], 1)
        );
        // No new record is needed for that.
        assert_eq!(
            (after(&mut world, 20), rows(&world, 0).len()),
            (vec![0, 4], 0)
        );
        let gone = tombstones_end(world.disk.store(), world::GROUP, PARTITION);
        assert_eq!(gone.unwrap(), 4);
    }
}

#[test]
fn a_commit_marker_waits_from_the_time_its_last_record_goes() {
    let mut world = World::new(Disk::memory(), EAGER);
    world.produce(&[old(1, Some(1))], Codec::None);
    records(&mut world, 7, 1, Some(b"committed"));
    end(&mut world, 7, true);
    world.produce(&[old(2, Some(1))], Codec::None);
    assert_eq!(after(&mut world, 0), [1, 2, 3]);
    world.produce(&[old(1, Some(1))], Codec::None);
    world.produce(&[old(3, Some(1))], Codec::None);
    assert_eq!(after(&mut world, 10_000), [2, 3, 4, 5]);
    assert_eq!(after(&mut world, 99), [2, 3, 4, 5]);
    assert_eq!(after(&mut world, 20), [3, 4, 5]);
}

#[test]
fn a_shorter_retention_time_applies_to_waiting_markers() {
    let mut world = World::new(Disk::memory(), EAGER);
    end(&mut world, 7, true);
    world.produce(&[old(1, Some(1))], Codec::None);
    assert_eq!(after(&mut world, 0), [0, 1]);
    world.settings.delete_retention_ms = 0;
    assert_eq!(after(&mut world, 10), [1]);
}

#[test]
fn compaction_stops_at_the_last_stable_offset() {
    let mut world = World::new(Disk::memory(), EAGER);
    (0..2).for_each(|_| world.produce(&[old(1, Some(1))], Codec::None));
    records(&mut world, 7, 1, None);
    (0..3).for_each(|_| world.produce(&[old(2, Some(1))], Codec::None));
    assert_eq!(after(&mut world, 0), [0, 1, 2, 3, 4, 5]);
    end(&mut world, 7, true);
    world.produce(&[old(3, Some(1))], Codec::None);
    assert_eq!(after(&mut world, 0), [2, 5, 6, 7]);
    assert_eq!(
        after(&mut world, 200),
        [5, 6, 7],
        "the committed tombstone expires"
    );
    assert_eq!(after(&mut world, 200), [5, 7]);
}

#[test]
fn a_consumer_can_reach_the_last_stable_offset() {
    for disk in [Disk::memory(), Disk::rocks()] {
        let mut world = World::new(disk, EAGER);
        records(&mut world, 7, 1, Some(b"aborted"));
        end(&mut world, 7, false);
        records(&mut world, 7, 1, Some(b"open"));
        for _ in 0..3 {
            assert_eq!(after(&mut world, 200), [1, 2]);
        }
    }
}

/// The table that a read_committed consumer builds, by Kafka's algorithm.
fn consume(world: &World) -> HashMap<Vec<u8>, Vec<u8>> {
    let mut upcoming = rows(world, 0);
    let (mut aborting, mut table) = (HashSet::new(), HashMap::new());
    for batch in world.batches() {
        let header = intact(&batch).unwrap();
        if header.base_offset >= world.last_stable_offset() {
            break;
        }
        let begun = upcoming.extract_if(.., |row| row.first_offset <= header.last_offset());
        aborting.extend(begun.map(|row| row.producer_id));
        let record = Kept::of(&batch).remove(0);
        let key = record.key.unwrap();
        match record.value {
            _ if header.is_control() && key[3] == 0 => drop(aborting.remove(&header.producer_id)),
            _ if header.is_control() || aborting.contains(&header.producer_id) => {}
            Some(value) => drop(table.insert(key, value)),
            None => drop(table.remove(&key)),
        }
    }
    table
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_consumer_gets_the_same_table_as_without_compaction(
        steps in prop::collection::vec((0..10u8, 0..3i64, 0..4u8, 2..8usize), 1..80),
    ) {
        let mut worlds = [(); 2].map(|()| World::new(Disk::memory(), EAGER));
        for (number, (kind, producer_id, key, map_slots)) in steps.into_iter().enumerate() {
            for world in &mut worlds {
                match kind {
                    0..3 => records(world, producer_id, key, Some(&number.to_be_bytes())),
                    3 => records(world, producer_id, key, None),
                    4..7 => end(world, producer_id, kind == 4),
                    7 => world.produce(&[old(key, Some(1))], Codec::None),
                    _ => world.now_ms += 70,
                }
            }
            worlds[0].compact_while_due(map_slots);
            prop_assert_eq!(consume(&worlds[0]), consume(&worlds[1]));
        }
        // In the end only the table is left, with the markers of its records.
        let world = &mut worlds[0];
        (0..3).for_each(|producer_id| end(world, producer_id, false));
        for _ in 0..4 {
            world.produce(&[old(9, Some(1))], Codec::None);
            after(world, 200);
        }
        prop_assert_eq!(rows(world, 0), []);
        prop_assert!(world.read().len() <= 2 * consume(world).len());
    }
}
