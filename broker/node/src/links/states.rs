//! Brings the partitions that this broker leads to their topic's state, and lists those that follow a source.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use ottla_proto::ids::{GroupId, PartitionId};
use ottla_proto::limits::GROUP_ENTRY_BATCHES;
use ottla_proto::metadata::Image;
use ottla_raft::{Command, Group, Mirror, MirrorMode, Outcome, PartitionState};
use tokio::time::{Instant, timeout};

use super::copy::{Mirrored, Progress};
use super::{Links, lock};
use crate::partitions::topics::{Replica, ServedTopic, position};
use crate::partitions::transactions::{Marker, exempt_from_checks, marker_command};

/// Between two passes, unless the metadata changes. A pass finds the partitions that this broker has come to lead.
const INTERVAL: Duration = Duration::from_millis(500);
/// A pass reads every mirrored partition. Once no metadata or leadership has changed for `SETTLING`, it only has to store
/// what the fetchers have found, and runs this seldom.
const IDLE_INTERVAL: Duration = Duration::from_secs(2);
const SETTLING: Duration = Duration::from_secs(5);
const COMMIT_WAIT: Duration = Duration::from_secs(2);
/// After this long without an answer of the source, its last known state is stored for later leaders.
const STALLED_MS: i64 = 3_000;
const COMPLETE_REFRESH_MS_MIN: i64 = 60_000;

type Led = BTreeMap<PartitionId, Arc<Mirrored>>;
/// The groups with mirrors, each with the leader epoch in which this broker leads it.
type Terms = BTreeMap<GroupId, (Arc<Group>, Option<i32>)>;
type Steps = BTreeMap<(GroupId, i32), (Arc<Group>, Vec<Command>)>;

/// What a partition should be.
struct Wanted<'a> {
    id: PartitionId,
    position: (u32, MirrorMode),
    epoch_base: i32,
    /// The leader epoch and end offset of its last recovery.
    recovery: Option<(i32, i64)>,
    progress: Option<&'a Progress>,
    /// How old the stored time of completeness may be. A later leader judges missed tombstones by it.
    refresh_ms: i64,
    now_ms: i64,
}

impl Links {
    pub(super) async fn apply_states(&self) {
        let (mut changes, mut changed_at) = (self.node.topics.changes(), Instant::now());
        loop {
            let image = self.node.metadata.current();
            let (steps, terms) = self.pass(&image);
            if !steps.is_empty() {
                changed_at = Instant::now();
            }
            if commit(steps).await {
                continue;
            }
            if self.are_all_writable(&image) {
                drop(terms);
                let _ = changes.changed().await;
                changed_at = Instant::now();
                continue;
            }
            let due = Instant::now() + IDLE_INTERVAL;
            loop {
                let mut known = terms.values();
                if timeout(INTERVAL, changes.changed()).await.is_ok()
                    || known.any(|(group, term)| group.leader_epoch() != *term)
                {
                    changed_at = Instant::now();
                }
                if changed_at.elapsed() < SETTLING || Instant::now() >= due {
                    break;
                }
            }
        }
    }

    /// Whether no replica of this broker will need a command, even if it becomes the leader.
    fn are_all_writable(&self, image: &Image) -> bool {
        image.mirrors().all(|(topic, mirror)| {
            let wanted = position(mirror);
            let has_it =
                |state: &PartitionState| state.mirror().is_some_and(|m| m.position() >= wanted);
            wanted.1 == MirrorMode::Writable
                && self.node.topics.by_id(topic.id).is_ok_and(|served| {
                    let mut replicas = served.replicas();
                    replicas.all(|(_, replica)| replica.partition.with_state(has_it))
                })
        })
    }

