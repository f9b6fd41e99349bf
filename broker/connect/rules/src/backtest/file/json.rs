//! Splits JSON lines, a JSON array or a sequence of indented objects into records.

use std::io::{BufRead, Read};

use super::{Each, RECORD_BYTES_MAX, too_long};
use crate::backtest::Stop;

/// Every line is a record, so a damaged line does not affect the next.
pub fn lines(mut text: impl BufRead, each: Each) -> Result<(), Stop> {
    let mut buffer = Vec::new();
    for line in 1.. {
        buffer.clear();
        let mut limited = text.by_ref().take(RECORD_BYTES_MAX);
        if limited.read_until(b'\n', &mut buffer)? == 0 {
            break;
        }
        if buffer.last() != Some(&b'\n') {
            text.skip_until(b'\n')?;
            each(line, Err(too_long()))?;
            continue;
        }
        // Concatenated files each bring their byte order mark.
        let record = buffer.strip_prefix("\u{feff}".as_bytes());
        let record = record.unwrap_or(&buffer).trim_ascii();
        if !record.is_empty() {
            each(line, Ok(record))?;
        }
    }
    Ok(())
}

/// Finds records by matching brackets. The decoder checks the rest of the syntax.
pub fn values(mut text: impl BufRead, each: Each) -> Result<(), Stop> {
    let mut record = Vec::new();
    let (mut line, mut first_line, mut depth) = (1, 1, 0_usize);
    let (mut in_array, mut in_string, mut is_escaped) = (false, false, false);
    loop {
        let chunk = text.fill_buf()?;
        if chunk.is_empty() {
            break;
        }
        for &byte in chunk {
            line += u64::from(byte == b'\n');
            if depth == 0 {
                match byte {
                    b'{' => first_line = line,
                    b'[' | b']' if in_array == (byte == b']') => in_array = !in_array,
                    b',' | b' ' | b'\t' | b'\n' => {}
                    _ => {
                        let found = byte.escape_ascii();
                        return Err(Stop::Setup(format!(
                            "line {line}: expected a JSON object, found '{found}'"
                        )));
                    }
                }
                if byte != b'{' {
                    continue;
                }
            }
            record.push(byte);
            match byte {
                _ if is_escaped => is_escaped = false,
                b'\\' if in_string => is_escaped = true,
                b'"' => in_string = !in_string,
                b'{' if !in_string => depth += 1,
                b'}' if !in_string => depth -= 1,
                _ => {}
            }
            if depth == 0 {
                each(first_line, Ok(&record))?;
                record.clear();
            } else if record.len() as u64 > RECORD_BYTES_MAX {
                return Err(Stop::Setup(format!("line {first_line}: {}", too_long())));
            }
        }
        let length = chunk.len();
        text.consume(length);
    }
    let unclosed = match (depth, in_array) {
        (0, false) => return Ok(()),
        (0, true) => "the JSON array".to_owned(),
        _ => format!("the JSON object that begins on line {first_line}"),
    };
    Err(Stop::Setup(format!(
        "{unclosed} is not closed; the file may be truncated"
    )))
}

pub fn write_string(json: &mut Vec<u8>, text: &str) {
    serde_json::to_writer(json, text).expect("writing to a vector cannot fail");
}

/// Starts a member of the open object.
pub fn write_key(json: &mut Vec<u8>, name: &str) {
    if json.last() != Some(&b'{') {
        json.push(b',');
    }
    write_string(json, name);
    json.push(b':');
}
