//! The allocator of the `ottla` binary. It is a crate of its own because the binary's crate is not optimised.
//!
//! This crate is internal to Ottla: its items may change in any release.

use std::ptr::null_mut;

use ottla_budget::Counting;
use tikv_jemallocator::Jemalloc;

/// Request buffers of a megabyte come and go; glibc would give each back to the system.
#[global_allocator]
static ALLOCATOR: Counting<Jemalloc> = Counting(Jemalloc);

/// Each of jemalloc's arenas would otherwise keep its free pages for ten seconds or more.
#[allow(unsafe_code, reason = "jemalloc has a C interface")]
pub fn release_freed_memory() {
    // 4096 is MALLCTL_ARENAS_ALL.
    let name = c"arena.4096.purge";
    // SAFETY: the name ends with a NUL, and this command neither reads nor writes a value.
    unsafe { tikv_jemalloc_sys::mallctl(name.as_ptr(), null_mut(), null_mut(), null_mut(), 0) };
}
