//! Runs tiered storage on threads of its own, because hashing an upload would delay requests.

use ottla_base::supervisor;
use ottla_node::tiering::Tiering;
use ottla_proto::config::ServerConfig;
use ottla_proto::limits::REMOTE_MEMORY_DIVISOR;
use ottla_proto::memory::MemoryShares;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::server::node::is_clustered;

const THREADS: usize = 2;

/// The other shares shrink by what tiered storage takes. Also returns its memory for uploads.
pub fn divide_memory(config: &ServerConfig, all: MemoryShares) -> (MemoryShares, u64) {
    if !ottla_tier::is_enabled(config) {
        return (all, 0);
    }
    let (budget_bytes, bytes) = (all.budget_bytes, all.budget_bytes / REMOTE_MEMORY_DIVISOR);
    let rest = MemoryShares::of(budget_bytes - 2 * bytes);
    // The largest batch must not depend on this setting.
    let decompressed_bytes = all.decompressed_bytes;
    (
        MemoryShares {
            budget_bytes,
            decompressed_bytes,
            ..rest
        },
        bytes,
    )
}

pub struct Running {
    task: JoinHandle<()>,
    runtime: Option<Runtime>,
}

impl Running {
    pub fn start(
        tiering: Tiering,
        config: &ServerConfig,
        stopping: watch::Receiver<bool>,
    ) -> Running {
        let default_root = (!is_clustered(config)).then(|| config.log_dir.join("remote"));
        let mut runtime = None;
        let bucket = ottla_tier::open(config, default_root).and_then(|bucket| {
            let built = Builder::new_multi_thread()
                .worker_threads(THREADS)
                .thread_name("tiering")
                .enable_all()
                .build();
            runtime = Some(built.map_err(|error| format!("its threads did not start: {error}"))?);
            Ok(bucket)
        });
        // A dedicated controller needs no bucket.
        let is_needed = config.roles.broker && ottla_tier::is_enabled(config);
        if let (Err(why), true) = (&bucket, is_needed) {
            tracing::error!("tiered storage is off, because {why}");
        }
        let handle = runtime
            .as_ref()
            .map_or_else(Handle::current, |runtime| runtime.handle().clone());
        let task = handle.spawn(supervisor::task(
            "tiering",
            tiering.start(bucket, handle.clone(), stopping),
        ));
        Running { task, runtime }
    }

    /// Waits for the end that `stopping` has requested.
    pub async fn stopped(&mut self) {
        let _ = (&mut self.task).await;
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.runtime
            .take()
            .into_iter()
            .for_each(Runtime::shutdown_background);
    }
}
