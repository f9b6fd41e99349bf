//! Gathers what RocksDB appends to blob files, so that another thread writes it with one system call per file.
//!
//! A reference is therefore visible before its batch is in the file. A reader that meets the end of the file takes the
//! rest from here, also while the disk is full or after it has failed.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::mem::take;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use super::files::{Handle, Held};
use crate::blob::SLICES_MAX;

/// The start of a body, which includes the batch's checksum.
const COMPARED_BYTES: usize = 64;
const COPIES_BYTES: usize = 16 << 10;

/// Consecutive bytes of a blob file.
pub(super) struct Run {
    pub file: Arc<Handle>,
    offset: u64,
    pieces: Vec<Bytes>,
    pub bytes: usize,
}

impl Run {
    #[allow(unsafe_code, reason = "std has no positioned, vectored write")]
    pub fn write(&self) -> io::Result<()> {
        let mut slices = Vec::from_iter(self.pieces.iter().map(|piece| IoSlice::new(piece)));
        let (mut rest, mut at) = (&mut slices[..], self.offset as i64);
        while !rest.is_empty() {
            let (file, count) = (self.file.file.as_raw_fd(), rest.len().min(SLICES_MAX));
            // SAFETY: an `IoSlice` has the layout of an `iovec`, and these are valid during the call.
            let written = unsafe { nix::libc::pwritev(file, rest.as_ptr().cast(), count as _, at) };
            match usize::try_from(written).map_err(|_| io::Error::last_os_error()) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    IoSlice::advance_slices(&mut rest, written);
                    at += written as i64;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

#[derive(Default)]
pub(super) struct Queue {
    /// One for each file.
    runs: Vec<Run>,
    /// WAL records that follow queued blob data.
    records: Vec<Held>,
    /// The runs between [`Queue::take`] and [`Queue::finish`].
    taken: Arc<[Run]>,
    is_writing: bool,
    expected: VecDeque<Bytes>,
    copies: BytesMut,
    #[cfg(test)]
    pub copied_bytes: usize,
}

impl Queue {
    /// Announces the bodies of the batches that RocksDB is about to append, in order. They are queued in place of
    /// RocksDB's copies, which would have to be copied again. Data that matches no announcement is copied.
    pub fn expect(&mut self, bodies: impl Iterator<Item = Bytes>) {
        self.expected.clear();
        self.expected.extend(bodies);
    }

    pub fn is_active(&self) -> bool {
        self.is_writing || !self.runs.is_empty()
    }

    /// False for a WAL record that follows no queued data, which the caller writes.
    pub fn push(&mut self, file: &Arc<Handle>, offset: u64, data: &[u8]) -> bool {
        if !file.is_blob {
            if self.is_active() {
                Held::push(&mut self.records, file, offset, data);
            }
            return self.is_active();
        }
        let (piece, bytes) = (self.keep(data), data.len());
        match self.runs.iter_mut().find(|r| Arc::ptr_eq(&r.file, file)) {
            Some(run) => {
                run.pieces.push(piece);
                run.bytes += bytes;
            }
            None => self.runs.push(Run {
                file: file.clone(),
                offset,
                pieces: vec![piece],
                bytes,
            }),
        }
        true
    }

    fn keep(&mut self, data: &[u8]) -> Bytes {
        let start = &data[..data.len().min(COMPARED_BYTES)];
        let is_same = |body: &Bytes| body.len() == data.len() && body.starts_with(start);
        if self.expected.front().is_some_and(is_same)
            && let Some(body) = self.expected.pop_front()
        {
            return body;
        }
        #[cfg(test)]
        {
            self.copied_bytes += data.len();
        }
        if self.copies.capacity() < data.len() {
            self.copies.reserve(data.len().max(COPIES_BYTES));
        }
        self.copies.extend_from_slice(data);
        self.copies.split().freeze()
    }

    /// The caller writes the runs, then passes the records on, and then calls [`Queue::finish`].
    pub fn take(&mut self) -> (Arc<[Run]>, Vec<Held>) {
        self.is_writing = self.is_active();
        self.taken = take(&mut self.runs).into();
        (self.taken.clone(), take(&mut self.records))
    }

    /// Copies the queued bytes of a file into `buffer`, which begins at `offset`. Returns how many bytes precede them,
    /// which are in the file.
    pub fn read(&self, path: &Path, offset: u64, buffer: &mut [u8]) -> usize {
        let (end, mut stored) = (offset + buffer.len() as u64, buffer.len());
        let runs = self.taken.iter().chain(&self.runs);
        for run in runs.filter(|run| run.file.path == path) {
            let mut at = run.offset;
            for piece in &run.pieces {
                let (from, to) = (at.max(offset), end.min(at + piece.len() as u64));
                if from < to {
                    let (start, length) = ((from - offset) as usize, (to - from) as usize);
                    buffer[start..][..length]
                        .copy_from_slice(&piece[(from - at) as usize..][..length]);
                    stored = stored.min(start);
                }
                at += piece.len() as u64;
            }
        }
        stored
    }

    /// False if records have arrived meanwhile that no later writer of blob data would take.
    pub fn finish(&mut self) -> bool {
        self.taken = Arc::default();
        self.is_writing = self.runs.is_empty() && !self.records.is_empty();
        !self.is_writing
    }
}
