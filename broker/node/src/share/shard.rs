//! The stored state of share groups as a shard of the coordinator runtime. It evicts nothing.

use std::sync::Arc;

use bytes::Bytes;
use ottla_coordinator::share::{Call, Failure, Outcome, StateShard};
use ottla_coordinator::{Memory, Now, Record, ReplayError, Token};
use ottla_proto::limits::SHARE_STATE_MEMORY;

use crate::coordinator::runtime::bounds::{Bounds, Usage};
use crate::coordinator::runtime::{Decision, Shard};
use crate::metadata::Metadata;

pub(super) struct ShareShard(StateShard);

/// Pairs of a group and a partition.
#[derive(Clone, Copy, Default)]
pub(super) struct Partitions(usize);

impl Usage for Partitions {
    fn plus(self, other: Self) -> Self {
        Partitions(self.0 + other.0)
    }

    fn less(self, other: Self) -> Self {
        Partitions(self.0.saturating_sub(other.0))
    }
}

pub(super) fn bounds(memory_bytes: usize) -> Arc<Bounds<Partitions>> {
    let partitions = metrics::gauge!("ottla_share_state_partitions");
    let memory = metrics::gauge!("ottla_share_memory_bytes", "use" => "state");
    Bounds::new(memory_bytes, move |used: &Partitions, bytes| {
        partitions.set(used.0 as f64);
        memory.set(bytes.pinned as f64);
    })
}

impl Shard for ShareShard {
    type Config = Arc<Metadata>;
    type Command = Call;
    type Response = Result<Outcome, Failure>;
    type Usage = Partitions;
    type ReplayError = ReplayError;

    fn new(_: String, _: i32, metadata: Arc<Metadata>) -> ShareShard {
        let recoveries = Box::new(Metadata::clone(&metadata));
        // This broker's image may be older than the topic.
        let shard = StateShard::new(Box::new(move |topic_id, existed_at| {
            let image = metadata.current();
            image.applied_offset() >= existed_at && image.topic_by_id(topic_id).is_none()
        }));
        ShareShard(shard.with_recoveries(recoveries))
    }

    fn replay(
        &mut self,
        now: Now,
        _: Option<i64>,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), ReplayError> {
        self.0.replay(now, key, value)
    }

    fn end_transaction(&mut self, _: Now, _: i64, _: bool) {}

    fn loaded(&mut self, _: Now) {}

    fn waits_for_load(_: &Call) -> bool {
        true
    }

    fn handle(&mut self, now: Now, token: Token, call: Call) -> Decision<Self::Response> {
        let (records, outcome) = self.0.handle(now, call);
        if outcome == Err(Failure::NoMemory) {
            SHARE_STATE_MEMORY.reached("no memory for more state of share groups");
        }
        let replies = vec![(token, outcome)];
        Decision { records, replies }
    }

    fn tick(&mut self, now: Now) -> Decision<Self::Response> {
        let (records, replies) = (self.0.tick(now), Vec::new());
        Decision { records, replies }
    }

    fn next_deadline_ms(&self) -> Option<i64> {
        self.0.next_deadline_ms()
    }

    fn usage(&self) -> Partitions {
        Partitions(self.0.partitions())
    }

    fn memory(&self) -> Memory {
        self.0.memory()
    }

    fn may_pin(&mut self, more_bytes: usize) {
        self.0.may_pin(more_bytes);
    }

    fn missing_for_record(&self, _: &[u8]) -> Option<Bytes> {
        None
    }

    fn missing_for_command(&self, _: &Call) -> Vec<Bytes> {
        Vec::new()
    }

    fn missing_page(&mut self, _: Now) -> Option<Bytes> {
        None
    }

    fn restore(&mut self, _: &[u8], _: Option<&[u8]>) -> Result<(), ReplayError> {
        unreachable!("no row is missing")
    }

    fn restore_page(&mut self, _: Now, _: &[(Bytes, Bytes)]) -> Result<(), ReplayError> {
        unreachable!("no page is missing")
    }

    fn release(&mut self) {}

    fn evict(&mut self, _: usize) -> Vec<Record> {
        unreachable!("no state is idle")
    }

    fn evicted(&mut self) {}
}
