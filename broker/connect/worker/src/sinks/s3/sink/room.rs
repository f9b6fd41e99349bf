//! Where records of open objects stay: in memory, in files, or with the brokers until there is room.

use std::sync::atomic::Ordering;

use ottla_connect::sink::{Report, SinkError};

use super::{Open, S3Sink, fatal};

/// Records are taken until this many objects wait to be put.
const WAITING_MAX: usize = 16;
/// No more records are taken while objects are due, cannot be closed yet (see
/// [`ottla_connect::rotate::Outputs::is_overdue`]), and hold so much.
const OVERDUE_BYTES_MAX: u64 = 32 << 20;

impl Open {
    /// Objects that are closed and not put yet.
    fn waiting(&self) -> usize {
        let open = self.outputs.open_count();
        self.buffers.len().saturating_sub(open) + self.putting
    }
}

impl S3Sink {
    pub(super) fn is_crowded(&self) -> bool {
        self.around.held_bytes.load(Ordering::Relaxed) > self.around.memory_bytes
    }

    /// Moves the largest buffers into files until half of the budget is free. If there is no room for them, the
    /// largest objects are closed before their time, and nothing more is taken until they are put.
    pub(super) fn spool(&mut self) -> Result<(), SinkError> {
        self.cramped = false;
        if !self.is_crowded() {
            return Ok(());
        }
        let held = || self.around.held_bytes.load(Ordering::Relaxed);
        let buffers = self.open.values_mut().flat_map(|o| o.buffers.values_mut());
        let mut buffers: Vec<_> = buffers.map(|g| &mut g.buffer).collect();
        buffers.sort_by_key(|b| std::cmp::Reverse(b.memory_bytes()));
        for buffer in buffers {
            if held() <= self.around.memory_bytes / 2 || buffer.memory_bytes() == 0 {
                break;
            }
            let spooled = buffer.spool(&self.around.spool);
            if !spooled.map_err(|e| fatal(format!("ottla.connect.spool.dir: {e}")))? {
                self.cramped = true;
                break;
            }
        }
        if self.cramped && self.open.values().all(|open| open.waiting() == 0) {
            self.close_largest();
        }
        Ok(())
    }

    /// As many as have a quarter of the budget; those that are being made again cannot be closed.
    fn close_largest(&mut self) {
        let open = self.open.iter();
        let open = open.flat_map(|(tp, open)| open.outputs.open().map(|o| (o, tp.clone())));
        let mut open: Vec<_> = open.collect();
        open.sort_by_key(|((_, bytes), _)| std::cmp::Reverse(*bytes));
        let mut closed = 0;
        for ((id, bytes), partition) in open {
            if closed > self.around.memory_bytes as u64 / 4 {
                break;
            }
            let open = self.open.get_mut(&partition).expect("it was open above");
            if !open.outputs.close(id).is_empty() {
                closed += bytes;
            }
        }
        if closed > 0 {
            tracing::warn!(
                "memory and ottla.connect.spool.bytes are full: uploading {closed} bytes early"
            );
        }
    }

    /// Topic-partitions with too much waiting take nothing more until it is put.
    pub(super) fn pressure(&mut self, report: &mut Report) {
        // With nothing to put, only more records can end an object.
        let cramped = self.cramped && self.open.values().any(|open| open.waiting() > 0);
        for (partition, open) in &mut self.open {
            let waiting = open.waiting();
            let overdue = open.outputs.is_overdue();
            let held = || open.outputs.open().map(|(_, bytes)| bytes).sum::<u64>();
            let behind = cramped || waiting > WAITING_MAX || overdue && held() > OVERDUE_BYTES_MAX;
            if behind && !open.paused {
                open.paused = true;
                report.pause.push(partition.clone());
            } else if !cramped && waiting <= WAITING_MAX / 2 && !overdue && open.paused {
                open.paused = false;
                report.resume.push(partition.clone());
            }
        }
    }
}
