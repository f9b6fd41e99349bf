//! Orders the records of a key that is in several partitions, as after partitions were added.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use ottla_connect::data::RawRecord;
use serde_json::Value;

/// The Kafka timestamp and the partition of each key's current record, which may be a tombstone, by a 128-bit hash.
type Versions = HashMap<[u64; 2], (i64, i32)>;

#[derive(Default)]
pub struct Newest {
    hashers: [RandomState; 2],
    this_pass: Versions,
    last_pass: Versions,
}

impl Newest {
    /// Whether this record replaces the current one of its key. Offsets decide within a partition, and otherwise
    /// timestamps. On a tie the higher partition wins.
    pub fn accepts(&mut self, key: &[u8], record: &RawRecord) -> bool {
        // Spacing, quotes and the order of fields change a key's partition, but not its row.
        let json =
            matches!(key, [b'{' | b'"', ..]).then(|| serde_json::from_slice::<Value>(key).ok());
        let canonical = json.flatten().map(|mut json| {
            json.sort_all_objects();
            json.as_str()
                .map_or_else(|| json.to_string(), str::to_owned)
        });
        // A number beyond 64 bits was rounded, so its digits must tell such keys apart.
        let digits = key
            .split(|byte| !byte.is_ascii_digit())
            .filter(|run| run.len() > 15);
        let mut digits = Vec::from_iter(digits);
        digits.sort_unstable();
        let key = canonical.as_ref().map_or(key, String::as_bytes);
        let hash = self
            .hashers
            .each_ref()
            .map(|hasher| hasher.hash_one((key, &digits)));
        let version = (record.timestamp.unwrap_or(-1), record.partition);
        let current = self
            .this_pass
            .get(&hash)
            .or_else(|| self.last_pass.get(&hash));
        let is_newer = current.is_none_or(|current| current.1 == version.1 || *current < version);
        if is_newer {
            self.this_pass.insert(hash, version);
        }
        is_newer
    }

    /// Forgets the records that were read before this pass began: every unread record was written after them.
    pub fn complete_pass(&mut self) {
        self.last_pass = std::mem::take(&mut self.this_pass);
    }

    pub fn bytes(&self) -> usize {
        (self.this_pass.len() + self.last_pass.len()) * size_of::<([u64; 2], (i64, i32))>()
    }
}

#[cfg(test)]
mod tests {
    use ottla_connect::data::TimestampType;

    use super::*;

    fn offer(newest: &mut Newest, key: &str, (partition, time): (i32, i64)) -> bool {
        let record = RawRecord {
            topic: "t".into(),
            partition,
            offset: 0,
            timestamp: Some(time),
            timestamp_type: TimestampType::CreateTime,
            key: None,
            value: None,
            headers: Vec::new(),
        };
        newest.accepts(key.as_bytes(), &record)
    }

    #[test]
    fn offsets_order_a_partition_and_timestamps_order_different_ones() {
        let mut newest = Newest::default();
        for (version, expected) in [
            ((1, 50), true),
            ((1, 40), true),
            ((0, 30), false),
            ((0, 35), false),
            ((0, 40), false),
            ((2, 40), true),
            ((0, 41), true),
            ((2, 40), false),
        ] {
            assert_eq!(offer(&mut newest, "k", version), expected, "{version:?}");
        }
    }

    #[test]
    fn keys_are_compared_as_rows_and_with_all_their_digits() {
        let (long, next) = (
            r#"{"id":100000000000000000001}"#,
            r#"{"id":100000000000000000002}"#,
        );
        for (first, second, is_same) in [
            ("a", "\"a\"", true),
            (r#"{"a":1,"b":2}"#, r#"{ "b": 2, "a": 1 }"#, true),
            (long, r#"{"id": 100000000000000000001}"#, true),
            (long, next, false),
            (r#"{"a":1,"b":2}"#, r#"{"a":2,"b":1}"#, false),
            ("a", "A", false),
        ] {
            let mut newest = Newest::default();
            assert!(offer(&mut newest, first, (0, 50)));
            assert_eq!(
                !offer(&mut newest, second, (1, 40)),
                is_same,
                "{first}, {second}"
            );
        }
    }

    #[test]
    fn a_record_is_remembered_until_the_next_pass_is_complete() {
        let mut newest = Newest::default();
        offer(&mut newest, "k", (0, 50));
        newest.complete_pass();
        assert!(!offer(&mut newest, "k", (1, 40)));
        newest.complete_pass();
        assert!(offer(&mut newest, "k", (1, 40)));
    }
}
