//! Immutable text that is cheap to clone.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

const INLINE: usize = 22;

/// UTF-8 text. Up to 22 bytes are stored inline; longer text is shared between clones.
#[derive(Clone)]
pub struct Text(Storage);

#[derive(Clone)]
enum Storage {
    Inline(u8, [u8; INLINE]),
    Shared(Arc<str>),
}

impl Text {
    pub fn as_str(&self) -> &str {
        match &self.0 {
            // The bytes were copied from a `str`, so the check never fails.
            Storage::Inline(..) => std::str::from_utf8(self.as_bytes()).unwrap_or_default(),
            Storage::Shared(text) => text,
        }
    }

    /// Faster than `as_str().as_bytes()`, because it does not validate inline text.
    pub fn as_bytes(&self) -> &[u8] {
        match &self.0 {
            Storage::Inline(length, bytes) => &bytes[..usize::from(*length)],
            Storage::Shared(text) => text.as_bytes(),
        }
    }

    pub fn heap_size(&self) -> usize {
        match &self.0 {
            Storage::Inline(..) => 0,
            Storage::Shared(text) => text.len() + 2 * size_of::<usize>(),
        }
    }
}

impl From<&str> for Text {
    fn from(text: &str) -> Text {
        if text.len() > INLINE {
            ottla_budget::expect(text.len());
            return Text(Storage::Shared(text.into()));
        }
        let mut bytes = [0; INLINE];
        bytes[..text.len()].copy_from_slice(text.as_bytes());
        Text(Storage::Inline(text.len() as u8, bytes))
    }
}

impl From<String> for Text {
    fn from(text: String) -> Text {
        text.as_str().into()
    }
}

impl Deref for Text {
    type Target = str;

    fn deref(&self) -> &str {
        self.as_str()
    }
}

impl PartialEq for Text {
    fn eq(&self, other: &Text) -> bool {
        self.as_bytes() == other.as_bytes()
    }
}

impl Eq for Text {}

impl fmt::Debug for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}

impl fmt::Display for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self)
    }
}

/// A stack buffer for formatting a number or a time without allocating.
pub(crate) struct ShortText {
    length: usize,
    bytes: [u8; 64],
}

impl ShortText {
    pub(crate) fn of(arguments: fmt::Arguments<'_>) -> ShortText {
        let mut text = ShortText {
            length: 0,
            bytes: [0; 64],
        };
        let written = fmt::write(&mut text, arguments);
        debug_assert!(written.is_ok(), "numbers and times fit 64 bytes");
        text
    }

    pub(crate) fn as_str(&self) -> &str {
        std::str::from_utf8(&self.bytes[..self.length]).unwrap_or_default()
    }
}

impl fmt::Write for ShortText {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let end = self.length + text.len();
        let free = self.bytes.get_mut(self.length..end).ok_or(fmt::Error)?;
        free.copy_from_slice(text.as_bytes());
        self.length = end;
        Ok(())
    }
}
