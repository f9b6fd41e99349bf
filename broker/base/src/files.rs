//! Reads configuration files.

use std::io::Read;
use std::path::Path;

use crate::properties::{self, MAX_FILE_BYTES};

/// A text file in any of the encodings that editors save, if it is no longer than a configuration can be.
pub fn read_text(path: &Path) -> Result<String, String> {
    let mut bytes = Vec::new();
    let limit = MAX_FILE_BYTES as u64 + 1;
    let read = std::fs::File::open(path).and_then(|f| f.take(limit).read_to_end(&mut bytes));
    read.map_err(|e| e.to_string())?;
    if bytes.len() > MAX_FILE_BYTES {
        return Err(format!("longer than {MAX_FILE_BYTES} bytes"));
    }
    properties::decode(&bytes).map_err(|e| e.to_string())
}
