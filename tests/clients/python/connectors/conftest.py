"""The fixtures that these tests share with those of the command line."""

from cli.conftest import admin, ottla

__all__ = ["admin", "ottla"]
