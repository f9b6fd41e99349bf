//! Gives each partition to the sink whose configuration it needs.
//!
//! A plan that another configuration made is finished by a sink with that configuration. The current sink then opens
//! the partition at the committed offset, exactly as after a clean stop.

use std::sync::Arc;

use ottla_connect::config::classes::Vendor;
use ottla_connect::config::{Props, Settings};
use ottla_connect::data::{RawRecord, SinkRecord};
use ottla_connect::error::ConnectError;
use ottla_connect::rotate::Commit;
use ottla_connect::rotate::segments::{Metadata, Origin, split_keys};
use ottla_connect::sink::{Assigned, Passed, Report, SinkError, SinkTask, Source, TopicPartition};
use ottla_connect_sdk::clients::column_types;

use super::earlier::{Earlier, Finished, Waiting};
use super::level::Level;
use super::plan_keys::PlanKeys;
use super::survivors::Search;
use super::{POLL_MS, Planning, S3Sink, recovery};
use crate::connector::resource;

/// Builds a sink for a configuration.
pub type Builder = Box<dyn Fn(&Props) -> Result<S3Sink, ConnectError> + Send>;

pub struct S3Task {
    name: String,
    vendor: Vendor,
    current: S3Sink,
    earlier: Vec<Earlier>,
    build: Builder,
    keys: PlanKeys,
    /// The current keys, as plans have them.
    text: Option<Arc<str>>,
    level: Level,
}

/// Adds a later report. The runtime pauses before it resumes, so a pause must cancel an earlier resumption.
fn add(report: &mut Report, later: Report) {
    report.resume.retain(|name| !later.pause.contains(name));
    report.bad.extend(later.bad);
    report.pause.extend(later.pause);
    report.resume.extend(later.resume);
    report.wake_ms = report.wake_ms.into_iter().chain(later.wake_ms).min();
    report.commit |= later.commit;
    report.duplicates += later.duplicates;
    report.manifests += later.manifests;
}

impl S3Task {
    pub fn new(
        vendor: Vendor,
        props: &Props,
        settings: &Settings,
        build: Builder,
    ) -> Result<S3Task, ConnectError> {
        let (current, keys) = (build(props)?, PlanKeys::new(vendor, props, settings));
        Ok(S3Task {
            name: settings.required_text("name").to_owned(),
            vendor,
            level: Level::new(&current.around),
            text: keys.encode().map(Arc::from),
            current,
            earlier: Vec::new(),
            build,
            keys,
        })
    }

    fn finishing(&mut self, name: &TopicPartition) -> Option<&mut Earlier> {
        let mut all = self.earlier.iter_mut();
        all.find(|earlier| earlier.partitions.contains_key(name))
    }

    fn sinks(&mut self) -> impl Iterator<Item = &mut S3Sink> {
        let earlier = self.earlier.iter_mut().map(|earlier| &mut earlier.sink);
        earlier.chain([&mut self.current])
    }

    /// The configuration that the partition's plan needs, if that is not the current one, and the offset after the plan.
    fn planned_with(&self, assigned: &Assigned, source: &Source) -> Option<(Props, i64)> {
        let mut committed = assigned.committed.clone();
        column_types::take(&mut committed.metadata);
        let props = self.keys.restore(split_keys(&committed.metadata).0?)?;
        let metadata = Metadata::decode(&committed).ok()?;
        let cluster_id = source.cluster_id.as_ref().or(assigned.cluster_id.as_ref());
        let origin = Origin::of(cluster_id.map(String::as_str), source.topic_id.as_deref());
        let is_abandoned = source.replaced.is_some()
            || recovery::is_truncated(&metadata, committed.offset, origin, source);
        let last = metadata.segments.last().filter(|_| !is_abandoned)?.last;
        Some((props, last.saturating_add(1)))
    }

