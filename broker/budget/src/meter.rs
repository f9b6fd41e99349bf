//! Measures a computation on its thread, and ends it at a limit.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::{Duration, Instant};

use crate::gate::{LONG, SHORT, Slot};
use crate::system::{allocated, cpu_time};
use crate::{Lease, Refusal, Retry, STATE, WORK, sizes};

/// This much needs no lease, so small requests work while the pools are full. The slots limit its sum.
const FREE_BYTES: usize = 4 << 20;
/// A computation beyond either of these is expensive.
const SHORT_BYTES: usize = 8 << 20;
const SHORT_CPU: Duration = Duration::from_millis(100);
const REQUEST_CPU: Duration = Duration::from_secs(30);
const ROUND_CPU: Duration = Duration::from_secs(120);
const SLOT_WAIT: Duration = Duration::from_secs(5);
const RETRY_TIME: Duration = Duration::from_secs(30);
/// Leases grow in these steps. The clock is read whenever checks have announced this many bytes.
pub(crate) const STEP_BYTES: usize = 256 << 10;
/// What a check counts towards that by itself.
const CHECK_BYTES: usize = 256;

thread_local! {
    static METER: RefCell<Option<Meter>> = const { RefCell::new(None) };
    /// The value of `allocated` that the lease covers, and the bytes until the clock is read.
    static CREDIT: Cell<Option<(isize, usize)>> = const { Cell::new(None) };
}

pub(crate) struct Meter {
    bytes_max: usize,
    lease: Lease,
    /// The most that was leased.
    peak: usize,
    slot: Option<Slot>,
    /// Whether the slot is one of [`SHORT`].
    is_short: bool,
    allocated_before: isize,
    cpu_before: Duration,
    cpu_max: Duration,
}

impl Meter {
    pub fn new(lease: Lease, slot: Option<Slot>, bytes_max: usize, cpu_max: Duration) -> Meter {
        Meter {
            bytes_max,
            is_short: slot.is_some(),
            lease,
            peak: 0,
            slot,
            allocated_before: allocated(),
            cpu_before: cpu_time(),
            cpu_max,
        }
    }

    fn used(&self) -> usize {
        allocated().wrapping_sub(self.allocated_before).max(0) as usize
    }

    fn credit(&self) -> (isize, usize) {
        let covered = FREE_BYTES + self.lease.bytes();
        (
            self.allocated_before.wrapping_add_unsigned(covered),
            STEP_BYTES,
        )
    }

    fn cover(&mut self, bytes: usize) -> Result<(), Refusal> {
        let bytes = bytes
            .saturating_sub(FREE_BYTES)
            .div_ceil(STEP_BYTES)
            .saturating_mul(STEP_BYTES);
        self.lease.resize(bytes.max(self.lease.bytes()))?;
        self.peak = self.peak.max(self.lease.bytes());
        Ok(())
    }

    fn update(&mut self, expected: usize) -> Result<(), Refusal> {
        let (needed, cpu) = (
            self.used().saturating_add(expected),
            cpu_time() - self.cpu_before,
        );
        if cpu > self.cpu_max {
            return Err(Refusal::too_slow(self.cpu_max));
        }
        if needed > self.bytes_max {
            return Err(Refusal::too_large("one request or batch", self.bytes_max));
        }
        if self.is_short && (needed > SHORT_BYTES || cpu > SHORT_CPU) {
            self.lease.resize(self.used())?;
            (self.is_short, self.slot) = (false, None);
            // Those who wait must leave memory for those who run.
            let may_wait = WORK.used() < WORK.limit() / 2;
            self.slot = Some(LONG.enter(if may_wait { SLOT_WAIT } else { Duration::ZERO })?);
        }
        self.cover(needed)
    }

