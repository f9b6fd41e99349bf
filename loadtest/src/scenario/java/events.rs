//! Counts the events of the Java process. Each is a kind and some big-endian longs; times are nanoseconds since the
//! run's start.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Buf;

use super::job::Job;
use super::process::Exit;
use crate::flow::Tally;
use crate::ledger::Ledger;
use crate::scenario::producer::{Outcome, gather_unsent};
use crate::scenario::shape::Schedule;

const READY: u8 = 0;
const ACKNOWLEDGED: u8 = 1;
const FAILED: u8 = 2;
const FINISHED: u8 = 3;
const READ: u8 = 4;
const ARRIVED: u8 = 5;

/// What the process has reported so far.
pub(super) struct State {
    pub is_ready: bool,
    pub exit: Option<Exit>,
    pub acknowledged: Option<Tally>,
    pub read: Option<Tally>,
    /// The next offset of each consumer in each partition.
    pub positions: Vec<Vec<i64>>,
    producers: Vec<Producer>,
    records_per_producer: u64,
    record_bytes: u64,
}

struct Producer {
    ledger: Ledger,
    schedule: Option<Schedule>,
    errors: BTreeMap<i16, u64>,
    ended: Option<Instant>,
}

impl State {
    pub fn new(job: &Job) -> State {
        let partitions = job.from.len() as u32;
        let producers = job.schedules.iter().zip(0..).map(|(schedule, number)| {
            let round = (0..partitions).map(|send| (number + send) % partitions);
            Producer {
                ledger: Ledger::new(number, round.collect()),
                schedule: schedule.clone(),
                errors: BTreeMap::new(),
                ended: None,
            }
        });
        State {
            is_ready: false,
            exit: None,
            acknowledged: None,
            read: None,
            positions: vec![job.from.clone(); job.consumers],
            producers: producers.collect(),
            records_per_producer: job.records_per_producer,
            record_bytes: job.values.first().map_or(0, Vec::len) as u64,
        }
    }

    /// Returns whether the frame changed something that a task may wait for, or `None` if it is malformed.
    pub fn apply(&mut self, mut frame: &[u8]) -> Option<bool> {
        let mut is_awaited = false;
        while let Ok(kind) = frame.try_get_u8() {
            self.apply_event(kind, &mut frame)?;
            is_awaited |= matches!(kind, READY | FINISHED | READ);
        }
        self.acknowledged
            .iter_mut()
            .chain(&mut self.read)
            .for_each(Tally::flush);
        Some(is_awaited)
    }

    fn apply_event(&mut self, kind: u8, frame: &mut &[u8]) -> Option<()> {
        match kind {
            READY => self.is_ready = true,
            ACKNOWLEDGED => {
                let ([now, due], tally) = (longs(frame)?, self.acknowledged.as_mut()?);
                let (now, due) = (instant(tally, now), instant(tally, due));
                tally.add(now, 1, self.record_bytes);
                tally.late(now, due, 1);
            }
            FAILED => {
                let [producer, now, due, send, code] = longs(frame)?;
                let (tally, code) = (self.acknowledged.as_mut()?, code as i16);
                // A record without a response has waited at least this long.
                if code < 0 {
                    tally.late(instant(tally, now), instant(tally, due), 1);
                }
                tally.flow.errors.fetch_add(1, Ordering::Relaxed);
                let producer = self.producers.get_mut(producer as usize)?;
                *producer.errors.entry(code).or_insert(0) += 1;
                producer.ledger.unacknowledged.add(send);
            }
            FINISHED => {
                let [producer, now, sent] = longs(frame)?;
                let producer = self.producers.get_mut(producer as usize)?;
                producer.ledger.sent = sent;
                producer.ended = Some(instant(self.acknowledged.as_ref()?, now));
            }
            READ => {
                let [consumer, now, partition, next_offset, records, bytes] = longs(frame)?;
                let tally = self.read.as_mut()?;
                tally.add(instant(tally, now), records, bytes);
                let positions = self.positions.get_mut(consumer as usize)?;
                *positions.get_mut(partition as usize)? = next_offset as i64;
            }
            ARRIVED => {
                let ([now, due], tally) = (longs(frame)?, self.read.as_mut()?);
                tally.late(instant(tally, now), instant(tally, due), 1);
            }
            _ => return None,
        }
        Some(())
    }

    pub fn have_producers_finished(&self) -> bool {
        self.producers.iter().all(|p| p.ended.is_some())
    }

    pub fn outcomes(&self) -> Vec<Outcome> {
        let outcome = |producer: &Producer| {
            let window = &self.acknowledged.as_ref()?.flow.window;
            let (sent, end) = (producer.ledger.sent, window.until() - window.start);
            // A producer that has sent all of `--records` owes no more.
            let schedule = producer
                .schedule
                .iter()
                .filter(|_| sent < self.records_per_producer);
            let dues = schedule.flat_map(|schedule| {
                let next = schedule.first + schedule.interval.mul_f64(sent as f64);
                schedule.until(next, end)
            });
            Some(Outcome {
                ledger: producer.ledger.clone(),
                errors: producer.errors.clone(),
                unsent: gather_unsent(dues.map(|due| (window.start + due, 1))),
                ended: producer.ended?,
            })
        };
        self.producers.iter().filter_map(outcome).collect()
    }
}

fn longs<const N: usize>(frame: &mut &[u8]) -> Option<[u64; N]> {
    (frame.len() >= N * 8).then(|| std::array::from_fn(|_| frame.get_u64()))
}

fn instant(tally: &Tally, ns: u64) -> Instant {
    tally.flow.window.start + Duration::from_nanos(ns)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Cli;
    use crate::flow::{Flow, Window};

    fn event(kind: u8, longs: &[i64]) -> Vec<u8> {
        let longs = longs.iter().flat_map(|long| long.to_be_bytes());
        std::iter::once(kind).chain(longs).collect()
    }

    #[test]
    fn failed_and_unsent_records_are_accounted_for() {
        const MS: i64 = 1_000_000;
        let line = "x end-to-end --client=java --rate=10/s --record-bytes=100";
        let cli = Cli::parse_with_defaults(line.split(' ')).unwrap();
        let plan = crate::scenario::stream(&cli.scenario).unwrap().unwrap();
        let mut state = State::new(&Job::stream(&plan, 1, &[0, 0]));
        let flow = Flow::new("", "", &Window::new(Duration::ZERO, Duration::from_secs(1)));
        state.acknowledged = Some(flow.tally());

        let sends = [
            event(ACKNOWLEDGED, &[5 * MS, 0]),
            event(FAILED, &[0, 105 * MS, 100 * MS, 1, 10]),
            event(FAILED, &[0, 900 * MS, 200 * MS, 2, -1]),
        ];
        assert_eq!(state.apply(&sends.concat()), Some(false));
        assert!(state.outcomes().is_empty());
        assert_eq!(state.apply(&event(FINISHED, &[0, 950 * MS, 3])), Some(true));

        let outcome = &state.outcomes()[0];
        assert_eq!(outcome.errors, BTreeMap::from([(-1, 1), (10, 1)]));
        assert!(outcome.ledger.was_acknowledged(0, 0) && !outcome.ledger.was_acknowledged(1, 0));
        assert_eq!(outcome.unsent.len(), 7);
        assert_eq!(
            (flow.counts().bytes, flow.latencies.summary().count),
            (100, 2)
        );
        for malformed in [
            event(ACKNOWLEDGED, &[1]),
            event(FINISHED, &[1, 0, 0]),
            vec![9],
        ] {
            assert_eq!(state.apply(&malformed), None);
        }
    }
}
