//! Helpers for the sinks' model tests.

/// The number in an environment variable.
pub fn variable(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
}

/// Fails with the first line of each failure, and the whole history of the first.
pub fn assert_none(failed: &[String]) {
    let findings: Vec<_> = failed.iter().filter_map(|w| w.lines().next()).collect();
    assert!(
        failed.is_empty(),
        "{}\n\n{}",
        findings.join("\n"),
        failed[0]
    );
}
