//! Schemas of records: by their numbers objects are told apart, and of them come the columns of Parquet.

use std::collections::HashMap;
use std::sync::Arc;

use ottla_connect::data::{SchemaRef, SinkRecord};
use ottla_connect::error::ConnectError;

use super::parquet::{Codec, Source, Table};

/// Schemas that are remembered.
const REMEMBERED: usize = 10_000;

/// What an object has records of.
#[derive(Clone, Debug, Default)]
pub struct Described {
    /// Of key and value; the same in each process, by what the schemas say. 0 is no schema.
    pub number: u64,
    /// Where objects are Parquet.
    pub table: Option<Arc<Table>>,
}

pub struct Schemas {
    parquet: Option<(Source, Codec)>,
    /// By the addresses of the schemas, which are kept alive here.
    known: HashMap<[usize; 2], Known>,
}

struct Known {
    _kept: [Option<SchemaRef>; 2],
    described: Result<Described, ConnectError>,
}

impl Schemas {
    pub fn new(parquet: Option<(Source, Codec)>) -> Schemas {
        Schemas {
            parquet,
            known: HashMap::new(),
        }
    }

    /// An error is that of every record with these schemas.
    pub fn of(&mut self, record: &SinkRecord) -> Result<Described, ConnectError> {
        let schemas = match &self.parquet {
            Some((source, _)) => source.schemas(record),
            None => [None, record.value.schema.as_ref()],
        };
        if schemas == [None, None] && self.parquet.is_none() {
            return Ok(Described::default());
        }
        let addresses = schemas.map(|s| s.map_or(0, |s| Arc::as_ptr(s) as usize));
        if let Some(known) = self.known.get(&addresses) {
            return known.described.clone();
        }
        if self.known.len() >= REMEMBERED {
            self.known.clear();
        }
        let table = self
            .parquet
            .as_ref()
            .map(|(source, codec)| Table::of(record, source, *codec));
        let described = table.transpose().map(|table| Described {
            number: number(schemas),
            table: table.map(Arc::new),
        });
        let known = Known {
            _kept: schemas.map(|s| s.cloned()),
            described: described.clone(),
        };
        self.known.insert(addresses, known);
        described
    }
}

/// FNV-1a of their text.
fn number(schemas: [Option<&SchemaRef>; 2]) -> u64 {
    let texts = schemas.into_iter().flatten().map(|s| format!("{s:?}"));
    let text = texts.collect::<Vec<_>>().join("\n");
    if text.is_empty() {
        return 0;
    }
    text.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}
