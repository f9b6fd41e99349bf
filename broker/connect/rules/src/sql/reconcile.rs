//! Decides whether a partition's stored state fits the statement and the committed offset.
//!
//! | finding | action |
//! | --- | --- |
//! | no offset, or one that was set back | clear the state |
//! | another statement's state, too little history, or no state for a task's offset | rebuild it by replay |
//! | otherwise, including an offset that was set forward | keep it |

use std::collections::{BTreeMap, BTreeSet};

use ottla_connect::time::iso_timestamp;
use ottla_sql::plan::Step;
use rdkafka::consumer::Consumer as _;
use rdkafka::{Message, Offset};
use sha2::{Digest, Sha256};

use super::checkpoint::{Checkpoint, Epoch};
use super::consumers::{ASK_WAIT, Polled, Reader};
use super::fault::Fault;
use super::group::{self, Committed};
use super::partition::Partition;
use super::partitioners::Partitioners;
use super::repartition::Header;
use super::restore::Stored;
use super::session::Setup;
use super::topics::internal_name;

/// A hash of everything that determines what the state and the repartition records hold.
fn layout(setup: &Setup) -> u64 {
    let (rule, topics) = (&setup.config.rule, &setup.topics);
    let plan = rule.plan();
    let lookups = plan.before.iter().filter_map(|step| match step {
        Step::Lookup(lookup) => Some(topics.lookups[lookup.table].name.as_str()),
        Step::Filter(_) => None,
    });
    hash(&serde_json::json!([
        plan.state_id,
        rule.settings().epoch_seconds,
        lookups.collect::<Vec<_>>(),
        topics.input.partitions,
        topics.changelog.as_ref().map(|topic| &topic.id),
        topics
            .repartition
            .as_ref()
            .map(|topic| [&topic.id, &plan.row_id]),
    ]))
}

fn hash(description: &serde_json::Value) -> u64 {
    let digest = Sha256::digest(description.to_string());
    digest[..8]
        .iter()
        .fold(0, |hash, byte| (hash << 8) | u64::from(*byte))
}

pub fn reconcile(
    setup: &Setup,
    stored: BTreeMap<i32, Stored>,
    committed: &BTreeMap<i32, Committed>,
) -> Result<BTreeMap<i32, Partition>, Fault> {
    let input = &setup.topics.input;
    let list = |at| {
        setup
            .probe
            .offsets(&input.name, stored.keys().copied(), at, ASK_WAIT)
    };
    let (lows, highs) = (list(Offset::Beginning)?, list(Offset::End)?);
    let has_repartitioned = |c: &Committed| c.mark.is_some_and(|mark| mark.repartitions);
    let abandoned =
        match setup.topics.repartition.is_none() && committed.values().any(has_repartitioned) {
            true => abandoned_events(setup)?,
            false => BTreeMap::new(),
        };
    let mut partitions = BTreeMap::new();
    for (index, stored) in stored {
        let (Some(&low), Some(&high)) = (lows.get(&index), highs.get(&index)) else {
            return Err(Fault::Retry(format!(
                "{}-{index} has no leader",
                input.name
            )));
        };
        let is_affected = committed.get(&index).is_some_and(has_repartitioned);
        let log = Log {
            abandoned: abandoned.get(&index).copied().filter(|_| is_affected),
            setup,
            index,
            low,
            high,
        };
        partitions.insert(
            index,
            log.reconcile(stored, committed.get(&index).copied())?,
        );
    }
    if let Some(topic) = &setup.topics.repartition {
        find_repartition_offsets(setup, &topic.name, &mut partitions)?;
    }
    Ok(partitions)
}

/// For each input partition, the first offset whose event was repartitioned and never processed.
fn abandoned_events(setup: &Setup) -> Result<BTreeMap<i32, i64>, Fault> {
    let topic = internal_name(&setup.group, "repartition");
    let indexes = 0..setup.topics.input.partitions;
    let mut firsts = BTreeMap::new();
    let metadata = setup
        .probe
        .consumer()
        .fetch_metadata(Some(&topic), ASK_WAIT);
    let metadata =
        metadata.map_err(|error| Fault::kafka(format_args!("describe {topic}"), &error))?;
    let existing = metadata
        .topics()
        .iter()
        .flat_map(|topic| topic.partitions());
    let mut unread: BTreeSet<_> = existing
        .map(|p| p.id())
        .filter(|id| indexes.contains(id))
        .collect();
    if unread.is_empty() {
        return Ok(firsts);
    }
    let committed = group::committed(setup.probe.consumer(), &topic, unread.iter().copied())?;
    let reader = Reader::of_table(&setup.consumer, &topic)?;
    let start = |index| {
        committed
            .get(&index)
            .map_or(Offset::Beginning, |c| Offset::Offset(c.offset))
    };
    reader.assign(
        unread
            .iter()
            .map(|index| (topic.as_str(), *index, start(*index))),
    )?;
    while !unread.is_empty() {
        match reader.poll(ASK_WAIT)? {
            Polled::Nothing => {
                return Err(Fault::Retry(format!("failed to read {topic} to its end")));
            }
            Polled::End(index) => _ = unread.remove(&index),
            Polled::Record(message) => {
                if let Some(header) = Header::take(&mut message.payload().unwrap_or_default())
                    && header.last >= header.replay_until
                {
                    let first = firsts.entry(header.upstream).or_insert(i64::MAX);
                    *first = header.first.max(header.replay_until).min(*first);
                }
            }
        }
    }
    Ok(firsts)
}

