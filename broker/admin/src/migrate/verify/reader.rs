//! Fetches the committed records of one partition from its leader.

use std::collections::VecDeque;

use ottla_client::{Batches, committed_fetch};
use ottla_proto::limits::{MIGRATE_FETCH_BYTES, MIGRATE_RETENTION_SLACK_BYTES};

use super::batches;
use super::log::{Bounds, Log, Record};
use super::progress::Progress;
use crate::migrate::cluster::{Cluster, Failure, Partition, text};

const WAIT_MS: i32 = 5000;

pub struct Reader<'a> {
    cluster: &'a Cluster,
    partition: &'a Partition,
    bounds: Bounds,
    progress: &'a Progress,
    /// The offset after the last batch that was decoded, and the highest that this has been.
    position: i64,
    furthest: i64,
    batches: Batches,
    /// The first response, so that a rewind does not fetch it again.
    first: Option<Batches>,
    records: VecDeque<Record>,
    bytes: u64,
    largest_batch: u64,
    hashes_offsets: bool,
}

impl<'a> Reader<'a> {
    pub fn new(
        cluster: &'a Cluster,
        partition: &'a Partition,
        bounds: Bounds,
        progress: &'a Progress,
    ) -> Reader<'a> {
        Reader {
            cluster,
            partition,
            bounds,
            progress,
            position: bounds.start,
            furthest: bounds.start,
            batches: Batches::default(),
            first: None,
            records: VecDeque::new(),
            bytes: 0,
            largest_batch: 0,
            hashes_offsets: false,
        }
    }

    /// With `true`, records match only at equal offsets.
    pub fn hashing_offsets(self, hashes_offsets: bool) -> Reader<'a> {
        Reader {
            hashes_offsets,
            ..self
        }
    }

    /// Returns at least one whole batch.
    async fn fetch(&self) -> Result<Batches, Failure> {
        let (topic, index) = self.partition;
        let request = committed_fetch(
            text(topic).into(),
            *index,
            self.position,
            MIGRATE_FETCH_BYTES,
        )
        .with_max_wait_ms(WAIT_MS)
        .with_min_bytes(1);
        let leader = self.cluster.leader(self.partition)?;
        let response = self.cluster.router.call(&leader, 11..=11, &request).await?;
        Failure::check(response.error_code)?;
        // A throttled response names no partition.
        let data = response
            .responses
            .first()
            .and_then(|topic| topic.partitions.first());
        let data = data.ok_or_else(|| Failure::omitted("the partition"))?;
        Failure::check(data.error_code)?;
        self.progress
            .fetched(data.records.as_ref().map_or(0, |bytes| bytes.len() as u64));
        let batches = Batches::of(data);
        match batches.next_size() {
            Some(_) => Ok(batches),
            None => Err(Failure::omitted(&format!(
                "the records at offset {}",
                self.position
            ))),
        }
    }

    /// Decodes batches until one has advanced the position.
    async fn advance(&mut self) -> Result<(), Failure> {
        if self.batches.next_size().is_none() {
            let topics = [self.partition.0.as_str()];
            let reader = &*self;
            let batches = self.cluster.retry(Some(&topics), || reader.fetch()).await?;
            self.first.get_or_insert_with(|| batches.clone());
            self.batches = batches;
        }
        let (side, from) = (self.cluster.side, self.position);
        let unreadable = |why: String| Failure::Fatal(format!("{side} offset {from}: {why}"));
        while let Some(size) = self.batches.next_size() {
            let next = batches::read(
                &mut self.batches,
                size,
                from..self.bounds.end,
                &mut self.records,
            );
            let next = next.map_err(|error| unreadable(error.to_string()))?;
            if next > from {
                self.position = next.min(self.bounds.end);
                self.bytes += size as u64;
                self.largest_batch = self.largest_batch.max(size as u64);
                self.progress
                    .passed((self.position - self.furthest).max(0) as u64);
                self.furthest = self.furthest.max(self.position);
                return Ok(());
            }
        }
        Err(unreadable(
            "the broker returned only earlier records".into(),
        ))
    }
}

impl Log for Reader<'_> {
    fn bounds(&self) -> Bounds {
        self.bounds
    }

    fn rewind(&mut self) {
        self.position = self.bounds.start;
        self.batches = self.first.clone().unwrap_or_default();
        self.records.clear();
        self.bytes = 0;
    }

    async fn next(&mut self) -> Result<Option<Record>, Failure> {
        while self.records.is_empty() && self.position < self.bounds.end {
            self.advance().await?;
        }
        let record = self.records.pop_front();
        Ok(record.map(|record| {
            if self.hashes_offsets {
                record.pinned()
            } else {
                record
            }
        }))
    }

    fn bytes_before_retention(&self) -> u64 {
        self.bytes + self.largest_batch + MIGRATE_RETENTION_SLACK_BYTES
    }
}
