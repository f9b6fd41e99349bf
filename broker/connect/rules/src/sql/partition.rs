//! One index of a job: its input position, its state, and what it has not committed.

use ottla_sql::engine::{Input, Rule, State};
use rdkafka::{Offset, TopicPartitionList};

use super::checkpoint::{CHECKPOINT_KEY, Checkpoint, Mark, STATE_PREFIX};
use super::fault::Fault;
use super::repartition::{Header, Outbox};
use super::topics::Topics;
use super::writer::{Record, Writer};

pub struct Partition {
    pub index: i32,
    /// Its watermark, lag and floor are brought up to date by [`Partition::sync`].
    pub progress: Checkpoint,
    pub input: Input,
    pub state: State,
    /// Only a job that repartitions has one.
    pub outbox: Option<Outbox>,
    /// Whether the next commit must include this partition.
    pub is_dirty: bool,
}

impl Partition {
    /// `is_new` says that `progress` differs from what is committed.
    pub fn new(
        rule: &Rule,
        topics: &Topics,
        index: i32,
        progress: Checkpoint,
        state: State,
        is_new: bool,
    ) -> Partition {
        let mut input = Input::new(rule);
        input.resume(progress.watermark, progress.lag);
        let outbox = |_| Outbox::new(rule.plan(), topics.input.partitions, is_new);
        Partition {
            index,
            progress,
            input,
            state,
            outbox: topics.repartition.as_ref().map(outbox),
            is_dirty: is_new,
        }
    }

    /// Records that all input below this offset is handled.
    #[inline]
    pub fn move_to(&mut self, next: i64) {
        if next <= self.progress.next {
            return;
        }
        let was_replaying = self.progress.is_replaying();
        self.progress.next = next;
        self.is_dirty = true;
        if was_replaying && !self.progress.is_replaying() {
            let watermark = self.input.watermark().max(self.progress.replay_watermark);
            self.input.resume(watermark, self.input.lag());
        }
    }

    pub fn needs_commit(&self) -> bool {
        let must_broadcast =
            |outbox: &Outbox| outbox.must_broadcast(self.input.watermark(), self.progress.horizon);
        self.is_dirty || self.outbox.as_ref().is_some_and(must_broadcast)
    }

    pub fn is_outbox_full(&self) -> bool {
        self.outbox.as_ref().is_some_and(Outbox::is_full)
    }

    pub fn sync(&mut self) {
        self.progress.watermark = self.input.watermark();
        self.progress.lag = self.input.lag();
        self.progress.floor = self.progress.floor.max(self.state.watermark());
    }

    pub fn send_events(
        &mut self,
        writer: &mut Writer,
        topics: &Topics,
        may_broadcast: bool,
    ) -> Result<(), Fault> {
        let (Some(outbox), Some(topic)) = (&mut self.outbox, &topics.repartition) else {
            return Ok(());
        };
        let header = Header {
            epoch: self.progress.epoch,
            upstream: self.index,
            watermark: self.input.watermark(),
            horizon: self.progress.horizon,
            replay_until: self.progress.replay_until,
            first: -1,
            last: -1,
        };
        outbox.send(writer, &topic.name, header, may_broadcast)
    }

    /// Writes everything that is uncommitted to the transaction, and adds the input offset to `offsets`.
    pub fn save(
        &mut self,
        writer: &mut Writer,
        topics: &Topics,
        offsets: &mut TopicPartitionList,
    ) -> Result<(), Fault> {
        self.send_events(writer, topics, true)?;
        self.sync();
        self.progress.stamp = rand::random();
        let mut mark = Mark {
            partitions: 0,
            repartitions: topics.repartition.is_some(),
            stamp: self.progress.stamp,
            floor: self.progress.floor.max(self.progress.newest),
        };
        if let Some(changelog) = &topics.changelog {
            (mark.partitions, mark.floor) = (topics.input.partitions, self.progress.floor);
            self.save_state(writer, &changelog.name)?;
        }
        let failed = |error| Fault::kafka("commit offsets", &error);
        // This copy is used if the changelog is lost.
        if let (Some(topic), Some(next)) = (&topics.repartition, self.progress.repartition_next) {
            let added = offsets.add_partition_offset(&topic.name, self.index, Offset::Offset(next));
            added.map_err(failed)?;
        }
        let mut element = offsets.add_partition(&topics.input.name, self.index);
        element.set_metadata(mark.encode());
        let set = element.set_offset(Offset::Offset(self.progress.committed()));
        set.map_err(failed)?;
        self.is_dirty = false;
        Ok(())
    }

    fn save_state(&mut self, writer: &mut Writer, changelog: &str) -> Result<(), Fault> {
        for mut change in self.state.take_changes() {
            change.key.insert(0, STATE_PREFIX);
            let mut record = Record::to(changelog).partition(self.index).key(&change.key);
            record.payload = change.value.as_deref();
            writer.send(record)?;
        }
        let json = serde_json::to_vec(&self.progress).expect("a checkpoint is valid JSON");
        let record = Record::to(changelog).partition(self.index);
        writer.send(record.key(CHECKPOINT_KEY).payload(&json))
    }
}
