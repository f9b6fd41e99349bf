//! What the project says about itself is true: documented paths exist, the dependencies between crates and
//! between directories point one way, files stay readable.

use std::collections::BTreeSet;
use std::fs;
use std::hint::black_box;
use std::panic::catch_unwind;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A person reads a file in one sitting.
const LINES_PER_FILE: usize = 600;

/// Each crate's directory, and the crates of Ottla that it and its tests may use, without `ottla-`. A crate that is not
/// listed fails the test.
const ARROWS: &[(&str, &str)] = &[
    ("broker/base", ""),
    ("proto", "base"),
    ("broker/wire", ""),
    ("broker/model", ""),
    ("broker/security", "base"),
    ("broker/client", "base wire security"),
    ("broker/coordinator", "base"),
    ("broker/log", "base proto"),
    ("broker/raft", "base proto log simulation"),
    ("broker/peer", "proto raft log"),
    ("broker/simulation", "proto log"),
    ("broker/tier", "base proto log raft"),
    ("controller", "base proto"),
    (
        "broker/node",
        "base proto wire security client coordinator log raft peer tier controller simulation tests",
    ),
    (
        "broker/server",
        "base proto wire security coordinator log raft peer tier controller node offline simulation tests",
    ),
    ("broker/offline", "base proto wire log raft tier node"),
    ("broker/budget", "base"),
    ("broker/allocator", "budget"),
    ("broker/schema", "budget"),
    (
        "broker/registry",
        "base budget client proto schema security wire",
    ),
    ("broker/connect", "base budget schema"),
    ("broker/sql", "base budget connect"),
    ("broker/connect/sdk", "base client connect schema security"),
    (
        "broker/connect/s3",
        "base client connect connect-sdk schema",
    ),
    ("broker/connect/sinks", "connect connect-sdk"),
    (
        "broker/connect/rules",
        "base budget client connect connect-sdk log model sql tests",
    ),
    (
        "broker/connect/worker",
        "base budget proto client security connect connect-sdk connect-s3 connect-sinks connect-rules log",
    ),
    (
        "broker/admin",
        "base client connect proto schema security sql wire",
    ),
    (
        "broker/console",
        "admin client connect connect-worker log security sql",
    ),
    (
        "broker",
        "allocator base budget proto client security tier node server offline connect connect-worker registry admin console",
    ),
    ("loadtest", "client security"),
    ("tests/harness", ""),
    ("tests", "tests"),
];

/// Packages, and prefixes of the other packages that they must not depend on, even indirectly.
const INDEPENDENT: &[(&str, &str)] = &[
    (
        "node server offline",
        "ottla-connect ottla-sql rdkafka arrow",
    ),
    ("admin", "ottla-connect- rdkafka arrow"),
    ("connect sql connect-sdk", "ottla-proto"),
    (
        "connect-s3 connect-sinks connect-rules",
        "ottla-proto ottla-connect-s3 ottla-connect-sinks ottla-connect-rules",
    ),
];

/// What a crate must never know.
const FORBIDDEN: &[(&str, &[&str])] = &[
    (
        "broker/coordinator",
        &["tokio", "rocksdb", "tonic", "kafka-protocol", "openraft"],
    ),
    (
        "broker/client",
        &["rocksdb", "tonic", "openraft", "rdkafka"],
    ),
    ("broker/wire", &["tokio", "rocksdb", "tonic", "openraft"]),
    (
        "broker/log",
        &["tokio", "tonic", "kafka-protocol", "openraft"],
    ),
    ("broker/schema", &["tokio", "reqwest", "kafka-protocol"]),
    ("broker/raft", &["rocksdb", "tonic", "kafka-protocol"]),
    ("broker/peer", &["rocksdb", "openraft", "kafka-protocol"]),
    (
        "broker/connect",
        &["tokio", "rocksdb", "tonic", "kafka-protocol", "openraft"],
    ),
    (
        "broker/sql",
        &["tokio", "rocksdb", "tonic", "kafka-protocol", "rdkafka"],
    ),
    (
        "controller",
        &["rocksdb", "tonic", "kafka-protocol", "openraft"],
    ),
    ("proto", &["tokio", "rocksdb", "kafka-protocol", "openraft"]),
];

