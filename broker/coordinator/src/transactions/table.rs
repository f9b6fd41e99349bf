//! The states of a shard's transactional ids. Open transactions are pinned in memory; the other ids can be evicted to
//! the shell's rows, which are keyed by transactional id. An entry in memory overrides a row.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;

use bytes::Bytes;

use super::record::{decode_value, encode_value};
use super::{State, Transaction};
use crate::{Memory, Now, Record, ReplayError};

// Heap bytes, including map nodes. An open transaction also has a timer, and a task that holds a copy of its partitions.
const ENTRY_BYTES: usize = 352;
const OPEN_BYTES: usize = 1536;
const TOPIC_BYTES: usize = 192;
const PARTITION_BYTES: usize = 32;

/// Counts for metrics.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// Including evicted ones.
    pub ids: usize,
    pub ongoing: usize,
    pub prepared: usize,
}

impl Usage {
    fn of(transaction: Option<&Transaction>) -> Usage {
        transaction.map_or_else(Usage::default, |t| Usage {
            ids: 1,
            ongoing: (t.state == State::Ongoing).into(),
            prepared: t.state.is_prepared().into(),
        })
    }

    pub fn plus(self, other: Usage) -> Usage {
        self.combine(other, usize::saturating_add)
    }

    pub fn less(self, other: Usage) -> Usage {
        self.combine(other, usize::saturating_sub)
    }

    fn combine(self, other: Usage, f: fn(usize, usize) -> usize) -> Usage {
        Usage {
            ids: f(self.ids, other.ids),
            ongoing: f(self.ongoing, other.ongoing),
            prepared: f(self.prepared, other.prepared),
        }
    }
}

/// When an entry was written: the steady clock, and a sequence number that makes it unique.
type Stamp = (i64, u64);

struct Entry {
    /// `None`: expired, and its row is not deleted yet.
    transaction: Option<Transaction>,
    written: Stamp,
    /// When an ongoing transaction times out, by the steady clock.
    deadline_ms: Option<i64>,
}

#[derive(Default)]
pub(super) struct Table {
    entries: BTreeMap<Arc<str>, Entry>,
    /// The entries that can be evicted, oldest first.
    idle: BTreeMap<Stamp, Arc<str>>,
    deadlines: BTreeSet<(i64, Arc<str>)>,
    /// Rows that were read for the current step. `None`: there is no such row.
    restored: BTreeMap<Arc<str>, Option<Transaction>>,
    /// The entries of the eviction in flight.
    leaving: Vec<Stamp>,
    has_rows: bool,
    writes: u64,
    pinned_bytes: usize,
    idle_bytes: usize,
    usage: Usage,
}

/// The memory that a state takes if it cannot be evicted, otherwise 0.
pub(super) fn pinned_bytes(id: &str, transaction: Option<&Transaction>) -> usize {
    let topic_bytes = |(topic, indexes): (&str, &[i32])| {
        TOPIC_BYTES + 2 * topic.len() + indexes.len() * PARTITION_BYTES
    };
    let open = transaction.filter(|t| t.state.is_open());
    open.map_or(0, |t| {
        OPEN_BYTES + id.len() + t.partitions.topics().map(topic_bytes).sum::<usize>()
    })
}

fn idle_bytes(id: &str) -> usize {
    ENTRY_BYTES + id.len()
}

impl Table {
    pub fn has_rows(&self) -> bool {
        self.has_rows
    }

    /// The key of the row that must be restored before this id is read or written.
    pub fn missing(&self, id: &str) -> Option<Bytes> {
        let is_known =
            !self.has_rows || self.entries.contains_key(id) || self.restored.contains_key(id);
        (!is_known).then(|| Bytes::copy_from_slice(id.as_bytes()))
    }

    pub fn get(&self, id: &str) -> Option<&Transaction> {
        match self.entries.get(id) {
            Some(entry) => entry.transaction.as_ref(),
            None => self.restored.get(id)?.as_ref(),
        }
    }

