//! The memory limit that all shards of one kind share.

use std::sync::{Arc, Mutex};

/// Counts of what a shard holds in memory.
pub trait Usage: Copy + Default + Send + Sync + 'static {
    fn plus(self, other: Self) -> Self;
    /// Saturates at zero.
    fn less(self, other: Self) -> Self;
}

pub struct Bounds<U> {
    most: U,
    used: Mutex<U>,
    report: Box<dyn Fn(&U) + Send + Sync>,
}

impl<U: Usage> Bounds<U> {
    /// `report` receives the total after every change.
    pub fn new(most: U, report: impl Fn(&U) + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Bounds {
            most,
            used: Mutex::default(),
            report: Box::new(report),
        })
    }
}

/// What one shard holds; given back with it.
pub struct Part<U: Usage> {
    bounds: Arc<Bounds<U>>,
    own: U,
}

impl<U: Usage> Part<U> {
    pub fn new(bounds: Arc<Bounds<U>>) -> Self {
        Part {
            bounds,
            own: U::default(),
        }
    }

    /// Says what the shard holds now, and answers what is left for it and all others.
    pub fn update(&mut self, own: U) -> U {
        let mut used = self.bounds.used.lock().expect("never poisoned");
        *used = used.less(self.own).plus(own);
        self.own = own;
        (self.bounds.report)(&used);
        self.bounds.most.less(*used)
    }
}

impl<U: Usage> Drop for Part<U> {
    fn drop(&mut self) {
        self.update(U::default());
    }
}

#[cfg(test)]
mod tests {
    use ottla_coordinator::Usage;

    use super::Part;
    use crate::coordinator::group_shard;

    #[test]
    fn shards_share_one_bound() {
        let bounds = group_shard::bounds(16 << 20);
        let mut parts = [Part::new(bounds.clone()), Part::new(bounds.clone())];
        let most = bounds.most;
        assert!(most.offsets >= 10_000 && most.groups >= 1000);
        let half = Usage {
            offsets: most.offsets / 2,
            ..Usage::default()
        };
        assert_eq!(parts[0].update(half).offsets, most.offsets - half.offsets);
        assert_eq!(parts[1].update(most), Usage::default());
        let [first, second] = parts;
        drop(second);
        assert_eq!(*bounds.used.lock().unwrap(), half);
        drop(first);
        assert_eq!(*bounds.used.lock().unwrap(), Usage::default());
    }
}
