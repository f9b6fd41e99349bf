//! What a task is started from.

use std::sync::Arc;
use std::time::Duration;

use ottla_connect_sdk::base::error::WorkerError;
use ottla_connect_sdk::clients::providers::Watch;

use super::Spec;

/// Whether a task's references have other values now. It does not wait for a remote provider.
pub type IsOutdated = Box<dyn Fn() -> bool + Sync>;

/// The outcome of resolving a task's references.
pub struct Resolution {
    /// `None` if the values are those of the last spec, which then stays in use.
    pub spec: Option<Spec>,
    pub watch: Arc<Watch>,
    /// `None` if there is no reference, or the task is not to follow them.
    pub is_outdated: Option<IsOutdated>,
}

pub struct Launch {
    pub connector: String,
    pub index: u32,
    pub paused: bool,
    /// How long the sink may take to finish at the end.
    pub stop_ms: i64,
    /// The first pause before a failed task is restarted. `None` if it is not.
    pub restart: Option<Duration>,
    /// Called before each run, in the task's thread, because it may wait for a config provider.
    pub resolve: Box<dyn FnMut() -> Result<Resolution, WorkerError> + Send>,
}

/// A task that keeps its secrets, and is not restarted after a failure.
impl From<Spec> for Launch {
    fn from(spec: Spec) -> Launch {
        Launch {
            connector: spec.connector.clone(),
            index: spec.index,
            paused: spec.paused,
            stop_ms: spec.stop_ms,
            restart: None,
            resolve: {
                let mut spec = Some(spec);
                Box::new(move || {
                    Ok(Resolution {
                        spec: spec.take(),
                        watch: Arc::default(),
                        is_outdated: None,
                    })
                })
            },
        }
    }
}
