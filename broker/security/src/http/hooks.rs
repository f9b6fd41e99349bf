//! What the surrounding process provides to a [`Policy`](super::Policy).

use std::pin::Pin;
use std::sync::Arc;

use super::changes::ChangeLog;
use super::report::Observer;
use super::scram::ScramUsers;

pub type Pending<T> = Pin<Box<dyn Future<Output = T> + Send>>;

#[derive(Clone, Default)]
#[non_exhaustive]
pub struct Hooks {
    pub observer: Option<Observer>,
    /// Receives the administrative requests that change something, in place of the observer.
    pub changes: Option<Arc<dyn ChangeLog>>,
    /// Used if `scram.enable` is set.
    pub users: Option<Arc<dyn ScramUsers>>,
}
