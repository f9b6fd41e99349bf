//! The steps of a replay: choose letters, copy them to the replay topic, and run a task on that topic.

use std::time::Duration;

use ottla_connect::cluster::configs::Target;
use ottla_connect::config::Props;
use ottla_connect::data::RawRecord;
use ottla_connect::errors::DeadLetter;
use ottla_connect::errors::replay::{self, Origin, Replayed, Selection};
use ottla_connect_sdk::base::error::WorkerError;
use ottla_connect_sdk::clients::dead_letters::DeadLetters;
use ottla_connect_sdk::clients::kafka::{Role, client_config, client_keys};
use ottla_connect_sdk::sinks::change::ChangeOf;

use super::check::Check;
use super::history::{Verdict, Written};
use super::read::{Ranges, Reader};
use super::{Replay, pause, replay_topic};
use crate::registry::{Class, any_class};
use crate::runtime::herder::Herder;
use crate::runtime::task::{Spec, State, Task};

/// Between two looks at how far the task is.
const LOOK: Duration = Duration::from_millis(200);
/// The letters that are checked against one reading of the connector's topics. They take about 60 MB.
const ROUND_LETTERS: usize = 250_000;

struct Run<'a> {
    herder: &'a dyn Herder,
    name: &'a str,
    shown: &'a Props,
    replay: &'a Replay,
    /// Of the connector's own first task.
    spec: &'a Spec,
    dead: &'a str,
    topic: String,
    reader: Reader,
    copies: DeadLetters,
}

pub fn run(
    herder: &dyn Herder,
    name: &str,
    shown: &Props,
    replay: &Replay,
) -> Result<(), WorkerError> {
    let worker = herder.worker();
    let topic = replay_topic(name);
    let spec = worker.spec(name, 0, shown, false)?;
    let Class::Sink(sink) = any_class(&spec.props)? else {
        return Err(WorkerError::Other(format!(
            "Connector {name} is not a sink, so its dead letters cannot be replayed: write the corrected records to its input"
        )));
    };
    let policy = &spec.handler.policy;
    let dead = policy.dead_letter_topic.as_deref().ok_or_else(|| {
        WorkerError::Other(format!(
            "Connector {name} has no dead letters: errors.deadletterqueue.topic.name is not set"
        ))
    })?;
    let producer = client_keys(Role::Producer, worker.props(), &spec.props)?;
    let copies = DeadLetters::start(
        client_config(Role::Producer, &producer)?,
        &spec.admin,
        &topic,
        policy.dead_letter_replication_factor,
        // It remembers what was replayed for as long as the letters may be there.
        &[
            ("retention.ms", "-1"),
            ("retention.bytes", "-1"),
            ("cleanup.policy", "delete"),
        ],
        spec.runtime.clone(),
    )?;
    let mut run = Run {
        herder,
        name,
        shown,
        replay,
        spec: &spec,
        dead,
        reader: Reader::new(spec.consumer.clone(), &topic)?,
        topic,
        copies,
    };
    let descriptor = sink.descriptor;
    match descriptor.change_of(sink.vendor, &spec.props, worker.guard())? {
        Some(change_of) => run.replay_unless_superseded(&change_of),
        None => run.replay_all(),
    }
}

/// Whether this is the first copy of its letter.
fn is_first(replayed: &mut Replayed, copy: &RawRecord) -> Result<bool, WorkerError> {
    let is_first = replayed.is_first(copy);
    is_first.map_err(|error| WorkerError::Other(error.to_string()))
}

/// The offsets of the dead letter topic that one round covers.
struct Round {
    ranges: Ranges,
    /// How many more letters it takes.
    free: usize,
    rest: Ranges,
}

impl Round {
    fn new(ranges: Ranges, letters_max: usize) -> Round {
        Round {
            ranges,
            free: letters_max,
            rest: Ranges::new(),
        }
    }

    /// Whether the round takes this selected letter. Once it is full, a partition's other offsets are left for the next.
    fn takes(&mut self, partition: i32, offset: i64) -> bool {
        let range = self.ranges.get_mut(&partition);
        let Some(range) = range.filter(|range| range.contains(&offset)) else {
            return false;
        };
        if self.free == 0 {
            self.rest.insert(partition, offset..range.end);
            range.end = offset;
            return false;
        }
        self.free -= 1;
        true
    }
}

