//! Background work on stored records: retention, compaction and scrubbing.

pub mod cleaner;
pub mod retention;
pub mod scrub;
