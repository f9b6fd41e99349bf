//! Clusters that write one partition to a bucket, each with the log that it must be able to read.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use object_store::memory::InMemory;
use object_store::throttle::{ThrottleConfig, ThrottledStore};
use ottla_log::{BatchFacts, lost_batch};
use ottla_raft::{EpochStart, RemoteLog};
use tokio::runtime::Handle;

use super::super::*;
use crate::tests::HOME;
use crate::tree::tests::walk;
use crate::{Bucket, Draft, Object};

pub const GENERATION: i32 = 1 << 16;

#[derive(Clone)]
pub struct Cluster {
    pub bucket: Arc<Bucket>,
    pub nonces: Arc<AtomicU64>,
    pub name: Arc<str>,
    pub ancestors: Vec<Source>,
    pub epoch: i32,
    /// One for each offset. No two clusters write the same.
    pub batches: Vec<Bytes>,
    pub log: RemoteLog,
    pub index: Index,
    pub floors: Vec<EpochStart>,
    pub local_start: Option<i64>,
}

impl Batches for Cluster {
    fn read(&self, offsets: Range<i64>, _: u64) -> BoxFuture<'_, Result<Chunk>> {
        assert!(Some(offsets.start) >= self.local_start);
        Box::pin(async move { Ok(self.chunk(offsets.start..offsets.start + 1)) })
    }
}

impl Cluster {
    pub async fn new() -> Cluster {
        Cluster::with_delays(ThrottleConfig::default()).await
    }

    pub async fn with_delays(delays: ThrottleConfig) -> Cluster {
        let store = Arc::new(ThrottledStore::new(InMemory::new(), delays));
        let mut first = Cluster {
            bucket: Arc::new(Bucket::new(store, "memory".into(), "".into())),
            nonces: Arc::default(),
            name: "".into(),
            ancestors: Vec::new(),
            epoch: 1,
            batches: Vec::new(),
            log: RemoteLog::default(),
            index: Index::new(HOME),
            floors: Vec::new(),
            local_start: None,
        };
        first.log.version = 1;
        first.copy("id-first").await
    }

    /// The same state under another name.
    pub async fn copy(&self, name: &str) -> Cluster {
        self.bucket
            .put(&format!("{name}/brokers/1"), vec!["m".into()])
            .await
            .unwrap();
        Cluster {
            name: name.into(),
            ..self.clone()
        }
    }

    pub fn end(&self) -> i64 {
        self.batches.len() as i64
    }

    pub fn stamp(&self, version: u64, leader_epoch: i32) -> Stamp {
        let nonce = self.nonces.fetch_add(1, Ordering::Relaxed);
        Stamp {
            cluster: self.name.clone(),
            version,
            leader_epoch,
            nonce,
        }
    }

    fn chunk(&self, offsets: Range<i64>) -> Chunk {
        Chunk::new(
            self.batches[offsets.start as usize..offsets.end as usize]
                .concat()
                .into(),
        )
        .unwrap()
    }

    pub fn append(&mut self, count: i64) {
        for offset in self.end()..self.end() + count {
            let mut batch = lost_batch(offset, 1, self.epoch).to_vec();
            // Its base timestamp.
            batch[27..35].copy_from_slice(&self.stamp(0, 0).nonce.to_be_bytes());
            self.batches.push(batch.into());
        }
    }

    /// Writes an object, and does not commit it.
    pub async fn put(&self, offsets: Range<i64>, like: Option<&Stamp>) -> Object {
        let mut draft = Draft::new(offsets.start);
        for from in offsets.clone().step_by(8) {
            draft.push(&self.chunk(from..offsets.end.min(from + 8)));
        }
        let (version, epoch) = like.map_or((self.log.version, self.epoch), |s| {
            (s.version, s.leader_epoch)
        });
        draft
            .upload(&self.bucket, HOME, self.stamp(version, epoch))
            .await
            .unwrap()
    }