    /// The index of the sink with this configuration.
    fn earlier_with(&mut self, props: Props) -> Option<usize> {
        if let Some(index) = self.earlier.iter().position(|e| *e.props == props) {
            return Some(index);
        }
        let name = props.get("name").map_or("", String::as_str);
        let sink = (self.build)(&props).inspect_err(|error| {
            tracing::warn!(
                "{name}: the configuration of an unfinished upload is not valid: {error}"
            );
        });
        let sink = sink.ok()?;
        tracing::info!("{name}: finishing uploads under the configuration that planned them");
        self.earlier.push(Earlier::new(props, sink));
        Some(self.earlier.len() - 1)
    }

    fn take_over(&mut self, finished: Finished, now_ms: i64) -> Result<Report, SinkError> {
        let name = finished.assigned.partition.clone();
        // The current sink pauses it again if it must.
        let mut report = Report {
            resume: vec![name.clone()],
            ..Report::default()
        };
        self.current.open(vec![finished.assigned], now_ms)?;
        for (waiting, _share) in finished.waiting {
            match waiting {
                Waiting::Record(record) => {
                    add(&mut report, self.current.put(vec![*record], now_ms)?)
                }
                Waiting::Passed(position, why) => self.current.passed(&name, position, why)?,
            }
        }
        Ok(report)
    }

    /// A failure goes to the current sink, which first ends its own uploads.
    fn flush_earlier(
        &mut self,
        now_ms: i64,
        deadline_ms: Option<i64>,
    ) -> Result<Report, SinkError> {
        let (mut all, mut finished) = (Report::default(), Vec::new());
        for earlier in &mut self.earlier {
            match earlier.sink.flush(now_ms, deadline_ms) {
                Ok(mut report) => {
                    earlier.pressure(&mut report);
                    if deadline_ms.is_none() && self.current.failure.is_none() {
                        finished.extend(earlier.take_finished(&mut report, now_ms));
                    }
                    add(&mut all, report);
                }
                Err(error) => {
                    self.current.fail(earlier.explain(error));
                    earlier.partitions.clear();
                }
            }
            self.current.warnings.append(&mut earlier.sink.warnings);
        }
        self.earlier
            .retain(|earlier| !earlier.partitions.is_empty());
        for finished in finished {
            add(&mut all, self.take_over(finished, now_ms)?);
        }
        Ok(all)
    }
}

impl SinkTask for S3Task {
    fn needs_every_record(&self) -> bool {
        self.current.auditor.is_some()
    }

    fn drains_after_bad_record(&self) -> bool {
        true
    }

    fn restarts_after_truncation(&self) -> bool {
        true
    }

    fn take_warnings(&mut self) -> Vec<String> {
        std::mem::take(&mut self.current.warnings)
    }

    fn identify(&mut self, partition: &TopicPartition, source: &Source) -> Result<(), SinkError> {
        match self
            .finishing(partition)
            .filter(|_| source.replaced.is_some())
        {
            Some(earlier) => earlier.sink.identify(partition, source),
            None => self.current.identify(partition, source),
        }
    }

    fn open(&mut self, mut partitions: Vec<Assigned>, now_ms: i64) -> Result<(), SinkError> {
        self.current.mark_new(&self.name, &mut partitions)?;
        let mut own = Vec::new();
        for assigned in partitions {
            let name = assigned.partition.clone();
            // The current sink keeps its copy until it opens the partition.
            let source = self.current.sources.get(&name).cloned().unwrap_or_default();
            if let Some(earlier) = self.finishing(&name) {
                // Its log was replaced, so the task is about to fail.
                if earlier.sink.failure.is_some() {
                    continue;
                }
                earlier.close(&name);
            }
            let planned = self.planned_with(&assigned, &source);
            // The owner has the key that signs a plan, so the signature gives no right on its directory.
            if let (Some((props, _)), Some(check)) = (&planned, &self.current.around.check_resource)
                && let Some(resource) = resource::of(self.vendor, props)
            {
                check(resource).map_err(SinkError::Fatal)?;
            }
            match planned.and_then(|(props, end)| Some((self.earlier_with(props)?, end))) {
                Some((index, end)) => {
                    self.earlier[index].sink.identify(&name, &source)?;
                    self.earlier[index].open(assigned, end, now_ms)?;
                }
                None => own.push(assigned),
            }
        }
        self.current.open(own, now_ms)
    }