/// The directories of a crate's sources, bottom layer first. Each may import only those before it.
const LAYERS: &[(&str, &str)] = &[
    (
        "broker/node/src",
        "base metadata partitions cleanup controller_client tiering coordinator transactions share links security health bootstrap cluster",
    ),
    ("broker/server/src", "kafka http server simulation"),
    ("broker/offline/src", "doctor recover"),
    ("broker/connect/sdk/src", "base clients sinks testing"),
    ("broker/connect/s3/src", "connector audit restore histories"),
    (
        "broker/connect/sinks/src",
        "aws_access database lambda opensearch sns webhook confluent_http histories",
    ),
    ("broker/connect/rules/src", "models sql backtest"),
    (
        "broker/connect/rules/src/sql/task",
        "cluster setup time formats progress recovery processing",
    ),
    (
        "broker/raft/src",
        "disk model format partition transport log replication group tasks node",
    ),
    (
        "broker/connect/worker/src",
        "registry ingest runtime modes rest cli",
    ),
    ("broker/sql/src", "value model expr plan engine"),
];
/// Defined in a crate's root file, for every layer.
const ROOT_ITEMS: &[&str] = &["off_reactor"];
/// A sink imports no other sink.
const SINKS: &[&str] = &["database", "opensearch", "webhook", "sns", "lambda"];

fn root() -> PathBuf {
    // As cargo says when it runs the test: one target directory may serve several checkouts.
    let package = std::env::var("CARGO_MANIFEST_DIR").expect("run by cargo");
    Path::new(&package)
        .parent()
        .expect("tests/ lies in the repository")
        .to_owned()
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|e| panic!("{}: {e}", path.display()))
}

/// Files below a folder, without what is built or installed.
fn files(folder: &Path, extension: &str, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).unwrap_or_else(|e| panic!("{}: {e}", folder.display())) {
        let path = entry.expect("a folder can be listed").path();
        let name = path
            .file_name()
            .and_then(|n| n.to_str())
            .unwrap_or_default();
        if path.is_dir() {
            if !name.starts_with('.') && !["target", "node_modules", "ottla-data"].contains(&name) {
                files(&path, extension, found);
            }
        } else if path.extension().is_some_and(|e| e == extension) {
            found.push(path);
        }
    }
}

/// Names in the dependency tables of a manifest: `name.workspace = true`, `name = ...`.
fn dependencies(manifest: &str) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    let mut inside = false;
    for line in manifest.lines().map(str::trim) {
        if let Some(table) = line.strip_prefix('[') {
            let table = table.trim_end_matches(']');
            inside = table.ends_with("dependencies");
            // [dependencies.name]
            if let Some((_, name)) = table.split_once("dependencies.") {
                names.insert(name.to_owned());
            }
        } else if inside && !line.is_empty() && !line.starts_with('#') {
            names.insert(
                line.split(['.', '=', ' '])
                    .next()
                    .unwrap_or_default()
                    .to_owned(),
            );
        }
    }
    names
}

#[test]
fn dependencies_are_found() {
    let manifest = "[package]\nname = \"x\"\n[dependencies]\na.workspace = true\nb = \"1\"\n# c = \"1\"\n\n\
                    [dev-dependencies]\nd = { path = \"d\" }\n[dependencies.e]\nversion = \"1\"\n[[bench]]\nname = \"f\"\n";
    let names: Vec<String> = dependencies(manifest).into_iter().collect();
    assert_eq!(names, ["a", "b", "d", "e"]);
}

