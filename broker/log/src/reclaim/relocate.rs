//! Empties chosen blob files by writing their live batches again.
//!
//! RocksDB's own garbage collection can only relocate all files older than a cutoff. Here the keys come from the blob
//! file itself, and the writer thread rewrites each key's current value. That changes no data, so it cannot race with
//! a deletion or replacement, and a crash at any point is harmless.

use std::sync::mpsc::sync_channel;

use ottla_proto::limits::{SPACE_TO_RESUME_BYTES, WRITE_BATCH_BYTES};

use super::Reclaimer;
use super::policy::BlobFile;
use crate::blob::{Key, Reader};
use crate::lifetime::Class;
use crate::read;
use crate::rocks::Database;
use crate::space::volume;
use crate::verify::record_keys;
use crate::writer::{Job, Rewrite};

/// With little free space, memtables are flushed after this many bytes, which releases their copy in the write-ahead log.
const FLUSH_BYTES: u64 = SPACE_TO_RESUME_BYTES / 2;

/// A family's blob files.
pub(crate) fn blob_files(db: &Database, class: Class) -> Vec<BlobFile> {
    // No other property or call of the C API reports garbage per file.
    let family = db.family(class.name());
    let text = db.inner.property_value_cf(&family, "rocksdb.sstables");
    let text = text.ok().flatten().unwrap_or_default();
    text.lines().filter_map(parse).collect()
}

fn parse(line: &str) -> Option<BlobFile> {
    let field = |name: &str| line.split_once(name)?.1.split(' ').next()?.parse().ok();
    Some(BlobFile {
        number: field("blob_file_number: ")?,
        bytes: field("total_blob_bytes: ")?,
        garbage: field("garbage_blob_bytes: ")?,
    })
}

impl Reclaimer {
    /// Bytes that relocation may add to the disk. It may use the reserve, but not the space that flushes need.
    pub(super) fn room_bytes(&self) -> u64 {
        let free = volume(self.db.inner.path()).map_or(0, |volume| volume.free_bytes);
        free.saturating_sub(self.db.unflushed_bytes() + self.log_ahead_bytes + FLUSH_BYTES)
    }

    /// The keys and sizes of the batches that are still stored in a blob file. Reading them verifies them before
    /// anything is written, and leaves them in the page cache for the writer.
    pub(super) fn live_batches(
        &self,
        class: Class,
        file: &BlobFile,
    ) -> Result<Vec<(Key, u64)>, String> {
        let directory = self.db.inner.path();
        let path = directory.join(format!("{:06}.blob", file.number));
        let keys = record_keys(&path).map_err(|e| format!("{}: {e}", path.display()))?;
        let (mut reader, mut live) = (Reader::of(&self.db), Vec::new());
        for key in keys {
            let batch = read::value(&self.db, &mut reader, (class, key), Some(file.number))?;
            live.extend(batch.map(|batch| (key, batch.len() as u64)));
        }
        Ok(live)
    }

    /// Writes batches again, in pieces small enough not to delay producers. False if it had to stop early.
    pub(super) fn rewrite(&self, class: Class, batches: &[(Key, u64)]) -> bool {
        let total: u64 = batches.iter().map(|(_, bytes)| bytes).sum();
        let is_tight = self.room_bytes() < 4 * total;
        let (mut batches, mut unflushed) = (batches.iter().peekable(), 0);
        while batches.peek().is_some() {
            let (mut keys, mut bytes) = (Vec::new(), 0);
            while let Some((key, size)) = batches.next_if(|_| bytes < WRITE_BATCH_BYTES as u64) {
                keys.push(*key);
                bytes += size;
            }
            let (done, written) = sync_channel(1);
            let job = Job::Rewrite(Rewrite { class, keys, done });
            if self.is_hindered() || self.queue.send(job).is_err() || written.recv() != Ok(true) {
                return false;
            }
            unflushed += bytes;
            if is_tight && (unflushed >= FLUSH_BYTES || batches.peek().is_none()) {
                unflushed = 0;
                if self.db.flush().is_err() {
                    return false;
                }
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn other_lines_are_ignored(bytes: Vec<u8>) {
            let line = format!("blob_file_number: {}", String::from_utf8_lossy(&bytes));
            prop_assert_eq!(parse(&line), None);
        }
    }
}
