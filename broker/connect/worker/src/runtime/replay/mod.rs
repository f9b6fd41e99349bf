//! `ottla connector replay-dlq`: dead letters go through their connector again, once.
//!
//! Chosen letters are copied into the connector's replay topic; a task of the connector's own kind reads that topic
//! in a group of its own, with all that makes the connector's delivery exactly once. Of copies of one letter the first
//! counts ([`ottla_connect::errors::replay`]), so that nothing here needs to know how far an earlier call has come.

mod read;

use std::collections::HashMap;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock};
use std::time::{Duration, Instant};

use ottla_connect::audit::hex;
use ottla_connect::errors::DeadLetter;
use ottla_connect::errors::replay::{self, Replayed, Selection};
use ottla_connect_sdk::base::error::WorkerError;
use ottla_connect_sdk::clients::client::{Consumer, KafkaConfig};
use ottla_connect_sdk::clients::dead_letters::DeadLetters;
use ottla_connect_sdk::clients::kafka::{Role, client_config, client_keys};
use rdkafka::consumer::Consumer as _;
use rdkafka::{Offset, TopicPartitionList};
use serde::Serialize;
use sha2::{Digest, Sha256};

use crate::runtime::herder::Herder;
use crate::runtime::task::{State, Task, Work, catching};
use read::read_all;

/// Between two looks at how far the task is.
const LOOK: Duration = Duration::from_millis(200);
const ASK_WAIT: Duration = Duration::from_secs(30);
/// A caller that follows a replay asks again at once. A result that has waited this long has lost its caller.
const RESULT_KEPT: Duration = Duration::from_secs(10);
/// A topic's name has at most 249 bytes.
const NAME_BYTES_MAX: usize = 200;

/// How far a replay is.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Progress {
    /// Letters that this call has chosen and no earlier one had.
    pub letters: u64,
    /// Letters that do not say what failed where, and so cannot be sent again.
    pub unmarked: u64,
    /// Letters of this and earlier calls that are not through yet.
    pub left: i64,
    /// Letters that have failed again: there is a new dead letter of each.
    pub failed: u64,
    /// Why the replay makes no progress.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waiting: Option<String>,
    pub done: bool,
    pub error: Option<String>,
}

struct Replay {
    selection: Selection,
    progress: Mutex<Progress>,
    ended: Condvar,
    ended_at: OnceLock<Instant>,
}

impl Replay {
    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().expect("no panic while it is held")
    }
}

/// The replays that this worker runs, by connector.
#[derive(Default)]
pub struct Replays(Mutex<HashMap<String, Arc<Replay>>>);

impl Replays {
    /// Begins a replay, or looks at the one that was begun with the same selection, for at most `wait`. Whoever hears
    /// of its end is the last: the next call begins anew, and finds what is left.
    pub fn step(
        &self,
        herder: &Arc<dyn Herder>,
        name: &str,
        selection: Selection,
        wait: Duration,
    ) -> Result<Progress, WorkerError> {
        let config = herder.info(name)?.config;
        let replay = {
            let mut all = self.0.lock().expect("no panic while it is held");
            all.retain(|_, replay| {
                replay
                    .ended_at
                    .get()
                    .is_none_or(|at| at.elapsed() < RESULT_KEPT)
            });
            match all.get(name) {
                Some(running) if running.selection == selection => running.clone(),
                Some(_) => {
                    let why = format!("Another replay of connector {name} is running");
                    return Err(WorkerError::Rebalancing(why));
                }
                None => {
                    let replay = Arc::new(Replay {
                        selection,
                        progress: Mutex::default(),
                        ended: Condvar::new(),
                        ended_at: OnceLock::new(),
                    });
                    let (of, herder, name) = (replay.clone(), herder.clone(), name.to_owned());
                    let thread = std::thread::Builder::new().name(format!("replay-{name}"));
                    let key = name.clone();
                    let spawned = thread.spawn(move || {
                        let outcome = catching(|| run(herder.as_ref(), &name, &config, &of));
                        let outcome = outcome.unwrap_or_else(|panic| Err(panic.into()));
                        let mut progress = of.progress();
                        progress.done = true;
                        progress.error = outcome.err().map(|e| e.to_string());
                        of.ended_at.get_or_init(Instant::now);
                        of.ended.notify_all();
                    });
                    spawned.map_err(|e| {
                        WorkerError::Other(format!("failed to start a thread: {e}"))
                    })?;
                    all.insert(key, replay.clone());
                    replay
                }
            }
        };
        let progress = replay.progress();
        let waited = replay
            .ended
            .wait_timeout_while(progress, wait, |p| !p.done)
            .expect("no panic while it is held");
        let progress = waited.0.clone();
        if progress.done {
            let mut all = self.0.lock().expect("no panic while it is held");
            all.remove(name);
        }
        Ok(progress)
    }
}

/// The connector's replay topic, and the group that reads it. Other than a connector's group it does not begin with
/// `connect-`.
fn replay_topic(connector: &str) -> String {
    let legal = |c: char| c.is_ascii_alphanumeric() || ['.', '_', '-'].contains(&c);
    if connector.chars().all(legal) && connector.len() <= NAME_BYTES_MAX {
        return format!("ottla-replay-{connector}");
    }
    let plain: String = connector.chars().filter(|c| legal(*c)).collect();
    let hash = hex(&Sha256::digest(connector)[..8]);
    format!("ottla-replay-{plain:.NAME_BYTES_MAX$}-{hash}")
}

