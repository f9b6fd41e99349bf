use ottla_proto::metadata::{OTTLA_VERSION, snapshot};
use ottla_proto::peer::DataSize;
use proptest::prelude::*;

use super::*;
use crate::balance;
use crate::balance::tests::{drain, settle};
use crate::brokers::{self, Heartbeat};
use crate::tests::{ClusterImage, registration};

const MIB: u64 = 1 << 20;
const SESSION: Duration = Duration::from_secs(9);
/// Of every partition, in MiB like all sizes here.
const SIZE: u64 = 100;

/// A controller and the brokers that report to it.
struct World {
    cluster: ClusterImage,
    space: Space,
    now: Instant,
    /// A broker without an entry does not report.
    rooms: BTreeMap<NodeId, u64>,
    /// How much each reserved move has copied.
    copied: u64,
    traffic: u64,
    held: BTreeMap<NodeId, Reservations>,
    gone: BTreeSet<NodeId>,
}

impl World {
    /// With a topic `t` on these replicas.
    fn new(rooms: &[u64], partitions: &[&[NodeId]]) -> World {
        let mut cluster = ClusterImage::with_brokers(rooms.len() as i32);
        cluster.create_on("t", partitions);
        settle(&mut cluster);
        World {
            cluster,
            space: Space::default(),
            now: Instant::now(),
            rooms: (1..).zip(rooms.iter().copied()).collect(),
            copied: 0,
            traffic: 0,
            held: BTreeMap::new(),
            gone: BTreeSet::new(),
        }
    }

    fn usage(&self, id: NodeId) -> DiskUsage {
        let image = self.cluster.image();
        let size = |mib: u64| DataSize {
            bytes: mib * MIB,
            bytes_per_s: self.traffic * MIB,
            appended_bytes: 0,
        };
        let copied = |wanted| size(self.copied * u64::from(self.space.reserved.contains(&wanted)));
        let groups = image.groups().filter(|group| group.has_replica(id));
        let groups = groups.map(|group| match group.home().contains(&id) {
            true => (group.id.0, size(SIZE * u64::from(group.partitions))),
            false => (group.id.0, copied(Reservation::Replica(group.id, id))),
        });
        let partitions = image.moves().flat_map(|(from, to)| {
            [
                (from.0, size(SIZE)),
                (to.id.0, copied(Reservation::Copy(to.id))),
            ]
        });
        DiskUsage {
            room_bytes: Some(self.rooms[&id] * MIB),
            copy_bytes_per_s: 10 * MIB,
            groups: groups.collect(),
            partitions: partitions.collect(),
            held: self.held.get(&id).cloned(),
            ..DiskUsage::default()
        }
    }

    /// A second in which the brokers report and the controller plans. Returns the replicas that it moves.
    fn step(&mut self) -> Vec<(NodeId, NodeId)> {
        let image = self.cluster.image();
        self.now += Duration::from_secs(1);
        for &id in self.rooms.keys().filter(|id| !self.gone.contains(id)) {
            let usage = self.usage(id);
            self.held
                .insert(id, self.space.report(&image, id, usage, SESSION, self.now));
        }
        let ledger = self.space.update(&image, SESSION, self.now);
        let mut plan = balance::plan(
            &image,
            &self.gone,
            &BTreeSet::new(),
            ledger,
            &Default::default(),
            true,
        );
        for reverted in &plan.reverted {
            self.space.note_reverted(reverted, self.now);
        }
        self.space.explain(&plan.space, &mut plan.blocked);
        let moves = self.cluster.apply(plan.decision);
        moves.iter().map(|m| (m.from, m.to)).collect()
    }

    /// How many reservations each broker holds once all have been answered.
    fn reservations(&mut self) -> Vec<usize> {
        assert_eq!([self.step(), self.step()].concat(), []);
        self.held
            .values()
            .map(|held| Reservation::all_of(held).count())
            .collect()
    }

    fn lose(&mut self, id: NodeId) {
        self.cluster.fence(id);
        self.gone.insert(id);
    }

    fn bring_back(&mut self, broker_id: NodeId, has_its_disk: bool) {
        let mut request = registration(broker_id, None, 2);
        let image = self.cluster.image();
        request.log_dirs = match has_its_disk {
            true => image.broker(broker_id).unwrap().log_dirs.clone(),
            false => vec![uuid::Uuid::from_u128(
                0x1234_5678_9abc_def0_0fed_cba9_1357_2468,
            )],
        };
        let broker_epoch = self
            .cluster
            .apply(brokers::register(&image, false, &request))
            .unwrap();
        let beat = Heartbeat {
            broker_id,
            broker_epoch,
            ..Heartbeat::default()
        };
        let decision = brokers::heartbeat(&self.cluster.image(), &beat);
        self.cluster.apply(decision).unwrap();
        self.gone.remove(&broker_id);
    }

