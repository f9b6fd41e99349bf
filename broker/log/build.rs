//! Compiles RocksDB once per version, compiler and flags, into a cache outside Cargo's target directory.
//!
//! rust-librocksdb-sys compiles 348 files one by one, and again whenever Cargo's fingerprint of it changes.
//! This script compiles those that Ottla needs as a few large translation units, which parses each header far less
//! often. `.cargo/config.toml` enables it. Where that file is not read (`cargo install --git`), or with
//! `ROCKSDB_COMPILE=1`, rust-librocksdb-sys compiles RocksDB itself.

use std::error::Error;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::{env, fmt::Write};

use sha2::{Digest, Sha256};

/// The value of `ROCKSDB_LIB_DIR` that selects this script. Any other names a library of the user's.
const CACHED: &str = "ottla-cached";
/// Source files per translation unit. The compiler needs about 2 GB for each unit.
const UNIT_FILES: usize = 44;
/// Prefixes of the sources that Ottla does not use. The linker discards the C API's wrappers for them. Calling one of
/// those wrappers fails the link with an undefined symbol.
const UNUSED: &[&str] = &[
    "db/db_impl/db_impl_follower",
    "db/repair",
    "env/fs_on_demand",
    "table/sst_file_dumper",
    "test_util/transaction_test_util",
    "tools/",
    "utilities/agg_merge/",
    "utilities/backup/",
    "utilities/blob_db/",
    "utilities/cache_dump",
    "utilities/cassandra/",
    "utilities/checkpoint/",
    "utilities/copy_engine/",
    "utilities/env_mirror",
    "utilities/fault_injection",
    "utilities/option_change_migration/",
    "utilities/persistent_cache/",
    "utilities/secondary_index/",
    "utilities/simulator_cache/",
    "utilities/sorted_run_builder/",
    "utilities/transactions/lock/",
    "utilities/transactions/optimistic",
    "utilities/transactions/pessimistic",
    "utilities/transactions/transaction",
    "utilities/transactions/write_",
];
/// Prefixes of the sources that must be linked but are on no path of a read, write, flush or compaction.
const COLD: &[&str] = &[
    "db/compaction/compaction_service_job",
    "db/db_impl/compacted",
    "db/db_impl/db_impl_secondary",
    "db/db_info_dumper",
    "db/experimental",
    "db/external_sst",
    "db/forward_iterator",
    "db/import_",
    "env/env_chroot",
    "env/env_encryption",
    "env/file_system_tracer",
    "env/fs_remap",
    "env/mock_env",
    "memtable/hash_",
    "memtable/vectorrep",
    "memtable/wbwi",
    "options/",
    "table/adaptive/",
    "table/cuckoo/",
    "table/external_table",
    "table/plain/",
    "trace_replay/",
    "utilities/",
];
/// What rust-librocksdb-sys defines for 64-bit Linux with glibc.
const DEFINES: &[&str] = &[
    "NDEBUG",
    "HAVE_ALIGNED_NEW",
    "HAVE_UINT128_EXTENSION",
    "OS_LINUX",
    "ROCKSDB_PLATFORM_POSIX",
    "ROCKSDB_LIB_IO_POSIX",
    "ROCKSDB_SCHED_GETCPU_PRESENT",
    "ROCKSDB_AUXV_GETAUXVAL_PRESENT",
    "ROCKSDB_FALLOCATE_PRESENT",
    "ROCKSDB_RANGESYNC_PRESENT",
    "ROCKSDB_PTHREAD_ADAPTIVE_MUTEX",
    "ROCKSDB_BACKTRACE",
];
/// Rust's target features and the compiler flags that enable the same instructions.
const X86_FEATURES: &[(&str, &str)] = &[
    ("sse4.2", "-msse4.2"),
    ("popcnt", "-mpopcnt"),
    ("avx2", "-mavx2"),
    ("bmi1", "-mbmi"),
    ("bmi2", "-mbmi2"),
    ("fma", "-mfma"),
    ("lzcnt", "-mlzcnt"),
    ("movbe", "-mmovbe"),
    ("pclmulqdq", "-mpclmul"),
];

