//! Compares the session cache with a naive model under seeded random requests.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic, ForgottenTopic};
use ottla_proto::limits::FETCH_SESSION_EVICTION_MS;
use ottla_tests::random::Random;
use uuid::Uuid;

use super::cache::SESSION_BYTES;
use super::*;

const VERSION: i16 = 13;
const SLOTS: usize = 5;
const MAX_BYTES: usize = 8000;
const EVICTION_TIME: Duration = Duration::from_millis(FETCH_SESSION_EVICTION_MS);

/// A topic id and a partition index.
type Key = (u128, i32);

fn request(id: i32, epoch: i32, requested: &[(Key, i64)], forgotten: &[Key]) -> FetchRequest {
    let topic = |&((topic, index), offset): &(Key, i64)| {
        let partition = FetchPartition::default().with_partition(index);
        FetchTopic::default()
            .with_topic_id(Uuid::from_u128(topic))
            .with_partitions(vec![partition.with_fetch_offset(offset)])
    };
    let forget = |&(topic, index): &Key| {
        ForgottenTopic::default()
            .with_topic_id(Uuid::from_u128(topic))
            .with_partitions(vec![index])
    };
    FetchRequest::default()
        .with_session_id(id)
        .with_session_epoch(epoch)
        .with_topics(requested.iter().map(topic).collect())
        .with_forgotten_topics_data(forgotten.iter().map(forget).collect())
}

/// The partitions of a model session, in reading order: key, fetch offset and the last high watermark sent.
#[derive(Clone, Default)]
struct Partitions(Vec<(Key, i64, Option<i64>)>);

impl Partitions {
    fn update(&mut self, requested: &[(Key, i64)], forgotten: &[Key]) {
        for &(key, offset) in requested {
            match self.0.iter_mut().find(|p| p.0 == key) {
                Some(known) => known.1 = offset,
                None => self.0.push((key, offset, None)),
            }
        }
        self.0.retain(|p| !forgotten.contains(&p.0));
    }

    fn bytes(&self) -> usize {
        let requested: Vec<_> = self.0.iter().map(|p| (p.0, p.1)).collect();
        let mut set = FetchSet::default();
        set.update(request(0, 0, &requested, &[]).topics, Vec::new(), true);
        SESSION_BYTES + set.shrink().bytes
    }

    /// Gives every partition a random response, in the model and in `fetching`.
    fn respond(&mut self, fetching: &mut Fetching, rotate: bool, random: &mut Random) {
        let set = &fetching.set;
        let key = |at, index| match set.topic(at) {
            TopicKey::Id(id) => (id.as_u128(), index),
            TopicKey::Name(_) => unreachable!("the version has topic ids"),
        };
        let partitions = set.partitions();
        let mut actual: Vec<_> = partitions
            .map(|(at, i, w)| (w.turn, at, key(at, i), w.offset))
            .collect();
        actual.sort_unstable();
        let order: Vec<_> = actual.iter().map(|p| (p.2, p.3)).collect();
        assert_eq!(order, Vec::from_iter(self.0.iter().map(|p| (p.0, p.1))));
        let (mut front, mut back) = (Vec::new(), Vec::new());
        for (&(key, offset, sent), (_, at, ..)) in self.0.iter().zip(actual) {
            let (fails, has_records) = (random.below(8) == 0, random.below(4) == 0);
            let high_watermark = random.below(2) as i64;
            let response = fetch::Partition {
                error_code: fails.into(),
                high_watermark,
                records: Vec::from_iter(has_records.then(|| Bytes::from_static(b"batch"))),
                ..Default::default()
            };
            let is_news = fails || has_records || sent != Some(high_watermark);
            assert_eq!(fetching.record(at, &response), is_news);
            let next = (key, offset, (!fails).then_some(high_watermark));
            match rotate && has_records {
                true => back.push(next),
                false => front.push(next),
            }
        }
        self.0 = [front, back].concat();
    }
}

#[derive(Clone)]
struct Modelled {
    epoch: i32,
    created: Instant,
    last_used: Instant,
    partitions: Partitions,
}

#[derive(Default)]
struct Model {
    sessions: BTreeMap<i32, Modelled>,
    /// How often each outcome occurred.
    seen: BTreeMap<&'static str, usize>,
}

impl Model {
    fn note(&mut self, outcome: &'static str) {
        *self.seen.entry(outcome).or_default() += 1;
    }

    fn make_room(&mut self, new: &Partitions, now: Instant) -> bool {
        let (mut left, mut allowance) = (self.sessions.clone(), new.0.len());
        let mut evictions = Vec::new();
        loop {
            let bytes: usize = left.values().map(|s| s.partitions.bytes()).sum();
            if left.len() < SLOTS && bytes + new.bytes() <= MAX_BYTES {
                self.sessions = left;
                evictions.into_iter().for_each(|rule| self.note(rule));
                return true;
            }
            let oldest = left.iter().map(|(id, s)| (s.last_used, *id)).min();
            let established = left
                .iter()
                .filter(|(_, s)| s.last_used - s.created > EVICTION_TIME);
            let smallest = established.map(|(id, s)| (s.partitions.0.len(), *id)).min();
            if let Some((_, id)) = oldest.filter(|(at, _)| now - *at > EVICTION_TIME) {
                left.remove(&id);
                evictions.push("evicted a stale session");
            } else if let Some((count, id)) = smallest.filter(|(count, _)| *count < allowance) {
                left.remove(&id);
                allowance -= count;
                evictions.push("evicted a smaller session");
            } else {
                self.note(if left.len() < SLOTS {
                    "no memory"
                } else {
                    "no slot"
                });
                return false;
            }
        }
    }

