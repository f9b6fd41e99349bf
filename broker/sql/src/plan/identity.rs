//! The hash behind a plan's identifiers. They are stored, so it must not change.

use sha2::{Digest as _, Sha256};

/// A hash of a sequence of strings.
#[derive(Clone, Default)]
pub(super) struct Digest(Sha256);

impl Digest {
    pub fn add(&mut self, part: &str) {
        self.0.update((part.len() as u64).to_be_bytes());
        self.0.update(part);
    }

    /// Adds a list so that it cannot be confused with what follows.
    pub fn add_all(&mut self, parts: impl ExactSizeIterator<Item = impl AsRef<str>>) {
        self.add(&parts.len().to_string());
        parts.for_each(|part| self.add(part.as_ref()));
    }

    /// 16 hex digits.
    pub fn finish(self) -> String {
        self.0.finalize()[..8]
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect()
    }
}
