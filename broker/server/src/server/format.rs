//! Keeps the data directory's format marker in step with the cluster's `ottla.version` feature level.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ottla_base::Backoff;
use ottla_node::base::identity::{FORMATS, Identity, format_at};
use ottla_proto::metadata::{Image, OTTLA_VERSION};
use tokio::sync::watch;

const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);

pub struct FormatMarker {
    pub identity: Identity,
    pub directory: PathBuf,
    pub images: watch::Receiver<Arc<Image>>,
}

impl FormatMarker {
    /// Updates the marker now, and then in the background whenever the level rises.
    pub async fn start(mut self, mut stopping: watch::Receiver<bool>) {
        self.update().await;
        tokio::spawn(async move {
            tokio::select! {
                () = self.follow() => {}
                _ = stopping.wait_for(|stopping| *stopping) => {}
            }
        });
    }

    async fn follow(mut self) {
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        while self.identity.format < *FORMATS.end() {
            if !self.update().await {
                tokio::time::sleep(backoff.next_exact_delay()).await;
            } else if self.images.changed().await.is_err() {
                return;
            }
        }
    }

    /// False if the marker could not be written, for example on a full disk.
    async fn update(&mut self) -> bool {
        let format = format_at(self.images.borrow_and_update().feature(OTTLA_VERSION));
        if format <= self.identity.format {
            return true;
        }
        let (mut identity, directory) = (self.identity.clone(), self.directory.clone());
        let write = move || identity.raise_format(&directory, format).map(|()| identity);
        let written = match tokio::task::spawn_blocking(write).await {
            // The process is shutting down. The next start records the format.
            Err(error) if error.is_cancelled() => return false,
            written => written.expect("it does not panic"),
        };
        match written {
            Ok(identity) => {
                tracing::info!(
                    format,
                    "raised the data directory format; older releases cannot open it"
                );
                self.identity = identity;
                true
            }
            Err(error) => {
                tracing::warn!(format, %error, "failed to record the data directory format; retrying");
                false
            }
        }
    }
}
