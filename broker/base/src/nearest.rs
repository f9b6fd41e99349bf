//! Finds the name that somebody probably meant.

/// Names longer than this are compared by their first bytes only.
const MAX_NAME_BYTES: usize = 120;

/// The candidate with the fewest edits to `name`, if there are few enough for a typing error: at
/// most a quarter of the name, and never more than five.
pub fn nearest<'a>(name: &str, candidates: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let most = (name.len() / 4).clamp(1, 5);
    candidates
        .filter(|candidate| candidate.len().abs_diff(name.len()) <= most)
        .map(|candidate| (edits(name.as_bytes(), candidate.as_bytes()), candidate))
        .filter(|(edits, _)| *edits <= most)
        .min()
        .map(|(_, candidate)| candidate)
}

/// The optimal string alignment distance in bytes: insertions, deletions, substitutions and
/// transpositions of adjacent bytes.
fn edits(a: &[u8], b: &[u8]) -> usize {
    let prefix = |name: &[u8]| -> String {
        name.iter()
            .take(MAX_NAME_BYTES)
            .map(|&byte| char::from(byte))
            .collect()
    };
    strsim::osa_distance(&prefix(a), &prefix(b))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn edit_distances() {
        for (a, b, n) in [
            ("", "", 0),
            ("", "abc", 3),
            ("abc", "abc", 0),
            ("abc", "acb", 1),
            ("kitten", "sitting", 3),
            ("abcd", "badc", 2),
        ] {
            assert_eq!(edits(a.as_bytes(), b.as_bytes()), n, "{a} {b}");
            assert_eq!(edits(b.as_bytes(), a.as_bytes()), n, "{b} {a}");
        }
    }
}
