//! A shard together with its rows and its part of the memory budget.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use ottla_coordinator::Now;
use ottla_log::StoreError;
use ottla_proto::limits::COORDINATOR_PAGE_BYTES;
use ottla_raft::off_reactor;

use super::Shard;
use super::bounds::{Part, Room};
use super::rows::Rows;

/// The shard's rows cannot be used. It must be dropped and loaded again, which writes new ones.
#[derive(Debug, thiserror::Error)]
pub enum RowError {
    #[error("accessing evicted state: {0}")]
    Store(#[from] StoreError),
    #[error("evicted state is corrupt: {0}")]
    Corrupt(String),
}

fn corrupt(error: impl ToString) -> RowError {
    RowError::Corrupt(error.to_string())
}

/// A write of evicted rows. Call [`Cached::evicted`] when it has succeeded.
pub type Eviction = BoxFuture<'static, Result<(), StoreError>>;

pub struct Cached<S: Shard> {
    pub shard: S,
    pub rows: Arc<Rows>,
    pub part: Part<S::Usage>,
    /// The memory that the eviction in flight will free.
    leaving_bytes: Option<usize>,
}

impl<S: Shard> Cached<S> {
    pub fn new(shard: S, rows: Arc<Rows>, part: Part<S::Usage>) -> Self {
        Cached {
            shard,
            rows,
            part,
            leaving_bytes: None,
        }
    }

    /// Reports what the shard holds, and lets it take what is left.
    pub fn account(&mut self) -> Room {
        let mut memory = self.shard.memory();
        if self.leaving_bytes.is_some() {
            memory.idle_since_ms = None;
        }
        let leaving_bytes = self.leaving_bytes.unwrap_or(0).min(memory.idle_bytes);
        let room = self.part.update(self.shard.usage(), memory, leaving_bytes);
        self.shard.may_pin(room.pinnable_bytes);
        room
    }

    /// Starts an eviction, which [`Room::must_evict`] has asked for.
    pub fn evict(&mut self) -> Eviction {
        let bytes = self.part.step_bytes();
        let changes = self.shard.evict(bytes);
        self.leaving_bytes = Some(bytes);
        // If this is not enough, another shard is woken.
        self.account();
        Box::pin(self.rows.clone().write(changes))
    }

    pub fn evicted(&mut self) {
        self.leaving_bytes = None;
        self.shard.evicted();
    }

    /// Restores the rows that a record needs. Blocks.
    pub fn restore_for_record(&mut self, record_key: &[u8]) -> Result<(), RowError> {
        let Some(key) = self.shard.missing_for_record(record_key) else {
            return Ok(());
        };
        let row = self.rows.get(&key)?;
        self.shard.restore(&key, row.as_deref()).map_err(corrupt)
    }

    /// Restores the rows of the first command, and of further ones up to the size of a page.
    pub async fn restore_for_commands(&mut self, keys: Vec<Vec<Bytes>>) -> Result<(), RowError> {
        let rows = self.rows.clone();
        let read = move || {
            let (mut found, mut bytes) = (Vec::new(), 0);
            for keys_of_command in keys {
                for key in keys_of_command {
                    let row = rows.get(&key)?;
                    bytes += row.as_ref().map_or(0, Bytes::len);
                    found.push((key, row));
                }
                if bytes >= COORDINATOR_PAGE_BYTES {
                    break;
                }
            }
            Ok(found)
        };
        for (key, row) in off_reactor(read).await? {
            self.shard.restore(&key, row.as_deref()).map_err(corrupt)?;
        }
        Ok(())
    }

    /// Restores the rows that the next tick needs.
    pub async fn restore_for_tick(&mut self, now: Now) -> Result<(), RowError> {
        let Some(from) = self.shard.missing_page(now) else {
            return Ok(());
        };
        let rows = self.rows.clone();
        let page = off_reactor(move || rows.page(&from)).await?;
        self.shard.restore_page(now, &page).map_err(corrupt)
    }
}
