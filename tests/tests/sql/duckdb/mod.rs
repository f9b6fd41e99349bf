//! Seeded random queries and data give the same rows in `ottla sql backtest` and in DuckDB.
//!
//! `OTTLA_SQL_SEEDS` is the number of cases, and `OTTLA_SQL_FIRST` the first seed.

use std::process::{Command, Output};

use ottla_tests::broker::binary;
use ottla_tests::{installed, source_path};

fn compare(arguments: &[&str]) -> Output {
    Command::new(installed("duckdb").join("bin/python"))
        .arg("-B")
        .arg(source_path("tests/sql/duckdb/compare.py"))
        .arg(binary())
        .args(arguments)
        .output()
        .expect("Python runs")
}

#[track_caller]
fn assert_passed(output: &Output) {
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stdout}{stderr}");
}

#[test]
fn random_queries_agree() {
    let variable = |name, default: &str| std::env::var(name).unwrap_or_else(|_| default.to_owned());
    let (first, seeds) = (
        variable("OTTLA_SQL_FIRST", "0"),
        variable("OTTLA_SQL_SEEDS", "20"),
    );
    assert_passed(&compare(&["--first", &first, "--seeds", &seeds]));
}

/// Ottla runs slightly different queries, as if it had a bug in a frame bound, DISTINCT or the watermark.
#[test]
fn the_comparison_finds_injected_bugs_full_only() {
    assert_passed(&compare(&["--inject-bugs"]));
}