    fn planned_config(&self, record: &RawRecord) -> Option<&Arc<Props>> {
        let has = |earlier: &&Earlier| {
            let finishing = earlier.partitions.get(&TopicPartition::of(record));
            finishing.is_some_and(|finishing| record.offset < finishing.end)
        };
        self.earlier.iter().find(has).map(|earlier| &earlier.props)
    }

    fn put(&mut self, records: Vec<SinkRecord>, now_ms: i64) -> Result<Report, SinkError> {
        if self.earlier.is_empty() {
            return self.current.put(records, now_ms);
        }
        let (mut report, mut own) = (Report::default(), Vec::new());
        for record in records {
            let name = TopicPartition::of(&record.original);
            match self.finishing(&name) {
                Some(earlier) => add(&mut report, earlier.put(&name, record, now_ms)?),
                None => own.push(record),
            }
        }
        self.earlier
            .iter_mut()
            .for_each(|e| e.pressure(&mut report));
        add(&mut report, self.current.put(own, now_ms)?);
        Ok(report)
    }

    fn passed(
        &mut self,
        name: &TopicPartition,
        position: i64,
        why: Passed,
    ) -> Result<(), SinkError> {
        match self.finishing(name) {
            Some(earlier) => earlier.passed(name, position, why),
            None => self.current.passed(name, position, why),
        }
    }

    fn flush(&mut self, now_ms: i64, deadline_ms: Option<i64>) -> Result<Report, SinkError> {
        let level = self.level.poll(now_ms);
        self.current.planning = match level {
            Some(is_raised) => Planning::With(self.text.clone().filter(|_| is_raised)),
            None => Planning::Later,
        };
        let mut report = self.flush_earlier(now_ms, deadline_ms)?;
        add(&mut report, self.current.flush(now_ms, deadline_ms)?);
        if level.is_none() && self.current.open.values().any(|p| p.has_closed()) {
            report.wake_ms = Some(now_ms + POLL_MS);
        }
        Ok(report)
    }

    fn pre_commit(&mut self, _now_ms: i64) -> Result<Vec<(TopicPartition, Commit)>, SinkError> {
        Ok(self.sinks().flat_map(S3Sink::pre_commit).collect())
    }

    fn committed(&mut self, _now_ms: i64) -> Result<(), SinkError> {
        self.sinks().for_each(S3Sink::committed);
        Ok(())
    }

    fn finish_partition(&mut self, name: &TopicPartition) {
        if let Some(partition) = self.current.open.get_mut(name) {
            partition.segments.close();
        }
    }

    fn undelivered(&self, name: &TopicPartition) -> u64 {
        let sinks = self.earlier.iter().map(|e| &e.sink).chain([&self.current]);
        let placed = sinks.filter_map(|sink| Some(sink.open.get(name)?.segments.records()));
        let finishing = self.earlier.iter().filter_map(|e| e.partitions.get(name));
        let waiting = finishing.flat_map(|finishing| &finishing.waiting);
        let search = self.current.open.get(name).and_then(|p| p.search.as_ref());
        let waiting = waiting.chain(search.into_iter().flat_map(Search::waiting));
        let waiting = waiting.filter(|(waiting, _)| matches!(waiting, Waiting::Record(_)));
        placed.sum::<u64>() + waiting.count() as u64
    }

    fn close(&mut self, partitions: &[TopicPartition]) -> Result<(), SinkError> {
        for name in partitions {
            self.current.forget(name);
            if let Some(earlier) = self.finishing(name) {
                earlier.close(name);
            }
        }
        Ok(())
    }

    fn finish(&mut self, _now_ms: i64) -> Result<(), SinkError> {
        self.current.close_for_stop();
        Ok(())
    }

    fn stop(&mut self) {
        self.earlier.clear();
        self.current.open.clear();
    }
}
