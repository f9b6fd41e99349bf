//! Collects what a task sends to the repartition topic.

use ottla_client::murmur2_partition;
use ottla_connect::data::RawRecord;
use ottla_sql::engine::{Event, Format};
use ottla_sql::plan::{Stage, WindowKind};

use super::partition::{Partition, Partitions};
use crate::sql::fault::Fault;
use crate::sql::task::cluster::{Outgoing, Sink};
use crate::sql::task::formats::checkpoint::Epoch;
use crate::sql::task::formats::repartition::{self, Advance, Item};
use crate::sql::task::setup::Setup;

/// The outbox is sent when it holds this much for one target, or `TOTAL_BYTES` for all.
const TARGET_BYTES: usize = 128 << 10;
const TOTAL_BYTES: usize = 8 << 20;
/// On arrival, a watermark only expires state.
const EXPIRY_STEP_MS: i64 = 1_000;
/// An event behind the watermark can be a call of its own to a remote model, and a record is processed as a whole.
const SCORED_BEHIND: usize = 32;

#[derive(Clone, Default)]
struct Target {
    items: Vec<u8>,
    /// `None` until the target is told of this assignment and its epoch.
    sent: Option<Advance>,
}

pub struct Outbox {
    topic: String,
    format: Format,
    epoch: Epoch,
    targets: Vec<Target>,
    bytes: usize,
    is_full: bool,
    /// With a remote model, the number of its events that are behind the watermark.
    behind: Option<usize>,
    /// The size of the last event. It has a row for each use of its table.
    pub event_bytes: usize,
    /// A watermark matters only when it passes `offset` plus a multiple of `step`.
    step: i64,
    offset: i64,
    scratch: Vec<u8>,
}

impl Outbox {
    /// `None` if the job does not repartition.
    pub fn new(setup: &Setup, epoch: Epoch) -> Option<Outbox> {
        let rule = &setup.config.rule;
        let (step, offset) = match &rule.plan().stage {
            Some(Stage::Window(window)) => match window.kind {
                WindowKind::Tumble { size, offset } => (size, offset),
                WindowKind::Hop { slide, offset, .. } => (slide, offset),
                WindowKind::Session { .. } => (1, 0),
            },
            _ if rule.waits_for_watermark() => (1, 0),
            _ => (EXPIRY_STEP_MS, 0),
        };
        Some(Outbox {
            topic: setup.topics.repartition.as_ref()?.name.clone(),
            format: rule.format(),
            epoch,
            targets: vec![Target::default(); setup.shards() as usize],
            bytes: 0,
            is_full: false,
            behind: rule.program().has_remote_model().then_some(0),
            event_bytes: 0,
            step,
            offset,
            scratch: Vec::new(),
        })
    }

    fn target(&self, key: &[u8]) -> usize {
        murmur2_partition(key, self.targets.len() as i32) as usize
    }

    fn append(&mut self, target: usize, item: Item<'_>) {
        let items = &mut self.targets[target].items;
        self.bytes -= items.len();
        item.encode(items);
        self.bytes += items.len();
        self.is_full |= items.len() >= TARGET_BYTES || self.bytes >= TOTAL_BYTES;
    }

    fn write(&self, sink: &mut dyn Sink, target: usize, record: &[u8]) -> Result<(), Fault> {
        sink.send(Outgoing {
            topic: &self.topic,
            partition: Some(target as i32),
            value: Some(record),
            ..Outgoing::default()
        })
    }

    pub fn push(
        &mut self,
        sink: &mut dyn Sink,
        from: &Partition,
        event: &Event,
        original: Option<&RawRecord>,
    ) -> Result<(), Fault> {
        let (target, mut bytes) = (self.target(event.key()), std::mem::take(&mut self.scratch));
        if let Some(record) = original.filter(|_| self.format > Format::V1) {
            bytes.clear();
            repartition::encode_original(record, &mut bytes);
            self.append(target, Item::Original(&bytes));
        }
        bytes.clear();
        event.encode(&mut bytes);
        self.event_bytes = bytes.len();
        if self.format == Format::V1 {
            // Its records have one input partition each, and the target does not sort them.
            self.write(
                sink,
                target,
                &self.encode_v1(from, event.origin().offset, Some(&bytes)),
            )?;
        } else if from.progress.is_replaying() {
            self.append(target, Item::Replayed(&bytes));
        } else {
            self.append(target, Item::Event(&bytes));
        }
        if let Some(behind) = &mut self.behind {
            *behind += usize::from(event.time() < from.watermark());
            self.is_full |= *behind >= SCORED_BEHIND;
        }
        self.scratch = bytes;
        Ok(())
    }

    fn encode_v1(&self, from: &Partition, offset: i64, event: Option<&[u8]>) -> Vec<u8> {
        let (watermark, progress) = (from.watermark(), &from.progress);
        let numbers = [
            watermark,
            progress.time.horizon().max(watermark),
            progress.position.replay_until(),
            offset,
            offset,
        ];
        repartition::encode_v1(self.epoch, from.index, numbers, event)
    }

    /// Sends each key's part of a partition's state to the partition that now gets its events.
    pub fn move_state(&mut self, sink: &mut dyn Sink, from: &mut Partition) -> Result<(), Fault> {
        let progress = Advance {
            watermark: i64::MIN,
            frontier: i64::MIN,
            is_loading: true,
        };
        from.state.export(|key, item| {
            self.append(self.target(key), Item::Moved(item));
            match self.is_full {
                true => self.send(sink, &Partitions::new(), progress, false),
                false => Ok(()),
            }
        })
    }

    pub fn is_full(&self) -> bool {
        self.is_full
    }

    fn is_news(&self, target: &Target, progress: Advance) -> bool {
        let cell = |time: i64| time.saturating_sub(self.offset).div_euclid(self.step);
        target.sent.is_none_or(|sent| {
            cell(progress.watermark) > cell(sent.watermark)
                || (sent.frontier, sent.is_loading) != (progress.frontier, progress.is_loading)
        })
    }

    /// Whether a target needs a record, even without events.
    pub fn has_news(&self, progress: Advance) -> bool {
        self.targets
            .iter()
            .any(|target| self.is_news(target, progress))
    }

    /// Without `to_all`, the targets that get no event learn of the progress at the next commit.
    pub fn send(
        &mut self,
        sink: &mut dyn Sink,
        from: &Partitions,
        progress: Advance,
        to_all: bool,
    ) -> Result<(), Fault> {
        let upstreams = Vec::from_iter(from.keys().copied());
        for index in 0..self.targets.len() {
            let target = &self.targets[index];
            if target.items.is_empty() && !(to_all && self.is_news(target, progress)) {
                continue;
            }
            if self.format == Format::V1 {
                for partition in from.values() {
                    self.write(sink, index, &self.encode_v1(partition, -1, None))?;
                }
            } else {
                self.write(
                    sink,
                    index,
                    &repartition::encode(self.epoch, &upstreams, progress, &target.items),
                )?;
            }
            self.targets[index] = Target {
                items: Vec::with_capacity(target.items.len() / 8 * 9),
                sent: (!from.is_empty()).then_some(progress),
            };
        }
        (self.bytes, self.is_full, self.behind) = (0, false, self.behind.and(Some(0)));
        Ok(())
    }
}
