//! What the buckets must contain.

use std::io::Read;
use std::sync::Arc;

use futures_util::{FutureExt, TryStreamExt};
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};
use ottla_connect::audit::{Checkpoint, checkpoint_folder};
use serde_json::Value;

use super::config::{AUDIT_KEY, Config, Folder};
use super::world::{Defect, World};
use crate::audit::verify_store;

/// A bucket in memory answers at once.
fn now<T>(request: impl Future<Output = object_store::Result<T>>) -> T {
    request.now_or_never().expect("an answer").unwrap()
}

fn list(bucket: &InMemory, prefix: &str) -> Vec<Path> {
    let listed: Vec<_> = now(bucket.list(Some(&prefix.into())).try_collect());
    listed.into_iter().map(|meta| meta.location).collect()
}

fn lines(bucket: &InMemory, path: &Path) -> Vec<Value> {
    let stored = now(now(bucket.get(path)).bytes());
    let mut text = String::new();
    let read = match path.extension() {
        Some("gz") => flate2::read::GzDecoder::new(&stored[..]).read_to_string(&mut text),
        _ => (&stored[..]).read_to_string(&mut text),
    };
    read.expect("text");
    let lines = text.lines().map(|line| serde_json::from_str(line).unwrap());
    lines.collect()
}

/// The partition and first offset in the name of an object.
fn start_of(path: &Path) -> Option<(usize, i64)> {
    let name = path.filename()?.strip_prefix("t+")?;
    let (partition, offset) = name.split('.').next()?.split_once('+')?;
    Some((partition.parse().ok()?, offset.parse().ok()?))
}

impl World {
    /// Removes the planned objects that no manifest names, and returns the offset at which those begin.
    pub fn remove_planned(&mut self, planned_by: &Config, index: usize) -> i64 {
        let (bucket, directory) = &planned_by.folder();
        let log = &self.logs[index];
        let (plan, mut offset) = (log.plan(), log.offset());
        let Some(bucket) = self.buckets.get(bucket) else {
            return offset;
        };
        // Without auditing, any manifests are from an earlier time, and may be about a deleted topic.
        let manifests = list(bucket, &format!("{directory}/_manifests/t/{index}"));
        for path in manifests.into_iter().filter(|_| planned_by.is_audited()) {
            let manifest = &lines(bucket, &path)[0];
            let planned = |last: &i64| plan.iter().any(|segment| segment.last == *last);
            if let Some(last) = manifest["last_offset"].as_i64().filter(planned)
                && manifest["first_offset"] == offset
            {
                offset = last + 1;
            }
        }
        // Only those of this plan: the directory may have older objects from before the offsets were moved.
        for path in list(bucket, directory) {
            let attributes = now(bucket.get(&path)).attributes;
            let id = attributes.get(&object_store::Attribute::Metadata("ottla-upload".into()));
            let id = id.and_then(|id| u64::from_str_radix(id, 16).ok());
            let planned = plan.iter().any(|segment| Some(segment.upload) == id);
            if planned && start_of(&path).is_some_and(|(_, first)| first >= offset) {
                now(bucket.delete(&path));
            }
        }
        offset
    }

    pub fn check(&self) -> Result<(), String> {
        self.check_records()?;
        self.check_chains()?;
        self.violation.clone().map_or(Ok(()), Err)
    }

    fn check_records(&self) -> Result<(), String> {
        let mut found = vec![Vec::new(); self.fates.len()];
        for bucket in self.buckets.values() {
            let is_values = |p: &Path| start_of(p).is_some() && !p.as_ref().contains(".keys.");
            for path in list(bucket, "").into_iter().filter(is_values) {
                let number = |value: &Value| value["n"].as_u64().expect("a number") as usize;
                let numbers: Vec<_> = lines(bucket, &path).iter().map(number).collect();
                if !numbers.is_sorted() {
                    return Err(format!("{path} is not in offset order"));
                }
                numbers
                    .iter()
                    .for_each(|n| found[*n].push(path.to_string()));
            }
        }
        for (number, (fate, objects)) in self.fates.iter().zip(found).enumerate() {
            let most = 1 + fate.repeats;
            if objects.len() > most {
                let count = objects.len();
                return Err(format!(
                    "record {number} is in {count} objects, but at most {most} are explained: {objects:?}"
                ));
            }
            if objects.is_empty() && !fate.may_be_absent {
                return Err(format!("record {number} is in no object"));
            }
        }
        Ok(())
    }

    /// If the connector leaves a folder before it begins a partition's chain there, nothing shows that the partition's
    /// objects are older than the auditing. Verification cannot tell that from a deleted chain, and reports damage.
    fn remove_unchained(&self, bucket: &InMemory, folder: &Folder) {
        let checkpoints = list(bucket, &format!("{}/{}", folder.1, checkpoint_folder()));
        let heads = checkpoints.iter().flat_map(|path| {
            let stored = now(now(bucket.get(path)).bytes());
            Checkpoint::from_bytes(&stored).unwrap().heads
        });
        let attested: Vec<_> = heads.map(|head| head.partition as usize).collect();
        for path in list(bucket, &folder.1) {
            if let Some((index, _)) = start_of(&path)
                && !attested.contains(&index)
                && !self.chained.contains(&(folder.clone(), index))
            {
                now(bucket.delete(&path));
            }
        }
    }

    fn check_chains(&self) -> Result<(), String> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build();
        let runtime = runtime.unwrap();
        for folder in self.audited.difference(&self.spoiled) {
            let (name, directory) = folder;
            let Some(bucket) = self.buckets.get(name) else {
                continue;
            };
            let manifests = list(bucket, &format!("{directory}/_manifests/t"));
            if manifests.is_empty() {
                continue;
            }
            if self.defect == Some(Defect::LosesManifests) {
                now(bucket.delete(&manifests[manifests.len() / 2]));
            }
            let is_left = *folder != self.config.folder() || !self.config.is_audited();
            if is_left && self.unaudited.contains(folder) {
                self.remove_unchained(bucket, folder);
            }
            let store: Arc<dyn ObjectStore> = bucket.clone();
            let (code, text) = runtime.block_on(verify_store(store, directory, Some(AUDIT_KEY)));
            // A task that was killed may have left its chain without a checkpoint.
            if code != 0 && !(code == 3 && is_left) {
                return Err(format!("{name}/{directory} does not verify:\n{text}"));
            }
        }
        Ok(())
    }
}
