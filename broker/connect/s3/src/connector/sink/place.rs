//! Where a record goes: into which object, of what names, as which bytes. Whatever can be wrong with a record is found
//! here, before it is in a plan. Hot path: a record that follows another one of its object costs the text of its
//! output, and no other allocation.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use ottla_connect::data::{SchemaAndValue, SinkRecord};
use ottla_connect::error::ConnectError;
use ottla_connect::rotate::Incoming;
use ottla_connect_sdk::sinks::context::Surroundings;

use super::partition::Partition;
use super::recovery::Series;
use crate::connector::audit::Audit;
use crate::connector::buffer::Buffer;
use crate::connector::evolution::{Step, loses_values, with_value};
use crate::connector::layout::{Described, Layout};

/// If a transform has changed a record's topic, its output starts with that topic and this mark. Plans of the first
/// release have hashes of such outputs.
const SOURCE_MARK: char = '\u{4}';
/// The same for dead letters that are replayed.
const REPLAY_MARK: char = '\u{3}';
/// A sink that keeps up has read a record this long after its timestamp.
const READ_DELAY_MS: i64 = 60_000;
/// One with a backlog can have read it at any time since. So many of those times are tried.
const CLOCK_STEPS: i64 = 48;

/// The records of an object that is not uploaded yet.
pub(super) struct Contents {
    pub buffer: Buffer,
    pub described: Described,
    /// Their newest Kafka timestamp.
    pub newest_ms: i64,
}

pub(super) enum NotPlaced {
    /// A tombstone that the configuration leaves out.
    Ignored,
    Bad(ConnectError),
}

impl From<ConnectError> for NotPlaced {
    fn from(error: ConnectError) -> NotPlaced {
        NotPlaced::Bad(error)
    }
}

pub(super) struct Placer {
    layout: Layout,
    /// For the records in a plan of the first release.
    first_layout: Layout,
    /// For those in a plan of release 6d19166e, whose upload ids have no series.
    second_layout: Layout,
    /// For the other records of a connector that an earlier release has run.
    existing_layout: Layout,
    pub audit: Option<Audit>,
    /// The directory that the owner's right is for. A plan can have whole names, and the owner can commit one.
    confined_to: Option<String>,
    held_bytes: Arc<AtomicUsize>,
    is_replay: bool,
    line: Vec<u8>,
}

/// Whether the next record is in a plan of release 6d19166e.
fn has_second_plan(partition: &Partition) -> bool {
    let rebuilt = partition.segments.rebuilt();
    rebuilt.is_some_and(|plan| Series::of_upload(plan.upload).is_none())
}

impl Placer {
    pub fn new(
        layout: Layout,
        folder: String,
        audit: Option<Audit>,
        around: &Surroundings,
    ) -> Placer {
        Placer {
            first_layout: layout.first_revision(),
            second_layout: layout.second_revision(),
            existing_layout: layout.existing(),
            layout,
            audit,
            confined_to: around.check_resource.is_some().then_some(folder),
            held_bytes: around.held_bytes.clone(),
            is_replay: around.is_replay,
            line: Vec::new(),
        }
    }

    pub fn uses_default_types(&self) -> bool {
        self.layout.uses_default_types()
    }

    pub fn place(
        &mut self,
        partition: &mut Partition,
        record: &SinkRecord,
        now_ms: i64,
    ) -> Result<(), NotPlaced> {
        let (raw, upgrading) = (&record.original, partition.segments.is_upgrading());
        let is_second = has_second_plan(partition);
        let layout = match upgrading {
            true => &mut self.first_layout,
            false => self.layout_mut(partition),
        };
        let mut described = layout.describe(record)?.ok_or(NotPlaced::Ignored)?;
        let compatibility = layout.compatibility;
        let mut output = match upgrading {
            true => self.upgraded_output(partition, record, described.number)?,
            false => self.current_output(partition, record, now_ms)?,
        };
        if described.is_schemaless_tombstone()
            && let Some(previous) = partition.segments.newest(&output)
            && previous.contents.described.accepts_tombstone(record)
        {
            described = previous.contents.described.clone();
        }
        if partition.segments.open_objects().is_empty() {
            partition.schemas.clear();
        }
        let step = match partition.schemas.step(compatibility, &record.value) {
            // The plan of that release has the record in the object of the other version.
            Step::Project(to) if !is_second && loses_values(&record.value, &to) => Step::Keep,
            step => step,
        };
        let (rotates, adopts) = (step == Step::Rotate, step == Step::Adopt);
        if let Step::Project(value) = step
            && let Some(projected) = self.write_projected(record, value, partition)
        {
            described = projected;
        } else {
            self.line.clear();
            described.write(record, &mut self.line)?;
        }
        if rotates {
            partition.segments.close();
            partition.schemas.clear();
            output = self.current_output(partition, record, now_ms)?;
        }
        if record.value.value.is_null() {
            partition.segments.see_tombstone(&output, described.number);
        }
        let incoming = Incoming {
            output: &output,
            schema: described.number,
            offset: raw.offset,
            time_ms: raw.timestamp,
            bytes: self.line.len() as u64,
        };
        let start = |first| {
            let layout = match upgrading {
                true => &self.first_layout,
                false => &self.layout,
            };
            let names = self.names(layout, record, &output, first, &described)?;
            let contents = Contents {
                buffer: Buffer::new(self.held_bytes.clone()),
                described,
                newest_ms: 0,
            };
            Ok::<_, ConnectError>((names, contents))
        };
        if let Some(contents) = partition.segments.append(incoming, now_ms, start)? {
            contents.buffer.push(&self.line);
            contents.newest_ms = contents.newest_ms.max(raw.timestamp.unwrap_or(0));
        }
        if rotates || adopts {
            partition.schemas.adopt(&record.value);
        }
        Ok(())
    }

