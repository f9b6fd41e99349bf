//! What becomes of late and bad records.

use std::sync::Arc;

use ottla_connect::data::{RawHeader, RawRecord, TimestampType};
use ottla_connect::errors::{Attempts, Decision, Failure};
use ottla_connect_sdk::base::{record_errors, secrets};
use ottla_sql::engine::Origin;
use ottla_sql::value::DataError;

use super::process::{Halt, Processor};
use crate::sql::decode::Rejection;
use crate::sql::fault::Fault;
use crate::sql::task::cluster::Outgoing;
use crate::sql::task::formats::checkpoint::Tally;
use crate::sql::task::setup::Setup;

/// Stands for an input record that is not at hand.
fn placeholder(topic: &str, origin: Origin, error: &str) -> RawRecord {
    let Origin {
        partition,
        offset,
        timestamp,
    } = origin;
    let value = serde_json::json!({"topic": topic, "partition": partition, "offset": offset, "error": secrets::hide(error)});
    RawRecord {
        topic: topic.into(),
        partition,
        offset,
        timestamp: Some(timestamp),
        timestamp_type: TimestampType::CreateTime,
        key: None,
        value: Some(value.to_string().into()),
        headers: Vec::new(),
    }
}

impl Setup {
    pub(super) fn placeholder(&self, origin: Origin, error: &str) -> RawRecord {
        let (topic, partition) = self.locate(origin.partition);
        placeholder(
            &topic.name,
            Origin {
                partition,
                ..origin
            },
            error,
        )
    }
}

impl Processor<'_> {
    fn count(&self, tally: &mut Tally, record: &RawRecord) {
        let index = self.setup.index_of(&record.topic, record.partition);
        tally.add(index.unwrap_or(record.partition), record.offset, self.now);
    }

    fn send_once(&mut self, record: Outgoing<'_>) -> Result<(), Fault> {
        match self.repeats.contains(&record) {
            true => Ok(()),
            false => self.sink.send(record),
        }
    }

    pub fn late(&mut self, tally: &mut Tally, record: &RawRecord) -> Result<(), Fault> {
        self.count(tally, record);
        let late = &mut self.counts.sql.get_or_insert_default().late;
        *late += 1;
        let (topic, partition, offset) = (&*record.topic, record.partition, record.offset);
        if *late == 1 {
            tracing::warn!(
                "{}: the record at offset {offset} of {topic}-{partition} is late, so results can lack it. \
                 The task's status has the remedy. Further late records are not logged",
                self.setup.handler.connector
            );
        }
        let Some(late_topic) = &self.setup.config.late_topic else {
            return Ok(());
        };
        let mut headers = record.headers.clone();
        let source = [
            ("topic", topic.to_owned()),
            ("partition", partition.to_string()),
            ("offset", offset.to_string()),
        ];
        headers.extend(source.map(|(name, value)| RawHeader {
            key: format!("__connect.late.{name}"),
            value: Some(value.into()),
        }));
        self.send_once(Outgoing {
            topic: late_topic,
            partition: None,
            key: record.key.as_deref(),
            value: record.value.as_deref(),
            headers: &headers,
        })
    }

    /// Applies `errors.tolerance` to a row that is computed after its record was read.
    pub fn reject_derived(
        &mut self,
        tally: &mut Tally,
        origin: Origin,
        error: DataError,
    ) -> Result<(), Fault> {
        let record = self.setup.placeholder(origin, &error.to_string());
        let rejected = self.reject(tally, error.into(), record);
        rejected.map_err(|(Halt::AfterCommit(fault) | Halt::Now(fault))| fault)
    }

    /// Applies `errors.tolerance` to a record.
    #[cold]
    pub fn reject(
        &mut self,
        tally: &mut Tally,
        rejection: Rejection,
        record: RawRecord,
    ) -> Result<(), Halt> {
        let place = format!(
            "{}-{} at offset {}",
            record.topic, record.partition, record.offset
        );
        let failure = Failure {
            stage: rejection.stage,
            class: rejection.class,
            error: secrets::hide_error(rejection.error),
            record: Arc::new(record),
        };
        self.counts.failures += 1;
        self.counts.errors += 1;
        self.counts.last_error_ms = self.now as u64;
        let mut attempts = Attempts::start(self.now);
        let handler = &self.setup.handler;
        let decision = handler.decide(&failure, &mut attempts, self.now, 0.0);
        let (letter, log) = match record_errors::conceal(handler, &failure, decision) {
            Decision::Skip { dead_letter, log } => (dead_letter, log),
            Decision::Retry { .. } => return Err(Fault::Retry(failure.error.to_string()).into()),
            Decision::Fail { mut error, log } => {
                tracing::error!("{log}");
                self.counts.errors_logged += 1;
                error.message = format!("{} for {place}", error.message);
                return Err(Halt::AfterCommit(Fault::Fail(error)));
            }
        };
        self.counts.skipped += 1;
        self.count(tally, &failure.record);
        if let Some(line) = log {
            tracing::error!("{line}");
            self.counts.errors_logged += 1;
        }
        let Some(mut letter) = letter else {
            return Ok(());
        };
        // A timestamp that the topic refuses would abort every transaction.
        letter.drop_timestamp();
        self.send_once(Outgoing {
            topic: &letter.topic,
            partition: None,
            key: letter.key.as_deref(),
            value: letter.value.as_deref(),
            headers: &letter.headers,
        })?;
        self.counts.dead_letters += 1;
        Ok(())
    }
}
