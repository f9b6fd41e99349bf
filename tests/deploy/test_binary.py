"""Checks of any build of `ottla`. `make test-install` and `make test-aarch64` run them on their binaries."""

import random
import subprocess

from harness import tools
from harness.ports import running
from harness.prometheus import Broker


def output(*command):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, timeout=120).stdout


def test_records_survive_a_kill(tmp_path):
    seeded = random.Random(1)
    broker, sent = Broker(tmp_path), ""

    def consume():
        return output("kcat", "-b", f"127.0.0.1:{broker.kafka}", "-C", "-t", "t", "-e", "-q", "-X", "check.crcs=true")

    with running(broker):
        for codec in ("none", "gzip", "snappy", "lz4", "zstd"):
            # The large record goes directly to a blob file.
            records = "".join(seeded.randbytes(size).hex() + "\n" for size in [*range(1, 200), 300_000])
            broker.kcat("-P", "-t", "t", "-p", "0", "-z", codec, "-X", "enable.idempotence=true", data=records)
            sent += records
        assert consume() == sent
        broker.process.kill()
    with running(broker):
        assert consume() == sent
    assert broker.process.returncode == 0
    output(tools.ottla(), "doctor", tmp_path / "data")


def test_the_binary_has_no_debug_information():
    sections = output("readelf", "--section-headers", "--wide", tools.ottla())
    assert ".text" in sections
    assert ".debug_info" not in sections
