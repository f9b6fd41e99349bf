//! Orders the batches that share a key. Versions do that within one index, but not among the indexes of an alias.

use std::collections::HashSet;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::watch;

#[derive(Clone)]
struct Running {
    keys: Arc<[u64]>,
    /// Closed when the batch ends.
    ended: watch::Receiver<()>,
}

#[derive(Default)]
pub struct Turns(Mutex<Vec<Running>>);

/// A batch's place in the order, until it is dropped.
pub struct Turn {
    keys: Arc<[u64]>,
    earlier: Vec<Running>,
    _running: watch::Sender<()>,
}

impl Turns {
    pub fn next(&self, keys: impl Iterator<Item = u64>) -> Turn {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|batch| batch.ended.has_changed().is_ok());
        let (running, ended) = watch::channel(());
        let turn = Turn {
            keys: keys.collect(),
            earlier: all.clone(),
            _running: running,
        };
        all.push(Running {
            keys: turn.keys.clone(),
            ended,
        });
        turn
    }
}

impl Turn {
    /// Waits for the earlier batches with one of its keys. Returns whether there were any.
    pub async fn wait(&mut self) -> bool {
        let keys: HashSet<u64> = self.keys.iter().copied().collect();
        self.earlier
            .retain(|batch| batch.keys.iter().any(|key| keys.contains(key)));
        for batch in &mut self.earlier {
            let _closed = batch.ended.changed().await;
        }
        !std::mem::take(&mut self.earlier).is_empty()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_batch_waits_only_for_earlier_ones_with_its_keys() {
        let turns = Turns::default();
        let [mut first, mut other, mut second] =
            [[1, 2], [3, 4], [2, 5]].map(|keys| turns.next(keys.into_iter()));
        assert_eq!(first.wait().now_or_never(), Some(false));
        assert_eq!(other.wait().now_or_never(), Some(false));
        assert_eq!(second.wait().now_or_never(), None);
        drop(first);
        assert_eq!(second.wait().now_or_never(), Some(true));
    }
}
