//! Text encodings and line ends.

use std::borrow::Cow;
use std::io::{self, BufRead, Read};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Encoding {
    /// UTF-8 or a single-byte code page.
    Bytes,
    Utf16Le,
    Utf16Be,
}

/// Converts UTF-16 to UTF-8, removes a byte order mark, and ends every line, including the last, with `\n`.
pub struct Text<R> {
    inner: R,
    encoding: Encoding,
    /// UTF-16 bytes of an incomplete character.
    pending: Vec<u8>,
    output: Vec<u8>,
    consumed: usize,
    /// The last byte of input, before line ends were converted.
    previous: u8,
    is_exhausted: bool,
    keeps_line_ends: bool,
}

impl<R: BufRead> Text<R> {
    pub fn new(mut inner: R) -> io::Result<Text<R>> {
        let (encoding, mark) = match *inner.fill_buf()? {
            [0xef, 0xbb, 0xbf, ..] => (Encoding::Bytes, 3),
            [0xff, 0xfe, ..] => (Encoding::Utf16Le, 2),
            [0xfe, 0xff, ..] => (Encoding::Utf16Be, 2),
            [1..=127, 0, 1..=127, 0, ..] => (Encoding::Utf16Le, 0),
            [0, 1..=127, 0, 1..=127, ..] => (Encoding::Utf16Be, 0),
            _ => (Encoding::Bytes, 0),
        };
        inner.consume(mark);
        Ok(Text {
            inner,
            encoding,
            pending: Vec::new(),
            output: Vec::new(),
            consumed: 0,
            previous: b'\n',
            is_exhausted: false,
            keeps_line_ends: false,
        })
    }

    /// Leaves CR and CRLF as they are.
    pub fn keeping_line_ends(mut self) -> Text<R> {
        self.keeps_line_ends = true;
        self
    }

    /// Whether a read has reported the end of the text.
    pub fn is_exhausted(&self) -> bool {
        self.is_exhausted
    }

    fn refill(&mut self) -> io::Result<()> {
        self.output.clear();
        self.consumed = 0;
        let input = self.inner.fill_buf()?;
        let length = input.len();
        if length == 0 {
            if !self.pending.is_empty() {
                return Err(invalid_utf16());
            }
            match self.previous {
                b'\n' | b'\r' => self.is_exhausted = true,
                _ => self.output.push(b'\n'),
            }
            self.previous = b'\n';
            return Ok(());
        }
        match self.encoding {
            Encoding::Bytes => self.output.extend_from_slice(input),
            encoding => {
                self.pending.extend_from_slice(input);
                self.output = take_utf16(&mut self.pending, encoding)?.into_bytes();
            }
        }
        self.inner.consume(length);
        if !self.keeps_line_ends && (self.previous == b'\r' || self.output.contains(&b'\r')) {
            self.output.retain_mut(|byte| {
                let before = std::mem::replace(&mut self.previous, *byte);
                let is_second_half = before == b'\r' && *byte == b'\n';
                if *byte == b'\r' {
                    *byte = b'\n';
                }
                !is_second_half
            });
        } else if let Some(last) = self.output.last() {
            self.previous = *last;
        }
        Ok(())
    }
}

/// Decodes and removes the complete characters.
fn take_utf16(bytes: &mut Vec<u8>, encoding: Encoding) -> io::Result<String> {
    let unit = |pair: &[u8; 2]| match encoding {
        Encoding::Utf16Be => u16::from_be_bytes(*pair),
        _ => u16::from_le_bytes(*pair),
    };
    let mut units: Vec<u16> = bytes.as_chunks().0.iter().map(unit).collect();
    units.pop_if(|last| (0xd800..0xdc00).contains(last));
    bytes.drain(..units.len() * 2);
    String::from_utf16(&units).map_err(|_| invalid_utf16())
}

fn invalid_utf16() -> io::Error {
    io::Error::other("the file begins as UTF-16 but is not valid UTF-16; save it as UTF-8")
}

impl<R: BufRead> BufRead for Text<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.consumed == self.output.len() && !self.is_exhausted {
            self.refill()?;
        }
        Ok(&self.output[self.consumed..])
    }

    fn consume(&mut self, amount: usize) {
        self.consumed += amount;
    }
}

impl<R: BufRead> Read for Text<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.fill_buf()?.read(buffer)?;
        self.consume(length);
        Ok(length)
    }
}

/// Bytes 0x80 to 0x9f of Windows-1252. The others equal their code points.
const WINDOWS_1252: [char; 32] = [
    '€', '\u{81}', '‚', 'ƒ', '„', '…', '†', '‡', 'ˆ', '‰', 'Š', '‹', 'Œ', '\u{8d}', 'Ž', '\u{8f}',
    '\u{90}', '‘', '’', '“', '”', '•', '–', '—', '˜', '™', 'š', '›', 'œ', '\u{9d}', 'ž', 'Ÿ',
];

/// UTF-8 if the bytes are valid as such. Otherwise Windows-1252, and the result is owned.
pub fn decode(bytes: &[u8]) -> Cow<'_, str> {
    let character = |&byte: &u8| match byte {
        0x80..=0x9f => WINDOWS_1252[usize::from(byte - 0x80)],
        _ => char::from(byte),
    };
    match str::from_utf8(bytes) {
        Ok(text) => Cow::Borrowed(text),
        Err(_) => Cow::Owned(bytes.iter().map(character).collect()),
    }
}