/// Takes the offsets that no checkpoint has from the group, and checks that all records after them exist.
fn find_repartition_offsets(
    setup: &Setup,
    topic: &str,
    partitions: &mut BTreeMap<i32, Partition>,
) -> Result<(), Fault> {
    let committed = group::committed(setup.probe.consumer(), topic, partitions.keys().copied())?;
    let list = |at| {
        setup
            .probe
            .offsets(topic, partitions.keys().copied(), at, ASK_WAIT)
    };
    let (lows, highs) = (list(Offset::Beginning)?, list(Offset::End)?);
    for (index, partition) in partitions {
        let next = &mut partition.progress.repartition_next;
        *next = next.or(committed.get(index).map(|committed| committed.offset));
        if let (Some(next), Some(low), Some(high)) = (*next, lows.get(index), highs.get(index))
            && !(*low..=*high).contains(&next)
        {
            return Err(Fault::permanent(format!(
                "the connector needs offset {next} of {topic}-{index}, which has offsets {low} to {high}. Delete that \
                 topic and restart the connector to rebuild the state; the alerts of the missing records are lost"
            )));
        }
    }
    Ok(())
}

enum Action {
    Keep,
    Rebuild,
    Clear,
}

/// An input partition and its offset range.
struct Log<'a> {
    /// The first offset whose event is still in a repartition topic that the job no longer reads.
    abandoned: Option<i64>,
    setup: &'a Setup,
    index: i32,
    low: i64,
    high: i64,
}

