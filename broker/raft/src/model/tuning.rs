//! The clock and the timing settings of Raft groups.

use std::hash::{BuildHasher, Hasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use ottla_proto::limits::{
    CHECKPOINT_ENTRIES, ELECTION_STAGGER_MS, ELECTION_TIMEOUT_MAX_MS, ELECTION_TIMEOUT_MIN_MS,
    HEARTBEAT_MS, RAFT_KEEP_BYTES, RAFT_PURGE_ENTRIES,
};

/// Milliseconds since the epoch. Injected, so that simulations own time.
pub type Clock = Arc<dyn Fn() -> i64 + Send + Sync>;

/// How fast groups notice and elect, and what they keep. Simulations and tests choose their own.
#[derive(Clone, Copy, Debug)]
pub struct Tuning {
    pub heartbeat: Duration,
    /// Followers wait this long for their leader, at random between the two, and do not vote against it
    /// for the longer one.
    pub election_min: Duration,
    pub election_max: Duration,
    /// How long a leader serves without an answer of a majority: less than any member's `election_max`.
    pub lease: Duration,
    /// Between the votes of followers that see their leader's process gone.
    pub stagger: Duration,
    /// Entries between two checkpoints.
    pub checkpoint_entries: u64,
    /// Raft rows kept for followers that lag, bytes.
    pub keep_row_bytes: u64,
    /// Entries between two purges of them.
    pub purge_entries: u64,
    /// Where random numbers begin.
    pub seed: u64,
}

impl Default for Tuning {
    fn default() -> Tuning {
        Tuning {
            heartbeat: Duration::from_millis(HEARTBEAT_MS),
            election_min: Duration::from_millis(ELECTION_TIMEOUT_MIN_MS),
            election_max: Duration::from_millis(ELECTION_TIMEOUT_MAX_MS),
            lease: Duration::from_millis(ELECTION_TIMEOUT_MIN_MS),
            stagger: Duration::from_millis(ELECTION_STAGGER_MS),
            checkpoint_entries: CHECKPOINT_ENTRIES,
            keep_row_bytes: RAFT_KEEP_BYTES,
            purge_entries: RAFT_PURGE_ENTRIES,
            seed: RandomState::new().build_hasher().finish(),
        }
    }
}

impl Tuning {
    /// For simulations: nothing is left to chance but what follows from `seed`, and checkpoints, purges and
    /// snapshots happen within seconds.
    pub fn simulated(seed: u64) -> Tuning {
        Tuning {
            seed,
            checkpoint_entries: 20,
            keep_row_bytes: 4 << 10,
            purge_entries: 16,
            ..Tuning::default()
        }
    }
}
