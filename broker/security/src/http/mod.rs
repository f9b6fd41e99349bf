//! HTTPS, logins and permissions for every HTTP listener.
//!
//! [`Routes`] is a route table in which every route names a [`Permission`]. A [`Policy`] says who can log in and who
//! has which permission. [`Listener`] serves a table under a policy, and bounds what a connection may cost before
//! it has logged in.

mod changes;
pub mod common;
mod guesses;
mod hooks;
mod http2;
mod listener;
mod passwords;
mod policy;
mod report;
mod routes;
mod scram;
#[cfg(test)]
mod tests;
mod throttle;
mod turns;

pub use changes::{Administration, Change, ChangeLog};
pub use hooks::{Hooks, Pending};
pub use listener::{Bounds, Client, Listener};
pub use passwords::ReadProperties;
pub use policy::{Failure, Permission, Policy, Refusal};
pub use report::{AuditQueues, Observer, Outcome, Report};
pub use routes::{Routes, Service, User, error};
pub use scram::{ScramUsers, Verdict};
pub use throttle::Throttle;
