//! Whether this broker's ACLs and users are recent enough for it to serve consumers as a follower.
//!
//! A broker that is cut off from the metadata quorum loses its leaderships, but keeps its replicas and may still receive
//! their records. Without this check, it would serve them to a revoked user for as long as it is cut off.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use ottla_proto::config::ServerConfig;
use ottla_proto::metadata::OTTLA_VERSION;
use tokio::time::{Instant, sleep, timeout};

use crate::controller_client::{ControlError, Controllers};
use crate::metadata::Metadata;

/// Below the 5 seconds in which a revocation takes effect.
const MAX_AGE: Duration = Duration::from_secs(4);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Holds the time at which the metadata was last known to be current. `None` on a node that needs no check.
#[derive(Clone)]
pub struct Freshness(Option<Arc<Mutex<Instant>>>);

impl Freshness {
    /// For a node that has just caught up with the metadata.
    pub fn new(config: &ServerConfig) -> Freshness {
        let is_needed =
            config.roles.broker && config.replication.nearest_replica && config.is_secured();
        Freshness(is_needed.then(|| Arc::new(Mutex::new(Instant::now()))))
    }

    pub fn is_stale(&self) -> bool {
        let confirmed = self.0.as_ref();
        confirmed.is_some_and(|at| at.lock().expect("never poisoned").elapsed() > MAX_AGE)
    }

    pub async fn run(self, controllers: Arc<Controllers>, metadata: Arc<Metadata>) {
        let Some(confirmed) = &self.0 else {
            return;
        };
        let mut was_stale = false;
        loop {
            let asked = Instant::now();
            if timeout(MAX_AGE, catch_up(&controllers, &metadata)).await == Ok(true) {
                *confirmed.lock().expect("never poisoned") = asked;
            }
            let is_stale = self.is_stale();
            if is_stale && !was_stale {
                tracing::warn!(
                    "cannot confirm the ACLs and users with the active controller; referring consumers to the leaders"
                );
            }
            was_stale = is_stale;
            sleep(CHECK_INTERVAL).await;
        }
    }
}

/// True once the image has everything that the active controller had when it was asked.
async fn catch_up(controllers: &Controllers, metadata: &Metadata) -> bool {
    let offset = match controllers.metadata_offset().await {
        Ok(offset) => offset,
        // A controller of release 0.1.0 refuses the request. It stores no ACLs or users.
        Err(ControlError::Refused(_)) => return metadata.current().feature(OTTLA_VERSION) < 1,
        Err(_) => return false,
    };
    let mut images = metadata.watch();
    let replayed = images.wait_for(|image| image.applied_offset() >= offset);
    replayed.await.is_ok()
}
