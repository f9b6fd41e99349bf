//! Reads `probes.txt`, and encodes its requests. `kafka-protocol` lacks the oldest and the newest versions of several APIs.
//!
//! | Word | Field |
//! | --- | --- |
//! | `1i8`, `1i16`, `1i32`, `1i64`, `1f64` | A number |
//! | `'text`, `null` | A string, or none |
//! | `[ .. ]`, `( .. )` | An array of one struct, or of one value |
//! | `[]`, `nil` | An empty array, or none |
//! | `TOPIC`, `TOPIC_ID`, `GROUP`, `TXN`, `USER`, `PRODUCER` | One of [`Names`] |
//! | `NO_ID`, `BYTES`, `RECORDS`, `TXN_RECORDS` | The zero UUID, no bytes, a batch, a transactional batch |
//!
//! A suffix such as `@3+` or `@0-7` limits a word, or the array that it opens, to those versions.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use bytes::BufMut;
use kafka_protocol::messages::ApiKey;
use ottla_tests::batch::Batch;
use ottla_tests::source_path;
use uuid::Uuid;

/// The resources that a request refers to.
#[derive(Clone)]
pub struct Names {
    pub topic: &'static str,
    pub topic_id: Uuid,
    pub group: &'static str,
    pub txn: &'static str,
    pub user: &'static str,
    /// Id and epoch.
    pub producer: (i64, i16),
}

impl Names {
    /// The bytes of a string or an id, without a length.
    pub fn value<'a>(&'a self, word: &'a str) -> &'a [u8] {
        let text = match word {
            "TOPIC_ID" => return self.topic_id.as_bytes(),
            "TOPIC" => Some(self.topic),
            "GROUP" => Some(self.group),
            "TXN" => Some(self.txn),
            "USER" => Some(self.user),
            _ => word.strip_prefix('\''),
        };
        let text = text.unwrap_or_else(|| panic!("unknown word {word}"));
        text.as_bytes()
    }
}

/// The APIs that `kafka-protocol` lacks. All their versions are flexible.
pub const STREAMS_GROUP_HEARTBEAT: i16 = 88;
pub const STREAMS_GROUP_DESCRIBE: i16 = 89;

pub struct Probe {
    pub api: i16,
    pub name: String,
    pub versions: RangeInclusive<i16>,
    /// The line number of its first line.
    pub line: usize,
    /// Each line's first word, and its other words.
    lines: Vec<(String, Vec<String>)>,
}

pub fn probes() -> Vec<Probe> {
    let path = source_path("tests/security/matrix/probes.txt");
    let mut probes: Vec<Probe> = Vec::new();
    for (line, text) in (1..).zip(std::fs::read_to_string(path).unwrap().lines()) {
        let mut words = text.split_whitespace().map(str::to_owned);
        let Some(first) = words.next().filter(|word| word != "#") else {
            continue;
        };
        if text.starts_with(' ') {
            let keys = ["request", "needs", "denied", "missing", "lists", "observes"];
            assert!(keys.contains(&&*first), "line {line}: {first}");
            let probe = probes.last_mut().unwrap();
            probe.lines.push((first, words.collect()));
        } else {
            let (name, versions) = with_versions(&first);
            let api = match name {
                "StreamsGroupHeartbeat" => Some(STREAMS_GROUP_HEARTBEAT),
                "StreamsGroupDescribe" => Some(STREAMS_GROUP_DESCRIBE),
                _ => ApiKey::iter()
                    .find(|api| format!("{api:?}") == name)
                    .map(|api| api as i16),
            };
            probes.push(Probe {
                name: name.to_owned(),
                api: api.unwrap_or_else(|| panic!("line {line}: unknown API {name}")),
                versions,
                line,
                lines: Vec::new(),
            });
        }
    }
    probes
}

