//! Types, values, and rows from and to JSON.
//!
//! | module | contents |
//! | --- | --- |
//! | `datum`, `text`, `decimal`, `types` | values and their types |
//! | `cast`, `compare`, `number`, `time` | conversions, ordering and keys |
//! | `binary` | the encoding that is stored in topics |
//! | `json`, `decoder`, `connect` | records to rows |
//! | `writer` | rows to JSON |

pub mod binary;
mod cast;
mod compare;
mod connect;
mod datum;
mod decimal;
mod decoder;
mod error;
pub(crate) mod json;
mod number;
mod text;
pub(crate) mod time;
mod types;
mod writer;

pub use datum::Datum;
pub use decimal::{Decimal, Rounding};
pub use decoder::{Column, Decoder, MissingColumn};
pub use error::DataError;
pub use text::Text;
pub use types::Type;
pub use writer::ObjectWriter;

pub(crate) use decimal::big_power;
pub(crate) use error::shorten;
pub(crate) use text::ShortText;

/// The values of a record, by column index.
pub type Row = Vec<Datum>;
