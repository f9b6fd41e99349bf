//! A file in the data directory with the records of changes that the audit topic did not take in time: one per line.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde_json::Value;
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;

const FILE: &str = "pending-audit.jsonl";

pub(super) struct Journal {
    pub path: PathBuf,
    /// The sequence number after the last saved record, or `None` while there is no file. A write holds the lock, so a
    /// hung disk occupies one thread.
    end: Arc<Mutex<Option<u64>>>,
}

impl Journal {
    pub fn new(directory: &Path) -> Journal {
        Journal {
            path: directory.join(FILE),
            end: Arc::default(),
        }
    }

    /// Appends and syncs. `since` returns the undelivered records from a sequence number on, and the number after them.
    pub async fn save(&self, since: impl FnOnce(u64) -> (Vec<String>, u64)) -> io::Result<()> {
        let mut end = self.end.clone().lock_owned().await;
        let ((records, next), path) = (since(end.unwrap_or(0)), self.path.clone());
        if records.is_empty() {
            return Ok(());
        }
        spawn_blocking(move || {
            append(&path, &records)?;
            *end = Some(next);
            Ok(())
        })
        .await?
    }

    /// The records of earlier runs.
    pub async fn load(&self) -> io::Result<Vec<String>> {
        let (mut end, path) = (self.end.lock().await, self.path.clone());
        let bytes = match spawn_blocking(|| fs::read(path)).await? {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            read => read?,
        };
        end.get_or_insert(0);
        Ok(intact_records(&bytes))
    }

    /// Deletes the file in the background if it has no record from `delivered` on. Those of earlier runs must have been
    /// delivered.
    pub fn delete_if_before(&self, delivered: u64) {
        let end = self.end.clone().try_lock_owned().ok();
        let Some(mut end) = end.filter(|end| end.is_some_and(|end| end <= delivered)) else {
            return;
        };
        let path = self.path.clone();
        spawn_blocking(move || {
            *end = None;
            if let Err(error) = fs::remove_file(&path) {
                tracing::warn!(%error, "failed to delete {}", path.display());
            }
        });
    }
}

fn append(path: &Path, records: &[String]) -> io::Result<()> {
    let mut options = File::options();
    let mut file = options.create(true).append(true).mode(0o600).open(path)?;
    // The first line break ends a line that a crash or a failed write left incomplete.
    file.write_all(format!("\n{}", records.join("\n")).as_bytes())?;
    file.sync_all()?;
    File::open(path.parent().expect("it is in a directory"))?.sync_all()
}

/// An incomplete line was never reported as saved.
fn intact_records(bytes: &[u8]) -> Vec<String> {
    let lines = bytes.split(|byte| *byte == b'\n');
    let values = lines.filter_map(|line| serde_json::from_slice::<Value>(line).ok());
    let records = values.filter(Value::is_object);
    records.map(|record| record.to_string()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_that_is_torn_anywhere_loses_no_other_record() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(FILE);
        let [first, torn, last] = ["a", "é\\n", "c"].map(|id| format!(r#"{{"id":"{id}"}}"#));
        append(&path, &[first.clone(), torn.clone()]).unwrap();
        let whole = fs::read(&path).unwrap();
        for length in whole.len() - torn.len() - 1..whole.len() {
            fs::write(&path, &whole[..length]).unwrap();
            append(&path, std::slice::from_ref(&last)).unwrap();
            assert_eq!(intact_records(&fs::read(&path).unwrap()), [&*first, &*last]);
        }
    }
}