fn with_versions(word: &str) -> (&str, RangeInclusive<i16>) {
    let (word, versions) = word.split_once('@').unwrap_or((word, "0+"));
    let (first, last) = versions.split_once(['-', '+']).unwrap();
    let last = if last.is_empty() { "32767" } else { last };
    (word, first.parse().unwrap()..=last.parse().unwrap())
}

impl Probe {
    pub fn has(&self, key: &str) -> bool {
        self.lines.iter().any(|(first, _)| first == key)
    }

    /// The words after `key` that apply to the version.
    pub fn words(&self, key: &str, version: i16) -> Vec<&str> {
        let lines = self.lines.iter().filter(|(first, _)| first == key);
        let (mut words, mut skipped_depth) = (Vec::new(), 0);
        for word in lines.flat_map(|(_, words)| words) {
            let (word, versions) = with_versions(word);
            if skipped_depth == 0 && versions.contains(&version) {
                words.push(word);
            } else if matches!(word, "[" | "(") {
                skipped_depth += 1;
            } else if matches!(word, "]" | ")") {
                skipped_depth -= 1;
            }
        }
        words
    }

    pub fn codes(&self, key: &str, version: i16) -> BTreeSet<i16> {
        let words = self.words(key, version);
        words.iter().map(|code| code.parse().unwrap()).collect()
    }

    /// The request with its length and header.
    pub fn frame(&self, version: i16, names: &Names) -> Vec<u8> {
        let mut out = Encoder {
            bytes: Vec::new(),
            is_flexible: false,
        };
        out.bytes.put_i16(self.api);
        out.bytes.put_i16(version);
        out.put("0i32", names);
        out.put("'matrix", names);
        out.is_flexible = ApiKey::try_from(self.api)
            .ok()
            .is_none_or(|api| api.request_header_version(version) >= 2);
        out.end_struct();
        for word in self.words("request", version) {
            out.put(word, names);
        }
        out.end_struct();
        [&(out.bytes.len() as i32).to_be_bytes()[..], &out.bytes].concat()
    }
}

struct Encoder {
    bytes: Vec<u8>,
    is_flexible: bool,
}

impl Encoder {
    fn put(&mut self, word: &str, names: &Names) {
        let (id, epoch) = names.producer;
        let number = |suffix| word.strip_suffix(suffix)?.parse::<i64>().ok();
        let mut integers = [("i8", 1), ("i16", 2), ("i32", 4), ("i64", 8)].into_iter();
        if let Some((value, size)) = integers.find_map(|(t, size)| Some((number(t)?, size))) {
            return self.bytes.put_int(value, size);
        }
        if let Some(value) = number("f64") {
            return self.bytes.put_f64(value as f64);
        }
        match word {
            "[" | "(" => self.length(1, 4),
            "]" => self.end_struct(),
            ")" => {}
            "[]" | "BYTES" => self.length(0, 4),
            "nil" => self.length(-1, 4),
            "null" => self.length(-1, 2),
            "NO_ID" => self.bytes.put_u128(0),
            "TOPIC_ID" => self.bytes.put_slice(names.value(word)),
            "PRODUCER" => {
                self.bytes.put_i64(id);
                self.bytes.put_i16(epoch);
            }
            "RECORDS" => self.sized(&Batch::filled(1, 8).encode(), 4),
            "TXN_RECORDS" => {
                let batch = Batch::filled(1, 8).by(id, epoch, 0).transactional();
                self.sized(&batch.encode(), 4);
            }
            _ => self.sized(names.value(word), 2),
        }
    }

    fn sized(&mut self, bytes: &[u8], length_bytes: usize) {
        self.length(bytes.len() as i64, length_bytes);
        self.bytes.put_slice(bytes);
    }

    fn length(&mut self, length: i64, length_bytes: usize) {
        match self.is_flexible {
            // A varint of one byte.
            true => self.bytes.put_i8(i8::try_from(length + 1).unwrap()),
            false => self.bytes.put_int(length, length_bytes),
        }
    }

    fn end_struct(&mut self) {
        if self.is_flexible {
            self.bytes.put_u8(0);
        }
    }
}
