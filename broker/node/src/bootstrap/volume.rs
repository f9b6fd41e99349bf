//! Checks that the database in a data directory is the one that its `meta.properties` was written with. A node that
//! started with another one would vote without the log that its peers count on.
//!
//! The database is claimed before the node joins a cluster, so every cluster member has a claimed one.

use std::path::{Path, PathBuf};

use ottla_log::verify::Offline;
use ottla_log::{Store, StoreError};
use ottla_proto::ids::{METADATA_GROUP, NodeId};
use ottla_raft::{node_of, takeover};

use crate::base::identity::Identity;

#[derive(Debug, thiserror::Error)]
pub enum VolumeError {
    #[error(
        "{} is missing or empty, although this node has stored data in it. Mount or restore it. To start without \
         that data, empty this directory and run: ottla server --override ottla.storage.accept.loss=true",
        .0.display()
    )]
    Missing(PathBuf),
    #[error(
        "the sync marker {} is missing, so the database may be incomplete. Finish restoring the directory. If only this \
         file is lost, create an empty one in its place",
        .0.display()
    )]
    NoSyncMarker(PathBuf),
    #[error(
        "{} does not belong to the meta.properties beside it: it was written by node {node} with a directory.id that \
         starts with {directory:08x}. Put both back as they were",
        path.display()
    )]
    Foreign {
        path: PathBuf,
        node: NodeId,
        directory: u32,
    },
    #[error("`ottla recover` was interrupted on {}. Run the same command again", .0.display())]
    Recovering(PathBuf),
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// The checks that come before the database is opened for writing, which would create a missing one.
pub fn check_files(
    identity: &Identity,
    directory: &Path,
    accept_loss: bool,
) -> Result<(), VolumeError> {
    if identity.recovering {
        return Err(VolumeError::Recovering(directory.to_owned()));
    }
    if accept_loss {
        return Ok(());
    }
    let path = Identity::database(directory);
    if ottla_log::has_no_data(&path) {
        return Err(VolumeError::Missing(path));
    }
    // Without the marker, RocksDB takes a partly copied manifest or log for a torn write and deletes what follows it.
    match ottla_log::missing_sync_marker(&path) {
        Some(marker) if !is_unused_salvage(identity, &path) => {
            Err(VolumeError::NoSyncMarker(marker))
        }
        _ => Ok(()),
    }
}

fn is_unused_salvage(identity: &Identity, database: &Path) -> bool {
    Offline::open(database, &mut Vec::new())
        .is_some_and(|store| store.is_unused_copy(identity.losses))
}

pub fn check(identity: &Identity, directory: &Path, store: &dyn Store) -> Result<(), VolumeError> {
    let path = Identity::database(directory);
    // After an accepted loss the owner's row may be gone, or name the directory's previous id.
    let had_loss = store.losses() > 0;
    match takeover::owner(store, METADATA_GROUP)? {
        Some(owner) if owner == identity.replica_id() => Ok(()),
        Some(owner) if had_loss && node_of(owner) == identity.node_id => Ok(()),
        Some(owner) => Err(VolumeError::Foreign {
            path,
            node: node_of(owner),
            directory: owner as u32,
        }),
        None if had_loss || store.last_raft_row(METADATA_GROUP)?.is_some() => Ok(()),
        None => Err(VolumeError::Missing(path)),
    }
}

/// Makes a new database this replica's. One that has an owner stays as it is. Blocks on the disk.
pub fn claim(replica: u64, store: &dyn Store) -> Result<(), StoreError> {
    match takeover::owner(store, METADATA_GROUP)? {
        Some(_) => Ok(()),
        None => store.write(vec![takeover::put_owner(METADATA_GROUP, replica)]),
    }
}
