//! The events that wait for one partition of the audit topic: aggregation, and the memory limit.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Display;
use std::net::IpAddr;
use std::ops::Range;
use std::sync::Arc;

use ottla_base::time::iso_timestamp;
use ottla_proto::limits::{AUDIT_QUEUE_BYTES, AUDIT_REFUSALS_PER_ADDRESS};
use serde_json::{Value, json};

use super::event::{Event, Stream};

/// The size of the entries of one append. Escaping can make the JSON six times as large.
pub(super) const BATCH_BYTES: usize = 128 << 10;

/// How often something happened, and when.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Occurrences {
    pub count: u64,
    pub first_ms: i64,
    pub last_ms: i64,
}

impl Occurrences {
    fn add(&mut self, now_ms: i64) {
        if self.count == 0 {
            self.first_ms = now_ms;
        }
        self.count += 1;
        self.last_ms = now_ms;
    }
}

/// One future record.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub sequence: u64,
    /// `None`: events that were dropped.
    pub event: Option<Arc<Event>>,
    pub occurrences: Occurrences,
    bytes: usize,
}

impl Entry {
    /// The record. `source` and `started_ms` identify the process, and so make its id unique.
    pub fn json(&self, stream: Stream, source: impl Display, started_ms: i64) -> Value {
        let (partition, sequence, occurrences) = (stream as i32, self.sequence, self.occurrences);
        let mut json = match &self.event {
            Some(event) => event.json(),
            None => json!({"event": "dropped", "kind": stream.name()}),
        };
        json["count"] = occurrences.count.into();
        json["time"] = iso_timestamp(occurrences.first_ms).into();
        if occurrences.count > 1 {
            json["last_time"] = iso_timestamp(occurrences.last_ms).into();
        }
        json["id"] = format!("{source}-{started_ms}-{partition}-{sequence}").into();
        json
    }
}

/// The first occurrence of an event is ready at once. Its repeats are counted until the window closes.
#[derive(Default)]
pub(super) struct Queue {
    /// An entry stays here until it is committed.
    ready: VecDeque<Entry>,
    /// The events of this window, each with its repeats and its size.
    seen: BTreeMap<Arc<Event>, (Occurrences, usize)>,
    /// The distinct refusals of this window.
    refusals: BTreeMap<IpAddr, usize>,
    dropped: Occurrences,
    /// Of `ready` and `seen`.
    bytes: usize,
    next_sequence: u64,
}

impl Queue {
    /// Returns false if the event was dropped.
    pub fn push(&mut self, mut event: Event, now_ms: i64) -> bool {
        let (bytes, stream) = (event.bound(), event.stream());
        if let Some((repeats, _)) = self.seen.get_mut(&event) {
            repeats.add(now_ms);
            return true;
        }
        let has_room = self.bytes + 2 * bytes <= AUDIT_QUEUE_BYTES;
        if !has_room || stream == Stream::Refusals && !self.admit_refusal(event.address()) {
            self.dropped.add(now_ms);
            return false;
        }
        let event = Arc::new(event);
        // The order of changes matters, so they are not aggregated.
        if stream != Stream::Changes {
            self.seen
                .insert(event.clone(), (Occurrences::default(), bytes));
            self.bytes += bytes;
        }
        let mut once = Occurrences::default();
        once.add(now_ms);
        self.make_ready(Some(event), once, bytes);
        true
    }

    /// Keeps one client from filling the queue with refusals that all differ.
    fn admit_refusal(&mut self, address: IpAddr) -> bool {
        let distinct = self.refusals.entry(address).or_default();
        *distinct += 1;
        *distinct <= AUDIT_REFUSALS_PER_ADDRESS
    }

    fn make_ready(&mut self, event: Option<Arc<Event>>, occurrences: Occurrences, bytes: usize) {
        self.ready.push_back(Entry {
            sequence: self.next_sequence,
            event,
            occurrences,
            bytes,
        });
        self.next_sequence += 1;
        self.bytes += bytes;
    }

    /// Turns the counted repeats and drops into entries.
    pub fn close_window(&mut self) {
        self.refusals.clear();
        for (event, (repeats, bytes)) in std::mem::take(&mut self.seen) {
            self.bytes -= bytes;
            if repeats.count > 0 {
                self.make_ready(Some(event), repeats, bytes);
            }
        }
        let dropped = std::mem::take(&mut self.dropped);
        if dropped.count > 0 {
            self.make_ready(None, dropped, size_of::<Entry>());
        }
    }

