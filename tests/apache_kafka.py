"""One node of Apache Kafka on loopback, for tests and deploy/examples."""

import socket
import subprocess
import time
from collections.abc import Mapping
from pathlib import Path

import servers
from ports import free_ports

JAVA = ["java", "-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"]
CLUSTER_ID = "4L6g3nShT-eMCtK--X86sw"
# A busy machine takes minutes to start a JVM.
START_S = 600


class Kafka:
    """A combined broker and controller. `version` is a name of servers.py."""

    def __init__(self, version: str, directory: Path, settings: Mapping[str, object] | None = None) -> None:
        self.port, controller = free_ports(2)
        self.address = f"127.0.0.1:{self.port}"
        self.java = [*JAVA, "-cp", f"{servers.installed(version)}/*"]
        self.file, self.log = directory / "kafka.properties", directory / "kafka.log"
        self.settings: dict[str, object] = {
            "process.roles": "broker,controller",
            "node.id": 1,
            "controller.quorum.voters": f"1@127.0.0.1:{controller}",
            "listeners": f"PLAINTEXT://{self.address},CONTROLLER://127.0.0.1:{controller}",
            "advertised.listeners": f"PLAINTEXT://{self.address}",
            "controller.listener.names": "CONTROLLER",
            "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT",
            "log.dirs": directory / "kafka",
            "log.cleaner.backoff.ms": 200,
            "log.cleaner.dedupe.buffer.size": 2 << 20,
            "group.initial.rebalance.delay.ms": 0,
            "offsets.topic.replication.factor": 1,
            "offsets.topic.num.partitions": 2,
            "transaction.state.log.replication.factor": 1,
            "transaction.state.log.num.partitions": 2,
            "transaction.state.log.min.isr": 1,
            **(settings or {}),
        }

    def add_listener(self, protocol: str) -> str:
        """Returns its address."""
        address = f"127.0.0.1:{free_ports(1)[0]}"
        for key in ("listeners", "advertised.listeners"):
            self.settings[key] = f"{self.settings[key]},{protocol}://{address}"
        key = "listener.security.protocol.map"
        self.settings[key] = f"{self.settings[key]},{protocol}:{protocol}"
        return address

    def join(self, controller: Kafka, node_id: int) -> None:
        """Makes this node a broker in the cluster of `controller`. Call it before the node starts."""
        self.settings |= {
            "process.roles": "broker",
            "node.id": node_id,
            "controller.quorum.voters": controller.settings["controller.quorum.voters"],
            "listeners": f"PLAINTEXT://{self.address}",
        }

    def __enter__(self) -> Kafka:
        self.file.write_text("".join(f"{key}={value}\n" for key, value in self.settings.items()))
        self._spawn("kafka.tools.StorageTool", "format", "-t", CLUSTER_ID, "-c", str(self.file))
        if self.process.wait() != 0:
            raise RuntimeError(f"Kafka's storage was not formatted:\n{self.log.read_text()[-3000:]}")
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def start(self) -> None:
        self._spawn("kafka.Kafka", str(self.file))
        deadline = time.monotonic() + START_S
        while not self._listens():
            if self.process.poll() is not None or time.monotonic() > deadline:
                self.kill()
                raise RuntimeError(f"Kafka has not started:\n{self.log.read_text()[-3000:]}")
            time.sleep(0.2)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def _spawn(self, *words: str) -> None:
        with self.log.open("ab") as log:
            self.process = subprocess.Popen([*self.java, *words], stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def _listens(self) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0
