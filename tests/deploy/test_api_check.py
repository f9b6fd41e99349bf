"""tests/api/check accepts moved items and finds each kind of breaking change."""

import os
import subprocess

from harness import tools

# The released item, its replacement, and the path that must be reported, if any.
CHANGES = [
    ("pub mod moved { pub struct S(pub u8); pub fn f(_a: S) {} }", "pub use b::moved;", None),
    ("pub fn changed(_: u8) {}", "pub use b::changed;", "changed"),
    ("pub fn gone() {}", "pub fn added() {}", "gone"),
    ("pub const fn constant() {}", "pub fn constant() {}", "constant"),
    ("pub struct Open { pub a: u8 }", "pub struct Open { pub a: u8, _b: u8 }", "Open"),
    ("pub struct Closed { _a: u8 }", "pub struct Closed { _a: u8, pub b: u8 }", None),
    ("pub struct Field(pub u8);", "pub struct Field(pub u16);", "Field::0"),
    ("pub enum All { A }", "pub enum All { A, B }", "All"),
    ("#[non_exhaustive] pub enum More { A }", "#[non_exhaustive] pub enum More { A, B }", None),
    ("#[derive(Clone)] pub struct Cloned;", "pub struct Cloned;", "Cloned"),
    ("pub struct Sent(u8);", "pub struct Sent(*const u8);", "Sent"),
    ("pub struct M; impl M { pub fn m(&self) {} }", "pub struct M; impl M { pub fn m(&mut self) {} }", "M::m"),
    ("pub trait Stricter {}", "pub trait Stricter { fn f(&self); }", "Stricter"),
    ("pub trait Easier { fn f(&self); }", "pub trait Easier { fn f(&self) {} fn g(&self) {} }", None),
]
FILES = {
    "Cargo.toml": '[workspace]\n[package]\nname = "a"\nedition = "2024"\n[dependencies]\nb.path = "b"\n',
    "src/lib.rs": "\n".join(released for released, _, _ in CHANGES),
    "b/Cargo.toml": '[package]\nname = "b"\nedition = "2024"\n',
    "b/src/lib.rs": "pub mod moved { pub struct S(pub u8); pub fn f(_b: self::S) {} } pub fn changed(_: u16) {}",
}


def test_breaking_changes_are_found(tmp_path):
    for name, text in FILES.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    tree = subprocess.check_output("git init -q && git add . && git write-tree", shell=True, cwd=tmp_path, text=True)
    (tmp_path / "src/lib.rs").write_text("\n".join(current for _, current, _ in CHANGES))
    environment = os.environ | {"CARGO_TARGET_DIR": str(tmp_path / "target")}
    command = [tools.ROOT / "tests/api/check", tree.strip()]
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=300)
    reported = {line.partition(": ")[0] for line in done.stdout.splitlines()[:-1]}
    assert reported == {f"a::{path}" for _, _, path in CHANGES if path}, done.stderr
    assert done.returncode == 1
