//! Local copies of S3 objects, which only the worker's user can read.

use std::fs::DirBuilder;
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use ottla_connect::audit::hex;
use sha2::{Digest, Sha256};
use tempfile::NamedTempFile;

use crate::base::secrets::IMPORTS;
use crate::base::spool::Spool;

/// Earlier versions stay until the worker stops, because a task may still use them.
const BYTES_MAX: u64 = 256 << 20;
/// What a small file takes on the disk.
const BLOCK_BYTES: usize = 4096;

pub struct Imports {
    /// Removes the files at exit, and those of killed workers at the start.
    spool: Spool,
    directory: PathBuf,
}

impl Imports {
    pub fn new(parent: &Path) -> io::Result<Imports> {
        let spool = Spool::begin(parent, BYTES_MAX)?;
        let directory = spool.path().join(IMPORTS);
        Ok(Imports { spool, directory })
    }

    /// The path of the copy. It depends on the content, so a changed object is a changed value.
    pub fn store(&self, key: &str, content: &[u8]) -> io::Result<String> {
        let mut path = self.directory.join(hex(&Sha256::digest(content)));
        let extension = key.rsplit_once('.').map_or("", |(_, extension)| extension);
        if extension.chars().all(|c| c.is_ascii_alphanumeric()) {
            path.set_extension(extension);
        }
        if !path.exists() {
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(&self.directory)?;
            let mut file = NamedTempFile::new_in(&self.directory)?;
            file.write_all(content)?;
            if !self.spool.take(content.len().max(BLOCK_BYTES) as u64) {
                return Err(io::Error::other(format!(
                    "the imported files exceed {BYTES_MAX} bytes; restart the worker to remove earlier versions"
                )));
            }
            file.persist(&path)?;
        }
        Ok(path.display().to_string())
    }
}