#[test]
fn crates_use_only_what_they_may() {
    let root = root();
    let mut wrong = Vec::new();
    for (folder, allowed) in ARROWS {
        for name in dependencies(&read(&root.join(folder).join("Cargo.toml"))) {
            if let Some(ours) = name.strip_prefix("ottla-")
                && !allowed.split(' ').any(|allowed| allowed == ours)
            {
                wrong.push(format!("{folder} depends on {name}"));
            }
        }
    }
    for (folder, forbidden) in FORBIDDEN {
        let names = dependencies(&read(&root.join(folder).join("Cargo.toml")));
        wrong.extend(
            forbidden
                .iter()
                .filter(|n| names.contains(**n))
                .map(|n| format!("{folder} depends on {n}")),
        );
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// One line for each package that a build of `package` links, with its features. The first is the package itself.
fn linked_packages(package: &str) -> String {
    let output = Command::new("cargo")
        .args([
            "tree",
            "--frozen",
            "--edges=normal",
            "--prefix=none",
            "--format={p} {f}",
            "-p",
            package,
        ])
        .current_dir(root())
        .output()
        .expect("cargo runs");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("text")
}

#[test]
fn independent_crates_have_no_indirect_dependency() {
    for (packages, forbidden) in INDEPENDENT {
        for package in packages.split(' ') {
            let linked = linked_packages(&format!("ottla-{package}"));
            assert!(linked.contains("\nottla-base "), "{linked}");
            for line in linked.lines().skip(1) {
                let is_forbidden = forbidden.split(' ').any(|name| line.starts_with(name));
                assert!(!is_forbidden, "ottla-{package} depends on {line}");
            }
        }
    }
}

#[test]
fn the_shipped_binary_has_no_test_clock() {
    let has_clock = |package| {
        let is_clock = |line: &str| line.starts_with("tokio ") && line.contains("test-util");
        linked_packages(package).lines().any(is_clock)
    };
    assert!(has_clock("ottla-simulation"));
    assert!(!has_clock("ottla-broker"));
}

#[test]
fn the_shipped_binary_is_fully_optimised() {
    let manifest = read(&root().join("Cargo.toml"));
    let (release, dist) = manifest.split_once("[profile.dist]").expect("a profile");
    let linked = linked_packages("ottla-broker");
    let names = linked.lines().filter_map(|line| line.split(' ').next());
    let is_lowered = |name: &&str| release.contains(&format!("\n{name}.opt-level"));
    let own = names.filter(|name| name.starts_with("ottla-"));
    let lowered: Vec<&str> = own.filter(is_lowered).collect();
    assert!(lowered.contains(&"ottla-console"), "{lowered:?}");
    for name in lowered {
        let line = format!("\n{name}.opt-level = 3\n");
        assert!(dist.contains(&line), "[profile.dist.package] lacks{line}");
    }
}

#[test]
fn tests_run_with_overflow_checks_and_debug_assertions() {
    let hint = "pass --config .cargo/checked.toml to Cargo";
    assert!(catch_unwind(|| black_box(u8::MAX) + 1).is_err(), "{hint}");
    assert!(
        catch_unwind(|| debug_assert!(black_box(false))).is_err(),
        "{hint}"
    );
}

#[test]
fn every_crate_has_its_arrows() {
    let manifest = read(&root().join("Cargo.toml"));
    let members = manifest
        .split_once("members = [")
        .and_then(|(_, rest)| rest.split_once(']'));
    let members = members.expect("the workspace lists its members").0;
    let members: BTreeSet<&str> = members
        .split(',')
        .map(|m| m.trim().trim_matches('"'))
        .filter(|m| !m.is_empty())
        .collect();
    let listed: BTreeSet<&str> = ARROWS.iter().map(|(folder, _)| *folder).collect();
    assert_eq!(members, listed);
}

/// The paths from the crate's root that a source file names by `crate::` or `super::`, as far as they are spelt out
/// before any braces. `module` is the file's own path.
fn imports(module: &[&str], source: &str) -> Vec<Vec<String>> {
    if let Some((code, tests)) = source.split_once("mod tests {") {
        let inner = [module, &["tests"]].concat();
        return [imports(module, code), imports(&inner, tests)].concat();
    }
    let code = source.lines().filter_map(|line| line.split("//").next());
    let is_path = |c: char| c.is_alphanumeric() || c == '_' || c == ':';
    let words = code.flat_map(|line| line.split(|c| !is_path(c)));
    let resolve = |word: &str| {
        let mut parts: Vec<&str> = word.split("::").collect();
        match parts.iter().take_while(|part| **part == "super").count() {
            _ if parts.len() < 2 => return None,
            0 if parts[0] == "crate" => drop(parts.remove(0)),
            0 => return None,
            up => drop(parts.splice(
                ..up,
                module[..module.len().saturating_sub(up)].iter().copied(),
            )),
        }
        Some(parts.into_iter().map(str::to_owned).collect())
    };
    words.filter_map(resolve).collect()
}

fn may_import(layers: &[&str], module: &[&str], path: &[String]) -> bool {
    let rank = |name: &str| layers.iter().position(|layer| *layer == name);
    let is_below = rank(&path[0]).is_some_and(|other| Some(other) <= rank(module[0]));
    let (own, other) = (module[0], path[0].as_str());
    let crosses_sinks = own != other && SINKS.contains(&own) && SINKS.contains(&other);
    (is_below && !crosses_sinks) || ROOT_ITEMS.contains(&path[0].as_str())
}

#[test]
fn upward_imports_are_found() {
    let layers = ["base", "webhook", "sns", "cli"];
    for (source, allowed) in [
        ("use crate::base::spool; // unlike crate::cli", true),
        ("use super::store::Store;", true),
        ("use crate::base::context::{key, text};", true),
        ("let x = crate::cli::run();", false),
        ("use super::super::cli;", false),
        ("mod tests { use super::super::build; }", true),
        ("use crate::{base, cli};", false),
        ("use crate::ReExported;", false),
        ("use super::super::webhook::keys;", false),
    ] {
        let module = ["sns", "keys"];
        let found = imports(&module, source);
        assert_eq!(found.len(), 1, "{source}");
        assert_eq!(may_import(&layers, &module, &found[0]), allowed, "{source}");
    }
}

#[test]
fn directories_import_only_lower_layers() {
    let mut wrong = Vec::new();
    for (directory, layers) in LAYERS {
        // The modules from the crate's root to the directory.
        let above = directory.split_once("/src").expect("sources").1;
        let above = Vec::from_iter(above.split('/').skip(1));
        let directory = root().join(directory);
        let layers = Vec::from_iter(layers.split_whitespace());
        let mut sources = Vec::new();
        files(&directory, "rs", &mut sources);
        for source in &sources {
            let relative = source
                .strip_prefix(&directory)
                .expect("it is inside")
                .with_extension("");
            let parts = relative.iter().filter_map(|part| part.to_str());
            let module: Vec<&str> = parts.filter(|part| *part != "mod").collect();
            if module.is_empty() || module == ["main"] || module == ["lib"] {
                continue;
            }
            assert!(
                layers.contains(&module[0]),
                "{} is in no layer",
                source.display()
            );
            for path in imports(&[&above[..], &module].concat(), &read(source)) {
                let is_inside = path.len() > above.len() && path[..above.len()] == above[..];
                if is_inside && !may_import(&layers, &module, &path[above.len()..]) {
                    wrong.push(format!(
                        "{} imports crate::{}",
                        source.display(),
                        path.join("::")
                    ));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn files_stay_readable() {
    let mut sources = Vec::new();
    files(&root(), "rs", &mut sources);
    assert!(
        sources.len() > 50,
        "only {} sources were found",
        sources.len()
    );
    let long: Vec<String> = sources
        .iter()
        .map(|path| (path, read(path).lines().count()))
        .filter(|(_, lines)| *lines > LINES_PER_FILE)
        .map(|(path, lines)| format!("{}: {lines} lines", path.display()))
        .collect();
    assert!(
        long.is_empty(),
        "longer than {LINES_PER_FILE} lines:\n{}",
        long.join("\n")
    );
}

/// A word in backticks that is meant as a path of the repository.
fn is_path(word: &str) -> bool {
    let shaped = word
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "._-/".contains(c));
    let first = word.split('/').next().unwrap_or_default();
    shaped && word.contains('/') && root().join(first).exists() && !first.is_empty() && first != "."
}

#[test]
fn documented_paths_exist() {
    let root = root();
    let mut documents = vec![root.join("README.md"), root.join("CONTRIBUTING.md")];
    files(&root.join("docs"), "md", &mut documents);
    let (mut named, mut missing) = (0, Vec::new());
    for document in &documents {
        let text = read(document);
        let prose: String = text.split("```").step_by(2).collect();
        for path in prose
            .split('`')
            .skip(1)
            .step_by(2)
            .filter(|word| is_path(word))
        {
            named += 1;
            if !root.join(path).exists() {
                missing.push(format!("{}: {path}", document.display()));
            }
        }
    }
    assert!(named > 50, "only {named} paths were found");
    assert!(missing.is_empty(), "{}", missing.join("\n"));
}

#[test]
fn links_between_documents_lead_somewhere() {
    let mut documents = Vec::new();
    files(&root(), "md", &mut documents);
    let mut broken = Vec::new();
    for document in &documents {
        let folder = document.parent().expect("a file lies in a folder");
        for target in read(document)
            .split("](")
            .skip(1)
            .filter_map(|rest| rest.split(')').next().map(str::to_owned))
        {
            let path = target.split('#').next().unwrap_or_default();
            let is_file =
                !path.is_empty() && !target.contains("://") && !target.starts_with("mailto:");
            if is_file && !folder.join(path).exists() {
                broken.push(format!("{}: {target}", document.display()));
            }
        }
    }
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}