impl Run<'_> {
    fn replay_all(&mut self) -> Result<(), WorkerError> {
        let mut replayed = self.remember(|_| {})?;
        self.copy(self.reader.bounds(self.dead)?, &replayed, |_| true)?;
        if self.replay.progress().letters > 0 {
            // The topic's order decides which copy counts, not ours.
            replayed = self.remember(|_| {})?;
        }
        self.deliver(replayed, false)
    }

    fn replay_unless_superseded(&mut self, change_of: &ChangeOf) -> Result<(), WorkerError> {
        let name = self.name;
        if let Some((_, Target::Paused)) = self.herder.configured(name) {
            self.replay.warn(format!(
                "Connector {name} was paused before this replay, possibly by an interrupted one, and stays paused"
            ));
        }
        let mut ranges = self.reader.bounds(self.dead)?;
        loop {
            ranges = self.round(Round::new(ranges, ROUND_LETTERS), change_of)?;
            if ranges.is_empty() {
                return Ok(());
            }
        }
    }

    /// Returns the offsets that are left for the next round.
    fn round(&mut self, mut round: Round, change_of: &ChangeOf) -> Result<Ranges, WorkerError> {
        let (herder, name, replay) = (self.herder, self.name, self.replay);
        let mut check = Check::new(herder.worker(), self.spec, replay, change_of)?;
        // An interrupted replay leaves copies, and records may have followed them since.
        let done = self.reader.committed(&self.topic)?;
        let replayed = self.remember(|copy| {
            if copy.offset >= done {
                check.select(copy);
            }
        })?;
        let has_unfinished = check.has_keys();
        self.reader.read_all(self.dead, |letter| {
            let is_waiting = replay::copied(&letter.headers).is_some_and(|(k, _)| !replayed.has(k));
            if !is_waiting || !Selection::default().takes(name, &letter) {
                return Ok(());
            }
            if replay.selection.takes(name, &letter) && round.takes(letter.partition, letter.offset)
            {
                check.select(&letter);
            } else {
                check.leave(&letter);
            }
            Ok(())
        })?;
        // Most of the reading happens while the connector still runs.
        check.scan(&self.reader)?;
        let mut written = Written::default();
        self.copy(round.ranges, &replayed, |letter| {
            let verdict = check.judge(letter, &mut written);
            // Only a copy marks a letter as done. One without a copy is judged again by the next replay.
            let is_final = matches!(verdict, Verdict::Write | Verdict::Superseded);
            if !is_final {
                replay.progress().letters += 1;
                skip(name, replay, letter, verdict);
            }
            is_final
        })?;
        let writes_keys = has_unfinished || !written.oldest_ms.is_empty();
        drop((replayed, written));
        if writes_keys {
            pause::during(herder, name, replay, || {
                check.scan(&self.reader)?;
                self.deliver(self.unsuperseded(check, done)?, true)
            })?;
        } else {
            self.deliver(self.unsuperseded(check, done)?, false)?;
        }
        Ok(round.rest)
    }

    /// Reads the replay topic, and passes on the first copy of each letter.
    fn remember(&self, mut each: impl FnMut(&RawRecord)) -> Result<Replayed, WorkerError> {
        let mut replayed = Replayed::default();
        self.reader.read_all(&self.topic, |copy| {
            if is_first(&mut replayed, &copy)? {
                each(&copy);
            }
            Ok(())
        })?;
        Ok(replayed)
    }

    /// The replay topic for a task that may write only the copies from offset `done` on that pass the check. A sink
    /// can go back to lower offsets after its database is restored.
    fn unsuperseded(&self, mut check: Check<'_>, done: i64) -> Result<Replayed, WorkerError> {
        let (mut replayed, mut written) = (Replayed::default(), Written::default());
        self.reader.read_all(&self.topic, |mut copy| {
            let verdict = (copy.offset >= done).then(|| check.judge(&copy, &mut written));
            if verdict != Some(Verdict::Write) {
                // The task skips a copy that is not at the offset of its letter's first one.
                copy.offset = -1;
            }
            if is_first(&mut replayed, &copy)?
                && let Some(verdict) = verdict
            {
                skip(self.name, self.replay, &copy, verdict);
            }
            Ok(())
        })?;
        check.warn_of_gaps(&written);
        Ok(replayed)
    }

    /// Copies the selected letters at these offsets that are not in the replay topic yet, if `admits` agrees.
    fn copy(
        &mut self,
        mut ranges: Ranges,
        replayed: &Replayed,
        mut admits: impl FnMut(&RawRecord) -> bool,
    ) -> Result<(), WorkerError> {
        let replay = self.replay;
        for (partition, retained) in self.reader.bounds(self.dead)? {
            if let Some(range) = ranges.get_mut(&partition) {
                range.start = range.start.max(retained.start);
            }
        }
        self.reader.read(self.dead, ranges, |letter| {
            let Some((key, headers)) = replay::copied(&letter.headers) else {
                replay.progress().unmarked += 1;
                return Ok(());
            };
            if replayed.has(key) || !replay.selection.takes(self.name, &letter) || !admits(&letter)
            {
                return Ok(());
            }
            let sent = self.copies.add(DeadLetter {
                topic: self.topic.clone(),
                timestamp: letter.timestamp,
                key: letter.key,
                value: letter.value,
                headers,
            })?;
            replay.progress().letters += sent;
            Ok(())
        })?;
        let sent = self.copies.finish()?;
        replay.progress().letters += sent;
        Ok(())
    }

    /// Runs a task until it has committed the end of the replay topic.
    fn deliver(&self, replayed: Replayed, needs_pause: bool) -> Result<(), WorkerError> {
        let topic = &self.topic;
        let end = self.reader.bounds(topic)?.get(&0).map_or(0, |all| all.end);
        let left = || self.reader.committed(topic).map(|at| (end - at).max(0));
        let at_first = left()?;
        self.replay.progress().left = at_first;
        if at_first == 0 {
            return Ok(());
        }
        let failed_before = self.replay.progress().failed;
        let worker = self.herder.worker();
        let spec = worker.replay_spec(self.name, self.shown, topic, replayed)?;
        let check_pause = || match needs_pause {
            true => pause::check(self.herder, self.name),
            false => Ok(()),
        };
        check_pause()?;
        let task = Task::start(spec);
        loop {
            std::thread::sleep(LOOK);
            check_pause()?;
            let (left, status) = (left()?, task.status());
            {
                let mut progress = self.replay.progress();
                progress.left = left;
                progress.failed = failed_before + status.counts.skipped;
                progress.waiting = status
                    .trace
                    .clone()
                    .filter(|_| status.state == State::Running);
            }
            if status.state == State::Failed {
                return Err(WorkerError::Other(status.trace.unwrap_or_default()));
            }
            if left == 0 {
                return Ok(());
            }
        }
    }
}

