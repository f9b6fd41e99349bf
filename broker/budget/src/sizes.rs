//! Derives the limits from the roles of the process.

use std::sync::{Mutex, OnceLock};

use crate::gate::{LONG, SHORT};
use crate::pool::{BODIES, BUFFERS, COMPILED, SCHEMAS, STATE, TOTAL, WORK};

/// In the file of a worker or a registry.
pub const KEY: &str = "ottla.services.memory.bytes";
pub const MIN_BYTES: usize = 64 << 20;
/// Less freed memory is left with the allocator.
const RELEASE_BYTES: usize = 8 << 20;

/// What the program with the [`crate::Counting`] allocator provides.
pub struct Host {
    /// The memory of the machine or the cgroup.
    pub available_bytes: fn() -> u64,
    /// Makes the allocator return its free pages to the system.
    pub release_freed_memory: fn(),
}

#[derive(Clone, Copy, Default)]
pub(crate) struct Roles {
    pub broker: Option<usize>,
    /// What sinks may hold.
    pub sinks: usize,
    pub ingest: usize,
    pub configured: Option<usize>,
}

static HOST: OnceLock<Host> = OnceLock::new();
static ROLES: Mutex<Option<Roles>> = Mutex::new(None);

impl Roles {
    /// The limits of [`WORK`] and [`TOTAL`].
    pub fn limits(self, available: usize) -> (usize, usize) {
        if let Some(bytes) = self.configured {
            return (bytes, bytes);
        }
        let work = self
            .broker
            .map_or(self.sinks, |budget| budget / 4)
            .max(self.ingest)
            .max(MIN_BYTES);
        let spare = available
            .saturating_sub(self.broker.unwrap_or(0))
            .saturating_sub(self.sinks);
        (work, work.max(spare / 4 * 3))
    }
}

pub fn install(host: Host) {
    HOST.get_or_init(|| host);
}

/// `budget` is `ottla.memory.bytes`. Call it before the broker's other roles start.
pub fn add_broker(budget: usize) {
    change(|roles| roles.broker = Some(budget));
}

/// Beside a broker, the memory of HTTP sources raises the limits only if the operator has set it.
pub fn add_worker(sinks: usize, ingest: usize, is_ingest_set: bool) {
    change(|roles| {
        roles.sinks = sinks;
        if is_ingest_set || roles.broker.is_none() {
            roles.ingest = ingest;
        }
    });
}

/// Takes a value of [`KEY`]. The greatest applies.
pub fn set_bytes(bytes: Option<usize>) {
    change(|roles| roles.configured = roles.configured.max(bytes));
}

fn change(edit: impl FnOnce(&mut Roles)) {
    let Some(host) = HOST.get() else {
        return;
    };
    let mut roles = ROLES.lock().expect("no panic while it is held");
    let roles = roles.get_or_insert_default();
    edit(roles);
    let (work, total) = roles.limits((host.available_bytes)() as usize);
    TOTAL.set_limit(total);
    WORK.set_limit(work);
    BODIES.set_limit(work / 2);
    COMPILED.set_limit(work / 2);
    STATE.set_limit(total - work / 4);
    BUFFERS.set_limit(total / 4);
    SCHEMAS.set_limit(total / 2);
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let cores = if roles.broker.is_some() {
        cores / 4
    } else {
        cores
    };
    SHORT.set_slots(cores.clamp(2, 16));
    LONG.set_slots(cores.clamp(1, 4));
}

pub(crate) fn has_broker() -> bool {
    let roles = ROLES.lock().expect("no panic while it is held");
    roles.is_some_and(|roles| roles.broker.is_some())
}

pub(crate) fn release_freed_memory(bytes: usize) {
    if let Some(host) = HOST.get().filter(|_| bytes > RELEASE_BYTES) {
        (host.release_freed_memory)();
    }
}