    /// Half of each reserved move is copied, and something else has taken the broker's space.
    fn fill(&mut self, id: NodeId) {
        self.copied = SIZE / 2;
        self.rooms.insert(id, SIZE / 4);
    }
}

#[test]
fn replacements_and_drains_start_only_what_fits_and_say_why() {
    for is_lost in [true, false] {
        let mut world = World::new(&[0, 0, 0, 205], &[&[1, 2, 3], &[2, 1, 3]]);
        match is_lost {
            true => world.lose(3),
            false => drain(&mut world.cluster, 3),
        }
        assert_eq!(world.step(), [(3, 4)]);
        assert_eq!(world.reservations()[0], 1);
        assert_eq!(
            world.space.problems,
            [
                "1 move waits for disk space on broker 4: the next needs 100 MiB, and 84 MiB are available for moves"
            ]
        );
        world.rooms.insert(4, 230);
        assert_eq!(world.step(), [(3, 4)]);
        assert!(world.space.problems.is_empty());
    }
}

#[test]
fn a_move_leaves_room_for_what_is_produced_meanwhile() {
    for (traffic, to) in [(0, 2), (5, 3)] {
        let mut world = World::new(&[0, 150, 200], &[&[1]]);
        world.traffic = traffic;
        drain(&mut world.cluster, 1);
        assert_eq!(world.step(), [(1, to)]);
    }
}

#[test]
fn balancing_passes_over_a_small_disk() {
    let mut world = World::new(&[0, 0, 0], &[&[1]]);
    world.cluster.create("wide", 6, 3);
    settle(&mut world.cluster);
    for (id, room, destinations) in [(4, 50, &[][..]), (5, 500, &[5])] {
        world.cluster.add_broker(id, None);
        world.rooms.insert(id, room);
        assert_eq!(
            Vec::from_iter(world.step().iter().map(|m| m.1)),
            destinations
        );
        assert!(id == 5 || world.space.problems[0].contains("on broker 4"));
    }
}

#[test]
fn a_new_controller_does_not_give_reserved_space_away() {
    // Whole groups move in the first case, and single partitions in the second.
    for partitions in [&[&[1][..], &[2]][..], &[&[1], &[2], &[1], &[2]]] {
        let mut world = World::new(&[0, 0, 150], partitions);
        world.cluster.reassign("t", [vec![1], vec![3]]);
        assert_eq!(world.reservations()[2], 1);
        let first = world.space.reserved.clone();
        world.cluster.reassign("t", [vec![3], vec![3]]);
        world.space.activate(2);
        let late = [2, 3].map(|id| (id, world.rooms.remove(&id).unwrap()));
        assert_eq!(world.reservations()[0], 0);
        for (id, room) in late.into_iter().rev() {
            world.rooms.insert(id, room);
            world.reservations();
            assert_eq!(world.space.reserved, first);
        }
        assert!(world.space.problems[0].starts_with("1 move waits"));
        world.rooms.insert(3, 300);
        assert_eq!(world.reservations()[2], 2);
    }
}

#[test]
fn a_filling_replacement_is_reverted_to_the_dead_broker_and_backs_off() {
    let mut world = World::new(&[0, 0, 0, 150], &[&[1, 2, 3]]);
    world.lose(3);
    assert_eq!(world.step(), [(3, 4)]);
    for pause in [60, 120, 240] {
        world.reservations();
        world.fill(4);
        assert_eq!(world.step(), [(4, 3)]);
        settle(&mut world.cluster);
        world.rooms.insert(4, 150);
        assert_eq!((1..1000).find(|_| !world.step().is_empty()), Some(pause));
    }
}

#[test]
fn what_is_copied_is_not_counted_twice() {
    let mut world = World::new(&[0, 120], &[&[1]]);
    world.cluster.reassign("t", [vec![2]]);
    for copied in [0, 50, 99] {
        world.copied = copied;
        world.rooms.insert(2, 120 - copied);
        assert_eq!(world.reservations(), [1, 1]);
    }
}

