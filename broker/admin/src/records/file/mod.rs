//! Records in files: JSON Lines, which keeps every byte, and CSV for spreadsheets.

mod cell;
mod export;
mod import;
mod line;
mod table;
#[cfg(test)]
mod tests;

pub use export::{Export, ExportUpdate, FileFormat};
pub use import::{Import, Keep};
pub use line::JsonLine;

/// The largest record that is read from a file.
const RECORD_BYTES_MAX: u64 = 128 << 20;