    /// The oldest entries, up to about `max_bytes`.
    pub fn front(&self, max_bytes: usize) -> Vec<Entry> {
        let mut bytes = 0;
        let entries = self.ready.iter().take_while(|entry| {
            let fits = bytes < max_bytes;
            bytes += entry.bytes;
            fits
        });
        entries.cloned().collect()
    }

    /// The entries with this sequence number or a higher one.
    pub fn since(&self, sequence: u64) -> Vec<Entry> {
        let start = self.ready.partition_point(|e| e.sequence < sequence);
        self.ready.range(start..).cloned().collect()
    }

    /// The sequence numbers of the entries that are ready.
    pub fn sequences(&self) -> Range<u64> {
        self.next_sequence - self.ready.len() as u64..self.next_sequence
    }

    /// Forgets the oldest `count` entries.
    pub fn remove_front(&mut self, count: usize) {
        for entry in self.ready.drain(..count) {
            self.bytes -= entry.bytes;
        }
    }

    /// How many events are ready.
    pub fn waiting(&self) -> u64 {
        self.ready.iter().map(|e| e.occurrences.count).sum()
    }
}

#[cfg(test)]
mod tests {
    use ottla_proto::limits::AUDIT_TEXT_BYTES;
    use ottla_security::Principal;

    use super::*;

    fn denied(host: u8, resource: &str) -> Event {
        Event::Denied {
            principal: Principal::user("eve"),
            address: [10, 0, 0, host].into(),
            api: "Produce",
            operation: "WRITE",
            resource_type: "TOPIC",
            resource: resource.to_owned(),
        }
    }

    fn change(detail: String) -> Event {
        Event::Change {
            principal: Principal::user("admin"),
            address: [10, 0, 0, 1].into(),
            api: "AlterConfigs",
            resource_type: "TOPIC",
            resource: "orders".into(),
            detail,
            part: 0,
            outcome: Some("OK".into()),
            request_id: String::new(),
        }
    }

    fn drain(queue: &mut Queue) -> Vec<Entry> {
        queue.close_window();
        let entries = queue.front(usize::MAX);
        queue.remove_front(entries.len());
        assert_eq!(queue.bytes, 0);
        entries
    }

    #[test]
    fn repeats_become_one_entry_with_a_count() {
        let mut queue = Queue::default();
        (0..1000).for_each(|now_ms| assert!(queue.push(denied(1, "orders"), now_ms)));
        assert_eq!(queue.waiting(), 1);
        let entries = drain(&mut queue);
        let repeats = Occurrences {
            count: 999,
            first_ms: 1,
            last_ms: 999,
        };
        assert_eq!((entries.len(), entries[1].occurrences), (2, repeats));
        queue.push(denied(1, "orders"), 2000);
        assert_eq!(queue.front(1)[0].sequence, 2);
    }

    #[test]
    fn one_address_cannot_hide_the_refusals_of_another() {
        let mut queue = Queue::default();
        for n in 0..AUDIT_REFUSALS_PER_ADDRESS + 5 {
            queue.push(denied(1, &n.to_string()), 0);
        }
        assert!(queue.push(denied(2, "orders"), 0));
        let dropped = drain(&mut queue).pop().unwrap();
        assert_eq!((dropped.event, dropped.occurrences.count), (None, 5));
    }

    #[test]
    fn a_full_queue_accounts_for_every_event() {
        let (mut queue, total) = (Queue::default(), 2 * AUDIT_QUEUE_BYTES / AUDIT_TEXT_BYTES);
        let detail = "x".repeat(AUDIT_TEXT_BYTES);
        let kept = (0..total).filter(|_| queue.push(change(detail.clone()), 0));
        let kept = kept.count();
        assert!(queue.bytes <= AUDIT_QUEUE_BYTES && kept > total / 8 && kept < total);
        let entries = drain(&mut queue);
        assert_eq!(entries.len(), kept + 1, "changes are not aggregated");
        let counted: u64 = entries.iter().map(|e| e.occurrences.count).sum();
        assert_eq!(counted, total as u64);
    }
}