#[test]
fn a_filling_reassignment_is_cancelled_and_a_filling_copy_starts_over() {
    for (partitions, copies, problem) in [
        (&[&[1][..]][..], 0, "was cancelled"),
        (&[&[1], &[1]], 1, "waits"),
    ] {
        let mut world = World::new(&[0, 150], partitions);
        world.cluster.reassign("t", [vec![2]]);
        assert_eq!(world.reservations()[1], 1);
        let next_id = world.cluster.image().next_partition_id();
        world.fill(2);
        assert_eq!(world.reservations(), [0, 0]);
        assert_eq!(world.cluster.replicas("t")[0], [1]);
        let ids = Vec::from_iter(world.cluster.image().moves().map(|(_, to)| to.id));
        assert_eq!(ids, vec![next_id; copies]);
        assert!(world.space.problems[0].contains(problem));
    }
}

#[test]
fn brokers_of_an_older_release_delay_moves_by_one_session() {
    let mut world = World::new(&[0, 0], &[&[1]]);
    world.rooms.clear();
    drain(&mut world.cluster, 1);
    assert_eq!(
        (0..100).find(|_| !world.step().is_empty()),
        Some(SESSION.as_secs())
    );
}

#[test]
fn a_returning_broker_cancels_only_its_automatic_replacement() {
    for (case, last) in [
        ("returns", 3),
        ("new disk", 4),
        ("drained", 4),
        ("manual", 4),
        ("complete", 4),
    ] {
        let mut world = World::new(&[500; 4], &[&[1, 2, 3]]);
        world
            .cluster
            .replay(vec![crate::features::record(OTTLA_VERSION, 2)]);
        world.lose(3);
        if case == "manual" {
            world.cluster.reassign("t", [vec![1, 2, 4]]);
        }
        world.step();
        match case {
            "drained" => drain(&mut world.cluster, 3),
            "complete" => settle(&mut world.cluster),
            _ => {}
        }
        // The next controller starts from a snapshot.
        world.cluster.replace_with(snapshot(&world.cluster.image()));
        world.space.activate(2);
        world.bring_back(3, case != "new disk");
        world.step();
        assert_eq!(world.cluster.replicas("t"), [[1, 2, last]], "{case}");
    }
}

/// After each event, the reservations of the moves that can copy fit into the free space.
fn check_reservations(rooms: &[u64], events: &[(i32, NodeId)]) {
    let mut world = World::new(rooms, &[&[1], &[1], &[2]]);
    world.cluster.create("wide", 12, 3);
    settle(&mut world.cluster);
    for (term, &(event, id)) in (1..).zip(events) {
        match event {
            0 => drain(&mut world.cluster, id),
            1 if !world.gone.contains(&id) => world.lose(id),
            1 => world.bring_back(id, true),
            2 => drop(
                world
                    .cluster
                    .reassign("t", [vec![id], vec![id % 4 + 1], vec![id]]),
            ),
            _ => world.space.activate(term),
        }
        world.step();
        let image = world.cluster.image();
        world.step();
        let mut left = rooms.to_vec();
        for reservation in &world.space.reserved {
            let (source, id, partitions) = match *reservation {
                Reservation::Replica(group, id) => {
                    (group, id, image.group(group).unwrap().partitions)
                }
                Reservation::Copy(id) => {
                    let (topic, index) = image
                        .partition_by_id(image.copied_from(id).unwrap())
                        .unwrap();
                    let target = image.group(image.copy(id).unwrap().group).unwrap();
                    (topic.partitions[index as usize].group, target.members[0], 1)
                }
            };
            // Nothing is copied without a leader, and the controller may then not know the size.
            let leader = image.group(source).unwrap().leader;
            if leader.is_none_or(|leader| world.gone.contains(&leader)) {
                continue;
            }
            let (left, size) = (&mut left[id as usize - 1], SIZE * u64::from(partitions));
            assert!(size <= *left, "{reservation:?}");
            *left -= size;
        }
    }
}

#[test]
fn a_copy_is_counted_again_when_its_source_returns_after_a_controller_change() {
    check_reservations(&[0, 0, 0, 289, 0, 0], &[(2, 3), (1, 1), (3, 1), (1, 1)]);
}

proptest! {
    #[test]
    fn reservations_never_exceed_the_free_space(
        rooms in prop::collection::vec(0..900u64, 4..8),
        events in prop::collection::vec((0..4, 1..5i32), 1..12),
    ) {
        check_reservations(&rooms, &events);
    }
}
