//! Pools of memory, and leases on them. Nothing waits for memory, so holders cannot deadlock.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use crate::{Refusal, system};

pub(crate) static TOTAL: Pool = Pool::new("schemas, rules and HTTP sources", None);
pub static WORK: Pool = Pool::new("requests, parsing and compiling", Some(&TOTAL));
pub static BODIES: Pool = Pool::new("request and response bodies", Some(&WORK));
pub static COMPILED: Pool = Pool::new("compiled rules", Some(&WORK)).with_priority();
pub static STATE: Pool = Pool::new("running rules and schemas", Some(&TOTAL)).with_priority();
pub static BUFFERS: Pool = Pool::new("buffered records of rules", Some(&TOTAL));
pub static SCHEMAS: Pool = Pool::new("stored and cached schemas", Some(&STATE));

#[derive(Debug)]
pub struct Pool {
    purpose: &'static str,
    limit: AtomicUsize,
    used: AtomicUsize,
    /// Leases count against it too.
    parent: Option<&'static Pool>,
    /// It may overdraw its parent, so that a flood of requests fails no task.
    has_priority: bool,
}

impl Pool {
    pub(crate) const fn new(purpose: &'static str, parent: Option<&'static Pool>) -> Pool {
        Pool {
            purpose,
            limit: AtomicUsize::new(usize::MAX),
            used: AtomicUsize::new(0),
            parent,
            has_priority: false,
        }
    }

    pub(crate) const fn with_priority(mut self) -> Pool {
        self.has_priority = true;
        self
    }

    pub fn limit(&self) -> usize {
        self.limit.load(Relaxed)
    }

    pub(crate) fn set_limit(&self, bytes: usize) {
        self.limit.store(bytes, Relaxed);
    }

    pub(crate) fn used(&self) -> usize {
        self.used.load(Relaxed)
    }

    /// An empty lease.
    pub fn lease(&'static self) -> Lease {
        Lease {
            pool: self,
            bytes: AtomicUsize::new(0),
        }
    }

    pub fn reserve(&'static self, bytes: usize) -> Result<Lease, Refusal> {
        let mut lease = self.lease();
        lease.resize(bytes).map(|()| lease)
    }

    /// Counts memory that cannot be refused, even beyond the limit.
    pub fn overdraw(&'static self, bytes: usize) -> Lease {
        let lease = self.lease();
        lease.add(bytes as isize);
        lease
    }

    /// Refuses the running computation if even the empty pool could not keep the result of `work`.
    pub fn require_fit<T>(&self, work: impl FnOnce() -> T) -> T {
        let (result, grown) = system::measure(work);
        if crate::meter::is_running()
            && let Err(refusal) = self.check_size(grown.max(0) as usize)
        {
            crate::meter::refuse(refusal);
        }
        result
    }

    fn add(&self, bytes: isize) {
        self.used.fetch_add(bytes as usize, Relaxed);
        if let Some(parent) = self.parent {
            parent.add(bytes);
        }
    }

    fn take(&self, bytes: usize) -> Result<(), Refusal> {
        let fits = |used: usize| used.checked_add(bytes).filter(|sum| *sum <= self.limit());
        if self.used.try_update(Relaxed, Relaxed, fits).is_err() {
            return Err(Refusal::full(self.purpose, self.limit()));
        }
        match self.parent {
            Some(parent) if self.has_priority => parent.add(bytes as isize),
            Some(parent) => parent
                .take(bytes)
                .inspect_err(|_| _ = self.used.fetch_sub(bytes, Relaxed))?,
            None => {}
        }
        Ok(())
    }

    fn check_size(&self, bytes: usize) -> Result<(), Refusal> {
        match bytes > self.limit() {
            true => Err(Refusal::too_large(self.purpose, self.limit())),
            false => Ok(()),
        }
    }
}

/// Dropping it returns the memory.
#[derive(Debug)]
pub struct Lease {
    pool: &'static Pool,
    bytes: AtomicUsize,
}

impl Lease {
    pub fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    fn add(&self, bytes: isize) {
        self.bytes.fetch_add(bytes as usize, Relaxed);
        self.pool.add(bytes);
    }

    /// After a refusal the lease is unchanged.
    pub fn resize(&mut self, bytes: usize) -> Result<(), Refusal> {
        if bytes > self.bytes() {
            self.pool.check_size(bytes)?;
            self.pool.take(bytes - self.bytes())?;
            *self.bytes.get_mut() = bytes;
        }
        self.shrink_to(bytes);
        Ok(())
    }

    /// For a buffer that can drain: counts its size, and returns whether the pool lets it grow.
    pub fn report(&mut self, bytes: usize) -> bool {
        self.add(bytes as isize - self.bytes() as isize);
        self.pool.used() <= self.pool.limit()
    }

    pub fn shrink_to(&mut self, bytes: usize) {
        self.add(-(self.bytes().saturating_sub(bytes) as isize));
    }

    /// Empties the lease after its memory was freed. If that was much, the allocator returns it to the system.
    pub fn release(&mut self) {
        crate::sizes::release_freed_memory(self.bytes());
        self.shrink_to(0);
    }

    /// Moves what `work` leaves allocated from the running computation to this lease. If it does not fit, the
    /// computation is refused.
    #[inline]
    pub fn keep<T>(&self, work: impl FnOnce() -> T) -> T {
        let (result, grown) = system::measure(work);
        if grown != 0 && crate::meter::is_running() {
            self.adjust(grown.max(-(self.bytes() as isize)));
        }
        result
    }

    fn adjust(&self, grown: isize) {
        system::count(-grown);
        let Ok(bytes @ 1..) = usize::try_from(grown) else {
            return self.add(grown);
        };
        crate::meter::return_unused();
        match self
            .pool
            .check_size(self.bytes() + bytes)
            .and_then(|()| self.pool.take(bytes))
        {
            Ok(()) => _ = self.bytes.fetch_add(bytes, Relaxed),
            Err(refusal) => crate::meter::refuse(refusal),
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}
