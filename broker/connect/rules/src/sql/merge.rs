//! Merges the records of several partitions by time. It does no I/O.
//!
//! The oldest buffered record is released when no other partition can still supply an older one: each has a buffered
//! record itself, or has been read up to an end offset that was listed after the record arrived.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, HashMap, VecDeque};

/// The Kafka timestamp, which gives a backlog the order that it had live, and then the event time.
pub type Time = (i64, i64);

struct Buffered<T> {
    time: Time,
    /// How many records of any partition arrived before this one.
    arrival: u64,
    bytes: usize,
    record: T,
}

struct Queue<T> {
    records: VecDeque<Buffered<T>>,
    bytes: usize,
    /// The next offset that the consumer delivers.
    position: i64,
    end: i64,
    /// Nothing waits for this partition until it delivers a record.
    is_stalled: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Next<T> {
    Record(T),
    /// Call [`Merge::set_ends`].
    NeedsEnds,
    /// A partition has unread records that may be older.
    NeedsRecords,
    Empty,
}

pub struct Merge<T> {
    queues: BTreeMap<i32, Queue<T>>,
    /// The first record of each queue that has one.
    heads: BinaryHeap<Reverse<(Time, i32)>>,
    /// The empty queues whose position is before their end.
    behind: BTreeSet<i32>,
    arrivals: u64,
    /// The value of `arrivals` when the ends were listed.
    listed_after: u64,
}

impl<T> Merge<T> {
    /// Takes each partition with its first offset.
    pub fn new(starts: impl Iterator<Item = (i32, i64)>) -> Merge<T> {
        let queue = |position| Queue {
            records: VecDeque::new(),
            bytes: 0,
            position,
            end: position,
            is_stalled: false,
        };
        Merge {
            queues: starts.map(|(index, start)| (index, queue(start))).collect(),
            heads: BinaryHeap::new(),
            behind: BTreeSet::new(),
            arrivals: 0,
            listed_after: 0,
        }
    }

    /// Returns the bytes that the partition has buffered.
    pub fn push(
        &mut self,
        partition: i32,
        offset: i64,
        time: Time,
        bytes: usize,
        record: T,
    ) -> usize {
        let queue = self
            .queues
            .get_mut(&partition)
            .expect("an assigned partition");
        if queue.records.is_empty() {
            self.heads.push(Reverse((time, partition)));
            self.behind.remove(&partition);
        }
        let arrival = self.arrivals;
        queue.records.push_back(Buffered {
            time,
            arrival,
            bytes,
            record,
        });
        queue.bytes += bytes;
        queue.position = offset + 1;
        queue.is_stalled = false;
        self.arrivals += 1;
        queue.bytes
    }

    pub fn pop(&mut self) -> Next<T> {
        let Some(&Reverse((_, partition))) = self.heads.peek() else {
            return Next::Empty;
        };
        if !self.behind.is_empty() {
            return Next::NeedsRecords;
        }
        let has_all_heads = self.heads.len() == self.queues.len();
        let queue = self
            .queues
            .get_mut(&partition)
            .expect("an assigned partition");
        if !has_all_heads && queue.records[0].arrival >= self.listed_after {
            return Next::NeedsEnds;
        }
        self.heads.pop();
        let first = queue.records.pop_front().expect("a head");
        queue.bytes -= first.bytes;
        match queue.records.front() {
            Some(next) => self.heads.push(Reverse((next.time, partition))),
            None => self.review(partition),
        }
        Next::Record(first.record)
    }

    /// Takes end offsets that were listed after the last `push`.
    pub fn set_ends(&mut self, ends: &HashMap<i32, i64>) {
        self.listed_after = self.arrivals;
        for (partition, end) in ends {
            if let Some(queue) = self.queues.get_mut(partition) {
                queue.end = *end;
                self.review(*partition);
            }
        }
    }

    /// The offsets before `position` have no further record.
    pub fn skip_to(&mut self, partition: i32, position: i64) {
        if let Some(queue) = self.queues.get_mut(&partition) {
            queue.position = queue.position.max(position);
            self.review(partition);
        }
    }

    /// Stops waiting for the partitions that are behind, and returns them.
    pub fn stop_waiting(&mut self) -> BTreeSet<i32> {
        let behind = std::mem::take(&mut self.behind);
        for (partition, queue) in &mut self.queues {
            queue.is_stalled |= behind.contains(partition);
        }
        behind
    }

    fn review(&mut self, partition: i32) {
        let queue = &self.queues[&partition];
        match queue.records.is_empty() && queue.position < queue.end && !queue.is_stalled {
            true => self.behind.insert(partition),
            false => self.behind.remove(&partition),
        };
    }

    pub fn is_empty(&self) -> bool {
        self.heads.is_empty()
    }

    pub fn holds(&self, partition: i32) -> bool {
        !self.queues[&partition].records.is_empty()
    }

    /// Each partition with its buffered bytes.
    pub fn sizes(&self) -> impl ExactSizeIterator<Item = (i32, usize)> {
        self.queues
            .iter()
            .map(|(index, queue)| (*index, queue.bytes))
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn records_leave_in_the_order_of_writing_however_they_are_fetched() {
        for seed in 0..200 {
            let mut random = SmallRng::seed_from_u64(seed);
            let mut merge = Merge::new((0..4).map(|partition| (partition, 0)));
            // Partition 3 stays empty.
            let (mut logs, mut fetched) = ([const { Vec::new() }; 4], [0; 4]);
            let (mut written, mut released) = (0, Vec::new());
            for _ in 0..5000 {
                let index = random.random_range(0..3usize);
                match random.random_range(0..3) {
                    0 if written < 100 => {
                        logs[index].push(written);
                        written += 1;
                    }
                    1 if fetched[index] < logs[index].len() => {
                        let time = logs[index][fetched[index]];
                        merge.push(
                            index as i32,
                            fetched[index] as i64,
                            (time / 5, time),
                            1,
                            time,
                        );
                        fetched[index] += 1;
                    }
                    _ => match merge.pop() {
                        Next::Record(time) => released.push(time),
                        Next::NeedsEnds => {
                            let ends = logs.iter().map(|log| log.len() as i64);
                            merge.set_ends(&(0..).zip(ends).collect());
                        }
                        Next::NeedsRecords | Next::Empty => {}
                    },
                }
            }
            assert_eq!(released, Vec::from_iter(0..100), "seed {seed}");
            assert!(merge.sizes().all(|(_, bytes)| bytes == 0));
        }
    }

    #[test]
    fn offsets_without_records_do_not_block_the_other_partitions() {
        let mut merge = Merge::new((0..3).map(|partition| (partition, 0)));
        let ends = HashMap::from([(0, 2), (1, 5), (2, 5)]);
        merge.push(0, 0, (1, 1), 1, "first");
        merge.set_ends(&ends);
        merge.skip_to(1, 5);
        assert_eq!(merge.pop(), Next::NeedsRecords);
        assert_eq!(merge.stop_waiting(), BTreeSet::from([2]));
        assert_eq!(merge.pop(), Next::Record("first"));
        merge.push(0, 1, (2, 2), 1, "second");
        // An open transaction keeps growing.
        merge.set_ends(&HashMap::from([(2, 9)]));
        assert_eq!(merge.pop(), Next::Record("second"));
    }
}