fn run(
    herder: &dyn Herder,
    name: &str,
    shown: &ottla_connect::config::Props,
    replay: &Replay,
) -> Result<(), WorkerError> {
    let worker = herder.worker();
    let topic = replay_topic(name);
    let plain = worker.spec(name, 0, shown, false)?;
    if matches!(plain.work, Work::Job(_)) {
        return Err(WorkerError::Other(format!(
            "Connector {name} is not a sink, so its dead letters cannot be replayed: write the corrected records to its input"
        )));
    }
    let policy = &plain.handler.policy;
    let dead = policy.dead_letter_topic.as_deref().ok_or_else(|| {
        WorkerError::Other(format!(
            "Connector {name} has no dead letters: errors.deadletterqueue.topic.name is not set"
        ))
    })?;
    let producer = client_keys(Role::Producer, worker.props(), &plain.props)?;
    let mut copies = DeadLetters::start(
        client_config(Role::Producer, &producer)?,
        &plain.admin,
        &topic,
        policy.dead_letter_replication_factor,
        // It remembers what was replayed for as long as the letters may be there.
        &[
            ("retention.ms", "-1"),
            ("retention.bytes", "-1"),
            ("cleanup.policy", "delete"),
        ],
        plain.runtime.clone(),
    )?;
    let consumer = plain.consumer.clone();
    let remember = || -> Result<Replayed, WorkerError> {
        let mut replayed = Replayed::default();
        read_all(consumer.clone(), &topic, |record| {
            replayed
                .is_first(&record)
                .map(drop)
                .map_err(|e| e.to_string())
        })?;
        Ok(replayed)
    };
    let mut replayed = remember()?;
    if copy(
        &consumer,
        name,
        dead,
        &topic,
        &mut copies,
        &replayed,
        replay,
    )? > 0
    {
        // The topic's order decides which copy counts, not ours.
        replayed = remember()?;
    }
    let spec = worker.replay_spec(name, shown, &topic, replayed)?;
    let position = Position::of(&spec.consumer, &topic)?;
    replay.progress().left = position.left()?;
    if position.left()? == 0 {
        return Ok(());
    }
    let task = Task::start(spec);
    loop {
        std::thread::sleep(LOOK);
        let (status, left) = (task.status(), position.left()?);
        {
            let mut progress = replay.progress();
            progress.left = left;
            progress.failed = status.counts.skipped;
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

/// Copies the chosen letters that are not in the replay topic yet.
fn copy(
    consumer: &KafkaConfig,
    name: &str,
    dead: &str,
    topic: &str,
    copies: &mut DeadLetters,
    replayed: &Replayed,
    replay: &Replay,
) -> Result<u64, WorkerError> {
    read_all(consumer.clone(), dead, |letter| {
        let Some((key, headers)) = replay::copied(&letter.headers) else {
            replay.progress().unmarked += 1;
            return Ok(());
        };
        if replayed.has(key) || !replay.selection.takes(name, &letter) {
            return Ok(());
        }
        let sent = copies.add(DeadLetter {
            topic: topic.to_owned(),
            timestamp: letter.timestamp,
            key: letter.key,
            value: letter.value,
            headers,
        });
        let sent = sent.map_err(|e| e.to_string())?;
        replay.progress().letters += sent;
        Ok(())
    })?;
    let sent = copies.finish()?;
    replay.progress().letters += sent;
    Ok(replay.progress().letters)
}

/// How far the replay topic's group is behind the end that it had.
struct Position {
    client: Consumer,
    list: TopicPartitionList,
    end: i64,
}

impl Position {
    fn of(consumer: &KafkaConfig, topic: &str) -> Result<Position, WorkerError> {
        let wrong = |e: rdkafka::error::KafkaError| WorkerError::Client(e.to_string());
        let client = consumer.consumer().map_err(wrong)?;
        let mut list = TopicPartitionList::new();
        list.add_partition(topic, 0);
        let marks = client.fetch_watermarks(topic, 0, ASK_WAIT).map_err(wrong)?;
        Ok(Position {
            client,
            list,
            end: marks.1,
        })
    }

    fn left(&self) -> Result<i64, WorkerError> {
        let committed = self.client.committed_offsets(self.list.clone(), ASK_WAIT);
        let committed = committed.map_err(|e| WorkerError::Client(e.to_string()))?;
        let element = committed.elements().first().map(|e| e.offset());
        let at = match element {
            Some(Offset::Offset(offset)) => offset,
            _ => 0,
        };
        Ok((self.end - at).max(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_connector_has_a_legal_topic_of_its_own() {
        assert_eq!(replay_topic("a.b-c"), "ottla-replay-a.b-c");
        let long = "é".repeat(300) + &"x".repeat(300);
        for name in ["a b", "ab", "a/b", "ü", &long] {
            let topic = replay_topic(name);
            assert!(topic.len() <= 249 && topic.is_ascii(), "{topic}");
            assert!(!topic.contains([' ', '/']), "{topic}");
        }
        assert_ne!(replay_topic("a b"), replay_topic("a/b"));
    }
}