    /// The only way to change a state. `None` deletes it.
    pub fn put(&mut self, now: Now, id: Arc<str>, transaction: Option<Transaction>) {
        let before = self.get(&id);
        let ongoing = transaction.as_ref().filter(|t| t.state == State::Ongoing);
        let deadline_ms = ongoing.map(|t| {
            let same = before.filter(|before| before.start_ms == t.start_ms);
            let kept = same.and_then(|_| self.entries.get(&id)?.deadline_ms);
            // After a load, only the wall clock says how much time is left. A wrong clock cannot extend the timeout.
            let elapsed_ms = now.wall_ms.saturating_sub(t.start_ms).max(0);
            kept.unwrap_or(now.steady_ms + (i64::from(t.timeout_ms.max(0)) - elapsed_ms).max(0))
        });
        let added = Usage::of(transaction.as_ref());
        self.usage = self.usage.less(Usage::of(before)).plus(added);
        self.remove(&id);
        if transaction.is_none() && !self.has_rows {
            return;
        }
        self.writes += 1;
        let written = (now.steady_ms, self.writes);
        match pinned_bytes(&id, transaction.as_ref()) {
            0 => {
                self.idle_bytes += idle_bytes(&id);
                self.idle.insert(written, id.clone());
            }
            bytes => self.pinned_bytes += bytes,
        }
        self.deadlines
            .extend(deadline_ms.map(|at| (at, id.clone())));
        let entry = Entry {
            transaction,
            written,
            deadline_ms,
        };
        self.entries.insert(id, entry);
    }

    fn remove(&mut self, id: &str) {
        let Some((id, entry)) = self.entries.remove_entry(id) else {
            return;
        };
        self.pinned_bytes -= pinned_bytes(&id, entry.transaction.as_ref());
        if self.idle.remove(&entry.written).is_some() {
            self.idle_bytes -= idle_bytes(&id);
        }
        if let Some(deadline_ms) = entry.deadline_ms {
            self.deadlines.remove(&(deadline_ms, id));
        }
    }

    /// The ongoing transaction that times out first.
    pub fn first_deadline(&self) -> Option<&(i64, Arc<str>)> {
        self.deadlines.first()
    }

    pub fn ongoing(&self) -> impl Iterator<Item = &Arc<str>> {
        self.deadlines.iter().map(|(_, id)| id)
    }

    /// The ids in memory from `from` on, in order.
    pub fn ids_from<'a>(&'a self, from: &str) -> impl Iterator<Item = &'a Arc<str>> + use<'a> {
        let entries = self.entries.range::<str, _>((Included(from), Unbounded));
        entries.map(|(id, _)| id)
    }

    /// Returns the row's id.
    pub fn restore(&mut self, key: &[u8], row: Option<&[u8]>) -> Result<Arc<str>, ReplayError> {
        let id = std::str::from_utf8(key).map_err(|_| ReplayError::NotUtf8("transactional id"))?;
        let id: Arc<str> = id.into();
        let transaction = row.map(decode_value).transpose()?;
        self.restored.insert(id.clone(), transaction);
        Ok(id)
    }

    pub fn release(&mut self) {
        self.restored.clear();
    }

    pub fn evict(&mut self, bytes: usize) -> Vec<Record> {
        self.has_rows = true;
        let (mut rows, mut freed) = (Vec::new(), 0);
        for (written, id) in &self.idle {
            self.leaving.push(*written);
            rows.push(Record {
                key: Bytes::copy_from_slice(id.as_bytes()),
                value: self.entries[id].transaction.as_ref().map(encode_value),
            });
            freed += idle_bytes(id);
            if freed >= bytes {
                break;
            }
        }
        rows
    }

    /// Drops the evicted entries, except those that were written again meanwhile.
    pub fn evicted(&mut self) {
        for written in std::mem::take(&mut self.leaving) {
            if let Some(id) = self.idle.get(&written).cloned() {
                self.remove(&id);
            }
        }
    }

    pub fn usage(&self) -> Usage {
        self.usage
    }

    pub fn memory(&self) -> Memory {
        Memory {
            pinned_bytes: self.pinned_bytes,
            idle_bytes: self.idle_bytes,
            idle_since_ms: self.idle.keys().next().map(|(steady_ms, _)| *steady_ms),
        }
    }
}
