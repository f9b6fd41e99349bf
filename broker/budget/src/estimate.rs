//! The memory that libraries take between two checks.

use crate::meter::{STEP_BYTES, expect};
use crate::system::measure;

/// The size of this text as a `serde_json::Value`, or more.
pub fn json_tree_bytes(text: &[u8]) -> usize {
    let cost = |byte: &u8| match byte {
        b'{' => 450,
        b'[' => 320,
        b',' => 130,
        _ => 1,
    };
    text.iter().map(cost).sum()
}

/// Calls `build`, which compiles this pattern. The size limit of `regex` covers neither parsing nor capture groups.
pub fn compile_regex<T>(pattern: &str, build: impl FnOnce() -> T) -> T {
    let count = |part: &str| pattern.matches(part).count();
    // A Unicode class has hundreds of ranges.
    let large: usize = ["\\w", "\\W", "\\p", "\\P", "["].map(count).iter().sum();
    let small: usize = ["\\d", "\\D", "\\s", "\\S"].map(count).iter().sum();
    expect(STEP_BYTES + 400 * pattern.len() + (24 << 10) * large + (4 << 10) * small);
    let (built, compiled) = measure(build);
    // A search can keep the position of every group for every state.
    let groups = count("(") - count("(?:");
    expect(STEP_BYTES + compiled.max(0) as usize / 2 * groups);
    built
}