    /// Commits objects of `length` offsets, and appends the batches that they lack.
    pub async fn upload(&mut self, objects: usize, length: i64) {
        for _ in 0..objects {
            let (end, mut index) = (self.log.end_offset + length, self.index.clone());
            self.append(end - self.end());
            let object = self.put(end - length..end, None).await;
            let stamp = || self.stamp(self.log.version, self.epoch);
            index
                .push(object, self.log.start_offset, &self.bucket, stamp)
                .await
                .unwrap();
            (self.index, self.log.end_offset, self.log.version) =
                (index, end, self.log.version + 1);
        }
    }

    /// The data objects and the pages of the index.
    pub async fn entries(&self) -> (Vec<Object>, Vec<Object>) {
        walk(&self.bucket, &self.index.objects, 0..i64::MAX).await
    }

    pub async fn delete(&self, objects: &[Object]) {
        for object in objects {
            self.bucket.delete(&[object.key(HOME)]).await.unwrap();
        }
    }

    /// Deletes those of the replaced entries that this cluster has written.
    async fn replace(&mut self, offsets: Range<i64>, entries: Vec<Object>) {
        let (mut index, stamp) = (self.index.clone(), || {
            self.stamp(self.log.version, self.epoch)
        });
        let pruned = index
            .replace(offsets, entries, self.log.start_offset, &self.bucket, stamp)
            .await
            .unwrap();
        (self.index, self.log.version) = (index, self.log.version + 1);
        let (data, pages) = walk(&self.bucket, &pruned.expired, 0..i64::MAX).await;
        let mut dropped = [data, pages, pruned.expanded].concat();
        dropped.retain(|entry| entry.stamp.cluster == self.name);
        self.delete(&dropped).await;
    }

    /// Merges data objects, by their positions.
    pub async fn merge(&mut self, from: usize, count: usize, is_committed: bool) {
        let (data, _) = self.entries().await;
        let inputs = data.iter().skip(from % data.len().max(1)).take(count);
        let inputs = Vec::from_iter(inputs.take_while(|input| input.stamp.cluster == self.name));
        if let [first, .., last] = inputs[..] {
            let offsets = first.start_offset..last.end_offset;
            let merged = self.put(offsets.clone(), Some(&last.stamp)).await;
            if is_committed {
                self.replace(offsets, vec![merged]).await;
            }
        }
    }

    /// Deletes the records before an uploaded offset, and rewrites the object that has it.
    pub async fn trim(&mut self, start: i64) {
        self.log.start_offset = start;
        let (data, _) = self.entries().await;
        let mut rest = Vec::new();
        if let Some(first) = data
            .iter()
            .find(|o| o.start_offset < start && start < o.end_offset)
        {
            rest.push(self.put(start..first.end_offset, None).await);
        }
        self.replace(0..rest.first().map_or(start, |o| o.end_offset), rest)
            .await;
    }

    pub fn known(&self) -> Known {
        let facts = self
            .batches
            .iter()
            .filter_map(|batch| BatchFacts::of(batch));
        let mut epochs = Vec::from_iter(facts.map(|f| EpochStart {
            epoch: f.leader_epoch,
            start_offset: f.base_offset,
        }));
        epochs.dedup_by_key(|start| start.epoch);
        let mut log = self.log.clone();
        log.index = self.index.encode();
        Known {
            log,
            epochs,
            end_offset: self.end(),
            floors: self.floors.clone(),
        }
    }

    pub fn sources(&self) -> Vec<Source> {
        let own = Source {
            cluster: self.name.clone(),
            end_offset: i64::MAX,
        };
        [&[own], &self.ancestors[..]].concat()
    }

