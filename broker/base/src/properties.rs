//! Reads a Java `.properties` file, as `java.util.Properties.load` does.
//!
//! A logical line is a key, then `=`, `:` or space, then a value. A line that ends in an odd number
//! of backslashes continues on the next, whose leading space is dropped. Lines that start with `#`
//! or `!` are comments, which do not continue. `\t`, `\n`, `\r`, `\f` and `\uXXXX` stand for the
//! characters they name; a backslash before anything else is dropped.

/// The largest file that is read.
pub const MAX_FILE_BYTES: usize = 1 << 20;

/// One entry of a file. Where a key occurs twice, the last one wins; that is left to the caller, who
/// may want to say so.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Property {
    /// The line on which the entry starts, from 1.
    pub line: usize,
    pub key: String,
    pub value: String,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PropertiesError {
    #[error("the file is {0} bytes; the limit is {MAX_FILE_BYTES}")]
    TooLarge(usize),
    /// On this line, from 1.
    #[error("\\u must be followed by four hexadecimal digits of a character")]
    BadUnicode(usize),
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the file starts as UTF-16 but is not valid UTF-16; save it as UTF-8")]
pub struct DecodeError;

/// Decodes a text file, dropping its byte order mark. UTF-16 is recognised with or without the mark. Otherwise each
/// line is UTF-8 or, failing that, ISO-8859-1 (Java's encoding for properties files), so a comment in a legacy
/// encoding does not change how the other lines are read.
pub fn decode(bytes: &[u8]) -> Result<String, DecodeError> {
    match bytes {
        [0xff, 0xfe, rest @ ..] => decode_utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => decode_utf16(rest, u16::from_be_bytes),
        [1..=0x7f, 0, ..] => decode_utf16(bytes, u16::from_le_bytes),
        [0, 1..=0x7f, ..] => decode_utf16(bytes, u16::from_be_bytes),
        _ => {
            let bytes = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
            let mut text = String::with_capacity(bytes.len());
            for line in bytes.split_inclusive(|byte| matches!(byte, b'\n' | b'\r')) {
                match str::from_utf8(line) {
                    Ok(line) => text.push_str(line),
                    Err(_) => text.extend(line.iter().copied().map(char::from)),
                }
            }
            Ok(text)
        }
    }
}

fn decode_utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, DecodeError> {
    let (pairs, []) = bytes.as_chunks::<2>() else {
        return Err(DecodeError);
    };
    char::decode_utf16(pairs.iter().copied().map(unit))
        .collect::<Result<_, _>>()
        .map_err(|_| DecodeError)
}

/// Reads the entries of a file, in their order.
pub fn parse(text: &str) -> Result<Vec<Property>, PropertiesError> {
    if text.len() > MAX_FILE_BYTES {
        return Err(PropertiesError::TooLarge(text.len()));
    }
    let mut properties = Vec::new();
    let mut lines = natural_lines(text).enumerate();
    while let Some((index, line)) = lines.next() {
        // Windows editors write a byte order mark, and concatenating files moves it to a later line. Java takes it
        // as a part of the key, which is then not recognised.
        let line = line.trim_start_matches(|c| is_space(c) || c == '\u{feff}');
        if line.is_empty() || line.starts_with(['#', '!']) {
            continue;
        }
        let mut logical = line.to_owned();
        while continues(&logical) {
            logical.pop();
            let Some((_, next)) = lines.next() else { break };
            logical.push_str(next.trim_start_matches(is_space));
        }
        if logical.is_empty() {
            continue;
        }
        let (key, value) = split(&logical);
        let unescape = |raw| unescape(raw).ok_or(PropertiesError::BadUnicode(index + 1));
        properties.push(Property {
            line: index + 1,
            key: unescape(key)?,
            value: unescape(value)?,
        });
    }
    Ok(properties)
}

/// Lines that end in `\n`, `\r` or `\r\n`.
fn natural_lines(text: &str) -> impl Iterator<Item = &str> {
    text.split('\n').flat_map(|line| {
        let line = line.strip_suffix('\r').unwrap_or(line);
        line.split('\r')
    })
}

fn is_space(c: char) -> bool {
    matches!(c, ' ' | '\t' | '\x0c')
}

/// Whether the line ends in a backslash that is not itself escaped.
fn continues(line: &str) -> bool {
    line.bytes().rev().take_while(|b| *b == b'\\').count() % 2 == 1
}

/// Key and value, both still escaped. The key ends at the first `=`, `:` or space that no backslash
/// precedes; around one separator, any space is dropped.
fn split(line: &str) -> (&str, &str) {
    let mut escaped = false;
    let end = line.char_indices().find(|(_, c)| {
        let ends = !escaped && (is_space(*c) || matches!(c, '=' | ':'));
        escaped = !escaped && *c == '\\';
        ends
    });
    let Some((end, _)) = end else {
        return (line, "");
    };
    let rest = line[end..].trim_start_matches(is_space);
    let rest = rest.strip_prefix(['=', ':']).unwrap_or(rest);
    (&line[..end], rest.trim_start_matches(is_space))
}

/// Resolves escapes; `None` if a `\u` is malformed. Two `\u` may form a surrogate pair.
fn unescape(raw: &str) -> Option<String> {
    if !raw.contains('\\') {
        return Some(raw.to_owned());
    }
    let mut out = String::with_capacity(raw.len());
    let mut chars = raw.chars();
    while let Some(c) = chars.next() {
        if c != '\\' {
            out.push(c);
            continue;
        }
        match chars.next() {
            Some('t') => out.push('\t'),
            Some('n') => out.push('\n'),
            Some('r') => out.push('\r'),
            Some('f') => out.push('\x0c'),
            Some('u') => {
                let unit = code_unit(&mut chars)?;
                let mut units = vec![unit];
                if (0xd800..0xdc00).contains(&unit) {
                    if chars.next()? != '\\' || chars.next()? != 'u' {
                        return None;
                    }
                    units.push(code_unit(&mut chars)?);
                }
                out.push_str(&String::from_utf16(&units).ok()?);
            }
            Some(other) => out.push(other),
            // `continues` left no lone backslash except at the end of the file.
            None => {}
        }
    }
    Some(out)
}

fn code_unit(chars: &mut std::str::Chars<'_>) -> Option<u16> {
    let digits = chars.as_str().get(..4)?;
    if !digits.bytes().all(|b| b.is_ascii_hexdigit()) {
        return None;
    }
    *chars = chars.as_str()[4..].chars();
    u16::from_str_radix(digits, 16).ok()
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn pairs(text: &str) -> Vec<(String, String)> {
        let entries = parse(text).unwrap();
        entries.into_iter().map(|p| (p.key, p.value)).collect()
    }

    #[test]
    fn a_byte_order_mark_is_ignored() {
        for text in [
            "security.protocol=SSL",
            "# comment\r\nsecurity.protocol=SSL",
        ] {
            let expected = [("security.protocol".to_owned(), "SSL".to_owned())];
            assert_eq!(pairs(&format!("\u{feff}{text}")), expected);
        }
    }

    #[test]
    fn every_encoding_gives_the_same_text() {
        let text = "# Gr\u{f6}\u{df}e\r\nrack=Z\u{fc}rich\r\n";
        let utf16 = |text: &str, bytes: fn(u16) -> [u8; 2]| -> Vec<u8> {
            text.encode_utf16().flat_map(bytes).collect()
        };
        let marked = format!("\u{feff}{text}");
        for bytes in [
            text.as_bytes().to_vec(),
            marked.as_bytes().to_vec(),
            utf16(text, u16::to_le_bytes),
            utf16(text, u16::to_be_bytes),
            utf16(&marked, u16::to_le_bytes),
            utf16(&marked, u16::to_be_bytes),
            b"# Gr\xf6\xdfe\r\nrack=Z\xfcrich\r\n".to_vec(),
            b"# Gr\xf6\xdfe\r\nrack=Z\xc3\xbcrich\r\n".to_vec(),
        ] {
            assert_eq!(decode(&bytes).as_deref(), Ok(text), "{bytes:x?}");
        }
        assert_eq!(decode(b"\xff\xfea\0b"), Err(DecodeError));
        assert_eq!(decode(b"\xff\xfe\x00\xd8"), Err(DecodeError));
    }

    #[test]
    fn decoding_arbitrary_bytes_at_most_doubles_their_size() {
        let alphabet = [
            0, b'a', b'\n', 0xff, 0xfe, 0xd8, 0xdc, 0xef, 0xbb, 0xbf, 0xc3,
        ];
        let mut random = StdRng::seed_from_u64(5);
        for _ in 0..20_000 {
            let bytes: Vec<u8> = (0..random.random_range(0..12))
                .map(|_| alphabet[random.random_range(0..alphabet.len())])
                .collect();
            if let Ok(text) = decode(&bytes) {
                assert!(text.len() <= 2 * bytes.len(), "{bytes:x?}");
            }
        }
    }

    /// Expected values are what `java.util.Properties` makes of the same texts.
    #[test]
    fn as_java_reads_it() {
        let cases: &[(&str, &[(&str, &str)])] = &[
            ("", &[]),
            ("\n\r\n\r", &[]),
            ("a=b", &[("a", "b")]),
            ("a:b", &[("a", "b")]),
            ("a b", &[("a", "b")]),
            ("a\tb", &[("a", "b")]),
            ("  a  =  b  ", &[("a", "b  ")]),
            ("a = = b", &[("a", "= b")]),
            ("a : = b", &[("a", "= b")]),
            ("a", &[("a", "")]),
            ("a=", &[("a", "")]),
            ("=b", &[("", "b")]),
            ("# a=b\n ! c=d\n\x0c#e=f", &[]),
            ("a=b # no comment", &[("a", "b # no comment")]),
            ("# comment \\\na=b", &[("a", "b")]),
            ("a=b,\\\n   c,\\\r\n\td", &[("a", "b,c,d")]),
            ("a=b\\\n\nc=d", &[("a", "b"), ("c", "d")]),
            ("a=b\\\n#c", &[("a", "b#c")]),
            ("a=b\\\\\nc=d", &[("a", "b\\"), ("c", "d")]),
            ("a=b\\\\\\\nc", &[("a", "b\\c")]),
            ("a=b\\", &[("a", "b")]),
            ("a\\=b\\:c\\ d=e", &[("a=b:c d", "e")]),
            ("a\\\\=b", &[("a\\", "b")]),
            ("a=\\t\\n\\r\\f\\q\\\"", &[("a", "\t\n\r\x0cq\"")]),
            ("a=\\u00e9\\u0041", &[("a", "éA")]),
            ("a=\\ud83d\\ude00", &[("a", "😀")]),
            ("\\u0061=b", &[("a", "b")]),
            ("a=é", &[("a", "é")]),
            ("a=1\ra=2", &[("a", "1"), ("a", "2")]),
            ("a\\\n  b=c", &[("ab", "c")]),
            ("\\\n\na=b", &[("a", "b")]),
            ("\\\n#a=b", &[("#a", "b")]),
        ];
        for (text, expected) in cases {
            let expected: Vec<_> = expected
                .iter()
                .map(|(k, v)| (k.to_string(), v.to_string()))
                .collect();
            assert_eq!(pairs(text), expected, "{text:?}");
        }
    }

    #[test]
    fn lines_count_from_one_and_name_where_an_entry_starts() {
        let entries = parse("#\n\na=1,\\\n2\nb=3\r\nc=4").unwrap();
        let lines: Vec<_> = entries.iter().map(|p| p.line).collect();
        assert_eq!(lines, [3, 5, 6]);
    }

    #[test]
    fn malformed_input_is_an_error() {
        for text in [
            "a=\\u12",
            "a=\\u00g0",
            "a=\\u+123",
            "a=\\ud83d",
            "a=\\ud83dx",
            "a=\\ude00",
        ] {
            assert_eq!(parse(text), Err(PropertiesError::BadUnicode(1)), "{text}");
        }
        let large = " ".repeat(MAX_FILE_BYTES + 1);
        assert_eq!(parse(&large), Err(PropertiesError::TooLarge(large.len())));
    }

    #[test]
    fn no_text_makes_it_panic() {
        let alphabet = [
            'a', 'é', '😀', '\\', 'u', 'd', '8', '0', '=', ':', ' ', '\n', '\r', '#', '\x0c',
        ];
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..20_000 {
            let text: String = (0..random.random_range(0..40))
                .map(|_| alphabet[random.random_range(0..alphabet.len())])
                .collect();
            if let Ok(entries) = parse(&text) {
                let bytes: usize = entries.iter().map(|p| p.key.len() + p.value.len()).sum();
                assert!(bytes <= text.len(), "{text:?}");
            }
        }
    }

    /// Whatever a writer escapes comes back as it was.
    #[test]
    fn escaped_texts_come_back() {
        let alphabet = [
            'a', 'é', '\\', '=', ':', ' ', '\n', '\r', '#', '!', '\t', '\x0c',
        ];
        let escape = |text: &str| -> String {
            let each = |c: char| match c {
                '\n' => "\\n".to_owned(),
                '\r' => "\\r".to_owned(),
                'é' => "\\u00E9".to_owned(),
                'a' => "a".to_owned(),
                other => format!("\\{other}"),
            };
            text.chars().map(each).collect()
        };
        let mut random = StdRng::seed_from_u64(2);
        for _ in 0..5_000 {
            let mut word = || -> String {
                (0..1 + random.random_range(0..8))
                    .map(|_| alphabet[random.random_range(0..alphabet.len())])
                    .collect()
            };
            let (key, value) = (word(), word());
            let text = format!("{} = {}\nnext=1", escape(&key), escape(&value));
            assert_eq!(
                pairs(&text),
                [(key, value), ("next".into(), "1".into())],
                "{text:?}"
            );
        }
    }
}
