//! Moves idle groups between memory and the shell's table of rows, which is keyed by group id.

use bytes::Bytes;

use crate::expire::expires_ms;
use crate::records::{self, Row};
use crate::{Command, Record, ReplayError, Shard};

impl Shard {
    /// The keys of the rows to [restore](Shard::restore) before this command is handled.
    pub fn missing_for_command(&self, command: &Command) -> Vec<Bytes> {
        if !self.durable.has_cold() {
            return Vec::new();
        }
        let groups = command.stored_groups().into_iter();
        groups.filter_map(|id| self.missing(id)).collect()
    }

    /// The key of the row to [restore](Shard::restore) before a record with this key is replayed.
    pub fn missing_for_record(&self, key: &[u8]) -> Option<Bytes> {
        self.missing(records::group_of(key)?)
    }

    pub(crate) fn missing(&self, id: &str) -> Option<Bytes> {
        (!self.durable.knows(id)).then(|| Bytes::copy_from_slice(id.as_bytes()))
    }

    /// Takes in the row of a group. `None` means that the table has no such row; it must not stand for a failed read.
    ///
    /// # Errors
    /// If the row is corrupt. The shell drops the shard and loads it again.
    pub fn restore(&mut self, key: &[u8], row: Option<&[u8]>) -> Result<(), ReplayError> {
        let id = group_id(key)?;
        if self.durable.holds(id) {
            return Ok(());
        }
        let group = row.map(|row| Row::open(row)?.group()).transpose()?;
        self.durable.restore(id.into(), group)
    }

    /// Drops the restored groups that were only read, so that monitoring displaces nothing from memory.
    pub fn release(&mut self) {
        self.durable.release();
    }

    /// Starts to evict about `bytes` of idle groups, and returns the rows to write or delete. The groups stay in memory
    /// until [`Shard::evicted`], which must be called before the next eviction.
    pub fn evict(&mut self, bytes: usize) -> Vec<Record> {
        let retention_ms = self.config.offsets_retention_ms;
        self.durable.evict(bytes, |group| {
            Row::encode(group, expires_ms(group, retention_ms))
        })
    }

    /// The rows of the last [`Shard::evict`] can be read from now on.
    pub fn evicted(&mut self) {
        self.durable.evicted();
    }
}

pub(crate) fn group_id(key: &[u8]) -> Result<&str, ReplayError> {
    std::str::from_utf8(key).map_err(|_| ReplayError::NotUtf8("group id"))
}
