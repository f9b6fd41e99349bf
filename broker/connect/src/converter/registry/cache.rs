//! The schemas that a converter has fetched. The least recently used one is evicted first.

use std::collections::BTreeMap;
use std::sync::Arc;

use foldhash::fast::RandomState;
use indexmap::IndexMap;
use ottla_budget::{Lease, Refusal, Retry, SCHEMAS};
use ottla_schema::{Dependency, Schema};

use super::source::{Registered, SchemaId, SchemaSource};
use crate::codec::Decoder;
use crate::error::ConnectError;

pub const CACHE_ENTRIES: usize = 10_000;
/// Of schema text, including references and built-in imports.
pub const CACHE_BYTES: usize = 32 << 20;

/// Versions, and ids in a registry with contexts, depend on the topic.
type Key = (Arc<str>, SchemaId);

/// Failures are cached too, because they would repeat.
pub(super) struct Entry {
    pub registered: Arc<Registered>,
    pub schema: Result<Schema, ConnectError>,
    /// By the record name in the subject.
    pub decoders: BTreeMap<Option<String>, Result<Decoder, ConnectError>>,
    bytes: usize,
    last_use: u64,
    pub memory: Lease,
}

/// The record is not bad, so the task waits and shows the cause in its status.
fn refused(refusal: Refusal) -> ConnectError {
    ConnectError::retriable("Cannot load a schema")
        .because(ConnectError::retriable(refusal.to_string()))
}

impl Entry {
    fn parse(registered: Registered) -> Entry {
        let dependencies = registered.dependencies.iter();
        let dependencies: Vec<_> = dependencies
            .map(|(name, text)| Dependency { name, text })
            .collect();
        let lease = SCHEMAS.lease();
        let schema =
            lease.keep(|| Schema::parse(registered.format, &registered.text, &dependencies));
        let text = registered.text.len() + dependencies.iter().map(|d| d.text.len()).sum::<usize>();
        // Each Protobuf schema has its own copy of the built-in files that it imports.
        let compiled = match &schema {
            Ok(Schema::Protobuf(schema)) => {
                let files = schema.file().parent_pool().file_descriptor_protos();
                files.map(prost::Message::encoded_len).sum()
            }
            _ => 0,
        };
        Entry {
            schema: schema
                .map_err(|error| ConnectError::data(format!("Cannot parse the schema: {error}"))),
            bytes: text.max(compiled),
            registered: Arc::new(registered),
            decoders: BTreeMap::new(),
            last_use: 0,
            memory: lease,
        }
    }
}

#[derive(Default)]
pub(super) struct Cache {
    entries: IndexMap<Key, Entry, RandomState>,
    bytes: usize,
    uses: u64,
    retry: Retry,
}

impl Cache {
    pub fn get_or_fetch(
        &mut self,
        key: Key,
        subject: impl FnOnce() -> Option<String>,
        source: &mut dyn SchemaSource,
    ) -> Result<&mut Entry, ConnectError> {
        let index = match self.entries.get_index_of(&key) {
            Some(index) => index,
            None => {
                self.retry.wait().map_err(refused)?;
                let registered = source.schema(key.1, subject().as_deref())?;
                let entry = ottla_budget::run(|| Entry::parse(registered));
                let entry = entry.map_err(|refusal| self.back_off(refusal, source))?;
                self.bytes += entry.bytes;
                while (self.entries.len() >= CACHE_ENTRIES || self.bytes > CACHE_BYTES)
                    && self.evict().is_some()
                {
                    source.evicted();
                }
                self.entries.insert_full(key, entry).0
            }
        };
        self.uses += 1;
        let entry = &mut self.entries[index];
        entry.last_use = self.uses;
        Ok(entry)
    }

    /// Makes room in the service budget, and delays the next fetch.
    pub fn back_off(&mut self, refusal: Refusal, source: &mut dyn SchemaSource) -> ConnectError {
        self.entries.drain(..).for_each(|_| source.evicted());
        self.bytes = 0;
        self.retry.delay(&refusal);
        refused(refusal)
    }

    fn evict(&mut self) -> Option<()> {
        let oldest = (0..self.entries.len()).min_by_key(|index| self.entries[*index].last_use)?;
        self.bytes -= self.entries.swap_remove_index(oldest)?.1.bytes;
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn built_in_imports_count_towards_the_limit() {
        let entry = Entry::parse(Registered {
            format: ottla_schema::Format::Protobuf,
            text: "syntax = 'proto3'; import 'confluent/meta.proto'; message M {}".into(),
            ..Registered::default()
        });
        assert!(
            (2000..5000).contains(&(CACHE_BYTES / entry.bytes)),
            "{}",
            entry.bytes
        );
    }
}