    fn step(&mut self, sessions: &FetchSessions, now: Instant, random: &mut Random) {
        let ids: Vec<i32> = self.sessions.keys().copied().collect();
        let id = ids.get(random.below(ids.len() as u64 + 1) as usize);
        let id = id.copied().unwrap_or(NO_SESSION);
        let expected = self.sessions.get(&id).map(|s| s.epoch);
        let epoch = match random.below(20) {
            0 => FINAL_EPOCH,
            1 => expected.unwrap_or(1) + 1,
            2 => INITIAL_EPOCH,
            _ => expected.unwrap_or(INITIAL_EPOCH),
        };
        let mut keys = |most| -> Vec<Key> {
            let count = random.below(most);
            (0..count)
                .map(|_| (random.below(3).into(), random.below(6) as i32))
                .collect()
        };
        let (requested, forgotten) = (keys(if epoch > 0 { 3 } else { 20 }), keys(4));
        let requested: Vec<_> = requested
            .into_iter()
            .map(|key| (key, random.below(100) as i64))
            .collect();
        let begun = sessions.begin(
            &mut request(id, epoch, &requested, &forgotten),
            VERSION,
            &Principal::anonymous(),
            now,
        );
        if epoch > 0 && expected != Some(epoch) {
            let error = match expected {
                Some(_) => ResponseError::InvalidFetchSessionEpoch,
                None => ResponseError::FetchSessionIdNotFound,
            };
            return assert_eq!(begun.err(), Some(error));
        }
        let known = self.sessions.remove(&id).filter(|_| epoch > 0);
        let mut session = known.unwrap_or(Modelled {
            epoch,
            created: now,
            last_used: now,
            partitions: Partitions::default(),
        });
        (session.epoch, session.last_used) = (epoch + 1, now);
        let partitions = &mut session.partitions;
        partitions.update(&requested, if epoch > 0 { &forgotten } else { &[] });
        let is_closed = epoch == FINAL_EPOCH || epoch > 0 && partitions.0.is_empty();
        let is_kept = !is_closed && self.make_room(partitions, now);
        if epoch > 0 && !is_closed && !is_kept {
            self.note("outgrew the cache");
            return assert_eq!(begun.err(), Some(ResponseError::FetchSessionIdNotFound));
        }
        let mut fetching = begun.unwrap();
        partitions.respond(&mut fetching, epoch > 0, random);
        let new_id = sessions.finish(fetching, now);
        assert_eq!(new_id != NO_SESSION, is_kept);
        if is_kept {
            assert!(epoch == INITIAL_EPOCH || new_id == id);
            self.sessions.insert(new_id, session);
        }
    }
}

#[test]
fn the_cache_matches_a_model() {
    let mut model = Model::default();
    for seed in 1..=10 {
        let sessions = FetchSessions(Mutex::new(Cache::new(SLOTS, MAX_BYTES, seed)));
        let (mut random, mut now) = (Random::new(seed), Instant::now());
        model.sessions.clear();
        for _ in 0..300 {
            now += Duration::from_millis(random.below(20_000));
            model.step(&sessions, now, &mut random);
            let cache = sessions.cache();
            let all = || model.sessions.values().map(|s| &s.partitions);
            let total = Size {
                partitions: all().map(|p| p.0.len()).sum(),
                bytes: all().map(Partitions::bytes).sum(),
            };
            assert_eq!(
                (cache.count(), cache.total()),
                (all().count(), total),
                "seed {seed}"
            );
            assert!(
                model
                    .sessions
                    .keys()
                    .all(|id| cache.get(*id, &Principal::anonymous()).is_some()),
                "seed {seed}"
            );
        }
    }
    assert_eq!(
        model.seen.len(),
        5,
        "an outcome did not occur: {:?}",
        model.seen
    );
}

#[test]
fn a_leased_session_rejects_other_fetches_and_can_be_closed() {
    let sessions = FetchSessions(Mutex::new(Cache::new(SLOTS, MAX_BYTES, 1)));
    let now = Instant::now();
    let begin = |id, epoch| {
        let mut request = request(id, epoch, &[((1, 0), 0)], &[]);
        sessions.begin(&mut request, VERSION, &Principal::anonymous(), now)
    };
    let id = sessions.finish(begin(NO_SESSION, INITIAL_EPOCH).unwrap(), now);
    let mut waiting = begin(id, 1).unwrap();
    assert_eq!(
        begin(id, 2).err(),
        Some(ResponseError::InvalidFetchSessionEpoch)
    );
    assert!(waiting.lease.revoked().now_or_never().is_none());
    begin(id, FINAL_EPOCH).unwrap();
    assert!(waiting.lease.revoked().now_or_never().is_some());
    assert_eq!(sessions.finish(waiting, now), id);
    assert_eq!(
        begin(id, 2).err(),
        Some(ResponseError::FetchSessionIdNotFound)
    );
    assert_eq!(sessions.cache().total(), Size::default());
}

#[test]
fn the_epoch_wraps_to_one() {
    assert_eq!([0, 1, i32::MAX].map(next_epoch), [1, 2, 1]);
}
