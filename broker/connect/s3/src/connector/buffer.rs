//! The bytes of an object that is not written yet: in memory, or in a spool file where there are too many.

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use ottla_connect_sdk::base::spool::Spool;

/// What somebody has of the worker's budget of memory. It is given back when this is dropped.
pub struct Share {
    bytes: usize,
    held: Arc<AtomicUsize>,
}

impl Share {
    pub fn new(held: Arc<AtomicUsize>, bytes: usize) -> Share {
        held.fetch_add(bytes, Ordering::Relaxed);
        Share { bytes, held }
    }

    pub fn set(&mut self, bytes: usize) {
        // Never below what it is in between, so that it cannot be less than nothing.
        self.held.fetch_add(bytes, Ordering::Relaxed);
        self.held.fetch_sub(self.bytes, Ordering::Relaxed);
        self.bytes = bytes;
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.held.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// A file of the spool. It goes when this is dropped.
struct Spooled {
    path: PathBuf,
    bytes: u64,
    spool: Arc<Spool>,
}

impl Drop for Spooled {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.path);
        self.spool.give_back(self.bytes);
    }
}

/// What is in memory of a large object is in pieces of this size: it grows without being copied, and is sent as it is.
const PIECE_BYTES: usize = 1 << 20;

pub struct Buffer {
    pieces: Vec<Vec<u8>>,
    share: Share,
    file: Option<Spooled>,
}

impl Buffer {
    pub fn new(held: Arc<AtomicUsize>) -> Buffer {
        Buffer {
            pieces: Vec::new(),
            share: Share::new(held, 0),
            file: None,
        }
    }

    pub fn push(&mut self, bytes: &[u8]) {
        let room = |piece: &Vec<u8>| piece.len() + bytes.len() <= PIECE_BYTES;
        if !self.pieces.last().is_some_and(room) {
            let mut piece = Vec::new();
            // Most of ten thousand outputs have little: the first piece grows as it needs to.
            if !self.pieces.is_empty() {
                piece.reserve_exact(PIECE_BYTES);
            }
            self.share.set(self.share.bytes + piece.capacity());
            self.pieces.push(piece);
        }
        let piece = self.pieces.last_mut().expect("there is one now");
        let before = piece.capacity();
        piece.extend_from_slice(bytes);
        if piece.capacity() != before {
            let grown = piece.capacity() - before;
            self.share.set(self.share.bytes + grown);
        }
    }

    pub fn memory_bytes(&self) -> usize {
        self.share.bytes
    }

    /// Moves what is in memory to the end of its file; or leaves it there and says so, if the spool or its disk is
    /// full. The file is open only meanwhile: ten thousand outputs must not hold ten thousand files open.
    pub fn spool(&mut self, spool: &Arc<Spool>) -> io::Result<bool> {
        let bytes = self.pieces.iter().map(Vec::len).sum::<usize>() as u64;
        if !spool.take(bytes) {
            return Ok(false);
        }
        let file = self.file.get_or_insert_with(|| Spooled {
            path: spool.path(),
            bytes: 0,
            spool: spool.clone(),
        });
        if let Err(error) = append(&file.path, file.bytes, &self.pieces) {
            spool.give_back(bytes);
            return match error.kind() {
                ErrorKind::StorageFull | ErrorKind::QuotaExceeded => Ok(false),
                _ => Err(error),
            };
        }
        file.bytes += bytes;
        self.pieces = Vec::new();
        self.share.set(0);
        Ok(true)
    }

    /// All of it, in pieces.
    pub fn pieces(mut self) -> io::Result<Vec<Vec<u8>>> {
        let in_memory = std::mem::take(&mut self.pieces);
        let mut all = Vec::new();
        let mut file = self.read()?;
        loop {
            let mut piece = Vec::new();
            if file
                .by_ref()
                .take(PIECE_BYTES as u64)
                .read_to_end(&mut piece)?
                == 0
            {
                break;
            }
            all.push(piece);
        }
        all.extend(in_memory);
        Ok(all)
    }