    pub fn local(&self) -> Option<Local<'_>> {
        let (stable_offset, log_end_offset) = (self.end(), self.end());
        self.local_start.map(|start_offset| Local {
            batches: self,
            start_offset,
            stable_offset,
            log_end_offset,
        })
    }

    fn reader(&self) -> Arc<Reader> {
        Reader::new(self.bucket.clone(), 1 << 20, Handle::current())
    }

    /// A recovery into this cluster's directory.
    pub async fn recover(
        &self,
        known: &Known,
        sources: &[Source],
        local: Option<Local<'_>>,
        writes: bool,
    ) -> Result<Rebuilt> {
        let (reader, stamp) = (&*self.reader(), &|epoch: i32| self.stamp(0, epoch));
        let target = Target {
            cluster: &self.name,
            stamp,
            object_bytes: 2000,
            has_level_3: true,
        };
        let rebuild = Rebuild {
            reader,
            home: HOME,
            known,
            sources,
            target: writes.then_some(target),
            local,
        };
        rebuild.recover(self.epoch + GENERATION).await
    }

    /// Continues from this state under `name`, after `original` has gone on from it.
    pub async fn restore(&self, name: &str, original: &Cluster) -> (Cluster, Rebuilt) {
        let mut next = self.copy(name).await;
        let rebuilt = next
            .recover(&self.known(), &original.sources(), self.local(), true)
            .await
            .unwrap();
        next.continue_from(original, &rebuilt);
        (next, rebuilt)
    }

    pub fn continue_from(&mut self, original: &Cluster, rebuilt: &Rebuilt) {
        (self.log, self.index) = (rebuilt.log.clone(), Index::of(&rebuilt.log).unwrap());
        if rebuilt.replaces_local {
            self.batches = original.batches[..self.log.end_offset as usize].to_vec();
        }
        (self.epoch, self.local_start) = (rebuilt.epoch + 1, None);
        self.floors.push(EpochStart {
            epoch: self.epoch,
            start_offset: self.end(),
        });
        if self.name != original.name {
            self.ancestors.insert(
                0,
                Source {
                    cluster: original.name.clone(),
                    end_offset: self.end(),
                },
            );
        }
    }

    pub async fn delete_abandoned(&self, epoch: Option<i32>) {
        let attempts = Attempts::list(&self.bucket, HOME, &self.name, epoch).await;
        attempts
            .unwrap()
            .delete_abandoned(&self.index)
            .await
            .unwrap();
    }

    /// Returns whether the index has changed.
    pub async fn repair(&mut self, offset: i64) -> bool {
        let (reader, stamp) = (self.reader(), |_: i32| {
            self.stamp(self.log.version, self.epoch)
        });
        let (known, sources) = (
            Known {
                end_offset: self.log.end_offset,
                ..self.known()
            },
            self.sources(),
        );
        let target = Some(Target {
            cluster: &self.name,
            stamp: &stamp,
            object_bytes: 2000,
            has_level_3: true,
        });
        let rebuild = Rebuild {
            reader: &reader,
            home: HOME,
            known: &known,
            sources: &sources,
            target,
            local: self.local(),
        };
        let owned = [self.name.clone()];
        let Some(rebuilt) = rebuild.repair(offset..offset + 1, &owned).await.unwrap() else {
            return false;
        };
        assert_eq!(rebuilt.log.end_offset, self.log.end_offset);
        (self.index, self.log.start_offset) =
            (Index::of(&rebuilt.log).unwrap(), rebuilt.log.start_offset);
        self.log.version += 1;
        true
    }

    /// The offsets that give an error. All others must have this cluster's batches.
    pub async fn unreadable(&self) -> Vec<i64> {
        let (reader, mut offset, mut failed) = (self.reader(), self.log.start_offset, Vec::new());
        while offset < self.log.end_offset {
            let Ok(chunk) = reader.chunk(&self.index, offset).await else {
                failed.push(offset);
                offset += 1;
                continue;
            };
            let expected = &self.batches[offset as usize..chunk.end_offset() as usize];
            assert!(
                chunk.read(offset..i64::MAX, usize::MAX) == expected,
                "{} has other batches at {offset}, in {:?}",
                self.name,
                self.index.object_at(&self.bucket, offset).await
            );
            offset = chunk.end_offset();
        }
        failed
    }

    /// Repairs wherever a reader fails, and returns the offsets that stay unreadable.
    pub async fn read_and_repair(&mut self) -> Vec<i64> {
        'pass: for _ in 0..100 {
            let failed = self.unreadable().await;
            for run in failed.chunk_by(|a, b| a + 1 == *b) {
                if self.repair(run[run.len() / 2]).await || self.repair(run[0]).await {
                    continue 'pass;
                }
            }
            return failed;
        }
        panic!("the repairs do not end");
    }

    pub async fn keys(&self) -> Vec<String> {
        let listed = self.bucket.list(&HOME.directory(&self.name)).await.unwrap();
        listed.into_iter().map(|found| found.key).collect()
    }
}
