//! Delivery state of share groups (KIP-932). Their members belong to the group coordinator.
//!
//! The leader of a partition keeps one [`Window`] for each group that reads it: which records are in flight, and who
//! holds their locks. It stores the window's [`Progress`], which has no locks, in a [`StateShard`].
//!
//! A leader *opens* the stored state and receives a lease. Only the holder of the newest lease can write, so a window
//! that was opened before a leader change or an offset reset cannot overwrite later state.

mod dead_letters;
mod progress;
mod state;
mod window;

pub use dead_letters::{Archiving, Cause};
pub use progress::{Progress, Span};
pub use state::{Call, Failure, IsDeleted, Operation, Outcome, StateShard, Summary};
pub use window::{
    AcknowledgeError, Acknowledgement, Acquired, Batch, Demand, Rules, Tally, Window,
};
