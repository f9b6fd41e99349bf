//! Requests from threads that block.

use std::sync::{LazyLock, mpsc};
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};

/// Blocks for the result, up to `limit`. It works on any thread, with or without a runtime.
pub fn wait<T: Send + 'static>(
    limit: Duration,
    work: impl Future<Output = T> + Send + 'static,
) -> Result<T, String> {
    static RUNTIME: LazyLock<std::io::Result<Runtime>> = LazyLock::new(|| {
        let mut builder = Builder::new_multi_thread();
        builder
            .worker_threads(1)
            .thread_name("requests")
            .enable_all()
            .build()
    });
    let runtime = RUNTIME.as_ref().map_err(ToString::to_string)?;
    let (sender, receiver) = mpsc::channel();
    let task = runtime.spawn(async move { drop(sender.send(work.await)) });
    let result = receiver.recv_timeout(limit);
    task.abort();
    result.map_err(|_| format!("no response within {} s", limit.as_secs()))
}
