//! A partition's state as its changelog has it.

use ottla_sql::engine::{Restore, Restored, State};

use crate::sql::task::formats::checkpoint::{CHECKPOINT_KEY, Checkpoint, STATE_PREFIX};
use crate::sql::task::progress::Progress;
use crate::sql::task::setup::Setup;

pub struct Stored {
    pub(super) state: State,
    /// Whether the state has everything that the statement reads.
    pub(super) is_complete: bool,
    pub(super) checkpoint: Option<Checkpoint>,
}

impl Stored {
    pub fn empty(setup: &Setup, index: i32) -> Stored {
        Stored {
            state: State::new(&setup.config.rule, &setup.upstreams(index)),
            is_complete: true,
            checkpoint: None,
        }
    }

    /// The state of a running partition, which has nothing uncommitted.
    pub(in crate::sql::task) fn suspended(state: State, progress: &Progress) -> Stored {
        Stored {
            state,
            is_complete: true,
            checkpoint: Some(progress.checkpoint()),
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.state.bytes()
    }

    /// Identifies the commit that wrote it.
    pub fn stamp(&self) -> Option<u64> {
        Some(self.checkpoint.as_ref()?.stamp)
    }
}

/// Collects the committed records of one changelog partition.
pub struct Loader {
    restore: Restore,
    /// Only the last one is parsed.
    checkpoint: Option<Vec<u8>>,
    lineage: u64,
}

impl Loader {
    pub fn new(setup: &Setup, index: i32) -> Loader {
        Loader {
            restore: Restore::new(&setup.config.rule, &setup.upstreams(index)),
            checkpoint: None,
            lineage: setup.lineage(),
        }
    }

    pub fn bytes(&self) -> usize {
        self.restore.bytes()
    }

    pub fn apply(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), String> {
        match key {
            CHECKPOINT_KEY => self.checkpoint = value.map(<[u8]>::to_vec),
            [STATE_PREFIX, key @ ..] => self
                .restore
                .apply(key, value)
                .map_err(|error| error.to_string())?,
            _ => return Err("a record has an unknown key".to_owned()),
        }
        Ok(())
    }

    pub fn finish(self) -> Result<Stored, String> {
        let checkpoint = self.checkpoint.as_deref().map(serde_json::from_slice);
        let mut checkpoint: Option<Checkpoint> =
            checkpoint.transpose().map_err(|error| error.to_string())?;
        // After the topic was deleted, a running task has written further changes to its replacement.
        if let Some(stray) = checkpoint
            .as_mut()
            .filter(|it| it.epoch.lineage != self.lineage)
            && self.restore.is_partial()
        {
            stray.knows_rows = false;
            return Ok(Stored {
                state: self.restore.discard(),
                is_complete: false,
                checkpoint,
            });
        }
        let (state, restored) = self
            .restore
            .finish_with_stored_upstreams()
            .map_err(|error| error.to_string())?;
        Ok(Stored {
            state,
            is_complete: matches!(restored, Restored::Complete | Restored::Empty),
            checkpoint,
        })
    }
}
