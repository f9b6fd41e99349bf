//! Lookup tables, and the steps that read them.

use foldhash::fast::RandomState;
use indexmap::IndexMap;

use super::Rule;
use super::packed::{Packed, map_allocation};
use crate::plan::{Lookup, Step};
use crate::value::{DataError, Datum, Row, Type};

/// The current rows of a rule's lookup tables. A `table` is an index in the plan's `lookups`.
#[derive(Debug)]
pub struct Lookups {
    rule: Rule,
    tables: Vec<IndexMap<Packed, Packed, RandomState>>,
    heap: usize,
}

impl Lookups {
    pub fn new(rule: &Rule) -> Lookups {
        Lookups {
            rule: rule.clone(),
            tables: vec![IndexMap::default(); rule.plan().lookups.len()],
            heap: 0,
        }
    }

    /// Sets the row of a key. The key is UTF-8 text or a JSON string, and the row was decoded with
    /// the table's columns.
    pub fn upsert(&mut self, table: usize, record_key: &[u8], row: Row) -> Result<(), DataError> {
        if row.len() != self.rule.plan().lookups[table].source.width() {
            return Err(DataError::new("the row was decoded for another table"));
        }
        let key = self.key(table, record_key)?;
        let row = Packed::from_values(&row, &mut Vec::new());
        self.remove(table, &key);
        self.heap += key.heap_size() + row.heap_size();
        self.tables[table].insert(key, row);
        Ok(())
    }

    pub fn delete(&mut self, table: usize, record_key: &[u8]) {
        // `upsert` refuses an invalid key, so it has no row.
        if let Ok(key) = self.key(table, record_key) {
            self.remove(table, &key);
        }
    }

    /// The memory that all tables take.
    pub fn bytes(&self) -> usize {
        let maps = self.tables.iter().map(IndexMap::capacity);
        self.heap + maps.map(map_allocation::<Packed, Packed>).sum::<usize>()
    }

    fn remove(&mut self, table: usize, key: &Packed) {
        if let Some(row) = self.tables[table].swap_remove(key) {
            self.heap -= key.heap_size() + row.heap_size();
        }
    }

    fn key(&self, table: usize, record_key: &[u8]) -> Result<Packed, DataError> {
        let text = str::from_utf8(record_key)
            .map_err(|_| DataError::new("the record key of a lookup table must be UTF-8 text"))?;
        let quoted = text.starts_with('"');
        let mut key = match quoted.then(|| serde_json::from_str::<String>(text)) {
            Some(Ok(unquoted)) => Datum::from(unquoted),
            _ => Datum::text(text),
        };
        let ty = self.rule.plan().lookups[table].key.ty;
        if ty != Type::Any {
            key = key.cast(ty).map_err(|error| error.within("record key"))?;
        }
        let mut bytes = Vec::new();
        key.write_key(&mut bytes);
        Ok(Packed::new(&bytes))
    }

    /// Runs filters and joins on a row. Returns whether the row passes.
    pub(super) fn apply(&self, steps: &[Step], row: &mut Row) -> Result<bool, DataError> {
        for step in steps {
            let passes = match step {
                Step::Filter(condition) => condition.test(row)?,
                Step::Lookup(lookup) => self.join(lookup, row)?,
            };
            if !passes {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn join(&self, lookup: &Lookup, row: &mut Row) -> Result<bool, DataError> {
        let width = row.len();
        let key = lookup.key.eval(row)?;
        let mut bytes = Vec::new();
        key.write_key(&mut bytes);
        if let Some(found) = self.tables[lookup.table].get(bytes.as_slice())
            && !key.is_null()
        {
            row.push(key);
            row.extend(found.values());
            match &lookup.condition {
                Some(condition) if !condition.test(row)? => row.truncate(width),
                _ => return Ok(true),
            }
        }
        let columns = 1 + self.rule.plan().lookups[lookup.table].source.width();
        row.resize(width + columns, Datum::Null);
        Ok(lookup.left)
    }
}