fn main() -> Result<(), Box<dyn Error>> {
    compile_adapters()?;
    prefer_static_libstdcxx()?;
    for name in ["ROCKSDB_LIB_DIR", "ROCKSDB_COMPILE", "OTTLA_ROCKSDB_CACHE"] {
        println!("cargo::rerun-if-env-changed={name}");
    }
    if env::var("ROCKSDB_LIB_DIR").as_deref() != Ok(CACHED)
        || env::var("ROCKSDB_COMPILE").is_ok_and(|value| value == "1")
    {
        return Ok(());
    }
    if env::var("CARGO_CFG_TARGET_OS")? != "linux" || env::var("CARGO_CFG_TARGET_ENV")? != "gnu" {
        return Err(
            "the cached RocksDB build supports Linux with glibc; set ROCKSDB_COMPILE=1".into(),
        );
    }
    let sources = PathBuf::from(env::var("DEP_ROCKSDB_CARGO_MANIFEST_DIR")?);
    let build = configure()?;
    let directory = cache()?.join(cache_key(&sources, &build)?);
    let library = directory.join("librocksdb.a");

    fs::create_dir_all(&directory).map_err(|error| {
        let directory = directory.display();
        format!(
            "cannot create {directory}: {error}; set OTTLA_ROCKSDB_CACHE to a writable directory"
        )
    })?;
    // Builds in other target directories share the cache.
    let lock = File::create(directory.join("lock"))?;
    lock.lock()?;
    if !library.exists() {
        let work = directory.join("work");
        compile(build, &sources, &work)?;
        // The rename keeps an interrupted build from leaving half a library.
        let compiled = work.join("librocksdb.a");
        // Cargo runs this script again if the library is newer than the start of this run.
        let file = File::options().write(true).open(&compiled)?;
        file.set_modified(std::time::UNIX_EPOCH)?;
        file.sync_all()?;
        fs::rename(compiled, &library)?;
        fs::remove_dir_all(work)?;
    }
    println!("cargo::rerun-if-changed={}", library.display());
    println!("cargo::rustc-link-search=native={}", directory.display());
    Ok(())
}

/// Compiles what RocksDB's C API lacks. Without RTTI it links against a RocksDB that is built with or without.
fn compile_adapters() -> Result<(), Box<dyn Error>> {
    let sources = PathBuf::from(env::var("DEP_ROCKSDB_CARGO_MANIFEST_DIR")?);
    let mut build = cc::Build::new();
    build.cpp(true).std("c++23").debug(false).flag("-fno-rtti");
    build.include(sources.join(env::var("DEP_ROCKSDB_INCLUDE")?));
    // RocksDB's internal headers are not free of warnings.
    build.flag("-isystem").flag(sources.join("rocksdb"));
    for name in DEFINES {
        build.define(name, None);
    }
    for source in ["src/direct/file_system.cc", "src/read/rows.cc"] {
        println!("cargo::rerun-if-changed={source}");
        build.file(source);
    }
    Ok(build.try_compile("ottla_file_system")?)
}

/// A compiler's C++ library can be newer than that of the systems that the binary must run on. rust-librocksdb-sys asks
/// for `-lstdc++`, so the linker is given a directory that has only the static library.
fn prefer_static_libstdcxx() -> Result<(), Box<dyn Error>> {
    let mut compiler = cc::Build::new().cpp(true).try_get_compiler()?.to_command();
    let found = compiler.arg("-print-file-name=libstdc++.a").output()?;
    let library = PathBuf::from(str::from_utf8(&found.stdout)?.trim());
    // Some distributions package it separately.
    if library.is_absolute() {
        let directory = PathBuf::from(env::var("OUT_DIR")?);
        fs::copy(library, directory.join("libstdc++.a"))?;
        println!("cargo::rustc-link-search=native={}", directory.display());
    }
    Ok(())
}