    fn pass(&self, image: &Image) -> (Steps, Terms) {
        let (mut steps, mut terms) = (Steps::new(), Terms::new());
        let mut by_link = BTreeMap::<&str, Vec<_>>::new();
        by_link.extend(image.links().map(|link| (&*link.name, Vec::new())));
        for (topic, mirror) in image.mirrors() {
            let served = self.node.topics.by_id(topic.id);
            by_link.entry(&mirror.link).or_default().extend(served);
        }
        for (link, topics) in by_link {
            let local = image.link(link).map(|_| self.local(link));
            let known = local.as_ref().map(|local| local.led.borrow());
            let mut led = Vec::new();
            for topic in &topics {
                for (index, replica) in topic.replicas() {
                    let group = &replica.group;
                    let (_, term) = terms
                        .entry(group.id)
                        .or_insert_with(|| (group.clone(), group.leader_epoch()));
                    let led_in = term.and_then(|term| Some((term, replica.epoch_base().ok()?)));
                    let Some((term, base)) = led_in else {
                        continue;
                    };
                    let known = known
                        .as_ref()
                        .and_then(|led| led.get(&replica.partition.id));
                    let (commands, follows) = self.look(image, (topic, index, replica), known);
                    if !commands.is_empty() {
                        let step = steps.entry((group.id, term));
                        step.or_insert_with(|| (group.clone(), Vec::new()))
                            .1
                            .extend(commands);
                    }
                    if let Some(stored) = follows {
                        let same = known.filter(|m| m.is_of(replica, term, base));
                        let new = || {
                            Mirrored::new(
                                (topic, index, replica),
                                (term, base),
                                &stored,
                                known,
                                self.now_ms(),
                            )
                        };
                        led.push(same.cloned().unwrap_or_else(new));
                    }
                }
            }
            let is_same = known.is_some_and(|known| is_same(&known, &led));
            if let Some(local) = local.filter(|_| !is_same) {
                let led = led.into_iter().map(|m| (m.replica.partition.id, m));
                local.led.send_replace(led.collect());
            }
        }
        (steps, terms)
    }

    /// The commands that a partition needs, and its mirror state if it takes the source's records.
    fn look(
        &self,
        image: &Image,
        (topic, index, replica): (&ServedTopic, i32, &Replica),
        known: Option<&Arc<Mirrored>>,
    ) -> (Vec<Command>, Option<Mirror>) {
        let Some(mirror) = &topic.mirror else {
            return Default::default();
        };
        let recovery = topic
            .is_recovered
            .then(|| image.recoveries(topic.topic.id, index).last());
        let retention_ms =
            i64::try_from(topic.config.compaction.delete_retention_ms).unwrap_or(i64::MAX);
        let progress = known.map(|mirrored| lock(&mirrored.progress));
        let wanted = Wanted {
            id: replica.partition.id,
            position: position(mirror),
            epoch_base: topic.topic.partitions[index as usize].epoch_base,
            recovery: recovery.flatten().map(|r| (r.leader_epoch, r.end_offset)),
            progress: progress.as_deref(),
            refresh_ms: match topic.config.cleanup_compact {
                true => (retention_ms / 4).max(COMPLETE_REFRESH_MS_MIN),
                false => i64::MAX,
            },
            now_ms: self.now_ms(),
        };
        replica.partition.with_state(|state| {
            let follows = state.mirror().filter(|now| {
                now.position() == wanted.position
                    && now.mode == MirrorMode::Following
                    && wanted.divergence(state).is_none()
            });
            (wanted.commands(state), follows.cloned())
        })
    }
}

fn is_same(known: &Led, led: &[Arc<Mirrored>]) -> bool {
    let is_known = |m: &Arc<Mirrored>| {
        known
            .get(&m.replica.partition.id)
            .is_some_and(|k| Arc::ptr_eq(k, m))
    };
    known.len() == led.len() && led.iter().all(is_known)
}

