"""Runs `ottla` commands as a user does."""

import json
import os
import pty
import subprocess
from typing import Any

from conftest import wait_for

BINARY = os.environ.get("OTTLA_BIN", "ottla")
UNHEALTHY, INVALID, NOT_FOUND, CONFLICT, UNAUTHENTICATED, DENIED, UNAVAILABLE = range(1, 8)
TIMEOUT_S = 120


class Ottla:
    """The program, with options that are added to each command."""

    def __init__(self, *options: object) -> None:
        self.options = options

    def argv(self, *words: object) -> list[str]:
        return [BINARY, *map(str, (*words, *self.options))]

    def run(
        self, *words: object, code: int | None = 0, input: str | bytes | None = "", **arguments: Any
    ) -> subprocess.CompletedProcess[Any]:
        """Checks the exit code unless `code` is None. The output is bytes if the input is."""
        encoding = None if isinstance(input, bytes) else "utf-8"
        arguments = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE} | arguments
        done = subprocess.run(
            self.argv(*words), input=input, encoding=encoding, timeout=TIMEOUT_S, check=False, **arguments
        )
        assert code in (None, done.returncode), f"exit code {done.returncode}\n{done.stdout}\n{done.stderr}"
        return done

    def __call__(self, *words: object, **arguments: Any) -> Any:
        return self.run(*words, **arguments).stdout

    def json(self, *words: object, **arguments: Any) -> Any:
        return json.loads(self(*words, "--json", **arguments))

    def fails(self, code: int, *words: object, **arguments: Any) -> Any:
        """Returns standard error."""
        return self.run(*words, code=code, **arguments).stderr

    def answering(self, answer: str, *words: object, code: int = 0) -> subprocess.CompletedProcess[Any]:
        """Types a line on a terminal that is the command's standard input."""
        keyboard, terminal = pty.openpty()
        try:
            os.write(keyboard, f"{answer}\n".encode())
            return self.run(*words, code=code, input=None, stdin=terminal)
        finally:
            os.close(keyboard)
            os.close(terminal)


def rows(text: str) -> list[list[str]]:
    """The words of each line."""
    return [line.split() for line in text.splitlines()]


def wait_for_problems(ottla: Ottla, expected: set[str]) -> Any:
    """Returns the health once it has the expected problems, or none at all. This machine's disk does not count."""

    def check() -> Any:
        health = ottla.json("cluster", "health", "--brokers-only", code=None)
        problems = {problem for problem in health["problems"] if "disk" not in problem}
        return (expected <= problems if expected else not problems) and health

    return wait_for(check, expected or "a healthy cluster", 90)