impl Log<'_> {
    fn name(&self) -> String {
        format!("{}-{}", self.setup.topics.input.name, self.index)
    }

    fn reconcile(&self, stored: Stored, committed: Option<Committed>) -> Result<Partition, Fault> {
        let Stored {
            mut state,
            is_complete,
            checkpoint,
        } = stored;
        let (rule, topics) = (&self.setup.config.rule, &self.setup.topics);
        let input = &topics.input;
        let before = checkpoint.clone();
        let checkpoint = checkpoint.filter(|checkpoint| checkpoint.topic == input.name);
        if checkpoint
            .as_ref()
            .is_some_and(|checkpoint| checkpoint.topic_id != input.id)
        {
            return Err(recreated(
                &input.name,
                topics.changelog.as_ref().map(|t| t.name.as_str()),
            ));
        }
        if committed.is_none() && self.setup.requires_offset {
            let name = self.name();
            return Err(Fault::permanent(format!(
                "{name} has no committed offset, and auto.offset.reset is none"
            )));
        }
        let Committed { offset, mark } = committed.unwrap_or(Committed {
            offset: self.low,
            mark: None,
        });
        self.check_range(offset)?;

        let layout = layout(self.setup);
        let (mut progress, mut action) = match (checkpoint, mark) {
            (Some(stored), Some(mark)) if stored.stamp == mark.stamp => (stored, Action::Keep),
            (Some(mut stored), None) if committed.is_some() && offset >= stored.committed() => {
                if stored.is_replaying() {
                    (stored.next, stored.replay_until) = (stored.next.max(self.low), offset);
                } else {
                    stored.next = offset;
                }
                (stored, Action::Keep)
            }
            (_, Some(mark)) => {
                let mut progress = Checkpoint::new(input, offset);
                (progress.first, progress.floor) = (0, mark.floor);
                (progress, Action::Rebuild)
            }
            (_, None) => (Checkpoint::new(input, offset), Action::Clear),
        };
        let fits =
            is_complete && progress.epoch.layout == layout && progress.wanted_epoch.is_none();
        if matches!(action, Action::Keep) && !fits {
            action = Action::Rebuild;
        }
        if let Some(first) = self.abandoned.map(|first| first.max(self.low)) {
            progress.next = progress.next.min(first);
            progress.replay_until = progress.replay_until.min(first);
            (progress.watermark, progress.replay_watermark) = (i64::MIN, i64::MIN);
        }
        let mut is_new = mark.is_none() || self.abandoned.is_some();
        if rule.is_stateful() && !matches!(action, Action::Keep) {
            if matches!(action, Action::Rebuild) {
                // An operator who has set the offset accepts an incomplete history.
                self.rewind(&mut progress, layout, mark.is_none())?;
            }
            let next = before
                .as_ref()
                .map_or(1, |c| c.wanted_epoch.unwrap_or(c.epoch.number + 1));
            progress.epoch = Epoch {
                lineage: hash(
                    &topics
                        .changelog
                        .as_ref()
                        .map(|topic| topic.id.as_str())
                        .into(),
                ),
                number: next,
                layout,
            };
            progress.wanted_epoch = None;
            if mark.is_some_and(|mark| !mark.repartitions) {
                progress.repartition_epoch = next;
            }
            state.discard();
            is_new = true;
        }
        self.check_range(progress.next)?;
        progress.repartition_id = topics
            .repartition
            .as_ref()
            .map(|t| t.id.clone())
            .unwrap_or_default();
        let same_topic = before.filter(|before| before.repartition_id == progress.repartition_id);
        progress.repartition_next = same_topic.and_then(|before| before.repartition_next);
        Ok(Partition::new(
            rule, topics, self.index, progress, state, is_new,
        ))
    }

    fn check_range(&self, offset: i64) -> Result<(), Fault> {
        let cause = match offset {
            _ if offset < self.low => "records were deleted before the connector read them",
            _ if offset > self.high => "the topic was truncated or re-created",
            _ => return Ok(()),
        };
        Err(Fault::permanent(format!(
            "the connector needs offset {offset} of {}, which has offsets {} to {}: {cause}. Stop the connector, then \
             set its offsets to continue, or reset them to start again",
            self.name(),
            self.low,
            self.high
        )))
    }

    /// The lowest watermark of any state that this input partition feeds.
    fn lowest_floor(&self, own: i64) -> Result<i64, Fault> {
        let topics = &self.setup.topics;
        if topics.repartition.is_none() {
            return Ok(own);
        }
        let all = group::committed(
            self.setup.probe.consumer(),
            &topics.input.name,
            0..topics.input.partitions,
        )?;
        Ok(all
            .values()
            .filter_map(|c| c.mark)
            .map(|mark| mark.floor)
            .fold(own, i64::min))
    }

    /// Moves the position back to where the history that the statement reads begins.
    fn rewind(
        &self,
        progress: &mut Checkpoint,
        layout: u64,
        accept_gap: bool,
    ) -> Result<(), Fault> {
        let (setup, until) = (self.setup, progress.committed());
        // The lead was measured on the events of the old statement.
        let is_measured = progress.lead != i64::MIN && progress.epoch.layout == layout;
        let lead = if is_measured {
            progress.lead
        } else {
            progress.lead.max(0)
        };
        let since = self
            .lowest_floor(progress.floor)?
            .saturating_sub(setup.config.rule.history_ms());
        let since = since.saturating_sub(lead).max(0);
        let at = Offset::Offset(since);
        let found = setup.probe.offsets(
            &setup.topics.input.name,
            [self.index].into_iter(),
            at,
            ASK_WAIT,
        )?;
        let start = found
            .get(&self.index)
            .map_or(until, |offset| until.min(*offset));
        let start = start.max(progress.first).max(self.low);

        let is_all_older = progress.newest != i64::MIN && progress.newest < since;
        let has_gap = start == self.low && self.low > progress.first && !is_all_older;
        let (group, name) = (&setup.group, self.name());
        if has_gap {
            let gap = format!(
                "rebuilding the state needs the records of {name} since {}, but those before offset {} are deleted",
                iso_timestamp(since),
                self.low
            );
            if !accept_gap {
                return Err(Fault::permanent(format!(
                    "{gap}. Restore the previous statement. Or accept an incomplete history: stop the connector, set \
                     its offsets to their current values, and resume it"
                )));
            }
            tracing::warn!("{group}: {gap}");
        }
        tracing::info!("{group}: rebuilding the state from offsets {start} to {until} of {name}");
        progress.replay_until = until;
        progress.replay_watermark = progress.replay_watermark.max(progress.watermark);
        progress.emitted = progress.floor;
        progress.next = start;
        progress.watermark = if start < until {
            i64::MIN
        } else {
            progress.replay_watermark
        };
        progress.partitioners = Partitioners::ALL;
        Ok(())
    }
}

pub fn recreated(topic: &str, changelog: Option<&str>) -> Fault {
    let remedy = changelog.map_or("Restart".to_owned(), |name| {
        format!("Delete topic {name} and restart")
    });
    Fault::permanent(format!(
        "topic {topic} was deleted and re-created, so its offsets now mean other records. {remedy} the connector to \
         process the new topic; its alerts can repeat earlier ids"
    ))
}
