//! Helpers for the tests of JAAS and SASL.

use std::collections::BTreeMap;
use std::sync::Mutex;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::RngSeed;

use super::ScramStore;
use super::scram::{Credential, Hash, MIN_ITERATIONS, random_salt};

pub fn seeded() -> ProptestConfig {
    ProptestConfig {
        cases: 512,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    }
}

/// Arbitrary bytes, or `valid` after a few edits that favour the characters of these grammars.
pub fn mutated(valid: impl Into<Vec<u8>>) -> impl Strategy<Value = Vec<u8>> {
    let valid = valid.into();
    let byte = prop_oneof![any::<u8>(), select(&b"\0\x01\n \"'*,./07;=[\\]{}$"[..])];
    let edited = vec((any::<Index>(), byte, 0..4), 1..4).prop_map(move |edits| {
        let mut bytes = valid.clone();
        for (index, byte, edit) in edits {
            let at = index.index(bytes.len() + 1);
            let (removed, inserted): (usize, &[u8]) = match edit {
                0 => (1, &[byte]),
                1 => (0, &[byte]),
                2 => (0, "é".as_bytes()),
                _ => (usize::from(byte), &[]),
            };
            let end = bytes.len().min(at + removed);
            bytes.splice(at..end, inserted.iter().copied());
        }
        bytes
    });
    prop_oneof![1 => vec(any::<u8>(), 0..64), 6 => edited]
}

/// Looks up keys in lines of `key=value`. The last line with a key wins.
pub fn lookup(text: &str) -> impl Fn(&str) -> Option<String> {
    move |key| {
        text.lines()
            .rev()
            .find_map(|line| Some(line.strip_prefix(key)?.strip_prefix('=')?.to_owned()))
    }
}

pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap()
        .block_on(future)
}

#[derive(Default)]
pub struct Store(Mutex<BTreeMap<(i8, String), Credential>>);

impl Store {
    pub fn insert(&self, hash: Hash, user: &str, credential: Credential) {
        self.0
            .lock()
            .unwrap()
            .insert((hash.code(), user.to_owned()), credential);
    }

    pub fn set_password(&self, hash: Hash, user: &str, password: &str) {
        self.insert(
            hash,
            user,
            Credential::from_password(hash, password, random_salt(), MIN_ITERATIONS),
        );
    }

    pub fn clear(&self) {
        self.0.lock().unwrap().clear();
    }
}

impl ScramStore for Store {
    fn decoy_key(&self) -> Option<Vec<u8>> {
        Some(b"decoy".to_vec())
    }

    fn credential(&self, hash: Hash, user: &str) -> Option<Credential> {
        self.0
            .lock()
            .unwrap()
            .get(&(hash.code(), user.to_owned()))
            .cloned()
    }
}
