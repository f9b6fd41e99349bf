//! Where the records of open objects stay: in memory, in files, or with the brokers until there is room.

use std::sync::atomic::Ordering;

use ottla_connect::sink::Report;

use super::partition::Partition;
use super::{S3Sink, fatal};

/// Records are taken until this many objects wait behind the segment that is being uploaded.
const WAITING_MAX: usize = 16;

impl Partition {
    pub fn has_closed(&self) -> bool {
        !self.segments.closed().is_empty()
    }

    /// A segment without objects counts as one, for its manifest.
    fn waiting(&self) -> usize {
        let closed = self.segments.closed().iter().skip(1);
        closed.map(|segment| segment.objects.len().max(1)).sum()
    }

    fn open_bytes(&self) -> u64 {
        self.segments.open_objects().iter().map(|o| o.bytes).sum()
    }
}

impl S3Sink {
    pub(super) fn is_crowded(&self) -> bool {
        self.around.held_bytes.load(Ordering::Relaxed) > self.around.memory_bytes
    }

    /// Moves the largest buffers into files until half of the budget is free. If there is no room for them, the
    /// largest segments are closed early, and nothing more is taken until they are uploaded.
    pub(super) fn spool(&mut self) {
        self.cramped = false;
        if !self.is_crowded() {
            return;
        }
        match self.spool_largest() {
            Ok(room) => self.cramped = !room,
            Err(error) => self.fail(fatal(format!("ottla.connect.spool.dir: {error}"))),
        }
        if self.cramped && !self.open.values().any(Partition::has_closed) {
            self.close_largest();
        }
    }

    /// Whether the spool had room.
    fn spool_largest(&mut self) -> std::io::Result<bool> {
        let held = || self.around.held_bytes.load(Ordering::Relaxed);
        let contents = self
            .open
            .values_mut()
            .flat_map(|p| p.segments.contents_mut());
        let mut buffers: Vec<_> = contents.map(|c| &mut c.buffer).collect();
        buffers.sort_by_key(|b| std::cmp::Reverse(b.memory_bytes()));
        for buffer in buffers {
            if held() <= self.around.memory_bytes / 2 || buffer.memory_bytes() == 0 {
                break;
            }
            if !buffer.spool(&self.around.spool)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// As many as have a quarter of the budget. Those with a fixed end cannot be closed.
    fn close_largest(&mut self) {
        let partitions = self.open.values_mut();
        let mut partitions: Vec<_> = partitions.filter(|p| !p.segments.has_fixed_end()).collect();
        partitions.sort_by_cached_key(|p| std::cmp::Reverse(p.open_bytes()));
        let mut closed = 0;
        for partition in partitions {
            if closed > self.around.memory_bytes as u64 / 4 {
                break;
            }
            closed += partition.open_bytes();
            partition.segments.close();
        }
        if closed > 0 {
            tracing::warn!(
                "memory and ottla.connect.spool.bytes are full: uploading {closed} bytes early"
            );
        }
    }

    /// Topic-partitions with too much waiting take nothing more until it is uploaded.
    pub(super) fn pressure(&mut self, report: &mut Report) {
        let cramped = self.cramped && self.open.values().any(Partition::has_closed);
        let uploading = self.open.values().any(Partition::is_uploading);
        let is_crowded = self.is_crowded();
        for (name, partition) in &mut self.open {
            // With nothing to upload, only more records can end a segment that is being rebuilt.
            let must_read =
                partition.segments.is_rebuilding() && (!uploading || partition.locating);
            let (cramped, waiting) = match must_read {
                true => (false, 0),
                false => (cramped, partition.waiting()),
            };
            let search = partition.search.as_ref();
            let cramped = cramped || search.is_some_and(|search| search.needs_pause(is_crowded));
            if (cramped || waiting > WAITING_MAX) && !partition.paused {
                partition.paused = true;
                report.pause.push(name.clone());
            } else if !cramped && waiting <= WAITING_MAX / 2 && partition.paused {
                partition.paused = false;
                report.resume.push(name.clone());
            }
        }
    }
}