    /// If the record would begin an object: the names that an earlier task can have given to its first uploaded file,
    /// each with the time in its path.
    pub fn possible_names(
        &mut self,
        partition: &Partition,
        record: &SinkRecord,
        now_ms: i64,
    ) -> BTreeMap<String, i64> {
        let Ok(Some(described)) = self.layout_mut(partition).describe(record) else {
            return BTreeMap::new();
        };
        let (raw, segments) = (&record.original, &partition.segments);
        let written_ms = raw
            .timestamp
            .filter(|ms| (0..now_ms).contains(ms) && !self.layout.naming.is_stable());
        let times = written_ms.into_iter().flat_map(|ms| {
            let later = (0..CLOCK_STEPS).map(move |step| ms + (now_ms - ms) / CLOCK_STEPS * step);
            later.chain([ms + READ_DELAY_MS])
        });
        let clocks = BTreeSet::from_iter(times.chain([now_ms]).map(|ms| segments.clock_ms(ms)));
        let named = clocks.into_iter().filter_map(|clock_ms| {
            let output = self.with_topic(record, self.layout.output(record, clock_ms).ok()?);
            if segments.newest(&output).is_some() {
                return None;
            }
            let names = self.names(&self.layout, record, &output, raw.offset, &described);
            Some((names.ok()?.pop()?, clock_ms))
        });
        named.collect()
    }

    fn layout_mut(&mut self, partition: &Partition) -> &mut Layout {
        match has_second_plan(partition) {
            true => &mut self.second_layout,
            false if partition.is_portable => &mut self.layout,
            false => &mut self.existing_layout,
        }
    }

    /// `None` if the format rejects the projected value, such as an enum symbol that the other version lacks.
    fn write_projected(
        &mut self,
        record: &SinkRecord,
        value: SchemaAndValue,
        partition: &Partition,
    ) -> Option<Described> {
        let record = with_value(record, value);
        let described = self.layout_mut(partition).describe(&record).ok()??;
        self.line.clear();
        described.write(&record, &mut self.line).ok()?;
        Some(described)
    }

    /// Also closes the segment if the record's time or the wall clock says so.
    fn current_output(
        &self,
        partition: &mut Partition,
        record: &SinkRecord,
        now_ms: i64,
    ) -> Result<String, ConnectError> {
        let layout = match has_second_plan(partition) {
            true => &self.second_layout,
            false => &self.layout,
        };
        let segments = &mut partition.segments;
        if let Some(time_ms) = self.layout.rotation_time(record, now_ms) {
            segments.see_time(time_ms);
        }
        let clock_ms = segments.clock_ms(now_ms);
        let mut output = layout.output(record, clock_ms)?;
        let may_differ = !self.layout.naming.is_stable() && !segments.has_fixed_end();
        if may_differ && partition.clock_checked_ms != now_ms {
            let current = self.layout.output(record, now_ms)?;
            // The path of a tombstone may have no time in it.
            if !record.value.value.is_null() {
                partition.clock_checked_ms = now_ms;
            }
            if current != output {
                segments.close();
                output = current;
            }
        }
        Ok(self.with_topic(record, output))
    }

    fn upgraded_output(
        &self,
        partition: &Partition,
        record: &SinkRecord,
        schema: u64,
    ) -> Result<String, ConnectError> {
        let raw = &record.original;
        if let Some(output) = partition.segments.upgraded_output(raw.offset, schema) {
            return Ok(output.to_owned());
        }
        // The plan has no time for this record, and its path must be the same after a crash.
        let output = self
            .first_layout
            .output(record, raw.timestamp.unwrap_or(0))?;
        Ok(self.with_topic(record, output))
    }

    fn with_topic(&self, record: &SinkRecord, output: String) -> String {
        if record.topic == record.original.topic {
            return output;
        }
        let mark = if self.is_replay {
            REPLAY_MARK
        } else {
            SOURCE_MARK
        };
        format!("{}{mark}{output}", record.topic)
    }

    /// Of the object that this record starts.
    fn names(
        &self,
        layout: &Layout,
        record: &SinkRecord,
        output: &str,
        first: i64,
        described: &Described,
    ) -> Result<Vec<String>, ConnectError> {
        let (topic, raw) = (&*record.topic, &record.original);
        let output = match topic == &*raw.topic {
            true => output,
            false => output.get(topic.len() + 1..).unwrap_or(output),
        };
        // Files are named after the topic that a record came from, so that merged topics do not collide.
        let source = if self.is_replay { topic } else { &*raw.topic };
        let topics = (topic, source);
        let names = layout.names(
            topics,
            raw.partition,
            output,
            first,
            self.is_replay,
            described,
        )?;
        if let Some(folder) = &self.confined_to
            && !names.iter().all(|name| name.starts_with(folder))
        {
            return Err(ConnectError::data(format!(
                "The planned object is not in {folder}"
            )));
        }
        if let Some(audit) = &self.audit {
            names
                .iter()
                .try_for_each(|name| audit.name(name).map(|_| ()))?;
        }
        Ok(names)
    }
}
