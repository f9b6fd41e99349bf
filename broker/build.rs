//! Records the commit for `--version`, and compiles the start-up check of the CPU.

use std::env;
use std::path::Path;
use std::process::Command;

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
    record_commit();
    compile_cpu_check();
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}

/// `OTTLA_COMMIT` is for sources without their repository, as in a Docker build.
fn record_commit() {
    println!("cargo:rerun-if-env-changed=OTTLA_COMMIT");
    let given = env::var("OTTLA_COMMIT").ok().filter(|id| !id.is_empty());
    let commit = given.or_else(|| {
        // Unpacked sources can lie inside another project's repository.
        git(&["ls-files", "--error-unmatch", "build.rs"])?;
        for name in ["HEAD", "logs/HEAD"] {
            let path = git(&["rev-parse", "--git-path", name])?;
            if Path::new(&path).exists() {
                println!("cargo:rerun-if-changed={path}");
            }
        }
        git(&["rev-parse", "HEAD"])
    });
    let commit = commit.as_deref().unwrap_or("unknown");
    println!("cargo:rustc-env=OTTLA_COMMIT={commit}");
}

/// For the features that the rest of the binary is compiled for.
fn compile_cpu_check() {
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
        // C23, by the name that the image's Debian 12 compiler also accepts.
        .std("c2x")
        .define("REQUIRED_FEATURES", checks.as_str())
        // The check itself must run on any x86-64 CPU.
        .flag("-march=x86-64")
        .link_lib_modifier("+whole-archive")
        .compile("cpu_check");
}
