//! The leader's side of replication: sequencing entries and sending them to followers.

pub mod catch_up;
pub mod commit_delay;
pub mod disk_state;
pub mod lease;
pub mod network;
pub mod sequencer;
pub mod snapshot_send;
pub mod tombstone_hold;

use crate::log::storage::StateMachine;
use crate::model::types::TypeConfig;

pub(crate) type Raft = openraft::Raft<TypeConfig, StateMachine>;
