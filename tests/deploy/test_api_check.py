"""tests/api/check accepts moved and internal items, and finds each kind of breaking change."""

import os
import subprocess

import pytest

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
PAGE = "docs/internals/architecture.md"
FILES = {
    "Cargo.toml": '[workspace]\n[package]\nname = "a"\nedition = "2024"\n[dependencies]\nb.path = "b"\n',
    "src/lib.rs": "\n".join(released for released, _, _ in CHANGES),
    "b/Cargo.toml": '[package]\nname = "b"\nedition = "2024"\n',
    "b/src/lib.rs": "pub mod moved { pub struct S(pub u8); pub fn f(_b: self::S) {} } pub fn changed(_: u16) {}",
}


def write(directory, files):
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)


def release(directory, files):
    write(directory, files)
    command = "git init -q && git add . && git write-tree"
    return subprocess.check_output(command, shell=True, cwd=directory, text=True).strip()


def check(directory, *releases, status=1):
    """The paths that are reported, and standard error."""
    environment = os.environ | {"CARGO_TARGET_DIR": str(directory / "target")}
    command = [tools.ROOT / "tests/api/check", *releases]
    done = subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True, timeout=300)
    assert done.returncode == status, done
    return {line.partition(": ")[0] for line in done.stdout.splitlines() if ": " in line}, done.stderr


def test_breaking_changes_are_found(tmp_path):
    tree = release(tmp_path, FILES)
    write(tmp_path, {"src/lib.rs": "\n".join(current for _, current, _ in CHANGES)})
    reported, errors = check(tmp_path, tree)
    assert reported == {f"a::{path}" for _, _, path in CHANGES if path}, errors


@pytest.mark.full
def test_internal_crates_count_only_where_they_are_reexported(tmp_path):
    items = "pub fn own() {} pub fn shared() {} pub mod module { pub struct S; impl S { pub fn m() {} } }"
    files = {
        "Cargo.toml": FILES["Cargo.toml"] + 'x-c.path = "b/c"\n',
        "src/lib.rs": "pub use b::shared; pub use x_c::module;",
        "b/Cargo.toml": FILES["b/Cargo.toml"],
        "b/src/lib.rs": items,
        "b/c/Cargo.toml": '[package]\nname = "x-c"\nedition = "2024"\n',
        "b/c/src/lib.rs": items,
    }
    earlier = release(tmp_path, files)
    later = release(tmp_path, {PAGE: "`a` uses them. `b` and\n`c` are internal: their items may change."})
    wrong = release(tmp_path, {PAGE: "`b` and `d` are internal: their items may change."})
    # The page of the release counts, not that of the tree.
    write(tmp_path, dict.fromkeys(["b/src/lib.rs", "b/c/src/lib.rs"], items.replace("()", "(_: u8)")))
    reexported = {"a::shared", "a::module::S::m"}
    assert check(tmp_path, later)[0] == reexported
    own = {f"{crate}::{path}" for crate in ("b", "x_c") for path in ("own", "shared", "module::S::m")}
    assert check(tmp_path, earlier, later)[0] == reexported | own
    assert "calls `d` internal" in check(tmp_path, wrong)[1]


@pytest.mark.full
def test_the_list_of_public_items_must_be_current(tmp_path):
    listed = "tests/api/public-items.txt"
    files = {"src/lib.rs": "pub struct S; impl S { pub fn m() {} }", PAGE: "`b` and `b` are internal:", listed: ""}
    tree = release(tmp_path, FILES | files)
    assert check(tmp_path, tree)[0] == {"a", "a::S", "a::S::m"}
    assert check(tmp_path, "--write", tree, status=0)[0] == set()
    assert (tmp_path / listed).read_text() == "a\na::S\na::S::m\n"
    write(tmp_path, {"src/lib.rs": files["src/lib.rs"] + "pub fn added() {}"})
    assert check(tmp_path, tree)[0] == {"a::added"}
