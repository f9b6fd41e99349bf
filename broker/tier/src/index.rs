//! The root of a partition's index, which its replicated state holds.

use bytes::Bytes;
use ottla_log::StoreError;
use ottla_proto::limits::REMOTE_PAGE_OBJECTS;
use ottla_raft::{RemoteLog, RowReader, RowWriter};
use uuid::Uuid;

use crate::object::{get_objects, put_objects};
use crate::{Bucket, Home, Object, RemoteError, Stamp, draft};

const VERSION: u8 = 1;

/// A recovery continued the partition from this version of its remote log, in this leader epoch. Objects of earlier
/// epochs and later versions may hold records that the recovery lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LostHistory {
    pub leader_epoch: i32,
    pub version: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Index {
    pub home: Home,
    /// In offset order.
    pub objects: Vec<Object>,
    /// Since when the first object has held deleted records.
    pub trimmed_since_ms: Option<i64>,
    pub lost: Vec<LostHistory>,
}

impl Index {
    pub fn new(home: Home) -> Index {
        Index {
            home,
            objects: Vec::new(),
            trimmed_since_ms: None,
            lost: Vec::new(),
        }
    }

    pub fn of(log: &RemoteLog) -> Result<Index, StoreError> {
        let mut row = RowReader::new("the index of a remote log", VERSION, &log.index)?;
        let mut index = Index::new(Home {
            topic_id: Uuid::from_u64_pair(row.u64()?, row.u64()?),
            index: row.i32()?,
        });
        index.trimmed_since_ms = Some(row.i64()?).filter(|ms| *ms >= 0);
        for _ in 0..row.count(12)? {
            index.lost.push(LostHistory {
                leader_epoch: row.i32()?,
                version: row.u64()?,
            });
        }
        index.objects = get_objects(&mut row)?;
        row.end()?;
        Ok(index)
    }

    pub fn encode(&self) -> Bytes {
        let mut row = RowWriter::new(VERSION, 128 + 80 * self.objects.len());
        let (high, low) = self.home.topic_id.as_u64_pair();
        row.u64(high).u64(low).i32(self.home.index);
        row.i64(self.trimmed_since_ms.unwrap_or(-1));
        row.u32(self.lost.len() as u32);
        for lost in &self.lost {
            row.i32(lost.leader_epoch).u64(lost.version);
        }
        put_objects(&mut row, &self.objects);
        row.finish()
    }

    /// The size of the batches in objects that end after `start_offset`.
    pub fn record_bytes(&self, start_offset: i64) -> u64 {
        let live = self.objects.iter().filter(|o| o.end_offset > start_offset);
        live.map(|object| object.record_bytes).sum()
    }

    pub fn is_of_lost_history(&self, stamp: &Stamp) -> bool {
        let is_later = |lost: &LostHistory| {
            stamp.leader_epoch < lost.leader_epoch && stamp.version >= lost.version
        };
        self.lost.iter().any(is_later)
    }

    /// Adds the next data object, and uploads the pages that it completes. No page begins before `start_offset`.
    pub async fn push(
        &mut self,
        object: Object,
        start_offset: i64,
        bucket: &Bucket,
        mut stamp: impl FnMut() -> Stamp,
    ) -> Result<(), RemoteError> {
        self.objects.push(object);
        while let Some(from) = self.objects.len().checked_sub(REMOTE_PAGE_OBJECTS) {
            let last = &self.objects[from..];
            if last[0].start_offset < start_offset || last.iter().any(|o| o.level != last[0].level)
            {
                break;
            }
            let page = draft::upload_page(bucket, self.home, stamp(), last).await?;
            self.objects.splice(from.., [page]);
        }
        Ok(())
    }
}
