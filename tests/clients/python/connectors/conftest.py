"""The fixtures that these tests share with those of the command line."""

from cli.conftest import admin, ottla, three_brokers

__all__ = ["admin", "ottla", "three_brokers"]