/// The compiler and its flags. They do not depend on Cargo's profile, so all profiles share one library.
fn configure() -> Result<cc::Build, env::VarError> {
    let mut build = cc::Build::new();
    // C++20 and -O2, as in RocksDB's own release build.
    build.cpp(true).std("c++20").opt_level(2).debug(false);
    build
        .warnings(false)
        .cargo_warnings(false)
        .cargo_metadata(false);
    build.flags(["-fno-builtin-memcmp", "-include", "cstdint"]);
    for name in DEFINES {
        build.define(name, None);
    }
    let features = env::var("CARGO_CFG_TARGET_FEATURE")?;
    let enabled = |name: &str| features.split(',').any(|feature| feature == name);
    match env::var("CARGO_CFG_TARGET_ARCH")?.as_str() {
        "x86_64" => {
            build.flag("-march=x86-64");
            for (_, flag) in X86_FEATURES.iter().filter(|(name, _)| enabled(name)) {
                build.flag(flag);
            }
            if !enabled("pclmulqdq") {
                build.define("NO_PCLMUL", None);
            }
        }
        // RocksDB checks for these instructions at run time.
        "aarch64" => {
            build.flag("-march=armv8-a+crc+crypto");
        }
        _ => {}
    }
    Ok(build)
}

fn cache() -> Result<PathBuf, env::VarError> {
    if let Some(directory) = env::var_os("OTTLA_ROCKSDB_CACHE") {
        return Ok(directory.into());
    }
    match env::var_os("HOME") {
        Some(home) => Ok(Path::new(&home).join(".cache/ottla/rocksdb")),
        None => env::var("OUT_DIR").map(PathBuf::from),
    }
}

/// The crate's name and version, then a digest of the compiler's version, its flags and the choice of sources.
fn cache_key(sources: &Path, build: &cc::Build) -> Result<String, Box<dyn Error>> {
    let compiler = build.try_get_compiler()?;
    let mut digest = Sha256::new();
    digest.update(compiler.to_command().arg("--version").output()?.stdout);
    digest.update(env::var("TARGET")?);
    digest.update(format!("{UNUSED:?}{COLD:?}"));
    for flag in compiler.args() {
        digest.update(flag.as_encoded_bytes());
        digest.update([0]);
    }
    let version = sources.file_name().unwrap_or_default().display();
    let prefix = u64::from_be_bytes(digest.finalize()[..8].try_into()?);
    Ok(format!("{version}-{prefix:016x}"))
}

fn compile(mut build: cc::Build, sources: &Path, work: &Path) -> Result<(), Box<dyn Error>> {
    fs::create_dir_all(work)?;
    let list = fs::read_to_string(sources.join("rocksdb_lib_sources.txt"))?;
    let is_in = |prefixes: &[&str], file: &str| prefixes.iter().any(|p| file.starts_with(p));
    // The listed build_version.cc is a template; the crate ships a filled-in copy.
    let (cold, hot): (Vec<&str>, Vec<&str>) = list
        .split_whitespace()
        .filter(|file| *file != "util/build_version.cc" && !is_in(UNUSED, file))
        .partition(|file| is_in(COLD, file));
    for directory in [
        "rocksdb/include",
        "rocksdb",
        "rocksdb/third-party/gtest-1.8.1/fused-src",
    ] {
        build.include(sources.join(directory));
    }
    // Compiler errors reach the user as Cargo's warnings.
    build.cargo_warnings(true).out_dir(work);
    // Not -O0: the linker may give hot code the cold units' copy of an inline function.
    let cold = build
        .clone()
        .opt_level(1)
        .files(write_units(work, "cold", &cold)?)
        .try_compile_intermediates()?;
    build.files(write_units(work, "hot", &hot)?).objects(cold);
    build.file(sources.join("build_version.cc"));
    Ok(build.try_compile("rocksdb")?)
}

/// Writes translation units that include these files, and returns their paths.
fn write_units(work: &Path, name: &str, files: &[&str]) -> Result<Vec<PathBuf>, Box<dyn Error>> {
    let mut paths = Vec::new();
    for (number, files) in files.chunks(UNIT_FILES).enumerate() {
        let mut unit = String::new();
        for file in files {
            writeln!(unit, "#include \"{file}\"")?;
        }
        let path = work.join(format!("{name}{number}.cc"));
        fs::write(&path, unit)?;
        paths.push(path);
    }
    Ok(paths)
}
