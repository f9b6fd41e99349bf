//! The allocations, CPU time and priority of a thread.
#![allow(unsafe_code, reason = "an allocator, and two calls to libc")]

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::time::Duration;

thread_local! {
    static ALLOCATED: Cell<isize> = const { Cell::new(0) };
}

/// What this thread has allocated, minus what it has freed. Only differences have a meaning.
#[inline]
pub(crate) fn allocated() -> isize {
    ALLOCATED.get()
}

#[inline]
pub(crate) fn count(bytes: isize) {
    ALLOCATED.set(ALLOCATED.get().wrapping_add(bytes));
}

/// Also returns by how much `work` changes [`allocated`].
#[inline]
pub(crate) fn measure<T>(work: impl FnOnce() -> T) -> (T, isize) {
    let before = allocated();
    (work(), allocated().wrapping_sub(before))
}

/// An allocator that counts the bytes of each thread.
pub struct Counting<A>(pub A);

// SAFETY: every call goes to the inner allocator unchanged. The counter neither allocates nor has a destructor.
unsafe impl<A: GlobalAlloc> GlobalAlloc for Counting<A> {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size() as isize);
        unsafe { self.0.alloc(layout) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(layout.size() as isize);
        unsafe { self.0.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        count(-(layout.size() as isize));
        unsafe { self.0.dealloc(pointer, layout) }
    }

    #[inline]
    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count(size as isize - layout.size() as isize);
        unsafe { self.0.realloc(pointer, layout, size) }
    }
}

pub(crate) fn cpu_time() -> Duration {
    let mut time = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: the pointer is valid for the call.
    unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &mut time) };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// In a broker's process, lowers the priority of this thread and of those that it starts.
pub fn yield_to_broker() {
    // On other systems the priority belongs to the whole process.
    if cfg!(target_os = "linux") && crate::sizes::has_broker() {
        // SAFETY: the call takes no pointers. If it fails, the priority stays as it is.
        unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, 10) };
    }
}