    /// All of it, piece by piece.
    pub fn read(self) -> io::Result<Contents> {
        let spooled = match &self.file {
            Some(spooled) => {
                let file = File::open(&spooled.path)?;
                if file.metadata()?.len() < spooled.bytes {
                    return Err(io::Error::other(
                        "the spool file is shorter than what was written",
                    ));
                }
                Some(file.take(spooled.bytes))
            }
            None => None,
        };
        Ok(Contents {
            spooled,
            buffer: self,
            piece: 0,
            at: 0,
        })
    }
}

/// Behind so many bytes. What an earlier try has written behind them goes.
fn append(path: &Path, end: u64, pieces: &[Vec<u8>]) -> io::Result<()> {
    let mut options = OpenOptions::new();
    // One that is gone must not come back with a hole.
    let mut file = options.append(true).create(end == 0).open(path)?;
    if file.metadata()?.len() > end {
        file.set_len(end)?;
    }
    pieces.iter().try_for_each(|piece| file.write_all(piece))
}

/// What is in the file, and then what is in memory.
pub struct Contents {
    spooled: Option<io::Take<File>>,
    buffer: Buffer,
    piece: usize,
    at: usize,
}

impl Read for Contents {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if let Some(file) = &mut self.spooled {
            match file.read(into)? {
                0 if !into.is_empty() => self.spooled = None,
                read => return Ok(read),
            }
        }
        while let Some(piece) = self.buffer.pieces.get(self.piece) {
            let read = (&piece[self.at..]).read(into)?;
            self.at += read;
            if read > 0 || into.is_empty() {
                return Ok(read);
            }
            (self.piece, self.at) = (self.piece + 1, 0);
        }
        Ok(0)
    }
}

const LENGTH_BYTES: usize = size_of::<u64>();

/// Appends what `write` appends, preceded by its length.
pub fn write_framed<E>(
    out: &mut Vec<u8>,
    write: impl FnOnce(&mut Vec<u8>) -> Result<(), E>,
) -> Result<(), E> {
    let at = out.len();
    out.extend_from_slice(&[0; LENGTH_BYTES]);
    write(out)?;
    let length = (out.len() - at - LENGTH_BYTES) as u64;
    out[at..at + LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
    Ok(())
}

/// Appends the contents of the next frame to `out`.
pub fn read_framed(from: &mut impl Read, out: &mut Vec<u8>) -> io::Result<()> {
    let mut length = [0; LENGTH_BYTES];
    from.read_exact(&mut length)?;
    let length = u64::from_le_bytes(length);
    if from.take(length).read_to_end(out)? as u64 != length {
        return Err(ErrorKind::UnexpectedEof.into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_object_is_in_pieces_and_read_as_one() {
        let held = Arc::new(AtomicUsize::new(0));
        let mut buffer = Buffer::new(held.clone());
        let line = |n: usize| vec![n as u8; 300_000];
        (0..9).for_each(|n| buffer.push(&line(n)));
        assert_eq!(buffer.pieces.len(), 3);
        assert!(buffer.pieces.iter().all(|p| p.len() <= PIECE_BYTES));
        let most: usize = buffer.pieces.iter().map(Vec::capacity).sum();
        assert_eq!(held.load(Ordering::Relaxed), most);
        let whole = (0..9).flat_map(line).collect::<Vec<_>>();
        let mut read = Vec::new();
        buffer.read().unwrap().read_to_end(&mut read).unwrap();
        assert!(read == whole, "{} bytes", read.len());
        assert_eq!(held.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn memory_and_file_are_one_and_leave_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let held = Arc::new(AtomicUsize::new(0));
        let mut buffer = Buffer::new(held.clone());
        buffer.push(b"one ");
        let spool = Arc::new(Spool::begin(dir.path(), 8).unwrap());
        assert!(buffer.spool(&spool).unwrap());
        assert_eq!(held.load(Ordering::Relaxed), 0);
        buffer.push(b"two ");
        assert!(buffer.spool(&spool).unwrap());
        buffer.push(b"three");
        assert!(!buffer.spool(&spool).unwrap(), "there are 8 bytes");
        assert!(held.load(Ordering::Relaxed) >= 5);
        assert_eq!(buffer.pieces().unwrap().concat(), b"one two three");
        assert_eq!(held.load(Ordering::Relaxed), 0);
        assert!(spool.take(8));
        drop(spool);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
