use std::hint::black_box;
use std::panic::catch_unwind;
use std::time::Duration;

use crate::gate::Gate;
use crate::meter::Meter;
use crate::sizes::Roles;
use crate::{Counting, Pool, check, expect, propagate};

#[global_allocator]
static ALLOCATOR: Counting<std::alloc::System> = Counting(std::alloc::System);

const MIB: usize = 1 << 20;

fn limited(pool: Pool, limit: usize) -> &'static Pool {
    pool.set_limit(limit);
    Box::leak(Box::new(pool))
}

fn meter(pool: &'static Pool) -> Meter {
    Meter::new(pool.lease(), None, usize::MAX, Duration::MAX)
}

#[test]
fn shares_count_against_their_parent_and_tasks_have_priority() {
    let all = limited(Pool::new("all", None), 10);
    let requests = limited(Pool::new("requests", Some(all)), 8);
    let tasks = limited(Pool::new("tasks", Some(all)).with_priority(), 6);
    assert!(!requests.reserve(9).unwrap_err().is_transient());
    let held = (requests.reserve(7).unwrap(), tasks.reserve(6).unwrap());
    assert!(requests.reserve(1).unwrap_err().is_transient());
    assert!(tasks.reserve(1).unwrap_err().is_transient());
    drop(held);
    assert_eq!([all, requests, tasks].map(Pool::used), [0; 3]);
}

#[test]
fn a_computation_ends_at_what_others_leave() {
    let pool = limited(Pool::new("test", None), 16 * MIB);
    for (others, expected) in [(0, 20), (10, 10)] {
        let _others = pool.reserve(others * MIB).unwrap();
        let mut blocks = Vec::with_capacity(100);
        let outcome = meter(pool).run(|| {
            for _ in 0..100 {
                expect(MIB);
                blocks.push(black_box(vec![0_u8; MIB]));
            }
        });
        assert_eq!(outcome.unwrap_err().is_transient(), others > 0);
        assert_eq!((blocks.len(), pool.used()), (expected, others * MIB));
    }
    expect(usize::MAX);
}

#[test]
fn an_endless_computation_ends() {
    let lease = limited(Pool::new("test", None), 0).lease();
    let meter = Meter::new(lease, None, usize::MAX, Duration::from_millis(5));
    let outcome = meter.run(|| (0..u64::MAX).for_each(|_| check()));
    assert!(outcome.unwrap_err().to_string().contains("CPU time"));
}

#[test]
fn kept_memory_stays_leased() {
    let [work, kept] = [0, 3 * MIB].map(|limit| limited(Pool::new("test", None), limit));
    let lease = kept.lease();
    let keep = || meter(work).run(|| lease.keep(|| black_box(vec![0_u8; 2 * MIB])));
    let block = keep().unwrap();
    assert!(keep().is_err());
    assert_eq!(kept.used(), 2 * MIB);
    meter(work).run(|| lease.keep(|| drop(block))).unwrap();
    assert_eq!(kept.used(), 0);
}

#[test]
fn refusals_and_panics_are_told_apart() {
    let pool = limited(Pool::new("test", None), 0);
    assert!(
        meter(pool)
            .run(|| catch_unwind(|| expect(usize::MAX)).map_err(propagate))
            .is_err()
    );
    assert!(catch_unwind(|| meter(pool).run(|| panic!("a bug"))).is_err());
}

#[test]
fn a_slot_passes_to_a_waiting_thread_and_a_full_queue_refuses() {
    static GATE: Gate = Gate::new(1);
    let slot = GATE.enter(Duration::ZERO).unwrap();
    assert!(GATE.enter(Duration::from_millis(1)).is_err());
    let (send, entered) = std::sync::mpsc::channel();
    for send in [send.clone(), send] {
        std::thread::spawn(move || send.send(GATE.enter(Duration::from_secs(600)).is_ok()));
    }
    assert_eq!(entered.recv(), Ok(false));
    drop(slot);
    assert_eq!(entered.recv(), Ok(true));
}

#[test]
fn limits_follow_the_budget_and_the_available_memory() {
    let mut roles = Roles {
        broker: Some(1024 * MIB),
        ..Roles::default()
    };
    assert_eq!(roles.limits(1280 * MIB), (256 * MIB, 256 * MIB));
    assert_eq!(roles.limits(5120 * MIB), (256 * MIB, 3072 * MIB));
    (roles.broker, roles.sinks) = (None, 256 * MIB);
    assert_eq!(roles.limits(1024 * MIB), (256 * MIB, 576 * MIB));
    roles.configured = Some(100 * MIB);
    assert_eq!(roles.limits(1024 * MIB), (100 * MIB, 100 * MIB));
}
