//! Where a record goes: into which object, of what name, as which bytes. Hot path: a record that follows another one
//! of its object costs the text of its output, and no other allocation.

use ottla_connect::data::SinkRecord;
use ottla_connect::error::ConnectError;
use ottla_connect::partition::before_file;
use ottla_connect::rotate::Incoming;
use ottla_connect::sink::{SinkError, TopicPartition};

use super::{Gathered, S3Sink, misplaced};
use crate::sinks::s3::buffer::Buffer;
use crate::sinks::s3::schemas::Described;

/// The record's topic stands before this in an output if a transform has changed it: its objects' files are called by
/// the topic that it came from.
const SOURCE_MARK: char = '\u{4}';
/// The same, where files are called by the record's topic: of dead letters that are replayed, and of objects that were
/// planned before there was the other mark.
const TOPIC_MARK: char = '\u{3}';

impl S3Sink {
    /// The record's output and schema, or why it has none. Its bytes are in `line` then.
    pub(super) fn place(
        &mut self,
        partition: &TopicPartition,
        record: &SinkRecord,
        now_ms: i64,
    ) -> Result<Option<(String, Described)>, ConnectError> {
        if record.value.value.is_null() {
            if self.config.skip_null {
                return Ok(None);
            }
            if self.config.fail_null {
                return Err(ConnectError::data(
                    "Null valued records are not writeable with current behavior.on.null.values 'fail'",
                ));
            }
        }
        let schema = self.schemas.of(record)?;
        let output = self.output(partition, record, schema.number, now_ms)?;
        self.check_name(partition, &output, schema.number, record.original.offset)?;
        self.line.clear();
        match &schema.table {
            Some(table) => table.write(record, &mut self.line)?,
            None => self.config.format.write(record, &mut self.line)?,
        }
        Ok(Some((output, schema)))
    }

    fn output(
        &mut self,
        partition: &TopicPartition,
        record: &SinkRecord,
        schema: u64,
        now_ms: i64,
    ) -> Result<String, ConnectError> {
        let offset = record.original.offset;
        let outputs = &mut self.open.get_mut(partition).expect("it is open").outputs;
        if let Some(output) = outputs.replayed_output(offset, schema) {
            return Ok(output.to_owned());
        }
        let (topic, output) = (&record.topic, self.config.naming.output(record, now_ms)?);
        if *topic == record.original.topic {
            return Ok(output);
        }
        let by_topic = format!("{topic}{TOPIC_MARK}{output}");
        if self.around.is_replay || outputs.keeps(&by_topic, schema, offset) {
            return Ok(by_topic);
        }
        Ok(format!("{topic}{SOURCE_MARK}{output}"))
    }

    /// A name that no store takes is the record's fault, not the task's.
    fn check_name(
        &mut self,
        partition: &TopicPartition,
        output: &str,
        schema: u64,
        offset: i64,
    ) -> Result<(), ConnectError> {
        let outputs = &mut self.open.get_mut(partition).expect("it is open").outputs;
        let digits = |offset: i64| offset.max(1).ilog10();
        // The name of its open object differs in the offset alone.
        if outputs
            .first(output, schema)
            .is_some_and(|first| digits(first) == digits(offset))
        {
            return Ok(());
        }
        let key = self.name(partition, output, offset)?;
        match &self.config.audit {
            Some(audit) => audit.name(&key).map(|_| ()),
            None => Ok(()),
        }
    }

    /// The name of the output's object that begins with this offset.
    pub(super) fn name(
        &self,
        partition: &TopicPartition,
        output: &str,
        first: i64,
    ) -> Result<String, ConnectError> {
        let own = &*partition.topic;
        let (topics, output) = if let Some((topic, output)) = output.split_once(SOURCE_MARK) {
            ((topic, own), output)
        } else if let Some((topic, output)) = output.split_once(TOPIC_MARK) {
            ((topic, topic), output)
        } else {
            ((own, own), output)
        };
        let (naming, extension) = (&self.config.naming, &self.config.extension);
        let key = naming.object(topics, partition.partition, output, first, extension)?;
        Ok(match self.around.is_replay {
            false => key,
            // Offsets are those of the replay topic: objects of the records' own topic may have the same.
            true => before_file(&key, "replayed+"),
        })
    }

    /// Puts `line` into the record's object.
    pub(super) fn take(
        &mut self,
        partition: &TopicPartition,
        record: &SinkRecord,
        output: &str,
        schema: Described,
        now_ms: i64,
    ) -> Result<(), SinkError> {
        let open = self.open.get_mut(partition).expect("it is open");
        let incoming = Incoming {
            output,
            schema: schema.number,
            offset: record.original.offset,
            time_ms: record.timestamp,
            bytes: self.line.len() as u64,
        };
        let appended = open.outputs.append(incoming, now_ms);
        let appended = appended.map_err(|e| misplaced(partition, e))?;
        if let Some(id) = appended.object {
            let gathered = open.buffers.entry(id).or_insert_with(|| Gathered {
                buffer: Buffer::new(self.around.held_bytes.clone()),
                table: schema.table,
            });
            gathered.buffer.push(&self.line);
        }
        Ok(())
    }
}