/// Counts and logs the letter, unless it is written.
fn skip(name: &str, replay: &Replay, letter: &RawRecord, verdict: Verdict) {
    let why = match verdict {
        Verdict::Write => return,
        Verdict::Superseded | Verdict::Overtaken => {
            replay.progress().superseded += 1;
            "superseded"
        }
        Verdict::Unverified(why) => {
            replay.progress().unverified += 1;
            replay.warn(format!("Some dead letters may be superseded: {why}"));
            "possibly superseded"
        }
    };
    if let Some(at) = Origin::of(&letter.headers) {
        let (topic, partition, offset) = (at.topic, at.partition, at.offset);
        tracing::info!("{name}: not replaying offset {offset} of {topic}-{partition}: it is {why}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_take_each_letter_once_and_none_that_came_later() {
        let mut ranges = Ranges::from([(0, 2..7), (1, 0..3)]);
        let mut rounds = Vec::new();
        while !ranges.is_empty() {
            let mut round = Round::new(ranges, 3);
            let letters = (0..9).flat_map(|offset| [(0, offset), (1, offset), (2, offset)]);
            let taken = Vec::from_iter(letters.filter(|(p, offset)| round.takes(*p, *offset)));
            let covered = round.ranges.values().map(|range| range.end - range.start);
            assert_eq!(covered.sum::<i64>(), taken.len() as i64);
            rounds.push(taken);
            ranges = round.rest;
        }
        let expected = [
            vec![(1, 0), (1, 1), (0, 2)],
            vec![(1, 2), (0, 3), (0, 4)],
            vec![(0, 5), (0, 6)],
        ];
        assert_eq!(rounds, expected);
    }
}
