//! Opens a node's database, and checks that it belongs to the data directory.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ottla_log::{RocksStore, Store, StoreError, StoreOptions};
use ottla_node::base::identity::{Folder, Identity, format_at};
use ottla_node::bootstrap::volume::{self, VolumeError};
use ottla_proto::config::ServerConfig;
use ottla_proto::memory::MemoryShares;

use crate::server::error::StartError;

pub async fn open(
    folder: &mut Folder,
    config: &ServerConfig,
    memory: MemoryShares,
) -> Result<Arc<RocksStore>, StartError> {
    let (directory, accept_loss) = (&config.log_dir, config.storage.accept_loss);
    let known_losses = match folder {
        Folder::Prepared(_) => 0,
        Folder::Formed(identity) => {
            volume::check_files(identity, directory, accept_loss)?;
            identity.losses
        }
    };
    let path = Identity::database(directory);
    let options = StoreOptions {
        disk_reserve_bytes: config.storage.disk_reserve_bytes,
        accept_loss,
        erasure_time: Duration::from_millis(config.storage.erasure_ms),
        direct_write: config.storage.direct_write,
        memory,
    };
    let open = move || RocksStore::open_after_losses(&path, &options, known_losses);
    let opened = tokio::task::spawn_blocking(open).await;
    let opened = opened.map_err(|e| StartError::Telemetry(e.to_string()))?;
    let store = opened.map_err(|error| not_opened(directory.clone(), error))?;
    match folder {
        Folder::Prepared(prepared) => volume::claim(prepared.replica_id(), &store)?,
        Folder::Formed(identity) => match volume::check(identity, directory, &store) {
            Err(VolumeError::Missing(path)) if accept_loss => {
                tracing::warn!(
                    "{} is missing or empty; starting without its data under a new directory.id because \
                     ottla.storage.accept.loss is set",
                    path.display()
                );
                identity.begin_anew(directory, store.losses())?;
                volume::claim(identity.replica_id(), &store)?;
            }
            Err(error) => return Err(error.into()),
            // Restores a lost owner row, without which a sole voter would discard the only copy of the metadata.
            Ok(()) => volume::claim(identity.replica_id(), &store)?,
        },
    }
    let configured = config.values().get("ottla.storage.page.cache.bytes");
    if let Some(bytes) = configured.and_then(|text| text.trim().parse().ok()) {
        store.limit_page_cache(bytes);
    }
    // Release 0.1.0 supports neither additional column families nor direct write, so the format marker must keep it out first.
    let directory = directory.clone();
    store.separate_lifetimes_when(move || {
        Identity::read(&directory).is_ok_and(|identity| identity.format >= format_at(1))
    });
    Ok(Arc::new(store))
}

/// RocksDB holds a lock on its folder.
fn not_opened(path: PathBuf, error: StoreError) -> StartError {
    let detail = error.to_string();
    match detail.contains("lock") && detail.contains("LOCK") {
        true => StartError::InUse { path, detail },
        false => StartError::Store(error),
    }
}
