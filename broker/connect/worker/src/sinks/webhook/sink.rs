//! The task of a webhook sink.

use std::sync::Arc;

use ottla_connect::data::{RawRecord, SinkRecord};
use ottla_connect::error::ConnectError;
use ottla_connect::rotate::Commit;
use ottla_connect::sink::{
    Assigned, BadRecord, Passed, Report, SinkError, SinkTask, TopicPartition,
};

use super::body::Event;
use super::deliver::Delivery;
use crate::sinks::context::Surroundings;
use crate::sinks::in_flight::{Limits, Outbox};

/// A request with several records has no more than this.
const BATCH_BYTES_MAX: usize = 4 << 20;

pub struct WebhookSink {
    delivery: Arc<Delivery>,
    outbox: Outbox<Vec<Event>, Vec<BadRecord>>,
    records_max: usize,
    filling: Vec<Event>,
    filling_bytes: usize,
}

impl WebhookSink {
    pub fn new(
        delivery: Delivery,
        limits: Limits,
        records_max: usize,
        around: Surroundings,
    ) -> WebhookSink {
        WebhookSink {
            delivery: Arc::new(delivery),
            outbox: Outbox::new(limits, around),
            records_max,
            filling: Vec::new(),
            filling_bytes: 0,
        }
    }

    fn take(&mut self, record: &SinkRecord) -> Result<(), ConnectError> {
        let event = self.delivery.form.event(record)?;
        let bytes = event.text.len();
        if self.filling_bytes + bytes > BATCH_BYTES_MAX {
            self.close_batch();
        }
        self.outbox.hold(&record.original, bytes);
        self.filling.push(event);
        self.filling_bytes += bytes;
        if self.filling.len() >= self.records_max {
            self.close_batch();
        }
        Ok(())
    }

    fn close_batch(&mut self) {
        if !self.filling.is_empty() {
            self.outbox.close(std::mem::take(&mut self.filling));
            self.filling_bytes = 0;
        }
        self.send();
    }

    fn send(&mut self) {
        let delivery = &self.delivery;
        self.outbox.send(|events| {
            let delivery = delivery.clone();
            async move { delivery.deliver(events).await }
        });
    }
}

impl SinkTask for WebhookSink {
    fn open(&mut self, partitions: Vec<Assigned>, _now_ms: i64) -> Result<(), SinkError> {
        self.outbox.open(partitions);
        Ok(())
    }

    fn put(&mut self, records: Vec<SinkRecord>, _now_ms: i64) -> Result<Report, SinkError> {
        let mut report = Report::default();
        for record in records {
            if !self.outbox.has(&record.original) {
                continue;
            }
            if let Err(error) = self.take(&record) {
                report.bad.push(BadRecord {
                    record: record.original.clone(),
                    error,
                });
            }
            let offset = record.original.offset;
            self.outbox
                .pass(&TopicPartition::of(&record.original), offset + 1);
        }
        self.outbox.pressure(&mut report);
        Ok(report)
    }

    fn passed(
        &mut self,
        partition: &TopicPartition,
        position: i64,
        _why: Passed,
    ) -> Result<(), SinkError> {
        self.outbox.pass(partition, position);
        Ok(())
    }

    fn flush(&mut self, now_ms: i64, deadline_ms: Option<i64>) -> Result<Report, SinkError> {
        let mut report = Report::default();
        for bad in self.outbox.collect()?.into_iter().flatten() {
            // Of a topic-partition that is somebody else's by now: there it is found again.
            if self.outbox.has(&bad.record) {
                report.bad.push(bad);
            }
        }
        // What waits has no more to wait for once a request can leave.
        self.send();
        if self.outbox.can_send() || deadline_ms.is_some() {
            self.close_batch();
        }
        report.wake_ms = self.outbox.wake_ms(now_ms);
        self.outbox.pressure(&mut report);
        Ok(report)
    }

    fn pre_commit(&mut self, _now_ms: i64) -> Result<Vec<(TopicPartition, Commit)>, SinkError> {
        Ok(self.outbox.pre_commit())
    }

    fn committed(&mut self, _now_ms: i64) -> Result<(), SinkError> {
        self.outbox.committed();
        Ok(())
    }

    fn close(&mut self, partitions: &[TopicPartition]) -> Result<(), SinkError> {
        let retain = |events: &mut Vec<Event>, keep: &dyn Fn(&RawRecord) -> bool| {
            events.retain(|event| keep(&event.record));
        };
        if self.outbox.close_partitions(partitions, retain) {
            self.filling.clear();
        }
        let outbox = &self.outbox;
        self.filling.retain(|event| outbox.has(&event.record));
        self.filling_bytes = self.filling.iter().map(|event| event.text.len()).sum();
        Ok(())
    }

    fn stop(&mut self) {
        self.outbox.stop();
    }
}