/// Whether there were steps and all have succeeded. Each checks the state that it finds, so it can be repeated.
async fn commit(steps: Steps) -> bool {
    let mut tickets = Vec::new();
    for ((_, term), (group, commands)) in steps {
        let order = group.append_order(term);
        for part in commands.chunks(GROUP_ENTRY_BATCHES) {
            let bytes = part.iter().map(Command::size_bytes).sum();
            let ticket = group.append_in_order(order, part.to_vec(), bytes, None);
            tickets.push(timeout(COMMIT_WAIT, ticket.outcome()));
        }
    }
    let results = join_all(tickets).await;
    let is_done = |outcomes: &Vec<Outcome>| {
        let mut outcomes = outcomes.iter();
        outcomes.all(|outcome| matches!(outcome, Outcome::Adopted | Outcome::Appended { .. }))
    };
    !results.is_empty()
        && results
            .iter()
            .all(|r| matches!(r, Ok(Ok(outcomes)) if is_done(outcomes)))
}

impl Wanted<'_> {
    fn commands(&self, state: &PartitionState) -> Vec<Command> {
        use MirrorMode::{Closing, Following, Writable};
        let Some(now) = state.mirror() else {
            return vec![self.set(self.position, state)];
        };
        if now.mode == Closing || (now.mode == Following && now.position() < self.position) {
            let aborts = state.transactions.iter().map(|(producer_id, open)| {
                let marker = Marker {
                    producer_id,
                    producer_epoch: open.producer_epoch,
                    committed: false,
                    coordinator_epoch: 0,
                    bumps_epoch: false,
                };
                let mut command = marker_command(self.id, &marker, self.now_ms).command;
                exempt_from_checks(&mut command);
                command
            });
            let set = |mode| [self.set((now.generation, mode), state)];
            return set(Closing)
                .into_iter()
                .chain(aborts)
                .chain(set(Writable))
                .collect();
        }
        let is_due = match now.position().cmp(&self.position) {
            std::cmp::Ordering::Greater => false,
            // This cluster's coordinators end its open transactions first.
            std::cmp::Ordering::Less => {
                self.position.1 != Following || state.transactions.oldest().is_none()
            }
            std::cmp::Ordering::Equal => {
                state.epoch_base() < self.epoch_base || self.is_outdated(now, state)
            }
        };
        Vec::from_iter(is_due.then(|| self.set(self.position, state)))
    }

    fn set(&self, (generation, mode): (u32, MirrorMode), state: &PartitionState) -> Command {
        let mut mirror = Mirror::new(generation, mode);
        if let Some(progress) = self.progress {
            mirror.source_end_offset = progress.source_end.unwrap_or(-1);
            mirror.complete_ms = progress.complete_ms;
        }
        if mode == MirrorMode::Following {
            mirror.diverged_offset = self.divergence(state);
        }
        Command::set_mirror(self.id, mirror, self.epoch_base)
    }

    /// A recovery aborts open transactions and fills gaps, so the log is no longer a prefix of the source's.
    fn divergence(&self, state: &PartitionState) -> Option<i64> {
        let end = state.log_end_offset;
        let Some(now) = state.mirror() else {
            return (end > 0).then_some(end);
        };
        let recovery = self.recovery.filter(|(epoch, _)| *epoch > now.since_epoch);
        let recovered = recovery
            .map(|(_, end)| end)
            .filter(|_| now.mode == MirrorMode::Following);
        let found = self.progress.and_then(|progress| progress.diverged_offset);
        now.diverged_offset.or(found).or(recovered)
    }

    fn is_outdated(&self, now: &Mirror, state: &PartitionState) -> bool {
        if now.mode != MirrorMode::Following {
            return false;
        }
        let has_news = self.progress.is_some_and(|progress| {
            let age_ms = progress.complete_ms - now.complete_ms;
            let has_moved = progress
                .source_end
                .is_some_and(|end| end != now.source_end_offset);
            let is_stalled = self.now_ms - progress.contact_ms > STALLED_MS;
            (age_ms > 0 && now.complete_ms == 0)
                || age_ms > self.refresh_ms
                || (is_stalled && (age_ms > 0 || has_moved))
        });
        has_news || now.diverged_offset != self.divergence(state)
    }
}
