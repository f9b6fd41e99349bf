//! Compiles the start-up check of the CPU, for the features that the rest of the binary is compiled for.

use std::env;

/// Rust's target features, and their names for `__builtin_cpu_supports`.
const FEATURES: &[(&str, &str)] = &[
    ("sse4.2", "sse4.2"),
    ("popcnt", "popcnt"),
    ("avx", "avx"),
    ("avx2", "avx2"),
    ("bmi1", "bmi"),
    ("bmi2", "bmi2"),
    ("fma", "fma"),
    ("pclmulqdq", "pclmul"),
    ("aes", "aes"),
    ("avx512f", "avx512f"),
    ("avx512bw", "avx512bw"),
    ("avx512vl", "avx512vl"),
];

fn main() {
    println!("cargo:rerun-if-changed=src/cpu_check.c");
    if env::var("CARGO_CFG_TARGET_ARCH").as_deref() != Ok("x86_64") {
        return;
    }
    let enabled = env::var("CARGO_CFG_TARGET_FEATURE").unwrap_or_default();
    let checks: String = FEATURES
        .iter()
        .filter(|(name, _)| enabled.split(',').any(|feature| feature == *name))
        .map(|(_, builtin)| format!("REQUIRE(\"{builtin}\")"))
        .collect();
    cc::Build::new()
        .file("src/cpu_check.c")
        .define("REQUIRED_FEATURES", checks.as_str())
        // The check itself must run on any x86-64 CPU.
        .flag("-march=x86-64")
        .link_lib_modifier("+whole-archive")
        .compile("cpu_check");
}
