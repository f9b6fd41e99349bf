//! The task of a sink that turns each record into one message: webhooks and SNS.

use std::sync::Arc;
use std::time::Duration;

use ottla_connect::data::{RawRecord, SinkRecord};
use ottla_connect::error::ConnectError;
use ottla_connect::rotate::Commit;
use ottla_connect::sink::{
    Assigned, BadRecord, Passed, Report, SinkError, SinkTask, Source, TopicPartition,
};

use super::{Limits, Outbox, Permit};
use crate::sinks::blame::{Decision, Policy, Rejection, Suspect};
use crate::sinks::context::Surroundings;

/// A request with several records has no more than this.
const BATCH_BYTES_MAX: usize = 4 << 20;

/// Makes messages of records, and delivers them.
pub trait Destination: Send + Sync + 'static {
    type Message: Send + 'static;

    /// What errors call the destination.
    const NAME: &'static str;

    /// An error is the record's fault.
    fn message(
        &self,
        record: &SinkRecord,
        identity: &Identity,
    ) -> Result<Self::Message, ConnectError>;

    fn record(message: &Self::Message) -> &RawRecord;

    fn bytes(message: &Self::Message) -> usize;

    /// Whether no record may be sent after a bad one, which is about to fail the task.
    fn stops_at_bad_record(&self) -> bool {
        false
    }

    /// Ends when every message is accepted, rejected or no longer covered by the permit. An error fails the task.
    fn deliver(
        &self,
        messages: Vec<Self::Message>,
        permit: Permit,
    ) -> impl Future<Output = Result<Outcome, ConnectError>> + Send;
}

/// What distinguishes a record from others that have had its offset.
pub struct Identity {
    pub fingerprint: String,
    /// Release 0.1 may have delivered the record, with an ID that has no fingerprint.
    pub is_legacy: bool,
}

/// What became of a batch.
#[derive(Default)]
pub struct Outcome {
    pub refused: Vec<BadRecord>,
    /// Whether the endpoint accepted any request.
    pub accepted: bool,
}

pub struct RequestSink<D: Destination> {
    delivery: Arc<D>,
    outbox: Outbox<Vec<D::Message>, Outcome>,
    is_replay: bool,
    records_max: usize,
    filling: Vec<D::Message>,
    filling_bytes: usize,
    /// Records that the endpoint has refused since it last accepted one.
    streak: usize,
    policy: Policy,
    /// Those of them that are not reported yet: the endpoint may be refusing everything.
    refused: Vec<BadRecord>,
}

impl<D: Destination> RequestSink<D> {
    pub fn new(
        delivery: D,
        limits: Limits,
        records_max: usize,
        streak_max: usize,
        around: Surroundings,
    ) -> RequestSink<D> {
        RequestSink {
            delivery: Arc::new(delivery),
            is_replay: around.is_replay,
            outbox: Outbox::new(limits, around),
            records_max,
            filling: Vec::new(),
            filling_bytes: 0,
            streak: 0,
            policy: Policy {
                limit: streak_max,
                retries: 0,
            },
            refused: Vec::new(),
        }
    }

    fn take(&mut self, record: &SinkRecord) -> Result<(), ConnectError> {
        let (raw, is_replay) = (&record.original, self.is_replay);
        let (lineage, _) = self.outbox.lineage(raw).expect("the caller has checked");
        let identity = Identity {
            fingerprint: lineage.fingerprint(raw, is_replay),
            is_legacy: lineage.is_legacy(raw, is_replay),
        };
        let event = self.delivery.message(record, &identity)?;
        let bytes = D::bytes(&event);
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
        self.outbox.send(|events, permit| {
            let delivery = delivery.clone();
            async move { delivery.deliver(events, permit).await }
        });
    }

    /// Reports refused records once the endpoint has accepted another one, or there is nothing more to send.
    fn collect(&mut self, report: &mut Report) -> Result<(), SinkError> {
        for outcome in self.outbox.collect()? {
            self.streak += outcome.refused.len();
            self.refused.extend(outcome.refused);
            let rejection = Rejection {
                suspect: Suspect::Record,
                retries: 0,
                alike: self.streak,
            };
            if outcome.accepted || self.policy.limit == 0 {
                self.streak = 0;
                report.bad.append(&mut self.refused);
            } else if self.policy.judge(rejection) == Decision::Stop
                && let Some(last) = self.refused.last()
            {
                let error = last.error.to_string();
                let why = self.policy.explain(D::NAME, rejection, &error);
                return Err(SinkError::permanent(why));
            }
        }
        if !self.outbox.is_busy() && self.filling.is_empty() {
            report.bad.append(&mut self.refused);
        }
        // Of a topic-partition that is somebody else's by now: there it is found again.
        report.bad.retain(|bad| self.outbox.has(&bad.record));
        self.outbox
            .retain(self.refused.iter().map(|bad| &*bad.record));
        Ok(())
    }
}

impl<D: Destination> SinkTask for RequestSink<D> {
    fn set_session_timeout(&mut self, timeout: Duration) {
        self.outbox.lease.set_session_timeout(timeout);
    }

    fn identify(&mut self, partition: &TopicPartition, source: &Source) -> Result<(), SinkError> {
        self.outbox.identify(partition, source);
        Ok(())
    }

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
                if self.delivery.stops_at_bad_record() {
                    break;
                }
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
        self.collect(&mut report)?;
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

    fn undelivered(&self, partition: &TopicPartition) -> u64 {
        self.outbox.undelivered(partition)
    }

    fn close(&mut self, partitions: &[TopicPartition]) -> Result<(), SinkError> {
        let retain = |events: &mut Vec<D::Message>, keep: &dyn Fn(&RawRecord) -> bool| {
            events.retain(|event| keep(D::record(event)));
        };
        if self.outbox.close_partitions(partitions, retain) {
            self.filling.clear();
        }
        let outbox = &self.outbox;
        self.refused.retain(|bad| outbox.has(&bad.record));
        self.filling.retain(|event| outbox.has(D::record(event)));
        self.filling_bytes = self.filling.iter().map(D::bytes).sum();
        Ok(())
    }

    fn stop(&mut self) {
        self.outbox.stop();
    }
}
