//! Ends a process whose shutdown waits for a hung disk.

use std::sync::Arc;
use std::time::Duration;

use ottla_base::supervisor;
use ottla_proto::limits::DISK_SHUTDOWN_MS;
use ottla_raft::DiskHealth;

/// Starts a thread, because closing the store blocks after the runtime's tasks have ended.
pub fn start(disk: Arc<DiskHealth>) {
    let watch = move || {
        disk.block_until_stalled(Duration::from_millis(DISK_SHUTDOWN_MS));
        tracing::error!(
            "exiting without a clean shutdown because the disk does not respond; the next start recovers as after a \
             crash"
        );
        supervisor::exit_immediately();
    };
    let thread = std::thread::Builder::new().name("disk-watchdog".into());
    if let Err(error) = thread.spawn(watch) {
        tracing::warn!(%error, "failed to start the shutdown watchdog");
    }
}
