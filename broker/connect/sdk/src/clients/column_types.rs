//! Where the S3 sink keeps a connector's default for `ottla.column.types`: in the metadata of its offsets.
//!
//! A connector that an earlier release has run keeps `logical`. Any other marks its commits as `portable`.

/// Ends the metadata. Release 5ebf9211 cuts the metadata at `,series=`, so it can still read the rest.
pub const PORTABLE: &str = ",series=,types=portable";
/// Replaces an unmarked commit's metadata when its offset is altered or reset.
const LOGICAL: &str = "types=logical";
const UNMARKED_PREFIXES: [&str; 5] = ["ottla1:", "ottla2:", "ottla3:", "cluster=", LOGICAL];

/// `None` if the metadata is not the S3 sink's.
pub fn is_portable(metadata: &str) -> Option<bool> {
    let is_marked = metadata.ends_with(PORTABLE);
    let is_known = is_marked || UNMARKED_PREFIXES.iter().any(|p| metadata.starts_with(p));
    is_known.then_some(is_marked)
}

/// Removes the mark, and returns whether there was one.
pub fn take(metadata: &mut String) -> bool {
    let length = metadata.strip_suffix(PORTABLE).map(str::len);
    length.map(|length| metadata.truncate(length)).is_some()
}

/// What remains of the metadata when its offset is altered or reset.
pub fn kept(metadata: &str) -> Option<&'static str> {
    is_portable(metadata).map(|is| if is { PORTABLE } else { LOGICAL })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unmarked_commit_of_the_sink_means_logical() {
        for old in [
            "cluster=0,topic=0,series=7a",
            "ottla1:A",
            "ottla3:k,ottla2:A",
        ] {
            assert_eq!(kept(old).and_then(kept).and_then(is_portable), Some(false));
            let mut marked = format!("{old}{PORTABLE}");
            assert_eq!(kept(&marked).and_then(is_portable), Some(true));
            assert!(take(&mut marked) && !take(&mut marked));
            assert_eq!(marked, old);
        }
        assert_eq!(["", "source1:", "é"].map(is_portable), [None; 3]);
    }
}
