//! Reads the values of command-line options: durations and files.

use std::io::Read;
use std::path::Path;

use ottla_base::properties;

/// The largest key, heads or client file.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// A positive whole number and a unit.
pub fn duration_ms(text: &str) -> Result<i64, String> {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let (number, unit) = text.split_at(digits);
    let unit_ms = match unit.trim() {
        "ms" => Some(1),
        "s" => Some(1000),
        "m" => Some(60_000),
        "h" => Some(3_600_000),
        "d" => Some(86_400_000),
        _ => None,
    };
    let number = number.parse::<i64>().ok().filter(|number| *number > 0);
    let product = number.zip(unit_ms).and_then(|(n, ms)| n.checked_mul(ms));
    product
        .ok_or_else(|| "expected a positive whole number followed by ms, s, m, h or d".to_owned())
}

pub fn read_file(file: &Path) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    let opened = std::fs::File::open(file);
    let read = opened.and_then(|f| f.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
    if read.map_err(|e| named(file, &e))? as u64 > FILE_BYTES_MAX {
        return Err(named(file, &format!("longer than {FILE_BYTES_MAX} bytes")));
    }
    Ok(bytes)
}

pub fn read_text(file: &Path) -> Result<String, String> {
    properties::decode(&read_file(file)?).map_err(|e| named(file, &e))
}

pub fn named(file: &Path, error: &dyn std::fmt::Display) -> String {
    format!("{}: {error}", file.display())
}
