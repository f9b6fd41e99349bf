//! Tests that span modules, and helpers for all tests of the crate.

mod connection;
mod decoding;
mod mock;
mod router;
mod security;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::RngSeed;

pub fn seeded() -> ProptestConfig {
    ProptestConfig {
        cases: 1024,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    }
}

/// Arbitrary bytes, or `valid` after a few edits.
pub fn mutated(valid: Vec<u8>) -> impl Strategy<Value = Vec<u8>> {
    let edits = vec((any::<Index>(), any::<u8>(), 0..5), 1..4);
    let edited = edits.prop_map(move |edits| {
        let mut bytes = valid.clone();
        for (index, byte, edit) in edits {
            let at = index.index(bytes.len() + 1);
            let (removed, inserted): (usize, &[u8]) = match edit {
                0 => (1, &[byte]),
                1 => (0, &[byte]),
                2 => (usize::from(byte), &[]),
                // The largest length as an int32 and as a varint.
                3 => (4, &[0x7f, 0xff, 0xff, 0xff]),
                _ => (1, &[0xff, 0xff, 0xff, 0xff, 0x0f]),
            };
            let end = bytes.len().min(at + removed);
            bytes.splice(at..end, inserted.iter().copied());
        }
        bytes
    });
    prop_oneof![1 => vec(any::<u8>(), 0..64), 4 => edited]
}

/// Looks up keys in lines of `key=value`.
pub fn lookup<'a>(text: &'a str) -> impl Fn(&str) -> Option<&'a str> {
    move |key| {
        text.lines()
            .find_map(|line| line.strip_prefix(key)?.strip_prefix('='))
    }
}
