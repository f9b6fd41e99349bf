"""All pods of rendered StatefulSets, each on a host of its own, and clients on one more beside them.

Hosts are network namespaces joined by a bridge; the headless Services' names are in everybody's /etc/hosts.
"""

import itertools
import json
import os
import pathlib
import signal
import subprocess
import sys
import tempfile
import time

from harness import FULL, chart, tools
from harness.pod import Network, node
from harness.ports import wait_for

CLIENT = pathlib.Path(__file__).with_name("client.py")
DOMAIN = f"{chart.NAMESPACE}.svc.cluster.local"
# RFC 2544's block for benchmarks, which no route leads to.
ADDRESS = "198.19.0.{}"
CLIENTS = 254
# Between two records of the load.
PAUSE_S = 0.002 if FULL else 0.025


SET = """
import sys
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource
bootstrap, broker, key, value = sys.argv[1:]
entry = ConfigEntry(key, value, incremental_operation=AlterConfigOpType.SET)
resource = ConfigResource(ConfigResource.Type.BROKER, broker, incremental_configs=[entry])
admin = AdminClient({"bootstrap.servers": bootstrap})
for done in admin.incremental_alter_configs([resource]).values():
    done.result(60)
"""


def run(*command, limit_s=60):
    done = subprocess.run([str(word) for word in command], capture_output=True, text=True, timeout=limit_s)
    assert done.returncode == 0, done.stderr


class Clients:
    """Runs clients through `self.clients.within`."""

    def kcat(self, bootstrap, *arguments, data=None):
        command = self.clients.within("kcat", "-b", bootstrap, *arguments)
        done = subprocess.run(command, input=data, text=True, capture_output=True, timeout=60)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def partitions(self, bootstrap, topic=None):
        """What one broker says of the partitions of a topic, or of all."""
        told = json.loads(self.kcat(bootstrap, "-L", "-J"))
        return [partition for found in told["topics"] if topic in (None, found["topic"]) for partition in found["partitions"]]


class Hosts(Clients):
    """Joined by a bridge, which is on the host of the clients. `names`: {name: address}, for everybody."""

    def __init__(self, folder, names):
        self.folder, self.names = folder, names
        self.networks = []
        self.ports = itertools.count()
        self.clients = self._network("clients")
        for command in ("link add bridge type bridge", f"addr add {ADDRESS.format(CLIENTS)}/24 dev bridge", "link set bridge up"):
            run(*self.clients.within("ip", *command.split()))

    def _network(self, name):
        (self.folder / name).mkdir(exist_ok=True)
        network = Network(self.folder / name, self.names)
        self.networks.append(network)
        return network

    def add(self, name, address):
        """One more host. Whoever had the address before also had its hardware address, which others remember."""
        network = self._network(name)
        port = f"port{next(self.ports)}"
        hardware = f"02:00:00:00:00:{int(address.rsplit('.', 1)[1]):02x}"
        here = self.clients.within
        run(*here("ip", "link", "add", port, "type", "veth", "peer", "name", "eth0", "netns", network.holder.pid, mount=False))
        run(*here("ip", "link", "set", port, "master", "bridge", "up"))
        for command in (f"link set eth0 address {hardware}", f"addr add {address}/24 dev eth0", "link set eth0 up"):
            run(*network.within("ip", *command.split()))
        return network

    def remove(self, network):
        self.networks.remove(network)
        network.close()

    def close(self):
        for network in self.networks:
            network.close()


class Cluster:
    def __init__(self, objects, folder):
        sets = [(name, found["spec"]) for (kind, name), found in objects.items() if kind == "StatefulSet"]
        pods = [(name, index, spec) for name, spec in sets for index in range(spec["replicas"])]
        addresses = {(name, index): ADDRESS.format(1 + i) for i, (name, index, _) in enumerate(pods)}
        names = {f"{name}-{index}.{spec['serviceName']}.{DOMAIN}": addresses[name, index] for name, index, spec in pods}
        self.folder = pathlib.Path(folder)
        self.hosts = Hosts(self.folder, names)
        self.ready_seconds = sets[0][1]["minReadySeconds"]
        self.pods, self.controllers = [], []
        for name, index, _ in pods:
            network = self.hosts.add(f"{name}-{index}", addresses[name, index])
            pod = node(objects, self.folder / f"{name}-{index}", name=name, index=index, network=network)
            (self.pods if name == "ottla" else self.controllers).append(pod)
        self.bootstrap = ",".join(map(self.address, self.pods))

    def address(self, pod):
        return f"{pod.name}.ottla-headless.{DOMAIN}:9092"

    def start(self):
        """All at once, as podManagementPolicy: Parallel has it."""
        everybody = self.controllers + self.pods
        for pod in everybody:
            pod.start()
        for pod in everybody:
            pod.wait("startupProbe")
            pod.wait()

    def roll(self, pods, objects, when_ready=lambda _: True):
        """As the StatefulSet's controller does: the highest first, the next once it has been ready for a while.
        `when_ready(pod)` must hold as soon as the pod says that it is."""
        for pod in reversed(pods):
            assert pod.terminate() == 0
            pod.adopt(objects)
            pod.start()
            pod.wait("startupProbe")
            pod.wait()
            assert when_ready(pod), f"{pod.name} is ready too early"
            self.wait_ready(pod)

    def wait_ready(self, pod):
        """Ready for minReadySeconds on end. The others are not looked at: the controller does not, either."""

        def is_steady():
            until = time.monotonic() + self.ready_seconds
            while pod.probe("readinessProbe"):
                if time.monotonic() > until:
                    return True
                time.sleep(pod.container["readinessProbe"]["periodSeconds"])
            return False

        wait_for("a pod that stays ready", is_steady)

    def kcat(self, *arguments, data=None):
        return self.hosts.kcat(self.bootstrap, *arguments, data=data)

    def set_on_brokers(self, key, value):
        """A dynamic config of each broker."""
        for index in range(len(self.pods)):
            run(*self.hosts.clients.within(sys.executable, "-c", SET, self.bootstrap, index, key, value))

    def ottla(self, *words):
        """`ottla broker`, on the clients' host; what it prints."""
        command = self.hosts.clients.within(tools.ottla(), "broker", *words, "--bootstrap-server", self.bootstrap)
        done = subprocess.run(command, capture_output=True, text=True, timeout=120)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def partitions(self, topic=None, *, asked=0):
        return self.hosts.partitions(self.address(self.pods[asked]), topic)

    def close(self):
        for pod in self.pods + self.controllers:
            pod.kill()
        self.hosts.close()


class Load:
    """A producer and a consumer group of confluent-kafka, in a process on the clients' host."""

    def __init__(self, hosts, bootstrap, topic, security=None):
        command = hosts.clients.within(sys.executable, "-B", str(CLIENT), bootstrap, topic, str(PAUSE_S), json.dumps(security or {}))
        # A pipe would fill up during a long outage, and block the clients.
        self.log = tempfile.TemporaryFile("w+")
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=self.log, text=True, process_group=0)
        assert self.process.stdout.readline() == "both work\n", self._logged()

    def _logged(self):
        self.log.seek(0)
        return self.log.read()

    def finish(self):
        """What it has seen, once all that was sent is read."""
        out, _ = self.process.communicate(input="stop\n", timeout=120)
        assert self.process.returncode == 0, self._logged()
        return json.loads(out)

    def close(self):
        if self.process.poll() is None:
            # nsenter forks, and its child would keep the pipes open.
            os.killpg(self.process.pid, signal.SIGKILL)
            self.process.communicate()
        # librdkafka's log, which pytest shows if the test fails.
        print(self._logged())
        self.log.close()
