//! Keeps `meta.properties` in step with the cluster: its format with the `ottla.version` feature level, and its voters.

use std::sync::Arc;
use std::time::Duration;

use ottla_base::Backoff;
use ottla_base::supervisor;
use ottla_node::base::identity::{Identity, format_at};
use ottla_node::bootstrap::learned_voters;
use ottla_node::metadata::Metadata;
use ottla_proto::metadata::OTTLA_VERSION;
use tokio::sync::Mutex;

const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);

pub struct IdentityFile {
    stored: Mutex<Identity>,
    metadata: Arc<Metadata>,
}

impl IdentityFile {
    /// Updates the file in the background from now on.
    pub fn start(identity: Identity, metadata: Arc<Metadata>) -> Arc<IdentityFile> {
        let stored = Mutex::new(identity);
        let file = Arc::new(IdentityFile { stored, metadata });
        tokio::spawn(supervisor::forever("identity-file", file.clone().follow()));
        file
    }

    async fn follow(self: Arc<Self>) {
        let (mut images, mut voters) =
            (self.metadata.watch(), self.metadata.known_voters().watch());
        loop {
            let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
            while !self.update().await {
                tokio::time::sleep(backoff.next_exact_delay()).await;
            }
            tokio::select! {
                _ = images.changed() => {}
                _ = voters.changed() => {}
            }
        }
    }

    /// False if the file could not be written, for example on a full disk.
    pub async fn update(&self) -> bool {
        let mut stored = self.stored.lock().await;
        let (config, voters) = (self.metadata.config(), self.metadata.known_voters().list());
        let mut next = learned_voters::with_list(&stored, &config, voters);
        next.raise_format(format_at(self.metadata.current().feature(OTTLA_VERSION)));
        if next == *stored {
            return true;
        }
        let format = next.format;
        let write = move || next.write(&config.log_dir).map(|()| next);
        let written = match tokio::task::spawn_blocking(write).await {
            // The process is shutting down. The next start records the format.
            Err(error) if error.is_cancelled() => return false,
            written => written.expect("it does not panic"),
        };
        match written {
            Ok(identity) => {
                if format > stored.format {
                    tracing::info!(
                        format,
                        "raised the data directory format; older releases cannot open it"
                    );
                }
                *stored = identity;
                true
            }
            Err(error) => {
                tracing::warn!(format, %error, "failed to record the data directory format and the voters; retrying");
                false
            }
        }
    }
}
