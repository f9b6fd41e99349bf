//! From sockets to frames and back: listeners, connections, and the door to peers on the same port.

mod answers;
mod connection;
mod limits;
mod listener;
mod login;
mod login_events;
mod pending_logins;
mod sasl;
mod stream;

pub use listener::{Bound, Network};