    pub fn run<T>(self, work: impl FnOnce() -> T) -> Result<T, Refusal> {
        let outer = (
            CREDIT.replace(Some(self.credit())),
            METER.replace(Some(self)),
        );
        let outcome = catch_unwind(AssertUnwindSafe(work));
        CREDIT.set(outer.0);
        let meter = METER.replace(outer.1).expect("set above");
        // Before the lease ends, because the next computation may allocate from another arena.
        sizes::release_freed_memory(meter.peak);
        outcome.map_err(|payload| {
            *payload
                .downcast::<Refusal>()
                .unwrap_or_else(|panic| resume_unwind(panic))
        })
    }
}

pub(crate) fn is_running() -> bool {
    CREDIT.get().is_some()
}

pub(crate) fn refuse(refusal: Refusal) -> ! {
    resume_unwind(Box::new(refusal))
}

/// Shrinks the running computation's lease to what it has allocated.
pub(crate) fn return_unused() {
    METER.with_borrow_mut(|meter| {
        if let Some(meter) = meter {
            meter.lease.shrink_to(meter.used());
            CREDIT.set(Some(meter.credit()));
        }
    });
}

/// Code that catches panics must call this, so that a refusal continues to its [`run`].
pub fn propagate(payload: Box<dyn Any + Send>) {
    if payload.is::<Refusal>() {
        resume_unwind(payload);
    }
}

/// Ends the running computation if it is past a limit. It is cheap enough for inner loops.
#[inline]
pub fn check() {
    expect(0);
}

/// Like [`check`], before a step that allocates up to this much.
#[inline]
pub fn expect(bytes: usize) {
    let Some((covered, until_clock)) = CREDIT.get() else {
        return;
    };
    match until_clock.checked_sub(bytes.saturating_add(CHECK_BYTES)) {
        Some(left) if covered.wrapping_sub(allocated()) >= bytes as isize => {
            CREDIT.set(Some((covered, left)))
        }
        _ => update(bytes),
    }
}

#[cold]
fn update(expected: usize) {
    if std::thread::panicking() {
        return;
    }
    let credit = METER.with_borrow_mut(|meter| {
        let meter = meter.as_mut().expect("there is credit");
        meter.update(expected).map(|()| meter.credit())
    });
    CREDIT.set(Some(credit.unwrap_or_else(|refusal| refuse(refusal))));
}

/// Runs a computation within the budget. It may block for a slot. Inside another `run`, it is a part of that one.
///
/// After a refusal, the caller must discard whatever `work` was changing.
pub fn run<T>(work: impl FnOnce() -> T) -> Result<T, Refusal> {
    let has_slot =
        METER.with_borrow(|meter| meter.as_ref().is_some_and(|meter| meter.slot.is_some()));
    if has_slot || WORK.limit() == usize::MAX {
        return Ok(work());
    }
    let slot = SHORT.enter(SLOT_WAIT)?;
    // Below the limit of the pool, so that what is too large is told so, whatever little others hold.
    let bytes_max = WORK.limit() / 4 * 3;
    Meter::new(WORK.lease(), Some(slot), bytes_max, REQUEST_CPU).run(work)
}

/// Like [`run`], for work that no client would repeat.
pub fn run_with_retries<T>(mut work: impl FnMut() -> T) -> Result<T, Refusal> {
    let (began, mut retry) = (Instant::now(), Retry::default());
    loop {
        match retry
            .wait()
            .and_then(|()| run(&mut work).inspect_err(|refusal| retry.delay(refusal)))
        {
            Err(refusal) if refusal.is_transient() && began.elapsed() < RETRY_TIME => {}
            outcome => return outcome,
        }
    }
}

/// Runs one round of a task that has this much state. It takes no slot, because it also waits for brokers.
pub fn run_round<T>(state_bytes: usize, work: impl FnOnce() -> T) -> Result<T, Refusal> {
    // When windows close, a round turns the whole state into rows.
    let bytes_max = (WORK.limit() / 2).saturating_add(8 * state_bytes);
    Meter::new(STATE.lease(), None, bytes_max, ROUND_CPU).run(work)
}
