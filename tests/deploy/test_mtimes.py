"""A fresh clone reuses compiled crates only if its sources are the same."""

import os
import subprocess
from pathlib import Path

MTIMES = Path(__file__).resolve().parents[2] / ".ci" / "mtimes"


def test_a_clone_never_gets_a_program_built_from_other_sources(tmp_path):
    environment = os.environ | {"CARGO_TARGET_DIR": str(tmp_path / "target")}

    def build(name, word, in_ci=True):
        """Returns what the program prints, and whether it was compiled."""
        clone = tmp_path / name
        (clone / "src").mkdir(parents=True)
        (clone / "Cargo.toml").write_text('[package]\nname = "word"\nedition = "2024"\n')
        (clone / "src" / "main.rs").write_text(f'fn main() {{ print!("{word}") }}')

        def run(*command):
            return subprocess.run(command, cwd=clone, env=environment, check=True, capture_output=True, text=True)

        run("git", "init")
        run("git", "add", ".")
        if in_ci:
            # The clone may be older than the last build.
            os.utime(clone / "src" / "main.rs", (1, 1))
            run(MTIMES, "restore")
        result = run("cargo", "run", "--offline")
        if in_ci:
            run(MTIMES, "save")
        return result.stdout, "Compiling" in result.stderr

    assert build("first", "one") == ("one", True)
    assert build("same", "one") == ("one", False)
    assert build("changed", "two") == ("two", True)
    assert build("unrecorded", "three", in_ci=False) == ("three", True)
    assert build("reverted", "two") == ("two", True)
