//! Reads the records of Avro and Parquet files, whichever program wrote them.

pub mod avro;
pub mod parquet;

/// The limit for a record's text and for an Avro block.
pub const RECORD_BYTES_MAX: usize = 32 << 20;

pub type Input = Box<dyn std::io::BufRead>;
pub type Result<T> = std::result::Result<T, String>;

pub fn text(error: impl ToString) -> String {
    error.to_string()
}

pub fn too_large() -> String {
    format!(
        "a record or block is larger than the limit of {} MiB",
        RECORD_BYTES_MAX >> 20
    )
}
