//! Keeps the lookup tables equal to their topics. Every task reads all of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ottla_connect::error::ConnectError;
use ottla_connect_sdk::base::job::Counts;
use ottla_connect_sdk::base::secrets;
use ottla_connect_sdk::base::system::now_ms;
use ottla_connect_sdk::clients::client::KafkaConfig;
use ottla_connect_sdk::clients::{converters, native};
use ottla_connect_sdk::sinks::context::JobContext;
use ottla_sql::engine::{Lookups, Rule};
use ottla_sql::value::{DataError, Decoder, MissingColumn};
use rdkafka::Offset;

use super::consumers::{Polled, Reader};
use super::converted::TableConverters;
use super::decode::Held;
use super::fault::Fault;
use super::topics::Topic;

/// The most records that one poll applies to a table.
const POLL_RECORDS: usize = 10_000;

struct Table {
    topic: Arc<str>,
    reader: Reader,
    converters: TableConverters,
    held: Option<Held>,
    /// `None` if the statement uses only the key, so the value can be anything.
    decoder: Option<Decoder>,
    /// Reads the join column from the value, to compare it with the record key in the first record.
    key_check: Option<Decoder>,
    /// The partitions that have not been read to their end once.
    loading: BTreeSet<i32>,
    /// The errors of the keys whose latest record is bad. A later record can still correct one.
    bad: BTreeMap<Vec<u8>, String>,
}

pub struct Tables {
    pub lookups: Lookups,
    tables: Vec<Table>,
    /// `errors.tolerance=all`
    tolerate: bool,
    has_logged: bool,
}

impl Tables {
    pub fn open(
        rule: &Rule,
        topics: &[Topic],
        base: &KafkaConfig,
        context: &JobContext,
        converters: &converters::Context,
    ) -> Result<Tables, Fault> {
        let mut tables = Vec::new();
        for (table, topic) in rule.plan().lookups.iter().zip(topics) {
            let reader = Reader::of_table(base, &topic.name)?;
            let partitions = 0..topic.partitions;
            reader.assign(
                partitions
                    .clone()
                    .map(|p| (topic.name.as_str(), p, Offset::Beginning)),
            )?;
            let source = &table.source;
            tables.push(Table {
                topic: topic.name.as_str().into(),
                reader,
                converters: TableConverters::new(&source.name, &context.props, converters)
                    .map_err(Fault::Fail)?,
                held: None,
                decoder: (source.width() > 0)
                    .then(|| Decoder::new(&source.columns, source.keep_all)),
                key_check: Some(Decoder::new(std::slice::from_ref(&table.key), false)),
                loading: partitions.collect(),
                bad: BTreeMap::new(),
            });
        }
        Ok(Tables {
            lookups: Lookups::new(rule),
            tables,
            tolerate: context.handler.policy.tolerate,
            has_logged: false,
        })
    }

    pub fn waiting(&self) -> Option<&ConnectError> {
        self.tables
            .iter()
            .find_map(|table| Some(&table.held.as_ref()?.cause))
    }

    pub fn are_loaded(&self) -> bool {
        self.tables.iter().all(|table| table.loading.is_empty())
    }

    pub fn missing_columns(&self) -> impl Iterator<Item = MissingColumn> {
        let decoders = self
            .tables
            .iter()
            .filter_map(|table| table.decoder.as_ref());
        decoders.flat_map(Decoder::missing)
    }

    /// Applies the records that have arrived. Waits only for tables that are still loading.
    pub fn poll(&mut self, wait: Duration, counts: &mut Counts) -> Result<(), Fault> {
        for (index, table) in self.tables.iter_mut().enumerate() {
            let mut wait = if table.loading.is_empty() {
                Duration::ZERO
            } else {
                wait
            };
            for _ in 0..POLL_RECORDS {
                let record = if let Some(held) = table.held.take() {
                    held.record
                } else {
                    match table.reader.poll(std::mem::take(&mut wait))? {
                        Polled::Record(message) => native::record(&message, table.topic.clone()),
                        Polled::End(partition) => {
                            table.loading.remove(&partition);
                            if table.loading.is_empty()
                                && let Some((_, error)) = table.bad.pop_first()
                            {
                                return Err(Fault::Fail(ConnectError::data(error)));
                            }
                            continue;
                        }
                        Polled::Nothing => break,
                    }
                };
                let (key, value) = match table.converters.convert(&record) {
                    Ok(converted) => converted,
                    Err(cause) => {
                        table.held = Some(Held {
                            record: record.clone(),
                            cause,
                        });
                        break;
                    }
                };
                let key = &*key;
                table.bad.remove(key);
                if let Ok(Some(json)) = &value
                    && let Some(decoder) = table.key_check.take()
                    && differs_from_key(&decoder, json, key)
                {
                    tracing::warn!(
                        "the join column in a value of {} differs from its record key. Lookups match the record key only",
                        record.topic
                    );
                }
                let Err(error) = value.and_then(|json| {
                    apply(
                        &mut self.lookups,
                        index,
                        table.decoder.as_ref(),
                        key,
                        json.as_deref(),
                    )
                }) else {
                    continue;
                };
                // Compaction would remove the key's earlier value too.
                self.lookups.delete(index, key);
                let (topic, partition, offset) = (&record.topic, record.partition, record.offset);
                let error =
                    format!("lookup record {topic}-{partition} at offset {offset}: {error}");
                counts.errors += 1;
                counts.last_error_ms = now_ms() as u64;
                if !self.tolerate {
                    table.bad.insert(key.to_vec(), error);
                    continue;
                }
                counts.skipped += 1;
                if !std::mem::replace(&mut self.has_logged, true) {
                    let error = secrets::hide(&error);
                    tracing::warn!("skipped {error}. Further bad lookup records are only counted");
                }
            }
        }
        Ok(())
    }
}

fn differs_from_key(decoder: &Decoder, json: &[u8], key: &[u8]) -> bool {
    let value = decoder.json(json).ok().and_then(|mut row| row.pop());
    value.is_some_and(|value| {
        !value.is_null() && value.to_string() != String::from_utf8_lossy(key).trim_matches('"')
    })
}

/// Sets or deletes the row of a key.
pub fn apply(
    lookups: &mut Lookups,
    table: usize,
    decoder: Option<&Decoder>,
    key: &[u8],
    value: Option<&[u8]>,
) -> Result<(), DataError> {
    let Some(json) = value else {
        lookups.delete(table, key);
        return Ok(());
    };
    let row = decoder.map(|decoder| decoder.json(json)).transpose()?;
    lookups.upsert(table, key, row.unwrap_or_default())
}
