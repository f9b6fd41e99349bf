//! Reads, decodes and produces records.
//!
//! A [`Reader`] returns the committed records of a [`Selection`], and [`read_one`] a single one.
//! [`Browser`] pages through a topic in time order. A [`Decoder`] turns a record into a [`RecordView`].

mod browse;
mod decode;
mod fetch;
mod merge;
mod produce;
mod reader;
mod selection;
mod tail;
mod view;

use std::time::Duration;

use ottla_client::Backoff;

pub use crate::schemas::{fetch_reference, fetch_root};
pub use browse::{Browser, Query, Update, keep_newest};
pub use decode::{Decoded, Decoder, Part};
pub use merge::Order;
pub use ottla_connect::data::{RawHeader, RawRecord};
pub use produce::{Destination, NewRecord, Produced, Producer};
pub use reader::{Event, Reader, read_one};
pub use selection::{Bound, Selection};
pub use tail::Tail;
pub use view::{Encoding, HeaderView, PREVIEW_BYTES, Payload, RecordView};

/// Delays between the attempts to reach a partition.
fn backoff() -> Backoff {
    Backoff::new(Duration::from_millis(50), Duration::from_secs(1))
}
