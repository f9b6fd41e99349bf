//! Proof of delivery: for each topic-partition a chain of manifests, each naming the hash of the one before,
//! and signed if there is a key. Who has the manifests and the objects can check, without any broker, that
//! every offset of the range is accounted for, once, and no byte has changed.
//! `docs/internals/decisions/0017-manifest-chains.md` says what that proves and what it cannot.
//!
//! - [`Manifest`] is what one link says, and how it is written, hashed and signed.
//! - [`ChainCheck`] finds the first broken link of a chain.
//! - [`Checkpoint`] attests where chains ended at a given time.
//! - [`SigningKey`] signs both, and [`Keyring`] verifies them.

mod checkpoint;
mod keys;
mod manifest;
mod signature;
mod verify;

pub use checkpoint::{
    CHECKPOINT_VERSION, Checkpoint, CheckpointError, DEFAULT_CHECKPOINT_TOPIC, Head,
    checkpoint_folder, parse_checkpoint_name,
};
pub use keys::{InvalidKey, Keyring, Scheme, SigningKey};
pub use manifest::{
    Counts, Link, MANIFESTS, MAX_MANIFEST_BYTES, Manifest, ManifestError, ObjectEntry,
    manifest_name, parse_manifest_name,
};
pub use signature::{HmacKey, KeyError, Signer, Verifier};
pub use verify::{ChainCheck, Fault, Proof, StoredObject, check_object};

/// Lower case hexadecimal digits.
pub fn hex(bytes: &[u8]) -> String {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let pairs = bytes.iter().flat_map(|b| [b >> 4, b & 15]);
    pairs.map(|n| char::from(DIGITS[usize::from(n)])).collect()
}

/// The inverse of [`hex`] for a SHA-256.
pub fn parse_sha256(text: &str) -> Option<[u8; 32]> {
    let mut hash = [0; 32];
    for (at, byte) in hash.iter_mut().enumerate() {
        *byte = u8::from_str_radix(text.get(2 * at..2 * at + 2)?, 16).ok()?;
    }
    (hex(&hash) == text).then_some(hash)
}

#[cfg(test)]
mod signing_tests;
#[cfg(test)]
mod tests;
