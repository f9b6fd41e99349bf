//! The supervised background tasks of a node.

use ottla_base::supervisor;
use tokio::task::JoinSet;

/// Dropping it aborts the tasks.
#[derive(Default)]
pub struct Tasks(JoinSet<()>);

impl Tasks {
    /// The process ends if the task panics.
    pub fn spawn(&mut self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.0.spawn(supervisor::task(name, task));
    }

    /// The process ends if the task panics or returns.
    pub fn forever(&mut self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.0.spawn(supervisor::forever(name, task));
    }

    pub fn abort_all(&mut self) {
        self.0.abort_all();
    }
}
