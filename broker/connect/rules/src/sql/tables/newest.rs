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
